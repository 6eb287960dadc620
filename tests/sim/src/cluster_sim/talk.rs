//! The behaviour of simulated clients: they send requests, wait, time out and follow redirects.

use engine::rng::Rng;
use engine::slot::shard_of_slot;
use harness::client::encode;
use server::core::lead::IN_DOUBT;
use server::placement::home_of;

use super::client::Asked;
use super::history::{Ending, Record, Seen};
use super::operation::{LISTS, Operation, UNALIGNED, WATCHED, refusal};
use super::wires::{End, Parcel};
use super::world::{Event, World};
use crate::sim::client::Reply;
use crate::sim::node::Waiting;

/// Scales of client timeouts: one short, one longer than an election.
const PATIENCE_NS_MAX: [u64; 2] = [150_000_000, 1_000_000_000];
const PIPELINE_MAX: u64 = 3;
/// About as long as a hand-over.
const HESITATION_NS: u64 = 20_000_000;
/// Longer than some client timeouts. A WAIT timeout of 0 blocks forever.
const WAIT_MS_MAX: u64 = 400;
/// The number of keys with a TTL, and the longest TTL.
const ENDING_KEYS: u64 = 8;
const KEY_MS_MAX: u64 = 2_000;
/// Follower reads per connection.
const READS_MAX: u64 = 30;
/// Between the ports of a machine's cores: more than there are machines.
pub const PORT_STEP: u16 = 100;

impl World {
    pub fn client_step(&mut self, client: usize) {
        let own = &self.clients[client];
        if own.actor.is_some() {
            return self.actor_step(client);
        }
        if own.cache.is_some() {
            return self.cache_step(client);
        }
        if own.listens {
            return self.listen(client);
        }
        let script = !own.script.is_empty();
        if !own.asked.is_empty() || self.left == 0 && !script || !self.connect_client(client) {
            return;
        }
        if self.clients[client].reads_left == 0 || self.clients[client].ended {
            return self.drop_client(client);
        }
        let pipeline = if self.rng.below(3) == 0 { self.rng.below(PIPELINE_MAX) } else { 0 };
        for _ in 0..=pipeline {
            let own = &mut self.clients[client];
            let operation = match own.script.pop_front() {
                Some(operation) => operation,
                None if script || self.left == 0 => break,
                None => {
                    // Follower reads do not count: they succeed even without a leader.
                    let reader = own.reader;
                    self.left -= usize::from(!reader);
                    own.reads_left -= u64::from(reader && own.reads_left > 0);
                    self.last_value += 1;
                    let writes = if reader { 0 } else { own.writes_percent };
                    let operation = Operation::random(&mut self.rng, self.last_value, writes);
                    // Followers promise order within a shard, not over several.
                    let several = match reader {
                        true => None,
                        false => self.transactions.draw(self.last_value, writes),
                    };
                    match operation {
                        Operation::GetPair { key, .. } if reader && self.plan.shards > 1 => {
                            Operation::Get { key }
                        }
                        Operation::Increment { .. } | Operation::WatchIncrement { key: 0 }
                            if self.plan.tallies && !self.plan.upgrades =>
                        {
                            Operation::Tally { value: self.last_value }
                        }
                        Operation::SetPair { transaction: true, .. }
                        | Operation::Push { key: 0, .. }
                            if self.plan.documents && !self.plan.upgrades =>
                        {
                            Operation::Documents { value: self.last_value }
                        }
                        operation => several.map_or(operation, Operation::Transaction),
                    }
                }
            };
            self.ask(client, operation);
            if matches!(operation, Operation::WatchIncrement { .. }) {
                // Further operations would land between its two steps.
                return self.await_answers(client);
            }
        }
        self.ask_for_nodes(client);
        self.ask_for_a_while(client);
        self.tell(client);
        self.end_side(client);
        self.await_answers(client);
    }

    /// Sometimes half-closes the connection with replies pending.
    fn end_side(&mut self, client: usize) {
        let own = &mut self.clients[client];
        // A separate generator, so that other draws are unaffected.
        let drawn = Rng::new(self.plan.seed ^ own.connection << 32).below(4);
        if let Some(wire) = own.wire.filter(|_| self.plan.ends && drawn == 0) {
            own.ended = true;
            self.outcome.ended += 1;
            self.send_parcel(wire, 1, Parcel::Ended);
        }
    }

