//! Replicates cluster-wide settings (ADR 60). Each node's coordinator (core 0) sends the leader of
//! shard 0 a report of its local state, together with any change that a client has requested.
//!
//! Invariant: a request is answered only when every node has its result or has lost its lease.

use super::upgrade;
use archive::standby::role::Role;
use base::acl::lines::UserLines;
use base::config::settings::PASSWORD;
use base::config::shared::password::PASSWORD_RECORD;
use base::config::shared::{ClusterSettings, Electorate, Order, RECORD, Report};
use base::limits::TUNNEL_PRIMARY_NS_MAX;
use engine::error::CommandError;
use engine::keyspace::Shard;
use engine::system::{Edit, SYSTEM_SHARD, Section, databases};
use replication::group::NodeId;
use replication::ids::ShardId;
use replication::version::Version;

use super::Replication;
use super::lead::Serving;
use super::leadership::Mode;
use super::settings_exchange::{Basis, Kill, KillReport, Request, SettingsExchange};
use crate::context::Context;
use crate::links::Links;
use crate::mesh::kinds::SETTINGS;
use crate::mesh::routing::fan_out::{CoreRequest, Requester};
use crate::mesh::system::SettingsChange;
use crate::metrics::counters::Counter;
use crate::store::Store;

/// Interval for comparing this node's report with the stored one, and for resending a request.
pub(crate) const REPORT_INTERVAL_NS: u64 = 100_000_000;
/// Requests that wait at a node. Each takes a commit, so more would time out anyway.
const REQUESTS_MAX: usize = 4096;

const UNCONFIRMED_ERROR: &str = "The cluster has not confirmed the change in time, and may still \
    apply it. It needs a leader. To change this node alone, name the setting in local-settings";
const USERS_CHANGED_ERROR: &str =
    "Users changed while this node was cut off. Nothing was done; try again";

#[derive(serde::Serialize, serde::Deserialize)]
pub(super) enum Message {
    Submit(Report, Order),
    Confirmed(u64),
    /// The text of a password that CONFIG SET gives the cluster. It is never stored.
    Password(Vec<u8>),
    UserLines(UserLines),
    Kill(Kill),
    Killed(KillReport),
}

impl Replication {
    pub(crate) fn request_settings_change(
        &mut self,
        context: &mut Context,
        change: SettingsChange,
        requester: Requester,
    ) {
        let users = context.system.released.table(Section::Users);
        let unverified_users = (!self.has_current_users(context)).then(|| users.clone());
        // Allow for an election and for the old leader's lease to expire.
        let wait_ns_max = TUNNEL_PRIMARY_NS_MAX + 4 * context.config.election_timeout_ns();
        if let Some(password) = new_password(&change) {
            self.membership
                .send_to_all(&mut self.links, &encode(&Message::Password(password.into())));
        }
        let (id, deadline_ns) = (context.rng.next_u64() | 1, context.now.mono_ns + wait_ns_max);
        self.settings.requests.push_back(Request {
            requester,
            change,
            id,
            deadline_ns,
            unverified_users,
        });
        self.settings.next_report_ns = 0;
        self.system.wake_by(0);
    }

    /// Gives a newly connected peer the text of the cluster's password, and of those that this node
    /// is about to give the cluster.
    pub(crate) fn offer_password(&mut self, context: &Context, to: NodeId) {
        let current = context.system.settings.ordered_password(&context.config);
        let pending = self.settings.requests.iter().filter_map(|it| new_password(&it.change));
        for password in current.into_iter().chain(pending) {
            self.links.send(
                to,
                ShardId(SYSTEM_SHARD),
                &encode(&Message::Password(password.into())),
            );
        }
    }

