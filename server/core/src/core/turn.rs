//! A turn is one pass of a core's event loop. Inputs are processed as they arrive. Then each
//! changed shard gets one entry, all entries go into one log write, and the replies whose entries
//! are released (committed, along with the rest of their transactions) are sent.
//!
//! The mesh is the set of queues between cores. Links connect this core to other nodes.

use base::directory::orders::StorageOperation;
use base::limits::MESH_WAITING_MAX;
use base::machine::io::{ConnId, Input, Machine, Now, Output, Port};
use base::placement::ActiveCores;
use engine::system::Records;
use faults::Fault;
use replication::buggify::{Point, takes_rare_path};
use replication::link::channel::Channel;

use super::{Core, light, reassignment, split, spread, system};
use crate::admin::client::continue_listing;
use crate::admin::login::log_in_by_certificate;
use crate::admin::migrate::on_exchange_done;
use crate::admin::tokens::expired_logins;
use crate::admin::transaction::unwatch_keys;
use crate::backup::{archive, standby};
use crate::completion::LogDone;
use crate::context::outcomes::AppliedOutcomes;
use crate::mesh::events::EventKind;
use crate::mesh::message::{GroupMessages, Message};
use crate::mesh::routing::fan_out::{CoreResponse, Requester};
use crate::mesh::routing::forward::Answers;
use crate::metrics::counters::Counter;
use crate::replica::health::hung_disk::has_pending_writes;
use crate::replica::lead::barrier::Reason;
use crate::routes::{client_move, cold, follower_read};
use crate::store::custody::{Holder, Loan};

impl Machine for Core {
    type Message = Message;
    type LogDone = LogDone;
    type LogOperation = StorageOperation;

    fn begin_turn(&mut self, now: Now, mesh_waiting: &[u32]) {
        if now.unix_ms != self.context.now.unix_ms && !self.store.custody.reserved().is_empty() {
            self.suspend_all_reserved();
        }
        let Core { context, replication, .. } = self;
        context.now = now;
        if context.started.mono_ns == 0 {
            context.started = now;
        }
        let is_full = mesh_waiting.iter().any(|waiting| *waiting > MESH_WAITING_MAX);
        // Inject only with Raft groups, whose ticks guarantee a next turn.
        let seems_full = replication.replicas.is_grouped() && takes_rare_path(Point::MeshFull);
        context.backpressure.set_mesh_full(is_full || seems_full || self.pubsub.holds_clients);
        replication.begin_turn(now.mono_ns);
        context.counters.add(Counter::Turns, 1);
        context.begin_turn_meter();
        context.budget.renew();
        if self.searches.is_indexing_behind {
            context.budget.throttle();
        }
        self.close_expired_logins();
        self.refresh_serving();
        self.run_deferred_work();
    }

    fn on_end_ahead(&mut self, conn: ConnId) {
        self.unblock_disconnected(conn);
    }

    #[inline]
    fn has_blocked_clients(&self) -> bool {
        self.waiting.blocked_count() > 0
    }

    fn on_certified(&mut self, conn: ConnId, names: &[Vec<u8>]) {
        if let Some(connection) = self.clients.connections.get_mut(conn) {
            log_in_by_certificate(&mut self.context, connection, names);
        }
    }

    fn on_client_moved(&mut self, conn: ConnId, client_id: u64) {
        client_move::on_socket(self, conn, client_id);
        self.close_expired_logins();
    }

    fn on_secured(&mut self, conn: ConnId, channel: Channel) {
        self.replication.links.on_secured(conn, channel);
        self.on_upstream_secured(conn, channel);
    }

    fn awaits_long_word(&mut self, conn: ConnId) -> bool {
        let bytes_min = self.context.settings.shared_bytes_min;
        self.clients.connections.get_mut(conn).is_some_and(|it| it.awaits_long_word(bytes_min))
    }

