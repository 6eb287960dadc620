//! The behaviour of simulated clients: they send requests, wait, time out and follow redirects.

use base::placement::home_of;
use engine::rng::Rng;
use engine::slot::shard_of_slot;
use harness::client::encode;
use server_core::failover::lead::IN_DOUBT;

use super::client::PendingOperation;
use super::history::{Completion, Observed, Record};
use super::operation::{
    LEADER_STOPS, LISTS, OVERTAKEN, Operation, STANDBY_LOADING, UNALIGNED, WATCHED,
    has_refused_script, refusal,
};
use super::wires::{End, Parcel};
use super::world::{Event, World};
use crate::features::Feature;
use crate::sim::client::Reply;
use crate::sim::node::QueuedInput;

/// Scales of client timeouts: one short, one longer than an election.
const TIMEOUT_NS_MAX: [u64; 2] = [150_000_000, 1_000_000_000];
const PIPELINE_MAX: u64 = 3;
/// About as long as a hand-over.
const MID_REQUEST_PAUSE_NS: u64 = 20_000_000;
/// Longer than some client timeouts. A WAIT timeout of 0 blocks forever.
const WAIT_MS_MAX: u64 = 400;
/// The number of keys with a TTL, and the longest TTL.
const EXPIRING_KEYS: u64 = 8;
const TTL_MS_MAX: u64 = 2_000;
/// Follower reads per connection.
const READS_MAX: u64 = 30;
/// Between the ports of a machine's cores: more than there are machines.
pub(crate) const PORT_STEP: u16 = 100;

impl World {
    pub(crate) fn client_step(&mut self, client: usize) {
        let state = &self.clients[client];
        if state.transcript.is_some() {
            return;
        }
        if state.actor.is_some() {
            return self.actor_step(client);
        }
        if state.cache.is_some() {
            return self.cache_step(client);
        }
        if state.listens {
            return self.subscribe(client);
        }
        let has_script = !state.script.is_empty();
        if !state.asked.is_empty() || self.left == 0 && !has_script || !self.connect_client(client)
        {
            return;
        }
        if self.clients[client].reads_left == 0 || self.clients[client].ended {
            return self.drop_client(client);
        }
        let pipeline = if self.rng.below(3) == 0 { self.rng.below(PIPELINE_MAX) } else { 0 };
        for _ in 0..=pipeline {
            let state = &mut self.clients[client];
            let operation = match state.script.pop_front() {
                Some(operation) => operation,
                None if has_script || self.left == 0 => break,
                None => {
                    // Follower reads do not count: they succeed even without a leader.
                    let reader = state.reader;
                    self.left -= usize::from(!reader);
                    state.reads_left -= u64::from(reader && state.reads_left > 0);
                    self.last_value += 1;
                    let writes = if reader { 0 } else { state.writes_percent };
                    let operation = Operation::random(&mut self.rng, self.last_value, writes);
                    // Followers promise order within a shard, not over several.
                    let multi_key = match reader {
                        true => None,
                        false => self.transactions.draw(self.last_value, writes),
                    };
                    match operation {
                        Operation::GetPair { key, .. } if reader && self.plan.shards > 1 => {
                            Operation::Get { key }
                        }
                        Operation::Increment { .. } | Operation::WatchIncrement { key: 0 }
                            if self.plan.tallies =>
                        {
                            Operation::Tally { value: self.last_value }
                        }
                        Operation::SetPair { transaction: true, .. }
                        | Operation::Push { key: 0, .. }
                            if self.plan.documents =>
                        {
                            let has_newest_version = !self.plan.upgrades && !self.plan.is_old;
                            Operation::Documents { value: self.last_value, has_newest_version }
                        }
                        operation => multi_key.map_or(operation, Operation::Transaction),
                    }
                }
            };
            self.send_operation(client, operation);
            if matches!(operation, Operation::WatchIncrement { .. }) {
                // Further operations would land between its two steps.
                return self.schedule_timeout(client);
            }
        }
        self.maybe_send_wait(client);
        self.maybe_use_expiring_key(client);
        self.maybe_publish(client);
        self.maybe_half_close(client);
        self.schedule_timeout(client);
    }

