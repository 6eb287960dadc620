//! Commands that the server implements itself, and the requests that they broadcast to all cores.

use base::limits::IDLE_BUFFER_BYTES_MAX;
use base::resp::write_reply;
use engine::args::{Args, OwnedArgs};
use engine::command::call::{ServerCommand as Command, reply_too_long};
use engine::command::spec::CommandSpec;
use engine::command::spec::flag::SYSTEM;
use engine::command::table::write_help;
use engine::error::CommandResult;
use engine::limits::REPLY_BYTES_MAX;
use engine::reply::Protocol;

use super::slice::NOT_IN_SCRIPTS;
use super::{kill, users};
use crate::admin::acl_command::{acl_command, write_log};
use crate::admin::answers::{refusal_of, sum_of, write_client_lines};
use crate::admin::archive::archive_command;
use crate::admin::client::{client_command, list_clients};
use crate::admin::cluster::cluster_command;
use crate::admin::command_command::command_command;
use crate::admin::config_command::config_command;
use crate::admin::debug::{apply_debug_setting, debug_command};
use crate::admin::encryption::{answer_encryption, answer_key_status, encryption_command};
use crate::admin::failover::failover;
use crate::admin::hello::hello;
use crate::admin::hotkeys::{hotkeys_command, write_hotkeys};
use crate::admin::info::{all_sections, info, info_text, with_presented_role};
use crate::admin::latency::{latency_command, write_events, write_histograms};
use crate::admin::login::auth;
use crate::admin::lolwut::lolwut;
use crate::admin::memory_command::{memory_command, write_memory};
use crate::admin::node_token::{answer_token, token_command};
use crate::admin::nodes::{answer_members, answer_split, describe_nodes, nodes_command};
use crate::admin::replication::{replicaof, role};
use crate::admin::rights::note_refusal;
use crate::admin::save::{answer_checkpoint, bgsave, last_save_unix_s, lastsave, save};
use crate::admin::session::{module_command, ping, quit, read_mode, select, shutdown, time};
use crate::admin::shards::{answer_shards, write_text};
use crate::admin::slowlog::{log_command, write_entries, write_passages};
use crate::admin::transaction::{multi, watch};
use crate::admin::wait::{check_wait, wait_in_transaction, write_holders};
use crate::connection::replies::{Hold, take_long_body};
use crate::connection::waiting::{Heard, NodeWait, Waiting};
use crate::connection::{Connection, ReplyMode};
use crate::core::{Core, settings};
use crate::crossing::inquiries::{Pending, Purpose};
use crate::mesh::message::Message;
use crate::mesh::question::{Answer, Asker, Question, Watching, total_count};
use crate::metrics::measure::Measures;
use crate::metrics::memory_figures::Figures;
use crate::metrics::probe::{Asked, Probe, Told};
use crate::pubsub::tracking::{NO_TARGET, find_target};

