//! The end of an operation, on every route: its reply is held until the entries that it shows are
//! released (durable and decided), and the clients that wait for its keys are woken.
//!
//! Such an entry is called a fence. A scatter holds the replies of its parts itself.

use base::machine::io::ConnId;
use engine::shared::SharedBytes;
use faults::Fault;

use crate::connection::Connection;
use crate::connection::replies::{Hold, Part};
use crate::core::Core;
use crate::mesh::routing::forward::AnswerRef;
use crate::mesh::routing::forward::ForwardedHead;
use crate::store::gate::Waiter;

/// An operation's reply, and its destination.
pub(crate) enum HeldReply<'a> {
    /// It begins at `start` among the replies of this core's client. `body` is spliced into it.
    Client { connection: &'a mut Connection, start: usize, body: Option<&'a SharedBytes> },
    /// Several replies of this core's client, as of EXEC.
    Group { connection: &'a mut Connection, part: Part },
    /// For a client of another core, from shards of this one.
    Remote { core: u16, head: &'a ForwardedHead, answer: AnswerRef<'a> },
    /// For a client of any core, from the shards of the running trip.
    Pooled { core: u16, head: &'a ForwardedHead, answer: AnswerRef<'a> },
}

impl Core {
    /// Completes an operation that has run on these shards.
    #[inline(always)]
    pub(crate) fn complete_operation(&mut self, mut reply: HeldReply<'_>, shards: &[u16]) {
        if let Some(label) = reply.label() {
            self.log_outcome(label, &mut reply, shards);
        } else if self.replication.leadership.is_single_leader() {
            self.record_author(reply.author(self.context.id), shards);
        }
        match reply {
            HeldReply::Client { connection, start, body } => {
                self.hold_reply(connection, start, shards);
                if let Some(body) = body.filter(|_| !connection.is_silent()) {
                    connection.replies.share_last(body.clone());
                }
            }
            HeldReply::Group { connection, part } => self.hold_group(connection, part, shards),
            HeldReply::Remote { core, head, answer } => {
                self.hold_answer(core, head, answer, shards)
            }
            HeldReply::Pooled { core, head, answer } => {
                self.hold_pooled(core, head, answer, shards)
            }
        }
        self.end_operation(shards);
    }

    /// The part of [`Core::complete_operation`] that remains if there is no reply to hold: updates
    /// memory usage, closes large entries and wakes blocked clients.
    #[inline(always)]
    pub(crate) fn end_operation(&mut self, shards: &[u16]) {
        self.store.shards.unmark_operation();
        self.memory.update_usage(&self.context, &self.store, shards);
        self.close_large_entries(shards);
        self.waiting.wake_keys(&self.store.shards, shards);
    }

    fn hold_reply(&mut self, connection: &mut Connection, mut start: usize, shards: &[u16]) {
        connection.silence(start);
        let (id, silent) = (connection.id, connection.is_silent());
        let Connection { replies, unreleased, .. } = connection;
        self.for_each_fence(id, silent.then_some(unreleased), shards, |hold| {
            start = replies.hold_from(start, hold);
        });
    }

    fn hold_group(&mut self, connection: &mut Connection, part: Part, shards: &[u16]) {
        // CLIENT REPLY OFF inside a transaction leaves the reply up to that command.
        let silent = connection.is_silent() && connection.replies.part_bytes(part).is_empty();
        let id = connection.id;
        let mut holds = smallvec::SmallVec::<Hold, 4>::new();
        let unreleased = silent.then_some(&mut connection.unreleased);
        self.for_each_fence(id, unreleased, shards, |hold| holds.push(hold));
        connection.replies.hold_part(part, &holds);
    }

    fn hold_answer(
        &mut self,
        core: u16,
        head: &ForwardedHead,
        answer: AnswerRef<'_>,
        shards: &[u16],
    ) {
        let (fences, needs_open_entry) = self.store.fences_of(&self.context, shards);
        let destination = (core, self.replication.leadership.failure_domain(head.shard));
        let (gate, slot) = (&mut self.store.gate, (head.conn, head.ticket));
        let is_held = (needs_open_entry || !fences.is_empty())
            && gate.wait_with_answer(destination, slot, answer, &fences, needs_open_entry);
        if !is_held {
            self.context.outbox.add_answer(core, head, answer);
        }
        self.context.budget.spend_answer(answer.0.len());
    }

    fn hold_pooled(
        &mut self,
        core: u16,
        head: &ForwardedHead,
        answer: AnswerRef<'_>,
        shards: &[u16],
    ) {
        self.store.link_entries(shards);
        for &shard in shards {
            if let Some((index, _)) = self.store.fence_of(&self.context, shard)
                && !Fault::PooledUnfenced.is_injected()
            {
                self.trips.note_foreign(shard, index);
            }
        }
        let answers = self.trips.remote_replies.entry(core).or_default();
        answers.push(head.conn, head.ticket, answer);
        self.context.budget.spend_answer(answer.0.len() + answer.1.map_or(0, |body| body.len()));
    }

    /// Calls `hold` for each entry that the reply must wait for. For a client with replies off,
    /// records the entries in `unreleased` instead.
    #[inline]
    fn for_each_fence(
        &mut self,
        id: ConnId,
        mut unreleased: Option<&mut Vec<(u16, u64)>>,
        shards: &[u16],
        mut hold: impl FnMut(Hold),
    ) {
        if shards.len() > 1 {
            self.store.link_entries(shards);
        }
        for &shard in shards {
            let Some((index, is_open)) = self.store.fence_of(&self.context, shard) else {
                continue;
            };
            if !self.context.owns_shard(usize::from(shard)) {
                // A borrowed shard: its owning core reports the release.
                self.trips.note_foreign(shard, index);
                continue;
            }
            if let Some(unreleased) = &mut unreleased {
                note_unreleased(unreleased, shard, index);
                continue;
            }
            // The connection rechecks its own fences when it is notified.
            let fence = [(shard, index)];
            let fences = if is_open { &[][..] } else { &fence };
            if self.store.gate.wait(Waiter::Connection(id), fences, is_open).is_ok() {
                hold(Hold::Release { shard, index });
            }
        }
    }
}

/// Records an entry on which a command without a reply depends.
pub(crate) fn note_unreleased(unreleased: &mut Vec<(u16, u64)>, shard: u16, index: u64) {
    match unreleased.iter_mut().find(|(fence_shard, _)| *fence_shard == shard) {
        Some((_, last)) => *last = index.max(*last),
        None => unreleased.push((shard, index)),
    }
}
