//! Clients that mix session commands with data commands, at any node and through all faults. Their
//! replies must equal those of a lone server, byte for byte.
//!
//! A reply may differ, and a node may close a connection, only for a documented cause. The client
//! then starts over with a new connection, new keys and new users.
//!
//! - `script`: the commands. `reference`: the lone server. `messages`: subscribers miss nothing.

mod messages;
mod reference;
mod script;
#[cfg(test)]
mod tests;

use std::collections::VecDeque;

use base::limits::TUNNEL_PRIMARY_NS_MAX;
use base::machine::io::ConnId;

use self::messages::{Deliveries, Publisher, Subscriber};
use self::reference::{Frame, Reference, take_frames};
use super::client::Client;
use super::plan::{Plan, Trouble};
use super::shared_clients::SharedRole;
use super::talk::redirect_target;
use super::wires::End;
use super::world::{Event, World};
use crate::features::Feature;
use crate::sim::client::Reply;

const SESSION_CLIENTS: usize = 4;
const SUBSCRIBERS: usize = 3;
const PIPELINES_MAX: u64 = 8;
const THINK_NS_MAX: u64 = 100_000_000;
/// Each connection adds two users to the cluster.
const CONNECTIONS_MAX: u64 = 25;

#[derive(Default)]
pub(super) struct Sessions {
    reference: Option<Reference>,
    deliveries: Deliveries,
}

/// What a client of this module, or of `shared_clients`, does.
pub(super) enum Role {
    Session { connections: u64, current: Option<Box<Session>> },
    Publisher(Publisher),
    Subscriber(Subscriber),
    Shared(Box<SharedRole>),
}

/// The state of one connection.
pub(super) struct Session {
    prefix: String,
    reference_conn: ConnId,
    pipelines_left: u64,
    may_listen: bool,
    has_subscribed: bool,
    has_tracked: bool,
    has_logged_in: bool,
    has_sent_readonly: bool,
    /// It has sent a pipeline to a node that had a single leader.
    has_used_single_leader: bool,
    /// [`World::has_stale_users`] was true since the current pipeline was sent.
    saw_stale_users: bool,
    /// Whether the reference has watched keys, after all commands that were sent.
    is_watching: bool,
    baseline: Baseline,
    /// When the last pipeline was sent.
    sent_ns: u64,
    expected: VecDeque<Expected>,
    received: Vec<u8>,
}

/// A node's counts at the time at which a connection was made.
#[derive(Clone, Copy, Default)]
pub(super) struct Baseline {
    leader_changes: u64,
    disconnects: [u64; 6],
    checkpoints: u64,
}

struct Expected {
    line: String,
    frame: Frame,
    was_watching: bool,
}

/// The setting `databases`. Sessions use a database above 15 unless the version may forbid that.
pub(super) fn database_count(plan: &Plan) -> usize {
    let has_more = plan.features.has(Feature::Sessions) && !plan.upgrades && !plan.is_old;
    if has_more { 1000 } else { engine::limits::DATABASES_MIN }
}

impl Role {
    pub(crate) fn on_disconnect(&mut self) {
        match self {
            Role::Session { current, .. } => *current = None,
            Role::Publisher(publisher) => *publisher = Publisher::default(),
            Role::Subscriber(subscriber) => *subscriber = Subscriber::default(),
            Role::Shared(role) => {
                role.refusal = None;
                role.client.on_disconnect(std::mem::take(&mut role.is_settled));
            }
        }
    }
}

impl World {
    pub(super) fn add_session_clients(&mut self) -> Result<(), String> {
        if !self.plan.features.has(Feature::Sessions) {
            return Ok(());
        }
        self.sessions.reference = Some(Reference::start(database_count(&self.plan))?);
        let session = |_| Role::Session { connections: 0, current: None };
        let mut roles = Vec::from_iter((0..SESSION_CLIENTS).map(session));
        // With spread leaders, a subscriber learns of a loss only afterwards.
        if !self.plan.spreads {
            roles.push(Role::Publisher(Publisher::default()));
            roles.extend((0..SUBSCRIBERS).map(|_| Role::Subscriber(Subscriber::default())));
        }
        for role in roles {
            let mut client = Client::listener();
            client.role = Some(role);
            self.clients.push(client);
        }
        Ok(())
    }

