//! Runs the parts of scatters on the core that owns their keys (ADR 69). A scatter is a batch of
//! commands split into one part per key. A round is a set of scatters that run as one transaction.
//!
//! Invariant: parts run as soon as their message is delivered, or not at all. All cores see
//! messages in one order, so the operations take effect at the same point on every owner.

use std::sync::Arc;

use base::limits::{COMMANDS_AHEAD_MAX, SCATTER_REPLY_BYTES_MAX, TURN_COMMANDS_NS};
use base::machine::io::ConnId;
use engine::command::call::reply_too_long;
use engine::command::spec::flag::{DENYOOM, WRITE};
use engine::limits::REPLY_BYTES_MAX;
use engine::reply::Reply;
use faults::Fault;
use replication::buggify::{Point, takes_rare_path};
use replication::ids::ShardId;

use super::split::Merge;
use crate::connection::listener::client_at;
use crate::connection::tunnel::outcome::Label;
use crate::core::Core;
use crate::dispatch::admission::checks::{Operation, check};
use crate::dispatch::caller::{Caller, Outcome};
use crate::mesh::message::Message;
use crate::mesh::routing::deposition::Author;
use crate::mesh::routing::scatter::Part;
use crate::mesh::routing::scatter::{PartReplies, Refusal, Round, Scatter};
use crate::store::gate::Waiter;

/// Scattered clients neither track keys nor receive pushes, so their parts need no connection id.
const NO_CONN: ConnId = ConnId { index: u32::MAX, generation: 0 };

impl Core {
    /// Runs a read-only scatter without a reservation, or refuses it if its shards are busy.
    pub(crate) fn on_scatter(&mut self, scatter: &Scatter) {
        let is_admitted = check(self, Operation::Scatter(scatter, (0, 0))).is_ok();
        let is_ready = |shard: &u16| {
            let has_run_all = self.waiting.forwards.has_run_all();
            match self.store.shards.holds((*shard).into()) {
                true if Fault::ScatterJumpsLine.is_injected() => true,
                true => has_run_all && !self.waiting.has_line(*shard),
                false => has_run_all && self.may_pass_scattered(*shard, scatter),
            }
        };
        // The scatter must not read at an earlier time than its clients' forwarded commands did.
        let is_in_time = !scatter.follows_commands || scatter.unix_ms >= self.context.now.unix_ms;
        let shards = self.local_shards_of(scatter);
        if is_admitted
            && is_in_time
            && shards.iter().all(is_ready)
            && (self.context.budget.has_room_for_others() || Fault::ScatterJumpsLine.is_injected())
            && !takes_rare_path(Point::ScatterRefused)
        {
            let read = |core: &mut Core| {
                core.run_parts(scatter, scatter.unix_ms);
                core.end_operation(shards);
            };
            let is_held = shards.iter().all(|shard| self.store.shards.holds((*shard).into()));
            return if is_held { read(self) } else { self.read_suspended(read) };
        }
        let id = scatter.id;
        let from = self.context.id;
        let refusal = Some(Refusal::Busy);
        let replies = PartReplies { id, from, refusal, ..PartReplies::default() };
        self.context.outbox.send(scatter.origin, Message::PartReplies(replies));
    }

    pub(crate) fn on_round(&mut self, round: &Round) {
        // Only one round is open at a time, so all reservations belong to it, whatever its epoch.
        let (local_core, shards) = (self.context.id, self.end_reservations());
        if round.epoch != self.replication.leadership.epoch() {
            // The next leader aborts the other parts.
            return self.end_operation(&shards);
        }
        for &shard in &shards {
            if let Some(transaction) =
                round.transaction.as_ref().filter(|it| it.index_in(ShardId(shard)).is_some())
            {
                self.store.transactions.put(shard, Arc::clone(transaction));
                self.store.mark_touched(shard);
            }
        }
        for scatter in &round.scatters {
            if !scatter.parts_of(local_core).is_empty() {
                self.run_parts(scatter, round.unix_ms);
            }
            if scatter.origin == local_core && scatter.has_writes {
                super::on_scheduled(self, scatter.id);
            }
        }
        self.end_operation(&shards);
        shards.iter().for_each(|shard| self.expire_returned_shard(*shard));
        if self.memory.account.limit_bytes() != 0 {
            let parts = round.scatters.iter().flat_map(|scatter| scatter.parts_of(local_core));
            parts.filter(|part| part.spec.has(DENYOOM)).for_each(|_| _ = self.evict_if_needed());
        }
    }

