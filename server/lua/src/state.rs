//! One Luau state: its memory and its threads.
//!
//! JUSTIFICATION: as in `stack.rs`.
#![allow(unsafe_code)]

mod builtins;
mod callbacks;
mod fiber;

use std::cell::Cell;
use std::ffi::{CStr, c_int};
use std::ptr::{self, NonNull};

use callbacks::{allocate, call_native, interrupt, resume_native};
use corosensei::stack::DefaultStack;
use engine::args::Args;
use engine::limits::{REPLY_BYTES_MAX, UNCHECKED_BYTES_MAX};
use fiber::{Fiber, Suspender};
use mlua_sys as ffi;

use crate::functions::StepLimitedHost;
use crate::host::{Host, Pace, Session};
use crate::limits::{MEMORY_BYTES_MAX, REUSED_ARGUMENTS_MAX, TICKS_PER_QUESTION};
use crate::stack::{At, Bytecode, Stack, Value};

/// A function of the libraries. It returns the number of its results.
pub(crate) type Native = fn(&mut Frame<'_>) -> Result<At, Exit>;

/// Ways to leave a [`Native`] without returning results.
pub(crate) enum Exit {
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
pub(crate) struct Frame<'a> {
    pub stack: Stack<'a>,
    pub session: &'a mut Session,
    pub host: &'a mut dyn Host,
    pub name: &'static CStr,
    pub can_pause: bool,
    shared: &'a Shared,
}

impl Frame<'_> {
    pub(crate) fn used_bytes(&self) -> usize {
        self.shared.used_bytes.get()
    }

    /// Fails if `bytes` more would exceed the script memory limit.
    #[inline]
    pub(crate) fn check_room(&self, bytes: usize) -> Result<(), Exit> {
        let total = self.used_bytes().saturating_add(bytes);
        if total <= self.shared.granted_bytes.get() { Ok(()) } else { self.request_room(total) }
    }

    #[cold]
    fn request_room(&self, total_bytes: usize) -> Result<(), Exit> {
        match self.shared.grant_heap(self.host, total_bytes) {
            true => Ok(()),
            false => Err("not enough memory".into()),
        }
    }

    /// Fails if a command or reply buffer may not grow from `before` to `after` bytes.
    #[inline]
    pub(crate) fn check_buffer(&self, before: usize, after: usize) -> Result<(), Exit> {
        if before / UNCHECKED_BYTES_MAX == after / UNCHECKED_BYTES_MAX
            || after <= REPLY_BYTES_MAX && self.host.can_spare(after)
        {
            return Ok(());
        }
        self.shared.is_out_of_memory.set(true);
        Err("not enough memory".into())
    }

    /// Charges work to the script, which brings the next poll of the host closer.
    pub(crate) fn spend(&self, ticks: i32) {
        self.shared.spend(ticks);
    }

    /// Pauses or stops if due, and checks memory. Call in every loop that a script can make long.
    #[inline]
    pub(crate) fn tick(&mut self) -> Result<(), Exit> {
        if self.shared.is_poll_due() {
            self.poll_host()?;
        }
        self.check_room(0)
    }

    #[cold]
    fn poll_host(&mut self) -> Result<(), Exit> {
        let can_pause = self.shared.is_on_fiber();
        match self.shared.poll_host(self.host, can_pause) {
            Pace::Stop => Err(Exit::Stop),
            Pace::Pause if can_pause => self.suspend(),
            Pace::Go | Pace::Pause => Ok(()),
        }
    }
}

/// The part of the state that Luau's callbacks reach.
#[derive(Default)]
struct Shared {
    used_bytes: Cell<usize>,
    /// The heap may grow to this size before the host is asked again.
    granted_bytes: Cell<usize>,
    /// Memory was refused in this time slice.
    is_out_of_memory: Cell<bool>,
    /// The next script may use the tables KEYS and ARGV again. No paused script refers to them, and
    /// they are still small: Luau has taken no memory from the allocator since they were made.
    may_reuse_args: Cell<bool>,
    suspender: Cell<Option<Suspender>>,
    spare_stack: Cell<Option<DefaultStack>>,
    /// Lua code is running, not a native function, so allocations may fail.
    in_lua: Cell<bool>,
    /// Units of script work left until the host is next asked whether to pause or stop.
    ticks: Cell<i32>,
    is_stopped: Cell<bool>,
    /// The script pauses as soon as it can.
    is_pause_pending: Cell<bool>,
    running: Cell<Option<NonNull<Running<'static>>>>,
}

