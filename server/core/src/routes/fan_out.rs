//! A server command such as INFO asks all cores, and merges their responses.
//!
//! Gain: cores share no clients, settings or statistics, so requests need no lock.

use base::limits::IDLE_BUFFER_BYTES_MAX;
use base::resp::write_reply;
use engine::command::call::reply_too_long;
use engine::error::CommandResult;
use engine::limits::REPLY_BYTES_MAX;
use engine::reply::Protocol;

use crate::admin::acl_command::write_acl_log;
use crate::admin::answers::{first_error, sum_snapshots, write_client_lines};
use crate::admin::client::list_clients;
use crate::admin::debug::apply_debug_setting;
use crate::admin::encryption::{handle_key_change, handle_key_status};
use crate::admin::hotkeys::write_hotkeys;
use crate::admin::info::{info_text, metrics_sections};
use crate::admin::latency::{write_histograms, write_latency_events};
use crate::admin::memory_command::write_memory;
use crate::admin::node_token::handle_token_request;
use crate::admin::nodes::{describe_nodes, handle_membership_request, handle_split_status};
use crate::admin::permissions::record_denial;
use crate::admin::replication::role;
use crate::admin::save::{handle_checkpoint_request, last_save_unix_s};
use crate::admin::shards::{handle_shards_request, write_text_response};
use crate::admin::slowlog::{write_entries, write_passages};
use crate::admin::wait::write_wait_reply;
use crate::connection::Connection;
use crate::connection::replies::{Hold, take_long_body};
use crate::connection::waiting::Waiting;
use crate::core::{Core, settings};
use crate::dispatch::kill;
use crate::fan_outs::{PendingFanOut, ReplyKind};
use crate::mesh::message::Message;
use crate::mesh::routing::fan_out::{CoreRequest, CoreResponse, Requester, total_count};
use crate::metrics::measure::CommandMetrics;
use crate::metrics::memory_stats::MemoryStats;
use crate::metrics::probe::{Probe, ProbeRequest, ProbeResponse};
use crate::pubsub::tracking::{NO_TARGET, find_redirect_target};
use crate::routes::job::slice::NOT_IN_SCRIPTS;

impl Core {
    /// Asks every core, this one included; the client's reply comes when all have answered.
    pub(crate) fn start_fan_out(
        &mut self,
        connection: &mut Connection,
        request: CoreRequest,
        reply_kind: ReplyKind,
    ) {
        if self.context.settings.is_in_script {
            return self.reply_in_script(connection, &reply_kind);
        }
        let ticket = self.context.next_ticket();
        let requester = Requester { core: self.context.id, ticket };
        let local = self.handle_core_request(&request, requester, Some(connection));
        let mut pending = PendingFanOut {
            conn: connection.id,
            purpose: reply_kind,
            pending_cores: self.context.config.cores - 1,
            responses: Vec::new(),
        };
        match local {
            CoreResponse::Later => pending.pending_cores += 1,
            local => pending.responses.push(local),
        }
        if pending.pending_cores == 0 {
            self.pubsub.on_fan_out_complete(
                &mut self.context,
                &mut self.store.shards,
                connection,
                &mut pending,
            );
            let bytes =
                self.merge_responses(connection.protocol, &pending.purpose, &pending.responses);
            let is_silent = connection.is_silent();
            return match connection.replies.begin() {
                (out, 0) if bytes.len() > IDLE_BUFFER_BYTES_MAX && !is_silent => *out = bytes,
                _ => connection.reply(|reply| reply.raw(&bytes)),
            };
        }
        self.fan_outs.pending.insert(ticket, pending);
        self.context.request_from_other_cores(ticket, &request);
        connection.expect_answer(ticket, false);
        self.waiting.enter(connection, Waiting::Answer);
    }

    /// Answers a script's command at once. WAIT gets 0, since the script's writes are not logged
    /// yet.
    fn reply_in_script(&mut self, connection: &mut Connection, reply_kind: &ReplyKind) {
        let bytes = match reply_kind {
            ReplyKind::Wait { aof: false } => b":0\r\n".to_vec(),
            ReplyKind::Wait { aof: true } => b"*2\r\n:0\r\n:0\r\n".to_vec(),
            ReplyKind::Info { .. } | ReplyKind::LastSave => {
                let responses = self.stats_for_script(connection);
                self.merge_responses(connection.protocol, reply_kind, &responses)
            }
            _ => return connection.reply(|reply| reply.error(NOT_IN_SCRIPTS)),
        };
        connection.reply(|reply| reply.raw(&bytes));
    }