    fn local_shards_of<'a>(&self, scatter: &'a Scatter) -> &'a [u16] {
        let start_of =
            |core| scatter.shards.partition_point(|it| self.context.owner_of(*it) < core);
        &scatter.shards[start_of(self.context.id)..start_of(self.context.id + 1)]
    }

    /// Runs this core's parts. Their replies are held until the log entries that they reflect are
    /// committed, along with the rest of those entries' transactions.
    fn run_parts(&mut self, scatter: &Scatter, unix_ms: i64) {
        let shards = self.local_shards_of(scatter);
        shards.iter().for_each(|shard| self.begin_operation(&[*shard]));
        let lookups = |core: &Core| {
            let held = shards.iter().filter_map(|shard| core.store.shards.get((*shard).into()));
            held.fold([0; 2], |[hits, misses], it| [hits + it.stats.hits, misses + it.stats.misses])
        };
        let (lookups_before, began_ns) = (lookups(self), self.context.host.monotonic_ns());
        let turn_ms = std::mem::replace(&mut self.context.now.unix_ms, unix_ms);
        let mut bytes = std::mem::take(&mut self.waiting.forwards.reply_buffer);
        // The scatter reads at its own time, so refuse it if a key has expired here since then.
        let mut held = shards.iter().filter_map(|shard| self.store.shards.get((*shard).into()));
        let has_expired_key = !scatter.has_writes
            && unix_ms < turn_ms
            && held.any(|it| it.has_expired_since(unix_ms));
        let mut timed_ns = Vec::new();
        let is_done =
            !has_expired_key && self.execute_parts(scatter, began_ns, &mut bytes, &mut timed_ns);
        let untimed_from_ns = began_ns + timed_ns.iter().map(|(_, ns)| ns).sum::<u64>();
        self.context.now.unix_ms = turn_ms;
        let lookups_after = lookups(self);
        let replies = PartReplies {
            id: scatter.id,
            from: self.context.id,
            bytes: if is_done { bytes.clone() } else { Vec::new() },
            refusal: (!is_done).then_some(Refusal::NeedsTrip),
            timed_ns,
            elapsed_ns: self.context.host.monotonic_ns().saturating_sub(untimed_from_ns),
            lookups: [0, 1].map(|at| (lookups_after[at] - lookups_before[at]) as u32),
        };
        self.context.budget.spend_answer(bytes.len());
        self.waiting.forwards.recycle_buffer(bytes);

        let (fences, mut needs_open_entry) = self.store.fences_of(&self.context, shards);
        // Wait even for an empty entry: a leadership transfer relies on the client's core staying
        // busy until all of the round's entries are committed.
        needs_open_entry |=
            scatter.has_writes && shards.iter().any(|it| self.store.transactions.is_open(*it));
        if scatter.has_writes && scatter.epoch.is_primary() {
            self.record_author((scatter.origin, Author::Scatter(scatter.id)), shards);
        }
        let waiter = Waiter::Parts { core: scatter.origin, replies };
        let ready =
            match (needs_open_entry || !fences.is_empty()) && !Fault::PartsUnfenced.is_injected() {
                true => self.store.gate.wait(waiter, &fences, needs_open_entry).err(),
                false => Some(waiter),
            };
        if let Some(Waiter::Parts { core, replies }) = ready {
            self.context.outbox.send(core, Message::PartReplies(replies));
        }
    }

    /// Returns the size of the open entry of the part's shard. Any later change increases the size.
    fn pin_effects(&mut self, part: &Part) -> usize {
        let shard = self.store.shards.get_mut(part.key_location.shard.into());
        shard.map_or(0, |shard| shard.effects.pin())
    }

    /// Returns false if a read-only scatter takes too long or its replies are too large.
    fn execute_parts(
        &mut self,
        scatter: &Scatter,
        began_ns: u64,
        out: &mut Vec<u8>,
        timed_ns: &mut Vec<(u32, u64)>,
    ) -> bool {
        let large_elements =
            if scatter.has_writes { 0 } else { self.context.config.large.command_elements };
        let mut ranges = std::mem::take(&mut self.waiting.forwards.ranges);
        let anonymous = (client_at(scatter.origin, NO_CONN), false);
        let (mut operation, mut operation_start) = (0, 0);
        for (chunk_index, parts) in
            scatter.parts_of(self.context.id).chunks(COMMANDS_AHEAD_MAX).enumerate()
        {
            if chunk_index > 0
                && !scatter.has_writes
                && self.context.host.monotonic_ns() > began_ns + TURN_COMMANDS_NS
            {
                return false;
            }
            self.store.shards.prefetch_each(parts.iter().map(|part| (part.db, part.key_location)));
            for part in parts {
                let (spec, start) = (part.spec, out.len() + size_of::<u32>());
                let mut args = scatter.args.get(part.args_ref.0, part.args_ref.1);
                self.store.shards.know(args.at(part.key_index.into()), part.key_location);
                if part.share_arg_count > 0 {
                    args = args.select(
                        part.key_index.into(),
                        part.share_arg_count.into(),
                        &mut ranges,
                    );
                }
                if part.operation != operation {
                    operation = part.operation;
                    operation_start = start;
                }
                // Length placeholder. It ends in CRLF, since errors are found at line starts.
                out.extend_from_slice(b"\0\0\r\n");
                let is_timed =
                    part.share_arg_count == 0 && self.context.measures.should_time(spec, args);
                let from_ns = is_timed.then(|| self.context.host.monotonic_ns());
                let caller = Caller { large_elements, ..Caller::from_scatter_part(part) };
                let label = scatter.args.label(part.args_ref.0).map(Label);
                let logged_before = label.map(|_| self.pin_effects(part));
                let outcome = if start - operation_start > REPLY_BYTES_MAX && !spec.has(WRITE) {
                    Reply::new(out, caller.protocol)
                        .error(reply_too_long(start - operation_start).0);
                    Outcome::Answered
                } else if self.pubsub.observes_keys {
                    let reader = scatter.tracker_of(part).unwrap_or(anonymous);
                    self.call_engine_observed(spec, args, caller, reader, out)
                } else {
                    self.call_engine(spec, args, caller, Reply::new(out, caller.protocol))
                };
                self.store.shards.forget_known();
                if let Some(label) = label {
                    let whole = scatter.args.get(part.args_ref.0, part.args_ref.1);
                    let (merge, reply) = (Merge::for_splittable(spec, whole), &out[start..]);
                    let has_changed = logged_before != Some(self.pin_effects(part));
                    self.log_part_outcome(label, part, merge, has_changed, reply);
                }
                if let Some(from_ns) = from_ns {
                    let elapsed_ns = self.context.host.monotonic_ns().saturating_sub(from_ns);
                    timed_ns.push((part.args_ref.0, elapsed_ns));
                }
                let len = ((out.len() - start) as u32).to_le_bytes();
                out[start - len.len()..start].copy_from_slice(&len);
                if !scatter.has_writes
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