    fn lend_buffer(&mut self, conn: ConnId) -> Option<(Vec<u8>, usize)> {
        let is_long = self.awaits_long_word(conn);
        let connection = self.clients.connections.get_mut(conn).filter(|_| is_long)?;
        let (config, wanted_bytes) = (&self.context.config, connection.parser.bytes_wanted());
        // The idle timeout and the query buffer limit both need to see partial reads.
        let needs_progress = config.timeout_s > 0 || wanted_bytes > config.query_bytes_max();
        let awaited_bytes = if needs_progress { 0 } else { wanted_bytes - connection.query.len() };
        if wanted_bytes > self.context.kept_input_bytes_max() {
            connection.replies.kept.stop();
        }
        self.reassignment.note_value(wanted_bytes);
        Some((connection.query.lend(wanted_bytes), awaited_bytes))
    }

    fn on_input(&mut self, input: Input<'_, Message, LogDone>) {
        self.replication.on_input(&self.context);
        self.close_expired_logins();
        let input = match self.replication.reassignment.is_frozen {
            true => reassignment::filter_input(self, input),
            false => Some(input),
        };
        let Some(input) = input else { return };
        match input {
            Input::Accepted { conn, port: Port::Client, peer, local } => {
                self.clients.on_accepted(&mut self.context, conn, peer, local);
            }
            Input::Accepted { conn, port: Port::Peer, peer, .. } => {
                let context = &self.context;
                let used = context.shared.client_counts.descriptors();
                let spare = context.client_descriptors().saturating_sub(used);
                self.replication.links.on_accepted(conn, peer);
                self.replication.links.limit_unidentified(spare / context.config.cores);
            }
            Input::Connected { attempt, result }
                if attempt >= crate::routes::tunnel::state::ATTEMPTS_FROM =>
            {
                self.on_tunnel_connected(attempt, result);
            }
            Input::Connected { attempt, result } => {
                if let Some(node) = self.replication.links.on_connected(attempt, result) {
                    self.replication.on_peer_listens(&mut self.context, node);
                }
            }
            Input::Received { conn, bytes } if self.replication.links.has(conn) => {
                self.on_link_received(conn, bytes);
            }
            Input::Sent { conn, buffer } if self.replication.links.has(conn) => {
                self.context.counters.add(Counter::LinkBytesOut, buffer.len() as u64);
                self.replication.links.on_sent(conn, buffer);
                if self.replication.links.has_deferred(conn) {
                    self.on_link_received(conn, b"");
                }
            }
            Input::SentPart { conn } if self.replication.links.has(conn) => {
                self.replication.links.on_sent_part(conn);
            }
            Input::ReceiveEnded { conn, .. } | Input::SendFailed { conn, .. }
                if self.replication.links.has(conn) =>
            {
                self.replication.links.on_ended(conn);
                // The peer may come back without its scripts.
                self.replication.system.wake_by(0);
            }
            Input::Received { conn, bytes } => self.on_received(conn, bytes),
            Input::Filled { conn, buffer, count } => self.on_buffer_filled(conn, buffer, count),
            Input::ReceiveEnded { conn, .. } => self.on_receive_ended(conn),
            Input::Sent { conn, buffer } => self.on_sent(conn, buffer),
            Input::SentPart { conn } => self.clients.on_sent_part(&self.context, conn),
            Input::SendFailed { conn, .. } => self.on_send_failed(conn),
            Input::Mesh { from, message } if self.replication.split.wake_ns.is_some() => {
                split::on_message_during_switch(self, from, message)
            }
            Input::Mesh { message, .. } => self.on_message(message),
            Input::Log(done) => self.on_background_done(done),
            Input::Load(load) => reassignment::on_load(self, load),
            Input::Shutdown => self.on_stop_request(false),
        }
        self.run_ready();
    }

    fn end_turn(&mut self, outputs: &mut Vec<Output<Message, StorageOperation>>) -> Option<u64> {
        if let Some(message) = self.context.lifecycle.failure() {
            outputs.push(Output::Fail(message.clone()));
            return None;
        }
        if !self.replication.reassignment.is_frozen {
            self.run_stages();
        }
        if self.reassignment.is_due(self.context.now.mono_ns) {
            reassignment::drive(self);
        }
        match outputs.is_empty() {
            true => std::mem::swap(outputs, &mut self.context.outputs),
            false => outputs.append(&mut self.context.outputs),
        }
        let ended_ns = self.context.end_turn_meter();
        if !self.store.gate.news.is_empty() || self.context.measures.stages.is_busy() {
            self.store.record_batch_times(&mut self.context, ended_ns);
        }
        if self.replication.replicas.is_grouped()
            && let Some(log) = &self.store.log
        {
            // Records that wait for disk space must not count as a stalled disk.
            let durable = if has_pending_writes(log) { log.durable() } else { log.appended() };
            self.replication.membership.record_log_progress(
                (self.context.now.mono_ns, ended_ns),
                durable,
                log.appended(),
            );
        }
        self.replication.schedule_next_tick(&self.context, &self.store);
        self.next_wake_ns()
    }

