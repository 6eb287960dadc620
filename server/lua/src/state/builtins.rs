//! Adapters that give some of Luau's library functions the behaviour of Lua 5.1. Each adjusts its
//! arguments and then runs the original in the same frame, so errors keep their positions.
//!
//! JUSTIFICATION: as in `stack.rs`. These functions own nothing, so they may raise Lua errors.
#![allow(unsafe_code)]

use std::ffi::{CStr, c_int};

use mlua_sys as ffi;

use super::Shared;
use super::callbacks::interrupt;
use crate::limits::{BYTES_PER_TICK, SHORT_STRING_BYTES_MAX, SORTED_AT_ONCE_MAX};

const ADAPTERS: [(&CStr, &CStr, ffi::lua_CFunction); 6] = [
    (c"coroutine", c"running", running),
    (c"string", c"byte", byte),
    (c"string", c"find", find),
    (c"string", c"match", search),
    (c"table", c"insert", insert),
    (c"table", c"sort", sort),
];

/// # Safety
/// The state has its standard libraries, which are still writable.
pub(super) unsafe fn install(lua: *mut ffi::lua_State) {
    for (library, name, adapter) in ADAPTERS {
        // SAFETY: by the caller. The original becomes the adapter's upvalue.
        unsafe {
            ffi::lua_rawgetfield(lua, ffi::LUA_GLOBALSINDEX, library.as_ptr());
            ffi::lua_rawgetfield(lua, -1, name.as_ptr());
            ffi::lua_pushcclosurek(lua, adapter, name.as_ptr(), 1, None);
            ffi::lua_rawsetfield(lua, -2, name.as_ptr());
            ffi::lua_pop(lua, 1);
        }
    }
}

unsafe fn call_original(lua: *mut ffi::lua_State) -> c_int {
    // SAFETY: `install` has set the upvalue, and no original has upvalues of its own.
    unsafe {
        ffi::lua_tocfunction(lua, ffi::lua_upvalueindex(1)).map_or(0, |function| function(lua))
    }
}

unsafe fn shared<'a>(lua: *mut ffi::lua_State) -> &'a Shared {
    // SAFETY: `State::new` has set the pointer, which outlives the state.
    unsafe { &*(*ffi::lua_callbacks(lua)).userdata.cast::<Shared>() }
}

/// The bytes of a string on the stack. Empty for any other type.
unsafe fn string_at<'a>(lua: *mut ffi::lua_State, at: c_int) -> &'a [u8] {
    // SAFETY: the callers use the bytes only while the string is on the stack.
    unsafe {
        if ffi::lua_type(lua, at) != ffi::LUA_TSTRING {
            return &[];
        }
        let mut len = 0;
        let start = ffi::lua_tolstring(lua, at, &mut len);
        std::slice::from_raw_parts(start.cast(), len)
    }
}

/// A script runs in a coroutine, but must see it as the main thread.
unsafe extern "C-unwind" fn running(lua: *mut ffi::lua_State) -> c_int {
    // SAFETY: Luau calls this as an adapter, so no `Frame` borrows `Running`.
    unsafe {
        if shared(lua).running.get().is_some_and(|it| it.as_ref().thread == lua) {
            ffi::lua_pushnil(lua);
            return 1;
        }
        call_original(lua)
    }
}

/// Limits a position in the first argument to one past its end.
unsafe fn clamp_position(lua: *mut ffi::lua_State, at: c_int) {
    // SAFETY: a C function has room for a few values, and may read absent arguments.
    unsafe {
        let (position, mut len) = (ffi::lua_tonumber(lua, at), 0);
        if position > 1.0 && !ffi::lua_tolstring(lua, 1, &mut len).is_null() {
            ffi::lua_pushnumber(lua, position.min(len as f64 + 1.0));
            ffi::lua_replace(lua, at);
        }
    }
}

unsafe extern "C-unwind" fn byte(lua: *mut ffi::lua_State) -> c_int {
    // SAFETY: Luau calls this as an adapter.
    unsafe {
        clamp_position(lua, 2);
        clamp_position(lua, 3);
        call_original(lua)
    }
}