    pub(crate) fn on_core_request(&mut self, from: u16, ticket: u64, request: CoreRequest) {
        match self.handle_core_request(&request, Requester { core: from, ticket }, None) {
            CoreResponse::Later => {}
            response => self.context.outbox.send(from, Message::Response { ticket, response }),
        }
    }

    /// Handles a request that has waited for clients to arrive from other cores.
    pub(crate) fn answer_deferred_request(&mut self, requester: Requester, request: &CoreRequest) {
        let pending = self.fan_outs.pending.get(&requester.ticket);
        let local = pending.filter(|_| requester.core == self.context.id);
        let mut caller = local.and_then(|pending| self.clients.connections.take(pending.conn));
        let response = self.handle_core_request(request, requester, caller.as_deref_mut());
        if let Some(caller) = caller {
            self.clients.connections.put_back(caller);
        }
        if !matches!(response, CoreResponse::Later) {
            self.send_response(requester, response);
        }
    }

    /// Fails if there is no memory to queue a server command's reply of `bytes`.
    pub(crate) fn check_reply_memory(&self, unsent_bytes: usize, bytes: usize) -> CommandResult {
        /// A reply up to this size may confirm a change, so it is never replaced.
        const CONFIRMATION_BYTES_MAX: usize = 512;
        match bytes {
            ..=CONFIRMATION_BYTES_MAX => Ok(()),
            _ => self.context.settings.check_growth(unsent_bytes, unsent_bytes + bytes),
        }
    }

    /// Delivers a deferred answer.
    pub(crate) fn send_response(
        &mut self,
        Requester { core, ticket }: Requester,
        response: CoreResponse,
    ) {
        self.deliver(core, Message::Response { ticket, response });
    }

    pub(crate) fn on_core_response(&mut self, ticket: u64, response: CoreResponse) {
        let Some(pending) = self.fan_outs.pending.get_mut(&ticket) else {
            return match response {
                CoreResponse::Holders { nodes, first } => {
                    self.on_wait_progress(ticket, &nodes, first)
                }
                CoreResponse::Killed(ids) => {
                    self.replication.on_killed(&mut self.context, ticket, ids)
                }
                response => self.jobs.on_stats_response(ticket, response),
            };
        };
        pending.responses.push(response);
        pending.pending_cores -= 1;
        if pending.pending_cores > 0 {
            return;
        }
        let Some(mut pending) = self.fan_outs.pending.remove(&ticket) else { return };
        let Some(mut connection) = self.clients.connections.take(pending.conn) else { return };
        if let ReplyKind::ForwardKill(command) = &pending.purpose {
            kill::forward_to_leader(self, &mut connection, command, &pending.responses);
            return self.reschedule_connection(connection);
        }
        if let ReplyKind::ForwardList(command) = &pending.purpose {
            kill::forward_listing(self, &mut connection, command, &pending.responses);
            return self.reschedule_connection(connection);
        }
        if let ReplyKind::ForwardScriptKill(command) = &pending.purpose {
            let count = total_count(&pending.responses);
            kill::end_script_kill(self, &mut connection, command.as_args(), count);
            return self.reschedule_connection(connection);
        }
        let shards = &mut self.store.shards;
        self.pubsub.on_fan_out_complete(&mut self.context, shards, &mut connection, &mut pending);
        let unsent_bytes = connection.replies.unsent_bytes();
        let mut bytes = match unsent_bytes > REPLY_BYTES_MAX {
            // A transaction has repeated the request until the replies exceeded the limit.
            true => write_reply(connection.protocol, |reply| {
                reply.error(reply_too_long(unsent_bytes).0);
            }),
            false => {
                self.merge_responses(connection.protocol, &pending.purpose, &pending.responses)
            }
        };
        if let Err(error) = self.check_reply_memory(unsent_bytes, bytes.len()) {
            bytes = write_reply(connection.protocol, |reply| reply.error(error.0));
        }
        if let Some(text) = bytes.strip_prefix(b"-") {
            self.context.count_error(text);
        }
        if pending.purpose == ReplyKind::ClientList
            && let Some(body) = take_long_body(&mut bytes, self.context.settings.shared_bytes_min)
        {
            connection.replies.share_answer(ticket, body);
        }
        connection.replies.answer(ticket, Hold::Open, &bytes);
        if matches!(connection.waiting, Waiting::Answer) {
            connection.waiting = Waiting::Nothing;
        }
        self.reschedule_connection(connection);
        self.clients.mark_dirty(pending.conn);
    }