    #[inline]
    fn awaited_poll_ns(&self) -> u64 {
        let is_awaited = self.context.config.polls && self.awaits_log_or_core();
        if is_awaited { self.store.scheduler.poll_ns() } else { 0 }
    }

    #[inline]
    fn next_request_due_ns(&self) -> Option<u64> {
        self.context.polling.next_request_due_ns().filter(|_| self.context.config.polls)
    }

    fn cores_for_clients(&self) -> Option<ActiveCores> {
        client_move::cores_for_clients(self)
    }

    fn is_light(&self, message: &Message) -> bool {
        light::is_light(self, message)
    }

    fn on_thread_changed(&mut self, core: u16) {
        self.store.scheduler.set_stand_in((core != self.context.id).then_some(core));
        self.context.restart_turn_meter();
    }
}

impl Core {
    /// Handles the result of file I/O, or of a task on another thread.
    #[inline]
    fn on_background_done(&mut self, done: LogDone) {
        match done {
            LogDone::Exchanged(exchange) => {
                on_exchange_done(
                    &mut self.context,
                    &mut self.clients,
                    &mut self.waiting,
                    *exchange,
                );
            }
            LogDone::GrowthPrepared(done) => super::growth::on_prepared(self, *done),
            LogDone::Values(work) => cold::drive::on_work_done(self, *work),
            LogDone::RanLarge(work) => self.on_worker_done(work),
            LogDone::Archived(step) => archive::on_step_done(self, step),
            LogDone::StandbyStepDone(step) => standby::on_step_done(self, step),
            LogDone::Rehearsed(result) => archive::on_rehearsal_done(self, result),
            LogDone::Probed(probe) => self.on_probe(*probe),
            LogDone::Keys { asker: (core, ticket), result } => {
                if result.is_ok() {
                    let action = "renewed its encryption keys";
                    self.replication.events.record(&mut self.context, EventKind::Setting, action);
                }
                self.send_response(Requester { core, ticket }, CoreResponse::Outcome(result));
            }
            LogDone::KeysInspected { asker: (core, ticket), result } => {
                let response = result
                    .map_or_else(|error| CoreResponse::Outcome(Err(error)), CoreResponse::Text);
                self.send_response(Requester { core, ticket }, response);
            }
            done => self.on_storage_done(done),
        }
    }

    /// Prepares the first turn.
    pub(super) fn initialize(mut self, records: Records) -> Core {
        let start = self.context.host.acquaintances().start().count.into();
        self.context.outcomes = AppliedOutcomes::new(start, self.context.config.cores);
        self.context.system.released = records;
        self.scripts.follow(&self.context);
        system::initialize(&mut self);
        self.replication.init_membership(&mut self.context);
        split::initialize(&mut self);
        cold::on_settings(&mut self);
        self.refresh_serving();
        self.pubsub.configure(&self.context, &mut self.store.shards);
        self.checkpoints.schedule_after_recovery(&self.context, &self.store);
        self
    }

    /// Disconnects clients whose tokens have expired. Rereads the clock, since a command may have
    /// arrived while the thread was paused.
    #[inline]
    fn close_expired_logins(&mut self) {
        let context = &mut self.context;
        if context.auth.tokens.next_expiry_ns == u64::MAX {
            return;
        }
        let now_ns = match Fault::TokenExpiryByStaleClock.is_injected() {
            true => context.now.mono_ns,
            false => context.now.mono_ns.max(context.host.monotonic_ns()),
        };
        if now_ns >= context.auth.tokens.next_expiry_ns {
            let expired = expired_logins(context, &self.clients, now_ns);
            for conn in expired {
                self.close_connection(conn);
            }
        }
    }

