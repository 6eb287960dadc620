//! Tunnels: a follower proxies to the leader the commands that need it (`docs/adr/0015`).
//!
//! Gain: any client works at any node, without following redirects.
//!
//! Each such client gets its own connection to the leader's peer port, on demand. After the peer
//! handshake, the leader treats it as an ordinary client. Session state (HELLO, SELECT, MULTI) is
//! kept here and sent with the next command. Commands are kept until they are answered.
//!
//! - [`follower`]: proxying commands. [`session`]: transferring session state.
//! - [`upstream`]: the connection to the leader. `replies`: reading from it.
//! - [`silence`]: hung followers.
//! - [`redirect`]: cluster clients are redirected instead.
//! - `handshakes`: limits concurrent handshakes.
//!
//! This file handles the events of tunnels.

pub(crate) mod follower;
mod handshakes;
pub(crate) mod redirect;
mod replies;
pub(crate) mod session;
pub(crate) mod silence;
pub(crate) mod state;
pub(crate) mod upstream;

use base::machine::io::{ConnId, OsError, Output};
use engine::args::{Args, OwnedArgs};
use engine::command::call::{Run, ServerCommand};
use engine::command::place::Place;
use engine::command::property::Property;
use engine::command::series::compaction::dry_run_deletion;
use engine::command::spec::CommandSpec;
use engine::command::spec::flag::{FAST, SETS_REPLY_MODE};
use engine::command::table::find_command;
use faults::Fault;
use replication::group::NodeId;
use replication::link::LinkError;
use replication::link::channel::Channel;

use self::follower::{
    acts_through_log, affects_tracking, can_publish, execution_site, has_logged_reply,
    is_repeatable, publishes, shows_data,
};
use self::redirect::redirect_to_leader;
use self::session::session_of;
use self::upstream::resume_upstream;
use crate::admin::hello::apply_login;
use crate::connection::query::QueryBuffer;
use crate::connection::tunnel::listens::UpstreamObserver;
use crate::connection::tunnel::muting::Muting;
use crate::connection::tunnel::queue::{Kind, ProxiedCommand, write_transaction};
use crate::connection::tunnel::words::{CLOSE, GO_ON, write_command};
use crate::connection::tunnel::{TunnelWait, Upstream};
use crate::connection::waiting::Waiting;
use crate::connection::{Connection, Transaction};
use crate::core::Core;
use crate::dispatch::kill;
use crate::dispatch::order::{is_writer, may_write};
use crate::failover::subscribers;
use crate::mesh::message::{Message, Silence};
use crate::metrics::counters::Counter;
use crate::replica::lead::Serving;
use crate::routes::follower_read;

impl Core {
    /// Runs a command where another node leads.
    #[cold]
    pub(crate) fn run_as_follower(
        &mut self,
        connection: &mut Connection,
        spec: &'static CommandSpec,
        args: Args<'_>,
    ) {
        if connection.is_tunnelled() {
            // A proxied command is never proxied again. The sender is notified on close.
            return connection.closing = true;
        }
        let moved = redirect_to_leader(&self.context, &self.replication, connection, spec, args);
        if let Some(text) = moved.as_ref().filter(|_| Fault::MovedUnnoted.is_injected()) {
            return connection.behind_tunnel(|c| c.reply(|reply| reply.error(text)));
        }
        let refusal = || self.replication.exclusion_error_for(spec).map(String::from);
        if let Some(text) = moved.or_else(refusal) {
            self.context.measures.calls.reject(spec);
            return self.reject_command(connection, args, text.into_bytes().into());
        }
        if let Some(text) = &connection.replies.order.retryable_error
            && (may_write(connection, spec) || may_publish(connection, spec))
            && !Fault::WriteFollowsRetryableError.is_injected()
        {
            let text = text.to_vec();
            self.context.measures.calls.reject(spec);
            return self.reject_command(connection, args, text.into());
        }
        if connection.transaction.is_some() && !spec.runs_inside_multi() {
            return connection
                .behind_tunnel(|connection| self.queue_command(connection, spec, args));
        }
        if (spec.changes_session() || is_login(spec))
            && connection.is_tunnel_busy()
            && !Fault::SessionChangedEarly.is_injected()
        {
            return self.waiting.enter(connection, Waiting::for_tunnel(args, TunnelWait::Empty));
        }
        if is_login(spec) {
            self.prepare_login(connection);
        }
        let target = self.choose_node(connection, spec, args);
        if target != Place::Primary
            && affects_tracking(connection, spec)
            && !connection.replies.has_held()
            && self.replication.leadership.serving() != Serving::AsReplica(None)
        {
            self.tunnels.ping_silently(&mut self.context, &mut self.waiting, connection);
        }
        match target {
            Place::Session if connection.hears_upstream() => {
                self.change_session_in_order(connection, spec, args);
            }
            Place::Session => {
                connection.behind_tunnel(|connection| self.admit(connection, spec, args));
            }
            Place::Node => self.run_without_proxy(connection, spec, args),
            Place::Primary => match spec.run {
                Run::Server(ServerCommand::Exec) => self.exec_as_follower(connection, spec, args),
                Run::Server(ServerCommand::ClientCommand) if spec.is(Property::KillsClients) => {
                    kill::begin_at_follower(self, connection, args)
                }
                Run::Server(ServerCommand::ClientCommand) if spec.is(Property::ListsClients) => {
                    kill::begin_listing(self, connection, args)
                }
                _ if spec.is(Property::KillsScript) && self.context.config.cores > 1 => {
                    kill::begin_script_kill(self, connection, args)
                }
                _ => {
                    self.cache_proxied_script(spec, args);
                    let Core { context, waiting, tunnels, .. } = self;
                    tunnels.proxy_command(context, waiting, connection, spec, args)
                }
            },
        }
    }