impl Shared {
    #[cold]
    fn grant_heap(&self, host: &dyn Host, bytes: usize) -> bool {
        let granted = bytes.saturating_add(bytes / 8).clamp(UNCHECKED_BYTES_MAX, MEMORY_BYTES_MAX);
        let fits = bytes <= granted && (granted == UNCHECKED_BYTES_MAX || host.can_spare(granted));
        if fits {
            self.granted_bytes.set(granted)
        } else {
            self.is_out_of_memory.set(true)
        }
        fits
    }

    fn spend(&self, ticks: i32) {
        self.ticks.set(self.ticks.get().saturating_sub(ticks));
    }

    fn poll_host(&self, host: &mut dyn Host, can_pause: bool) -> Pace {
        let pace = if self.is_stopped.get() { Pace::Stop } else { host.pace(can_pause) };
        self.is_pause_pending.set(pace == Pace::Pause);
        pace
    }

    /// Counts a tick. True when the host is to be asked.
    #[inline]
    fn is_poll_due(&self) -> bool {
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
    pub(crate) fn from_top(stack: &mut Stack<'_>) -> Function {
        Function(stack.refer_to_top())
    }
}

/// A coroutine for one script at a time.
pub(crate) struct Thread {
    coroutine: c_int,
    /// KEYS and ARGV, saved while paused.
    saved_args: Option<[c_int; 2]>,
    /// The argument count for the first resume.
    arguments: c_int,
    /// The suspended native stack, while the script is paused where Luau cannot yield.
    fiber: Option<Fiber>,
}

pub(crate) enum Resumed<R> {
    Ended(R),
    Paused,
    Stopped,
}

/// The end of a script. The frame's top has the error, and its first argument the result.
pub(crate) enum Ending {
    Returned,
    Failed { line: Option<u32> },
}

/// The globals KEYS and ARGV, and the positions on the main stack that hold their values too.
const ARG_GLOBALS: [(&CStr, At); 2] = [(c"KEYS", 1), (c"ARGV", 2)];
const SCRIPT_NAME: &CStr = c"@user_script";
const LIBRARY_NAME: &CStr = c"@user_function";

/// Luau's memory category for function libraries and their calls. All else has 0.
const FUNCTIONS_CATEGORY: c_int = 1;

pub(crate) struct State {
    lua: *mut ffi::lua_State,
    shared: NonNull<Shared>,
    /// The result of the prelude: it runs the top level of a library.
    opener: Function,
}

// SAFETY: this value owns all pointees, and Luau has no thread-local state.
unsafe impl Send for State {}

impl State {
    /// `prelude` gets a table of the libraries by name, and `cjson.null`.
    pub(crate) fn new(
        libraries: &[(&CStr, &'static [(&CStr, Native)])],
        prelude: &Bytecode,
    ) -> State {
        let shared = NonNull::from(Box::leak(Box::<Shared>::default()));
        // SAFETY: `shared` lives until the state is closed. A new state has room for these few
        // values. Each upvalue points to a static row, as `call_native` expects.
        unsafe {
            let lua = ffi::lua_newstate(allocate, shared.as_ptr().cast());
            (*ffi::lua_callbacks(lua)).userdata = shared.as_ptr().cast();
            (*ffi::lua_callbacks(lua)).interrupt = Some(interrupt);
            ffi::luaL_openlibs(lua);
            builtins::install(lua);
            Stack::new(lua).push_function(c"=", prelude);
            ffi::lua_newtable(lua);
            for (library, functions) in libraries {
                ffi::lua_newtable(lua);
                for row in *functions {
                    ffi::lua_pushlightuserdata(lua, ptr::from_ref(row).cast_mut().cast());
                    ffi::lua_pushcclosurek(
                        lua,
                        call_native,
                        row.0.as_ptr(),
                        1,
                        Some(resume_native),
                    );
                    ffi::lua_rawsetfield(lua, -2, row.0.as_ptr());
                }
                ffi::lua_rawsetfield(lua, -2, library.as_ptr());
            }
            Stack::new(lua).push(Value::Null);
            assert!(ffi::lua_pcall(lua, 2, 1, 0) == 0, "{:?}", Stack::new(lua).argument(1));
            ffi::lua_setsafeenv(lua, ffi::LUA_GLOBALSINDEX, 1);
            let opener = Function::from_top(&mut Stack::new(lua));
            ffi::lua_settop(lua, 0);
            ffi::lua_settop(lua, ARG_GLOBALS.len() as c_int);
            State { lua, shared, opener }
        }
    }

    fn shared(&self) -> &Shared {
        // SAFETY: it lives as long as `self`, and changes only through cells.
        unsafe { self.shared.as_ref() }
    }

    pub(crate) fn used_bytes(&self) -> usize {
        self.shared().used_bytes.get()
    }

    pub(crate) fn function_bytes(&self) -> usize {
        // SAFETY: this only reads a counter.
        unsafe { ffi::lua_totalbytes(self.lua, FUNCTIONS_CATEGORY) }
    }

    /// Whether the last [`State::resume`] was refused memory.
    pub(crate) fn is_out_of_memory(&self) -> bool {
        self.shared().is_out_of_memory.get()
    }

    /// Sets a field of the `redis` library.
    pub(crate) fn set_constant(&mut self, name: &CStr, value: Value<'_>) {
        // SAFETY: no script runs, and the prelude has made `redis` a table.
        unsafe {
            ffi::lua_rawgetfield(self.lua, ffi::LUA_GLOBALSINDEX, c"redis".as_ptr());
            ffi::lua_setreadonly(self.lua, -1, 0);
            Stack::new(self.lua).push(value);
            ffi::lua_rawsetfield(self.lua, -2, name.as_ptr());
            ffi::lua_setreadonly(self.lua, -1, 1);
            ffi::lua_pop(self.lua, 1);
        }
    }

    /// A step of the collector. True at the end of a cycle.
    pub(crate) fn collect_step(&mut self) -> bool {
        let granted = &self.shared().granted_bytes;
        granted.set(granted.get().min(self.used_bytes() + UNCHECKED_BYTES_MAX));
        // SAFETY: no script runs.
        unsafe { ffi::lua_gc(self.lua, ffi::LUA_GCSTEP, 64) != 0 }
    }

    pub(crate) fn load(&mut self, code: &Bytecode) -> Function {
        // The loader binds the current values of globals into the code.
        self.remove_arg_globals();
        // SAFETY: no script runs, and the value is taken from the stack again.
        unsafe {
            Stack::new(self.lua).push_function(SCRIPT_NAME, code);
            Function(self.pop_to_registry())
        }
    }

    pub(crate) fn unload(&mut self, Function(reference): Function) {
        self.release(reference);
    }

    pub(crate) fn new_thread(&mut self) -> Thread {
        // SAFETY: as in `load`.
        unsafe {
            ffi::lua_newthread(self.lua);
            Thread {
                coroutine: self.pop_to_registry(),
                saved_args: None,
                arguments: 0,
                fiber: None,
            }
        }
    }

    pub(crate) fn drop_thread(&mut self, mut thread: Thread) {
        if thread.fiber.is_some() {
            // A stopped script unwinds its native frames without calling the host.
            self.shared().is_stopped.set(true);
            self.resume(
                &mut thread,
                &mut Session::default(),
                &mut StepLimitedHost(0),
                true,
                |_, _| (),
            );
        }
        let Thread { coroutine, saved_args, .. } = thread;
        saved_args
            .into_iter()
            .flatten()
            .chain([coroutine])
            .for_each(|reference| self.release(reference));
    }

    /// Makes a thread ready for a function. The first `key_count` of `args` become KEYS and the
    /// rest ARGV, as globals or as arguments. No other thread may run before this one is resumed.
    pub(crate) fn prepare(
        &mut self,
        thread: &mut Thread,
        function: &Function,
        as_arguments: bool,
        args: Args<'_>,
        key_count: usize,
    ) {
        let coroutine = self.coroutine(thread);
        assert!(thread.saved_args.is_none());
        let reuses_tables = !as_arguments
            && args.len() <= REUSED_ARGUMENTS_MAX
            && self.shared().may_reuse_args.get();
        // SAFETY: no script runs, and the thread's stack is empty since its last end.
        unsafe {
            ffi::lua_setmemcat(coroutine, if as_arguments { FUNCTIONS_CATEGORY } else { 0 });
            ffi::lua_rawgeti_(coroutine, ffi::LUA_REGISTRYINDEX, function.0);
            let mut stack = Stack::new(self.lua);
            for ((_, global), range) in
                ARG_GLOBALS.iter().zip([0..key_count, key_count..args.len()])
            {
                let table = match reuses_tables {
                    true => {
                        stack.clear_table(*global);
                        *global
                    }
                    false => stack.push_table(range.len(), 0),
                };
                for (nth, at) in range.enumerate() {
                    stack.push(Value::Bytes(args.at(at)));
                    stack.set_element(table, nth + 1);
                }
            }
            if as_arguments {
                ffi::lua_xmove(self.lua, coroutine, 2);
                thread.arguments = 2;
                self.remove_arg_globals();
            } else if !reuses_tables {
                self.set_arg_globals();
                self.shared().may_reuse_args.set(args.len() <= REUSED_ARGUMENTS_MAX);
            }
        }
    }

    /// A new thread that is ready for the top level of a library.
    pub(crate) fn prepare_library(&mut self, code: &Bytecode) -> Thread {
        let thread = Thread { arguments: 1, ..self.new_thread() };
        let coroutine = self.coroutine(&thread);
        self.remove_arg_globals();
        // SAFETY: no script runs, and a new thread has room for two values.
        unsafe {
            ffi::lua_rawgeti_(coroutine, ffi::LUA_REGISTRYINDEX, self.opener.0);
            ffi::lua_setmemcat(coroutine, FUNCTIONS_CATEGORY);
            Stack::new(coroutine).push_function(LIBRARY_NAME, code);
        }
        thread
    }

    /// Runs a thread until it pauses or ends. After its end it can be prepared again.
    pub(crate) fn resume<R>(
        &mut self,
        thread: &mut Thread,
        session: &mut Session,
        host: &mut dyn Host,
        uses_fiber: bool,
        on_end: impl FnOnce(&mut Frame<'_>, Ending) -> R,
    ) -> Resumed<R> {
        let (lua, coroutine) = (self.lua, self.coroutine(thread));
        if let Some(saved_args) = thread.saved_args.take() {
            self.restore_arg_globals(saved_args);
        }
        let has_returned = session.paused_result.is_some();
        let (shared, mut running) = (self.shared(), Running { thread: coroutine, session, host });
        shared.running.set(Some(NonNull::from(&mut running).cast()));
        shared.ticks.set(TICKS_PER_QUESTION);
        shared.is_pause_pending.set(false);
        shared.is_out_of_memory.set(false);
        shared.in_lua.set(true);
        let arguments = std::mem::take(&mut thread.arguments);
        let status = match has_returned {
            true => ffi::LUA_OK,
            // SAFETY: `running` is set.
            false if uses_fiber => unsafe { shared.resume_on_fiber(thread, coroutine, arguments) },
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
                thread.saved_args = Some(ARG_GLOBALS.map(|(_, at)| ffi::lua_ref(lua, at as c_int)));
                shared.may_reuse_args.set(false);
                return Resumed::Paused;
            }
            let ending = match status {
                ffi::LUA_OK => Ending::Returned,
                _ => Ending::Failed { line: failed_line(coroutine) },
            };
            if status != ffi::LUA_OK {
                // The failed frames may fill the stack up to Luau's limit. Keep only the error.
                let error_count = ffi::lua_gettop(coroutine).min(1);
                ffi::lua_xmove(coroutine, lua, error_count);
                ffi::lua_resetthread(coroutine);
                ffi::lua_xmove(lua, coroutine, error_count);
            }
            let mut stack = Stack::new(coroutine);
            if status == ffi::LUA_YIELD {
                stack.push(Value::Bytes(b"attempt to yield across metamethod/C-call boundary"));
            }
            let mut frame = Frame { stack, session, host, name: c"", can_pause: false, shared };
            let ended = on_end(&mut frame, ending);
            if frame.session.paused_result.is_some() {
                shared.may_reuse_args.set(false);
                return Resumed::Paused;
            }
            ffi::lua_settop(coroutine, 0);
            Resumed::Ended(ended)
        }
    }

    fn restore_arg_globals(&self, saved_args: [c_int; 2]) {
        for reference in saved_args {
            // SAFETY: the main stack has room for two values.
            unsafe { ffi::lua_rawgeti_(self.lua, ffi::LUA_REGISTRYINDEX, reference) };
            self.release(reference);
        }
        // SAFETY: both values were just pushed.
        unsafe { self.set_arg_globals() };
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
    unsafe fn pop_to_registry(&self) -> c_int {
        // SAFETY: by the caller.
        unsafe {
            let reference = ffi::lua_ref(self.lua, -1);
            ffi::lua_pop(self.lua, 1);
            reference
        }
    }

    fn remove_arg_globals(&self) {
        // SAFETY: no script runs, and the main stack has room for two more values.
        unsafe {
            if ffi::lua_type(self.lua, 1) != ffi::LUA_TNIL {
                ffi::lua_settop(self.lua, 2 * ARG_GLOBALS.len() as c_int);
                self.set_arg_globals();
            }
        }
    }

    /// Makes the two values at the top of the main stack KEYS and ARGV.
    ///
    /// # Safety
    /// The main stack has two values above the present KEYS and ARGV.
    unsafe fn set_arg_globals(&self) {
        self.shared().may_reuse_args.set(false);
        // SAFETY: by the caller; the globals may be written meanwhile.
        unsafe {
            ffi::lua_setreadonly(self.lua, ffi::LUA_GLOBALSINDEX, 0);
            for (name, at) in ARG_GLOBALS.into_iter().rev() {
                ffi::lua_pushvalue(self.lua, -1);
                ffi::lua_replace(self.lua, at as c_int);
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