    #[inline(always)]
    fn run_stages(&mut self) {
        self.run_stage();
        self.commit_stage();
        if self.replication.split.wake_ns.is_some() {
            split::drive(self);
        }
        self.storage_stage();
        if !self.waiting.claims.is_empty() {
            self.grant_claims(None);
        }
        self.send_stage();
        self.shutdown_stage();
    }

    /// Runs commands delayed by backpressure or the turn's budget, and some housekeeping.
    #[inline(always)]
    fn run_stage(&mut self) {
        if self.client_moves.has_leaving() {
            client_move::hand_over(self);
        }
        if self.store.custody.has_deposit(Holder::NextTurn) {
            let loan = self.store.custody.withdraw(Holder::NextTurn);
            self.return_loan(loan);
        }
        self.resume_stalled_clients();
        self.run_ready();
        self.run_runnable_clients();
        if !self.clients.listings.is_empty()
            && let Some((requester, response)) = continue_listing(&self.context, &mut self.clients)
        {
            self.send_response(requester, response);
        }
        if self.size_census.is_active {
            self.count_key_sizes();
        }
        if self.scripts.is_active || self.jobs.is_active {
            self.drive_jobs();
        }
        if self.context.now.mono_ns >= self.standby.due_ns {
            standby::drive(self);
        }
        if self.context.now.mono_ns >= self.searches.idle.due_ns {
            crate::routes::search::idle::drive(self);
        }
        if self.checkpoints.archiving.is_due(&self.context) {
            archive::drive(self);
        }
        if !self.cold.rewrites.is_empty() {
            cold::peers::rewrite_keys(self);
        }
        if self.context.client_drain.wake_ns.is_some_and(|at| at <= self.context.now.mono_ns) {
            self.drive_client_drain();
        }
        self.run_housekeeping();
    }

    /// Turns this turn's changes into log entries, drives Raft, and resumes clients whose entries
    /// are released.
    #[inline(always)]
    fn commit_stage(&mut self) {
        self.send_submissions();
        self.close_entries();
        if self.replication.replicas.is_grouped() {
            self.drive_raft_groups();
            follower_read::shards::drive(self);
        }
        if self.store.custody.has_aligning() {
            let aligning = self.store.custody.take_aligning();
            for gather in aligning {
                self.on_shards_collected(gather);
            }
        }
        system::drive(self);
        if self.searches.is_active || self.replication.spread.has_searches() {
            self.drive_searches();
        }
        self.pubsub.publish_held(&mut self.context, &self.store, &mut self.clients);
        self.waiting.wake_polled(&mut self.clients.connections);
        self.run_ready();
        self.pubsub.process_notices(&mut self.context, &mut self.store, &mut self.clients);
        self.pubsub.deliver_publications(&mut self.clients);
        self.pubsub.confirm_deliveries(&mut self.context);
        for (requester, response) in
            self.replication.due_watch_responses(&self.context, &self.store)
        {
            self.send_response(requester, response);
        }
    }

    /// Hands the writes of checkpoint and log to the runtime, and a follower's large entries.
    fn storage_stage(&mut self) {
        if self.cold.wake_ns.is_some() {
            cold::drive::run(self);
        }
        if self.checkpoints.has_work() {
            self.drive_checkpoints();
        }
        self.store.push_log_operations(&mut self.context);
        // After the checkpoint step, which large entries in a row would otherwise starve.
        if self.replication.replicas.has_large_entries() {
            self.apply_large_entries();
        }
    }

    /// Sends to other cores before peers and clients, since a client may act on a reply at any
    /// core.
    fn send_stage(&mut self) {
        self.store.released_clients.iter().for_each(|conn| self.clients.mark_dirty(*conn));
        self.store.released_clients.clear();
        self.memory.report_memory(&mut self.context);
        self.drive_tunnels();
        self.send_submissions();
        if !self.pubsub.peer_outbox.is_empty() || self.pubsub.are_links_full {
            spread::send_publications(self);
        }
        self.report_pending_replies();
        self.context.flush_outbox();
        self.replication.links.end_turn(&mut self.context.outputs);
        self.send_replies();
    }

    /// Advances a leadership hand-over or a shutdown. Both wait until replies are sent.
    fn shutdown_stage(&mut self) {
        self.advance_handover();
        self.stop_if_drained();
        self.context.flush_outbox();
    }