    fn choose_node(
        &mut self,
        connection: &mut Connection,
        spec: &CommandSpec,
        args: Args<'_>,
    ) -> Place {
        match execution_site(connection, spec) {
            _ if spec.is(Property::KillsScript) && self.jobs.has_scripts() => Place::Node,
            // Answer locally: the node list matters most when there is no leader.
            Place::Primary if self.is_leaderless_nodes_query(spec, args) => Place::Node,
            Place::Node if dry_run_deletion(spec, args).is_some() => Place::Primary,
            Place::Node if follower_read::needs_leader(self, connection, spec, args) => {
                Place::Primary
            }
            target => target,
        }
    }

    /// Without a lease on the ACL users, this node may accept a revoked password. The client must
    /// then open a new tunnel, which waits for the lease.
    fn prepare_login(&mut self, connection: &mut Connection) {
        let Core { context, replication, waiting, tunnels, .. } = self;
        let is_open = connection.tunnel.as_ref().is_some_and(|it| it.upstream.conn().is_some());
        if is_open && replication.lacks_system_lease(context) {
            tunnels.disconnect_upstream(context, waiting, connection, true);
        }
    }

    fn cache_proxied_script(&mut self, spec: &CommandSpec, args: Args<'_>) {
        if let Run::Server(ServerCommand::Eval | ServerCommand::Script) = spec.run {
            let leader = self.replication.leadership.leader(&self.context);
            self.scripts.cache_forwarded_script(&mut self.context, leader, spec, args);
        }
    }

    fn is_leaderless_nodes_query(&self, spec: &CommandSpec, args: Args<'_>) -> bool {
        matches!(spec.run, Run::Server(ServerCommand::Nodes))
            && (args.len() == 1 || ["list", "settings", "events"].iter().any(|it| args.is(1, it)))
            && self.replication.leadership.serving() == Serving::AsReplica(None)
    }

    fn run_without_proxy(
        &mut self,
        connection: &mut Connection,
        spec: &'static CommandSpec,
        args: Args<'_>,
    ) {
        if connection.is_tunnel_busy() {
            return self.waiting.enter(connection, Waiting::for_tunnel(args, TunnelWait::Empty));
        }
        let Core { context, replication, .. } = &*self;
        let unleased = || replication.unleased_read_error(context, spec);
        if let Some(text) = replication.stale_data_error(context, spec).or_else(unleased) {
            self.context.measures.calls.reject(spec);
            return self.reject_command(connection, args, text.as_bytes().into());
        }
        follower_read::admit(self, connection, spec, args);
    }

