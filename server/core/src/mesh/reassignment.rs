//! The steps by which a node changes the number of its active cores (ADR 125).

use std::any::Any;

use base::machine::io::Load;
use base::placement::ActiveCores;
use engine::keyspace::Shard;

use super::message::Message;

pub enum ReassignmentMessage {
    /// To the coordinator: how busy an active core was in its last sample.
    Load { from: u16, load: Load, is_saturated: bool },
    /// To the coordinator: a core has begun to receive or to log a large value.
    LargeValue,
    /// To the coordinator, from DEBUG ACTIVE-CORES.
    Wanted(usize),
    /// To all cores. Each answers when it has reached the stage.
    Poll { number: u64, stage: Stage, target: ActiveCores },
    /// The answer to a poll. `was_busy` means that the core has worked since its last answer.
    Reached { number: u64, was_busy: bool },
    /// The answer of a core that cannot take part now.
    Refused { number: u64, reason: &'static str },
    /// To a new owner, from a former one.
    Shards(Vec<Transfer>),
    /// To all cores: the change is complete, or was given up.
    Resume,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Stage {
    /// Clients are still served, but no checkpoint begins.
    Prepared,
    /// Clients are paused, and every entry is released.
    Drained,
    /// No timer runs and no peer is heard. The log has written all of its records.
    Frozen,
    /// The core has its new shards. A change that has come this far cannot be given up.
    Switched,
}

/// A shard on its way to its new owner.
pub struct Transfer {
    pub shard: Box<Shard>,
    /// What the parts of the former owner knew about the shard. Its type belongs to those parts.
    pub state: Box<dyn Any + Send>,
}

impl From<ReassignmentMessage> for Message {
    fn from(message: ReassignmentMessage) -> Message {
        Message::Reassignment(Box::new(message))
    }
}