    pub(super) fn role_step(&mut self, client: usize) -> Result<(), String> {
        match self.clients[client].role {
            Some(Role::Shared(_)) => self.shared_step(client),
            _ if self.left == 0 => {}
            Some(Role::Session { .. }) => return self.session_step(client),
            Some(Role::Publisher(_)) => self.publisher_step(client),
            Some(Role::Subscriber(_)) => self.subscriber_step(client),
            None => {}
        }
        Ok(())
    }

    pub(super) fn on_role_bytes(&mut self, client: usize, bytes: &[u8]) -> Result<(), String> {
        self.history.note(self.now_ns, || format!("client {client}: {}", bytes.escape_ascii()));
        match self.clients[client].role {
            Some(Role::Session { .. }) => self.on_session_bytes(client, bytes),
            Some(Role::Publisher(_)) => self.on_publisher_bytes(client, bytes),
            Some(Role::Shared(_)) => self.on_shared_bytes(client, bytes),
            _ => self.on_sequence_bytes(client, bytes),
        }
    }

    /// Fails if a node closes the connection of such a client without a documented cause.
    /// `has_late_users`: this turn has brought new system records to a core that had no lease.
    pub(super) fn check_close(
        &mut self,
        machine: usize,
        wire: u64,
        has_late_users: bool,
    ) -> Result<(), String> {
        let Some(connection) = self.wires.get_mut(wire).filter(|it| it.alive[0] && !it.broken)
        else {
            return Ok(());
        };
        let End::Client(client) = connection.ends[0] else { return Ok(()) };
        let Some(role) = &self.clients[client].role else { return Ok(()) };
        let is_leaving = self.machines[machine].told_to_stop
            || self.splits_into.is_some() && !self.splits_online()
            || !self.members().contains(&machine);
        let is_explained = is_leaving
            || match role {
                Role::Session { current: Some(session), .. } => {
                    has_late_users && session.has_logged_in || self.may_close(machine, session)
                }
                Role::Session { current: None, .. } => true,
                Role::Publisher(_) | Role::Subscriber(_) => !self.has_only_hand_overs(),
                Role::Shared(_) => self.may_close_shared(machine, client),
            };
        match is_explained {
            true => Ok(()),
            false => Err(format!("node {} closes client {client} without cause", machine + 1)),
        }
    }

    fn may_close(&self, machine: usize, session: &Session) -> bool {
        let is_bound_to_node = session.is_watching || session.has_tracked;
        if session.has_subscribed && !self.has_only_hand_overs()
            || self.plan.spreads && is_bound_to_node
        {
            return true;
        }
        // The switch to spread leaders disconnects a READONLY client that read from the leader.
        let may_have_read_ahead = session.has_sent_readonly && session.has_used_single_leader;
        if may_have_read_ahead && self.sees_spread_leaders(machine) {
            return true;
        }
        let has_changed = self.is_deposed_in_doubt(machine, session.baseline);
        let acts_outside_log =
            |it: &Expected| ["ACL ", "EXEC"].iter().any(|start| it.line.starts_with(start));
        let has_unlogged = session.expected.iter().any(acts_outside_log);
        let is_unknowable =
            self.has_given_up(machine, session.baseline, session.sent_ns, has_unlogged);
        let is_in_doubt = |it: &Expected| {
            script::may_write(&it.line) && is_unknowable
                || has_changed
                || self.plan.spreads
                || it.was_watching
        };
        !self.has_only_hand_overs() && session.expected.iter().any(is_in_doubt)
    }