    /// Changes the session of a client subscribed at the leader. Pushes before the reply must use
    /// the old format and later ones the new, so the reply waits until the leader has the change.
    fn change_session_in_order(
        &mut self,
        connection: &mut Connection,
        spec: &'static CommandSpec,
        args: Args<'_>,
    ) {
        if connection.replies.has_held() {
            return self.waiting.enter(connection, Waiting::for_tunnel(args, TunnelWait::Local));
        }
        let (_, start) = connection.replies.begin();
        self.admit(connection, spec, args);
        let output = connection.replies.take_from(start);
        let session = session_of(connection);
        if connection.tunnel.as_ref().is_none_or(|tunnel| tunnel.session == session) {
            return connection.behind_tunnel(|connection| {
                connection.replies.begin().0.extend_from_slice(&output);
            });
        }
        let is_idempotent = true;
        let protocol = connection.protocol;
        let local_reply = Some(output.into());
        let proxied = ProxiedCommand {
            harmless: is_idempotent,
            protocol,
            local_reply,
            ..ProxiedCommand::default()
        };
        self.tunnels.enqueue_for_leader(
            &mut self.context,
            &mut self.waiting,
            connection,
            proxied,
            |text| write_command(text, [&b"PING"[..]].into_iter()),
        );
    }

    /// EXEC on a follower: sends the queued commands to the leader along with it.
    fn exec_as_follower(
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
        let spec_of = |command: &OwnedArgs| find_command(command.as_args()).ok();
        let queued = || transaction.commands().iter().filter_map(spec_of);
        let watches = connection.tunnel.as_ref().is_some_and(|tunnel| tunnel.queue.watches());
        let needs_leader = |spec: &CommandSpec| {
            // A subscriber's session change must be ordered with its pushes from the leader.
            execution_site(connection, spec) == Place::Primary
                || connection.hears_upstream() && spec.changes_session()
        };
        let may_run_here = !watches && !queued().any(needs_leader) && !reads_rules(transaction);
        if may_run_here && !follower_read::needs_leader(self, connection, spec, args) {
            return self.run_without_proxy(connection, spec, args);
        }
        if connection.replies.has_held() {
            return self.waiting.enter(connection, Waiting::for_tunnel(args, TunnelWait::Local));
        }
        let specs = || transaction.specs.iter().copied();
        // A transaction's messages take effect only with its commit.
        let is_logged = specs().any(|it| !is_repeatable(it) && acts_through_log(it))
            && specs().all(|it| is_repeatable(it) || acts_through_log(it) || publishes(it));
        let now_ns = self.context.now.mono_ns;
        if connection.tunnel.as_ref().is_some_and(|it| it.must_wait(is_logged, now_ns)) {
            return self.waiting.enter(connection, Waiting::for_tunnel(args, TunnelWait::Empty));
        }
        let Some(transaction) = connection.transaction.take() else { return };
        let commands = transaction.commands();
        let is_change = |spec: &CommandSpec| {
            spec.changes_session()
                || spec.has(SETS_REPLY_MODE)
                || UpstreamObserver::awaits_reply_to(spec)
        };
        let positions =
            (0..commands.len()).filter(|at| spec_of(&commands[*at]).is_some_and(is_change));
        let positions: Box<[usize]> = positions.collect();
        let is_barrier = !positions.is_empty() || transaction.edits_system;
        let specs = || transaction.specs.iter().copied();
        let harmless = specs().all(is_repeatable);
        let muting =
            specs().any(|it| it.has(SETS_REPLY_MODE)).then(|| Muting::of(commands)).flatten();
        let unmuted = muting.as_deref().map(Muting::unmuted);
        let proxied = ProxiedCommand {
            kind: Kind::Exec,
            silent: connection.is_silent(),
            harmless,
            is_logged,
            is_unloggable: !(specs().all(has_logged_reply) && specs().any(CommandSpec::names_keys)),
            publishes: !harmless && specs().all(|it| is_repeatable(it) || publishes(it)),
            may_publish: specs().any(can_publish),
            reads: specs().any(shows_data),
            is_cheap: specs().all(|spec| spec.has(FAST)),
            hidden: 1 + commands.len(),
            protocol: connection.protocol,
            after: positions.iter().map(|at| commands[*at].clone()).collect(),
            after_positions: positions,
            muting,
            ..ProxiedCommand::default()
        };
        let Core { context, waiting, tunnels, .. } = self;
        tunnels.enqueue_for_leader(context, waiting, connection, proxied, |text| {
            write_transaction(text, unmuted.as_deref().unwrap_or(commands))
        });
        if let Some(tunnel) = &mut connection.tunnel {
            tunnel.observer.is_caching_given = false;
        }
        for command in commands.iter() {
            if let Some(spec) = spec_of(command) {
                self.cache_proxied_script(spec, command.as_args());
            }
        }
        if is_barrier {
            self.waiting.enter(connection, Waiting::next_for_tunnel(TunnelWait::Empty));
        }
    }

