//! Commands that the server implements itself, rather than the engine.

use engine::args::{Args, OwnedArgs};
use engine::command::call::ServerCommand as Command;
use engine::command::property::Property;
use engine::command::spec::CommandSpec;
use engine::command::spec::flag::SYSTEM;
use engine::command::table::write_help;

use super::users;
use crate::admin::acl_command::acl_command;
use crate::admin::archive::archive_command;
use crate::admin::client::client_command;
use crate::admin::cluster::cluster_command;
use crate::admin::command_command::command_command;
use crate::admin::config_command::config_command;
use crate::admin::debug::debug_command;
use crate::admin::encryption::encryption_command;
use crate::admin::failover::failover;
use crate::admin::hello::hello;
use crate::admin::hotkeys::hotkeys_command;
use crate::admin::info::info;
use crate::admin::latency::latency_command;
use crate::admin::login::auth;
use crate::admin::lolwut::lolwut;
use crate::admin::memory_command::memory_command;
use crate::admin::node_token::token_command;
use crate::admin::nodes::nodes_command;
use crate::admin::replication::replicaof;
use crate::admin::save::{bgsave, lastsave, save};
use crate::admin::session::{
    module_command, ping, quit, select, set_read_mode, shutdown, write_time,
};
use crate::admin::slowlog::log_command;
use crate::admin::transaction::{multi, watch};
use crate::admin::wait::{parse_wait_args, wait_in_transaction};
use crate::connection::session::SessionChange;
use crate::connection::waiting::{AckCounts, NodeWait, WaitArgs, Waiting};
use crate::connection::{Connection, ReplyMode};
use crate::core::Core;
use crate::core::loading::loading_command;
use crate::fan_outs::ReplyKind;
use crate::mesh::message::Message;
use crate::mesh::routing::fan_out::{CoreRequest, Requester, WatchMode};

impl Core {
    pub(crate) fn run_server_command(
        &mut self,
        connection: &mut Connection,
        command: Command,
        spec: &'static CommandSpec,
        args: Args<'_>,
        in_exec: bool,
    ) {
        let Core { context, store, replication, waiting, pubsub, fan_outs, .. } = self;
        let (name, epoch) = (spec.name, replication.leadership.epoch().0);
        // A client's earlier messages go to those who were subscribed before its next command.
        if !connection.messages.is_empty()
            && (spec.is_subscribe() || spec.is(Property::KillsClients))
        {
            pubsub.publish_due(context, store, connection);
            if !connection.messages.is_empty() && !in_exec {
                return waiting.enter(connection, Waiting::for_release(args));
            }
        }
        match command {
            Command::Ping => ping(connection, args),
            Command::Echo => connection.reply(|reply| reply.bulk(args.at(1))),
            Command::Select => select(&self.context, connection, args),
            Command::Acl if spec.has(SYSTEM) => users::change_users(self, connection, name, args),
            // The next start would take the outdated users in the file for an edit.
            Command::Acl if name == "save" && !replication.has_current_users(context) => {
                connection.reply(|reply| reply.error(crate::replica::system::NO_LEASE))
            }
            Command::Acl => acl_command(context, &store.shards, fan_outs, connection, name, args),
            Command::Auth => auth(context, connection, args, in_exec),
            Command::Hello => hello(context, replication, connection, args, in_exec),
            Command::Quit => quit(connection),
            Command::Reset => self.reset_connection(connection),
            Command::Time => connection.reply(|reply| write_time(context, reply)),
            Command::Multi => multi(connection),
            Command::Exec | Command::Eval => unreachable!("`run_locally` and jobs run these"),
            Command::Script => self.scripts.command(context, fan_outs, connection, name, args),
            Command::Function => self.function_command(connection, name, args),
            Command::Search => crate::routes::search::command(self, connection, spec, args),
            Command::Discard => self.discard(connection),
            Command::Watch => watch(context, store, connection, (spec, epoch), args),
            Command::Publish if in_exec => pubsub.queue_publication(connection, spec, args),
            Command::Publish => pubsub.publish(context, store, waiting, connection, spec, args),
            Command::Subscribe | Command::Monitor | Command::Tracking => {
                self.run_subscription_command(connection, spec, args, in_exec)
            }
            Command::Unwatch => self.unwatch(connection),
            Command::ClientCommand => {
                client_command(context, replication, fan_outs, connection, name, args)
            }
            Command::Config => {
                config_command(context, replication, fan_outs, connection, name, args, in_exec)
            }
            Command::Info => info(context, replication, fan_outs, connection, args),
            Command::Command => command_command(connection, spec, args),
            Command::Help => connection.reply(|reply| write_help(reply, args.at(0))),
            Command::Slowlog => log_command(context, fan_outs, connection, name, args),
            Command::Hotkeys => hotkeys_command(context, fan_outs, connection, name, args),
            Command::Latency => latency_command(fan_outs, name, args),
            Command::Memory => memory_command(context, fan_outs, connection, name),
            Command::Debug => debug_command(context, fan_outs, connection, name, args),
            Command::Loading => loading_command(self, connection, args),
            Command::Lolwut => lolwut(context, connection, args),
            Command::Lastsave => lastsave(fan_outs),
            Command::Bgsave => bgsave(store, fan_outs, connection, spec, args),
            Command::Cluster => cluster_command(context, replication, connection, name, args),
            Command::Migrate => super::migration::migrate(self, connection, spec, args, None),
            Command::Module => module_command(connection, args),
            Command::Replicaof => replicaof(context, replication, connection, args),
            Command::Sync => super::sync::command(self, connection, name, args),
            Command::Save => save(store, fan_outs, connection),
            Command::Role => fan_outs.ask(CoreRequest::Snapshot, ReplyKind::Role),
            Command::Asking => set_read_mode(context, replication, connection, spec),
            Command::Wait | Command::Waitaof => self.wait_command(connection, args, in_exec),
            Command::Shutdown => shutdown(context, fan_outs, connection, args),
            Command::Nodes => nodes_command(context, fan_outs, connection, args),
            Command::Standby => crate::backup::role::standby_command(self, connection, args),
            Command::Archive => archive_command(context, fan_outs, connection, args),
            Command::Encryption => encryption_command(context, fan_outs, connection, args),
            Command::NodeToken => token_command(context, fan_outs, connection, args),
            Command::Failover => failover(context, replication, fan_outs, connection, args),
            Command::Pubsub => pubsub.pubsub_command(connection, name, args),
        }
    }

