//! Both ends of a tunnel: the connection by which a follower proxies one client to the leader.

use base::machine::io::{ConnId, OsError, Output};
use engine::args::{Args, OwnedArgs};
use engine::command::call::{Run, ServerCommand};
use engine::command::place::Place;
use engine::command::spec::CommandSpec;
use engine::command::spec::flag::SETS_REPLY_MODE;
use engine::command::table::find_command;
use replication::fault::{Fault, is_planted};
use replication::group::NodeId;
use replication::link::LinkError;
use replication::link::channel::Channel;

use crate::connection::Connection;
use crate::connection::login::Login;
use crate::connection::query::Query;
use crate::connection::tunnel::queue::{Kind, Passed, write_transaction};
use crate::connection::tunnel::words::{CLOSE, GO_ON, write_command};
use crate::connection::tunnel::{Until, Upstream};
use crate::connection::waiting::Waiting;
use crate::core::Core;
use crate::mesh::message::Message;
use crate::replica::lead::Serving;
use crate::tunnel::follower::{concerns_tracking, place_of, refuse_in_transaction};
use crate::tunnel::redirect::{redirect, refuse_unscoped};
use crate::tunnel::session::session_of;
use crate::tunnel::upstream::resume_upstream;

impl Core {
    /// Runs a command where another node leads.
    #[cold]
    pub(crate) fn run_as_replica(
        &mut self,
        connection: &mut Connection,
        spec: &'static CommandSpec,
        args: Args<'_>,
    ) {
        if connection.is_tunnelled() {
            // A proxied command is never proxied again. The sender is notified on close.
            return connection.closing = true;
        }
        let moved = redirect(&self.context, &self.replication, connection, spec, args);
        if let Some(text) = moved.as_ref().filter(|_| is_planted(Fault::MovedUnnoted)) {
            return connection.behind_tunnel(|c| c.reply(|reply| reply.error(text)));
        }
        let leaves =
            self.replication.handover.stops() || self.replication.membership.takes_no_part();
        let refusal = || leaves.then(|| self.replication.refuse_as_replica(connection, spec))?;
        let unscoped = || refuse_unscoped(&self.context, &self.replication, connection, spec);
        if let Some(text) = moved.or_else(refusal).or_else(unscoped) {
            self.context.measures.calls.reject(spec);
            return self.refuse(connection, args, text.into_bytes().into());
        }
        if connection.transaction.is_some() && !spec.runs_inside_multi() {
            return connection.behind_tunnel(|connection| match spec.has(SETS_REPLY_MODE) {
                true => refuse_in_transaction(&mut self.context, connection),
                false => self.queue_command(connection, spec, args),
            });
        }
        if is_login(spec) && !self.prepare_login(connection) {
            return self.waiting.enter(connection, Waiting::for_tunnel(args, Until::Empty));
        }
        let is_for_own_scripts = matches!(spec.full_name, "script|kill" | "function|kill")
            && self.jobs.kill_at_follower(&mut self.context);
        let place = match place_of(connection, spec) {
            _ if is_for_own_scripts => Place::Node,
            // Answer locally: the node list matters most when there is no leader.
            Place::Primary if self.is_about_missing_nodes(spec, args) => Place::Node,
            place => place,
        };
        if place != Place::Primary
            && concerns_tracking(connection, spec)
            && !connection.replies.has_held()
            && self.replication.leadership.serving() != Serving::AsReplica(None)
        {
            self.tunnels.ping_silently(&mut self.context, &mut self.waiting, connection);
        }
        match place {
            Place::Session if connection.hears_upstream() => {
                self.change_in_step(connection, spec, args);
            }
            Place::Session => {
                connection.behind_tunnel(|connection| self.admit(connection, spec, args));
            }
            Place::Node => self.run_on_node(connection, spec, args),
            Place::Primary => match spec.run {
                Run::Server(ServerCommand::Exec) => self.exec_as_replica(connection, spec, args),
                Run::Server(ServerCommand::ClientCommand) if spec.name == "kill" => {
                    super::kill::begin_at_follower(self, connection, args)
                }
                _ => {
                    self.note_passed_script(spec, args);
                    let Core { context, waiting, tunnels, .. } = self;
                    tunnels.pass_on(context, waiting, connection, spec, args)
                }
            },
        }
    }

