//! Tracks each shard's open log entry, which collects its effects (logged changes) during one event
//! loop iteration. Linked entries commit as one transaction.
//!
//! A fence is the entry that must be released before a reply may be sent. An entry is released once
//! it is committed and decided: the other entries of its transaction have committed too.

use std::sync::Arc;

use base::config::Durability;
use base::placement::{ShardSet, add_shard};
use engine::keyspace::Shard;
use faults::Fault;
use replication::ids::{Index, Lsn, ShardId};
use replication::release::{Participant, Transaction};

use super::Store;
use super::gate::Waiter;
use crate::context::Context;
use crate::mesh::message::Message;
use crate::metrics::stages::TurnEnd;

/// Shards, each with the index of an entry.
pub(crate) type Fences = smallvec::SmallVec<(u16, u64), 4>;

impl Store {
    /// Schedules a local shard's open entry to be closed at the end of this iteration.
    pub(crate) fn mark_touched(&mut self, shard: u16) {
        if !self.touched.contains(&shard) {
            self.touched.push(shard);
        }
    }

    /// The entry that must be released before a shard's reads or writes may be shown, and whether
    /// that is the open entry. Marks a changed local shard as touched.
    #[inline(always)]
    pub(crate) fn fence_of(&mut self, context: &Context, shard: u16) -> Option<(u64, bool)> {
        let shard_data = self.shards.get_mut(usize::from(shard))?;
        let (changed, wrote) = (!shard_data.effects.is_empty(), shard_data.wrote());
        let (open_index, observed) = (shard_data.open_index(), shard_data.observed());
        if changed && context.owns_shard(usize::from(shard)) {
            self.mark_touched(shard);
        }
        let observed = if Fault::ReadUnreleased.is_injected() { 0 } else { observed };
        let index = if wrote { open_index } else { observed };
        (index > 0).then_some((index, index == open_index))
    }

    /// The closed entries among the fences of these local shards, and whether any is open.
    #[inline]
    pub(crate) fn fences_of(&mut self, context: &Context, shards: &[u16]) -> (Fences, bool) {
        let (mut closed, mut has_open) = (Fences::new(), false);
        for &shard in shards {
            match self.fence_of(context, shard) {
                Some((_, true)) => has_open = true,
                Some((index, false)) => closed.push((shard, index)),
                None => {}
            }
        }
        (closed, has_open)
    }

    /// Records changes that have no reply to fence, such as expired keys.
    pub(crate) fn touch_changed(&mut self, context: &Context, shards: &[u16]) {
        for &shard in shards {
            let shard_data = self.shards.get(usize::from(shard));
            if shard_data.is_some_and(|shard_data| !shard_data.effects.is_empty())
                && context.owns_shard(shard.into())
            {
                self.mark_touched(shard);
            }
        }
    }

    #[inline]
    pub(crate) fn is_large_entry(&self, context: &Context, shard: u16) -> bool {
        let shard_data = self.shards.get(usize::from(shard));
        shard_data
            .is_some_and(|shard_data| shard_data.effects.len() > context.config.entry.closed_bytes)
    }

    /// Whether open entries should be closed before an operation on these shards. Includes the
    /// shards that a script may have linked with them.
    pub(crate) fn has_large_entry(&self, context: &Context, shards: &[u16]) -> bool {
        shards
            .iter()
            .chain(&self.transactions.linked)
            .any(|shard| self.is_large_entry(context, *shard))
    }

    /// Makes a multi-shard operation's writes atomic with each other and with its unreleased reads.
    pub(crate) fn link_entries(&mut self, shards: &[u16]) {
        if self.log.is_none() || self.shards.are_spread() || Fault::LinkForgotten.is_injected() {
            return;
        }
        let mut wrote = false;
        let mut participants = ShardSet::new();
        // A shard reserved for a cross-core transaction must not join another. Only a scan uses it
        // together with other shards, and at most expires keys there.
        for &shard in shards.iter().filter(|shard| !self.is_reserved(**shard)) {
            let Some(shard_data) = self.shards.get(usize::from(shard)) else { continue };
            wrote |= shard_data.wrote();
            if shard_data.wrote()
                || shard_data.observed() > 0 && !Fault::WitnessForgotten.is_injected()
            {
                participants.push(shard);
            }
        }
        if wrote && participants.len() > 1 {
            participants.iter().for_each(|shard| add_shard(&mut self.transactions.linked, *shard));
        }
    }