    /// This core's response to a request. `caller` is the requesting client if it is on this core,
    /// since it is out of the connection table while its command runs.
    fn handle_core_request(
        &mut self,
        request: &CoreRequest,
        requester: Requester,
        mut caller: Option<&mut Connection>,
    ) -> CoreResponse {
        if let Some(caller) = &mut caller {
            caller.report_load();
        }
        let Core { context, checkpoints, .. } = self;
        match request {
            _ if self.client_moves.defer(requester, request) => CoreResponse::Later,
            CoreRequest::Snapshot => CoreResponse::Snapshot(Box::new(self.stats_snapshot())),
            CoreRequest::SnapshotWithSizes { waits: true } => {
                self.size_census.request(requester);
                CoreResponse::Later
            }
            CoreRequest::SnapshotWithSizes { waits: false } => {
                self.size_census.refresh(context, &self.store);
                self.snapshot_with_sizes()
            }
            CoreRequest::Clients(filter) => {
                list_clients(context, &mut self.clients, requester, caller.as_deref(), filter)
            }
            CoreRequest::KillClients(filter) => {
                let ids = kill::kill_clients(self, filter, caller);
                self.replication.relay_kill(&mut self.context, filter, ids, requester)
            }
            CoreRequest::RedirectTarget(id) => {
                find_redirect_target(context.id, &mut self.clients, caller, *id)
            }
            CoreRequest::Unblock { client_id, error } => {
                let conn = self.clients.connections.iter().find(|c| c.client_id == *client_id);
                let error = error.then_some("UNBLOCKED client unblocked via CLIENT UNBLOCK");
                let unblocked =
                    conn.map(|c| c.id).is_some_and(|id| self.unblock_with_reply(id, error));
                CoreResponse::Count(u64::from(unblocked))
            }
            CoreRequest::CancelSave => {
                CoreResponse::Count(checkpoints.cancel_background_save().into())
            }
            CoreRequest::AclLog { count } => {
                CoreResponse::AclLog(context.auth.acl_log.newest(*count))
            }
            CoreRequest::Pause { until_ns, all } => {
                crate::routes::job::large::pause_clients(self, requester, *until_ns, *all)
            }
            CoreRequest::KillScripts => CoreResponse::Count(self.jobs.kill(context)),
            CoreRequest::RunningFunction => self.jobs.running_function(context),
            other => self.handle_node_request(other, requester),
        }
    }

    /// Handles the requests that concern the node or the cluster rather than clients.
    fn handle_node_request(&mut self, request: &CoreRequest, requester: Requester) -> CoreResponse {
        let Core { context, store, checkpoints, replication, .. } = self;
        match request {
            CoreRequest::Standby => crate::backup::role::status_response(self),
            CoreRequest::Archive(command) => {
                crate::backup::archive::on_request(self, command, requester)
            }
            CoreRequest::Encryption { rotates } => {
                let has_leader = self.replication.leadership.leader(context).is_some();
                let owner = self.checkpoints.archiving.owner(context, has_leader);
                handle_key_change(context, owner, *rotates, requester)
            }
            CoreRequest::KeyStatus => handle_key_status(context, requester),
            CoreRequest::Token(command) => handle_token_request(context, replication, **command),
            CoreRequest::Members(command) => handle_membership_request(
                context,
                store,
                replication,
                &checkpoints.archiving,
                *command,
            ),
            CoreRequest::Shards { is_plan } => {
                handle_shards_request(context, replication, *is_plan)
            }
            CoreRequest::ClusterSettings(change) => {
                settings::on_change_request(self, change, requester)
            }
            CoreRequest::RestoreShard(shard, upload) => {
                replication.handle_restore(context, checkpoints, *shard, upload.as_deref())
            }
            CoreRequest::Split => handle_split_status(context, replication),
            CoreRequest::Grow(command) => {
                replication.growth.start_growth(context, command, requester)
            }
            CoreRequest::Checkpoint { wait } => {
                handle_checkpoint_request(context, store, checkpoints, *wait, requester)
            }
            // A core without a shard has nothing that a client waits for.
            CoreRequest::Holders(_) if context.local_shards().is_empty() => CoreResponse::Done,
            CoreRequest::Holders(watching) => {
                replication.watch_durability(store, requester, *watching);
                CoreResponse::Later
            }
            other => handle_metrics_request(&mut context.measures, other).unwrap_or_else(|| {
                self.apply_core_request(other);
                CoreResponse::Done
            }),
        }
    }