impl Core {
    pub(crate) fn run_server_command(
        &mut self,
        connection: &mut Connection,
        command: Command,
        spec: &'static CommandSpec,
        args: Args<'_>,
        in_exec: bool,
    ) {
        let Core { context, store, replication, waiting, pubsub, inquiries, .. } = self;
        let (name, period) = (spec.name, replication.leadership.period().0);
        match command {
            Command::Ping => ping(connection, args),
            Command::Echo => connection.reply(|reply| reply.bulk(args.at(1))),
            Command::Select => select(connection, args),
            Command::Acl if spec.has(SYSTEM) => users::change(self, connection, name, args),
            Command::Acl => acl_command(context, inquiries, connection, name, args),
            Command::Auth => auth(context, connection, args, in_exec),
            Command::Hello => hello(context, replication, connection, args, in_exec),
            Command::Quit => quit(connection),
            Command::Reset => self.reset(connection),
            Command::Time => time(context, connection),
            Command::Multi => multi(connection),
            Command::Exec | Command::Eval => unreachable!("`run_here` and jobs run these"),
            Command::Script => self.scripts.command(context, inquiries, connection, name, args),
            Command::Function => self.function(connection, name, args),
            Command::Search => super::search::command(self, connection, spec, args),
            Command::Discard => self.discard(connection),
            Command::Watch => watch(context, store, connection, (spec, period), args),
            Command::Publish if in_exec => pubsub.publish_in_transaction(connection, spec, args),
            Command::Publish => pubsub.publish(context, store, waiting, connection, spec, args),
            Command::Subscribe | Command::Monitor | Command::Tracking => {
                self.listen(connection, spec, args, in_exec)
            }
            Command::Unwatch => self.unwatch(connection),
            Command::ClientCommand => {
                client_command(context, &replication.leadership, inquiries, connection, name, args)
            }
            Command::Config => {
                config_command(context, replication, inquiries, connection, name, args, in_exec)
            }
            Command::Info => info(context, replication, inquiries, connection, args),
            Command::Command => command_command(connection, spec, args),
            Command::Help => connection.reply(|reply| write_help(reply, args.at(0))),
            Command::Slowlog => log_command(context, inquiries, connection, name, args),
            Command::Hotkeys => hotkeys_command(context, inquiries, connection, name, args),
            Command::Latency => latency_command(inquiries, name, args),
            Command::Memory => memory_command(context, inquiries, connection, name),
            Command::Debug => debug_command(context, inquiries, connection, name, args),
            Command::Lolwut => lolwut(context, connection, args),
            Command::Lastsave => lastsave(inquiries),
            Command::Bgsave => bgsave(store, inquiries, connection, spec, args),
            Command::Cluster => cluster_command(context, replication, connection, name, args),
            Command::Migrate => super::migration::migrate(self, connection, spec, args, None),
            Command::Module => module_command(connection, args),
            Command::Replicaof => replicaof(context, replication, connection, args),
            Command::Sync => super::sync::command(self, connection, name, args),
            Command::Save => save(store, inquiries, connection),
            Command::Role => inquiries.ask(Question::Snapshot, Purpose::Role),
            Command::Asking => read_mode(context, replication, connection, spec),
            Command::Wait | Command::Waitaof => self.wait(connection, spec, args, in_exec),
            Command::Shutdown => shutdown(context, inquiries, connection, args),
            Command::Nodes => nodes_command(context, inquiries, connection, args),
            Command::Standby => crate::core::role::command(self, connection, args),
            Command::Archive => archive_command(context, inquiries, connection, args),
            Command::Encryption => encryption_command(context, inquiries, connection, args),
            Command::NodeToken => token_command(context, inquiries, connection, args),
            Command::Failover => failover(context, replication, inquiries, connection, args),
            Command::Pubsub => pubsub.pubsub_command(connection, name, args),
        }
    }

    /// SUBSCRIBE, CLIENT TRACKING and related commands, and MONITOR.
    fn listen(
        &mut self,
        connection: &mut Connection,
        spec: &'static CommandSpec,
        args: Args<'_>,
        in_exec: bool,
    ) {
        let Core { context, store, waiting, pubsub, inquiries, replication, .. } = self;
        let (shards, period) = (&mut store.shards, replication.leadership.period().0);
        if spec.is_subscribe() {
            let (news, said) = pubsub.subscribe(context, connection, (spec, period), args);
            let is_of_follower = connection.is_subscribed() && connection.is_tunnelled();
            let classes = is_of_follower.then_some(connection.listening.classes);
            pubsub.change_listener(context, shards, connection, |listener| {
                listener.classes = classes.unwrap_or_default();
            });
            inquiries.say_once_told(context, waiting, connection, news, said);
        } else if spec.name == "monitor" {
            pubsub.monitor(context, shards, connection, in_exec);
        } else {
            let parts = (context, shards, inquiries);
            pubsub.tracking_command(parts, connection, spec.name, args, in_exec);
        }
    }

    fn wait_in_exec(&mut self, connection: &mut Connection, args: Args<'_>) {
        let Core { context, store, inquiries, .. } = self;
        wait_in_transaction(context, store, inquiries, connection, args);
    }

    fn unwatch(&mut self, connection: &mut Connection) {
        self.unwatch_all(connection);
        connection.reply_ok();
    }

    pub(crate) fn discard(&mut self, connection: &mut Connection) {
        let began = connection.transaction.take().is_some();
        if began {
            self.unwatch_all(connection);
        }
        connection.reply(|reply| match began {
            true => reply.ok(),
            false => reply.error("ERR DISCARD without MULTI"),
        });
    }

