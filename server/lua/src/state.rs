//! One Luau state: its memory, its threads, and the calls from Lua into Rust.
//!
//! Invariant: a Lua error is raised only by `enter` and `interrupt`, when they have nothing to
//! drop.
//!
//! JUSTIFICATION: as in `stack.rs`.
#![allow(unsafe_code)]

use std::alloc::{self, Layout};
use std::cell::Cell;
use std::ffi::{CStr, c_char, c_int, c_void};
use std::ptr::{self, NonNull};

use mlua_sys as ffi;

use crate::host::{Host, Pace, Session};
use crate::limits::{BYTES_PER_TICK, MEMORY_BYTES_MAX, TICKS_PER_QUESTION};
use crate::stack::{At, Bytecode, Stack, Value};
use crate::wording;

/// A function of the libraries. It returns the number of its results.
pub type Native = fn(&mut Frame<'_>) -> Result<At, Exit>;

/// Ways to leave a [`Native`] without returning results.
pub enum Exit {
    /// Raises this text, prefixed with the source position.
    Error(String),
    /// Raises the value on top of the stack.
    Raise,
    /// The function is called again when the script goes on.
    Pause,
    Stop,
}

impl<T: Into<String>> From<T> for Exit {
    fn from(text: T) -> Exit {
        Exit::Error(text.into())
    }
}

/// The call context of a [`Native`].
pub struct Frame<'a> {
    pub stack: Stack<'a>,
    pub session: &'a mut Session,
    pub host: &'a mut dyn Host,
    pub name: &'static CStr,
    pub can_pause: bool,
    shared: &'a Shared,
}

impl Frame<'_> {
    pub fn used_bytes(&self) -> usize {
        self.shared.used_bytes.get()
    }

    /// Fails if `bytes` more would exceed the script memory limit.
    pub fn check_room(&self, bytes: usize) -> Result<(), Exit> {
        match self.used_bytes().saturating_add(bytes) <= MEMORY_BYTES_MAX {
            true => Ok(()),
            false => Err("not enough memory".into()),
        }
    }

    pub fn spend(&self, ticks: i32) {
        self.shared.spend(ticks);
    }

    /// Checks for a stop and the memory limit. Call in every loop that a script can make long.
    pub fn tick(&mut self) -> Result<(), Exit> {
        if self.shared.is_due() && self.shared.ask(self.host, false) == Pace::Stop {
            return Err(Exit::Stop);
        }
        self.check_room(0)
    }
}

/// The part of the state that Luau's callbacks reach.
#[derive(Default)]
struct Shared {
    used_bytes: Cell<usize>,
    /// Lua code is running, not a native function, so allocations may fail.
    in_lua: Cell<bool>,
    ticks: Cell<i32>,
    is_stopped: Cell<bool>,
    /// The script pauses as soon as it can.
    owes_pause: Cell<bool>,
    running: Cell<Option<NonNull<Running<'static>>>>,
}

impl Shared {
    fn spend(&self, ticks: i32) {
        self.ticks.set(self.ticks.get().saturating_sub(ticks));
    }

    fn ask(&self, host: &mut dyn Host, can_pause: bool) -> Pace {
        let pace = if self.is_stopped.get() { Pace::Stop } else { host.pace(can_pause) };
        self.owes_pause.set(pace == Pace::Pause);
        pace
    }

    /// Counts a tick. True when the host is to be asked.
    #[inline]
    fn is_due(&self) -> bool {
        let is_due = self.ticks.get() <= 0;
        self.ticks.set(if is_due { TICKS_PER_QUESTION } else { self.ticks.get() - 1 });
        is_due
    }
}

struct Running<'a> {
    thread: *mut ffi::lua_State,
    session: &'a mut Session,
    host: &'a mut dyn Host,
}

/// A loaded script. Uses memory until unloaded.
pub struct Function(c_int);

impl Function {
    pub(crate) fn of_top(stack: &mut Stack<'_>) -> Function {
        Function(stack.refer_to_top())
    }
}

/// A coroutine for one script at a time.
pub struct Thread {
    coroutine: c_int,
    /// KEYS and ARGV, saved while paused.
    words: Option<[c_int; 2]>,
    /// The argument count for the first resume.
    arguments: c_int,
}

pub enum Resumed<R> {
    Ended(R),
    Paused,
    Stopped,
}

/// The end of a script. The frame's top has the error, and its first argument the result.
pub enum Ending {
    Returned,
    Failed { line: Option<u32> },
}

const WORDS: [&CStr; 2] = [c"KEYS", c"ARGV"];
const SCRIPT_NAME: &CStr = c"@user_script";
const LIBRARY_NAME: &CStr = c"@user_function";

