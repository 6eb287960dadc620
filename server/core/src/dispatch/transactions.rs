//! EXEC: checks that the whole transaction can run, then executes its queued commands. This core
//! holds all the shards that they need.

use std::borrow::Cow;

use base::limits::DEFERRED_ENDS_MAX;
use engine::args::{Args, OwnedArgs};
use engine::command::call::{Run, ServerCommand, reply_too_long};
use engine::command::spec::CommandSpec;
use engine::command::table::find_command;
use engine::error::CommandError;
use engine::limits::{REPLY_BYTES_MAX, UNCHECKED_BYTES_MAX};
use engine::reply::Reply;
use faults::Fault;

use super::caller::{Caller, Outcome, Recipient};
use super::completion::HeldReply;
use crate::admin::permissions::{CheckSite, check_permissions};
use crate::admin::transaction::{DISCARDED_BECAUSE, check_and_clear_watches, unwatch_keys};
use crate::connection::replies::kept::Trace;
use crate::connection::{Connection, CostClass};
use crate::core::{Core, system};
use crate::routes::job::large;

impl Core {
    pub(crate) fn exec(
        &mut self,
        connection: &mut Connection,
        spec: &'static CommandSpec,
        args: Args<'_>,
    ) {
        let needed = self.store.shards_of_session_command(connection, spec, args);
        let Some(transaction) = connection.transaction.take() else {
            return connection.reply(|reply| reply.error("ERR EXEC without MULTI"));
        };
        if transaction.failed {
            self.unwatch_all(connection);
            return connection.reply(|reply| match &transaction.unseen_error {
                // As in Redis Cluster, EXEC gets the redirect itself, so that clients follow it.
                Some(error)
                    if error.starts_with(b"MOVED ") && !Fault::RedirectHidden.is_injected() =>
                {
                    reply.error(error)
                }
                Some(error) => reply.error([DISCARDED_BECAUSE.as_bytes(), error].concat()),
                None => reply.error("EXECABORT Transaction discarded because of previous errors."),
            });
        }
        if let Some(CommandError(error)) = self.exec_error(&transaction) {
            self.unwatch_all(connection);
            let prefix = DISCARDED_BECAUSE.as_bytes();
            return connection.reply(|reply| reply.error([prefix, &*error].concat()));
        }
        if transaction.has_script
            || transaction.rolls_back
            || transaction.publishes && self.logs_messages()
            || self.store.shards.may_have_cold_values
                && crate::routes::cold::may_meet_cold_value(
                    &self.store.shards,
                    connection.db,
                    &transaction,
                )
            || transaction.is_long(self.context.config.large.command_elements)
            || transaction.cost_class > CostClass::Small
                && large::needs_job(self, connection.db, &transaction)
            || transaction.returns_data
                && large::may_lack_reply_memory(self, connection, &transaction)
        {
            connection.transaction = Some(transaction);
            return self.run_job(connection, spec, args);
        }
        self.begin_operation(&needed);
        if transaction.cost_class == CostClass::Unknown {
            // It may create the first compaction rule, and then use it.
            self.store.mark_operation(&needed);
        }
        let edit_ticket = transaction.edits_system.then(|| system::begin_edits(self, connection));
        let part = connection.replies.begin_part();
        if check_and_clear_watches(&self.context, &mut self.store, connection) {
            connection.reply(|reply| reply.array(transaction.commands().len()));
            for command in transaction.commands() {
                self.exec_queued_command(connection, command);
            }
        } else {
            connection.reply(|reply| reply.null_array());
        }
        self.complete_operation(HeldReply::Group { connection, part }, &needed);
        if let Some(ticket) = edit_ticket {
            system::end_edits(self, connection, ticket);
        }
        self.pubsub.publish_after_commit(
            &mut self.context,
            &self.store,
            &mut self.waiting,
            connection,
        );
    }

    /// As in Redis, the elements that CLIENT REPLY mutes are missing from EXEC's array.
    #[inline]
    pub(crate) fn exec_queued_command(&mut self, connection: &mut Connection, command: &OwnedArgs) {
        let muted = connection.is_silent().then(|| connection.replies.begin_part());
        self.exec_checked(connection, command.as_args());
        if let Some(part) = muted.filter(|_| connection.is_silent()) {
            connection.replies.discard_part(part);
        }
    }

