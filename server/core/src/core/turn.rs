//! A turn is one pass of a core's event loop. Inputs are processed as they arrive. Then each
//! changed shard gets one entry, all entries go into one log write, and the replies whose entries
//! are released (durable and decided) are sent.

use base::directory::orders::StorageOperation;
use base::limits::MESH_WAITING_MAX;
use base::machine::io::{ConnId, Input, Machine, Now, Output, Port};
use engine::system::Records;
use replication::buggify::{Point, is_taken};
use replication::link::channel::Channel;

use super::{Core, archive, spread, standby, system};
use crate::admin::client::continue_listing;
use crate::admin::login::log_in_by_certificate;
use crate::admin::migrate::on_exchanged;
use crate::admin::tokens::take_expired;
use crate::admin::transaction::on_unwatch;
use crate::completion::LogDone;
use crate::mesh::events::EventKind;
use crate::mesh::message::Message;
use crate::mesh::question::{Answer, Asker};
use crate::replica::members::hanging::awaits_disk;

impl Machine for Core {
    type Message = Message;
    type LogDone = LogDone;
    type LogOperation = StorageOperation;

    fn begin_turn(&mut self, now: Now, mesh_waiting: &[u32]) {
        let Core { context, replication, .. } = self;
        context.now = now;
        if context.config.started.mono_ns == 0 {
            context.config.started = now;
        }
        let is_full = mesh_waiting.iter().any(|waiting| *waiting > MESH_WAITING_MAX);
        // With groups there is always a next turn.
        let rarely = replication.replicas.is_grouped() && is_taken(Point::MeshFull);
        context.backpressure.set_mesh_full(is_full || rarely || self.pubsub.holds_clients);
        replication.begin_turn(now.mono_ns);
        context.stats.turns += 1;
        context.begin_turn_meter();
        context.budget.renew();
        if self.searches.is_behind {
            context.budget.throttle();
        }
        self.close_expired();
        self.refresh_serving();
        self.run_rest();
    }

    fn on_end_ahead(&mut self, conn: ConnId) {
        self.stop_waiting_of_ended(conn);
    }

    fn on_certified(&mut self, conn: ConnId, names: &[Vec<u8>]) {
        if let Some(connection) = self.clients.connections.get_mut(conn) {
            log_in_by_certificate(&mut self.context, connection, names);
        }
    }

    fn stays_plain(&self, conn: ConnId) -> bool {
        self.replication.links.is_plain_dial(conn)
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
        let (config, wanted) = (&self.context.config, connection.parser.bytes_wanted());
        // A slow client must not look idle, and one above the limit is closed when it gets there.
        let is_watched = config.timeout_s > 0 || wanted > config.query_bytes_max();
        let awaited = if is_watched { 0 } else { wanted - connection.query.len() };
        Some((connection.query.lend(wanted), awaited))
    }