pub struct State {
    lua: *mut ffi::lua_State,
    shared: NonNull<Shared>,
    /// The result of the prelude: it runs the top level of a library.
    opener: Function,
}

// SAFETY: this value owns all pointees, and Luau has no thread-local state.
unsafe impl Send for State {}

impl State {
    /// `prelude` gets a table of the libraries by name, and `cjson.null`.
    pub fn new(libraries: &[(&CStr, &'static [(&CStr, Native)])], prelude: &Bytecode) -> State {
        let shared = NonNull::from(Box::leak(Box::<Shared>::default()));
        // SAFETY: `shared` lives until the state is closed. A new state has room for these few
        // values. Each upvalue points to a static row, as `enter` expects.
        unsafe {
            let lua = ffi::lua_newstate(allocate, shared.as_ptr().cast());
            (*ffi::lua_callbacks(lua)).userdata = shared.as_ptr().cast();
            (*ffi::lua_callbacks(lua)).interrupt = Some(interrupt);
            ffi::luaL_openlibs(lua);
            Stack::new(lua).push_function(c"=", prelude);
            ffi::lua_newtable(lua);
            for (library, functions) in libraries {
                ffi::lua_newtable(lua);
                for row in *functions {
                    ffi::lua_pushlightuserdata(lua, ptr::from_ref(row).cast_mut().cast());
                    ffi::lua_pushcclosurek(lua, enter, row.0.as_ptr(), 1, Some(enter_again));
                    ffi::lua_rawsetfield(lua, -2, row.0.as_ptr());
                }
                ffi::lua_rawsetfield(lua, -2, library.as_ptr());
            }
            Stack::new(lua).push(Value::Null);
            assert!(ffi::lua_pcall(lua, 2, 1, 0) == 0, "{:?}", Stack::new(lua).argument(1));
            ffi::lua_setsafeenv(lua, ffi::LUA_GLOBALSINDEX, 1);
            let opener = Function::of_top(&mut Stack::new(lua));
            ffi::lua_settop(lua, 0);
            State { lua, shared, opener }
        }
    }

    fn shared(&self) -> &Shared {
        // SAFETY: it lives as long as `self`, and changes only through cells.
        unsafe { self.shared.as_ref() }
    }

    pub fn used_bytes(&self) -> usize {
        self.shared().used_bytes.get()
    }

    /// A step of the collector. True at the end of a cycle.
    pub fn collect_step(&mut self) -> bool {
        // SAFETY: no script runs.
        unsafe { ffi::lua_gc(self.lua, ffi::LUA_GCSTEP, 64) != 0 }
    }

    pub fn load(&mut self, code: &Bytecode) -> Function {
        // SAFETY: no script runs, and the value is taken from the stack again.
        unsafe {
            // The loader binds the globals that it finds.
            ffi::lua_settop(self.lua, 2);
            self.set_words();
            Stack::new(self.lua).push_function(SCRIPT_NAME, code);
            Function(self.keep_top())
        }
    }

    pub fn unload(&mut self, Function(reference): Function) {
        self.release(reference);
    }

    pub fn new_thread(&mut self) -> Thread {
        // SAFETY: as in `load`.
        unsafe {
            ffi::lua_newthread(self.lua);
            Thread { coroutine: self.keep_top(), words: None, arguments: 0 }
        }
    }

    pub fn drop_thread(&mut self, Thread { coroutine, words, .. }: Thread) {
        words.into_iter().flatten().chain([coroutine]).for_each(|kept| self.release(kept));
    }

    /// Makes a thread ready for a function. `words` pushes KEYS and ARGV, for globals or as
    /// arguments. No other thread may run before this one is resumed.
    pub fn prepare(
        &mut self,
        thread: &mut Thread,
        function: &Function,
        as_arguments: bool,
        words: impl FnOnce(&mut Stack<'_>),
    ) {
        let coroutine = self.coroutine(thread);
        assert!(thread.words.is_none());
        // SAFETY: no script runs, and the thread's stack is empty since its last end.
        unsafe {
            ffi::lua_rawgeti_(coroutine, ffi::LUA_REGISTRYINDEX, function.0);
            let mut stack = Stack::new(self.lua);
            words(&mut stack);
            assert!(stack.top() == 2);
            if as_arguments {
                ffi::lua_xmove(self.lua, coroutine, 2);
                ffi::lua_settop(self.lua, 2);
                thread.arguments = 2;
            }
            self.set_words();
        }
    }

    /// A new thread that is ready for the top level of a library.
    pub fn prepare_library(&mut self, code: &Bytecode) -> Thread {
        let thread = Thread { arguments: 1, ..self.new_thread() };
        let coroutine = self.coroutine(&thread);
        // SAFETY: no script runs, and a new thread has room for two values.
        unsafe {
            ffi::lua_settop(self.lua, 2);
            self.set_words();
            ffi::lua_rawgeti_(coroutine, ffi::LUA_REGISTRYINDEX, self.opener.0);
            Stack::new(self.lua).push_function(LIBRARY_NAME, code);
            ffi::lua_xmove(self.lua, coroutine, 1);
        }
        thread
    }

    /// Runs a thread until it pauses or ends. After its end it can be prepared again.
    pub fn resume<R>(
        &mut self,
        thread: &mut Thread,
        session: &mut Session,
        host: &mut dyn Host,
        on_end: impl FnOnce(&mut Frame<'_>, Ending) -> R,
    ) -> Resumed<R> {
        let (lua, coroutine) = (self.lua, self.coroutine(thread));
        if let Some(words) = thread.words.take() {
            for kept in words {
                // SAFETY: the main stack has room for two values.
                unsafe { ffi::lua_rawgeti_(lua, ffi::LUA_REGISTRYINDEX, kept) };
                self.release(kept);
            }
            // SAFETY: both values were just pushed.
            unsafe { self.set_words() };
        }
        let has_returned = session.unwritten.is_some();
        let (shared, mut running) = (self.shared(), Running { thread: coroutine, session, host });
        shared.running.set(Some(NonNull::from(&mut running).cast()));
        shared.ticks.set(TICKS_PER_QUESTION);
        shared.owes_pause.set(false);
        shared.in_lua.set(true);
        let arguments = std::mem::take(&mut thread.arguments);
        let status = match has_returned {
            true => ffi::LUA_OK,
            // SAFETY: `running` outlives the call, which catches all Lua errors.
            false => unsafe { ffi::lua_resume_(coroutine, ptr::null_mut(), arguments) },
        };
        shared.in_lua.set(false);
        shared.running.set(None);
        if shared.is_stopped.take() {
            return Resumed::Stopped;
        }
        // SAFETY: no script runs. A failed thread keeps its frames and its error until it is reset.
        unsafe {
            if status == ffi::LUA_BREAK {
                thread.words = Some(WORDS.map(|name| {
                    ffi::lua_rawgetfield(lua, ffi::LUA_GLOBALSINDEX, name.as_ptr());
                    self.keep_top()
                }));
                return Resumed::Paused;
            }
            let ending = match status {
                ffi::LUA_OK => Ending::Returned,
                _ => Ending::Failed { line: failed_line(coroutine) },
            };
            let mut stack = Stack::new(coroutine);
            if status == ffi::LUA_YIELD {
                stack.push(Value::Bytes(b"attempt to yield across metamethod/C-call boundary"));
            }
            let mut frame = Frame { stack, session, host, name: c"", can_pause: false, shared };
            let ended = on_end(&mut frame, ending);
            if frame.session.unwritten.is_some() {
                return Resumed::Paused;
            }
            match status {
                ffi::LUA_OK => ffi::lua_settop(coroutine, 0),
                _ => ffi::lua_resetthread(coroutine),
            }
            Resumed::Ended(ended)
        }
    }

    fn coroutine(&self, thread: &Thread) -> *mut ffi::lua_State {
        // SAFETY: the registry keeps the coroutine until `drop_thread`.
        unsafe {
            ffi::lua_rawgeti_(self.lua, ffi::LUA_REGISTRYINDEX, thread.coroutine);
            let coroutine = ffi::lua_tothread(self.lua, -1);
            ffi::lua_pop(self.lua, 1);
            assert!(!coroutine.is_null(), "a thread belongs to its state");
            coroutine
        }
    }

    fn release(&self, reference: c_int) {
        // SAFETY: its owner was consumed, so a reference is released once.
        unsafe { ffi::lua_unref(self.lua, reference) };
    }

    /// # Safety
    /// The main stack has a value.
    unsafe fn keep_top(&self) -> c_int {
        // SAFETY: by the caller.
        unsafe {
            let reference = ffi::lua_ref(self.lua, -1);
            ffi::lua_pop(self.lua, 1);
            reference
        }
    }

    /// # Safety
    /// The main stack has two values.
    unsafe fn set_words(&self) {
        // SAFETY: by the caller; the globals may be written meanwhile.
        unsafe {
            ffi::lua_setreadonly(self.lua, ffi::LUA_GLOBALSINDEX, 0);
            for name in WORDS.iter().rev() {
                ffi::lua_rawsetfield(self.lua, ffi::LUA_GLOBALSINDEX, name.as_ptr());
            }
            ffi::lua_setreadonly(self.lua, ffi::LUA_GLOBALSINDEX, 1);
        }
    }
}

impl Drop for State {
    fn drop(&mut self) {
        // SAFETY: both came from `new`, and the allocator is not called after the close.
        unsafe {
            ffi::lua_close(self.lua);
            drop(Box::from_raw(self.shared.as_ptr()));
        }
    }
}

/// The line of the innermost function of the script itself.
unsafe fn failed_line(coroutine: *mut ffi::lua_State) -> Option<u32> {
    // SAFETY: all zeros is a valid `lua_Debug`, and "s" fills in `source`.
    unsafe {
        let (mut frame, mut level) = (std::mem::zeroed::<ffi::lua_Debug>(), 0);
        while ffi::lua_getinfo(coroutine, level, c"sl".as_ptr(), &mut frame) != 0 {
            if [SCRIPT_NAME, LIBRARY_NAME].contains(&CStr::from_ptr(frame.source)) {
                return u32::try_from(frame.currentline).ok();
            }
            level += 1;
        }
        None
    }
}

unsafe extern "C" fn allocate(
    shared: *mut c_void,
    block: *mut c_void,
    old: usize,
    new: usize,
) -> *mut c_void {
    // SAFETY: Luau passes our `Shared`, and the size with which it got `block`.
    unsafe {
        let layout = |bytes| Layout::from_size_align_unchecked(bytes, 16);
        let shared = &*shared.cast::<Shared>();
        let used_bytes = (shared.used_bytes.get() - old).saturating_add(new);
        if new > old && used_bytes > MEMORY_BYTES_MAX && shared.in_lua.get() {
            return ptr::null_mut();
        }
        shared.used_bytes.set(used_bytes);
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
unsafe extern "C-unwind" fn interrupt(lua: *mut ffi::lua_State, collector_state: c_int) {
    // SAFETY: with `in_lua`, `resume` is under way and no `Frame` borrows its `Running`.
    unsafe {
        let shared = &*(*ffi::lua_callbacks(lua)).userdata.cast::<Shared>();
        if collector_state >= 0 || !shared.in_lua.get() {
            return;
        }
        let is_due = shared.is_due();
        if !is_due && !shared.owes_pause.get() {
            return;
        }
        let Some(mut running) = shared.running.get() else { return };
        let can_pause = running.as_ref().thread == lua && ffi::lua_isyieldable(lua) != 0;
        match if is_due { shared.ask(running.as_mut().host, can_pause) } else { Pace::Pause } {
            Pace::Pause if can_pause => ffi::lua_break(lua),
            Pace::Go | Pace::Pause => 0,
            Pace::Stop => stop(lua, shared, can_pause),
        };
    }
}

/// Aborts a script. Where it cannot yield, errors are raised until it can.
unsafe fn stop(lua: *mut ffi::lua_State, shared: &Shared, can_pause: bool) -> c_int {
    shared.is_stopped.set(true);
    shared.ticks.set(0);
    // SAFETY: both callers own nothing that a jump would skip.
    unsafe {
        if can_pause {
            return ffi::lua_break(lua);
        }
        ffi::lua_rawcheckstack(lua, 1);
        ffi::lua_pushnil(lua);
        ffi::lua_error(lua)
    }
}

/// The C function of every [`Native`].
unsafe extern "C-unwind" fn enter(lua: *mut ffi::lua_State) -> c_int {
    // SAFETY: `new` has set the upvalue. A native calls no other, so `Running` is borrowed once.
    // The frame and the error's text are dropped before anything jumps.
    unsafe {
        let shared = &*(*ffi::lua_callbacks(lua)).userdata.cast::<Shared>();
        let row = ffi::lua_tolightuserdata(lua, ffi::lua_upvalueindex(1));
        let (name, native) = *row.cast::<(&'static CStr, Native)>();
        assert!(shared.in_lua.replace(false), "only scripts call the libraries");
        let Running { thread, session, host } = shared.running.get().expect("in Lua").as_mut();
        let can_pause = *thread == lua && ffi::lua_isyieldable(lua) != 0;
        let mut frame =
            Frame { stack: Stack::new(lua), session, host: *host, name, can_pause, shared };
        let result = if shared.is_stopped.get() { Err(Exit::Stop) } else { native(&mut frame) };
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
            (Pace::Stop, _) => stop(lua, shared, can_pause),
        }
    }
}

unsafe extern "C-unwind" fn enter_again(lua: *mut ffi::lua_State, _status: c_int) -> c_int {
    // SAFETY: a native that pauses finds its frame as it has left it.
    unsafe { enter(lua) }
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