    fn exec_checked(&mut self, connection: &mut Connection, args: Args<'_>) {
        let Ok(spec) = find_command(args) else { return };
        if let Err(CommandError(error)) =
            check_permissions(&mut self.context, connection, spec, args, CheckSite::Exec)
        {
            self.context.count_rejected(spec, &error);
            return connection.reply(|reply| reply.error(error));
        }
        self.pubsub.feed_client_command(&self.context, connection, spec, args);
        if connection.replies.unsent_bytes() >= UNCHECKED_BYTES_MAX {
            return self.exec_after_long_replies(connection, spec, args);
        }
        let caller = Caller::of(connection);
        self.execute_queued(Recipient::Client(connection), spec, args, caller);
    }

    #[cold]
    fn exec_after_long_replies(
        &mut self,
        connection: &mut Connection,
        spec: &'static CommandSpec,
        args: Args<'_>,
    ) {
        let unsent_before = connection.replies.unsent_bytes();
        if unsent_before > REPLY_BYTES_MAX {
            // The replies can exceed the limit together, even if each is short or returns removed
            // data.
            let CommandError(error) = reply_too_long(unsent_before);
            self.context.count_rejected(spec, &error);
            return connection.reply(|reply| reply.error(error));
        }
        let caller = Caller::of(connection);
        self.execute_queued(Recipient::Client(connection), spec, args, caller);
        let bytes = connection.replies.unsent_bytes().saturating_sub(unsent_before);
        // The engine checks the replies of its own commands.
        if matches!(spec.run, Run::Server(_))
            && !spec.is_subscribe()
            && let Err(CommandError(error)) = self.check_reply_memory(unsent_before, bytes)
            && let Some(start) = connection.replies.begin().1.checked_sub(bytes)
        {
            connection.replies.discard_from(start);
            self.context.count_failed(spec, &error);
            connection.reply(|reply| reply.error(error));
        }
    }

    /// Runs a command of a transaction or a script, where nothing waits. Returns false if it is
    /// large, and has not run.
    pub(crate) fn execute_queued(
        &mut self,
        mut recipient: Recipient<'_>,
        spec: &'static CommandSpec,
        args: Args<'_>,
        caller: Caller,
    ) -> bool {
        if let (Run::Server(command), Recipient::Client(connection)) = (spec.run, &mut recipient) {
            if caller.large_elements > 0 && self.context.is_large_edit(spec, args) {
                return false;
            }
            self.execute_server_command(connection, (spec, args), false, |core, client| {
                core.run_server_command(client, command, spec, args, true)
            });
            return true;
        }
        let (_, outcome) = self.execute(&mut recipient, spec, args, caller);
        if let Outcome::Blocked(block) = &outcome {
            self.context.count_command(spec);
            block.in_transaction.write(&mut Reply::new(recipient.begin_reply().0, caller.protocol));
        }
        !matches!(outcome, Outcome::Large)
    }

    /// Fails the transaction of a refused command, and ends it on EXEC. Returns the error to send.
    pub(crate) fn fail_transaction(
        &mut self,
        connection: &mut Connection,
        args: Args<'_>,
        error: Cow<'static, [u8]>,
    ) -> Cow<'static, [u8]> {
        connection.keep_trace(|| Trace::Rejected);
        if !find_command(args)
            .is_ok_and(|spec| matches!(spec.run, Run::Server(ServerCommand::Exec)))
        {
            connection.fail_queueing(&error);
            return error;
        }
        connection.transaction = None;
        self.unwatch_all(connection);
        // Redis gives these two errors without their code.
        let has_no_code = args.len() > 1 || connection.is_subscribed();
        let cause = error.strip_prefix(b"ERR ").filter(|_| has_no_code).unwrap_or(&error);
        [DISCARDED_BECAUSE.as_bytes(), cause].concat().into()
    }

    /// Ends all watches of a connection without asking whether the keys changed.
    pub(crate) fn unwatch_all(&mut self, connection: &mut Connection) {
        let Core { context, store, waiting, tunnels, clients, .. } = self;
        if connection.watched.len() > context.names_per_turn()
            && clients.ended_watches.len() < DEFERRED_ENDS_MAX
        {
            clients.ended_watches.push(std::mem::take(&mut connection.watched));
        } else if !connection.watched.is_empty() {
            unwatch_keys(context, store, waiting, connection.watched.take());
        }
        tunnels.unwatch_upstream(context, waiting, connection);
    }
}
