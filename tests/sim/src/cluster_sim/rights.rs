//! Checks that permission changes reach every node. An operator creates and revokes numbered
//! grants, each an ACL user and a function library. Probing clients try to use them.
//!
//! A grant never works once its revocation is acknowledged, and always works while in force. This
//! holds at partitioned nodes too, either by `replica-serve-stale-data no` or without READONLY.
//! Every third user logs in by a short-lived JWT, and no command of it runs after the token
//! expires.

use harness::client::encode;
use harness::issuer::SigningKey;

use super::client::Client;
use super::feature_probes::FeatureProbe;
use super::probes::Probe;
use super::world::{Event, World};
use crate::sim::client::{Reply, parse};

const PROBES: usize = 3;
const THINK_NS_MAX: u64 = 120_000_000;
const TIMEOUT_NS: u64 = 3_000_000_000;
const TOKEN_MS: u64 = 120;
/// A token has expired by then on the slowest clock.
const TOKEN_EXPIRED_NS: u64 = TOKEN_MS * 1_250_000;

#[derive(Default)]
pub struct Rights {
    last_grant: u64,
    /// The acknowledged grant, and whether its revocation was sent.
    granted: Option<(u64, bool)>,
    /// Acknowledged revocations.
    revoked: Vec<u64>,
}

/// A client that acts as the operator or as a probe.
#[derive(Default)]
pub struct Actor {
    is_operator: bool,
    /// If set, the actor runs this probe instead of checking grants.
    probe: Option<Probe>,
    pub(super) feature_probe: Option<FeatureProbe>,
    /// The grant whose user is logged in on this connection.
    user: Option<u64>,
    /// The time at which its token was made.
    token_ns: Option<u64>,
    step: Option<Step>,
    received: Vec<u8>,
}

/// Commands in flight.
struct Step {
    grant: u64,
    was_revoked: bool,
    reads_replica: bool,
    sent_ns: u64,
    reply_count: usize,
    replies: Vec<Reply>,
}

impl Actor {
    pub(crate) fn on_disconnect(&mut self) {
        let Actor { is_operator, probe, feature_probe, .. } = *self;
        *self = Actor { is_operator, probe, feature_probe, ..Actor::default() };
    }

    pub(super) fn with_feature_probe(probe: FeatureProbe) -> Actor {
        Actor { feature_probe: Some(probe), ..Actor::default() }
    }
}

impl World {
    pub(crate) fn add_actors(&mut self) {
        for number in 0..=PROBES {
            let mut client = Client::listener();
            client.actor = Some(Actor { is_operator: number == 0, ..Actor::default() });
            self.clients.push(client);
        }
    }

    pub(crate) fn add_probes(&mut self, probes: impl IntoIterator<Item = Probe>) {
        for probe in probes {
            let mut client = Client::listener();
            client.actor = Some(Actor { probe: Some(probe), ..Actor::default() });
            self.clients.push(client);
        }
    }

    pub(crate) fn actor_step(&mut self, client: usize) {
        let Some(Actor { is_operator, probe, feature_probe, user, ref step, .. }) =
            self.clients[client].actor
        else {
            return;
        };
        if step.as_ref().is_some_and(|step| self.now_ns >= step.sent_ns + TIMEOUT_NS) {
            return self.drop_client(client);
        }
        let is_due = match feature_probe {
            Some(FeatureProbe::SetsLimit) => self.has_wrong_limit(),
            _ => self.left > 0,
        };
        if step.is_some() || !is_due || !self.connect_client(client) {
            return;
        }
        let (grant, lines) = match (probe, feature_probe) {
            (Some(probe), _) => {
                self.probe_commands(probe, self.clients[client].connection, user.is_none())
            }
            (_, Some(probe)) => self.feature_probe_commands(probe),
            _ if is_operator => self.next_change(),
            _ => self.next_probe(client, user),
        };
        self.history.note(self.now_ns, || format!("actor {client}: {:.400}", format!("{lines:?}")));
        let Client { wire: Some(wire), actor: Some(actor), .. } = &mut self.clients[client] else {
            return;
        };
        let (was_revoked, reply_count) = (self.rights.revoked.contains(&grant), lines.len());
        actor.step = Some(Step {
            grant,
            was_revoked,
            reads_replica: lines.first().is_some_and(|line| line == "READONLY"),
            sent_ns: self.now_ns,
            reply_count,
            replies: Vec::new(),
        });
        let bytes = lines.iter().flat_map(|line| encode(&line.split(' ').collect::<Vec<_>>()));
        let wire = *wire;
        self.send_bytes(wire, 0, bytes.collect(), 0);
        if is_operator {
            self.after(TIMEOUT_NS, Event::Step { client });
        }
    }

    /// A grant in doubt is never used. A revocation in doubt is repeated.
    fn next_change(&mut self) -> (u64, Vec<String>) {
        self.rights.last_grant += u64::from(self.rights.granted.is_none());
        let n = self.rights.last_grant;
        let mut lines = match &mut self.rights.granted {
            None => vec![
                format!(
                    "ACL SETUSER u{n} on {} ~* +@all",
                    if has_token(n) { "login=jwt:idp" } else { ">p" }
                ),
                format!(
                    "FUNCTION LOAD #!lua\tname=l{n}\nredis.register_function{{function_name='f{n}',\
                     flags={{'no-writes'}},callback=function()return(redis.call('GET','none'))end}}"
                ),
            ],
            Some((_, is_revoking)) => {
                *is_revoking = true;
                let user = match self.rng.below(3) {
                    0 => format!("ACL SETUSER u{n} -get"),
                    1 => format!("ACL SETUSER u{n} resetkeys"),
                    _ => format!("ACL DELUSER u{n}"),
                };
                vec![user, format!("FUNCTION DELETE l{n}")]
            }
        };
        lines.rotate_left(self.rng.below(2) as usize);
        // The script makes a job, which is undone if it lacks the shard.
        let others = ["SET audit 1", "EVAL return(redis.call('SET','audit',2)) 0"];
        if let Some(other) = others.get(self.rng.below(4) as usize) {
            lines.insert(0, "MULTI".into());
            lines.extend([other, "EXEC"].map(String::from));
        }
        (n, lines)
    }