    /// Sends the oldest request, or this node's report if the stored one is outdated.
    pub(crate) fn report_settings(&mut self, context: &mut Context, is_archive_missing: bool) {
        if context.now.mono_ns < self.settings.next_report_ns {
            return;
        }
        let mut report = context.system.settings.report(&context.config, is_archive_missing);
        report.name = self.local_node_name(context);
        report.note_memory(&context.config, context.node_memory_bytes.unwrap_or(0));
        self.settings.set_unmet(&report.unmet);
        let Some(leader) =
            self.leadership.leader(context).filter(|_| self.has_current_users(context))
        else {
            return;
        };
        self.settings.next_report_ns = context.now.mono_ns + REPORT_INTERVAL_NS;
        let stored = context.system.settings.cluster.nodes.get(&context.node.node);
        let mut changes = Order::new();
        report.order = stored.map_or(0, |stored| stored.order);
        if let Some(request) = self.settings.requests.front_mut() {
            report.order = request.id;
            changes = request.change.cluster.clone();
            request.unverified_users = None;
        } else if stored == Some(&report) {
            return;
        }
        self.settings.send_settings(
            &mut self.links,
            context,
            leader,
            Message::Submit(report, changes),
        );
    }

    /// On the leader: updates the settings record, if this core holds shard 0.
    #[cold]
    pub(crate) fn store_settings(&mut self, context: &Context, store: &mut Store) {
        let Some(system_replica) =
            self.replicas.get(SYSTEM_SHARD).filter(|system_replica| system_replica.is_executing())
        else {
            self.settings.submissions.clear();
            self.settings.reconciled = None;
            return;
        };
        let members = system_replica.group.members();
        let mut voters: Vec<u64> = members.voters.iter().map(|node| node.0).collect();
        voters.sort_by_key(|node| *node != context.node.node);
        let basis = Some(Basis {
            node_count: members.roster.nodes.len(),
            voters: voters.clone(),
            version: system_replica.group.version(),
            password: context.system.released.get(Section::Settings, PASSWORD_RECORD).cloned(),
            database_count: databases::count(&context.system.released),
        });
        if !self.settings.has_submissions() && basis == self.settings.reconciled
            || !self.may_edit_system(context, store)
            || store.log_full_error().is_some()
        {
            return;
        }
        let Some(shard) = store.shards.get_mut(SYSTEM_SHARD.into()) else { return };
        let is_upgraded = upgrade::had_only_local_settings(context);
        let (electorate, records) = (Electorate { voters, is_upgraded }, shard.system.records());
        let record = records.get(Section::Settings, RECORD).map(|record| &record[..]);
        let mut cluster_settings = ClusterSettings::decode(record, context.public_id());
        let mut request_ids = Vec::new();
        for (node, (report, changes)) in std::mem::take(&mut self.settings.submissions) {
            request_ids.extend((!changes.is_empty()).then_some((node, report.order)));
            let password_changes = context.auth.users.password_changes(records);
            cluster_settings.submit((node.0, report), &changes, &electorate, password_changes);
        }
        cluster_settings
            .retain_nodes(|node| members.roster.nodes.iter().any(|member| member.node.0 == node));
        cluster_settings.reconcile(&electorate);
        cluster_settings.standalone = None;
        if cluster_settings.is_complete() {
            cluster_settings.inherit_password(records);
        }
        self.settings.reconciled = basis;
        let previous = records.clone();
        let edits = settings_edits(context, shard, &cluster_settings);
        if let Err(CommandError(error)) =
            shard.edit_system(&context.settings, Section::Settings, edits)
        {
            return tracing::warn!(
                "cannot store the cluster settings: {}. The previous values stay in effect",
                error.escape_ascii()
            );
        }
        super::events::history::record_settings(context, shard, &previous, &cluster_settings);
        let revision = shard.system.records().revision();
        for (node, id) in request_ids {
            if self.settings.unconfirmed.get(&node).is_none_or(|(previous, _)| *previous != id) {
                self.settings.unconfirmed.insert(node, (id, revision));
            }
        }
        store.touch_changed(context, &[SYSTEM_SHARD]);
    }

    /// On the leader: confirms the changes that have taken effect on all nodes.
    pub(crate) fn confirm_settings_changes(&mut self, context: &mut Context) {
        let unconfirmed = std::mem::take(&mut self.settings.unconfirmed);
        let is_leader = self.leadership.serving() == Serving::Everything;
        for (node, (id, revision)) in unconfirmed.into_iter().filter(|_| is_leader) {
            match revision <= context.system.currency.confirmed {
                true => self.settings.send_settings(
                    &mut self.links,
                    context,
                    node,
                    Message::Confirmed(id),
                ),
                false => _ = self.settings.unconfirmed.insert(node, (id, revision)),
            }
        }
    }

