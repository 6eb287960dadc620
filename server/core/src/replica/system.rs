//! Followers' leases on their copies of the system keyspace: users, functions and settings (ADR
//! 42). Managed by the coordinator (core 0).
//!
//! A follower reports its revision. The leader answers with a lease, or with its own records: a
//! follower needs neither its disk nor shard 0's keys to know the users.
//!
//! Invariant: a revision is confirmed, so that its change may be acknowledged to the client, only
//! when every node with a valid lease has it.

use std::collections::BTreeMap;

use base::config::StaleReads;
use base::limits::{SYSTEM_LEASE_GRACE_NS, SYSTEM_LEASE_TIMEOUTS, SYSTEM_PIECE_BYTES};
use engine::command::call::{Run, ServerCommand};
use engine::command::spec::CommandSpec;
use engine::command::spec::flag::READONLY;
use engine::system::{Records, SYSTEM_SHARD};
use faults::Fault;
use replication::group::NodeId;
use replication::group::lease::lease_ns;
use replication::ids::{ShardId, Term};

use super::Replication;
use super::lead::Serving;
use super::settings_exchange::SettingsExchange;
use super::spread::Spread;
use crate::context::Context;
use crate::links::Links;
use crate::mesh::kinds::{SCRIPTS, SETTINGS, SYSTEM_CHUNK, SYSTEM_LEASE, SYSTEM_REPORT};
use crate::mesh::lead::LeaderEpoch;
use crate::mesh::system::Freshness;
use crate::metrics::counters::Counter;
use crate::replica::leadership::Mode;
use crate::store::Store;

pub(crate) const NO_LEASE: &str =
    "MASTERDOWN This node has no contact with a leader, so its users may be outdated";

#[derive(Default)]
pub struct SystemLeases {
    /// Before this time [`Replication::drive_system_leases`] has nothing to do.
    pub due_ns: u64,
    /// Committed records to adopt: received from the leader, or copied from shard 0 as it was lent
    /// to another core.
    pub offered: Option<Records>,
    /// Messages of this turn about cached scripts.
    script_messages: Vec<(NodeId, Vec<u8>)>,
    freshness: Freshness,
    /// How many nodes have been removed, and a time by which their leases have expired.
    removals: (u64, u64),

    // As a follower.
    /// The receiver and revision of the last report, and the time for the next.
    reported: Option<(NodeId, u64)>,
    next_report_ns: u64,
    /// A revision, and its records received so far.
    partial: (u64, Records),

    // As the leader.
    /// This leader's epoch and term, and when all leases granted by earlier leaders expire.
    inherited_leases: Option<((LeaderEpoch, Term), u64)>,
    /// The revision that is confirmed next. A lease needs it.
    target_revision: u64,
    granted: BTreeMap<NodeId, GrantedLease>,
    pending_reports: BTreeMap<NodeId, RevisionReport>,
}

struct GrantedLease {
    revision: u64,
    until_ns: u64,
}

struct RevisionReport {
    revision: u64,
    /// By the follower's clock.
    sent_ns: u64,
    partial_revision: u64,
    partial_count: u64,
}

fn reads_data(spec: &CommandSpec) -> bool {
    spec.needs_primary() || matches!(spec.run, Run::Server(ServerCommand::Exec))
}

/// Whether a command may show keys or values.
fn shows_data(spec: &CommandSpec) -> bool {
    use ServerCommand::{Exec, Search};
    spec.needs_primary() && (spec.has(READONLY) || spec.is_script())
        || matches!(spec.run, Run::Server(Exec | Search))
}