    fn reset(&mut self, connection: &mut Connection) {
        connection.transaction = None;
        self.unwatch_all(connection);
        self.pubsub.forget_client(&mut self.context, &mut self.store.shards, connection);
        self.tunnels.unsubscribe_upstream(&mut self.context, connection);
        connection.db = 0;
        connection.protocol = Protocol::Resp2;
        connection.reply_mode = ReplyMode::On;
        connection.name.clear();
        connection.no_evict = false;
        connection.no_touch = false;
        connection.hears_moves = false;
        (connection.reads_replica, connection.filtering.reads_copies) = (false, false);
        connection.login = self.context.auth.first_login();
        connection.reply(|reply| reply.simple("RESET"));
    }

    /// Asks every core, this one included; the client's reply comes when all have answered.
    pub(crate) fn ask_everywhere(
        &mut self,
        connection: &mut Connection,
        question: Question,
        purpose: Purpose,
    ) {
        if self.context.settings.is_in_script {
            return self.answer_alone(connection, &purpose);
        }
        let ticket = self.context.next_ticket();
        let asker = Asker { core: self.context.id, ticket };
        let own = self.answer_question(&question, asker, Some(connection));
        let mut pending = Pending {
            conn: connection.id,
            purpose,
            missing: self.context.config.cores - 1,
            answers: Vec::new(),
        };
        match own {
            Answer::Later => pending.missing += 1,
            own => pending.answers.push(own),
        }
        if pending.missing == 0 {
            self.pubsub.on_answered(
                &mut self.context,
                &mut self.store.shards,
                connection,
                &mut pending,
            );
            let bytes = self.answers_reply(connection.protocol, &pending.purpose, &pending.answers);
            let is_silent = connection.is_silent();
            return match connection.replies.begin() {
                (out, 0) if bytes.len() > IDLE_BUFFER_BYTES_MAX && !is_silent => *out = bytes,
                _ => connection.reply(|reply| reply.raw(&bytes)),
            };
        }
        self.inquiries.pending.insert(ticket, pending);
        self.context.ask_others(ticket, &question);
        connection.expect_answer(ticket, false);
        self.waiting.enter(connection, Waiting::Answer);
    }

    /// Answers a script's command without waiting. The script's own writes are on no disk yet.
    fn answer_alone(&mut self, connection: &mut Connection, purpose: &Purpose) {
        let bytes = match purpose {
            Purpose::Wait { aof: false } => b":0\r\n".to_vec(),
            Purpose::Wait { aof: true } => b"*2\r\n:0\r\n:0\r\n".to_vec(),
            Purpose::Info { .. } | Purpose::LastSave => {
                let answers = self.snapshots_for_script(connection);
                self.answers_reply(connection.protocol, purpose, &answers)
            }
            _ => return connection.reply(|reply| reply.error(NOT_IN_SCRIPTS)),
        };
        connection.reply(|reply| reply.raw(&bytes));
    }

    pub(crate) fn on_ask(&mut self, from: u16, ticket: u64, question: Question) {
        match self.answer_question(&question, Asker { core: from, ticket }, None) {
            Answer::Later => {}
            answer => self.context.outbox.send(from, Message::Told { ticket, answer }),
        }
    }

    /// Fails if there is no memory to queue a server command's reply of `bytes`.
    pub(super) fn check_report(&self, unsent_bytes: usize, bytes: usize) -> CommandResult {
        /// A reply up to this size may confirm a change, so it is never replaced.
        const CONFIRMATION_BYTES_MAX: usize = 512;
        match bytes {
            ..=CONFIRMATION_BYTES_MAX => Ok(()),
            _ => self.context.settings.check_growth(unsent_bytes, unsent_bytes + bytes),
        }
    }

    /// Delivers a deferred answer.
    pub(crate) fn tell_asker(&mut self, Asker { core, ticket }: Asker, answer: Answer) {
        if core == self.context.id {
            self.on_told(ticket, answer);
        } else {
            self.context.outbox.send(core, Message::Told { ticket, answer });
        }
    }

