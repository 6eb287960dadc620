//! Runs the parts of scatters at their owner (ADR 69).
//!
//! Invariant: parts run the moment that their message is delivered, or not at all. All owners get
//! it at the same point of the mesh's order, which is where the operations take effect.

use std::sync::Arc;

use base::limits::{COMMANDS_AHEAD_MAX, SCATTER_REPLY_BYTES_MAX, TURN_COMMANDS_NS};
use engine::command::call::reply_too_long;
use engine::command::spec::flag::{DENYOOM, WRITE};
use engine::limits::REPLY_BYTES_MAX;
use engine::reply::Reply;
use replication::buggify::{Point, is_taken};
use replication::fault::{Fault, is_planted};
use replication::ids::ShardId;
use smallvec::SmallVec;

use super::caller::{Caller, Outcome};
use crate::connection::GUEST;
use crate::connection::listener::client_at;
use crate::core::Core;
use crate::mesh::message::Message;
use crate::mesh::scatter::{PartReplies, Refusal, Round, Scatter};
use crate::store::gate::Waiter;

impl Core {
    /// Runs reads that have claimed nothing, unless something is queued for their shards.
    pub(crate) fn on_scatter(&mut self, scatter: &Scatter) {
        let is_ready = |shard: &u16| {
            self.store.shards.holds((*shard).into())
                && (!self.waiting.has_line(*shard) && self.waiting.forwards.has_run_all()
                    || is_planted(Fault::ScatterJumpsLine))
        };
        let shards = self.own_shards_of(scatter);
        if scatter.period == self.replication.leadership.period()
            && shards.iter().all(is_ready)
// The client's forwarded commands have run at this core's time, which must not go back.
&& (!scatter.follows_commands || scatter.unix_ms >= self.context.now.unix_ms)
            && (self.context.budget.has_room_for_others() || is_planted(Fault::ScatterJumpsLine))
            && !is_taken(Point::ScatterRefused)
        {
            self.run_parts(scatter, scatter.unix_ms);
            return self.end_operation(shards);
        }
        let (id, from, refusal) = (scatter.id, self.context.id, Some(Refusal::Busy));
        let replies = PartReplies { id, from, refusal, ..PartReplies::default() };
        self.context.outbox.send(scatter.origin, Message::PartReplies(replies));
    }

    pub(crate) fn on_round(&mut self, round: &Round) {
        // There is one round at a time, so all reservations are for this one, whatever its epoch.
        let (own, shards) = (self.context.id, self.end_reservations());
        if round.period != self.replication.leadership.period() {
            // The next leader voids the other parts.
            return self.end_operation(&shards);
        }
        for &shard in &shards {
            if let Some(whole) =
                round.transaction.as_ref().filter(|it| it.index_in(ShardId(shard)).is_some())
            {
                self.store.transactions.put(shard, Arc::clone(whole));
                self.store.touch(shard);
            }
        }
        for scatter in &round.scatters {
            if !scatter.parts_of(own).is_empty() {
                self.run_parts(scatter, round.unix_ms);
            }
            if scatter.origin == own && scatter.writes {
                super::scatter::on_scheduled(self, scatter.id);
            }
        }
        self.end_operation(&shards);
        shards.iter().for_each(|shard| self.expire_returned(*shard));
        if self.memory.account.limit_bytes() != 0 {
            let parts = round.scatters.iter().flat_map(|scatter| scatter.parts_of(own));
            parts.filter(|part| part.spec.has(DENYOOM)).for_each(|_| _ = self.make_room());
        }
    }

