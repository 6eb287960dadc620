//! A separate native stack, on which a long script can pause where Luau cannot yield (ADR 73).
//!
//! JUSTIFICATION: as in `stack.rs`.
#![allow(unsafe_code)]

use std::ffi::c_int;
use std::ptr::{self, NonNull};

use corosensei::stack::DefaultStack;
use corosensei::{Coroutine, CoroutineResult, Yielder};
use mlua_sys as ffi;

use super::{Exit, Frame, Running, Shared, Thread};
use crate::limits::FIBER_STACK_BYTES;

/// A call of `lua_resume` in progress. Its result is the thread's status.
pub(super) struct Fiber(Option<Coroutine<(), (), c_int, DefaultStack>>);

// SAFETY: the suspended frames refer only to their `State`, and hold no thread-local data.
unsafe impl Send for Fiber {}

impl Drop for Fiber {
    fn drop(&mut self) {
        if let Some(coroutine) = &mut self.0 {
            // SAFETY: only a core that ends drops a suspended fiber. Its frames are leaked.
            unsafe { coroutine.force_reset() };
        }
    }
}

/// The way back from the running fiber.
#[derive(Clone, Copy)]
pub(super) struct Suspender {
    yielder: NonNull<Yielder<(), ()>>,
    main: *mut ffi::lua_State,
}

impl Shared {
    pub(super) fn is_on_fiber(&self) -> bool {
        self.suspender.get().is_some()
    }

    /// As `lua_resume`. A suspension is reported as `LUA_BREAK`.
    ///
    /// # Safety
    /// `running` is set, and `lua` belongs to `thread`.
    #[cold]
    pub(super) unsafe fn resume_on_fiber(
        &self,
        thread: &mut Thread,
        lua: *mut ffi::lua_State,
        arguments: c_int,
    ) -> c_int {
        let shared = ptr::from_ref(self);
        // SAFETY: a fiber runs only inside this function, and `lua_resume` catches all errors.
        let body = move |yielder: &Yielder<(), ()>, ()| unsafe {
            let (yielder, main) = (yielder.into(), ffi::lua_mainthread(lua));
            (*shared).suspender.set(Some(Suspender { yielder, main }));
            ffi::lua_resume_(lua, ptr::null_mut(), arguments)
        };
        let start = || {
            let stack =
                self.spare_stack.take().or_else(|| DefaultStack::new(FIBER_STACK_BYTES).ok());
            Some(Coroutine::with_stack(stack?, body))
        };
        let Some(mut coroutine) = thread.fiber.take().and_then(|mut it| it.0.take()).or_else(start)
        else {
            self.is_stopped.set(true);
            self.is_out_of_memory.set(true);
            return ffi::LUA_BREAK;
        };
        let result = coroutine.resume(());
        self.suspender.set(None);
        match result {
            CoroutineResult::Yield(()) => {
                thread.fiber = Some(Fiber(Some(coroutine)));
                ffi::LUA_BREAK
            }
            CoroutineResult::Return(status) => {
                self.spare_stack.set(Some(coroutine.into_stack()));
                status
            }
        }
    }

    /// Pauses the running fiber. Returns whether its script may continue.
    ///
    /// All threads of a Luau state share one pointer to the innermost error handler, which other
    /// scripts change meanwhile. The switch is made in a protected call, whose end restores it.
    ///
    /// # Safety
    /// No reference from the current `Running` is used afterwards.
    #[cold]
    pub(super) unsafe fn suspend(&self) -> bool {
        let Suspender { main, .. } = self.suspender.get().expect("only a fiber is suspended");
        let was_in_lua = self.in_lua.replace(false);
        // SAFETY: the main stack is unused while a script runs, and no allocation fails now.
        unsafe {
            let helper = ffi::lua_newthread(main);
            let reference = ffi::lua_ref(main, -1);
            ffi::lua_pop(main, 1);
            ffi::lua_pushcclosurek(helper, switch, c"switch".as_ptr(), 0, None);
            assert!(ffi::lua_pcall(helper, 0, 0, 0) == ffi::LUA_OK);
            ffi::lua_unref(main, reference);
        }
        self.in_lua.set(was_in_lua);
        !self.is_stopped.get()
    }
}

unsafe extern "C-unwind" fn switch(lua: *mut ffi::lua_State) -> c_int {
    // SAFETY: the yielder lives at the base of this stack.
    unsafe {
        let shared = &*(*ffi::lua_callbacks(lua)).userdata.cast::<Shared>();
        let suspender = shared.suspender.get().expect("`suspend` has checked it");
        suspender.yielder.as_ref().suspend(());
        shared.suspender.set(Some(suspender));
        shared.in_lua.set(false);
    }
    0
}

impl Frame<'_> {
    /// Pauses inside a native function.
    #[cold]
    pub(super) fn suspend(&mut self) -> Result<(), Exit> {
        // SAFETY: both references of the old `Running` are replaced before their next use.
        unsafe {
            let continues = self.shared.suspend();
            let Running { session, host, .. } =
                self.shared.running.get().expect("resumed").as_mut();
            self.session = session;
            self.host = *host;
            if continues { Ok(()) } else { Err(Exit::Stop) }
        }
    }
}
