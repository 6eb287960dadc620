//! Decides whether a follower runs a command locally, proxies it through the client's tunnel (its
//! own connection to the leader), or both, and keeps the replies in order.
//!
//! Invariant: while a client's proxy queue is not empty, none of its replies is held locally.
//! Immediate local replies take a slot in the queue; slower commands wait until it is empty.
//!
//! Invariant: all queued commands have the connection's present session state (ADR 103). A command
//! that changes it here waits for an empty queue. One that changes it at the leader is the last in
//! the queue, and takes effect here with its reply.

use base::limits::{TUNNEL_BYTES_MAX, TUNNEL_COMMANDS_MAX};
use engine::args::{Args, OwnedArgs};
use engine::command::call::{Run, ServerCommand};
use engine::command::place::{ClientState, Place};
use engine::command::property::Property;
use engine::command::spec::CommandSpec;
use engine::command::spec::flag::{
    BLOCKING, FAST, INDEX, READONLY, SETS_REPLY_MODE, SYSTEM, WRITE,
};
use faults::Fault;
use replication::buggify::{Point, takes_rare_path};

use super::session::session_of;
use super::state::Tunnels;
use crate::clients::waiting_room::WaitingRoom;
use crate::connection::Connection;
use crate::connection::order::Seen;
use crate::connection::session::SessionChange;
use crate::connection::timeout::BlockingTimeout;
use crate::connection::tunnel::listens::UpstreamObserver;
use crate::connection::tunnel::queue::{Kind, ProxiedCommand};
use crate::connection::tunnel::words::write_command;
use crate::connection::tunnel::{Tunnel, TunnelWait};
use crate::connection::waiting::Waiting;
use crate::context::Context;
use crate::metrics::counters::Counter;

impl Tunnels {
    pub(crate) fn proxy_command(
        &mut self,
        context: &mut Context,
        waiting: &mut WaitingRoom,
        connection: &mut Connection,
        spec: &CommandSpec,
        args: Args<'_>,
    ) {
        if connection.replies.has_held() {
            return waiting.enter(connection, Waiting::for_tunnel(args, TunnelWait::Local));
        }
        let is_logged = !is_repeatable(spec) && acts_through_log(spec);
        if connection.tunnel.as_ref().is_some_and(|it| it.must_wait(is_logged, context.now.mono_ns))
        {
            return waiting.enter(connection, Waiting::for_tunnel(args, TunnelWait::Empty));
        }
        let kind = match spec.run {
            Run::Server(ServerCommand::Watch) => Kind::Watch,
            Run::Server(ServerCommand::Unwatch) => Kind::Unwatch,
            Run::Server(ServerCommand::Subscribe) => Kind::Subscribe,
            _ => Kind::Plain,
        };
        if kind == Kind::Subscribe && connection.listening.classes != context.config.notified {
            if connection.is_tunnel_busy() {
                return waiting.enter(connection, Waiting::for_tunnel(args, TunnelWait::Empty));
            }
            connection.change_session(SessionChange::EventClasses(context.config.notified));
        }
        connection.watch_lost &= kind != Kind::Unwatch;
        let is_observer_change = UpstreamObserver::awaits_reply_to(spec);
        let blocking = spec.has(BLOCKING) && !BlockingTimeout::is_left_out(spec, args);
        let is_kept = is_observer_change || kind == Kind::Subscribe;
        let proxied = ProxiedCommand {
            kind,
            silent: connection.is_silent(),
            harmless: is_repeatable(spec),
            is_logged,
            is_unloggable: blocking || !has_logged_reply(spec),
            sets_caching: spec.is(Property::SetsCaching),
            publishes: publishes(spec),
            may_publish: can_publish(spec),
            reads: shows_data(spec),
            is_cheap: spec.has(FAST),
            blocking,
            patience: BlockingTimeout::of(spec, args).map(Box::new),
            protocol: connection.protocol,
            after: Vec::from_iter(is_kept.then(|| OwnedArgs::copy_of(args))),
            ..ProxiedCommand::default()
        };
        self.enqueue_for_leader(context, waiting, connection, proxied, |text| {
            write_command(text, args.iter_from(0))
        });
        if let Some(tunnel) = connection.tunnel.as_mut().filter(|_| !is_observer_change) {
            tunnel.observer.note(spec, args);
        }
        // This node checks later commands against the client's subscriptions and rights.
        if (is_observer_change || spec.is_subscribe() || spec.has(SYSTEM)) && !connection.closing {
            waiting.enter(connection, Waiting::next_for_tunnel(TunnelWait::Empty));
        }
    }