    fn own_shards_of<'a>(&self, scatter: &'a Scatter) -> &'a [u16] {
        let before = |core| scatter.shards.partition_point(|it| self.context.home_of(*it) < core);
        &scatter.shards[before(self.context.id)..before(self.context.id + 1)]
    }

    /// The replies leave once all that they show is released.
    fn run_parts(&mut self, scatter: &Scatter, unix_ms: i64) {
        let shards = self.own_shards_of(scatter);
        shards.iter().for_each(|shard| self.begin_operation(&[*shard]));
        let lookups = |core: &Core| {
            let held = shards.iter().filter_map(|shard| core.store.shards.get((*shard).into()));
            held.fold([0; 2], |[hits, misses], it| [hits + it.stats.hits, misses + it.stats.misses])
        };
        let (before, began_ns) = (lookups(self), self.context.host.monotonic_ns());
        let turn_ms = std::mem::replace(&mut self.context.now.unix_ms, unix_ms);
        let mut bytes = std::mem::take(&mut self.waiting.forwards.reply);
        // Reads at an earlier time must not miss a key that other owners would still show.
        let mut held = shards.iter().filter_map(|shard| self.store.shards.get((*shard).into()));
        let is_late =
            !scatter.writes && unix_ms < turn_ms && held.any(|it| it.has_expired_since(unix_ms));
        let mut timed_ns = Vec::new();
        let is_done = !is_late && self.execute_parts(scatter, began_ns, &mut bytes, &mut timed_ns);
        let untimed_from_ns = began_ns + timed_ns.iter().map(|(_, ns)| ns).sum::<u64>();
        self.context.now.unix_ms = turn_ms;
        let after = lookups(self);
        let replies = PartReplies {
            id: scatter.id,
            from: self.context.id,
            bytes: if is_done { bytes.clone() } else { Vec::new() },
            refusal: (!is_done).then_some(Refusal::NeedsTrip),
            timed_ns,
            elapsed_ns: self.context.host.monotonic_ns().saturating_sub(untimed_from_ns),
            lookups: [0, 1].map(|at| (after[at] - before[at]) as u32),
        };
        self.context.budget.spend_answer(bytes.len());
        self.waiting.forwards.keep_buffer(bytes);

        let (mut fences, mut rests_on_open) = (SmallVec::<[(u16, u64); 4]>::new(), false);
        for &shard in shards {
            match self.store.fence_of(&self.context, shard) {
                Some((_, true)) => rests_on_open = true,
                Some((index, false)) => fences.push((shard, index)),
                None => {}
            }
            // A hand-over relies on the origin to wait for every entry, even an empty one.
            rests_on_open |= scatter.writes && self.store.transactions.is_open(shard);
        }
        let waiter = Waiter::Parts { core: scatter.origin, replies };
        let ready = match (rests_on_open || !fences.is_empty()) && !is_planted(Fault::PartsUnfenced)
        {
            true => self.store.gate.wait(waiter, &fences, rests_on_open).err(),
            false => Some(waiter),
        };
        if let Some(Waiter::Parts { core, replies }) = ready {
            self.context.outbox.send(core, Message::PartReplies(replies));
        }
    }

    /// Returns false if the scatter only reads, and is too much work.
    fn execute_parts(
        &mut self,
        scatter: &Scatter,
        began_ns: u64,
        out: &mut Vec<u8>,
        timed_ns: &mut Vec<(u32, u64)>,
    ) -> bool {
        let large_elements =
            if scatter.writes { 0 } else { self.context.config.large.command_elements };
        let mut ranges = std::mem::take(&mut self.waiting.forwards.ranges);
        let reader = (client_at(scatter.origin, GUEST), false);
        let (mut operation, mut first) = (0, 0);
        for (nth, parts) in scatter.parts_of(self.context.id).chunks(COMMANDS_AHEAD_MAX).enumerate()
        {
            if nth > 0
                && !scatter.writes
                && self.context.host.monotonic_ns() > began_ns + TURN_COMMANDS_NS
            {
                return false;
            }
            self.store.shards.prefetch_each(parts.iter().map(|part| (part.db, part.place)));
            for part in parts {
                let (spec, start) = (part.spec, out.len() + size_of::<u32>());
                let mut args = scatter.words.get(part.words.0, part.words.1);
                self.store.shards.know(args.at(part.key_at.into()), part.place);
                if part.share_words > 0 {
                    args = args.select(part.key_at.into(), part.share_words.into(), &mut ranges);
                }
                if part.operation != operation {
                    (operation, first) = (part.operation, start);
                }
                // Room for the length. An error is recognized at the start of a line.
                out.extend_from_slice(b"\0\0\r\n");
                let is_timed = part.share_words == 0 && self.context.measures.times(spec, args);
                let from_ns = is_timed.then(|| self.context.host.monotonic_ns());
                let who = Caller { large_elements, ..Caller::of_part(part) };
                let outcome = if start - first > REPLY_BYTES_MAX && !spec.has(WRITE) {
                    Reply::new(out, who.protocol).error(reply_too_long(start - first).0);
                    Outcome::Answered
                } else if self.pubsub.observes_keys {
                    self.call_observed(spec, args, who, reader, out)
                } else {
                    self.call_engine(spec, args, who, Reply::new(out, who.protocol))
                };
                self.store.shards.forget_known();
                if let Some(from_ns) = from_ns {
                    timed_ns.push((
                        part.words.0,
                        self.context.host.monotonic_ns().saturating_sub(from_ns),
                    ));
                }
                let len = ((out.len() - start) as u32).to_le_bytes();
                out[start - len.len()..start].copy_from_slice(&len);
                if !scatter.writes
                    && (matches!(outcome, Outcome::Large) || out.len() > SCATTER_REPLY_BYTES_MAX)
                {
                    return false;
                }
            }
            // A part takes a fraction of a command's time.
            self.context.spend_forwarded(parts.len().div_ceil(4));
        }
        self.waiting.forwards.ranges = ranges;
        true
    }
}
