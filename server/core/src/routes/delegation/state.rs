//! The delegations that a core has sent, and those that it pools.

use crate::mesh::routing::delegation::Delegation;

#[derive(Default)]
pub(crate) struct Delegations {
    /// Operations of this core's clients that are on other cores now.
    pub sent: usize,
    /// On the coordinator: operations that need several shards.
    pub pooled: Vec<Box<Delegation>>,
    /// Until this time, this core delegates to the coordinator instead of starting its own trips.
    pub pools_until_ns: u64,
}

impl Delegations {
    pub(crate) fn is_idle(&self) -> bool {
        self.sent == 0 && self.pooled.is_empty()
    }
}