impl Replication {
    /// The error for a read that this node would answer with users that may have been revoked.
    pub(crate) fn unleased_read_error(
        &self,
        context: &Context,
        spec: &CommandSpec,
    ) -> Option<&'static str> {
        shows_data(spec).then(|| self.outdated_users_error(context))?
    }

    /// Why this node does not trust its users with data or secrets. The grace after a lease lets
    /// reads continue through a failover. A start has none (ADR 116).
    pub(crate) fn outdated_users_error(&self, context: &Context) -> Option<&'static str> {
        if context.config.stale_reads == StaleReads::Yes || !self.lacks_system_lease(context) {
            return None;
        }
        let Freshness { leased_until_ns, led_at_ns, .. } = context.system.currency;
        let now_ns = context.now.mono_ns;
        let grace_ns = SYSTEM_LEASE_GRACE_NS.max(2 * lease_duration_ns(context));
        match leased_until_ns.max(led_at_ns) {
            0 => Some("LOADING This node waits for a leader to confirm its users"),
            until_ns => {
                (now_ns.max(context.host.monotonic_ns()) >= until_ns + grace_ns).then_some(NO_LEASE)
            }
        }
    }

    /// Whether this follower's users may be older than a change that was answered.
    pub(crate) fn lacks_system_lease(&self, context: &Context) -> bool {
        // The thread may have been paused since this turn read the clock.
        context.now.mono_ns.max(context.host.monotonic_ns())
            >= context.system.currency.leased_until_ns
    }

    /// Whether to delay proxying new clients: they may have authenticated against outdated users,
    /// or need scripts that the leader lacks.
    pub(crate) fn delays_new_tunnels(&self, context: &Context) -> bool {
        context.system.currency.has_unsent_scripts || self.lacks_system_lease(context)
    }

    /// The error for a command that this follower may not answer itself without a lease.
    pub(crate) fn stale_data_error(
        &self,
        context: &Context,
        spec: &CommandSpec,
    ) -> Option<&'static str> {
        use ServerCommand::{Cluster, Info, Nodes, Role};
        let refusal = match () {
            () if context.config.stale_reads == StaleReads::No => {
                "MASTERDOWN Link with MASTER is down and replica-serve-stale-data is set to 'no'."
            }
            () if context.system.currency.is_behind || self.has_just_joined(context) => {
                "LOADING This node is loading its users"
            }
            () if self.awaits_founder_approval(context) && reads_data(spec) => {
                "LOADING This node has no data, and waits until the other nodes accept it"
            }
            () => return None,
        };
        let is_introspection = matches!(spec.run, Run::Server(Cluster | Info | Nodes | Role));
        (!is_introspection && self.lacks_system_lease(context)).then_some(refusal)
    }

    /// Whether the coordinator may change the system keyspace without a client's command.
    pub(crate) fn may_edit_system(&self, context: &Context, store: &Store) -> bool {
        self.may_expire_and_evict(context)
            && !self.leadership.has_lost_leadership()
            && !store.is_frozen(SYSTEM_SHARD)
    }

    /// Whether this node has joined and has no system records yet. It may then have keys before it
    /// knows the cluster's password.
    fn has_just_joined(&self, context: &Context) -> bool {
        let has_joined = context.config.cluster.iter().any(|it| !it.founders.contains(&it.node));
        has_joined && context.system.released.revision() == 0
    }

    /// A follower reports its revision; the leader grants leases and confirms revisions. All cores
    /// get `records` before these messages leave.
    pub(crate) fn drive_system_leases(
        &mut self,
        context: &Context,
        records: &Records,
    ) -> Freshness {
        self.system.due_ns = u64::MAX;
        let removed = self.roster().last_node.saturating_sub(self.roster().nodes.len() as u64);
        self.system.note_removals(removed, context.now.mono_ns, lease_duration_ns(context));
        if self.system.partial.0 <= records.revision() {
            self.system.partial = Default::default();
        }
        match self.leadership.serving() {
            _ if !self.replicas.is_grouped() => {
                self.system.freshness.confirmed = records.revision()
            }
            Serving::Everything => self.grant_and_confirm(context, records),
            Serving::AsReplica(Some(leader)) => {
                self.system.report_revision(&mut self.links, context, leader, records.revision())
            }
            Serving::AsReplica(None) | Serving::Waits => self.system.partial = Default::default(),
        }
        // An election in the first shard may outlast the leases, and should move no other leader.
        let is_long_expired =
            self.spread.time_without_lease_ns(context) > Some(lease_duration_ns(context));
        self.set_isolated(
            self.leadership.mode() == Mode::PerShard
                && is_long_expired
                && !context.is_node_busy(self.leadership.leader(context)),
        );
        Freshness { is_behind: self.system.partial.0 != 0, ..self.system.freshness }
    }

    fn grant_and_confirm(&mut self, context: &Context, records: &Records) {
        let term = self.replicas.get(SYSTEM_SHARD).map(|first| first.group.term());
        let epoch = (self.leadership.epoch(), term.unwrap_or(Term(0)));
        // The thread may have been paused since this turn read the clock. A lease runs from the
        // time of its report, and only a node that still leads may grant it.
        let now_ns = context.now.mono_ns;
        let is_stale = Fault::SystemLeaseByStaleClock.is_injected();
        let from_ns = if is_stale { now_ns } else { now_ns.max(context.host.monotonic_ns()) };
        let until_ns = from_ns + lease_duration_ns(context);
        let is_leader = is_stale || self.holds_lease(context, SYSTEM_SHARD);
        // This node may lose shard 0 and keep leading others, so it needs a lease too.
        let local_until_ns = now_ns + lease_ns(lease_duration_ns(context));
        let is_due = local_until_ns
            >= self.system.freshness.leased_until_ns + lease_duration_ns(context) / 8;
        if self.leadership.mode() == Mode::PerShard {
            self.system.due_ns = now_ns + lease_duration_ns(context) / 8;
            if is_leader && is_due {
                self.system.freshness.leased_until_ns = local_until_ns;
            }
        }
        let leases = &mut self.system;
        // Each change is a message to all cores, so the time advances in steps.
        let led_at_ns = &mut leases.freshness.led_at_ns;
        if is_leader && (*led_at_ns == 0 || now_ns >= *led_at_ns + SYSTEM_LEASE_GRACE_NS / 5) {
            *led_at_ns = now_ns;
        }
        if leases.inherited_leases.is_none_or(|(granted_in, _)| granted_in != epoch) {
            leases.inherited_leases = Some((epoch, until_ns));
            leases.target_revision = records.revision();
            leases.granted.clear();
        }
        for (node, report) in
            std::mem::take(&mut leases.pending_reports).into_iter().filter(|_| is_leader)
        {
            if report.revision >= self.system.target_revision {
                self.system
                    .granted
                    .insert(node, GrantedLease { revision: report.revision, until_ns });
                send_system(&mut self.links, node, SYSTEM_LEASE, &[report.sent_ns], &[]);
                continue;
            }
            let is_resumed = report.partial_revision == records.revision();
            let first = if is_resumed { report.partial_count } else { 0 };
            let mut chunk = Vec::new();
            records.write_from(first as usize, SYSTEM_PIECE_BYTES, &mut chunk);
            send_system(&mut self.links, node, SYSTEM_CHUNK, &[records.revision(), first], &chunk);
        }
        while self.system.freshness.confirmed < records.revision() {
            let peers = self.membership.other_nodes().map(|(node, _)| node);
            let expiry_ns = self.system.last_outdated_lease_ns(peers);
            let leases = &mut self.system;
            if now_ns < expiry_ns && !Fault::RevokedUnconfirmed.is_injected() {
                leases.due_ns = leases.due_ns.min(expiry_ns);
                return;
            }
            leases.freshness.confirmed =
                std::mem::replace(&mut leases.target_revision, records.revision());
        }
    }
}