    /// Applies the session changes that the leader has run.
    #[cold]
    pub(crate) fn apply_session_changes(
        &mut self,
        connection: &mut Connection,
        commands: Vec<OwnedArgs>,
    ) {
        for command in commands {
            let args = command.as_args();
            let Ok(spec) = find_command(args) else { continue };
            match (spec.run, &mut connection.tunnel) {
                (Run::Server(ServerCommand::Auth | ServerCommand::Hello), _) => {
                    connection.closing |= !apply_login(&self.context, connection, args);
                }
                (Run::Server(server), _) if spec.changes_session() || spec.has(SETS_REPLY_MODE) => {
                    let (_, start) = connection.replies.begin();
                    self.run_server_command(connection, server, spec, args, true);
                    connection.replies.discard_from(start);
                }
                (_, Some(tunnel)) => tunnel.observer.note(spec, args),
                (_, None) => {}
            }
        }
        let session = session_of(connection);
        if let Some(tunnel) = &mut connection.tunnel {
            tunnel.session.clone_from(&session);
            tunnel.queue.set_session(session);
        }
    }

    /// Runs the tunnels' timers and sends at the end of a turn.
    pub(crate) fn drive_tunnels(&mut self) {
        if self.tunnels.is_empty() && self.tunnels.published_upstreams == 0 {
            return;
        }
        self.tunnels.publish_upstreams(&self.context);
        if self.tunnels.wake_ns.is_some_and(|at_ns| at_ns <= self.context.now.mono_ns) {
            self.advance_all_tunnels();
        }
        for conn in std::mem::take(&mut self.tunnels.dirty) {
            self.advance_tunnel(conn);
        }

        let mut paused = std::mem::take(&mut self.tunnels.paused);
        paused.retain(|conn| !resume_upstream(&mut self.context, &mut self.clients, *conn));
        self.tunnels.paused.append(&mut paused);
        self.tunnels.admit_queued_handshakes(&mut self.clients, self.context.now.mono_ns);
    }

    pub(crate) fn advance_all_tunnels(&mut self) {
        self.tunnels.wake_ns = None;
        for conn in self.tunnels.clients.iter().copied().collect::<Vec<_>>() {
            self.advance_tunnel(conn);
        }
    }

    pub(crate) fn advance_tunnel(&mut self, conn: ConnId) {
        let Some(mut connection) = self.clients.connections.take(conn) else { return };
        if connection.tunnel.as_ref().is_some_and(|it| it.in_doubt_since_ns().is_some()) {
            self.settle_doubt(&mut connection);
        }
        let Core { context, replication, waiting, tunnels, .. } = self;
        if connection.tunnel.is_some() {
            tunnels.drive_tunnel(context, replication, waiting, &mut connection);
        }
        self.reschedule_proxied(connection);
    }

    /// Puts a client back whose tunnel has changed, and wakes it if it has waited for that.
    fn reschedule_proxied(&mut self, connection: Box<Connection>) {
        if connection.is_tunnel_ready() {
            self.waiting.wake(connection.id);
        }
        self.reschedule_connection(connection);
    }

    /// Handles the result of a dial to the leader.
    pub(crate) fn on_tunnel_connected(&mut self, attempt: u64, result: Result<ConnId, OsError>) {
        let Core { context, replication, clients, waiting, tunnels, .. } = self;
        let pending = tunnels.pending_dials.remove(&attempt);
        let connection = pending.and_then(|(conn, _)| clients.connections.take(conn));
        let (Some((_, node)), Some(mut connection)) = (pending, connection) else {
            if let Ok(conn) = result {
                context.outputs.push(Output::Close { conn });
            }
            return;
        };
        match (&mut connection.tunnel, result) {
            (Some(tunnel), Ok(conn)) if tunnel.upstream.is_connecting(attempt) => {
                let (local_hello, authenticator) = replication.links.begin_tunnel(node);
                let authenticator = authenticator.map(Box::new);
                let opening = authenticator.as_ref().map(|authenticator| authenticator.call());
                tunnel.preface = opening.unwrap_or_else(|| local_hello.encode().to_vec());
                tunnel.handshake_input.clear();
                tunnel.upstream = Upstream::Handshaking {
                    conn,
                    node,
                    local_hello: Box::new(local_hello),
                    authenticator,
                };
                tunnels.client_by_upstream.insert(conn, connection.id);
            }
            (Some(tunnel), Err(_)) => {
                tunnel.upstream = Upstream::None;
                tunnel.schedule_retry(context.now.mono_ns);
            }
            (_, Ok(conn)) => context.outputs.push(Output::Close { conn }),
            (None, Err(_)) => {}
        }
        tunnels.drive_tunnel(context, replication, waiting, &mut connection);
        self.reschedule_proxied(connection);
    }