    fn on_input(&mut self, input: Input<'_, Message, LogDone>) {
        self.replication.on_input(&self.context);
        self.close_expired();
        match input {
            Input::Accepted { conn, port: Port::Client, peer, local } => {
                self.clients.on_accepted(&mut self.context, conn, peer, local);
            }
            Input::Accepted { conn, port: Port::Peer, peer, .. } => {
                self.replication.links.on_accepted(conn, peer);
            }
            Input::Connected { attempt, result } if attempt >= crate::tunnel::ATTEMPTS_FROM => {
                self.on_tunnel_connected(attempt, result);
            }
            Input::Connected { attempt, result } => {
                self.replication.links.on_connected(attempt, result)
            }
            Input::Received { conn, bytes } if self.replication.links.has(conn) => {
                self.on_link_received(conn, bytes);
            }
            Input::Sent { conn, buffer } if self.replication.links.has(conn) => {
                self.context.stats.link_bytes_out += buffer.len() as u64;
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
            }
            Input::Received { conn, bytes } => self.on_received(conn, bytes),
            Input::Filled { conn, buffer, count } => self.on_filled(conn, buffer, count),
            Input::ReceiveEnded { conn, .. } => self.on_receive_ended(conn),
            Input::Sent { conn, buffer } => self.on_sent(conn, buffer),
            Input::SentPart { conn } => self.clients.on_sent_part(&self.context, conn),
            Input::SendFailed { conn, .. } => self.on_send_failed(conn),
            Input::Mesh { message, .. } => self.on_message(message),
            Input::Log(LogDone::Exchanged(exchange)) => {
                on_exchanged(&mut self.context, &mut self.clients, &mut self.waiting, *exchange);
            }
            Input::Log(LogDone::GrowthPrepared(done)) => super::growth::on_prepared(self, *done),
            Input::Log(LogDone::RanLarge(work)) => self.on_large_run(work),
            Input::Log(LogDone::Archived(step)) => archive::on_step(self, step),
            Input::Log(LogDone::Followed(step)) => self.standby.on_step(&self.context, step),
            Input::Log(LogDone::Rehearsed(result)) => archive::on_rehearsed(self, result),
            Input::Log(LogDone::Probed(probe)) => self.on_probe(*probe),
            Input::Log(LogDone::Keys { asker: (core, ticket), result }) => {
                if result.is_ok() {
                    let action = "renewed its encryption keys";
                    self.replication.events.note(&mut self.context, EventKind::Setting, action);
                }
                self.tell_asker(Asker { core, ticket }, Answer::Members(result));
            }
            Input::Log(LogDone::KeysInspected { asker: (core, ticket), result }) => {
                let answer = result.map_or_else(|why| Answer::Members(Err(why)), Answer::Text);
                self.tell_asker(Asker { core, ticket }, answer);
            }
            Input::Log(done) => self.on_log_done(done),
            Input::Shutdown => super::final_cut::on_stop(self, false),
        }
        self.run_ready();
    }

    fn end_turn(&mut self, outputs: &mut Vec<Output<Message, StorageOperation>>) -> Option<u64> {
        if let Some(message) = self.context.lifecycle.failure() {
            outputs.push(Output::Fail(message.clone()));
            return None;
        }
        self.run_stage();
        self.commit_stage();
        self.storage_stage();
        if !self.waiting.claims.is_empty() {
            self.grant_claims(None);
        }
        self.send_stage();
        self.stop_stage();
        outputs.append(&mut self.context.outputs);
        let ended_ns = self.context.end_turn_meter();
        if !self.store.gate.news.is_empty() || self.context.measures.stages.is_busy() {
            self.store.time_batches(&mut self.context, ended_ns);
        }
        if self.replication.replicas.is_grouped()
            && let Some(log) = &self.store.log
        {
            // A log that lacks space does not wait for its disk.
            let durable = if awaits_disk(log) { log.durable() } else { log.appended() };
            self.replication.membership.note_log_progress(
                (self.context.now.mono_ns, ended_ns),
                durable,
                log.appended(),
            );
        }
        self.replication.plan_tick(&self.context, &self.store);
        self.next_wake_ns()
    }
}

impl Core {
    /// Prepares the first turn.
    pub(super) fn begun(mut self, records: Records) -> Core {
        self.context.system.released = records;
        self.scripts.follow(&self.context);
        system::on_records(&mut self, false);
        self.replication.begin_membership(&mut self.context);
        self.refresh_serving();
        self.pubsub.configure(&self.context, &mut self.store.shards);
        self.checkpoints.note_logged_before(&self.context, &self.store);
        self
    }

    /// Disconnects clients whose tokens have expired. Rereads the clock, since a command may have
    /// arrived while the thread was paused.
    #[inline]
    fn close_expired(&mut self) {
        let context = &mut self.context;
        if context.auth.tokens.next_expiry_ns == u64::MAX {
            return;
        }
        let now_ns = context.now.mono_ns.max(context.host.monotonic_ns());
        if now_ns >= context.auth.tokens.next_expiry_ns {
            let expired = take_expired(context, &self.clients, now_ns);
            expired.into_iter().for_each(|conn| self.close_connection(conn));
        }
    }