    /// Sometimes half-closes the connection with replies pending.
    fn maybe_half_close(&mut self, client: usize) {
        let state = &mut self.clients[client];
        // A separate generator, so that other draws are unaffected.
        let drawn = Rng::new(self.plan.seed ^ state.connection << 32).below(4);
        if let Some(wire) = state.wire.filter(|_| self.plan.ends && drawn == 0) {
            state.ended = true;
            self.outcome.ended += 1;
            self.send_parcel(wire, 1, Parcel::Ended);
        }
    }

    /// Reconnects and resubscribes a disconnected listener.
    fn subscribe(&mut self, client: usize) {
        if self.clients[client].wire.is_some() || !self.connect_client(client) {
            return;
        }
        if self.plan.spreads {
            self.clients[client].forget_heard();
        }
        let lists: Vec<String> = (0..LISTS).map(|list| format!("l{list}")).collect();
        let args: Vec<&str> =
            std::iter::once("SUBSCRIBE").chain(lists.iter().map(String::as_str)).collect();
        if let Some(wire) = self.clients[client].wire {
            self.send_bytes(wire, 0, encode(&args), 0);
        }
    }

    /// Records a subscriber's messages. Returns false if it must try another node.
    fn on_subscriber_bytes(&mut self, client: usize, bytes: &[u8]) -> Result<bool, String> {
        let Some(messages) = self.clients[client].on_bytes_heard(bytes)? else { return Ok(false) };
        for (list, value) in messages {
            self.outcome.heard += 1;
            self.history.hear(list, value, self.now_ns);
            self.history.note(self.now_ns, || format!("client {client} hears {value} of l{list}"));
        }
        Ok(true)
    }

    fn schedule_timeout(&mut self, client: usize) {
        let state = &self.clients[client];
        if state.patient {
            return;
        }
        let (connection, answers) = (state.connection, state.answers);
        let max_ns = TIMEOUT_NS_MAX[self.rng.below(2) as usize];
        let delay_ns = max_ns / 4 + self.rng.below(max_ns);
        self.after(delay_ns, Event::Patience { client, connection, answers });
    }

    /// Sometimes sends WAIT.
    fn maybe_send_wait(&mut self, client: usize) {
        let state = &self.clients[client];
        // A script must end with nothing in flight, and a WAIT for too many nodes may block
        // forever.
        let is_enabled = self.plan.waits && !state.reader && !state.scripted && !self.patient;
        if is_enabled && self.rng.below(3) == 0 {
            let nodes = 1 + self.rng.below(self.plan.nodes);
            let timeout_ms = self.rng.below(WAIT_MS_MAX);
            self.send_operation(client, Operation::Wait { nodes, timeout_ms });
        }
    }

    /// Sometimes writes or reads a key with a TTL.
    fn maybe_use_expiring_key(&mut self, client: usize) {
        let state = &self.clients[client];
        let is_enabled = self.plan.ending_keys && !state.reader && !state.scripted;
        if is_enabled && self.rng.below(2) == 0 {
            let (key, writes) = (self.rng.below(EXPIRING_KEYS), self.rng.below(2) == 0);
            self.last_value += 1;
            let (value, ms) = (self.last_value, 1 + self.rng.below(TTL_MS_MAX));
            self.send_operation(
                client,
                match writes {
                    true => Operation::SetFor { key, value, ms },
                    false => Operation::GetWhile { key },
                },
            );
        }
    }