    /// Reconnects and resubscribes a disconnected listener.
    fn listen(&mut self, client: usize) {
        if self.clients[client].wire.is_some() || !self.connect_client(client) {
            return;
        }
        if self.plan.spreads {
            self.clients[client].forget_heard();
        }
        let lists: Vec<String> = (0..LISTS).map(|list| format!("l{list}")).collect();
        let words: Vec<&str> =
            std::iter::once("SUBSCRIBE").chain(lists.iter().map(String::as_str)).collect();
        if let Some(wire) = self.clients[client].wire {
            self.send_bytes(wire, 0, encode(&words), 0);
        }
    }

    /// Records a subscriber's messages. Returns false if it must try another node.
    fn on_heard(&mut self, client: usize, bytes: &[u8]) -> Result<bool, String> {
        let Some(told) = self.clients[client].on_bytes_heard(bytes)? else { return Ok(false) };
        for (list, value) in told {
            self.outcome.heard += 1;
            self.history.hear(list, value, self.now_ns);
            self.history.note(self.now_ns, || format!("client {client} hears {value} of l{list}"));
        }
        Ok(true)
    }

    fn await_answers(&mut self, client: usize) {
        let own = &self.clients[client];
        if own.patient {
            return;
        }
        let (connection, answers) = (own.connection, own.answers);
        let most_ns = PATIENCE_NS_MAX[self.rng.below(2) as usize];
        let delay_ns = most_ns / 4 + self.rng.below(most_ns);
        self.after(delay_ns, Event::Patience { client, connection, answers });
    }

    /// Sometimes sends WAIT.
    fn ask_for_nodes(&mut self, client: usize) {
        let own = &self.clients[client];
        // A script must end with nothing in flight, and a WAIT for too many nodes may block
        // forever.
        let asks = self.plan.waits && !own.reader && !own.scripted && !self.patient;
        if asks && self.rng.below(3) == 0 {
            let nodes = 1 + self.rng.below(self.plan.nodes);
            let timeout_ms = self.rng.below(WAIT_MS_MAX);
            self.ask(client, Operation::Wait { nodes, timeout_ms });
        }
    }

    /// Sometimes writes or reads a key with a TTL.
    fn ask_for_a_while(&mut self, client: usize) {
        let own = &self.clients[client];
        let asks = self.plan.ending_keys && !own.reader && !own.scripted;
        if asks && self.rng.below(2) == 0 {
            let (key, writes) = (self.rng.below(ENDING_KEYS), self.rng.below(2) == 0);
            self.last_value += 1;
            let (value, ms) = (self.last_value, 1 + self.rng.below(KEY_MS_MAX));
            self.ask(
                client,
                match writes {
                    true => Operation::SetFor { key, value, ms },
                    false => Operation::GetWhile { key },
                },
            );
        }
    }

    /// Sometimes pushes a value and publishes it.
    fn tell(&mut self, client: usize) {
        let own = &self.clients[client];
        let tells = self.plan.tells && !own.reader && !own.scripted;
        if tells && self.rng.below(2) == 0 {
            self.last_value += 1;
            let (key, value) = (self.rng.below(LISTS), self.last_value);
            // In a pipeline the message would go out although the push is redirected.
            let transaction = self.rng.below(2) == 0 || self.plan.redirects;
            self.ask(client, Operation::Tell { key, value, transaction });
        }
    }

