//! Whether simulated nodes order each connection's writes, and its reads at followers.
//!
//! Both link or delay entries, which can hide a fault of the layers below them. Those layers must
//! be right by themselves, for `ordered-writes no` and for a follower without a leader.

use std::cell::Cell;

thread_local! {
    static IS_ENABLED: Cell<bool> = const { Cell::new(true) };
}

pub(crate) fn is_enabled() -> bool {
    IS_ENABLED.get()
}

/// Applies to the nodes that `run` starts.
#[cfg(test)]
pub(crate) fn disabled<T>(run: impl FnOnce() -> T) -> T {
    let before = IS_ENABLED.replace(false);
    let result = run();
    IS_ENABLED.set(before);
    result
}