    /// Sometimes pushes a value and publishes it.
    fn maybe_publish(&mut self, client: usize) {
        let state = &self.clients[client];
        let is_enabled = self.plan.tells && !state.reader && !state.scripted;
        if is_enabled && self.rng.below(2) == 0 {
            self.last_value += 1;
            let (key, value) = (self.rng.below(LISTS), self.last_value);
            // In a pipeline the message would go out although the push is redirected.
            let transaction = self.rng.below(2) == 0 || self.plan.redirects;
            self.send_operation(client, Operation::Tell { key, value, transaction });
        }
    }

    fn send_operation(&mut self, client: usize, operation: Operation) {
        let (now_ns, since) = (self.now_ns, self.since(operation));
        let state = &mut self.clients[client];
        let connection = state.connection;
        let stale = state.reader;
        let machine = state.machine;
        let Some(wire) = state.wire else { return };
        let record = Record {
            operation,
            asked_ns: now_ns,
            node: Some(machine + 1),
            connection,
            stale,
            cut: false,
            ending: Completion::Unknown,
        };
        let record = self.history.ask(record);
        state.asked.push_back(PendingOperation {
            record: Some(record),
            operation: Some(operation),
            replies: Vec::new(),
            second: false,
            since,
        });
        let bytes = operation.encode(&mut self.rng, self.plan.spreads);
        let bytes = match operation {
            // A balance exceeds the precision of a Lua number.
            Operation::Transaction(super::transaction::Transaction::Move { .. }) => bytes,
            // A script that does not name its key may fail alone, and the others run.
            _ if self.plan.spreads && operation.reply_count() > 1 => bytes,
            Operation::SetPair { key: 0, .. } if self.plan.spreads => bytes,
            _ => crate::sim::scripts::with_scripts(self.plan.seed, &mut self.rng, bytes),
        };
        if bytes.windows(6).any(|part| part == b"\r\nEVAL") {
            self.records_with_scripts.insert(record);
        }
        if self.plan.hesitates && self.clients[client].asked.len() > 1 {
            let (first, rest) = bytes.split_at(bytes.len() / 2);
            self.send_bytes(wire, 0, first.to_vec(), 0);
            self.send_bytes(wire, 0, rest.to_vec(), MID_REQUEST_PAUSE_NS);
        } else {
            self.send_bytes(wire, 0, bytes, 0);
        }
        self.history.note(now_ns, || {
            let reader = if stale { " (reader)" } else { "" };
            format!("client {client}{reader} asks node {}: {operation:?}", machine + 1)
        });
    }

    /// Connects if necessary. On failure, schedules another attempt and returns false.
    pub(crate) fn connect_client(&mut self, client: usize) -> bool {
        if self.clients[client].wire.is_some() {
            return true;
        }
        let machine = self.clients[client].machine;
        if !self.machines[machine].is_up() {
            self.schedule_reconnect(client, None);
            return false;
        }
        let core = self.any_core(machine);
        let (conn, server_end) = self.new_end(machine, core);
        let wire = self.wires.join([End::Client(client), server_end]);
        self.machines[machine].set_wire(conn, wire);
        let (config, state) = (&self.machines[machine].config, &self.clients[client]);
        let is_plain =
            !state.scripted && !state.listens && state.actor.is_none() && state.cache.is_none();
        let replica_port = config.replica_port_of(config.port).filter(|_| {
            state.uses_replica_port || is_plain && self.last_connection.is_multiple_of(3)
        });
        let ports = config
            .core_ports()
            .filter(|_| is_plain && replica_port.is_none() && !client.is_multiple_of(3));
        let accepted = match ports.map(|it| it.port_of(core, config.port)).or(replica_port) {
            Some(port) => QueuedInput::AcceptedAt(conn, port),
            None => QueuedInput::Accepted(conn),
        };
        self.add(machine, core, accepted);
        self.last_connection += 1;
        if self.clients[client].role.is_some() {
            self.clients[client].baseline = self.baseline(machine);
            self.clients[client].heard_ns = self.now_ns;
        }
        let state = &mut self.clients[client];
        state.cores = ports.map(|ports| ports.cores.into());
        state.wire = Some(wire);
        state.connection = self.last_connection;
        state.ended = false;
        // A standalone server has no READONLY.
        let has_followers = !self.is_growing || self.outcome.joined > 0;
        state.reader = !state.scripted
            && self.rng.below(4) <= 2 * u64::from(replica_port.is_some())
            && has_followers;
        state.reads_left = 1 + self.rng.below(READS_MAX);
        state.writes_percent = [4, 50, 50][self.rng.below(3) as usize];
        if state.reader {
            state.asked.push_back(PendingOperation {
                record: None,
                operation: None,
                replies: Vec::new(),
                second: false,
                since: None,
            });
            self.send_bytes(wire, 0, encode(&["READONLY"]), 0);
        }
        true
    }