    /// Handles a completed TLS handshake, if `conn` is a tunnel.
    pub(crate) fn on_upstream_secured(&mut self, conn: ConnId, channel: Channel) {
        let client = self.tunnels.client_by_upstream.get(&conn);
        let connection = client.and_then(|client| self.clients.connections.get_mut(*client));
        let Some(tunnel) = connection.and_then(|it| it.tunnel.as_mut()) else { return };
        let Upstream::Handshaking { node, authenticator, .. } = &mut tunnel.upstream else {
            return;
        };
        if channel.peer.contradicts(self.replication.links.pin_of(*node)) {
            tracing::warn!(
                "cannot forward a client to the leader: {}",
                LinkError::OtherKey { node: node.0 }
            );
            self.on_upstream_ended(conn);
        } else if let Some(authenticator) = authenticator {
            authenticator.bind(channel.binding);
        }
    }

    /// Handles bytes from the leader, if `conn` is a tunnel.
    pub(crate) fn on_upstream_received(&mut self, conn: ConnId, bytes: &[u8]) {
        let Some(client) = self.tunnels.client_by_upstream.get(&conn).copied() else { return };
        let Some(mut connection) = self.clients.connections.take(client) else { return };
        let Core { context, replication, waiting, tunnels, .. } = self;
        tunnels.read_upstream(context, replication, waiting, &mut connection, bytes);
        if let Some(tunnel) = connection.tunnel.as_mut().filter(|it| !it.session_changes.is_empty())
        {
            let commands = std::mem::take(&mut tunnel.session_changes);
            self.apply_session_changes(&mut connection, commands);
        }
        self.tunnels.drive_tunnel(
            &mut self.context,
            &self.replication,
            &mut self.waiting,
            &mut connection,
        );
        self.tunnels.pause_upstream(&mut self.context, &mut connection);
        self.reschedule_proxied(connection);
    }

    /// Handles a tunnel that the leader closed, or that broke.
    pub(crate) fn on_upstream_ended(&mut self, conn: ConnId) {
        let Core { context, replication, clients, waiting, tunnels, .. } = self;
        let Some(client) = tunnels.client_by_upstream.get(&conn).copied() else { return };
        let Some(mut connection) = clients.connections.take(client) else { return };
        tunnels.lose_upstream(context, waiting, &mut connection);
        tunnels.drive_tunnel(context, replication, waiting, &mut connection);
        self.reschedule_proxied(connection);
    }

    /// On the leader: accepts a proxied client that has arrived on the peer port, if any.
    pub(crate) fn accept_tunnel(&mut self) {
        let Core { context, replication, clients, .. } = self;
        let Some(arrival) = replication.links.take_arrival() else { return };
        let conn = arrival.conn;
        let is_follower = matches!(replication.leadership.serving(), Serving::AsReplica(_));
        if is_follower || context.lifecycle.is_draining() || !replication.replicas.is_grouped() {
            return context.outputs.push(Output::Close { conn });
        }
        context.outputs.push(Output::AllowBackpressure { conn });
        context.counters.add(Counter::ConnectionsReceived, 1);
        let (id, address) = (clients.next_client_id(context), arrival.address);
        let mut login = context.initial_login();
        login.is_proven = true;
        let mut connection = Connection::new(conn, id, address, address, login, context.now);
        connection.speaker = Some(arrival.node);
        connection.update_meter();
        connection.farewell = Some(CLOSE);
        let (out, _) = connection.replies.begin();
        out.extend_from_slice(&arrival.answer);
        // Every node bounds its own clients, and may have as many as this one.
        let own_clients = context.clients_max().max(clients.connections.served_by_node());
        let tunnels_max = (context.config.maxclients
            * replication.membership.other_nodes().count())
        .min(context.client_descriptors().saturating_sub(own_clients));
        if clients.connections.tunnelled_to_node() >= tunnels_max {
            context.counters.add(Counter::ConnectionsRefused, 1);
            out.extend_from_slice(b"-ERR max number of clients reached\r\n");
            connection.closing = true;
        }
        clients.connections.insert(connection);
        clients.mark_dirty(conn);
        if !arrival.rest.is_empty() {
            self.on_received(conn, &arrival.rest);
        }
    }

