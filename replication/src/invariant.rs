//! Assertions that stay in release builds. A node that breaks one stops before it answers a client
//! or a peer from a wrong state, and recovers from its log.
//!
//! While a deliberate bug is planted they are off, so that the simulators' own checks can show that
//! they detect it. [`enforce_in`] turns them on again.

/// Stops the process unless the condition holds. The message describes the violation.
#[macro_export]
macro_rules! invariant {
    ($holds:expr, $($message:tt)+) => {
        if !$holds {
            $crate::invariant::report(format_args!($($message)+));
        }
    };
}

#[doc(hidden)]
#[cold]
#[track_caller]
pub fn report(violation: std::fmt::Arguments<'_>) {
    #[cfg(any(test, feature = "planted-faults"))]
    if faults::is_any_planted() && !IS_ENFORCED.get() {
        return;
    }
    panic!("an invariant is broken: {violation}");
}

#[cfg(any(test, feature = "planted-faults"))]
thread_local! {
    static IS_ENFORCED: std::cell::Cell<bool> = const { std::cell::Cell::new(false) };
}

/// Checks the invariants on this thread during `run`, even while a bug is planted.
#[cfg(any(test, feature = "planted-faults"))]
pub fn enforce_in<T>(run: impl FnOnce() -> T) -> T {
    IS_ENFORCED.set(true);
    let result = run();
    IS_ENFORCED.set(false);
    result
}