    /// Executes a broadcast request that returns no data.
    fn apply_core_request(&mut self, request: &CoreRequest) {
        let Core { context, replication, pubsub, .. } = self;
        match request {
            CoreRequest::OfferedPassword(password) => self.context.offer_password(password),
            CoreRequest::Settings(values) => settings::apply_values(self, values),
            CoreRequest::ConfigRewritten => settings::on_rewritten(self),
            CoreRequest::UsersSaved(lines) if context.is_coordinator() => {
                context.auth.unrecorded_lines = Some((**lines).clone());
                replication.settings.next_user_lines_ns = 0;
                replication.system.wake_by(0);
            }
            CoreRequest::UsersSaved(_) => {}
            CoreRequest::Shutdown { at_once } => self.on_stop_request(*at_once),
            CoreRequest::ClientDrain(is_on) => context.set_client_drain(*is_on),
            CoreRequest::Failover(request) => replication.obey_failover(context, *request),
            CoreRequest::ResetStats => self.reset_stats(),
            CoreRequest::Unpause => self.end_pause(),
            CoreRequest::Refused(refusal) => record_denial(context, refusal),
            CoreRequest::ResetAclLog => context.auth.acl_log.reset(),
            CoreRequest::ResetSizeLog(log) => context.measures.size_logs[*log].reset(),
            CoreRequest::TrackHotkeys(request) => context.track_hotkeys(request),
            CoreRequest::ResetSlowlog => context.measures.reset_slowlog(),
            CoreRequest::Debug(setting) => apply_debug_setting(context, *setting),
            CoreRequest::Subscriptions(change) => pubsub.apply_remote_change(change),
            CoreRequest::AbandonExport(id) => self.store.abandon_export(context, *id),
            CoreRequest::GiveMemoryBack => self.context.host.purge_memory(),
            other => unreachable!("{other:?} must be handled by the caller"),
        }
    }

    /// Answers a request from the metrics port. It is not counted as a command.
    #[cold]
    pub(crate) fn on_probe(&mut self, Probe { asked: query, reply }: Probe) {
        let why_not_ready = self.replication.why_not_ready(&self.context);
        if matches!(query, ProbeRequest::Readiness) && why_not_ready.is_none() {
            self.context.client_drain.ready_ns = Some(self.context.now.mono_ns);
        }
        let Core { context, store, replication, pubsub, .. } = &*self;
        reply(match query {
            ProbeRequest::Liveness => ProbeResponse::Readiness(None),
            ProbeRequest::Readiness => ProbeResponse::Readiness(why_not_ready),
            ProbeRequest::Synced => ProbeResponse::Readiness(replication.why_not_synced(context)),
            ProbeRequest::Snapshot => ProbeResponse::Snapshot(Box::new(self.stats_snapshot())),
            ProbeRequest::Info(sum) => {
                let text = info_text(
                    context,
                    store,
                    replication,
                    pubsub,
                    &sum,
                    &metrics_sections(context),
                    false,
                );
                ProbeResponse::Info(text, sum)
            }
        });
    }

