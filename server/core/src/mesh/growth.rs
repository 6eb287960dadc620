//! Cross-core messages for NODES GROW, which converts a running standalone server into a cluster's
//! first node. The coordinator (core 0) pauses commands, waits until all cores are idle, and
//! bootstraps the cluster.

use base::machine::founding::Founding;

#[derive(Clone, Copy, Debug)]
pub enum GrowthStep {
    /// From the coordinator: pause commands.
    Hold { attempt: u32 },
    /// From each core to all: nothing is in progress there.
    Idle(IdleReport),
    /// From the coordinator: the attempt failed, so commands resume in standalone mode.
    Resume,
    /// From the coordinator: the cluster is bootstrapped on disk, so start the Raft groups.
    Founded(Founding),
}

#[derive(Clone, Copy, Debug)]
pub struct IdleReport {
    pub attempt: u32,
    pub round: u32,
    /// Something was in progress on the core since its report before.
    pub was_busy: bool,
}