    /// The last command reads a key that is absent.
    fn next_probe(&mut self, client: usize, user: Option<u64>) -> (u64, Vec<String>) {
        let candidates = [self.rights.granted.map(|(n, _)| n), self.rights.revoked.last().copied()];
        let n = user.or(candidates[self.rng.below(2) as usize]).unwrap_or(0);
        let reads_replica = self.rng.below(2) == 0 && !self.plan.probes_leaders_only();
        let mut lines = vec![if reads_replica { "READONLY" } else { "READWRITE" }.to_owned()];
        if client.is_multiple_of(PROBES) {
            lines.push(format!("FCALL_RO f{n} 0"));
        } else {
            lines.extend(user.is_none().then(|| format!("AUTH u{n} {}", self.password(client, n))));
            lines.push("GET none".into());
        }
        (n, lines)
    }

    /// A token is made by the clock of the client's node.
    fn password(&mut self, client: usize, n: u64) -> String {
        let Client { machine, actor: Some(actor), .. } = &mut self.clients[client] else {
            return String::new();
        };
        if !has_token(n) {
            return "p".into();
        }
        actor.token_ns = Some(self.now_ns);
        let until_ms = self.machines[*machine].wall_ms(self.now_ns) + TOKEN_MS as i64;
        SigningKey::new(1).token_until(&format!("u{n}"), until_ms)
    }

    pub(crate) fn on_actor_bytes(&mut self, client: usize, bytes: &[u8]) -> Result<(), String> {
        self.history.note(self.now_ns, || format!("actor {client}: {}", bytes.escape_ascii()));
        let Some(actor) = &mut self.clients[client].actor else { return Ok(()) };
        actor.received.extend_from_slice(bytes);
        while let Some((reply, len)) = parse(&actor.received)? {
            actor.received.drain(..len);
            actor.step.as_mut().ok_or_else(|| format!("unasked: {reply:?}"))?.replies.push(reply);
        }
        let Some(step) = actor.step.take_if(|step| step.replies.len() >= step.reply_count) else {
            return Ok(());
        };
        let (error, n) = (first_error(&step.replies), step.grant);
        if let Some(probe) = actor.feature_probe {
            return self.on_feature_probe_replies(client, probe, n, &step.replies);
        }
        if let (Some(probe), Some(last)) = (actor.probe, step.replies.last()) {
            actor.user = Some(n);
            let mut think_ns = self.rng.below(probe.think_ns_max());
            if probe == Probe::ReadsChain {
                self.check_chain(n, step.sent_ns, &step.replies);
            }
            if matches!(probe, Probe::WritesChain | Probe::ReadsChain)
                && (self.probes.chains.is_busy || self.rng.below(2) == 0)
            {
                think_ns = 0;
            }
            match self.check_probe(probe, n, step.sent_ns, last)? {
                true => self.after(think_ns, Event::Step { client }),
                false => self.drop_client(client),
            }
            return Ok(());
        }
        if actor.is_operator && error.is_none() {
            match self.rights.granted.take() {
                Some(_) => self.rights.revoked.push(n),
                None => self.rights.granted = Some((n, false)),
            }
        } else if !actor.is_operator {
            actor.user = Some(n);
            self.outcome.revoked_tried += usize::from(step.was_revoked);
            // After a clock jump, the lease on the users may last too long.
            let is_certain = step.sent_ns >= self.history.leases_hold_ns();
            if step.was_revoked && error.is_none() && is_certain {
                return Err(format!("right {n} was taken away, and works for client {client}"));
            }
            let has_expired = actor.token_ns.is_some_and(|ns| step.sent_ns > ns + TOKEN_EXPIRED_NS);
            if has_expired && self.outcome.wall_leaps + self.outcome.leaps == 0 {
                return Err(format!("the token of client {client} has expired, and it is served"));
            }
            // A node without a lease still takes logins.
            let is_denied = |text: &str| text.starts_with("NOPERM") || text.contains("not found");
            // Only that lease stops a follower or a spread leader from using old functions.
            let may_be_outdated = (self.plan.spreads || step.reads_replica) && !is_certain;
            let is_granted = self.rights.granted == Some((n, false)) && !may_be_outdated;
            if is_granted && error.is_some_and(is_denied) {
                return Err(format!("right {n} was granted, and client {client} gets {error:?}"));
            }
        }
        let think_ns = self.rng.below(THINK_NS_MAX);
        match error {
            Some(_) => self.drop_client(client),
            None => self.after(think_ns, Event::Step { client }),
        }
        Ok(())
    }
}

fn has_token(grant: u64) -> bool {
    grant % 3 == 1
}

pub(super) fn first_error(replies: &[Reply]) -> Option<&str> {
    replies.iter().find_map(|reply| match reply {
        Reply::Error(text) if text != "ERR Library not found" => Some(text.as_str()),
        Reply::Array(parts) => first_error(parts),
        _ => None,
    })
}