    /// Handles a cross-core message. Messages that access shards do not overtake forwarded
    /// commands.
    pub(crate) fn on_message(&mut self, message: Message) {
        if !self.waiting.forwards.has_run_all() && message.stays_behind_commands() {
            return self.waiting.forwards.behind.push_back(message);
        }
        self.dispatch_message(message);
        self.run_ready();
    }

    /// Sends a message to another core, or handles it at once if it is for this one.
    pub(crate) fn deliver(&mut self, to: u16, message: Message) {
        match to == self.context.id {
            true => self.dispatch_message(message),
            false => self.context.outbox.send(to, message),
        }
    }

    fn dispatch_message(&mut self, message: Message) {
        let Core {
            context, store, memory, checkpoints, replication, clients, waiting, pubsub, ..
        } = self;
        match message {
            Message::Parcel(messages) => messages.into_iter().for_each(|it| self.on_message(it)),
            Message::Split(message) => split::on_step(self, *message),
            Message::Reassignment(message) => reassignment::on_message(self, *message),
            Message::Run(forwarded) => self.on_forwarded_commands(forwarded, 0),
            Message::Answers(answers, spare) => {
                spare.into_iter().for_each(|batch| self.context.outbox.keep_commands(batch));
                self.on_answers(answers)
            }
            Message::OrderCheck(check) => self.on_order_check(check),
            Message::OrderConfirmed(check) => self.on_order_confirmed(check),
            Message::Delegations(delegations) => self.on_delegations(delegations),
            Message::ClientMove(step) => client_move::on_message(self, step),
            Message::Scatter(scatter) => self.on_scatter(&scatter),
            Message::ForRound(scatter) => self.scatters.enqueue(scatter),
            Message::Round(round) => self.on_round(&round),
            Message::ScatterRejected { id } => self.on_scatter_rejected(id),
            Message::PartReplies(replies) => self.on_part_replies(replies),
            Message::Claim { claim, shards } => self.on_claim(claim, &shards),
            Message::Grant { id, grant } => self.on_grant(id, grant),
            Message::Gather(gather) => self.on_shards_collected(gather),
            Message::ShardsReturned { shards, origin, trip, transaction } => {
                self.on_returned(Loan::from_message(shards), origin, trip, transaction)
            }
            Message::GroupMessages(messages) => self.on_group_messages(&messages),
            Message::ShardLoaded { loaded_ns } => replication.floors.on_load(loaded_ns),
            Message::Started => checkpoints.on_core_started(),
            Message::Growth(step) => super::growth::on_step(self, *step),
            Message::CoreStatus(status) => replication.leadership.on_core_status(*status),
            Message::Coordinator(coordinator_message) => {
                self.on_coordinator_message(*coordinator_message)
            }
            Message::CoreMembers(group_state) => replication.on_core_members(context, *group_state),
            Message::PlanProgress(followed) => replication.membership.on_plan_progress(*followed),
            Message::Disk { from, report } => replication.membership.on_disk_report(from, report),
            Message::DiskUsage(report) => checkpoints.on_disk_usage(context, store, *report),
            Message::Journaled(range) => self.on_journaled(range),
            Message::HasBlockingClients => context.has_blocking_clients = true,
            Message::HasReaders => context.has_readers = true,
            Message::CheckHeap => {}
            Message::Drained(drained) => replication.handover.record_drained(*drained),
            Message::Silent { node, silence } => self.on_follower_silent(node, silence),
            Message::Quiet { from, quiet } => replication.handover.on_quiet(context, from, quiet),
            Message::Reports(reports) => replication.on_commit_reports(context, store, &reports),
            Message::Released { trip } => self.trips.on_released(context, clients, trip),
            Message::Lend(loan) => self.on_lent_to_waiter(*loan),
            // The shards of these two may have passed to another core meanwhile.
            Message::Forget { db, keys, waiter } => {
                waiting.forget(context, store, db, keys, waiter)
            }
            Message::Unwatch(keys) => unwatch_keys(context, store, waiting, keys.into_iter()),
            Message::SlowCommand { conn, slow } => {
                clients.on_remote_slow_command(context, conn, *slow)
            }
            Message::Memory { from, report } => memory.account.note_other(from, report),
            Message::Request { from, ticket, request } => {
                self.on_core_request(from, ticket, request)
            }
            Message::Response { ticket, response } => self.on_core_response(ticket, response),
            Message::Published { from, publications } => pubsub.on_published(from, publications),
            Message::MessageLog(step) => self.on_message_log_step(*step),
            Message::Delivered { bytes } => pubsub.on_delivered(bytes),
            Message::Tracking { from, update } => {
                pubsub.on_update(context, &mut store.shards, clients, (from, *update))
            }
            Message::Scripts(update) => self.scripts.on_news(&mut self.context, *update),
            Message::Jobs(update) => self.jobs.on_update(context, *update),
            Message::Search(message) => self.on_search_message(*message),
            Message::System(update) => system::on_update(self, *update),
            Message::Event(event) => replication.events.enqueue(*event),
            Message::Archive(update) => archive::on_message(self, *update),
            Message::Standby(update) => standby::on_message(self, *update),
            Message::Spread(update) => spread::on_message(self, *update),
            Message::ReadPoint(step) => follower_read::shards::on_message(self, *step),
            Message::WaitEnded(requester) => replication.holders.forget(requester),
            Message::Backfill(message) => archive::on_backfill_message(self, *message),
            Message::Subscribers(epoch, step) => {
                if self.replication.on_subscriber_step(&mut self.context, epoch, *step) {
                    self.release_barrier(Reason::Subscribers);
                }
            }
            // A shard that is being reloaded reads the logs of all cores.
            Message::LogPinned { .. } if self.replication.replicas.is_rebuilding() => {}
            Message::LogPinned { from, shard, covered } => {
                self.checkpoints.on_log_pinned(&mut self.context, from, shard, covered)
            }
            Message::LogCovered(shard, index) => checkpoints.on_log_covered(context, shard, index),
            Message::EntryRequested(shard) => {
                if self.replication.replicas.get(shard).is_some() {
                    self.checkpoints.request_advance(shard);
                }
            }
            Message::LeaderSilent(silent) => {
                self.replication.leadership.silent_leader = silent;
                self.advance_all_tunnels();
            }
            Message::Outcomes(message) => self.on_outcome_message(*message),
            Message::Deposition(epoch, report) => self.on_deposition_report(epoch, *report),
            Message::JournalDue => self.store.scheduler.request_journal_write(),
            Message::ForLink(request) => self.scatters.enqueue_link(*request),
            Message::Linked(request, index) => self.on_linked(*request, index),
            Message::ValueLoaded(read) => cold::reads::install(self, *read),
            Message::ValueTaskDone(task) => self.cold.on_task_returned(*task),
            Message::ColdValues { from, body } => cold::peers::on_message(self, from, &body),
        }
    }

