//! Replicates cluster settings (ADR 60). Each node's coordinator core sends the leader of shard 0
//! reports (its local state) and orders (requested changes).
//!
//! Invariant: an order is answered only when every node has its result or has lost its lease.

use base::config::shared::{ClusterSettings, Electorate, Order, RECORD, Report};
use base::limits::TUNNEL_PRIMARY_NS_MAX;
use engine::error::CommandError;
use engine::system::{SYSTEM_SHARD, Section};
use replication::group::NodeId;
use replication::ids::ShardId;
use replication::version::Version;

use super::Replication;
use super::lead::Serving;
use super::settings_exchange::Request;
use super::settings_exchange::SettingsExchange;
use crate::context::Context;
use crate::links::Links;
use crate::mesh::kinds::SETTINGS;
use crate::mesh::question::Asker;
use crate::mesh::system::SettingsChange;
use crate::store::Store;

/// Interval for comparing this node's report with the stored one, and for resending an order.
pub const PERIOD_NS: u64 = 100_000_000;
/// Orders that wait at a node. Each takes a commit, so more would time out anyway.
const REQUESTS_MAX: usize = 4096;

const UNCONFIRMED: &str = "The cluster has not confirmed the change in time, and may still apply \
    it. It needs a leader. To change this node alone, name the setting in local-settings";
const USERS_CHANGED: &str =
    "Users changed while this node was cut off. Nothing was done; try again";

#[derive(serde::Serialize, serde::Deserialize)]
enum Message {
    Submit(Report, Order),
    Confirmed(u64),
}

impl Replication {
    /// Whether CONFIG SET applies cluster-wide.
    pub(crate) fn shares_settings(&self, context: &Context) -> bool {
        context.config.has_port_for_nodes()
            && (self.roster().version >= Version::SETTINGS
                || context.system.settings.cluster.is_complete())
    }

    pub(crate) fn order_settings(
        &mut self,
        context: &mut Context,
        change: SettingsChange,
        asker: Asker,
    ) {
        let users = context.system.released.table(Section::Users);
        let doubted_users = (!self.has_current_users(context)).then(|| users.clone());
        // Allow for an election and for the old leader's lease to expire.
        let wait_ns_max = TUNNEL_PRIMARY_NS_MAX + 4 * context.config.election_timeout_ns();
        let (id, deadline_ns) = (context.rng.next_u64() | 1, context.now.mono_ns + wait_ns_max);
        self.settings.requests.push_back(Request { asker, change, id, deadline_ns, doubted_users });
        self.settings.next_report_ns = 0;
        self.system.wake_by(0);
    }

    /// Sends the first order, or this node's report if the stored one is outdated.
    pub(crate) fn report_settings(&mut self, context: &mut Context, lacks_archive: bool) {
        if context.now.mono_ns < self.settings.next_report_ns {
            return;
        }
        let mut report = context.system.settings.report(&context.config, lacks_archive);
        report.name = self.own_name(context);
        self.settings.note_unmet(&report.unmet);
        let Some(leader) =
            self.leadership.leader(context).filter(|_| self.has_current_users(context))
        else {
            return;
        };
        self.settings.next_report_ns = context.now.mono_ns + PERIOD_NS;
        let stored = context.system.settings.cluster.nodes.get(&context.node.node);
        let mut order = Order::new();
        report.order = stored.map_or(0, |stored| stored.order);
        if let Some(first) = self.settings.requests.front_mut() {
            (report.order, order, first.doubted_users) =
                (first.id, first.change.order.clone(), None);
        } else if stored == Some(&report) {
            return;
        }
        self.settings.send_settings(
            &mut self.links,
            context,
            leader,
            Message::Submit(report, order),
        );
    }