    /// Schedules a reconnect to `to`, or to a random machine.
    fn schedule_reconnect(&mut self, client: usize, to: Option<usize>) {
        let machine = to.unwrap_or_else(|| self.rng.below(self.machines.len() as u64) as usize);
        self.clients[client].machine = machine.min(self.machines.len() - 1);
        let delay_ns = self.rng.below(30_000_000);
        self.after(delay_ns, Event::Step { client });
    }

    /// Handles a lost connection: operations in flight have unknown outcomes.
    fn abandon_pending(&mut self, client: usize) {
        for pending in self.clients[client].forget() {
            self.record_unknown(client, &pending);
        }
    }

    fn record_unknown(&mut self, client: usize, pending: &PendingOperation) {
        if let Some(operation) = pending.operation {
            self.outcome.unknown += 1;
            self.retry_scripted(client, operation);
            // The run continues until a write succeeds.
            let awaits_write = self.calm && self.written_ns.is_none();
            self.left += usize::from(awaits_write && !self.clients[client].reader);
        }
    }

    /// Retries a scripted operation.
    fn retry_scripted(&mut self, client: usize, operation: Operation) {
        if self.clients[client].scripted {
            match self.plan.spreads {
                // The node that MOVED names is the one for this operation.
                true => self.clients[client].script.push_front(operation),
                false => self.clients[client].script.push_back(operation),
            }
        }
    }

    pub(crate) fn on_client_dropped(&mut self, client: usize, wire: u64) {
        self.wires.leave(wire, 0);
        if self.clients[client].wire != Some(wire) {
            return;
        }
        self.history.note(self.now_ns, || format!("client {client} is cut off"));
        for record in self.clients[client].asked.iter().filter_map(|pending| pending.record) {
            self.outcome.cut_off += 1;
            self.history.cut(record);
        }
        self.abandon_pending(client);
        self.schedule_reconnect(client, None);
    }

    /// Times the client out, unless it has reconnected or received a reply meanwhile.
    pub(crate) fn on_patience(&mut self, client: usize, connection: u64, answers: u64) {
        let state = &self.clients[client];
        let waits = state.connection == connection && state.answers == answers;
        if !waits || state.asked.is_empty() || self.patient {
            return;
        }
        self.history.note(self.now_ns, || format!("client {client} has waited long enough"));
        self.disconnect_client(client, None);
    }

    /// Disconnects the client, which reconnects to a random machine.
    pub(crate) fn drop_client(&mut self, client: usize) {
        self.disconnect_client(client, None);
    }

    pub(super) fn disconnect_client(&mut self, client: usize, to: Option<usize>) {
        if let Some(wire) = self.clients[client].wire {
            self.close_end(wire, 0);
        }
        self.abandon_pending(client);
        self.schedule_reconnect(client, to);
    }