    /// Whether a node was deposed since these counts, and has named a cause for a disconnect. With
    /// redirects it needs none.
    pub(super) fn is_deposed_in_doubt(&self, machine: usize, before: Baseline) -> bool {
        self.leader_changes(machine) != before.leader_changes
            && (self.plan.redirects || self.doubt_disconnects(machine) != before.disconnects)
    }

    pub(super) fn baseline(&self, machine: usize) -> Baseline {
        Baseline {
            leader_changes: self.leader_changes(machine),
            disconnects: self.doubt_disconnects(machine),
            checkpoints: self.checkpoints_received_by(machine),
        }
    }

    /// A node's counts of the clients that it has disconnected in doubt, by cause.
    pub(super) fn doubt_disconnects(&self, machine: usize) -> [u64; 6] {
        let Some(node) = self.machines[machine].node() else { return [u64::MAX; 6] };
        let counts = (0..node.cores()).map(|core| node.core(core).see().doubt_disconnects());
        counts.fold([0; 6], |sums, counts| std::array::from_fn(|at| sums[at] + counts[at]))
    }

    /// Whether a follower has counted a disconnect since `before`, and the cause that it names is
    /// true. The client has been waiting for a reply since `sent_ns`.
    pub(super) fn has_given_up(
        &self,
        machine: usize,
        before: Baseline,
        sent_ns: u64,
        has_unlogged: bool,
    ) -> bool {
        let now = self.baseline(machine);
        let [version, unlogged, _oversized, skipped, overdue, _withheld] =
            std::array::from_fn(|at| now.disconnects[at] != before.disconnects[at]);
        // Clocks have different rates, and some leap.
        let has_waited = self.now_ns - sent_ns >= TUNNEL_PRIMARY_NS_MAX * 9 / 10;
        let is_old = self.plan.grows || self.plan.upgrades;
        version && self.plan.grows
            || unlogged && has_unlogged
            || skipped && (now.checkpoints != before.checkpoints || is_old && self.plan.splits)
            || overdue && (has_waited || self.outcome.leaps > 0)
    }

    fn sees_spread_leaders(&self, machine: usize) -> bool {
        self.machines[machine].node().is_some_and(|it| it.core(0).see().roster().layout.is_spread())
    }

    /// Whether each change of leader is planned, and none is made to fail.
    pub(super) fn has_only_hand_overs(&self) -> bool {
        let is_planned = matches!(self.plan.only, Some(Trouble::Failover | Trouble::Stop));
        is_planned && !self.plan.buggify && !self.plan.spreads && !self.calm
    }

    /// Grows when a node gains or loses the lead, or answers a read that it cannot order.
    pub(super) fn leader_changes(&self, machine: usize) -> u64 {
        let Some(node) = self.machines[machine].node() else { return u64::MAX };
        (0..node.cores()).map(|core| node.core(core).see().read_order().1).sum()
    }

    /// Whether a node has lost its lease and missed a change of the users. It then uses the last
    /// ones that it knows, which is a documented exception to the guarantees.
    fn has_stale_users(&self, machine: usize) -> bool {
        let Some(node) = self.machines[machine].node() else { return false };
        let (revision, lacks_lease) = node.core(0).see().users_revision();
        let mut nodes = self.machines.iter().filter_map(|it| it.node());
        lacks_lease && nodes.any(|it| it.core(0).see().confirmed_revision() > revision)
    }

    fn session_of(&mut self, client: usize) -> Option<&mut Session> {
        match &mut self.clients[client].role {
            Some(Role::Session { current, .. }) => current.as_deref_mut(),
            _ => None,
        }
    }