    pub(crate) fn has_current_users(&self, context: &Context) -> bool {
        self.leadership.serving() == Serving::Everything || !self.lacks_system_lease(context)
    }

    /// Whether no newer role of the database can have been confirmed. With spread leaders, even the
    /// leader of shard 0 needs its lease, since it may lead other shards after its deposition.
    pub(crate) fn has_current_role(&self, context: &Context) -> bool {
        match self.leadership.mode() {
            Mode::PerShard => !self.lacks_system_lease(context),
            Mode::Standalone | Mode::Single => self.has_current_users(context),
        }
    }
}

impl SettingsExchange {
    /// The next request that was confirmed, was rejected or has timed out.
    pub(crate) fn take_finished_request(
        &mut self,
        context: &Context,
    ) -> Option<(Request, Result<(), &'static str>)> {
        if self.requests.len() > REQUESTS_MAX {
            let refusal = Err("Too many changes of settings wait for the cluster; try again");
            return Some((self.requests.pop_back()?, refusal));
        }
        let (request, system) = (self.requests.front()?, &context.system);
        let stored = system.settings.cluster.nodes.get(&context.node.node).map(|it| it.order);
        let users = system.released.table(Section::Users);
        let result = match () {
            () if self.last_confirmed_id == request.id && stored == Some(request.id) => Ok(()),
            () if request.unverified_users.as_ref().is_some_and(|it| it != users) => {
                Err(USERS_CHANGED_ERROR)
            }
            () if context.now.mono_ns >= request.deadline_ns => Err(UNCONFIRMED_ERROR),
            () => return None,
        };
        self.next_report_ns = 0;
        Some((self.requests.pop_front()?, result))
    }

    pub(super) fn on_settings_message(&mut self, context: &mut Context, from: NodeId, body: &[u8]) {
        match serde_json::from_slice(body) {
            Ok(Message::Submit(report, changes)) => {
                self.submissions.insert(from, (report, changes));
            }
            Ok(Message::UserLines(lines)) => _ = self.user_lines.insert(from, lines),
            Ok(Message::Kill(kill)) => self.kills.push((from, kill)),
            Ok(Message::Killed(report)) => self.kill_reports.push((from, report)),
            Ok(Message::Confirmed(id)) => self.last_confirmed_id = id,
            Ok(Message::Password(password)) => {
                context.offer_password(&password);
                context.broadcast_to_cores(&CoreRequest::OfferedPassword(password));
            }
            Err(_) => context.counters.add(Counter::UnknownPeerMessages, 1),
        }
    }

    pub(super) fn send_settings(
        &mut self,
        links: &mut Links,
        context: &mut Context,
        to: NodeId,
        message: Message,
    ) {
        let bytes = encode(&message);
        if to.0 == context.node.node {
            return self.on_settings_message(context, to, &bytes[..bytes.len() - 1]);
        }
        links.send(to, ShardId(SYSTEM_SHARD), &bytes);
    }
}

/// The records that store these settings in shard 0.
pub(crate) fn settings_edits(
    context: &Context,
    shard: &Shard,
    settings: &ClusterSettings,
) -> Vec<Edit> {
    let records = shard.system.records();
    let mut edits = vec![(RECORD.into(), Some(settings.encode().into()))];
    let role = Role::of(records);
    if role.as_ref().unwrap_or(&context.system.role).standby().is_none()
        && shard.cluster_version >= Version::REVOCATIONS.0
    {
        edits.extend(settings.password_edit(records));
    }
    if shard.cluster_version >= Version::DATABASES.0 {
        let wanted = settings
            .wanted_databases()
            .max(context.config.databases)
            .max(context.config.database_count);
        edits.extend(databases::raise(records, wanted));
    }
    edits
}

/// The password that a change gives the cluster.
fn new_password(change: &SettingsChange) -> Option<&[u8]> {
    let (_, password) = change.local.iter().find(|(name, _)| name == PASSWORD)?;
    (change.cluster.contains_key(PASSWORD) && !password.is_empty()).then_some(password)
}

fn encode(message: &Message) -> Vec<u8> {
    let mut bytes = serde_json::to_vec(message).expect("its maps have texts as keys");
    bytes.push(SETTINGS);
    bytes
}