    pub(crate) fn on_client_bytes(
        &mut self,
        client: usize,
        wire: u64,
        bytes: &[u8],
    ) -> Result<(), String> {
        if self.clients[client].wire != Some(wire) {
            return Ok(());
        }
        for byte in bytes.iter().chain(&self.now_ns.to_le_bytes()) {
            self.outcome.digest =
                (self.outcome.digest ^ u64::from(*byte)).wrapping_mul(0x100_0000_01b3);
        }
        if let Some(transcript) = &mut self.clients[client].transcript {
            transcript.extend_from_slice(bytes);
            return Ok(());
        }
        if self.clients[client].role.is_some() {
            return self.on_role_bytes(client, bytes);
        }
        if self.clients[client].actor.is_some() {
            return self.on_actor_bytes(client, bytes);
        }
        if self.clients[client].cache.is_some() {
            return self.on_cache_bytes(client, bytes);
        }
        if self.clients[client].listens {
            if !self.on_subscriber_bytes(client, bytes)? {
                self.disconnect_client(client, None);
            }
            return Ok(());
        }
        let mut reconnect_to = None;
        let answered = self.clients[client].on_bytes(bytes)?;
        for (position, pending) in answered.iter().enumerate() {
            match self.on_reply(client, pending, &answered[position + 1..])? {
                Some(text) if text.starts_with("MOVED ") => {
                    self.check_moved_port(client, &text)?;
                    self.clients[client].moved_to = redirect_target(&text)
                }
                Some(text) => reconnect_to = Some(redirect_target(&text)),
                None => {}
            }
        }
        let state = &self.clients[client];
        if state.asked.is_empty() && state.moved_to.is_some() {
            reconnect_to = Some(state.moved_to);
        }
        if let Some(bytes) = self.clients[client].second_step() {
            self.send_bytes(wire, 0, bytes, 0);
        }
        if let Some(to) = reconnect_to {
            self.disconnect_client(client, to);
        } else if self.clients[client].asked.is_empty() {
            let think_ns = think_ns(&mut self.rng);
            self.after(think_ns, Event::Step { client });
        } else {
            self.schedule_timeout(client);
        }
        Ok(())
    }

    /// MOVED within a machine names the port of the core that has the slot.
    fn check_moved_port(&self, client: usize, text: &str) -> Result<(), String> {
        let state = &self.clients[client];
        if redirect_target(text) != Some(state.machine) || self.plan.spreads {
            return Ok(());
        }
        let cores = state.cores.ok_or(format!("a node's port names the node: {text}"))?;
        let slot = text.split(' ').nth(1).and_then(|slot| slot.parse().ok()).ok_or(text)?;
        let count = usize::from(self.machines[state.machine].shards());
        let owner = home_of(shard_of_slot(slot, count), count, cores);
        let port = state.machine as u16 + 1 + (owner + 1) * PORT_STEP;
        text.ends_with(&format!(":{port}")).then_some(()).ok_or(format!("not core {owner}: {text}"))
    }

    /// Whether a failover may keep a later write of this client, and lose the entry of the command
    /// that is being answered. That needs several shards that are not ordered.
    fn may_overtake(&self, client: usize, answered_next: &[PendingOperation]) -> bool {
        let mut later = answered_next.iter().chain(&self.clients[client].asked);
        self.plan.features.choice(Feature::OrderedWrites) == Some(false)
            && !self.has_only_hand_overs()
            && self.machines[self.clients[client].machine].shards() > 1
            && later.any(|later| later.operation.is_some_and(|it| it.writes()))
    }

