//! Enforces a user's `maxclients` and `maxrate` on a command that has just been read (ADR 138).
//!
//! A delayed command has not begun, and has not been forwarded. A change of leader treats it like
//! one that waits for the end of CLIENT PAUSE.

use base::machine::accounts::Count;
use engine::args::{Args, OwnedArgs};
use engine::command::spec::flag::NO_AUTH;
use engine::command::table::find;

use crate::connection::Connection;
use crate::connection::meter::TOO_MANY_CLIENTS;
use crate::connection::query::QueryBuffer;
use crate::connection::waiting::Waiting;
use crate::core::Core;

impl Core {
    /// Returns false if the command was refused or delayed.
    #[cold]
    pub(super) fn is_within_limits(&mut self, connection: &mut Connection, args: Args<'_>) -> bool {
        // A replay has passed before. Others must be able to log in while `default` is at a limit.
        // CLIENT SETINFO is part of a library's login.
        if connection.replays_own()
            || self.context.auth.is_unauthenticated(connection)
            || find(args.at(0)).is_some_and(|spec| spec.has(NO_AUTH))
            || args.len() == 4 && args.is(0, "client") && args.is(1, "setinfo")
        {
            connection.skip_booking();
            return true;
        }
        if !connection.meter.try_count() {
            connection.login.account.add(Count::RejectedConnections, 1);
            self.context.count_error(TOO_MANY_CLIENTS.as_bytes());
            connection.reply(|reply| reply.error(TOO_MANY_CLIENTS));
            connection.closing = true;
            return false;
        }
        let (rate, now_ns) = (connection.meter.limits.rate_max, self.context.now.mono_ns);
        let until_ns = if rate > 0 { connection.book_commands(now_ns) } else { now_ns };
        if until_ns > now_ns {
            connection.login.account.add(Count::DelayedCalls, 1);
            let command = OwnedArgs::copy_of(args);
            self.waiting.enter(connection, Waiting::Rate { command, until_ns, rate });
        }
        until_ns <= now_ns
    }

    /// Drops the commands of a delayed client whose input has ended. Otherwise an application that
    /// times out and reconnects would pile up connections.
    #[cold]
    pub(in crate::dispatch) fn drop_delayed_commands(&mut self, connection: &mut Connection) {
        self.cancel_wait(connection);
        connection.query = QueryBuffer::default();
        connection.replies.kept.stop();
    }

    /// Follows a change of users. A delayed command runs at once if its user's rate has changed.
    pub(crate) fn apply_user_limits(&mut self) {
        let Core { context, clients, waiting, .. } = self;
        let delayed = |it: &&Connection| matches!(it.waiting, Waiting::Rate { .. });
        clients.connections.iter().filter(delayed).for_each(|it| waiting.wake(it.id));
        context.shared.accounts.add_times(&mut context.measures.user_times_ns);
        if context.is_coordinator() {
            context.shared.accounts.prune(|name| context.auth.users.get(name).is_some());
        }
    }
}