    fn session_step(&mut self, client: usize) -> Result<(), String> {
        let pipeline = match self.session_of(client) {
            None => match self.begin_session(client) {
                true => script::SETUP.join("; "),
                false => return Ok(()),
            },
            Some(session) if !session.expected.is_empty() => return Ok(()),
            Some(Session { pipelines_left: 0, .. }) => {
                self.drop_client(client);
                return Ok(());
            }
            Some(session) => {
                session.pipelines_left -= 1;
                match (session.pipelines_left, session.may_listen) {
                    (0, _) => script::AUDIT.into(),
                    (_, listens) => script::pipeline(&mut self.rng, listens),
                }
            }
        };
        self.history.note(self.now_ns, || format!("client {client} sends {pipeline}"));
        let may_limit = !self.plan.upgrades && !self.plan.is_old && client.is_multiple_of(2);
        let has_stale_users = self.has_stale_users(self.clients[client].machine);
        let is_spread = self.sees_spread_leaders(self.clients[client].machine);
        if let Some(session) = self.session_of(client) {
            session.saw_stale_users = has_stale_users;
            session.has_used_single_leader |= !is_spread;
        }
        let Client { wire: Some(wire), role: Some(Role::Session { current, .. }), .. } =
            &mut self.clients[client]
        else {
            return Ok(());
        };
        let (Some(session), Some(reference)) = (current, &mut self.sessions.reference) else {
            return Ok(());
        };
        session.sent_ns = self.now_ns;
        // The last command has a reply in any state.
        let mut bytes = Vec::new();
        for line in pipeline.split("; ").chain(["PING end"]) {
            let command = session.predict(reference, line)?;
            // A rate must change no reply, so the reference has none.
            bytes.extend(match line == script::SETUP[0] && may_limit {
                true => script::encode_line(&script::with_prefix(script::PACED, &session.prefix)),
                false => command,
            });
        }
        let wire = *wire;
        let rest = bytes.split_off(self.rng.below(bytes.len() as u64) as usize);
        let pause_ns = self.rng.below(2) * self.rng.below(THINK_NS_MAX);
        self.send_bytes(wire, 0, bytes, 0);
        self.send_bytes(wire, 0, rest, pause_ns);
        Ok(())
    }

    fn begin_session(&mut self, client: usize) -> bool {
        let Some(Role::Session { connections, .. }) = self.clients[client].role else {
            return false;
        };
        if connections == CONNECTIONS_MAX || !self.connect_client(client) {
            return false;
        }
        let Some(reference) = &mut self.sessions.reference else { return false };
        let (reference_conn, state) = (reference.connect(), &self.clients[client]);
        let session = Session {
            prefix: match self.plan.redirects {
                true => format!("{{s{}}}", state.connection),
                false => format!("s{}:", state.connection),
            },
            reference_conn,
            baseline: self.baseline(state.machine),
            sent_ns: self.now_ns,
            pipelines_left: 2 + self.rng.below(PIPELINES_MAX),
            may_listen: self.rng.below(3) == 0,
            has_subscribed: false,
            has_tracked: false,
            has_logged_in: false,
            has_sent_readonly: false,
            has_used_single_leader: false,
            saw_stale_users: false,
            is_watching: false,
            expected: VecDeque::new(),
            received: Vec::new(),
        };
        let current = Some(Box::new(session));
        self.clients[client].role = Some(Role::Session { connections: connections + 1, current });
        true
    }