    pub(crate) fn on_told(&mut self, ticket: u64, answer: Answer) {
        let Some(pending) = self.inquiries.pending.get_mut(&ticket) else {
            return match answer {
                Answer::Holders { nodes, first } => self.on_holders(ticket, &nodes, first),
                answer => self.jobs.on_survey_answer(ticket, answer),
            };
        };
        pending.answers.push(answer);
        pending.missing -= 1;
        if pending.missing > 0 {
            return;
        }
        let Some(mut pending) = self.inquiries.pending.remove(&ticket) else { return };
        let Some(mut connection) = self.clients.connections.take(pending.conn) else { return };
        if let Purpose::ForwardKill(command) = &pending.purpose {
            kill::forward(self, &mut connection, command, &pending.answers);
            return self.settle(connection);
        }
        let shards = &mut self.store.shards;
        self.pubsub.on_answered(&mut self.context, shards, &mut connection, &mut pending);
        let unsent_bytes = connection.replies.unsent_bytes();
        let mut bytes = match unsent_bytes > REPLY_BYTES_MAX {
            // A transaction has repeated the request until the replies exceeded the limit.
            true => write_reply(connection.protocol, |reply| {
                reply.error(reply_too_long(unsent_bytes).0);
            }),
            false => self.answers_reply(connection.protocol, &pending.purpose, &pending.answers),
        };
        if let Err(why) = self.check_report(unsent_bytes, bytes.len()) {
            bytes = write_reply(connection.protocol, |reply| reply.error(why.0));
        }
        if let Some(text) = bytes.strip_prefix(b"-") {
            self.context.count_error(text);
        }
        if pending.purpose == Purpose::ClientList
            && let Some(body) = take_long_body(&mut bytes, self.context.settings.shared_bytes_min)
        {
            connection.replies.share_answer(ticket, body);
        }
        connection.replies.answer(ticket, Hold::Open, &bytes);
        if matches!(connection.waiting, Waiting::Answer) {
            connection.waiting = Waiting::Nothing;
        }
        self.settle(connection);
        self.clients.mark_dirty(pending.conn);
    }

    /// This core's answer. `asking` is the client that asked, if it is one of ours: it is taken
    /// out of the table while its command runs.
    fn answer_question(
        &mut self,
        question: &Question,
        asker: Asker,
        asking: Option<&mut Connection>,
    ) -> Answer {
        let Core { context, store, checkpoints, replication, .. } = self;
        match question {
            Question::Snapshot => Answer::Snapshot(Box::new(self.snapshot())),
            Question::Clients(filter) => {
                list_clients(context, &mut self.clients, (asker, asking.as_deref()), filter)
            }
            Question::KillClients(filter) => {
                Answer::Count(kill::kill_clients(self, filter, asking))
            }
            Question::RedirectTarget(id) => find_target(context.id, &mut self.clients, asking, *id),
            Question::Unblock { client_id, error } => {
                let conn = self.clients.connections.iter().find(|c| c.client_id == *client_id);
                let error = error.then_some("UNBLOCKED client unblocked via CLIENT UNBLOCK");
                let unblocked = conn.map(|c| c.id).is_some_and(|id| self.end_waiting(id, error));
                Answer::Count(u64::from(unblocked))
            }
            Question::CancelSave => Answer::Count(checkpoints.cancel_background_save().into()),
            Question::AclLog { count } => Answer::AclLog(context.auth.acl_log.newest(*count)),
            Question::Pause { until_ns, all } => super::large::pause(self, asker, *until_ns, *all),
            Question::KillScripts => Answer::Count(self.jobs.kill(context)),
            Question::RunningFunction => self.jobs.running_function(context),
            Question::Standby => crate::core::role::answer_status(self),
            Question::Archive(order) => crate::core::archive::on_order(self, order, asker),
            Question::Encryption { rotates } => {
                let has_leader = self.replication.leadership.leader(context).is_some();
                let owner = self.checkpoints.archiving.owner(context, has_leader);
                answer_encryption(context, owner, *rotates, asker)
            }
            Question::KeyStatus => answer_key_status(context, asker),
            Question::Token(order) => answer_token(context, replication, **order),
            Question::Members(order) => answer_members(context, store, replication, *order),
            Question::Shards { is_plan } => answer_shards(context, replication, *is_plan),
            Question::ClusterSettings(change) => settings::on_order(self, change, asker),
            Question::RestoreShard(shard, upload) => {
                replication.answer_restore(context, checkpoints, *shard, upload.as_deref())
            }
            Question::Split => answer_split(context, replication),
            Question::Grow(order) => replication.growth.order_growth(context, order, asker),
            Question::Checkpoint { wait } => {
                answer_checkpoint(context, store, checkpoints, *wait, asker)
            }
            // A core without a shard has nothing that a client waits for.
            Question::Holders(_) if context.own_shards().is_empty() => Answer::Done,
            Question::Holders(watching) => {
                replication.watch_holders(store, asker, *watching);
                Answer::Later
            }
            other => answer_measures(&mut context.measures, other).unwrap_or_else(|| {
                self.obey(other);
                Answer::Done
            }),
        }
    }

