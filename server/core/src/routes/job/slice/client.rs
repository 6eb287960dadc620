//! The client for which a job runs: a connection of this core, or a delegation from another.
//!
//! A delegated job has no connection. Whatever needs one sends it back to its client's core.

use std::net::SocketAddr;

use base::acl::check::Request;
use engine::args::Args;
use engine::command::call::{Run, ServerCommand};
use engine::command::parse;
use engine::command::spec::{CommandSpec, Frees};
use engine::error::CommandResult;
use engine::reply::{Protocol, Reply};

use super::Halt;
use crate::admin::permissions::{CheckSite, check_permissions, is_granted};
use crate::admin::session::write_time;
use crate::connection::Connection;
use crate::connection::session::SessionChange;
use crate::connection::tunnel::outcome::Label;
use crate::context::Context;
use crate::context::counting::LoggedClient;
use crate::core::Core;
use crate::dispatch::caller::{Caller, Recipient};
use crate::mesh::routing::delegation::Delegation;
use crate::mesh::routing::forward::ForwardedHead;
use crate::routes::job::large::Invocation;

pub(crate) enum JobClient<'a> {
    Local(&'a mut Connection),
    /// `head` has the job's current database and protocol.
    Remote {
        delegation: &'a Delegation,
        head: ForwardedHead,
        script_calls: u64,
    },
}

impl JobClient<'_> {
    #[inline]
    pub(crate) fn db(&self) -> u16 {
        match self {
            JobClient::Local(connection) => connection.db,
            JobClient::Remote { head, .. } => head.db,
        }
    }

    #[inline]
    pub(crate) fn set_db(&mut self, db: u16) {
        match self {
            JobClient::Local(connection) if connection.db == db => {}
            JobClient::Local(connection) => connection.change_session(SessionChange::Database(db)),
            JobClient::Remote { head, .. } => head.db = db,
        }
    }

    #[inline]
    pub(crate) fn protocol(&self) -> Protocol {
        match self {
            JobClient::Local(connection) => connection.protocol,
            JobClient::Remote { head, .. } => head.protocol,
        }
    }

    #[inline]
    pub(crate) fn set_protocol(&mut self, protocol: Protocol) {
        match self {
            JobClient::Local(connection) if connection.protocol == protocol => {}
            JobClient::Local(connection) => {
                connection.change_session(SessionChange::Protocol(protocol))
            }
            JobClient::Remote { head, .. } => head.protocol = protocol,
        }
    }

    #[inline]
    pub(crate) fn command_count(&mut self) -> &mut u64 {
        match self {
            JobClient::Local(connection) => &mut connection.commands_total,
            JobClient::Remote { script_calls, .. } => script_calls,
        }
    }

    #[inline]
    pub(crate) fn connection(&self) -> Option<&Connection> {
        match self {
            JobClient::Local(connection) => Some(connection),
            JobClient::Remote { .. } => None,
        }
    }

    /// The label of the job's command, if a follower has forwarded it.
    pub(crate) fn label(&self) -> Option<Label> {
        match self {
            JobClient::Local(connection) => connection.replies.origin.label(0),
            JobClient::Remote { head, .. } => Label::of_ticket(head.ticket),
        }
    }

    pub(crate) fn peer(&self) -> SocketAddr {
        match self {
            JobClient::Local(connection) => connection.peer,
            JobClient::Remote { delegation, .. } => delegation.addresses.0,
        }
    }

    pub(crate) fn user(&self) -> &base::acl::user::User {
        match self {
            JobClient::Local(connection) => connection.login.user(),
            JobClient::Remote { delegation, .. } => &delegation.user,
        }
    }

    pub(crate) fn logged(&self) -> LoggedClient<'_> {
        match self {
            JobClient::Local(connection) => LoggedClient::Local(connection),
            JobClient::Remote { delegation, head, .. } => {
                LoggedClient::remote(delegation.origin, head)
            }
        }
    }

    /// Checks the client's rights to a command of the job.
    #[inline]
    pub(crate) fn check(
        &self,
        context: &mut Context,
        (spec, args): (&'static CommandSpec, Args<'_>),
        site: CheckSite,
    ) -> Result<CommandResult, Halt> {
        use ServerCommand::{Eval, Publish, Select, Time};
        let (user, head) = match self {
            JobClient::Local(client) => {
                return Ok(check_permissions(context, client, spec, args, site));
            }
            JobClient::Remote { delegation, head, .. } => (&delegation.user, head),
        };
        let db = if let CheckSite::Script(db) = site { db } else { head.db };
        // The records of a denial and of a flush describe the connection.
        let can_run =
            matches!(spec.run, Run::Engine(_) | Run::Server(Eval | Publish | Select | Time))
                && !matches!(spec.frees, Some(Frees::Everything))
                && (context.bars.as_ref())
                    .is_none_or(|bars| bars.closed_database(Request { spec, args, db }).is_none())
                && (!user.is_limited() || is_granted(context, user, spec, args, db));
        if can_run { Ok(Ok(())) } else { Err(Halt::restart()) }
    }

    /// Runs a command as EXEC does, and appends its reply to `out`.
    #[inline]
    pub(crate) fn execute(
        &mut self,
        core: &mut Core,
        (spec, args): (&'static CommandSpec, Args<'_>),
        lacks_memory: bool,
        out: &mut Vec<u8>,
    ) -> Result<(), Halt> {
        let large_elements = core.context.config.large.command_elements;
        let has_run = match self {
            JobClient::Local(connection) => {
                let (_, start) = connection.replies.begin();
                let caller = Caller { lacks_memory, large_elements, ..Caller::of(connection) };
                let has_run =
                    core.execute_queued(Recipient::Client(connection), spec, args, caller);
                connection.replies.move_from(start, out);
                has_run
            }
            JobClient::Remote { .. } if matches!(spec.run, Run::Server(_)) => {
                return self.execute_server_command(core, (spec, args), out);
            }
            JobClient::Remote { delegation, head, .. } => {
                let caller = Caller { lacks_memory, large_elements, ..Caller::of_head(head) };
                let recipient = Recipient::Remote { core: delegation.origin, head, buffer: out };
                core.execute_queued(recipient, spec, args, caller)
            }
        };
        match self.connection() {
            _ if has_run => Ok(()),
            Some(connection) => Err(Halt::LargeCommand(Box::new(Invocation::of(
                &core.context,
                connection,
                spec,
                engine::args::OwnedArgs::copy_of(args),
            )))),
            None => Err(Halt::restart()),
        }
    }

    /// The server commands that [`JobClient::check`] lets a delegated job run.
    fn execute_server_command(
        &mut self,
        core: &mut Core,
        (spec, args): (&'static CommandSpec, Args<'_>),
        out: &mut Vec<u8>,
    ) -> Result<(), Halt> {
        let (started, start) = (core.context.start_command(spec, args), out.len());
        let reply = &mut Reply::new(out, self.protocol());
        match spec.run {
            Run::Server(ServerCommand::Time) => write_time(&core.context, reply),
            Run::Server(ServerCommand::Select) => {
                let db = parse::database(args.at(1), core.context.settings.databases);
                self.set_db(db.map_err(|_| Halt::restart())?);
                reply.ok();
            }
            _ => core.pubsub.publish_in_transaction(spec, args, reply),
        }
        core.context.complete_command(started, spec, args, out.len() - start, self.logged());
        Ok(())
    }
}
