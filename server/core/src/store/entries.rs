//! The shards' open log entries, and fences: the entries that a reply must wait for.

use std::sync::Arc;

use base::config::Durability;
use base::directory::orders::StorageOperation;
use base::machine::io::Output;
use base::placement::{ShardSet, add_shard};
use engine::keyspace::Shard;
use replication::fault::{Fault, is_planted};
use replication::ids::{Index, Lsn, ShardId};
use replication::release::{Participant, Transaction};

use super::Store;
use super::gate::Waiter;
use crate::context::Context;
use crate::mesh::message::Message;
use crate::metrics::stages::TurnEnd;
use replication::log::writer::LogOperation;

impl Store {
    /// Marks an own shard as having content for its open entry.
    pub(crate) fn touch(&mut self, shard: u16) {
        if !self.touched.contains(&shard) {
            self.touched.push(shard);
        }
    }

    /// The entry that must be released before a shard's reads or writes may be shown, and whether
    /// that is the open entry. Marks a changed own shard as touched.
    pub(crate) fn fence_of(&mut self, context: &Context, shard: u16) -> Option<(u64, bool)> {
        let held = self.shards.get_mut(usize::from(shard))?;
        let (changed, wrote) = (!held.effects.is_empty(), held.wrote());
        let (open_index, observed) = (held.open_index(), held.observed());
        if changed && context.is_home(usize::from(shard)) {
            self.touch(shard);
        }
        let observed = if is_planted(Fault::ReadUnreleased) { 0 } else { observed };
        let index = if wrote { open_index } else { observed };
        (index > 0).then_some((index, index == open_index))
    }

    /// Records changes that have no reply to fence, such as expired keys.
    pub(crate) fn touch_changed(&mut self, context: &Context, needed: &[u16]) {
        for &shard in needed {
            let held = self.shards.get(usize::from(shard));
            if held.is_some_and(|held| !held.effects.is_empty()) && context.is_home(shard.into()) {
                self.touch(shard);
            }
        }
    }

    #[inline]
    pub(crate) fn is_large_entry(&self, context: &Context, shard: u16) -> bool {
        let held = self.shards.get(usize::from(shard));
        held.is_some_and(|held| held.effects.len() > context.config.entry.closed_bytes)
    }

    /// Whether open entries should be closed before an operation on these shards. Includes the
    /// shards that a script may have linked with them.
    pub(crate) fn holds_large_entry(&self, context: &Context, shards: &[u16]) -> bool {
        shards
            .iter()
            .chain(&self.transactions.linked)
            .any(|shard| self.is_large_entry(context, *shard))
    }

    /// Makes a multi-shard operation's writes atomic with each other and with its unreleased reads.
    pub(crate) fn link(&mut self, needed: &[u16]) {
        if self.log.is_none() || self.shards.are_spread() || is_planted(Fault::LinkForgotten) {
            return;
        }
        let mut wrote = false;
        let mut concerned = ShardSet::new();
        // Only a scan reaches a reserved shard beside others, and at most expires keys.
        for &shard in needed.iter().filter(|shard| !self.is_reserved(**shard)) {
            let Some(held) = self.shards.get(usize::from(shard)) else { continue };
            wrote |= held.wrote();
            if held.wrote() || held.observed() > 0 && !is_planted(Fault::WitnessForgotten) {
                concerned.push(shard);
            }
        }
        if wrote && concerned.len() > 1 {
            concerned.iter().for_each(|shard| add_shard(&mut self.transactions.linked, *shard));
        }
    }

    /// Turns the linked open entries into a transaction, whose participants are then final.
    pub(crate) fn seal_linked(&mut self, context: &Context) -> Option<Arc<Transaction>> {
        if self.transactions.linked.is_empty() {
            return None;
        }
        let linked = std::mem::take(&mut self.transactions.linked);
        let part = |shard: &u16| {
            let held = self.shards.get(usize::from(*shard)).expect("linked shards are in hand");
            Participant { shard: ShardId(*shard), index: Index(held.open_index()) }
        };
        let participants: Box<[Participant]> = linked.iter().map(part).collect();
        let id = self.transactions.next_id();
        let transaction = Arc::new(Transaction { id, participants });
        for shard in linked {
            if context.is_home(usize::from(shard)) {
                self.transactions.put(shard, Arc::clone(&transaction));
                self.touch(shard);
            }
        }
        Some(transaction)
    }

    /// Whether a borrowed shard is linked. If so, the entries must be sealed before it is returned.
    pub(crate) fn links_foreign(&self, context: &Context) -> bool {
        self.transactions.linked.iter().any(|shard| !context.is_home(usize::from(*shard)))
    }

    /// Whether replies wait until their entries are durable.
    pub(crate) fn waits_for_log(&self, context: &Context) -> bool {
        self.log.is_some()
            && context.config.durability == Durability::Sync
            && !is_planted(Fault::ReplyBeforeSync)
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
                Waiter::Answers { core, answers } => {
                    context.outbox.send(core, Message::Answers(answers))
                }
                Waiter::Parts { core, replies } => {
                    context.outbox.send(core, Message::PartReplies(replies))
                }
                Waiter::Gathering { core, id } => {
                    context.outbox.send(core, Message::Released { gathering: id })
                }
            }
        }
    }

    /// Records stage times for the batches that advanced in this turn.
    #[inline(never)]
    pub(crate) fn time_batches(&mut self, context: &mut Context, ended_ns: u64) {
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
        let Some(log) = &mut self.log else { return };
        if context.config.cores > 2
            && let Some(ns) = self.pacing.steer(log, context.now.mono_ns, context.config.cores)
        {
            context
                .other_cores()
                .for_each(|core| context.outbox.send(core, Message::LogLatency { ns }));
        }
        while let Some(operation) = log.poll_operation() {
            if let LogOperation::Write { id, .. } = operation {
                self.pacing.on_write(id, context.now.mono_ns);
            }
            context.outputs.push(Output::Log(StorageOperation::Log(operation)));
        }
    }

    pub(crate) fn is_durable(&self, lsn: Lsn) -> bool {
        self.log.as_ref().is_some_and(|log| log.durable() >= lsn)
    }

    /// Whether a shard's memory may contain unreleased changes.
    pub(crate) fn is_ahead(&self, shard: ShardId) -> bool {
        let ahead = |held: &Shard| {
            held.open_index() > self.release.point(shard).0 + 1 || !held.effects.is_empty()
        };
        self.shards.get(usize::from(shard.0)).is_none_or(ahead)
    }
}