unsafe extern "C-unwind" fn search(lua: *mut ffi::lua_State) -> c_int {
    // SAFETY: Luau calls this as an adapter.
    unsafe {
        clamp_position(lua, 3);
        call_original(lua)
    }
}

/// Luau's plain search takes quadratic time and never polls the host. This one is linear.
unsafe extern "C-unwind" fn find(lua: *mut ffi::lua_State) -> c_int {
    // SAFETY: Luau calls this as an adapter, and both strings stay on the stack.
    unsafe {
        let text = string_at(lua, 1);
        if text.len() <= SHORT_STRING_BYTES_MAX {
            return search(lua);
        }
        let needle = string_at(lua, 2);
        let is_pattern = ffi::lua_toboolean(lua, 4) == 0
            && needle.iter().any(|byte| b"^$*+?.([%-".contains(byte));
        if is_pattern || needle.is_empty() {
            return search(lua);
        }
        let (first, len) = (ffi::luaL_optnumber(lua, 3, 1.0) as i64, text.len() as i64);
        let start = (if first < 0 { first + len } else { first - 1 }).clamp(0, len) as usize;
        let found = memchr::memmem::find(&text[start..], needle);
        let scanned = found.unwrap_or(text.len() - start) + needle.len();
        shared(lua).spend((scanned / BYTES_PER_TICK) as i32);
        let Some(offset) = found else {
            ffi::lua_pushnil(lua);
            return 1;
        };
        ffi::lua_pushnumber(lua, (start + offset + 1) as f64);
        ffi::lua_pushnumber(lua, (start + offset + needle.len()) as f64);
        2
    }
}

/// An insertion below position 1 also moves the later elements up.
unsafe extern "C-unwind" fn insert(lua: *mut ffi::lua_State) -> c_int {
    // SAFETY: Luau calls this as an adapter, and the first argument is checked to be a table.
    unsafe {
        if ffi::lua_gettop(lua) == 3
            && ffi::lua_type(lua, 1) == ffi::LUA_TTABLE
            && let first @ ..=0 = ffi::luaL_checknumber(lua, 2) as c_int
        {
            for at in (first..=ffi::lua_objlen(lua, 1) as c_int).rev() {
                ffi::lua_pushcclosurek(lua, poll, c"poll".as_ptr(), 0, None);
                ffi::lua_call(lua, 0, 0);
                ffi::lua_rawgeti_(lua, 1, at);
                ffi::lua_rawseti_(lua, 1, at + 1);
            }
        }
        call_original(lua)
    }
}

/// Luau's default comparison never polls the host, so a long sort gets one that does.
unsafe extern "C-unwind" fn sort(lua: *mut ffi::lua_State) -> c_int {
    // SAFETY: Luau calls this as an adapter.
    unsafe {
        let is_long_string = |at| {
            ffi::lua_rawgeti_(lua, 1, at);
            let len = string_at(lua, -1).len();
            ffi::lua_pop(lua, 1);
            len > SHORT_STRING_BYTES_MAX
        };
        if ffi::lua_type(lua, 2) <= ffi::LUA_TNIL
            && ffi::lua_type(lua, 1) == ffi::LUA_TTABLE
            && let len = ffi::lua_objlen(lua, 1) as usize
            && (len > SORTED_AT_ONCE_MAX || (1..=len as c_int).any(is_long_string))
        {
            ffi::lua_settop(lua, 1);
            ffi::lua_pushcclosurek(lua, less, c"less".as_ptr(), 0, None);
        }
        call_original(lua)
    }
}

unsafe extern "C-unwind" fn less(lua: *mut ffi::lua_State) -> c_int {
    // SAFETY: the sort calls this with two values.
    unsafe {
        shared(lua).spend((string_at(lua, 1).len() / BYTES_PER_TICK) as i32);
        poll(lua);
        ffi::lua_pushboolean(lua, ffi::lua_lessthan(lua, 1, 2));
    }
    1
}

unsafe extern "C-unwind" fn poll(lua: *mut ffi::lua_State) -> c_int {
    // SAFETY: a function that is called from C cannot yield, so the interrupt does not try to.
    unsafe { interrupt(lua, -1) };
    0
}