impl Spread {
    /// With spread leaders: the time for which this node has had no lease, if it has none. Its own
    /// shards take no writes then, since a permission or function may have been revoked.
    #[inline]
    pub(crate) fn time_without_lease_ns(&self, context: &Context) -> Option<u64> {
        let since_ns = context.system.currency.leased_until_ns.max(context.started.mono_ns);
        self.lease_check_ns.checked_sub(since_ns)
    }
}

fn send_system(links: &mut Links, to: NodeId, kind: u8, numbers: &[u64], chunk: &[u8]) {
    let mut message: Vec<u8> = numbers.iter().flat_map(|number| number.to_le_bytes()).collect();
    message.extend(chunk.iter().chain([&kind]));
    links.send(to, ShardId(SYSTEM_SHARD), &message);
}

impl SystemLeases {
    #[cold]
    pub fn offer(&mut self, records: &Records) {
        if self.offered.as_ref().is_none_or(|other| other.revision() < records.revision()) {
            self.offered = Some(records.clone());
            self.due_ns = 0;
        }
    }

    fn on_chunk(&mut self, revision: u64, first_record: u64, chunk: &[u8]) {
        if first_record == 0 && revision > self.partial.0 {
            self.partial = (revision, Records::default());
        }
        // A report that was repeated is answered twice.
        if (revision, first_record) != (self.partial.0, self.partial.1.count() as u64) {
            return;
        }
        if self.partial.1.read(chunk).is_none() {
            self.partial = Default::default();
            return;
        }
        if self.partial.1.revision() == revision {
            let (_, complete) = std::mem::take(&mut self.partial);
            self.offer(&complete);
        }
        self.next_report_ns = 0;
    }

    pub(crate) fn is_due(&self, now_ns: u64) -> bool {
        now_ns >= self.due_ns
    }

    pub(crate) fn wake_by(&mut self, at_ns: u64) {
        self.due_ns = self.due_ns.min(at_ns);
    }

