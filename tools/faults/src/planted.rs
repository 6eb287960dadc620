//! The faults that are enabled on this thread.

use std::cell::Cell;

use crate::Fault;

const COUNT: usize = Fault::ALL.len();

thread_local! {
    static IS_PLANTED: [Cell<bool>; COUNT] = const { [const { Cell::new(false) }; COUNT] };
}

/// Enables only this bug on this thread, or none.
pub fn plant(fault: Option<Fault>) {
    for each in Fault::ALL {
        each.set(Some(*each) == fault);
    }
}

pub fn is_any_planted() -> bool {
    Fault::ALL.iter().any(|fault| fault.is_injected())
}

impl Fault {
    /// Whether this bug is enabled on this thread.
    #[inline]
    pub fn is_injected(self) -> bool {
        IS_PLANTED.with(|all| all[self as usize].get())
    }

    /// Enables the bug on this thread during `run`, beside those that are already enabled.
    pub fn plant_in<T>(self, run: impl FnOnce() -> T) -> T {
        self.set(true);
        let result = run();
        self.set(false);
        result
    }

    fn set(self, is_planted: bool) {
        IS_PLANTED.with(|all| all[self as usize].set(is_planted));
    }
}
