//! Clients that mix session commands with data commands, at any node and through all faults. Their
//! replies must equal those of a lone server, byte for byte.
//!
//! A reply may differ, and a node may close a connection, only for a documented cause. The client
//! then starts over with a new connection, new keys and new users.
//!
//! - `script`: the commands. `reference`: the lone server. `messages`: subscribers miss nothing.

mod messages;
mod reference;
pub(super) mod script;
#[cfg(test)]
mod tests;

use std::collections::VecDeque;

use base::machine::io::ConnId;

use self::messages::{Deliveries, Publisher, Subscriber};
use self::reference::{Frame, Reference, take_frames};
use super::client::Client;
use super::disconnects::Unanswered;
use super::operator_commands::OperatorClient;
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
const BEHIND: &[u8] = b"may be behind what this connection has seen";
const AUDIT_NS_MAX: u64 = 60_000_000_000;

#[derive(Default)]
pub(super) struct Sessions {
    reference: Option<Reference>,
    deliveries: Deliveries,
    /// A session has compared all its data with those of the reference.
    is_audited: bool,
    /// The sessions go on until then, although the other clients have ended.
    awaits_audit: bool,
}

/// What a client of this module, of `shared_clients` or of `operator_commands` does.
pub(super) enum Role {
    Session { connections: u64, current: Option<Box<Session>> },
    Publisher(Publisher),
    Subscriber(Subscriber),
    Shared(Box<SharedRole>),
    Operator(OperatorClient),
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
    /// Whether READONLY may be in force after all commands that were sent.
    is_readonly: bool,
    /// It may have been in force at some point of the current pipeline.
    was_readonly: bool,
    /// The current pipeline has a command that is not one of data or of transactions.
    is_irregular: bool,
    /// Its node has refused a read, because it may be behind what the session has seen.
    is_told_to_leave: bool,
    /// [`World::has_stale_users`] was true since the current pipeline was sent.
    saw_stale_users: bool,
    /// Whether the reference has watched keys, after all commands that were sent.
    is_watching: bool,
    /// When the last pipeline was sent, and the one before it.
    sent_ns: u64,
    previous_sent_ns: u64,
    expected: VecDeque<Expected>,
    received: Vec<u8>,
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
            Role::Operator(operator) => *operator = OperatorClient::default(),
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
            Some(Role::Session { .. }) if self.sessions.awaits_audit => {
                return self.session_step(client);
            }
            Some(Role::Operator(_)) => self.operator_client_step(client),
            _ if self.left == 0 => {}
            Some(Role::Session { .. }) => return self.session_step(client),
            Some(Role::Publisher(_)) => self.publisher_step(client),
            Some(Role::Subscriber(_)) => self.subscriber_step(client),
            None => {}
        }
        Ok(())
    }

    /// Frequent faults may end every session early. So one must reach its audit without faults.
    pub(super) fn audit_sessions(&mut self) -> Result<(), String> {
        if self.sessions.reference.is_none() || self.sessions.is_audited {
            return Ok(());
        }
        self.sessions.awaits_audit = true;
        self.wake_clients();
        self.run_until(AUDIT_NS_MAX, "the audit of a session", |world| world.sessions.is_audited)?;
        self.sessions.awaits_audit = false;
        Ok(())
    }

    pub(super) fn on_role_bytes(&mut self, client: usize, bytes: &[u8]) -> Result<(), String> {
        self.history.note(self.now_ns, || format!("client {client}: {}", bytes.escape_ascii()));
        self.clients[client].heard_ns = self.now_ns;
        match self.clients[client].role {
            Some(Role::Session { .. }) => self.on_session_bytes(client, bytes),
            Some(Role::Publisher(_)) => self.on_publisher_bytes(client, bytes),
            Some(Role::Shared(_)) => self.on_shared_bytes(client, bytes),
            Some(Role::Operator(_)) => self.on_operator_bytes(client, bytes),
            _ => self.on_sequence_bytes(client, bytes),
        }
    }

    /// Call this when a node sends bytes. It may close the connection before they arrive.
    pub(super) fn note_farewell(&mut self, wire: u64, bytes: &[u8]) {
        if let Some(End::Client(client)) = self.wires.get_mut(wire).map(|it| it.ends[0])
            && let Some(session) = self.session_of(client).filter(|it| it.was_readonly)
        {
            session.is_told_to_leave |= bytes.windows(BEHIND.len()).any(|part| part == BEHIND);
        }
    }

    pub(super) fn may_close_session(
        &self,
        client: usize,
        session: &Session,
        has_late_users: bool,
    ) -> bool {
        let (machine, baseline) = (self.clients[client].machine, self.clients[client].baseline);
        let changes = &self.machines[machine].changes;
        let has_line = |test: fn(&str) -> bool| session.expected.iter().any(|it| test(&it.line));
        let watches = session.is_watching || session.expected.iter().any(|it| it.was_watching);
        // The switch disconnects a client that has state at the leader, or may have read from it.
        let is_switching = changes.switched_ns >= session.previous_sent_ns
            && (watches || session.has_tracked || session.was_readonly);
        // Nobody would invalidate the keys of a shard that another node leads now.
        let loses_keys = session.has_tracked
            && self.sees_spread_leaders(machine)
            && changes.lost_lead_ns >= baseline.connected_ns;
        let commands = Unanswered {
            since_ns: session.sent_ns,
            may_write: has_line(script::may_write),
            may_publish: has_line(|line| line.starts_with("EVAL ") || line == "EXEC"),
            has_unlogged: has_line(|line| line.starts_with("ACL ") || line == "EXEC"),
            is_irregular: session.is_irregular || session.has_subscribed || session.has_tracked,
        };
        has_late_users && session.has_logged_in
            || session.has_subscribed && self.may_lose_subscriber(client)
            || session.is_told_to_leave && !self.has_only_hand_overs()
            || is_switching
            || loses_keys
            || !session.expected.is_empty() && self.is_in_doubt(client, commands)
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
        let has_limits = self.plan.features.has(Feature::UserLimits);
        let may_limit = has_limits && !self.plan.upgrades && client.is_multiple_of(2);
        let has_stale_users = self.has_stale_users(self.clients[client].machine);
        let Client { wire: Some(wire), role: Some(Role::Session { current, .. }), .. } =
            &mut self.clients[client]
        else {
            return Ok(());
        };
        let (Some(session), Some(reference)) = (current, &mut self.sessions.reference) else {
            return Ok(());
        };
        session.previous_sent_ns = std::mem::replace(&mut session.sent_ns, self.now_ns);
        session.saw_stale_users = has_stale_users;
        session.was_readonly = session.is_readonly;
        session.is_irregular = pipeline.split("; ").any(script::is_irregular);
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
        let is_spent = connections >= CONNECTIONS_MAX && !self.sessions.awaits_audit;
        if is_spent || !self.connect_client(client) {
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
            sent_ns: self.now_ns,
            previous_sent_ns: self.now_ns,
            pipelines_left: 2 + self.rng.below(PIPELINES_MAX),
            may_listen: self.rng.below(3) == 0,
            has_subscribed: false,
            has_tracked: false,
            has_logged_in: false,
            is_readonly: false,
            was_readonly: false,
            is_irregular: false,
            is_told_to_leave: false,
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
        let Client { machine, baseline, .. } = self.clients[client];
        let has_lost_order = self.leader_changes(machine) != baseline.leader_changes;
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
                || has_all_faults && session.was_readonly && has_lost_order
                || session.saw_stale_users && is_stale
                || are_leases_in_doubt && !has_written;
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
            if frame.contains("OOM ") {
                self.raise_limit();
            }
            self.disconnect_client(client, target);
            return Ok(());
        }
        if session.expected.is_empty() {
            self.sessions.is_audited |= session.pipelines_left == 0;
            Feature::Sessions.mark_active_if(self.sessions.is_audited);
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
        let has_reset = frames.front().is_some_and(|it| it.bytes == b"+RESET\r\n");
        let ends_readonly = has_reset || line == "READWRITE" && is_ok;
        self.is_readonly = line == "READONLY" || self.is_readonly && !ends_readonly;
        self.was_readonly |= self.is_readonly;
        let expected = |frame| Expected { line: line.into(), frame, was_watching };
        self.expected.extend(frames.into_iter().map(expected));
        Ok(script::encode_line(&command))
    }
}