    /// Only the coordinator manages leases.
    pub(crate) fn disable(&mut self) {
        self.due_ns = u64::MAX;
    }

    pub(crate) fn take_offered(&mut self) -> Option<Records> {
        self.offered.take()
    }

    pub(crate) fn take_script_messages(&mut self) -> Vec<(NodeId, Vec<u8>)> {
        std::mem::take(&mut self.script_messages)
    }

    pub(super) fn on_system_message(
        &mut self,
        settings: &mut SettingsExchange,
        context: &mut Context,
        from: NodeId,
        kind: u8,
        body: &[u8],
    ) {
        let numbers = body.as_chunks::<8>().0;
        self.due_ns = 0;
        match (kind, numbers) {
            (SYSTEM_REPORT, &[a, b, c, d]) => {
                let [revision, sent_ns, partial_revision, partial_count] =
                    [a, b, c, d].map(u64::from_le_bytes);
                self.pending_reports.insert(
                    from,
                    RevisionReport { revision, sent_ns, partial_revision, partial_count },
                );
            }
            (SYSTEM_LEASE, &[sent_ns]) => {
                let sent_ns = u64::from_le_bytes(sent_ns).min(context.now.mono_ns);
                self.freshness.leased_until_ns = sent_ns + lease_ns(lease_duration_ns(context));
                self.next_report_ns = sent_ns + lease_duration_ns(context) / 4;
            }
            (SYSTEM_CHUNK, &[revision, first, ..]) => {
                self.on_chunk(u64::from_le_bytes(revision), u64::from_le_bytes(first), &body[16..])
            }
            (SETTINGS, _) => settings.on_settings_message(context, from, body),
            (SCRIPTS, _) if context.is_coordinator() => {
                self.script_messages.push((from, body.to_vec()))
            }
            _ => context.counters.add(Counter::UnknownPeerMessages, 1),
        }
    }

    fn report_revision(
        &mut self,
        links: &mut Links,
        context: &Context,
        leader: NodeId,
        revision: u64,
    ) {
        let now_ns = context.now.mono_ns;
        self.pending_reports.clear();
        if self.reported != Some((leader, revision)) || now_ns >= self.next_report_ns {
            self.reported = Some((leader, revision));
            self.next_report_ns = now_ns + lease_duration_ns(context) / 8;
            let numbers = [revision, now_ns, self.partial.0, self.partial.1.count() as u64];
            send_system(links, leader, SYSTEM_REPORT, &numbers, &[]);
        }
        self.due_ns = self.next_report_ns;
    }

    /// A leader grants nothing to a node that it has removed. The second duration allows for one
    /// that has applied the removal later than this node.
    fn note_removals(&mut self, count: u64, now_ns: u64, duration_ns: u64) {
        if count != self.removals.0 {
            self.removals = (count, now_ns + 2 * duration_ns);
        }
    }

    /// The end of the last lease whose holder may lack the wanted revision.
    fn last_outdated_lease_ns(&self, mut peers: impl Iterator<Item = NodeId>) -> u64 {
        let SystemLeases { inherited_leases, target_revision, granted, removals, .. } = self;
        let have_all_reported = peers.all(|node| granted.contains_key(&node));
        let unreported_until_ns = if have_all_reported { removals.1 } else { u64::MAX };
        let inherited = inherited_leases.map(|(_, until_ns)| until_ns.min(unreported_until_ns));
        let outdated = granted.values().filter(|holder| holder.revision < *target_revision);
        outdated.map(|holder| holder.until_ns).chain(inherited).max().unwrap_or(0)
    }
}

pub(super) fn lease_duration_ns(context: &Context) -> u64 {
    SYSTEM_LEASE_TIMEOUTS * context.config.election_timeout_ms * 1_000_000
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_leader_awaits_the_lease_of_a_recently_removed_node_only() {
        let mut leases = SystemLeases::default();
        leases.granted.insert(NodeId(2), GrantedLease { revision: 0, until_ns: u64::MAX });
        let mut wait_ns = |elected_ns: u64, removed| {
            leases.note_removals(removed, elected_ns, 10);
            leases.inherited_leases = Some(((LeaderEpoch(1), Term(1)), elected_ns + 10));
            leases.last_outdated_lease_ns([NodeId(2)].into_iter()).saturating_sub(elected_ns)
        };
        assert_eq!(
            [wait_ns(50, 0), wait_ns(100, 1), wait_ns(105, 1), wait_ns(200, 1)],
            [0, 10, 10, 0]
        );
    }
}