    fn ask(&mut self, client: usize, operation: Operation) {
        let (now_ns, since) = (self.now_ns, self.since(operation));
        let own = &mut self.clients[client];
        let (connection, stale, machine) = (own.connection, own.reader, own.machine);
        let Some(wire) = own.wire else { return };
        let record = Record {
            operation,
            asked_ns: now_ns,
            node: Some(machine + 1),
            connection,
            stale,
            cut: false,
            ending: Ending::Unknown,
        };
        let record = self.history.ask(record);
        own.asked.push_back(Asked {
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
        if self.plan.hesitates && self.clients[client].asked.len() > 1 {
            let (first, rest) = bytes.split_at(bytes.len() / 2);
            self.send_bytes(wire, 0, first.to_vec(), 0);
            self.send_bytes(wire, 0, rest.to_vec(), HESITATION_NS);
        } else {
            self.send_bytes(wire, 0, bytes, 0);
        }
        self.history.note(now_ns, || {
            let reader = if stale { " (reader)" } else { "" };
            format!("client {client}{reader} asks node {}: {operation:?}", machine + 1)
        });
    }

    /// Connects if necessary. On failure, schedules another attempt and returns false.
    pub fn connect_client(&mut self, client: usize) -> bool {
        if self.clients[client].wire.is_some() {
            return true;
        }
        let machine = self.clients[client].machine;
        if !self.machines[machine].is_up() {
            self.move_client(client, None);
            return false;
        }
        let core = self.any_core(machine);
        let (conn, there) = self.new_end((machine, core));
        let wire = self.wires.join([End::Client(client), there]);
        self.machines[machine].set_wire(conn, wire);
        let (config, own) = (&self.machines[machine].config, &self.clients[client]);
        let is_plain = !own.scripted && !own.listens && own.actor.is_none() && own.cache.is_none();
        let replica_port = config
            .replica_port_of(config.port)
            .filter(|_| is_plain && self.last_connection.is_multiple_of(3));
        let ports = config
            .core_ports()
            .filter(|_| is_plain && replica_port.is_none() && !client.is_multiple_of(3));
        let accepted = match ports.map(|it| it.port_of(core, config.port)).or(replica_port) {
            Some(port) => Waiting::AcceptedAt(conn, port),
            None => Waiting::Accepted(conn),
        };
        self.add(machine, core, accepted);
        self.last_connection += 1;
        let own = &mut self.clients[client];
        own.cores = ports.map(|ports| ports.cores.into());
        own.wire = Some(wire);
        own.connection = self.last_connection;
        own.ended = false;
        // A lone server has no READONLY.
        let has_followers = !self.is_growing || self.outcome.joined > 0;
        own.reader = !own.scripted
            && self.rng.below(4) <= 2 * u64::from(replica_port.is_some())
            && has_followers;
        own.reads_left = 1 + self.rng.below(READS_MAX);
        own.writes_percent = [4, 50, 50][self.rng.below(3) as usize];
        if own.reader {
            own.asked.push_back(Asked {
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
    fn move_client(&mut self, client: usize, to: Option<usize>) {
        let machine = to.unwrap_or_else(|| self.rng.below(self.machines.len() as u64) as usize);
        self.clients[client].machine = machine.min(self.machines.len() - 1);
        let delay_ns = self.rng.below(30_000_000);
        self.after(delay_ns, Event::Step { client });
    }

    /// Handles a lost connection: operations in flight have unknown outcomes.
    fn lose_client(&mut self, client: usize) {
        for asked in self.clients[client].forget() {
            self.leave_unknown(client, &asked);
        }
    }

    fn leave_unknown(&mut self, client: usize, asked: &Asked) {
        if let Some(operation) = asked.operation {
            self.outcome.unknown += 1;
            self.ask_again(client, operation);
            // The run continues until a write succeeds.
            let goes_on = self.calm && self.written_ns.is_none();
            self.left += usize::from(goes_on && !self.clients[client].reader);
        }
    }

    /// Retries a scripted operation.
    fn ask_again(&mut self, client: usize, operation: Operation) {
        if self.clients[client].scripted {
            match self.plan.spreads {
                // The node that MOVED names is the one for this operation.
                true => self.clients[client].script.push_front(operation),
                false => self.clients[client].script.push_back(operation),
            }
        }
    }

    pub fn on_client_dropped(&mut self, client: usize, wire: u64) {
        self.wires.leave(wire, 0);
        if self.clients[client].wire != Some(wire) {
            return;
        }
        self.history.note(self.now_ns, || format!("client {client} is cut off"));
        for record in self.clients[client].asked.iter().filter_map(|asked| asked.record) {
            self.outcome.cut_off += 1;
            self.history.cut(record);
        }
        self.lose_client(client);
        self.move_client(client, None);
    }

    pub fn on_patience(&mut self, client: usize, connection: u64, answers: u64) {
        let own = &self.clients[client];
        let waits = own.connection == connection && own.answers == answers;
        if !waits || own.asked.is_empty() || self.patient {
            return;
        }
        self.history.note(self.now_ns, || format!("client {client} has waited long enough"));
        self.leave_node(client, None);
    }

    /// Disconnects the client, which reconnects to a random machine.
    pub fn drop_client(&mut self, client: usize) {
        self.leave_node(client, None);
    }

    fn leave_node(&mut self, client: usize, to: Option<usize>) {
        if let Some(wire) = self.clients[client].wire {
            self.close_end(wire, 0);
        }
        self.lose_client(client);
        self.move_client(client, to);
    }

    pub fn on_client_bytes(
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
        if self.clients[client].actor.is_some() {
            return self.on_actor_bytes(client, bytes);
        }
        if self.clients[client].cache.is_some() {
            return self.on_cache_bytes(client, bytes);
        }
        if self.clients[client].listens {
            if !self.on_heard(client, bytes)? {
                self.leave_node(client, None);
            }
            return Ok(());
        }
        let mut elsewhere = None;
        for asked in self.clients[client].on_bytes(bytes)? {
            match self.on_answer(client, &asked)? {
                Some(text) if text.starts_with("MOVED ") => {
                    self.check_named_core(client, &text)?;
                    self.clients[client].moved_to = named_node(&text)
                }
                Some(text) => elsewhere = Some(named_node(&text)),
                None => {}
            }
        }
        let own = &self.clients[client];
        if own.asked.is_empty() && own.moved_to.is_some() {
            elsewhere = Some(own.moved_to);
        }
        if let Some(bytes) = self.clients[client].second_step() {
            self.send_bytes(wire, 0, bytes, 0);
        }
        if let Some(to) = elsewhere {
            self.leave_node(client, to);
        } else if self.clients[client].asked.is_empty() {
            let think_ns = think_ns(&mut self.rng);
            self.after(think_ns, Event::Step { client });
        } else {
            self.await_answers(client);
        }
        Ok(())
    }

    /// MOVED within a machine names the port of the core that has the slot.
    fn check_named_core(&self, client: usize, text: &str) -> Result<(), String> {
        let own = &self.clients[client];
        if named_node(text) != Some(own.machine) || self.plan.spreads {
            return Ok(());
        }
        let cores = own.cores.ok_or(format!("a node's port names the node: {text}"))?;
        let slot = text.split(' ').nth(1).and_then(|slot| slot.parse().ok()).ok_or(text)?;
        let count = usize::from(self.machines[own.machine].shards());
        let home = home_of(shard_of_slot(slot, count), count, cores);
        let port = own.machine as u16 + 1 + (home + 1) * PORT_STEP;
        text.ends_with(&format!(":{port}")).then_some(()).ok_or(format!("not core {home}: {text}"))
    }

    /// Records a reply. Returns its error if the client should try another node.
    fn on_answer(&mut self, client: usize, asked: &Asked) -> Result<Option<String>, String> {
        if asked.replies.iter().any(|reply| matches!(reply, Reply::Error(text) if text == IN_DOUBT))
        {
            self.outcome.in_doubt += 1;
            asked.record.into_iter().for_each(|record| self.history.cut(record));
            self.leave_unknown(client, asked);
            return Ok(Some(IN_DOUBT.into()));
        }
        let (Some(number), Some(operation)) = (asked.record, asked.operation) else {
            let said = &asked.replies[0];
            let fine = matches!(said, Reply::Simple(_));
            return fine.then_some(None).ok_or(format!("READONLY was answered {said:?}"));
        };
        if let Some(text) = refusal(&asked.replies)? {
            if text.starts_with(UNALIGNED) && !self.clients[client].reader {
                return Err(format!("{operation:?} without READONLY was answered {text}"));
            }
            self.history.end(number, Ending::Refused);
            self.outcome.refused += 1;
            self.outcome.redirected += usize::from(text.starts_with("MOVED "));
            let own = &self.clients[client];
            let extra = asked.since.is_some()
                || matches!(
                    operation,
                    Operation::SetFor { .. } | Operation::GetWhile { .. } | Operation::Tell { .. }
                );
            self.left += usize::from(!own.scripted && !own.reader && !extra);
            self.history.note(self.now_ns, || format!("client {client}: {operation:?}: {text}"));
            self.ask_again(client, operation);
            let stays =
                text.contains("MISCONF") || text.starts_with("CROSSSLOT ") || text == WATCHED;
            return Ok((!stays).then(|| text.to_owned()));
        }
        let seen = operation.read(&asked.replies)?;
        self.check_holders(asked)?;
        self.history.note(self.now_ns, || {
            let shown = match &seen {
                Seen::Elements(elements) => format!("{} elements", elements.len()),
                other => format!("{other:?}"),
            };
            format!("client {client}: {operation:?}: {shown}")
        });
        self.history.end(number, Ending::Done { at_ns: self.now_ns, seen });
        self.outcome.done += 1;
        self.outcome.transactions += usize::from(matches!(operation, Operation::Transaction(_)));
        let record = self.history.get(number);
        self.outcome.follower_reads += usize::from(record.stale);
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
    let most_ns = if rng.below(10) == 0 { 300_000_000 } else { 10_000_000 };
    rng.below(most_ns)
}

/// The machine named by `READONLY This node follows node 2. …` or `MOVED 7 host:2`.
fn named_node(text: &str) -> Option<usize> {
    let (_, rest) = if text.starts_with("MOVED ") {
        text.rsplit_once(':')?
    } else {
        text.split_once("follows node ")?
    };
    let number: usize = rest.split(['.', ' ']).next()?.parse().ok()?;
    (number % usize::from(PORT_STEP)).checked_sub(1)
}
