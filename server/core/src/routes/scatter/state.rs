//! State of scatters: batches of commands that are split into one part per key and sent to the
//! owning cores. Scatters that write are queued at the coordinator (core 0), which runs them as one
//! transaction, a round.

use std::collections::BTreeMap;
use std::sync::Arc;

use base::limits::{SPARE_SCATTER_BYTES_MAX, SPARE_SCATTERS_MAX};
use base::placement::add_shard;
use engine::args::Args;
use engine::command::spec::CommandSpec;
use engine::command::spec::flag::WRITE;
use engine::keyspace::Shards;
use replication::release::Participant;

use super::split::{Batch, Merge, Step};
use crate::connection::Connection;
use crate::context::Context;
use crate::mesh::lead::LeaderEpoch;
use crate::mesh::routing::delegation::LinkRequest;
use crate::mesh::routing::scatter::{Part, PartReplies, Scatter};

#[derive(Default)]
pub(crate) struct Scatters {
    /// The scatters being built: one for read-only batches, one for batches that write.
    pub(crate) builders: [ScatterBuilder; 2],
    /// Reusable buffers: those of answered scatters, and one for grouping parts by owner.
    pub(super) spare_builders: Vec<ScatterBuilder>,
    pub(super) spare_parts: Vec<Part>,
    pub(crate) sent: BTreeMap<u64, SentScatter>,
    /// The scatters that were in `sent` when this node was deposed, until their outcome is known.
    pub(crate) in_doubt: BTreeMap<u64, SentScatter>,
    /// The number of scatters in `sent` that write and are waiting for a round.
    pub(crate) queued_writes: usize,
    /// The latest time at which collected reads are sent.
    pub(crate) next_reads_ns: u64,
    /// The number of replies of unknown size that all batches together await.
    pub(crate) unsized_replies: usize,
    /// On the coordinator: the scatters and delegations that wait for a round, and the round that
    /// is being prepared.
    pub(crate) round_queue: Vec<Arc<Scatter>>,
    pub(crate) link_queue: Vec<LinkRequest>,
    pub(crate) round: Option<OpenRound>,
    /// Whether any operation may be waiting for a route, or is scattered or delegated.
    pub(crate) is_active: bool,
}

impl Scatters {
    pub(crate) fn is_idle(&self) -> bool {
        self.builders.iter().all(|draft| draft.layout.batches.is_empty())
            && self.sent.is_empty()
            && self.round_queue.is_empty()
            && self.link_queue.is_empty()
            && self.round.is_none()
    }

    #[inline]
    pub(crate) fn wake_ns(&self) -> u64 {
        if self.builders[0].layout.batches.is_empty() { u64::MAX } else { self.next_reads_ns }
    }

    pub(crate) fn enqueue(&mut self, scatter: Arc<Scatter>) {
        self.round_queue.push(scatter);
        self.is_active = true;
    }

    pub(crate) fn enqueue_link(&mut self, request: LinkRequest) {
        self.link_queue.push(request);
        self.is_active = true;
    }

    /// Keeps the buffers of an answered scatter, unless they are large or still in use.
    pub(super) fn recycle(&mut self, SentScatter { scatter, mut layout, .. }: SentScatter) {
        let is_worth_keeping = self.spare_builders.len() < SPARE_SCATTERS_MAX
            && scatter.args.bytes() <= SPARE_SCATTER_BYTES_MAX;
        if is_worth_keeping
            && let Some(Scatter { mut args, mut parts, .. }) = Arc::into_inner(scatter)
        {
            args.clear();
            parts.clear();
            layout.batches.clear();
            layout.resumptions.clear();
            layout.steps.clear();
            layout.owners.clear();
            let scatter = Scatter { args, parts, ..Scatter::default() };
            self.spare_builders.push(ScatterBuilder { scatter, layout, ..Default::default() });
        }
    }

    /// Moves the sent scatters to `in_doubt`, so that they outlive [`Scatters::drop_clients`].
    pub(crate) fn keep_in_doubt(&mut self) {
        self.in_doubt = std::mem::take(&mut self.sent);
        let batches = self.in_doubt.values_mut().flat_map(|sent| &mut sent.layout.batches);
        batches.for_each(|batch| batch.unsized_replies = 0);
    }

    /// Forgets all batches at the end of a leader epoch. Their clients are frozen or disconnected.
    pub(crate) fn drop_clients(&mut self) {
        (self.builders, self.queued_writes, self.unsized_replies) = Default::default();
        self.sent.clear();
    }
}

/// Maps the replies of parts back to clients.
#[derive(Default)]
pub(crate) struct ReplyLayout {
    pub batches: Vec<Batch>,
    /// One for each batch.
    pub resumptions: Vec<Resumption>,
    pub steps: Vec<Step>,
    /// The core of each part, in the clients' order.
    pub owners: Vec<u16>,
}

/// Describes how a client resumes after its batch.
#[derive(Clone, Copy)]
pub(crate) struct Resumption {
    /// Whether the client resumes once the batch is in a round, without waiting for the replies.
    pub is_early: bool,
    /// One shard of the batch. Its entry represents the batch's whole transaction (ADR 90).
    pub written_shard: Option<u16>,
    /// The number of the batch's last command on its connection.
    pub last_number: u64,
}

#[derive(Default)]
pub(crate) struct ScatterBuilder {
    pub scatter: Scatter,
    operation_count: u16,
    /// The commands of the last EXEC that are still to be added.
    exec_remaining: usize,
    pub layout: ReplyLayout,
}