    /// The errors which say that a node could not run a command, each with whether this run can
    /// have its cause. EXECABORT may name one of them.
    fn possible_refusals(&self) -> [(&'static str, bool); 13] {
        let may_lose_leader = !self.has_only_hand_overs();
        // A node that is stopping forwards no more commands.
        let may_lack_leader = may_lose_leader || self.plan.only == Some(Trouble::Stop);
        [
            ("CLUSTERDOWN ", may_lack_leader),
            ("LOADING ", may_lack_leader),
            ("MASTERDOWN ", may_lack_leader),
            ("-UNBLOCKED ", may_lose_leader),
            ("READONLY ", may_lose_leader),
            ("lost the lead", may_lack_leader),
            ("-MOVED ", self.plan.redirects),
            ("-TRYAGAIN ", self.plan.spreads || self.plan.splits),
            ("MISCONF ", self.may_have_lacked_space()),
            ("OOM ", self.plan.features.has(Feature::Eviction)),
            ("cluster support disabled", self.plan.grows),
            ("leaders are spread", self.plan.spreads),
            // Other clients of this address send wrong passwords, which the lone server never sees.
            ("Too many logins", true),
        ]
    }

    fn on_session_bytes(&mut self, client: usize, bytes: &[u8]) -> Result<(), String> {
        let leader_changes = self.leader_changes(self.clients[client].machine);
        let has_all_faults = self.plan.only.is_none();
        let are_leases_in_doubt = self.now_ns < self.history.leases_hold_ns();
        let has_stale_users = self.has_stale_users(self.clients[client].machine);
        let refusals = self.possible_refusals();
        let Some(session) = self.session_of(client) else { return Ok(()) };
        session.saw_stale_users |= has_stale_users;
        session.received.extend_from_slice(bytes);
        for frame in take_frames(&mut session.received)? {
            let expected = session.expected.pop_front();
            let expected = expected.ok_or_else(|| format!("unasked: {:?}", frame.reply))?;
            if expected.frame.matches(&frame) {
                continue;
            }
            let is_denial = |it: &Frame| it.contains("WRONGPASS ") || it.contains("NOPERM ");
            // The leader checks a write with its own users.
            let has_written = script::is_write(&expected.line)
                && !matches!(&frame.reply, Reply::Error(_))
                && !frame.contains("QUEUED");
            let is_stale = is_denial(&frame) || is_denial(&expected.frame) && !has_written;
            let is_explained = refusals
                .iter()
                .any(|(text, has_cause)| *has_cause && frame.contains(text))
                || expected.line == "EXEC" && expected.was_watching && frame.reply == Reply::Null
                || has_all_faults
                    && session.has_sent_readonly
                    && session.baseline.leader_changes != leader_changes
                || session.saw_stale_users && is_stale
                || are_leases_in_doubt;
            if !is_explained {
                let [got, right] = [&frame, &expected.frame].map(|it| it.bytes.escape_ascii());
                let line = expected.line;
                return Err(format!(
                    "client {client} gets {got} for {line}, and {right} from a lone server"
                ));
            }
            let target = match &frame.reply {
                Reply::Error(text) => redirect_target(text),
                _ => None,
            };
            self.disconnect_client(client, target);
            return Ok(());
        }
        if session.expected.is_empty() {
            Feature::Sessions.mark_active_if(session.pipelines_left == 0);
            let think_ns = self.rng.below(THINK_NS_MAX);
            self.after(think_ns, Event::Step { client });
        }
        Ok(())
    }
}

impl Session {
    /// Runs a command at the reference, and returns its bytes.
    fn predict(&mut self, reference: &mut Reference, line: &str) -> Result<Vec<u8>, String> {
        let command = script::with_prefix(line, &self.prefix);
        let frames = reference.run(self.reference_conn, &command)?;
        let was_watching = self.is_watching;
        let is_ok = frames.front().is_some_and(|it| it.bytes == b"+OK\r\n");
        let is_outside_multi = frames.front().is_some_and(|it| it.contains("without MULTI"));
        self.is_watching = match line.split(' ').next().unwrap_or_default() {
            "WATCH" => was_watching || is_ok,
            "UNWATCH" | "DISCARD" => was_watching && !is_ok,
            "EXEC" => was_watching && is_outside_multi,
            "RESET" => false,
            _ => was_watching,
        };
        self.has_subscribed |= line.contains("SUBSCRIBE");
        self.has_tracked |= line.contains("TRACKING ON");
        self.has_logged_in |= line.contains("AUTH @");
        self.has_sent_readonly |= line == "READONLY";
        let expected = |frame| Expected { line: line.into(), frame, was_watching };
        self.expected.extend(frames.into_iter().map(expected));
        Ok(script::encode_line(&command))
    }
}
