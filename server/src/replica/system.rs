//! Followers' leases on their copies of the system keyspace (ADR 42). They live on the first core.
//!
//! A follower reports its revision. The leader answers with a lease, or with its own records: a
//! follower needs neither its disk nor the first shard's keys to know the users.
//!
//! Invariant: a revision is confirmed only when no node holds a lease without it.

use std::collections::BTreeMap;

use engine::command::call::{Run, ServerCommand};
use engine::command::spec::CommandSpec;
use engine::system::{Records, SYSTEM_SHARD};
use replication::fault::{Fault, is_planted};
use replication::group::NodeId;
use replication::group::lease::lease_ns;
use replication::ids::{ShardId, Term};
use replication::version::Version;

use super::Replication;
use super::lead::Serving;
use crate::context::Context;
use crate::limits::{SYSTEM_LEASE_TIMEOUTS, SYSTEM_PIECE_BYTES};
use crate::mesh::kinds::{SCRIPTS, SETTINGS, SYSTEM_LEASE, SYSTEM_PIECE, SYSTEM_REPORT};
use crate::mesh::lead::Period;
use crate::mesh::system::Currency;
use crate::store::Store;

#[derive(Default)]
pub struct SystemLeases {
    /// Before this time [`Replication::drive_leases`] has nothing to do.
    pub due_ns: u64,
    /// Released records of the leader, or of the first shard as it left for another core.
    pub offered: Option<Records>,
    /// Messages of this turn about cached scripts.
    pub scripts: Vec<(NodeId, Vec<u8>)>,
    currency: Currency,

    // As a follower.
    /// The receiver and revision of the last report, and the time for the next.
    reported: Option<(NodeId, u64)>,
    next_report_ns: u64,
    /// A revision, and its pieces so far.
    partial: (u64, Records),

    // As the leader.
    /// The period and term of this lead, and the end of all leases that earlier leaders gave.
    inherited: Option<((Period, Term), u64)>,
    /// The revision that is confirmed next. A lease needs it.
    wanted: u64,
    holders: BTreeMap<NodeId, Holder>,
    unanswered: BTreeMap<NodeId, Report>,
}

struct Holder {
    revision: u64,
    until_ns: u64,
}

struct Report {
    revision: u64,
    /// By the follower's clock.
    sent_ns: u64,
    partial_revision: u64,
    partial_count: u64,
}

fn reads_data(spec: &CommandSpec) -> bool {
    spec.needs_primary() || matches!(spec.run, Run::Server(ServerCommand::Exec))
}

impl Replication {
    /// Whether this follower's users may be older than a change that was answered.
    pub(crate) fn lacks_lease(&self, context: &Context) -> bool {
        // The turn may have stood still since it read the clock.
        context.now.mono_ns.max(context.host.monotonic_ns())
            >= context.system.currency.leased_until_ns
            && !self.leader(context).is_some_and(|leader| self.is_too_old(context, leader))
    }

    /// Its clients may have logged in by outdated users, or rely on scripts that the leader lacks.
    pub(crate) fn holds_new_tunnels(&self, context: &Context) -> bool {
        context.system.currency.owes_scripts || self.lacks_lease(context)
    }