    /// The client's tunnel, taken out of its connection.
    pub(crate) fn take_tunnel(&mut self, connection: &mut Connection) -> Box<Tunnel> {
        connection.tunnel.take().unwrap_or_else(|| {
            self.clients.insert(connection.id);
            Box::new(Tunnel { session_stale: true, ..Tunnel::default() })
        })
    }

    /// Queues a command for the leader.
    pub(crate) fn enqueue_for_leader(
        &mut self,
        context: &mut Context,
        waiting: &mut WaitingRoom,
        connection: &mut Connection,
        mut proxied: ProxiedCommand,
        write: impl FnOnce(&mut Vec<u8>),
    ) {
        if !(proxied.silent && proxied.harmless || Fault::LeaderReplyForgotten.is_injected()) {
            connection.replies.order.seen = Seen::Leader;
        }
        let id = connection.id;
        let mut tunnel = self.take_tunnel(connection);
        if tunnel.is_half_closed {
            // This connection to the leader is already half-closed.
            assert!(tunnel.queue.is_empty(), "a half-closed tunnel must have no queued commands");
            self.close_upstream(&tunnel.upstream, &mut context.outputs);
            tunnel.reset_upstream();
            self.end_ledger(&mut tunnel);
        }
        let mut session = None;
        if std::mem::take(&mut tunnel.session_stale) {
            let current_session = session_of(connection);
            if current_session != tunnel.session {
                tunnel.session.clone_from(&current_session);
                session = Some(current_session);
            }
        }
        proxied.follows_caching = tunnel.observer.is_caching_given;
        tunnel.queue.push(proxied, session.as_deref(), write);
        context.counters.add(Counter::Tunnelled, 1);
        if !std::mem::replace(&mut tunnel.is_scheduled, true) {
            self.dirty.push(id);
        }
        let is_full = tunnel.queue.bytes() > TUNNEL_BYTES_MAX
            || tunnel.queue.len() > TUNNEL_COMMANDS_MAX
            || takes_rare_path(Point::TunnelFull);
        connection.tunnel = Some(tunnel);
        if is_full {
            waiting.enter(connection, Waiting::next_for_tunnel(TunnelWait::Room));
        }
    }

    /// Sends the leader a PING whose reply is dropped. The client's current command goes on.
    pub(crate) fn ping_silently(
        &mut self,
        context: &mut Context,
        waiting: &mut WaitingRoom,
        connection: &mut Connection,
    ) {
        let protocol = connection.protocol;
        let proxied =
            ProxiedCommand { silent: true, harmless: true, protocol, ..ProxiedCommand::default() };
        self.enqueue_for_leader(context, waiting, connection, proxied, |text| {
            write_command(text, [&b"PING"[..]].into_iter());
        });
        waiting.leave(connection);
        if let Some(tunnel) = &mut connection.tunnel {
            tunnel.observer.is_caching_given = false;
        }
    }

    /// Ends the client's watches at the leader, and drops the reply.
    pub(crate) fn unwatch_upstream(
        &mut self,
        context: &mut Context,
        waiting: &mut WaitingRoom,
        connection: &mut Connection,
    ) {
        connection.watch_lost = false;
        if connection.tunnel.as_ref().is_some_and(|tunnel| tunnel.queue.watches()) {
            let proxied = ProxiedCommand {
                kind: Kind::Unwatch,
                silent: true,
                harmless: true,
                protocol: connection.protocol,
                ..ProxiedCommand::default()
            };
            self.enqueue_for_leader(context, waiting, connection, proxied, |text| {
                write_command(text, [&b"UNWATCH"[..]].into_iter());
            });
        }
    }
}