    /// Whether a login may run now. It would lift the deadline of a token from commands that still
    /// wait at the leader. Without a lease its password may be revoked, so it gets a new tunnel.
    fn prepare_login(&mut self, connection: &mut Connection) -> bool {
        let is_open = connection.tunnel.as_ref().is_some_and(|it| it.upstream.conn().is_some());
        let is_in_doubt = is_open && self.replication.lacks_lease(&self.context);
        if connection.is_tunnel_busy() {
            return !is_in_doubt && connection.login.expires_ns == u64::MAX;
        }
        if is_in_doubt {
            self.tunnels.leave_upstream(&mut self.context, &mut self.waiting, connection, true);
        }
        true
    }

    fn note_passed_script(&mut self, spec: &CommandSpec, args: Args<'_>) {
        if let Run::Server(ServerCommand::Eval | ServerCommand::Script) = spec.run {
            let leader = self.replication.leadership.leader(&self.context);
            self.scripts.note_passed_on(&mut self.context, leader, spec, args);
        }
    }

    fn is_about_missing_nodes(&self, spec: &CommandSpec, args: Args<'_>) -> bool {
        matches!(spec.run, Run::Server(ServerCommand::Nodes))
            && (args.len() == 1 || ["list", "settings", "events"].iter().any(|it| args.is(1, it)))
            && self.replication.leadership.serving() == Serving::AsReplica(None)
    }

    fn run_on_node(
        &mut self,
        connection: &mut Connection,
        spec: &'static CommandSpec,
        args: Args<'_>,
    ) {
        if connection.is_tunnel_busy() {
            return self.waiting.enter(connection, Waiting::for_tunnel(args, Until::Empty));
        }
        if let Some(text) = self.replication.refuse_as_stale(&self.context, spec) {
            self.context.measures.calls.reject(spec);
            return self.refuse(connection, args, text.as_bytes().into());
        }
        if let Some(tunnel) = &mut connection.tunnel {
            tunnel.session_stale = true;
        }
        self.admit(connection, spec, args);
    }

    /// Changes the session of a client subscribed at the leader. Pushes before the reply must use
    /// the old format and later ones the new, so the reply waits until the leader has the change.
    fn change_in_step(
        &mut self,
        connection: &mut Connection,
        spec: &'static CommandSpec,
        args: Args<'_>,
    ) {
        if connection.replies.has_held() {
            return self.waiting.enter(connection, Waiting::for_tunnel(args, Until::Local));
        }
        let (_, start) = connection.replies.begin();
        self.admit(connection, spec, args);
        let said = connection.replies.take_from(start);
        let told = session_of(connection);
        if connection.tunnel.as_ref().is_none_or(|tunnel| tunnel.session == told) {
            return connection.behind_tunnel(|connection| {
                connection.replies.begin().0.extend_from_slice(&said);
            });
        }
        let (harmless, protocol, instead) = (true, connection.protocol, Some(said.into()));
        let passed = Passed { harmless, protocol, instead, ..Passed::default() };
        if let Some(tunnel) = &mut connection.tunnel {
            tunnel.session_stale = true;
        }
        self.tunnels.pass(&mut self.context, &mut self.waiting, connection, passed, |text| {
            write_command(text, [&b"PING"[..]].into_iter())
        });
    }