    fn merge_responses(
        &self,
        protocol: Protocol,
        reply_kind: &ReplyKind,
        responses: &[CoreResponse],
    ) -> Vec<u8> {
        let Core { context, store, replication, pubsub, .. } = self;
        let count = total_count(responses);
        write_reply(protocol, |reply| match reply_kind {
            ReplyKind::Ok => reply.ok(),
            ReplyKind::Nothing
            | ReplyKind::ForwardKill(_)
            | ReplyKind::ForwardList(_)
            | ReplyKind::ForwardScriptKill(_) => {}
            ReplyKind::Encoded(bytes) => reply.raw(bytes),
            ReplyKind::Count => reply.integer(count as i64),
            ReplyKind::CountUpTo(limit) => reply.integer(count.min(*limit) as i64),
            ReplyKind::KillOne | ReplyKind::KillScripts if count > 0 => reply.ok(),
            ReplyKind::KillScripts => reply.error("NOTBUSY No scripts in execution right now."),
            ReplyKind::FunctionStats => self.scripts.write_stats(reply, responses),
            ReplyKind::KillOne => reply.error("ERR No such client"),
            ReplyKind::Redirect { .. } => reply.error(NO_TARGET),
            ReplyKind::ClientList => write_client_lines(reply, responses),
            ReplyKind::Info { sections, is_at_core_port, role } => {
                let mut sum = sum_snapshots(responses);
                // A per-core port reports only this core's keys. Its response is the first.
                if let (true, Some(CoreResponse::Snapshot(local))) =
                    (is_at_core_port, responses.first())
                {
                    sum.databases = local.databases.clone();
                }
                let local = *is_at_core_port;
                let text = info_text(context, store, replication, pubsub, &sum, sections, local);
                reply.verbatim(&role.rewrite(text));
            }
            ReplyKind::Hotkeys { reader } => write_hotkeys(context, reply, responses, reader),
            ReplyKind::CancelSave if count > 0 => reply.simple("Background saving cancelled"),
            ReplyKind::CancelSave => {
                reply.error("ERR Background saving is currently not in progress or scheduled")
            }
            ReplyKind::AclLog => write_acl_log(context, reply, responses),
            ReplyKind::Slowlog { reader, count } => write_entries(reply, responses, *count, reader),
            ReplyKind::SlowStages { reader, count } => {
                write_passages(reply, responses, *count, reader)
            }
            ReplyKind::Latency(view) => write_latency_events(context, reply, responses, view),
            ReplyKind::Histograms { names } => write_histograms(reply, responses, names),
            ReplyKind::Memory(view) => {
                let stats =
                    MemoryStats::of(&sum_snapshots(responses), &context.config, &*context.host);
                write_memory(reply, &stats, *view);
            }
            ReplyKind::Nodes => {
                let text = describe_nodes(context, replication, &sum_snapshots(responses).groups);
                reply.bulk(text.as_bytes());
            }
            ReplyKind::Outcome => match first_error(responses) {
                Some(error) => reply.error(format!("ERR {error}")),
                None => reply.ok(),
            },
            ReplyKind::Text => write_text_response(reply, responses),
            ReplyKind::Role => role(context, replication, reply, &sum_snapshots(responses)),
            ReplyKind::Started(status) => reply.simple(status),
            ReplyKind::Save if count > 0 => reply.error("ERR a checkpoint failed; see the log"),
            ReplyKind::Save => reply.ok(),
            ReplyKind::LastSave => {
                reply.integer(last_save_unix_s(context, &sum_snapshots(responses)))
            }
            ReplyKind::Wait { aof } => write_wait_reply(context, reply, *aof, responses),
        })
    }
}

/// `None` unless the request is about this core's measurements.
fn handle_metrics_request(
    measures: &mut CommandMetrics,
    request: &CoreRequest,
) -> Option<CoreResponse> {
    Some(match request {
        CoreRequest::Slowlog { count } => CoreResponse::Slowlog(measures.slowlog.newest(*count)),
        CoreRequest::SlowlogLen => CoreResponse::Count(measures.slowlog.len() as u64),
        CoreRequest::SizeLog { log, count } => {
            CoreResponse::Slowlog(measures.size_logs[*log].newest(*count))
        }
        CoreRequest::SizeLogLen(log) => CoreResponse::Count(measures.size_logs[*log].len() as u64),
        CoreRequest::Hotkeys => CoreResponse::Hotkeys(measures.hotkeys.clone()),
        CoreRequest::SlowStages { count } => {
            CoreResponse::SlowStages(measures.newest_passages(*count))
        }
        CoreRequest::Events => CoreResponse::Events(measures.events.all()),
        CoreRequest::ResetEvents(names) => CoreResponse::Events(measures.events.reset(names)),
        CoreRequest::Histograms => CoreResponse::Histograms(measures.histograms.all()),
        _ => return None,
    })
}
