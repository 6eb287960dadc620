//! A few connections beyond `maxclients`, so that an administrator can always connect.
//!
//! Such a connection is refused later than in Redis: at its first command that does not administer
//! the server, or when it is idle.

use engine::args::Args;
use engine::command::property::Property;
use engine::command::spec::flag::ADMIN;
use engine::command::table::{find, find_command};

use super::Clients;
use crate::connection::Connection;
use crate::connection::waiting::Waiting;
use crate::context::Context;
use crate::metrics::counters::Counter;

pub(crate) const TOO_MANY_CLIENTS: &str = "ERR max number of clients reached";

/// For each core. `quoring-ctl` uses at most two at once.
const RESERVED_MAX: usize = 4;
const IDLE_NS_MAX: u64 = 1_000_000_000;
/// After this time a busy connection yields to a new one, if the reserve is full.
const TURN_NS: u64 = 2_000_000_000;

#[cold]
pub(crate) fn refuse(context: &mut Context, connection: &mut Connection) {
    context.counters.add(Counter::ConnectionsRefused, 1);
    connection.behind_tunnel(|connection| {
        connection.reply(|reply| reply.error(TOO_MANY_CLIENTS));
        connection.closing = true;
    });
}

impl Clients {
    /// False for a reserved connection's command that does not administer the server.
    #[cold]
    pub(crate) fn admits(&self, connection: &Connection, args: Args<'_>) -> bool {
        !self.connections.reserved.contains(&connection.id)
            || find(args.at(0)).is_some_and(|spec| spec.is(Property::ForOperators))
            || find_command(args).is_ok_and(|spec| spec.has(ADMIN) && !spec.is(Property::Monitors))
    }

    /// Returns whether the reserve takes a new connection. One makes way that has not logged in,
    /// has sent nothing, or has had its turn.
    pub(super) fn make_room_in_reserve(&mut self, context: &mut Context) -> bool {
        let open = self.connections.reserved.iter().filter_map(|id| self.connections.get(*id));
        let is_full = open.filter(|it| !it.closing).count() >= RESERVED_MAX;
        let now_ns = context.now.mono_ns;
        let has_had_turn = |it: &Connection| {
            it.may_run() && !it.is_tunnel_busy() && now_ns >= it.created_ns + TURN_NS
        };
        // Closing connections keep their descriptors until their error is sent.
        self.connections.reserved.len() < 2 * RESERVED_MAX
            && (!is_full
                || self.refuse_first(context, |it| it.commands_total == 0 || !it.login.is_proven)
                || self.refuse_first(context, has_had_turn))
    }

    pub(crate) fn refuse_idle_reserved(&mut self, context: &mut Context) {
        let now_ns = context.now.mono_ns;
        let is_idle = |it: &Connection| {
            let is_owed = it.replies.has_held() || it.runnable || it.is_tunnel_busy();
            matches!(it.waiting, Waiting::Nothing)
                && !is_owed
                && now_ns.saturating_sub(it.last_active_ns.max(it.taken_ns)) >= IDLE_NS_MAX
        };
        while self.refuse_first(context, is_idle) {}
    }

    fn refuse_first(
        &mut self,
        context: &mut Context,
        is_due: impl Fn(&Connection) -> bool,
    ) -> bool {
        let open = self.connections.reserved.iter().filter_map(|id| self.connections.get(*id));
        let due = open.filter(|it| !it.closing).find(|it| is_due(it)).map(|it| it.id);
        let Some(connection) = due.and_then(|id| self.connections.get_mut(id)) else {
            return false;
        };
        refuse(context, connection);
        connection.closing = true;
        let id = connection.id;
        self.mark_dirty(id);
        true
    }
}
