//! The calls from Luau into Rust: allocation, interrupts, library functions and number formatting.
//!
//! Invariant: a Lua error is raised only when the raising function has nothing to drop.
//!
//! JUSTIFICATION: as in `stack.rs`.
#![allow(unsafe_code)]

use std::alloc::{self, Layout};
use std::ffi::{CStr, c_char, c_int, c_void};
use std::ptr;

use mlua_sys as ffi;

use super::{Exit, Frame, Native, Running, Shared};
use crate::host::Pace;
use crate::limits::{BYTES_PER_TICK, NATIVE_SLOTS_MAX, SAFE_HEAP_BYTES_MAX};
use crate::stack::{Stack, Value};
use crate::wording;

pub(super) unsafe extern "C" fn allocate(
    shared: *mut c_void,
    block: *mut c_void,
    old: usize,
    new: usize,
) -> *mut c_void {
    // SAFETY: Luau passes our `Shared`, and the size with which it got `block`. With `in_lua`, no
    // `Frame` borrows the host.
    unsafe {
        let layout = |bytes| Layout::from_size_align_unchecked(bytes, 16);
        let shared = &*shared.cast::<Shared>();
        let used_bytes = (shared.used_bytes.get() - old).saturating_add(new);
        if new > old
            && used_bytes > shared.granted_bytes.get()
            && shared.in_lua.get()
            && !shared
                .running
                .get()
                .is_some_and(|it| shared.grant_heap(it.as_ref().host, used_bytes))
        {
            return ptr::null_mut();
        }
        shared.used_bytes.set(used_bytes);
        shared.may_reuse_args.update(|may_reuse| may_reuse && new <= old);
        shared.spend((new.saturating_sub(1) / BYTES_PER_TICK) as i32);
        let moved = match (block.is_null(), new) {
            (true, 0) => return ptr::null_mut(),
            (false, 0) => {
                alloc::dealloc(block.cast(), layout(old));
                return ptr::null_mut();
            }
            (true, _) => alloc::alloc(layout(new)),
            (false, _) => alloc::realloc(block.cast(), layout(old), new),
        };
        if moved.is_null() {
            alloc::handle_alloc_error(layout(new));
        }
        moved.cast()
    }
}

/// Luau calls this at each call, return and loop round, and while it matches a pattern.
pub(super) unsafe extern "C-unwind" fn interrupt(lua: *mut ffi::lua_State, collector_state: c_int) {
    // SAFETY: with `in_lua`, `resume` is under way and no `Frame` borrows its `Running`.
    unsafe {
        let shared = &*(*ffi::lua_callbacks(lua)).userdata.cast::<Shared>();
        if collector_state >= 0 || !shared.in_lua.get() {
            return;
        }
        let is_due = shared.is_poll_due();
        if !is_due && !shared.is_pause_pending.get() {
            return;
        }
        let Some(mut running) = shared.running.get() else { return };
        let can_yield = running.as_ref().thread == lua && ffi::lua_isyieldable(lua) != 0;
        let can_pause = can_yield || shared.is_on_fiber();
        match if is_due { shared.poll_host(running.as_mut().host, can_pause) } else { Pace::Pause }
        {
            Pace::Pause if can_yield => ffi::lua_break(lua),
            Pace::Pause if can_pause && !shared.suspend() => stop(lua, shared, false),
            Pace::Go | Pace::Pause => 0,
            Pace::Stop => stop(lua, shared, can_yield),
        };
    }
}

/// Aborts a script. Where it cannot yield, errors are raised until it can.
unsafe fn stop(lua: *mut ffi::lua_State, shared: &Shared, can_yield: bool) -> c_int {
    shared.is_stopped.set(true);
    shared.ticks.set(0);
    // SAFETY: both callers own nothing that a jump would skip.
    unsafe {
        if can_yield {
            return ffi::lua_break(lua);
        }
        ffi::lua_rawcheckstack(lua, 1);
        ffi::lua_pushnil(lua);
        ffi::lua_error(lua)
    }
}