    /// EXEC on a follower: sends the queued commands to the leader along with it.
    fn exec_as_replica(
        &mut self,
        connection: &mut Connection,
        spec: &'static CommandSpec,
        args: Args<'_>,
    ) {
        let Some(transaction) = &connection.transaction else {
            return connection.behind_tunnel(|c| self.exec(c, spec, args));
        };
        if transaction.failed {
            return connection.behind_tunnel(|c| self.exec(c, spec, args));
        }
        if connection.watch_lost {
            return connection.behind_tunnel(|connection| {
                connection.transaction = None;
                self.unwatch_all(connection);
                connection.reply(|reply| reply.null_array());
            });
        }
        let specs = |command: &OwnedArgs| find_command(command.as_args()).ok();
        let queued = || transaction.commands().iter().filter_map(specs);
        let watches = connection.tunnel.as_ref().is_some_and(|tunnel| tunnel.queue.watches());
        let needs_primary = |spec: &CommandSpec| {
            // A subscriber's session change must be ordered with its pushes from the leader.
            place_of(connection, spec) == Place::Primary
                || connection.hears_upstream() && spec.changes_session()
        };
        if !watches && !queued().any(needs_primary) {
            return self.run_on_node(connection, spec, args);
        }
        if connection.replies.has_held() {
            return self.waiting.enter(connection, Waiting::for_tunnel(args, Until::Local));
        }
        let session =
            |command: &&OwnedArgs| specs(command).is_some_and(CommandSpec::changes_session);
        let after: Vec<OwnedArgs> =
            transaction.commands().iter().filter(session).cloned().collect();
        let passed = Passed {
            kind: Kind::Exec,
            silent: connection.is_silent(),
            harmless: queued().all(CommandSpec::is_read),
            reads: true,
            hidden: 1 + transaction.commands().len(),
            protocol: connection.protocol,
            after,
            ..Passed::default()
        };
        let changes = !passed.after.is_empty();
        let Some(transaction) = connection.transaction.take() else { return };
        self.tunnels.pass(&mut self.context, &mut self.waiting, connection, passed, |text| {
            write_transaction(text, transaction.commands())
        });
        for command in transaction.commands() {
            if let (Some(tunnel), Some(spec)) = (&mut connection.tunnel, specs(command)) {
                tunnel.listens.note(spec, command.as_args(), true);
                self.note_passed_script(spec, command.as_args());
            }
        }
        if changes {
            self.waiting.enter(connection, Waiting::next_for_tunnel(Until::Empty));
        }
    }

    /// Applies locally the session changes of a transaction that ran at the leader.
    pub(crate) fn note_session(&mut self, connection: &mut Connection) {
        let Some(tunnel) = &mut connection.tunnel else { return };
        let commands = std::mem::take(&mut tunnel.session_changes);
        tunnel.session_stale |= !commands.is_empty();
        for command in commands {
            let args = command.as_args();
            let Ok(spec) = find_command(args) else { continue };
            let Run::Server(server) = spec.run else { continue };
            let (_, start) = connection.replies.begin();
            self.run_server_command(connection, server, spec, args, true);
            connection.replies.discard_from(start);
        }
    }

    /// Runs the tunnels' timers and sends at the end of a turn.
    pub(crate) fn drive_tunnels(&mut self) {
        if self.tunnels.is_empty() {
            return;
        }
        if self.tunnels.wake_ns.is_some_and(|at_ns| at_ns <= self.context.now.mono_ns) {
            self.tend_all_tunnels();
        }
        for conn in std::mem::take(&mut self.tunnels.dirty) {
            self.tend_tunnel(conn);
        }

        let mut paused = std::mem::take(&mut self.tunnels.paused);
        paused.retain(|conn| !resume_upstream(&mut self.context, &mut self.clients, *conn));
        self.tunnels.paused.append(&mut paused);
        self.tunnels.advance_line(&mut self.clients, self.context.now.mono_ns);
    }

    pub(crate) fn tend_all_tunnels(&mut self) {
        self.tunnels.wake_ns = None;
        for conn in self.tunnels.clients.iter().copied().collect::<Vec<_>>() {
            self.tend_tunnel(conn);
        }
    }