    /// SUBSCRIBE, CLIENT TRACKING and related commands, and MONITOR.
    fn run_subscription_command(
        &mut self,
        connection: &mut Connection,
        spec: &'static CommandSpec,
        args: Args<'_>,
        in_exec: bool,
    ) {
        let Core { context, store, waiting, pubsub, fan_outs, replication, .. } = self;
        let (shards, epoch) = (&mut store.shards, replication.leadership.epoch().0);
        if spec.is_subscribe() {
            let (update, output) = pubsub.subscribe(context, connection, (spec, epoch), args);
            pubsub.update_proxied_classes(context, shards, connection);
            fan_outs.reply_after_broadcast(context, waiting, connection, update, output);
        } else if spec.is(Property::Monitors) {
            pubsub.monitor_command(context, shards, connection, in_exec);
        } else {
            let parts = (context, shards, fan_outs);
            pubsub.tracking_command(parts, connection, spec.name, args, in_exec);
        }
    }

    fn wait_in_exec(&mut self, connection: &mut Connection, args: Args<'_>) {
        let Core { context, store, fan_outs, .. } = self;
        wait_in_transaction(context, store, fan_outs, connection, args);
    }

    fn unwatch(&mut self, connection: &mut Connection) {
        self.unwatch_all(connection);
        connection.reply_ok();
    }

    pub(crate) fn discard(&mut self, connection: &mut Connection) {
        let was_in_multi = connection.transaction.take().is_some();
        if was_in_multi {
            self.unwatch_all(connection);
        }
        connection.reply(|reply| match was_in_multi {
            true => reply.ok(),
            false => reply.error("ERR DISCARD without MULTI"),
        });
    }

    fn reset_connection(&mut self, connection: &mut Connection) {
        connection.transaction = None;
        self.unwatch_all(connection);
        self.pubsub.remove_client(&mut self.context, &mut self.store.shards, connection);
        self.tunnels.unsubscribe_upstream(&mut self.context, connection);
        if connection.reply_mode != ReplyMode::Skipping {
            connection.reply_mode = ReplyMode::On;
        }
        connection.change_session(SessionChange::Reset(self.context.initial_login()));
        connection.reply(|reply| reply.simple("RESET"));
    }

    /// WAIT replicas milliseconds, and WAITAOF local replicas milliseconds.
    fn wait_command(&mut self, connection: &mut Connection, args: Args<'_>, in_exec: bool) {
        if in_exec {
            return self.wait_in_exec(connection, args);
        }
        let Core { context, store, waiting, .. } = self;
        let wait_args = match parse_wait_args(context, store, args) {
            Ok(wait_args) => wait_args,
            Err(error) => return connection.reply(|reply| reply.error(error)),
        };
        if connection.has_unreleased(&store.released) {
            return waiting.enter(connection, Waiting::for_release(args));
        }
        if connection.ended && wait_args.nodes > 0 {
            // The client has disconnected, so do not start a wait that may never end.
            return connection.closing = true;
        }
        let deadline_ns = context.deadline_after(wait_args.timeout_ms);
        self.begin_node_wait(connection, OwnedArgs::copy_of(args), wait_args, deadline_ns);
    }

    /// Asks the new owners of the shards on behalf of the clients in WAIT and WAITAOF.
    pub(crate) fn renew_node_waits(&mut self) {
        let waiting =
            self.clients.connections.iter().filter(|it| matches!(it.waiting, Waiting::Nodes(_)));
        for conn in Vec::from_iter(waiting.map(|connection| connection.id)) {
            let Some(mut connection) = self.clients.connections.take(conn) else { continue };
            if let Waiting::Nodes(wait) = self.waiting.leave(&mut connection) {
                self.begin_node_wait(&mut connection, wait.command, wait.args, wait.deadline_ns);
            }
            self.clients.connections.put_back(connection);
        }
    }

    fn begin_node_wait(
        &mut self,
        connection: &mut Connection,
        command: OwnedArgs,
        args: WaitArgs,
        deadline_ns: Option<u64>,
    ) {
        let Core { context, store, replication, waiting, .. } = self;
        let ticket = context.next_ticket();
        let cores = context.cores_with_shards();
        let reason = Waiting::Nodes(NodeWait {
            command,
            ticket,
            deadline_ns,
            args,
            cores: cores.len(),
            acks: AckCounts::default(),
        });
        waiting.enter(connection, reason);
        let requester = Requester { core: context.id, ticket };
        for core in cores {
            if core == context.id {
                replication.watch_durability(store, requester, WatchMode::Always);
                continue;
            }
            let request = CoreRequest::Holders(WatchMode::Always);
            context.outbox.send(core, Message::Request { from: context.id, ticket, request });
        }
    }
}