    /// Records a reply. Returns its error if the client should try another node.
    fn on_reply(
        &mut self,
        client: usize,
        pending: &PendingOperation,
        answered_next: &[PendingOperation],
    ) -> Result<Option<String>, String> {
        if pending
            .replies
            .iter()
            .any(|reply| matches!(reply, Reply::Error(text) if text == IN_DOUBT))
        {
            self.outcome.in_doubt += 1;
            if let Some(record) = pending.record {
                self.history.cut(record);
            }
            self.record_unknown(client, pending);
            return Ok(Some(IN_DOUBT.into()));
        }
        let (Some(number), Some(operation)) = (pending.record, pending.operation) else {
            let first_reply = &pending.replies[0];
            let is_ok = matches!(first_reply, Reply::Simple(_));
            return is_ok.then_some(None).ok_or(format!("READONLY was answered {first_reply:?}"));
        };
        let refusal = match pending.replies.last() {
            Some(Reply::Error(text))
                if text.contains(OVERTAKEN) && self.may_overtake(client, answered_next) =>
            {
                Some(text.as_str())
            }
            _ => refusal(&pending.replies, self.plan.features)?,
        };
        if let Some(text) = refusal {
            let is_for_readers = text.starts_with(UNALIGNED)
                || text.starts_with(STANDBY_LOADING) && !self.is_standby();
            if is_for_readers && !self.clients[client].reader {
                return Err(format!("{operation:?} without READONLY was answered {text}"));
            }
            let is_unexplained = text.starts_with("BUSY ") && !self.may_be_busy()
                || text == LEADER_STOPS && !self.is_any_node_stopping()
                || pending.replies.iter().any(has_refused_script)
                    && !self.records_with_scripts.contains(&number);
            if is_unexplained {
                return Err(format!("an error nobody expects: {text}"));
            }
            self.history.end(number, Completion::Refused);
            self.outcome.refused += 1;
            self.outcome.redirected += usize::from(text.starts_with("MOVED "));
            let state = &self.clients[client];
            let extra = pending.since.is_some()
                || matches!(
                    operation,
                    Operation::SetFor { .. } | Operation::GetWhile { .. } | Operation::Tell { .. }
                );
            self.left += usize::from(!state.scripted && !state.reader && !extra);
            self.history.note(self.now_ns, || format!("client {client}: {operation:?}: {text}"));
            self.retry_scripted(client, operation);
            // EXECABORT does not repeat the error of a queued command.
            let is_oom = |reply: &Reply| matches!(reply, Reply::Error(it) if it.contains("OOM "));
            let is_out_of_memory = text.contains("OOM ") || pending.replies.iter().any(is_oom);
            if is_out_of_memory {
                self.raise_limit();
            }
            let keeps_connection = is_out_of_memory
                || text.contains("MISCONF")
                || text.starts_with("CROSSSLOT ")
                || text.contains("rolled back")
                || text == WATCHED;
            return Ok((!keeps_connection).then(|| text.to_owned()));
        }
        let observed = operation.read(&pending.replies)?;
        self.check_holders(pending)?;
        self.history.note(self.now_ns, || {
            let shown = match &observed {
                Observed::Elements(elements) => format!("{} elements", elements.len()),
                other => format!("{other:?}"),
            };
            format!("client {client}: {operation:?}: {shown}")
        });
        self.history.end(number, Completion::Done { at_ns: self.now_ns, seen: observed });
        self.outcome.done += 1;
        self.outcome.transactions += usize::from(matches!(operation, Operation::Transaction(_)));
        let record = self.history.get(number);
        self.outcome.follower_reads += usize::from(record.stale);
        let is_at_replica =
            self.plan.has_read_replica && self.is_read_replica(self.clients[client].machine);
        self.outcome.read_replica_reads += usize::from(record.stale && is_at_replica);
        if self.calm && operation.writes() && record.asked_ns >= self.calm_since_ns {
            self.written_ns.get_or_insert(self.now_ns);
        }
        if self.calm && self.written_ns.is_none() {
            self.left += usize::from(!record.stale);
        }
        Ok(None)
    }
}

fn think_ns(rng: &mut Rng) -> u64 {
    let max_ns = if rng.below(10) == 0 { 300_000_000 } else { 10_000_000 };
    rng.below(max_ns)
}

/// The machine named by `MOVED 7 host:2`.
pub(super) fn redirect_target(text: &str) -> Option<usize> {
    let (_, rest) = text.strip_prefix("MOVED ")?.rsplit_once(':')?;
    let number: usize = rest.split(['.', ' ']).next()?.parse().ok()?;
    (number % usize::from(PORT_STEP)).checked_sub(1)
}
