//! The leader's coordinator logs the messages of PUBLISH, and delivers all logged messages in the
//! order of their positions. A follower's coordinator only keeps its backlog.
//!
//! Invariant: a subscriber that has a message has all earlier ones that it subscribes to. So one
//! position says what the subscriber lacks after a failover.

use std::collections::VecDeque;
use std::sync::Arc;

use base::limits::{MESSAGE_BACKLOG_BYTES_MAX, MESSAGE_BACKLOG_BYTES_MIN};
use base::machine::messages::{MessageRoute, Position};
use faults::Fault;
use replication::group::NodeId;
use replication::ids::ShardId;

use crate::clients::waiting_room::QueuedWork;
use crate::connection::publication::Publication;
use crate::connection::tunnel::outcome::Outcome;
use crate::context::{Context, authors};
use crate::core::Core;
use crate::mesh::kinds::MESSAGE_CLOCK;
use crate::mesh::lead::LeaderEpoch;
use crate::mesh::message_log::{ClockReading, MessageLogStep, Record, Submission};
use crate::mesh::routing::deposition::Author;
use crate::pubsub::Pubsub;
use crate::pubsub::directory::Recipients;
use crate::pubsub::log::sequencer::{Receipt, Sequencer};
use crate::pubsub::log::{expect_subscribers, record};
use crate::replica::lead::Serving;

/// All messages of PUBLISH go to one shard, so those of a connection survive as a prefix.
const SHARD: u16 = 0;

fn backlog_bytes_max(context: &Context) -> usize {
    context.failover_bytes_max(MESSAGE_BACKLOG_BYTES_MIN, MESSAGE_BACKLOG_BYTES_MAX)
}

impl Pubsub {
    fn send_progress(&mut self, context: &mut Context, position: Option<Position>) {
        let everyone = Recipients { count: 1, cores: context.other_cores().collect(), own: true };
        self.send_to(context, &everyone, Arc::new(Publication::progress(position)));
    }
}

impl Core {
    /// Runs in every turn of the coordinator, before any command of a new leader epoch.
    pub(super) fn drive_sequencer(&mut self) {
        let Core { context, replication, pubsub, .. } = self;
        if !context.has_seamless_failover() {
            return;
        }
        if pubsub.log.sequencer.is_some() {
            self.deliver_in_order();
        } else if replication.leadership.is_single_leader() {
            self.begin_sequencing();
        } else if !pubsub.log.backlog.is_start_known {
            self.ask_for_clock();
        }
    }

    #[cold]
    fn begin_sequencing(&mut self) {
        let is_logged = self.can_log_messages();
        let Core { context, replication, pubsub, .. } = self;
        let clock = &context.shared.messages;
        let was_direct = clock.route() == MessageRoute::Direct;
        clock.begin_term(context.first_shard_term.0);
        let was_start_known = std::mem::replace(&mut pubsub.log.backlog.is_start_known, true);
        if replication.has_only_own_subscribers() && !(was_start_known && is_logged) {
            clock.forget_unlogged_terms();
        } else if !was_start_known {
            clock.raise_unlogged_term(context.first_shard_term.0.saturating_sub(1));
        }
        if !was_start_known {
            // The start must lie beyond all cursors, which after spread leaders may have this term.
            pubsub.log.backlog.raise_start(clock.take().next());
        }
        let cursor = clock.now();
        expect_subscribers(context);
        clock.set_route(if is_logged { MessageRoute::Logged } else { MessageRoute::Unlogged });
        pubsub.log.sequencer = Some(Sequencer {
            epoch: replication.leadership.epoch(),
            cursor,
            waiting: VecDeque::new(),
            receipts: VecDeque::new(),
            // The subscribers from before a raise of the version have no cursors yet.
            progress_due: (was_direct && pubsub.has_subscribers()).then_some(cursor),
            bytes_since_progress: 0,
            closing: None,
            unlogged_gap: None,
            released_gap: Position::default(),
        });
        for (node, id) in std::mem::take(&mut pubsub.log.early_queries) {
            self.on_clock(node, id, None);
        }
        self.deliver_in_order();
    }

    pub(super) fn on_submissions(&mut self, from: u16, epoch: LeaderEpoch, all: Vec<Submission>) {
        let sequencer = self.pubsub.log.sequencer.as_mut().filter(|it| it.epoch == epoch);
        let Some(sequencer) = sequencer else { return };
        sequencer.waiting.push_back((from, all));
        if self.store.shards.holds(SHARD.into()) {
            self.log_submissions();
        } else if sequencer.waiting.len() == 1 {
            self.waiting.park(SHARD, QueuedWork::Messages);
        }
    }

