//! In a cluster, messages go through the log, so that a subscriber outlasts its leader (ADR 126).
//!
//! Each message gets a position when it is logged. A script or transaction logs its messages beside
//! its writes, and the coordinator logs those of PUBLISH in shard 0. The owner of a shard passes
//! released messages to the coordinator, which delivers them in the order of their positions.
//!
//! This module has the state, and `failover::messages` drives it.
//!
//! - `sequencer`: the coordinator of the leader. `backlog`: the messages that each node keeps.
//! - `record`: the form of a message in the log.

pub(crate) mod backlog;
pub(crate) mod record;
pub(crate) mod sequencer;

use std::collections::{BTreeMap, VecDeque};

use base::limits::TUNNEL_SILENCE_NS_MAX;
use base::machine::messages::{MessageRoute, Position};
use engine::effect::outcome::for_each_outcome;
use faults::Fault;
use replication::group::NodeId;

use self::backlog::Backlog;
use self::sequencer::Sequencer;
use super::Pubsub;
use crate::connection::Connection;
use crate::connection::publication::{HeldMessage, Slot, Source, Submitted};
use crate::context::Context;
use crate::mesh::message_log::{Record, Submission};

#[derive(Default)]
pub(crate) struct MessageLog {
    /// This turn's submissions for the coordinator.
    pub submissions: Vec<Submission>,
    /// The records in the unreleased entries of this core's shards, each with its entry's index.
    pub unreleased: BTreeMap<u16, VecDeque<(u64, Record)>>,
    /// At the coordinator, from here on.
    pub backlog: Backlog,
    pub sequencer: Option<Sequencer>,
    /// The id of the query for the leader's position, and when the query is repeated.
    pub clock_query: Option<(u64, u64)>,
    /// The ids of the queries that came before this node could lead, by the node that has asked.
    pub early_queries: BTreeMap<NodeId, u64>,
}

impl MessageLog {
    pub(super) fn has_rest(&self) -> bool {
        !self.submissions.is_empty()
    }

    pub(super) fn is_idle(&self) -> bool {
        self.submissions.is_empty()
            && self.unreleased.is_empty()
            && self.sequencer.as_ref().is_none_or(Sequencer::is_idle)
    }

    /// Notes the messages in the entry of a shard that this core is about to propose.
    pub(crate) fn collect(&mut self, shard: u16, index: u64, payload: &[u8]) {
        let queue = self.unreleased.entry(shard).or_default();
        for_each_outcome(payload, |it| queue.extend(Record::decode(it).map(|it| (index, it))));
    }

    /// Call this at the coordinator if messages may have passed this node by.
    pub(crate) fn on_messages_skipped(&mut self) {
        self.backlog.is_start_known = false;
        self.clock_query = None;
    }

    pub(crate) fn take_released(
        &mut self,
        released: impl Fn(u16) -> u64,
        records: &mut Vec<Record>,
    ) {
        self.unreleased.retain(|shard, queue| {
            let count = queue.partition_point(|(index, _)| *index <= released(*shard));
            records.extend(queue.drain(..count).map(|(_, record)| record));
            !queue.is_empty()
        });
    }
}

impl Pubsub {
    pub(crate) fn route(&self, context: &Context) -> MessageRoute {
        if self.spans_nodes { MessageRoute::Direct } else { context.shared.messages.route() }
    }

    /// Whether messages go through the coordinator.
    pub(crate) fn is_sequenced(&self, context: &Context) -> bool {
        self.route(context) != MessageRoute::Direct
    }

    /// The position of the next message, if messages are logged.
    pub(crate) fn log_position(&self, context: &Context) -> Option<Position> {
        (self.route(context) == MessageRoute::Logged).then(|| context.shared.messages.now())
    }

    /// Sends a due message to the coordinator. Returns the message if it needs no such detour.
    pub(super) fn submit(
        &mut self,
        context: &Context,
        connection: &mut Connection,
        message: HeldMessage,
    ) -> Option<HeldMessage> {
        if !self.is_sequenced(context) {
            return Some(message);
        }
        let receivers =
            self.count_receivers(message.publication.kind, message.publication.channel());
        let is_anyone_absent = context.shared.messages.absence_ends_ns().is_some()
            && !Fault::AbsentSubscribersIgnored.is_injected();
        // The last message of a batch stands for the earlier ones, which may be submitted.
        let ends_batch =
            matches!(message.slot, Slot::Batch(..)) && !connection.messages.submitted.is_empty();
        if receivers == 0 && !is_anyone_absent && !ends_batch {
            return Some(message);
        }
        let HeldMessage { publication, slot, source, .. } = message;
        let origin = &connection.replies.origin;
        let command = match source {
            Source::Command(number) => Some((number, origin.label_of(number))),
            Source::Transaction(_) => None,
        };
        let bytes = publication.bytes();
        let submitted = Submitted { slot, receivers, bytes, is_logged: false };
        connection.messages.submitted.push_back(submitted);
        let (conn, publication) = (connection.id, Some(publication));
        self.log.submissions.push(Submission { conn, publication, receivers, command });
        None
    }
}

/// Has all messages logged for as long as a subscriber may take to reach this leader.
pub(crate) fn expect_subscribers(context: &Context) {
    let wait_ns = TUNNEL_SILENCE_NS_MAX + context.doubt_ns_max(true);
    context.shared.messages.expect_subscriber(context.now.mono_ns + wait_ns);
}