/// The C function of every [`Native`].
pub(super) unsafe extern "C-unwind" fn call_native(lua: *mut ffi::lua_State) -> c_int {
    // SAFETY: `new` has set the upvalue. A native calls no other, so `Running` is borrowed once.
    // The frame and the error's text are dropped before anything jumps.
    unsafe {
        let shared = &*(*ffi::lua_callbacks(lua)).userdata.cast::<Shared>();
        let row = ffi::lua_tolightuserdata(lua, ffi::lua_upvalueindex(1));
        let (name, native) = *row.cast::<(&'static CStr, Native)>();
        // A native cannot survive an error, so a stack near Luau's limit must grow beforehand.
        if shared.used_bytes.get() > SAFE_HEAP_BYTES_MAX
            && ffi::lua_checkstack(lua, NATIVE_SLOTS_MAX as c_int) == 0
        {
            ffi::lua_settop(lua, 0);
            ffi::lua_pushstring_(lua, c"stack overflow".as_ptr());
            ffi::lua_error(lua);
        }
        assert!(shared.in_lua.replace(false), "only scripts call the libraries");
        let Running { thread, session, host } = shared.running.get().expect("in Lua").as_mut();
        let can_yield = *thread == lua && ffi::lua_isyieldable(lua) != 0;
        let can_pause = can_yield || shared.is_on_fiber();
        let mut frame =
            Frame { stack: Stack::new(lua), session, host: *host, name, can_pause, shared };
        let mut result = if shared.is_stopped.get() { Err(Exit::Stop) } else { native(&mut frame) };
        while matches!(result, Err(Exit::Pause)) && !can_yield {
            result = frame.suspend().and_then(|()| native(&mut frame));
        }
        let (pace, results) = match result {
            Ok(results) => (Pace::Go, Some(results.min(frame.stack.top()))),
            Err(Exit::Error(text)) => {
                ffi::lua_rawcheckstack(lua, 2);
                ffi::luaL_where(lua, 1);
                Stack::new(lua).push(Value::Bytes(text.as_bytes()));
                ffi::lua_concat(lua, 2);
                (Pace::Go, None)
            }
            Err(Exit::Raise) => (Pace::Go, None),
            Err(Exit::Pause) => (Pace::Pause, None),
            Err(Exit::Stop) => (Pace::Stop, None),
        };
        shared.in_lua.set(true);
        match (pace, results) {
            (Pace::Go, Some(results)) => results as c_int,
            (Pace::Go, None) => ffi::lua_error(lua),
            (Pace::Pause, _) => ffi::lua_break(lua),
            (Pace::Stop, _) => stop(lua, shared, can_yield),
        }
    }
}

pub(super) unsafe extern "C-unwind" fn resume_native(
    lua: *mut ffi::lua_State,
    _status: c_int,
) -> c_int {
    // SAFETY: a native that pauses finds its frame as it has left it.
    unsafe { call_native(lua) }
}

/// Takes the place of Luau's `luai_num2str` when the program is linked. So `..`, `tostring` and
/// `table.concat` all print 14 digits, as Lua 5.1 does.
#[unsafe(export_name = "_Z12luai_num2strPcd")]
unsafe extern "C" fn print_number(buffer: *mut c_char, number: f64) -> *mut c_char {
    // SAFETY: Luau's buffer has 48 bytes, and the text 21 at most.
    wording::with_number(number, 14, |text| unsafe { print(buffer, text) })
}

/// Luau's version shares an object file with `luai_num2str`, which must not be linked.
#[unsafe(export_name = "_Z12luai_int2strPcl")]
unsafe extern "C" fn print_integer(buffer: *mut c_char, integer: i64) -> *mut c_char {
    // SAFETY: Luau's buffer has room for any integer.
    unsafe { print(buffer, itoa::Buffer::new().format(integer)) }
}

unsafe fn print(buffer: *mut c_char, text: &str) -> *mut c_char {
    // SAFETY: the callers know the size of the buffer.
    unsafe {
        ptr::copy_nonoverlapping(text.as_ptr().cast(), buffer, text.len());
        buffer.add(text.len())
    }
}
