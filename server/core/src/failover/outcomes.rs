//! Logs the outcome of a command that a follower has forwarded, in the same entry as its effects
//! (ADR 112). For the leader's own clients, records only who wrote an entry, in memory (ADR 113).
//!
//! Invariant: a forwarded command never changes data without logging an outcome. The follower
//! resends any command whose outcome it does not find.

use base::limits::{OUTCOME_BRIEF_BYTES_MAX, OUTCOME_READ_BYTES_MAX, TUNNEL_OUTCOME_BYTES_MAX};
use engine::keyspace::Shard;
use engine::shared::SharedBytes;

use crate::connection::tunnel::outcome::{Combination, Label, Logged, Outcome, number_of_ticket};
use crate::context::authors::Record;
use crate::core::Core;
use crate::dispatch::completion::HeldReply;
use crate::mesh::routing::deposition::Author;
use crate::mesh::routing::scatter::Part;
use crate::routes::scatter::split::Merge;

impl HeldReply<'_> {
    #[inline(always)]
    pub(crate) fn label(&self) -> Option<Label> {
        match self {
            HeldReply::Client { connection, .. } | HeldReply::Group { connection, .. } => {
                connection.replies.origin.label(0)
            }
            HeldReply::Remote { head, .. } | HeldReply::Pooled { head, .. } => {
                Label::of_ticket(head.ticket)
            }
        }
    }

    /// Returns the client's core and the command's identity. Only for a reply without a label.
    #[inline(always)]
    pub(crate) fn author(&self, local_core: u16) -> (u16, Author) {
        let (core, conn, number) = match self {
            HeldReply::Client { connection, .. } | HeldReply::Group { connection, .. } => {
                (local_core, connection.id, connection.replies.origin.count)
            }
            HeldReply::Remote { core, head, .. } | HeldReply::Pooled { core, head, .. } => {
                (*core, head.conn, number_of_ticket(head.ticket))
            }
        };
        (core, Author::Command { conn, number })
    }

    /// The reply's bytes in three pieces. A shared string goes before the final CRLF.
    fn pieces(&self) -> [&[u8]; 3] {
        let (frame, body): (_, Option<&SharedBytes>) = match self {
            HeldReply::Client { connection, start, body } => {
                (connection.replies.bytes_from(*start), *body)
            }
            HeldReply::Group { connection, part } => (connection.replies.part_bytes(*part), None),
            HeldReply::Remote { answer, .. } | HeldReply::Pooled { answer, .. } => *answer,
        };
        let Some(body) = body else { return [frame, &[], &[]] };
        let (start, end) = frame.split_at(frame.len() - b"\r\n".len());
        [start, body, end]
    }
}

impl Core {
    /// Records the author of an operation that has changed any of these shards. The changes are
    /// atomic, so recording one of their entries is enough.
    #[inline(never)]
    pub(crate) fn record_author(&mut self, (origin, author): (u16, Author), shards: &[u16]) {
        let mut held = shards.iter().filter_map(|shard| self.store.shards.get((*shard).into()));
        if let Some(written) = held.find(|it| it.wrote()) {
            let (shard, index) = (written.id(), written.open_index());
            self.context.authors.push(Record::Wrote { origin, author, shard, index });
        }
    }

    /// Logs the outcome of a forwarded command, if necessary. Call this before holding the reply.
    #[inline(never)]
    pub(crate) fn log_outcome(&mut self, label: Label, reply: &mut HeldReply<'_>, shards: &[u16]) {
        let pieces = reply.pieces();
        let len = pieces.iter().map(|piece| piece.len()).sum();
        let wrote = |it: &&u16| self.store.shards.get((**it).into()).is_some_and(Shard::wrote);
        // A command that has blocked has no reply yet.
        if let Some(&shard) = shards.iter().find(wrote).filter(|_| len > 0) {
            return self.append_outcome(shard, (label, 0, true), pieces, true);
        }
        // A logged reply from several shards must not survive without the writes that it shows. So
        // its outcome counts as a write, which links the shards' entries when the reply is held.
        let may_link = !matches!(reply, HeldReply::Remote { .. })
            && shards
                .iter()
                .all(|it| !self.store.transactions.is_open(*it) && !self.store.is_reserved(*it));
        let Some(&shard) = shards.first().filter(|_| shards.len() == 1 || may_link) else { return };
        if !label.is_logged(Logged::IfSmall)
            || !(1..=OUTCOME_READ_BYTES_MAX).contains(&len)
            || !self.may_log_reads()
            || shards
                .iter()
                .any(|it| !self.store.shards.holds((*it).into()) || self.store.is_frozen(*it))
        {
            return;
        }
        let counts_as_write = shards.len() > 1 || !self.context.owns_shard(shard.into());
        self.append_outcome(shard, (label, 0, false), pieces, counts_as_write);
        if let HeldReply::Client { connection, .. } | HeldReply::Group { connection, .. } = reply
            && self.orders_writes()
        {
            connection.replies.order.record_outcome(shard);
        }
    }

    /// Like [`Core::log_outcome`], for a part of a round, whose shards are already linked.
    #[inline(never)]
    pub(crate) fn log_part_outcome(
        &mut self,
        label: Label,
        part: &Part,
        merge: Option<(Merge, usize)>,
        has_changed: bool,
        reply: &[u8],
    ) {
        let is_kept = label.is_logged(Logged::IfSmall) && reply.len() <= OUTCOME_READ_BYTES_MAX;
        if !(has_changed || label.is_logged(Logged::Always) || is_kept && self.may_log_reads()) {
            return;
        }
        let share = merge.map_or(0, |(merge, args_per_key)| {
            let combination = match merge {
                Merge::Array => Combination::Array,
                Merge::Sum => Combination::Sum,
                _ => Combination::Ok,
            };
            combination.part(part.key_index, (part.args_ref.1 as usize - 1) / args_per_key)
        });
        let shard = part.key_location.shard;
        self.append_outcome(shard, (label, share, has_changed), [reply, &[], &[]], true);
    }

    /// Whether a command that changes nothing may append to the log now. The last room in a log
    /// is for deletions.
    fn may_log_reads(&self) -> bool {
        self.replication.may_expire_and_evict(&self.context)
            && !self.context.pause.is_data_frozen()
            && self.replication.membership.log_shortage(&self.store).is_none()
    }

    #[inline(always)]
    fn append_outcome(
        &mut self,
        shard: u16,
        (label, part, has_changed): (Label, u32, bool),
        pieces: [&[u8]; 3],
        counts_as_write: bool,
    ) {
        let shard = self.store.shards.get_mut(shard.into()).expect("an operation holds its shards");
        // The replies of many commands must not take an entry past the log's limit.
        let entry_bytes_max = self.context.config.entry.closed_bytes;
        let excess_bytes = shard.effects.len().saturating_sub(entry_bytes_max);
        let len: usize = pieces.iter().map(|piece| piece.len()).sum();
        let bytes_max = if has_changed { TUNNEL_OUTCOME_BYTES_MAX } else { OUTCOME_READ_BYTES_MAX };
        let fits = len <= OUTCOME_BRIEF_BYTES_MAX || len + excess_bytes <= bytes_max;
        Outcome { id: label.id(), has_changed, part, reply: fits.then_some(pieces) }
            .log(shard, counts_as_write);
    }
}