    /// Executes a broadcast request that returns no data.
    fn obey(&mut self, order: &Question) {
        let Core { context, replication, pubsub, .. } = self;
        match order {
            Question::Settings(values) => settings::change(self, values),
            Question::Rewritten => context.system.settings.on_rewritten(&context.config),
            Question::Shutdown { at_once } => crate::core::final_cut::on_stop(self, *at_once),
            Question::Failover(order) => replication.obey_failover(context, *order),
            Question::ResetStats => self.reset_stats(),
            Question::Unpause => self.end_pause(),
            Question::Refused(refusal) => note_refusal(context, refusal),
            Question::ResetAclLog => context.auth.acl_log.reset(),
            Question::ResetSizeLog(log) => context.measures.size_logs[*log].reset(),
            Question::TrackHotkeys(order) => context.track_hotkeys(order),
            Question::ResetSlowlog => context.measures.reset_slowlog(),
            Question::Debug(setting) => apply_debug_setting(context, *setting),
            Question::Subscriptions(change) => pubsub.note_subscriptions(change),
            Question::AbandonExport(id) => self.store.abandon_export(context, *id),
            Question::GiveMemoryBack => self.context.host.purge_memory(),
            question => unreachable!("{question:?} is not an order"),
        }
    }

    /// An answer to the metrics port. It changes nothing, and counts as no command.
    #[cold]
    pub(crate) fn on_probe(&mut self, Probe { asked, reply }: Probe) {
        let Core { context, store, replication, pubsub, .. } = &*self;
        reply(match asked {
            Asked::Readiness => Told::Readiness(replication.why_not_ready(context)),
            Asked::Synced => Told::Readiness(replication.why_not_synced(context)),
            Asked::Snapshot => Told::Snapshot(Box::new(self.snapshot())),
            Asked::Info(sum) => {
                let text =
                    info_text(context, store, replication, pubsub, &sum, &all_sections(), false);
                Told::Info(text, sum)
            }
        });
    }

