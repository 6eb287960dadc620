//! Cross-core messages that convert a standalone server into a cluster's first node.

use base::machine::founding::Founding;

#[derive(Clone, Copy, Debug)]
pub enum GrowthStep {
    /// From the coordinator: commands wait.
    Hold { attempt: u32 },
    /// From each core to all: nothing is in progress there.
    Idle(IdleReport),
    /// From the coordinator: the server stays alone, and commands go on.
    Resume,
    /// From the coordinator: the directory is a node's now.
    Founded(Founding),
}

#[derive(Clone, Copy, Debug)]
pub struct IdleReport {
    pub attempt: u32,
    pub round: u32,
    /// Something was in progress on the core since its report before.
    pub was_busy: bool,
}