    /// Logs the messages that wait for the shard, which is held here now.
    pub(crate) fn log_submissions(&mut self) {
        let Some(mut sequencer) = self.pubsub.log.sequencer.take() else { return };
        while let Some((core, submissions)) = sequencer.waiting.pop_front() {
            let clients = submissions.iter().map(|submission| submission.conn).collect();
            let (mut unlogged, mut gap) = (Vec::new(), Position::default());
            let largest = submissions.iter().flat_map(|it| &it.publication).map(Publication::bytes);
            match largest.max() {
                None => {}
                Some(bytes)
                    if self.can_log_messages()
                        && self.context.settings.entry.check_words(bytes).is_ok() =>
                {
                    submissions.iter().for_each(|it| self.log_submission(&mut sequencer, core, it))
                }
                Some(_) => {
                    gap = self.stop_logging_messages(&mut sequencer);
                    unlogged.extend(submissions.into_iter().filter_map(|it| it.publication));
                }
            }
            let end = self.context.shared.messages.now();
            sequencer.receipts.push_back(Receipt { end, gap, core, clients, unlogged });
        }
        self.pubsub.log.sequencer = Some(sequencer);
    }

    fn log_submission(&mut self, sequencer: &mut Sequencer, core: u16, submission: &Submission) {
        let Submission { conn, publication: Some(publication), receivers, command } = submission
        else {
            return;
        };
        let Core { context, store, pubsub, .. } = self;
        let shard = store.shards.get_mut(SHARD.into()).expect("the shard is held here");
        let position = context.shared.messages.take();
        if context.shared.messages.route() == MessageRoute::Unlogged {
            context.shared.messages.set_route(MessageRoute::Logged);
            sequencer.unlogged_gap = None;
            record::log_gap(shard, position.next());
            pubsub.log.backlog.raise_start(position.next());
            sequencer.announce_progress(position.next());
        }
        record::log_message(shard, position, publication);
        match *command {
            Some((_, Some(label))) => {
                let mut digits = itoa::Buffer::new();
                let reply = Some([b":", digits.format(*receivers).as_bytes(), b"\r\n"]);
                Outcome { id: label.id(), has_changed: true, part: 0, reply }.log(shard, true);
            }
            Some((number, None)) => {
                let (author, index) = (Author::Message { conn: *conn, number }, shard.open_index());
                let wrote = authors::Record::Wrote { origin: core, author, shard: SHARD, index };
                context.authors.push(wrote);
            }
            None => {}
        }
        if *receivers == 0
            && let Some(gap) = sequencer.close_absence(context, position.next())
        {
            record::log_gap(shard, gap);
        }
        store.mark_touched(SHARD);
        self.close_large_touched();
    }

    /// Tells all subscribers that no later leader can know what they have missed. That notice may
    /// be lost with this leader, so one gap is logged too. Returns the position of that gap, for
    /// which the unlogged messages must wait.
    fn stop_logging_messages(&mut self, sequencer: &mut Sequencer) -> Position {
        let Core { context, store, pubsub, .. } = self;
        let gap = context.shared.messages.now().next();
        context.shared.messages.raise_unlogged_term(context.first_shard_term.0);
        if context.shared.messages.route() == MessageRoute::Logged {
            context.shared.messages.set_route(MessageRoute::Unlogged);
            pubsub.log.backlog.raise_start(gap);
            pubsub.send_progress(context, None);
        }
        if Fault::UnloggedMessageHidden.is_injected() {
            return Position::default();
        }
        *sequencer.unlogged_gap.get_or_insert_with(|| {
            let shard = store.shards.get_mut(SHARD.into()).expect("the shard is held here");
            record::log_bypass(shard, gap);
            store.mark_touched(SHARD);
            gap
        })
    }

    pub(super) fn on_released_records(&mut self, records: Vec<Record>) {
        let (context, log) = (&self.context, &mut self.pubsub.log);
        for record in records {
            // A position keeps its term through a split, whereas tunnels use that of the shard.
            if let (Record::Bypass(_), Some(first)) =
                (&record, self.replication.replicas.get(SHARD))
            {
                context.shared.messages.raise_unlogged_term(first.group.term().0);
            }
            match record {
                Record::Message(position, publication) => log.backlog.insert(position, publication),
                Record::Gap(position) | Record::Bypass(position) => {
                    log.backlog.raise_start(position);
                    let Some(sequencer) = &mut log.sequencer else { continue };
                    sequencer.released_gap = sequencer.released_gap.max(position);
                    if let Some(closing) = sequencer.closing.take_if(|it| it.position == position) {
                        context.shared.messages.end_absence(closing.absence_ends_ns);
                    }
                }
            }
        }
        log.backlog.trim(backlog_bytes_max(context), log.sequencer.as_ref().map(|it| it.cursor));
    }