/// Whether a command changes nothing outside its connection, so that another leader may run it too.
pub(crate) fn is_repeatable(spec: &CommandSpec) -> bool {
    use ServerCommand::*;
    spec.is_read()
        || spec.waits_for_nodes()
        || spec.changes_session()
        || spec.has(SETS_REPLY_MODE)
        || match spec.run {
            Run::Server(Echo | Info | Ping | Pubsub | Subscribe | Time) => true,
            Run::Server(Tracking | Unwatch | Watch) => true,
            Run::Server(Eval) => spec.has(READONLY),
            Run::Server(_) => spec.is(Property::Repeatable),
            _ => false,
        }
}

/// Whether a command has no effect unless its log entry is committed.
pub(crate) fn acts_through_log(spec: &CommandSpec) -> bool {
    spec.is_script() || matches!(spec.run, Run::Engine(_)) && !spec.has(SYSTEM)
}

/// Whether a follower can give the reply to a command that a surviving write has overtaken, unless
/// the command blocks. Only operations on keys have their replies logged.
pub(super) fn has_logged_reply(spec: &CommandSpec) -> bool {
    use ServerCommand::{Eval, Publish, Unwatch, Watch};
    match spec.run {
        Run::Engine(_) => !spec.has(INDEX) && (spec.names_keys() || spec.has(WRITE)),
        Run::Server(Eval | Publish | Unwatch | Watch) => true,
        _ => spec.is(Property::SetsCaching),
    }
}

pub(super) fn can_publish(spec: &CommandSpec) -> bool {
    publishes(spec) || spec.is_script() && !spec.has(READONLY)
}

pub(super) fn publishes(spec: &CommandSpec) -> bool {
    matches!(spec.run, Run::Server(ServerCommand::Publish))
}

pub(super) fn shows_data(spec: &CommandSpec) -> bool {
    spec.is_read() || spec.is_script()
}

/// Fails all of a client's queued commands, for lack of a leader.
pub(crate) fn fail_proxied_commands(
    context: &mut Context,
    connection: &mut Connection,
    text: &str,
) {
    let Some(tunnel) = &mut connection.tunnel else { return };
    let (out, _) = connection.replies.begin();
    tunnel.queue.refuse_all(text, out);
    tunnel.session.clear();
    tunnel.session_stale = true;
    connection.replies.order.record_error(text.as_bytes());
    context.count_error(text.as_bytes());
}

/// Whether a locally answered command matters to CLIENT TRACKING at the leader. Either it consumes
/// a CLIENT CACHING, which applies only to the next command, or it is CLIENT ID, whose result may
/// become a REDIRECT target that the leader must know.
pub(crate) fn affects_tracking(connection: &Connection, spec: &CommandSpec) -> bool {
    let tunnel = connection.tunnel.as_deref();
    match spec.is_subcommand() && spec.is(Property::RevealsClientId) {
        true => !connection.reads_replica && tunnel.and_then(Tunnel::node).is_none(),
        false => !spec.keeps_caching() && tunnel.is_some_and(|it| it.observer.is_caching_given),
    }
}

/// Where a follower runs a client's command.
pub(crate) fn execution_site(connection: &Connection, spec: &CommandSpec) -> Place {
    // WATCH runs at the leader, so reads until EXEC must too: a local one could be stale.
    let is_watching = connection.tunnel.as_ref().is_some_and(|tunnel| tunnel.queue.watches());
    // Only the leader tracks reads. A cache's PING asks whether invalidations still arrive.
    let has_upstream_pushes = connection.listens_upstream();
    if has_upstream_pushes && matches!(spec.run, Run::Server(ServerCommand::Ping)) {
        return Place::Primary;
    }
    let reads_locally = connection.reads_replica && !is_watching && !has_upstream_pushes
        || Fault::FollowerAnswers.is_injected();
    let (in_multi, subscribed) = (connection.transaction.is_some(), connection.hears_upstream());
    spec.place(ClientState {
        reads_here: reads_locally,
        watches: is_watching,
        in_multi,
        subscribed,
    })
}