    fn answers_reply(&self, protocol: Protocol, purpose: &Purpose, answers: &[Answer]) -> Vec<u8> {
        let Core { context, store, replication, pubsub, .. } = self;
        let count = total_count(answers);
        write_reply(protocol, |reply| match purpose {
            Purpose::Ok => reply.ok(),
            Purpose::Nothing | Purpose::ForwardKill(_) => {}
            Purpose::Said(bytes) => reply.raw(bytes),
            Purpose::Count => reply.integer(count as i64),
            Purpose::CountUpTo(most) => reply.integer(count.min(*most) as i64),
            Purpose::KillOne | Purpose::KillScripts if count > 0 => reply.ok(),
            Purpose::KillScripts => reply.error("NOTBUSY No scripts in execution right now."),
            Purpose::FunctionStats => self.scripts.write_stats(reply, answers),
            Purpose::KillOne => reply.error("ERR No such client"),
            Purpose::Redirect { .. } => reply.error(NO_TARGET),
            Purpose::ClientList => write_client_lines(reply, answers),
            Purpose::Info { sections, is_at_core_port, is_replica } => {
                let mut sum = sum_of(answers);
                // This core has answered first.
                if let (true, Some(Answer::Snapshot(own))) = (is_at_core_port, answers.first()) {
                    sum.databases = own.databases;
                }
                let own = *is_at_core_port;
                let text = info_text(context, store, replication, pubsub, &sum, sections, own);
                reply.verbatim(&with_presented_role(context, *is_replica, text));
            }
            Purpose::Hotkeys => write_hotkeys(context, reply, answers),
            Purpose::CancelSave if count > 0 => reply.simple("Background saving cancelled"),
            Purpose::CancelSave => {
                reply.error("ERR Background saving is currently not in progress or scheduled")
            }
            Purpose::AclLog => write_log(context, reply, answers),
            Purpose::Slowlog { count } => write_entries(reply, answers, *count),
            Purpose::SlowStages { count } => write_passages(reply, answers, *count),
            Purpose::Latency(view) => write_events(context, reply, answers, view),
            Purpose::Histograms { names } => write_histograms(reply, answers, names),
            Purpose::Memory(view) => {
                let figures = Figures::of(&sum_of(answers), &context.config, &*context.host);
                write_memory(reply, &figures, *view);
            }
            Purpose::Nodes => {
                let text = describe_nodes(context, replication, &sum_of(answers).groups);
                reply.bulk(text.as_bytes());
            }
            Purpose::Members => match refusal_of(answers) {
                Some(why) => reply.error(format!("ERR {why}")),
                None => reply.ok(),
            },
            Purpose::Text => write_text(reply, answers),
            Purpose::Role => role(context, replication, reply, &sum_of(answers)),
            Purpose::Started(what) => reply.simple(what),
            Purpose::Save if count > 0 => reply.error("ERR a checkpoint failed; see the log"),
            Purpose::Save => reply.ok(),
            Purpose::LastSave => reply.integer(last_save_unix_s(context, &sum_of(answers))),
            Purpose::Wait { aof } => write_holders(context, reply, *aof, answers),
        })
    }

    /// WAIT replicas milliseconds, and WAITAOF local replicas milliseconds.
    pub(crate) fn wait(
        &mut self,
        connection: &mut Connection,
        spec: &'static CommandSpec,
        args: Args<'_>,
        in_exec: bool,
    ) {
        if in_exec {
            return self.wait_in_exec(connection, args);
        }
        let Core { context, store, replication, waiting, .. } = self;
        let wanted = match check_wait(context, store, args) {
            Ok(wanted) => wanted,
            Err(error) => return connection.reply(|reply| reply.error(error)),
        };
        if connection.has_unreleased(&store.released) {
            context.uncount(spec);
            return waiting.enter(connection, Waiting::for_release(args));
        }
        if connection.ended && wanted.nodes > 0 {
            // The client has disconnected, so do not start a wait that may never end.
            return connection.closing = true;
        }
        let ticket = context.next_ticket();
        let cores = context.cores_with_shards();
        let deadline_ns = context.deadline_after(wanted.timeout_ms);
        let reason = Waiting::Nodes(NodeWait {
            command: OwnedArgs::copy_of(args),
            ticket,
            deadline_ns,
            wanted,
            cores: cores.len(),
            heard: Heard::default(),
        });
        waiting.enter(connection, reason);
        let asker = Asker { core: context.id, ticket };
        for core in cores {
            if core == context.id {
                replication.watch_holders(store, asker, Watching::Always);
                continue;
            }
            let question = Question::Holders(Watching::Always);
            context.outbox.send(core, Message::Ask { from: context.id, ticket, question });
        }
    }
}

/// `None` unless the question is about this core's measurements.
fn answer_measures(measures: &mut Measures, question: &Question) -> Option<Answer> {
    Some(match question {
        Question::Slowlog { count } => Answer::Slowlog(measures.slowlog.newest(*count)),
        Question::SlowlogLen => Answer::Count(measures.slowlog.len() as u64),
        Question::SizeLog { log, count } => {
            Answer::Slowlog(measures.size_logs[*log].newest(*count))
        }
        Question::SizeLogLen(log) => Answer::Count(measures.size_logs[*log].len() as u64),
        Question::Hotkeys => Answer::Hotkeys(measures.hotkeys.clone()),
        Question::SlowStages { count } => Answer::SlowStages(measures.newest_passages(*count)),
        Question::Events => Answer::Events(measures.events.all()),
        Question::ResetEvents(names) => Answer::Events(measures.events.reset(names)),
        Question::Histograms => Answer::Histograms(measures.histograms.all()),
        _ => return None,
    })
}