    /// Delivers the released messages at the cursor, and confirms the submissions before it.
    fn deliver_in_order(&mut self) {
        let Some(mut sequencer) = self.pubsub.log.sequencer.take() else { return };
        let bytes_max = backlog_bytes_max(&self.context);
        while !self.pubsub.is_full() {
            if let Some(receipt) = sequencer.receipts.front_mut()
                && receipt.end <= sequencer.cursor
                && receipt.gap <= sequencer.released_gap
            {
                let Core { context, replication, pubsub, .. } = self;
                receipt.unlogged.drain(..).for_each(|it| _ = pubsub.publish_on_node(context, it));
                // The publisher's core must not count as drained before the subscribers' cores are.
                if replication.handover.barrier.stops_input() && pubsub.undelivered_bytes > 0 {
                    break;
                }
                let (core, clients) = (receipt.core, std::mem::take(&mut receipt.clients));
                sequencer.receipts.pop_front();
                self.step_at(core, MessageLogStep::Confirmed(sequencer.epoch, clients));
                continue;
            }
            let Core { context, pubsub, .. } = self;
            let Some(publication) = pubsub.log.backlog.get(sequencer.cursor).cloned() else {
                break;
            };
            sequencer.cursor = sequencer.cursor.next();
            sequencer.bytes_since_progress += publication.bytes();
            let recipients = pubsub.directory.reach(publication.kind, publication.channel());
            pubsub.send_to(context, &recipients, publication);
        }
        let Core { context, pubsub, .. } = self;
        // The cursors of idle subscribers must not fall out of the backlog.
        if sequencer.bytes_since_progress > bytes_max / 4 {
            sequencer.announce_progress(sequencer.cursor);
        }
        if context.shared.messages.route() == MessageRoute::Logged
            && sequencer.progress_due.take_if(|due| *due <= sequencer.cursor).is_some()
        {
            sequencer.bytes_since_progress = 0;
            pubsub.log.backlog.drop_index();
            pubsub.log.backlog.trim(bytes_max, Some(sequencer.cursor));
            pubsub.send_progress(context, Some(sequencer.cursor));
        }
        pubsub.log.sequencer = Some(sequencer);
    }

    /// Asks the leader for the position of its next message. Whatever this node has skipped was
    /// logged earlier, so the backlog will be whole from there on.
    #[cold]
    fn ask_for_clock(&mut self) {
        let Core { context, replication, pubsub, .. } = self;
        let (Serving::AsReplica(Some(leader)), Some(first)) =
            (replication.leadership.serving(), replication.replicas.get(SHARD))
        else {
            return;
        };
        let now_ns = context.now.mono_ns;
        let (id, repeat_ns) = pubsub.log.clock_query.get_or_insert((now_ns, now_ns));
        if now_ns >= *repeat_ns && first.group.leader() == Some(leader) && !pubsub.spans_nodes {
            *repeat_ns = now_ns + context.config.group_tick_ns();
            let query = [&id.to_le_bytes()[..], &[MESSAGE_CLOCK]].concat();
            replication.links.send(leader, ShardId(SHARD), &query);
        }
    }

    /// Handles such a query at the leader, or its answer at the follower.
    pub(super) fn on_clock(&mut self, node: NodeId, id: u64, answer: Option<ClockReading>) {
        let Core { context, replication, pubsub: Pubsub { log, .. }, .. } = self;
        match (answer, &mut log.sequencer) {
            (None, Some(sequencer)) => {
                let clock = &context.shared.messages;
                // Unlogged messages take no positions, but must lie before the follower's start.
                let position = clock.now().max(sequencer.unlogged_gap.unwrap_or_default());
                sequencer.announce_progress(position);
                let reading = ClockReading { position, unlogged_term: clock.unlogged_term() };
                let answer = [&id.to_le_bytes()[..], &reading.encode(), &[MESSAGE_CLOCK]].concat();
                replication.links.send(node, ShardId(SHARD), &answer);
            }
            (None, None) => _ = log.early_queries.insert(node, id),
            (Some(reading), _) if log.clock_query.is_some_and(|(asked, _)| asked == id) => {
                log.clock_query = None;
                log.backlog.is_start_known = true;
                log.backlog.raise_start(reading.position);
                context.shared.messages.raise_unlogged_term(reading.unlogged_term);
            }
            _ => {}
        }
    }
}
