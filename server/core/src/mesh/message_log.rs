//! Messages between cores about the Pub/Sub messages in a cluster's log (ADR 126).

use std::sync::Arc;

use base::machine::io::ConnId;
use base::machine::messages::Position;
use replication::group::NodeId;

use super::lead::LeaderEpoch;
use crate::connection::publication::Publication;
use crate::connection::subscriptions::{Kind, Name, Subscriptions};
use crate::connection::tunnel::outcome::Label;

pub enum MessageLogStep {
    /// To the coordinator, which answers with `Confirmed` once it has delivered them.
    Submitted { from: u16, epoch: LeaderEpoch, submissions: Vec<Submission> },
    /// A client for each submission.
    Confirmed(LeaderEpoch, Vec<ConnId>),
    /// To the coordinator: the sender has released or applied the entries that have these records.
    Released(Vec<Record>),
    /// To the coordinator: a subscriber has returned. The answer is `Resumed`.
    Resuming { from: u16, conn: ConnId, subscriptions: Box<Subscriptions> },
    /// `None` if the backlog lacks messages that the subscriber may have missed.
    Resumed(ConnId, Option<Missed>),
    /// From another node: a query with this id for the leader's clock, or the answer.
    Clock(NodeId, u64, Option<ClockReading>),
}

/// What a node that has skipped entries must know of the messages in them.
#[derive(Clone, Copy)]
pub struct ClockReading {
    /// The messages from this position on are in later entries.
    pub position: Position,
    pub unlogged_term: u64,
}

impl ClockReading {
    pub(crate) fn encode(self) -> Vec<u8> {
        [&self.position.encode()[..], &self.unlogged_term.to_le_bytes()].concat()
    }

    pub(crate) fn decode(bytes: &[u8]) -> Option<ClockReading> {
        let (position, term) = bytes.split_first_chunk()?;
        let unlogged_term = u64::from_le_bytes(term.try_into().ok()?);
        Some(ClockReading { position: Position::decode(*position), unlogged_term })
    }
}

pub struct Submission {
    pub conn: ConnId,
    /// `None` only waits for the messages that a transaction of the client has logged.
    pub publication: Option<Publication>,
    pub receivers: u64,
    /// The number of its PUBLISH on the connection, and its label if a follower has forwarded it.
    pub(crate) command: Option<(u64, Option<Label>)>,
}

pub enum Record {
    Message(Position, Arc<Publication>),
    /// Some messages were not logged. A subscriber that was absent meanwhile has a cursor before
    /// this position, and every other subscriber has been told of the position.
    Gap(Position),
    /// A gap after which messages are delivered without being logged, even to present subscribers.
    Bypass(Position),
}

pub struct Missed {
    /// Each copy of a message, with the subscription that it matches.
    pub copies: Vec<(Arc<Publication>, Kind, Name)>,
    /// The position from which the subscriber gets messages as they are published.
    pub end: Position,
}