    /// Runs commands delayed by backpressure or the turn's budget, and some housekeeping.
    fn run_stage(&mut self) {
        if !self.waiting.resting.is_empty() {
            let shards = std::mem::take(&mut self.waiting.resting);
            self.on_home(shards, self.context.id, None, None);
        }
        self.resume_pressed();
        self.run_ready();
        self.run_runnable();
        if !self.clients.listings.is_empty()
            && let Some((asker, answer)) = continue_listing(&self.context, &mut self.clients)
        {
            self.tell_asker(asker, answer);
        }
        if self.scripts.is_active || self.jobs.is_active {
            self.drive_jobs();
        }
        if self.context.now.mono_ns >= self.standby.due_ns {
            standby::drive(self);
        }
        if self.checkpoints.archiving.is_due(&self.context) {
            archive::drive(self);
        }
        self.do_housekeeping();
    }

    /// Makes entries of the turn's effects, and goes on with the clients that wait for a release.
    fn commit_stage(&mut self) {
        self.close_entries();
        if self.replication.replicas.is_grouped() {
            self.drive_groups();
        }
        if !self.gatherings.aligning.is_empty() {
            std::mem::take(&mut self.gatherings.aligning)
                .into_iter()
                .for_each(|it| self.on_gather(it));
        }
        system::drive(self);
        if self.searches.is_active {
            self.drive_searches();
        }
        self.waiting.wake_polled(&mut self.clients.connections);
        self.run_ready();
        self.pubsub.announce(&mut self.context, &mut self.store, &mut self.clients);
        self.pubsub.deliver_publications(&mut self.clients);
        self.pubsub.confirm_deliveries(&mut self.context);
        for (asker, answer) in self.replication.news_of_holders(&self.context, &self.store) {
            self.tell_asker(asker, answer);
        }
    }