    fn on_group_messages(&mut self, messages: &GroupMessages) {
        let Core { context, store, checkpoints, replication, .. } = self;
        replication.on_group_messages(context, store, checkpoints, messages)
    }

    fn on_answers(&mut self, answers: Box<Answers>) {
        self.on_remote_replies(&answers);
        self.context.outbox.keep_answers(answers);
    }

    pub(crate) fn on_link_received(&mut self, conn: ConnId, bytes: &[u8]) {
        self.context.counters.add(Counter::LinkBytesIn, bytes.len() as u64);
        let incoming = self.replication.links.on_received(conn, bytes);
        if let Some((conn, request)) = self.replication.links.take_question() {
            let response =
                self.replication.handle_join_request(&self.context, &mut self.store, &request);
            self.replication.links.answer(conn, response.encode());
        }
        let Some(mut incoming) = incoming else {
            if let Some(node) = self.replication.links.busy_peer.take() {
                self.context.shared.busy_nodes.record_notice(node.0, self.context.now.mono_ns);
            }
            return self.accept_tunnel();
        };
        let split_tag = incoming.split_tag;
        while let Some((from, mut message)) = incoming.next_frame() {
            if !split::untag(self, split_tag, from, &mut message) {
                continue;
            }
            self.replication.route_group_message(
                &mut self.context,
                &mut self.store,
                &self.checkpoints,
                from,
                message,
            );
        }
        self.reassignment.note_value(incoming.awaited_bytes());
        self.replication.links.on_read(incoming);
    }
}