    fn tend_tunnel(&mut self, conn: ConnId) {
        let Core { context, replication, clients, waiting, tunnels, .. } = self;
        let Some(mut connection) = clients.connections.take(conn) else { return };
        if connection.tunnel.is_some() {
            tunnels.tend(context, replication, waiting, &mut connection);
        }
        self.settle_tunnelled(connection);
    }

    /// Puts a client back whose tunnel has changed, and wakes it if it has waited for that.
    fn settle_tunnelled(&mut self, connection: Box<Connection>) {
        if connection.is_tunnel_ready() {
            self.waiting.wake(connection.id);
        }
        self.settle(connection);
    }

    /// Handles the result of a dial to the leader.
    pub(crate) fn on_tunnel_connected(&mut self, attempt: u64, result: Result<ConnId, OsError>) {
        let Core { context, replication, clients, waiting, tunnels, .. } = self;
        let wanted = tunnels.attempts.remove(&attempt);
        let connection = wanted.and_then(|(conn, _)| clients.connections.take(conn));
        let (Some((_, node)), Some(mut connection)) = (wanted, connection) else {
            if let Ok(conn) = result {
                context.outputs.push(Output::Close { conn });
            }
            return;
        };
        match (&mut connection.tunnel, result) {
            (Some(tunnel), Ok(conn)) if tunnel.upstream.is_connecting(attempt) => {
                let (own, caller) = replication.links.begin_tunnel(conn, node);
                let caller = caller.map(Box::new);
                let call = caller.as_ref().map(|caller| caller.call());
                tunnel.preface = call.unwrap_or_else(|| own.encode().to_vec());
                tunnel.welcome.clear();
                tunnel.upstream = Upstream::Greeting { conn, node, own: Box::new(own), caller };
                tunnels.by_upstream.insert(conn, connection.id);
            }
            (Some(tunnel), Err(_)) => {
                tunnel.upstream = Upstream::None;
                tunnel.put_off(context.now.mono_ns);
            }
            (_, Ok(conn)) => context.outputs.push(Output::Close { conn }),
            (None, Err(_)) => {}
        }
        tunnels.tend(context, replication, waiting, &mut connection);
        self.settle_tunnelled(connection);
    }

    /// Handles a completed TLS handshake, if `conn` is a tunnel.
    pub(crate) fn on_upstream_secured(&mut self, conn: ConnId, channel: Channel) {
        let client = self.tunnels.by_upstream.get(&conn);
        let connection = client.and_then(|client| self.clients.connections.get_mut(*client));
        let Some(tunnel) = connection.and_then(|of| of.tunnel.as_mut()) else { return };
        let Upstream::Greeting { node, caller, .. } = &mut tunnel.upstream else { return };
        if channel.peer.contradicts(self.replication.links.pin_of(*node)) {
            tracing::warn!(
                "cannot forward a client to the leader: {}",
                LinkError::OtherKey { node: node.0 }
            );
            self.on_upstream_ended(conn);
        } else if let Some(caller) = caller {
            caller.bind(channel.binding);
        }
    }

    /// Handles bytes from the leader, if `conn` is a tunnel.
    pub(crate) fn on_upstream_received(&mut self, conn: ConnId, bytes: &[u8]) {
        let Some(client) = self.tunnels.by_upstream.get(&conn).copied() else { return };
        let Some(mut connection) = self.clients.connections.take(client) else { return };
        self.tunnels.read_upstream(&mut self.context, &mut self.waiting, &mut connection, bytes);
        self.note_session(&mut connection);
        self.tunnels.tend(&mut self.context, &self.replication, &mut self.waiting, &mut connection);
        self.tunnels.pause_upstream(&mut self.context, &mut connection);
        self.settle_tunnelled(connection);
    }

    /// Handles a tunnel that the leader closed, or that broke.
    pub(crate) fn on_upstream_ended(&mut self, conn: ConnId) {
        let Core { context, replication, clients, waiting, tunnels, .. } = self;
        let Some(client) = tunnels.by_upstream.get(&conn).copied() else { return };
        let Some(mut connection) = clients.connections.take(client) else { return };
        tunnels.leave_upstream(context, waiting, &mut connection, false);
        tunnels.tend(context, replication, waiting, &mut connection);
        self.settle_tunnelled(connection);
    }