    /// Hands the writes of checkpoint and log to the runtime, and a follower's large entries.
    fn storage_stage(&mut self) {
        self.do_checkpoints();
        self.store.push_log_operations(&mut self.context);
        // Only now: a checkpoint gets a slice between two large entries.
        if self.replication.replicas.has_large_next() {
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
        if !self.pubsub.outgoing.is_empty() || self.pubsub.awaits_links {
            spread::send_publications(self);
        }
        self.say_if_quiet();
        self.context.flush_outbox();
        self.replication.links.end_turn(&mut self.context.outputs);
        self.send_replies();
    }

    /// Goes on with a hand-over or a stop, which wait until replies are out.
    fn stop_stage(&mut self) {
        self.end_turn_of_handover();
        self.stop_if_drained();
        self.context.flush_outbox();
    }

    /// Handles a cross-core message. Messages that access shards do not overtake forwarded
    /// commands.
    pub(crate) fn on_message(&mut self, message: Message) {
        if !self.waiting.forwards.has_run_all() && message.stays_behind_commands() {
            return self.waiting.forwards.behind.push_back(message);
        }
        self.act_on(message);
        self.run_ready();
    }

    fn act_on(&mut self, message: Message) {
        let Core {
            context, store, memory, checkpoints, replication, clients, waiting, pubsub, ..
        } = self;
        match message {
            Message::Parcel(messages) => messages.into_iter().for_each(|one| self.on_message(one)),
            Message::Run(forwarded) => self.on_run(forwarded, 0),
            Message::Answers(answers) => {
                self.on_answers(&answers);
                self.context.outbox.keep_answers(answers);
            }
            Message::Delegations(delegations) => self.on_delegations(delegations),
            Message::Scatter(scatter) => self.on_scatter(&scatter),
            Message::ForRound(scatter) => self.scatters.enqueue(scatter),
            Message::Round(round) => self.on_round(&round),
            Message::ScatterRejected { id } => self.on_scatter_rejected(id),
            Message::PartReplies(replies) => self.on_part_replies(replies),
            Message::Claim { claim, shards } => self.on_claim(claim, &shards),
            Message::Grant { id, grant } => self.on_grant(id, grant),
            Message::Gather(gather) => self.on_gather(gather),
            Message::Home { shards, origin, gathering, transaction } => {
                self.on_home(shards, origin, gathering, transaction.as_ref());
            }
            Message::GroupMessages(messages) => {
                replication.on_group_messages(context, store, checkpoints, &messages)
            }
            Message::ShardLoaded { loaded_ns } => replication.floors.on_load(loaded_ns),
            Message::Started => checkpoints.on_core_started(),
            Message::Growth(step) => super::growth::on_step(self, *step),
            Message::Stand(stand) => replication.leadership.on_core_status(*stand),
            Message::Word(word) => self.on_coordinator_message(*word),
            Message::GroupsHave(have) => replication.on_groups_have(context, *have),
            Message::Followed(followed) => replication.membership.on_followed(*followed),
            Message::Disk { from, report } => replication.membership.on_disk_report(from, report),
            Message::LogLatency { ns } => _ = store.pacing.note_latency(ns),
            Message::Drained(drained) => replication.handover.note_drained(*drained),
            Message::Silent { node } => self.let_go_of(node),
            Message::Quiet { from, quiet } => replication.handover.on_quiet(context, from, quiet),
            Message::Reports(reports) => replication.on_reports(context, store, &reports),
            Message::Released { gathering } => self.on_gathering_released(gathering),
            Message::Lend(loan) => self.on_loan(*loan),
            Message::Forget { db, keys, waiter } => waiting.on_forget(store, db, &keys, waiter),
            Message::Unwatch(keys) => on_unwatch(store, waiting, keys),
            Message::Slow { conn, slow } => clients.on_slow(context, conn, *slow),
            Message::Memory { from, report } => memory.account.note_other(from, report),
            Message::CheckHeap => {}
            Message::Ask { from, ticket, question } => self.on_ask(from, ticket, question),
            Message::Told { ticket, answer } => self.on_told(ticket, answer),
            Message::Published { from, publications } => pubsub.on_published(from, publications),
            Message::Delivered { bytes } => pubsub.on_delivered(bytes),
            Message::News { from, news } => {
                pubsub.on_news(context, &mut store.shards, clients, (from, *news))
            }
            Message::Scripts(news) => self.scripts.on_news(context, *news),
            Message::Jobs(news) => self.jobs.on_news(context, *news),
            Message::Search(message) => self.on_search_message(*message),
            Message::System(news) => system::on_news(self, *news),
            Message::Event(event) => replication.events.enqueue(*event),
            Message::Archive(news) => archive::on_news(self, *news),
            Message::Standby(news) => standby::on_news(self, *news),
            Message::Spread(news) => spread::on_news(self, *news),
            Message::WaitEnded(asker) => replication.holders.forget(asker),
        }
    }

    pub(crate) fn on_link_received(&mut self, conn: ConnId, bytes: &[u8]) {
        self.context.stats.link_bytes_in += bytes.len() as u64;
        let incoming = self.replication.links.on_received(conn, bytes);
        if let Some((conn, question)) = self.replication.links.take_question() {
            let answer = self.replication.answer_meeting(&self.context, &mut self.store, &question);
            self.replication.links.answer(conn, answer.encode());
        }
        let Some(mut incoming) = incoming else { return self.admit_tunnelled() };
        while let Some((from, message)) = incoming.next_frame() {
            self.replication.route_group_message(
                &mut self.context,
                &mut self.store,
                &self.checkpoints,
                from,
                message,
            );
        }
        self.replication.links.on_read(incoming);
    }

    /// The next timer deadline, or now if work is left.
    pub(crate) fn next_wake_ns(&self) -> Option<u64> {
        if self.work_left().is_some() {
            return Some(self.context.now.mono_ns);
        }
        let sooner = |soonest: u64, at_ns: &Option<u64>| soonest.min(at_ns.unwrap_or(u64::MAX));
        let archiving = &self.checkpoints.archiving;
        let background_ns = archiving
            .due_ns
            .min(archiving.cutting.wake_ns())
            .min(self.memory.defrag.wake_ns())
            .min(self.standby.due_ns)
            .min(self.searches.wake_ns())
            .max(self.context.now.mono_ns);
        Some(
            self.wake_times_ns()
                .iter()
                .fold(background_ns.min(self.context.auth.tokens.next_expiry_ns), sooner),
        )
        .filter(|at_ns| *at_ns != u64::MAX)
    }

    /// Work that came up after its stage of this turn. The next turn follows at once then.
    pub(super) fn work_left(&self) -> Option<&'static str> {
        let Core {
            context,
            store,
            checkpoints,
            replication,
            clients,
            waiting,
            pubsub,
            tunnels,
            gatherings,
            ..
        } = self;
        Some(match () {
            () if !clients.runnable.is_empty() && !replication.holds_commands() => "commands",
            () if waiting.has_woken() || !context.budget.parked_left.is_empty() => "woken clients",
            () if !clients.dirty.is_empty() && !replication.withholds_replies(context) => "replies",
            () if !waiting.resting.is_empty() => "clients to serve",
            () if store.touched.iter().any(|shard| !store.is_pinned(*shard)) => "changes",
            () if self.scatters.is_active
                && (!waiting.unrouted.is_empty() || self.scatters.needs_pooled_trip()) =>
            {
                "operations to route"
            }
            () if !waiting.forwards.has_run_all() => "commands of other cores",
            () if context.has_own_news() => "news of shards",
            () if pubsub.has_rest() => "messages",
            () if tunnels.has_rest() => "tunnels",
            () if !waiting.for_trip.is_empty() && gatherings.can_start(context.now.mono_ns) => {
                "gatherings"
            }
            () if checkpoints.space.holds_clients && !self.is_core_pressed() => "space",
            () if context.housekeeping.has_backlog() || !clients.ended_watches.is_empty() => {
                "housekeeping"
            }
            () if !clients.listings.is_empty() => "CLIENT LIST",
            () if replication.handover.wants_turn() => "hand-over",
            () => return None,
        })
    }

