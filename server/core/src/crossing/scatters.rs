//! The scatters that this core is filling or awaiting, and the coordinator's rounds.

use std::collections::BTreeMap;
use std::sync::Arc;

use base::placement::add_shard;
use engine::args::Args;
use engine::command::spec::CommandSpec;
use engine::keyspace::Shards;
use replication::release::Participant;

use super::split::{Batch, Merge, Step};
use crate::connection::Connection;
use crate::context::Context;
use crate::mesh::delegation::Delegation;
use crate::mesh::lead::LeaderEpoch;
use crate::mesh::scatter::{Part, PartReplies, Scatter};

#[derive(Default)]
pub struct Scatters {
    /// Being filled: one with batches that only read, one with those that write.
    pub(crate) drafts: [Draft; 2],
    pub(crate) sent: BTreeMap<u64, Sent>,
    /// Those of `sent` that write, and wait for a round.
    pub(crate) queued_writes: usize,
    /// On the coordinator: the scatters that wait for a round, and the round that is being
    /// prepared.
    pub(crate) queue: Vec<Arc<Scatter>>,
    pub(crate) round: Option<OpenRound>,
    /// Operations of this core's clients that are on other cores now.
    pub(crate) delegated: usize,
    /// On the coordinator: delegations over several shards, and their trip's id with the number of
    /// them for which it has claimed shards.
    pub(crate) pooled: Vec<Box<Delegation>>,
    pub(crate) pooled_trip: Option<(u64, usize)>,
    /// Until then, this core's trips are pooled.
    pub(crate) pools_until_ns: u64,
    /// Stands in for the client of another core's delegated operation.
    pub(crate) guest: Option<Box<Connection>>,
    /// Whether [`Scatters::is_idle`] may be false.
    pub(crate) is_active: bool,
}

impl Scatters {
    pub fn is_idle(&self) -> bool {
        self.drafts.iter().all(|draft| draft.layout.batches.is_empty())
            && self.sent.is_empty()
            && self.queue.is_empty()
            && self.round.is_none()
            && self.delegated == 0
            && self.pooled.is_empty()
    }

    pub fn enqueue(&mut self, scatter: Arc<Scatter>) {
        self.queue.push(scatter);
        self.is_active = true;
    }

    /// At the end of a leader epoch, when the clients are disconnected.
    pub fn forget_clients(&mut self) {
        (self.drafts, self.queued_writes) = Default::default();
        self.sent.clear();
    }

    pub fn needs_pooled_trip(&self) -> bool {
        !self.pooled.is_empty() && self.pooled_trip.is_none()
    }
}

/// Maps the replies of parts back to clients.
#[derive(Default)]
pub(crate) struct Layout {
    pub batches: Vec<Batch>,
    pub steps: Vec<Step>,
    /// The core of each part, in the clients' order.
    pub owners: Vec<u16>,
}

#[derive(Default)]
pub(crate) struct Draft {
    pub scatter: Scatter,
    operations: u16,
    /// The commands of the last EXEC that are still to be added.
    queued: usize,
    pub layout: Layout,
}

pub(crate) struct Sent {
    pub scatter: Arc<Scatter>,
    pub layout: Layout,
    pub replies: Vec<PartReplies>,
    pub owner_count: usize,
}

pub(crate) struct OpenRound {
    pub id: u64,
    pub period: LeaderEpoch,
    /// The scatters at the front of the queue whose shards were claimed.
    pub claimed: usize,
    /// Claims without an answer.
    pub awaited: usize,
    pub reserved: Vec<Participant>,
}

/// The keys of a command that can be scattered.
#[derive(Clone, Copy)]
pub(crate) struct Shape {
    pub spec: &'static CommandSpec,
    pub merge: Merge,
    pub first_key: usize,
    pub key_count: usize,
    /// See [`Part::share_words`].
    pub share_words: usize,
}

impl Shape {
    pub fn without_keys(spec: &'static CommandSpec, merge: Merge) -> Shape {
        Shape { spec, merge, first_key: 0, key_count: 0, share_words: 0 }
    }

    pub fn key_positions(self) -> impl Iterator<Item = usize> {
        (0..self.key_count).map(move |nth| self.first_key + nth * self.share_words)
    }
}

impl Draft {
    /// Adds a command to the batch that is pushed next.
    pub fn add(&mut self, shards: &Shards, client: &Connection, shape: Shape, args: Args<'_>) {
        let Shape { spec, merge, share_words, .. } = shape;
        self.operations = self.operations.wrapping_add(u16::from(self.queued == 0));
        self.queued =
            if let Merge::Exec(count) = merge { count } else { self.queued.saturating_sub(1) };
        let Scatter { words, parts, .. } = &mut self.scatter;
        let (words, first) = ((words.push(args), args.len() as u32), parts.len());
        parts.extend(shape.key_positions().map(|at| Part {
            spec,
            words,
            key_at: at as u16,
            share_words: share_words as u8,
            place: shards.locate_anew(args.at(at)),
            operation: self.operations,
            db: client.db,
            protocol: client.protocol,
            no_touch: client.no_touch,
        }));
        self.layout.steps.push(Step { spec, words, merge, parts: first..parts.len(), timed: None });
    }

    /// Groups the parts by owner.
    pub fn finish(self, context: &Context) -> Sent {
        let Draft { mut scatter, mut layout, .. } = self;
        let (mut ends, mut last_shards) =
            (vec![0; context.config.cores + 1], vec![u16::MAX; context.config.cores]);
        layout.owners =
            scatter.parts.iter().map(|part| context.home_of(part.place.shard)).collect();
        for (part, owner) in scatter.parts.iter().zip(&layout.owners) {
            let (owner, shard) = (usize::from(*owner), part.place.shard);
            ends[owner] += 1;
            if std::mem::replace(&mut last_shards[owner], shard) != shard {
                add_shard(&mut scatter.shards, shard);
            }
        }
        (1..ends.len()).for_each(|core| ends[core] += ends[core - 1]);
        let mut grouped = scatter.parts.clone();
        for (part, owner) in scatter.parts.iter().zip(&layout.owners).rev() {
            let end: &mut u32 = &mut ends[usize::from(*owner)];
            *end -= 1;
            grouped[*end as usize] = *part;
        }
        (scatter.parts, scatter.starts) = (grouped, ends);
        let owner_count = scatter.owners().count();
        Sent {
            scatter: Arc::new(scatter),
            layout,
            replies: Vec::with_capacity(owner_count),
            owner_count,
        }
    }
}
