//! Brings each node's configured users to the leader of shard 0, which applies their edits (ADR
//! 114). Runs on the coordinator (core 0).

use base::acl::lines::{UserLines, forget_nodes};
use base::acl::record::Record;
use base::config::shared::password::PASSWORD_RECORD;
use engine::error::{CommandError, CommandResult};
use engine::keyspace::Shard;
use engine::system::{SYSTEM_SHARD, Section};
use replication::version::Version;

use super::Replication;
use super::settings::{Message, REPORT_INTERVAL_NS};
use crate::context::Context;
use crate::store::Store;

/// The lines may be long, so they are repeated less often than a report.
const RESEND_INTERVAL_NS: u64 = 10 * REPORT_INTERVAL_NS;

impl Replication {
    pub(crate) fn drive_user_lines(&mut self, context: &mut Context, store: &mut Store) {
        let received = std::mem::take(&mut self.settings.user_lines);
        if context.auth.unconfirmed_lines.is_some()
            && self.has_current_users(context)
            && let Some(lines) = context.auth.unconfirmed_lines.take()
            && !lines.are_recorded(&context.system.released)
        {
            context.auth.unrecorded_lines.get_or_insert(lines);
        }
        let records = &context.system.released;
        // Until there is a user or a password, no later line can be in conflict with one.
        let has_logins = !records.table(Section::Users).is_empty()
            || records.get(Section::Settings, PASSWORD_RECORD).is_some();
        let own = context.auth.unrecorded_lines.as_ref().filter(|it| has_logins || !it.is_empty());
        if own.is_none() && received.is_empty() || context.pause.is_read_only() {
            return;
        }
        let now_ns = context.now.mono_ns;
        self.system.wake_by(now_ns + REPORT_INTERVAL_NS);
        let leader = self.leadership.leader(context).filter(|_| self.replicas.is_grouped());
        if let Some(leader) = leader.filter(|leader| leader.0 != context.node.node) {
            if let Some(lines) = own.cloned()
                && self.links.applied_by(leader).is_some_and(|it| it.most >= Version::REVOCATIONS)
                && self.has_current_users(context)
                && now_ns >= self.settings.next_user_lines_ns
            {
                self.settings.next_user_lines_ns = now_ns + RESEND_INTERVAL_NS;
                let message = Message::UserLines(lines);
                self.settings.send_settings(&mut self.links, context, leader, message);
            }
            return;
        }
        let may_edit = self.may_edit_system(context, store)
            && self.membership.log_shortage(store).is_none()
            && (!self.replicas.is_grouped() || self.replicas.is_executing(SYSTEM_SHARD));
        let Some(shard) = store.shards.get_mut(SYSTEM_SHARD.into()) else {
            self.settings.user_lines = received;
            return store.custody.recall(SYSTEM_SHARD);
        };
        if !may_edit {
            return;
        }
        let revision = shard.system.records().revision();
        let mut all = own.into_iter().chain(received.values());
        if let Err(CommandError(error)) =
            all.try_for_each(|it| self.store_lines(context, shard, it))
        {
            tracing::warn!("configured users apply only to their node: {}", error.escape_ascii());
            context.auth.unrecorded_lines = None;
        }
        if shard.system.records().revision() != revision {
            store.touch_changed(context, &[SYSTEM_SHARD]);
        }
    }

    fn store_lines(
        &self,
        context: &Context,
        shard: &mut Shard,
        lines: &UserLines,
    ) -> CommandResult {
        let records = shard.system.records().clone();
        if lines.are_recorded(&records) {
            return Ok(());
        }
        let edits = lines.user_edits(&context.auth.users, &records);
        // An older node would take such a user for disabled. The lines are offered again.
        if context.lacks_version(Version::USER_LIMITS) && edits.iter().any(Record::has_limits) {
            return Ok(());
        }
        shard.edit_system(&context.settings, Section::Users, edits.clone())?;
        for (name, _) in &edits {
            let user = String::from_utf8_lossy(name);
            match lines.has_user(&user) {
                true => tracing::info!(node = lines.node(), %user, "applied a configured user"),
                false => tracing::warn!(
                    node = lines.node(),
                    %user,
                    "deleted a user, because its line was removed from the configuration"
                ),
            }
        }

        let is_member = |node| {
            node == context.node.node || self.roster().nodes.iter().any(|it| it.node.0 == node)
        };
        let edits = [forget_nodes(&records, is_member), lines.digest_edits(&records)].concat();
        shard.edit_system(&context.settings, Section::Settings, edits)
    }
}