    /// Dismisses these proxied clients, so that they retry at the current leader. Unanswered
    /// commands have not run: a client with a running one is disconnected instead. Returns the
    /// number of clients.
    pub(crate) fn close_inbound_tunnels(
        &mut self,
        is_selected: impl Fn(&Connection) -> bool,
    ) -> usize {
        let proxied = self
            .clients
            .connections
            .iter()
            .filter(|c| c.is_tunnelled() && is_selected(c) && !c.closing);
        let proxied: Vec<ConnId> = proxied.map(|connection| connection.id).collect();
        for &conn in &proxied {
            let Some(mut connection) = self.clients.connections.take(conn) else { continue };
            if connection.has_running_command() {
                self.clients.connections.put_back(connection);
                self.close_connection(conn);
                continue;
            }
            self.cancel_wait(&mut connection);
            self.unwatch_all(&mut connection);
            subscribers::send_to_follower(self, &mut connection);
            connection.query = QueryBuffer::default();
            connection.farewell = Some(GO_ON);
            connection.closing = true;
            self.reschedule_connection(connection);
        }
        proxied.len()
    }

    /// On the leader: detects unresponsive followers.
    pub(crate) fn detect_follower_timeouts(&mut self) {
        if !self.context.is_coordinator() || !self.replication.replicas.is_grouped() {
            return;
        }
        if !matches!(self.replication.leadership.serving(), Serving::Everything) {
            return self.tunnels.follower_liveness = Default::default();
        }
        for (node, _) in self.replication.membership.other_nodes().collect::<Vec<_>>() {
            let heard_ns = self.replication.links.heard_ns(node);
            let now_ns = self.context.now.mono_ns;
            // Only a member of the first shard's group sends this core a message in each heartbeat.
            let members = self.replication.replicas.first_shard_members();
            let is_busy = [node, NodeId(self.context.node.node)]
                .into_iter()
                .any(|it| self.context.is_node_busy(Some(it)));
            let brief_ns = (members.is_some_and(|it| it.contains(node)) && !is_busy)
                .then(|| self.context.config.election_timeout_ns());
            let liveness = &mut self.tunnels.follower_liveness;
            let Some(silence) = liveness.check(node, heard_ns, now_ns, brief_ns) else { continue };
            for core in self.context.other_cores() {
                self.context.outbox.send(core, Message::Silent { node, silence });
            }
            self.on_follower_silent(node, silence);
        }
    }

    pub(crate) fn on_follower_silent(&mut self, node: NodeId, silence: Silence) {
        let takes_elements = |client: &Connection| {
            matches!(&client.waiting, Waiting::Key(blocked) if !blocked.retrying)
                && client.last_command.is_some_and(is_writer)
                && !client.has_running_command()
                && !Fault::SilentFollowerServed.is_injected()
        };
        let clients = self.close_inbound_tunnels(|client| {
            client.speaker == Some(node) && (silence == Silence::Lasting || takes_elements(client))
        });
        if clients > 0 {
            tracing::warn!(
                node = node.0,
                clients,
                "follower is silent; closing forwarded connections, which it reopens if it returns"
            );
        }
    }
}

/// Whether a command, or the transaction that EXEC ends, sends a message.
fn may_publish(connection: &Connection, spec: &CommandSpec) -> bool {
    match (&connection.transaction, spec.run) {
        (Some(queued), Run::Server(ServerCommand::Exec)) => {
            !queued.failed && queued.specs.iter().any(|it| publishes(it))
        }
        _ => publishes(spec),
    }
}

fn is_login(spec: &CommandSpec) -> bool {
    use ServerCommand::{Auth, Hello, Reset};
    matches!(spec.run, Run::Server(Auth | Hello | Reset))
}

/// Whether an ACL DRYRUN in the transaction needs the leader's compaction rules.
fn reads_rules(transaction: &Transaction) -> bool {
    let mut commands = transaction.commands().iter().map(OwnedArgs::as_args);
    commands.any(|args| find_command(args).is_ok_and(|it| dry_run_deletion(it, args).is_some()))
}