    /// On the leader: updates the settings record, if this core holds shard 0.
    #[cold]
    pub(crate) fn store_settings(&mut self, context: &Context, store: &mut Store) {
        let Some(first) = self.replicas.get(SYSTEM_SHARD).filter(|first| first.executes()) else {
            self.settings.submissions.clear();
            self.settings.reconciled = None;
            return;
        };
        let members = first.group.members();
        let mut voters: Vec<u64> = members.voters.iter().map(|node| node.0).collect();
        voters.sort_by_key(|node| *node != context.node.node);
        let membership = Some((members.roster.nodes.len(), voters.clone()));
        if !self.settings.has_submissions() && membership == self.settings.reconciled
            || first.group.version() < Version::SETTINGS
            || !self.may_edit_system(context, store)
            || store.refuse_entries().is_some()
        {
            return;
        }
        let Some(held) = store.shards.get_mut(SYSTEM_SHARD.into()) else { return };
        let is_upgraded = context.config.cluster.iter().any(|it| it.founded < Version::SETTINGS);
        let (electorate, records) = (Electorate { voters, is_upgraded }, held.system.records());
        let record = records.get(Section::Settings, RECORD).map(|record| &record[..]);
        let mut shared = ClusterSettings::decode(record, context.public_id());
        let mut orders = Vec::new();
        for (node, (report, order)) in std::mem::take(&mut self.settings.submissions) {
            orders.extend((!order.is_empty()).then_some((node, report.order)));
            let password_changes = context.auth.users.password_changes(records);
            shared.submit((node.0, report), &order, &electorate, password_changes);
        }
        shared.retain_nodes(|node| members.roster.nodes.iter().any(|known| known.node.0 == node));
        shared.reconcile(&electorate);
        self.settings.reconciled = membership;
        let before = records.clone();
        let edit = (RECORD.into(), Some(shared.encode().into()));
        if let Err(CommandError(why)) =
            held.edit_system(&context.settings, Section::Settings, vec![edit])
        {
            return tracing::warn!("cannot store the cluster settings: {}", why.escape_ascii());
        }
        super::events::history::record_settings(context, held, &before, &shared);
        let revision = held.system.records().revision();
        for (node, id) in orders {
            if self.settings.unconfirmed.get(&node).is_none_or(|(before, _)| *before != id) {
                self.settings.unconfirmed.insert(node, (id, revision));
            }
        }
        store.touch_changed(context, &[SYSTEM_SHARD]);
    }

    /// On the leader: confirms the orders that have taken effect on all nodes.
    pub(crate) fn confirm_orders(&mut self, context: &mut Context) {
        let unconfirmed = std::mem::take(&mut self.settings.unconfirmed);
        let leads = self.leadership.serving() == Serving::Everything;
        for (node, (id, revision)) in unconfirmed.into_iter().filter(|_| leads) {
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
        self.leadership.serving() == Serving::Everything || !self.lacks_lease(context)
    }
}

impl SettingsExchange {
    /// The next order that has ended.
    pub(crate) fn take_settled_order(
        &mut self,
        context: &Context,
    ) -> Option<(Request, Result<(), &'static str>)> {
        if self.requests.len() > REQUESTS_MAX {
            let refusal = Err("Too many changes of settings wait for the cluster; try again");
            return Some((self.requests.pop_back()?, refusal));
        }
        let (first, system) = (self.requests.front()?, &context.system);
        let stored = system.settings.cluster.nodes.get(&context.node.node).map(|it| it.order);
        let users = system.released.table(Section::Users);
        let result = match () {
            () if self.confirmed == first.id && stored == Some(first.id) => Ok(()),
            () if first.doubted_users.as_ref().is_some_and(|it| it != users) => Err(USERS_CHANGED),
            () if context.now.mono_ns >= first.deadline_ns => Err(UNCONFIRMED),
            () => return None,
        };
        self.next_report_ns = 0;
        Some((self.requests.pop_front()?, result))
    }

    pub(super) fn on_settings_message(&mut self, context: &mut Context, from: NodeId, body: &[u8]) {
        match serde_json::from_slice(body) {
            Ok(Message::Submit(report, order)) => {
                self.submissions.insert(from, (report, order));
            }
            Ok(Message::Confirmed(id)) => self.confirmed = id,
            Err(_) => context.stats.group_messages_unknown += 1,
        }
    }

    fn send_settings(
        &mut self,
        links: &mut Links,
        context: &mut Context,
        to: NodeId,
        message: Message,
    ) {
        let mut bytes = serde_json::to_vec(&message).expect("its maps have texts as keys");
        if to.0 == context.node.node {
            return self.on_settings_message(context, to, &bytes);
        }
        bytes.push(SETTINGS);
        links.send(to, ShardId(SYSTEM_SHARD), &bytes);
    }
}
