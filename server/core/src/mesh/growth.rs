//! Messages by which the cores of a lone server become those of a cluster's first node.

use base::machine::founding::Founding;

#[derive(Clone, Copy, Debug)]
pub enum GrowthStep {
    /// From the first core: commands wait.
    Hold { attempt: u32 },
    /// From each core to all: nothing is under way there.
    Idle(IdleReport),
    /// From the first core: the server stays alone, and commands go on.
    Resume,
    /// From the first core: the directory is a node's now.
    Founded(Founding),
}

#[derive(Clone, Copy, Debug)]
pub struct IdleReport {
    pub attempt: u32,
    pub round: u32,
    /// Something was under way on the core since its report before.
    pub was_busy: bool,
}