    /// Turns the linked open entries into a transaction, whose participants are then final.
    pub(crate) fn seal_linked(&mut self, context: &Context) -> Option<Arc<Transaction>> {
        if self.transactions.linked.is_empty() {
            return None;
        }
        let linked = std::mem::take(&mut self.transactions.linked);
        let participant = |shard: &u16| {
            let shard_data =
                self.shards.get(usize::from(*shard)).expect("linked shards are on this core");
            Participant { shard: ShardId(*shard), index: Index(shard_data.open_index()) }
        };
        let participants: Box<[Participant]> = linked.iter().map(participant).collect();
        let id = self.transactions.next_id();
        let transaction = Arc::new(Transaction { id, participants });
        for shard in linked {
            if context.owns_shard(usize::from(shard)) {
                self.transactions.put(shard, Arc::clone(&transaction));
                self.mark_touched(shard);
            }
        }
        Some(transaction)
    }

    /// Whether a borrowed shard is linked. If so, the entries must be sealed before it is returned.
    pub(crate) fn links_borrowed_shard(&self, context: &Context) -> bool {
        self.transactions.linked.iter().any(|shard| !context.owns_shard(usize::from(*shard)))
    }

    /// Whether replies wait until their entries are durable.
    pub(crate) fn waits_for_log(&self, context: &Context) -> bool {
        self.log.is_some()
            && context.config.durability == Durability::Sync
            && !Fault::ReplyBeforeSync.is_injected()
    }

    pub(crate) fn commit_durable(&mut self, durable: Lsn) {
        let release = &mut self.release;
        self.gate.on_durable(durable, |shard, index| {
            release.commit(ShardId(shard), Index(index));
        });
    }

    /// Notifies the waiters of released entries: other cores by message, clients through a list.
    pub(crate) fn notify_waiters(&mut self, context: &mut Context) {
        for waiter in self.told.drain(..) {
            match waiter {
                Waiter::Connection(conn) => self.released_clients.push(conn),
                Waiter::Answers { core, answers } => context.outbox.send_answers(core, answers),
                Waiter::Parts { core, replies } => {
                    context.outbox.send(core, Message::PartReplies(replies))
                }
                Waiter::Trip { core, id } => {
                    context.outbox.send(core, Message::Released { trip: id })
                }
            }
        }
    }

    /// Records stage times for the batches that advanced in this turn.
    #[inline(never)]
    pub(crate) fn record_batch_times(&mut self, context: &mut Context, ended_ns: u64) {
        let (appended, durable) =
            self.log.as_ref().map_or((Lsn(0), Lsn(0)), |log| (log.appended(), log.durable()));
        // A simulator's clock may not run within a turn.
        let began_ns = context.now.mono_ns;
        let turn = TurnEnd { began_ns, ended_ns: ended_ns.max(began_ns), appended, durable };
        context.measures.end_stages(turn, &self.gate.news, context.id, context.now.unix_us);
        self.gate.news.clear();
    }

    #[inline(always)]
    pub(crate) fn push_log_operations(&mut self, context: &mut Context) {
        if let Some(log) = &mut self.log {
            let needs_own_log = context.lifecycle.is_draining();
            self.scheduler.start_operations(context, log, needs_own_log);
        }
    }

    /// Whether the log's own files have this record. If not, they get it soon.
    pub(crate) fn poll_written(&mut self, lsn: Lsn) -> bool {
        let is_written = self.log.as_ref().is_some_and(|log| log.written() >= lsn);
        if !is_written {
            self.scheduler.request_flush();
        }
        is_written
    }

    /// Whether a shard's memory may contain unreleased changes.
    pub(crate) fn has_unreleased_changes(&self, shard: ShardId) -> bool {
        let has_unreleased = |shard_data: &Shard| {
            shard_data.open_index() > self.release.point(shard).0 + 1
                || !shard_data.effects.is_empty()
        };
        self.shards.get(usize::from(shard.0)).is_none_or(has_unreleased)
    }
}