    /// On the leader: accepts a proxied client that has arrived on the peer port, if any.
    pub(crate) fn admit_tunnelled(&mut self) {
        let Core { context, replication, clients, .. } = self;
        let Some(arrival) = replication.links.take_arrival() else { return };
        let conn = arrival.conn;
        let follows = matches!(replication.leadership.serving(), Serving::AsReplica(_));
        if follows || context.lifecycle.is_draining() || !replication.replicas.is_grouped() {
            return context.outputs.push(Output::Close { conn });
        }
        context.stats.connections_received += 1;
        let (id, address) = (clients.next_client_id(context), arrival.address);
        let login = Login::new(context.auth.users.default_user(), true);
        let mut connection = Connection::new(conn, id, address, address, login, context.now);
        connection.speaker = Some(arrival.node);
        connection.farewell = Some(CLOSE);
        let (out, _) = connection.replies.begin();
        out.extend_from_slice(&arrival.answer);
        // Every node bounds its own clients, and may have as many as this one.
        let each = context.config.maxclients.div_ceil(context.config.cores);
        if clients.connections.tunnelled() >= each * replication.membership.other_nodes().count() {
            context.stats.connections_refused += 1;
            out.extend_from_slice(b"-ERR max number of clients reached\r\n");
            connection.closing = true;
        }
        clients.connections.insert(connection);
        clients.mark_dirty(conn);
        if !arrival.rest.is_empty() {
            self.on_received(conn, &arrival.rest);
        }
    }

    /// Dismisses these nodes' proxied clients, so that they retry at the current leader. Unanswered
    /// commands have not run. Returns the number of clients.
    pub(crate) fn dismiss_tunnelled(&mut self, of: impl Fn(NodeId) -> bool) -> usize {
        let theirs =
            self.clients.connections.iter().filter(|c| c.speaker.is_some_and(&of) && !c.closing);
        let theirs: Vec<ConnId> = theirs.map(|connection| connection.id).collect();
        for &conn in &theirs {
            let Some(mut connection) = self.clients.connections.take(conn) else { continue };
            if connection.replies.has_held() {
                // A request to all cores is still in flight.
                self.clients.connections.put_back(connection);
                self.close_connection(conn);
                continue;
            }
            self.stop_waiting(&mut connection);
            self.unwatch_all(&mut connection);

            connection.query = Query::default();
            connection.farewell = Some(GO_ON);
            connection.closing = true;
            self.settle(connection);
        }
        theirs.len()
    }

    /// On the leader: detects unresponsive followers.
    pub(crate) fn watch_silences(&mut self) {
        if !self.context.is_coordinator() || !self.replication.replicas.is_grouped() {
            return;
        }
        if !matches!(self.replication.leadership.serving(), Serving::Everything) {
            return self.tunnels.silences = Default::default();
        }
        for (node, _) in self.replication.membership.other_nodes().collect::<Vec<_>>() {
            let heard_ns = self.replication.links.heard_ns(node);
            if !self.tunnels.silences.note(node, heard_ns, self.context.now.mono_ns) {
                continue;
            }
            for core in self.context.other_cores() {
                self.context.outbox.send(core, Message::Silent { node });
            }
            self.let_go_of(node);
        }
    }

    pub(crate) fn let_go_of(&mut self, node: NodeId) {
        let clients = self.dismiss_tunnelled(|speaker| speaker == node);
        if clients > 0 {
            tracing::warn!(
                node = node.0,
                clients,
                "follower timed out; closing its forwarded connections"
            );
        }
    }
}

fn is_login(spec: &CommandSpec) -> bool {
    use ServerCommand::{Auth, Hello, Reset};
    matches!(spec.run, Run::Server(Auth | Hello | Reset))
}