    /// The error for a command that this follower may not answer itself without a lease.
    pub(crate) fn refuse_as_stale(
        &self,
        context: &Context,
        spec: &CommandSpec,
    ) -> Option<&'static str> {
        use ServerCommand::{Cluster, Info, Nodes, Role};
        let refusal = match () {
            () if !context.config.serves_stale_data => {
                "MASTERDOWN Link with MASTER is down and replica-serve-stale-data is set to 'no'."
            }
            () if context.system.currency.is_behind || self.has_just_joined(context) => {
                "LOADING This node is loading its users"
            }
            () if self.is_unaccepted(context) && reads_data(spec) => {
                "LOADING This node has no data, and waits until the other nodes accept it"
            }
            () => return None,
        };
        let tells_state = matches!(spec.run, Run::Server(Cluster | Info | Nodes | Role));
        (!tells_state && self.lacks_lease(context)).then_some(refusal)
    }

    /// Whether the first core may change the system keyspace without a client's command.
    pub(crate) fn may_edit_system(&self, context: &Context, store: &Store) -> bool {
        self.decides(context) && !self.has_left_lead() && !store.is_frozen(SYSTEM_SHARD)
    }

    /// With spread leaders: the time for which this node has had no lease, if it has none. Its own
    /// shards take no writes then, since a right or a function may have been revoked.
    #[inline]
    pub(crate) fn unleased_ns(&self, context: &Context) -> Option<u64> {
        let since_ns = context.system.currency.leased_until_ns.max(context.config.started.mono_ns);
        self.spread.checked_ns.checked_sub(since_ns)
    }

    /// Such a founder may have lost its directory, so its lack of keys means nothing.
    fn is_unaccepted(&self, context: &Context) -> bool {
        self.replicas.iter().next().is_some_and(|(_, it)| self.unmet_founder(context, it).is_some())
    }

    /// Such a node may have keys before it knows the cluster's password.
    fn has_just_joined(&self, context: &Context) -> bool {
        let has_joined = context.config.cluster.iter().any(|it| !it.founders.contains(&it.node));
        has_joined && context.system.released.revision() == 0 && self.shares_settings(context)
    }

    /// With a program that knows no leases, the cluster has no records.
    fn is_too_old(&self, context: &Context, node: NodeId) -> bool {
        let programs = [Some(context.config.applied), self.links.applied_by(node)];
        programs.into_iter().flatten().any(|applied| applied.most < Version::SYSTEM)
    }

    pub(super) fn on_system_message(
        &mut self,
        context: &mut Context,
        from: NodeId,
        kind: u8,
        body: &[u8],
    ) {
        let (own, numbers) = (&mut self.system, body.as_chunks::<8>().0);
        own.due_ns = 0;
        match (kind, numbers) {
            (SYSTEM_REPORT, &[a, b, c, d]) => {
                let [revision, sent_ns, partial_revision, partial_count] =
                    [a, b, c, d].map(u64::from_le_bytes);
                own.unanswered
                    .insert(from, Report { revision, sent_ns, partial_revision, partial_count });
            }
            (SYSTEM_LEASE, &[sent_ns]) => {
                let sent_ns = u64::from_le_bytes(sent_ns).min(context.now.mono_ns);
                own.currency.leased_until_ns = sent_ns + lease_ns(duration_ns(context));
                own.next_report_ns = sent_ns + duration_ns(context) / 4;
            }
            (SYSTEM_PIECE, &[revision, first, ..]) => {
                own.on_piece(u64::from_le_bytes(revision), u64::from_le_bytes(first), &body[16..])
            }
            (SETTINGS, _) => self.on_settings_message(context, from, body),
            (SCRIPTS, _) if context.is_coordinator() => own.scripts.push((from, body.to_vec())),
            _ => context.stats.group_messages_unknown += 1,
        }
    }

    /// Reports, grants and confirms. All cores get `records` before these messages leave.
    pub(crate) fn drive_leases(&mut self, context: &Context, records: &Records) -> Currency {
        self.system.due_ns = u64::MAX;
        if self.system.partial.0 <= records.revision() {
            self.system.partial = Default::default();
        }
        match self.replicas.serving {
            _ if !self.replicas.is_grouped() => self.system.currency.confirmed = records.revision(),
            Serving::Everything => self.grant_and_confirm(context, records),
            Serving::AsReplica(Some(leader)) => self.report(context, leader, records.revision()),
            Serving::AsReplica(None) | Serving::Waits => self.system.partial = Default::default(),
        }
        // An election in the first shard may outlast the leases, and should move no other lead.
        let is_long = self.unleased_ns(context) > Some(duration_ns(context));
        self.set_isolated(self.is_spread() && is_long);
        Currency { is_behind: self.system.partial.0 != 0, ..self.system.currency }
    }

    fn report(&mut self, context: &Context, leader: NodeId, revision: u64) {
        let (now_ns, is_too_old) = (context.now.mono_ns, self.is_too_old(context, leader));
        let own = &mut self.system;
        own.unanswered.clear();
        if own.reported != Some((leader, revision)) || now_ns >= own.next_report_ns {
            own.reported = Some((leader, revision));
            own.next_report_ns = now_ns + duration_ns(context) / 8;
            let numbers = [revision, now_ns, own.partial.0, own.partial.1.count() as u64];
            if !is_too_old {
                self.send_system(leader, SYSTEM_REPORT, &numbers, &[]);
            }
        }
        self.system.due_ns = self.system.next_report_ns;
    }

    fn grant_and_confirm(&mut self, context: &Context, records: &Records) {
        let term = self.replicas.get(SYSTEM_SHARD).map(|first| first.group.term());
        let period = (self.period(), term.unwrap_or(Term(0)));
        // The turn may have stood still since it read the clock. A report that came meanwhile gets
        // a lease from its own time, and only from a node that still leads.
        let now_ns = context.now.mono_ns;
        let until_ns = now_ns.max(context.host.monotonic_ns()) + duration_ns(context);
        let leads = match self.is_spread() {
            true => self.is_leased(SYSTEM_SHARD),
            false => !self.withholds_replies(context),
        };
        // Its other shards may outlast its lead of the first one, so it holds a lease itself.
        let own_ns = now_ns + lease_ns(duration_ns(context));
        let is_due = own_ns >= self.system.currency.leased_until_ns + duration_ns(context) / 8;
        if self.is_spread() {
            self.system.due_ns = now_ns + duration_ns(context) / 8;
            if leads && is_due {
                self.system.currency.leased_until_ns = own_ns;
            }
        }
        let own = &mut self.system;
        if own.inherited.is_none_or(|(of, _)| of != period) {
            (own.inherited, own.wanted) = (Some((period, until_ns)), records.revision());
            own.holders.clear();
        }
        for (node, report) in std::mem::take(&mut own.unanswered).into_iter().filter(|_| leads) {
            if report.revision >= self.system.wanted {
                self.system.holders.insert(node, Holder { revision: report.revision, until_ns });
                self.send_system(node, SYSTEM_LEASE, &[report.sent_ns], &[]);
                continue;
            }
            let goes_on = report.partial_revision == records.revision();
            let (first, mut piece) = (if goes_on { report.partial_count } else { 0 }, Vec::new());
            records.write_from(first as usize, SYSTEM_PIECE_BYTES, &mut piece);
            self.send_system(node, SYSTEM_PIECE, &[records.revision(), first], &piece);
        }
        while self.system.currency.confirmed < records.revision() {
            let (last_ns, own) = (self.last_outdated_lease_ns(), &mut self.system);
            if now_ns < last_ns && !is_planted(Fault::RevokedUnconfirmed) {
                own.due_ns = own.due_ns.min(last_ns);
                return;
            }
            own.currency.confirmed = std::mem::replace(&mut own.wanted, records.revision());
        }
    }

    /// The end of the last lease whose holder may lack the wanted revision.
    fn last_outdated_lease_ns(&self) -> u64 {
        let SystemLeases { inherited, wanted, holders, .. } = &self.system;
        let is_any_unheard = self.other_nodes().any(|(node, _)| !holders.contains_key(&node));
        let inherited = inherited.filter(|_| is_any_unheard).map(|(_, until_ns)| until_ns);
        let outdated = holders.values().filter(|holder| holder.revision < *wanted);
        outdated.map(|holder| holder.until_ns).chain(inherited).max().unwrap_or(0)
    }

    fn send_system(&mut self, to: NodeId, kind: u8, numbers: &[u64], piece: &[u8]) {
        let mut message: Vec<u8> = numbers.iter().flat_map(|number| number.to_le_bytes()).collect();
        message.extend(piece.iter().chain([&kind]));
        self.links.send(to, ShardId(SYSTEM_SHARD), &message);
    }
}

impl SystemLeases {
    #[cold]
    pub fn offer(&mut self, records: &Records) {
        if self.offered.as_ref().is_none_or(|other| other.revision() < records.revision()) {
            (self.offered, self.due_ns) = (Some(records.clone()), 0);
        }
    }

    fn on_piece(&mut self, revision: u64, first: u64, piece: &[u8]) {
        if first == 0 && revision > self.partial.0 {
            self.partial = (revision, Records::default());
        }
        // A report that was repeated is answered twice.
        if (revision, first) != (self.partial.0, self.partial.1.count() as u64) {
            return;
        }
        if self.partial.1.read(piece).is_none() {
            self.partial = Default::default();
            return;
        }
        if self.partial.1.revision() == revision {
            let (_, whole) = std::mem::take(&mut self.partial);
            self.offer(&whole);
        }
        self.next_report_ns = 0;
    }
}

fn duration_ns(context: &Context) -> u64 {
    SYSTEM_LEASE_TIMEOUTS * context.config.election_timeout_ms * 1_000_000
}