pub(crate) struct SentScatter {
    pub scatter: Arc<Scatter>,
    pub layout: ReplyLayout,
    pub replies: Vec<PartReplies>,
    pub owner_count: usize,
}

pub(crate) struct OpenRound {
    pub id: u64,
    pub epoch: LeaderEpoch,
    /// The numbers of leading scatters and delegations in the queues whose shards were claimed.
    pub claimed_scatters: usize,
    pub claimed_links: usize,
    /// Requests to reserve shards that their owners have not answered yet.
    pub pending_claims: usize,
    pub reserved: Vec<Participant>,
}

/// The keys of a command that can be scattered.
#[derive(Clone, Copy)]
pub(crate) struct KeyLayout {
    pub spec: &'static CommandSpec,
    pub merge: Merge,
    pub first_key: usize,
    pub key_count: usize,
    /// The arguments that belong to each key, including the key. 0 if the command is not split.
    pub args_per_key: usize,
}

impl KeyLayout {
    pub(crate) fn without_keys(spec: &'static CommandSpec, merge: Merge) -> KeyLayout {
        KeyLayout { spec, merge, first_key: 0, key_count: 0, args_per_key: 0 }
    }

    pub(crate) fn key_positions(self) -> impl Iterator<Item = usize> {
        (0..self.key_count).map(move |nth| self.first_key + nth * self.args_per_key)
    }
}

impl ScatterBuilder {
    /// Adds a command to the batch that is being built.
    pub(crate) fn add(
        &mut self,
        shards: &Shards,
        client: &Connection,
        key_layout: KeyLayout,
        args: Args<'_>,
    ) {
        let KeyLayout { spec, merge, args_per_key, .. } = key_layout;
        self.operation_count =
            self.operation_count.wrapping_add(u16::from(self.exec_remaining == 0));
        self.exec_remaining = if let Merge::Exec(count) = merge {
            count
        } else {
            self.exec_remaining.saturating_sub(1)
        };
        let Scatter { args: words, parts, .. } = &mut self.scatter;
        let (words, first_part) = ((words.push(args), args.len() as u32), parts.len());
        parts.extend(key_layout.key_positions().map(|position| Part {
            spec,
            args_ref: words,
            key_index: position as u16,
            share_arg_count: args_per_key as u8,
            key_location: shards.locate_anew(args.at(position)),
            operation: self.operation_count,
            db: client.db,
            protocol: client.protocol,
            no_touch: client.no_touch,
        }));
        self.layout.steps.push(Step {
            spec,
            arg_range: words,
            merge,
            parts: first_part..parts.len(),
            timed: None,
        });
    }

    /// Labels the commands of a tunnelled client's batch, which begins at step `first` (ADR 112).
    pub(crate) fn label_steps(&mut self, first: usize, client: &Connection) {
        let steps = &self.layout.steps[first..];
        // EXEC comes before its commands among the steps, and after them in the client's input.
        let mut distance = -client.transaction.as_ref().map_or(0, |it| it.commands().len() as i64);
        let mut at = 0;
        while let Some(step) = steps.get(at) {
            let (commands, has_exec) = match step.merge {
                Merge::Multi(_) => (&steps[..0], false),
                Merge::Exec(count) => (&steps[at + 1..][..count], true),
                _ => (&steps[at..=at], false),
            };
            let is_compound = has_exec || step.parts.len() > 1;
            let is_needed = is_compound && commands.iter().any(|it| it.spec.has(WRITE));
            for (command, distance) in commands.iter().zip(distance..) {
                if let Some(label) = client.replies.origin.label(distance) {
                    let label = if is_needed { label.always() } else { label };
                    self.scatter.args.set_label(command.arg_range.0, label.0);
                }
            }
            let count = if has_exec { commands.len() + 1 } else { 1 };
            at += count;
            distance += count as i64;
        }
    }

    /// Groups the parts by owner into `spare_parts`, and leaves the old buffer there for reuse.
    pub(crate) fn finish(self, context: &Context, spare_parts: &mut Vec<Part>) -> SentScatter {
        let ScatterBuilder { mut scatter, mut layout, .. } = self;
        let mut ends = vec![0; context.config.cores + 1];
        let mut last_shards = vec![u16::MAX; context.config.cores];
        layout
            .owners
            .extend(scatter.parts.iter().map(|part| context.owner_of(part.key_location.shard)));
        for (part, owner) in scatter.parts.iter().zip(&layout.owners) {
            let (owner, shard) = (usize::from(*owner), part.key_location.shard);
            ends[owner] += 1;
            if std::mem::replace(&mut last_shards[owner], shard) != shard {
                add_shard(&mut scatter.shards, shard);
            }
        }
        (1..ends.len()).for_each(|core| ends[core] += ends[core - 1]);
        let mut grouped = std::mem::take(spare_parts);
        grouped.clone_from(&scatter.parts);
        for (part, owner) in scatter.parts.iter().zip(&layout.owners).rev() {
            let end: &mut u32 = &mut ends[usize::from(*owner)];
            *end -= 1;
            grouped[*end as usize] = *part;
        }
        *spare_parts = std::mem::replace(&mut scatter.parts, grouped);
        scatter.part_offsets = ends;
        let owner_count = scatter.owners().count();
        SentScatter {
            scatter: Arc::new(scatter),
            layout,
            replies: Vec::with_capacity(owner_count),
            owner_count,
        }
    }
}