    pub(super) fn wake_times_ns(&self) -> [Option<u64>; 10] {
        let Core { context, store, checkpoints, replication, waiting, .. } = self;
        let next_deadline = waiting.next_deadline_ns();
        let groups = replication.replicas.next_wake_ns();
        // If a Raft tick comes before the housekeeping, skip the scan of all shards.
        let idle = groups.is_none_or(|at_ns| at_ns > context.housekeeping.due_ns())
            && store
                .shards
                .in_use()
                .all(|shard| !shard.has_volatile() && !shard.waiters.has_claims())
            && context.config.timeout_s == 0
            && !self.memory.pressed
            && self.clients.migrations.socket_count() == 0
            && !self.watches_unread()
            && store
                .log
                .as_ref()
                .is_none_or(|log| log.lack().is_none() && !log.is_gone() && !awaits_disk(log))
            && !replication.handover.is_growing()
            && !context.lifecycle.is_draining();
        let housekeeping = (!idle).then_some(context.housekeeping.due_ns());
        let (pause, checkpoint) = (
            context.pause.ends_ns(),
            checkpoints.checkpoint_wake_ns(context, store, replication.catch_up.is_receiving()),
        );
        let links = replication.links.next_wake_ns();
        let (tunnels, catch_up) =
            (self.tunnels.next_wake_ns(), replication.catch_up.next_wake_ns());
        let scripts = match self.scripts.is_active || self.jobs.is_active {
            false => None,
            true if self.jobs.is_idle() && self.scripts.has_garbage() => Some(context.now.mono_ns),
            true => self.jobs.next_wake_ns(context),
        };
        let log = store.pacing.wake_ns(context.now.mono_ns);
        [
            next_deadline,
            log,
            scripts,
            housekeeping,
            pause,
            checkpoint,
            links,
            groups,
            tunnels,
            catch_up,
        ]
    }
}
