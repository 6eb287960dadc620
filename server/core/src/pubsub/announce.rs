//! Converts notices (key changes and reads recorded by shards) to notifications and invalidations.

use std::sync::Arc;

use base::limits::ANNOUNCED_BYTES_MAX;
use engine::hash::Hasher64;
use engine::keyspace::notices::{Client, Notice};
use engine::keyspace::{Shard, Shards};
use replication::buggify::{self, Point};

use super::{Pubsub, notify_other_cores};
use crate::clients::Clients;
use crate::connection::Connection;
use crate::connection::listener::{Mode, ObserverOptions, client_at};
use crate::context::Context;
use crate::mesh::notifications::TrackingMessage;
use crate::store::Store;

impl Pubsub {
    /// Runs once per turn (event loop iteration), after its log entries are created.
    #[inline]
    pub(crate) fn process_notices(
        &mut self,
        context: &mut Context,
        store: &mut Store,
        clients: &mut Clients,
    ) {
        if self.has_notice_work || store.shards.has_notices {
            self.process_all_notices(context, store, clients);
        }
    }

    /// Drains a local shard's notices: at the end of a turn, and when it is lent out or returns.
    #[cold]
    pub(crate) fn drain_shard_notices(
        &mut self,
        context: &mut Context,
        shard: &mut Shard,
        hasher: &Hasher64,
        is_follower_shard: bool,
    ) {
        let (id, classes) = (shard.id(), self.wanted_classes());
        let mut subkeys = Vec::new();
        for (notice, db, key) in shard.notices.since(0) {
            match notice {
                Notice::Changed(writer) => self.on_change(id, key, writer),
                Notice::Lapsed => self.on_change(id, key, None),
                Notice::Read(reader) if is_follower_shard => self.on_follower_read(key, reader),
                Notice::Read(reader) => self.on_read(id, hasher, key, reader),
                Notice::Subkey => subkeys.push(key),
                Notice::Event(class, name) => {
                    if classes.has(class) {
                        self.queue_keyspace_event(shard, (db, key), name, &subkeys);
                    }
                    subkeys.clear();
                }
                Notice::Flushed => self.on_flush(context, id),
            }
        }
        shard.notices.clear();
        self.schedule_notices();
    }

    pub(crate) fn on_update(
        &mut self,
        context: &Context,
        shards: &mut Shards,
        clients: &mut Clients,
        (from, update): (u16, TrackingMessage),
    ) {
        match update {
            TrackingMessage::Listener(client, options) => {
                self.set_observer(context, shards, client, options)
            }
            TrackingMessage::Pushes(pushes) => {
                // Deliver now: a client may know of the write and have sent its next command.
                self.pushes.receive(from, pushes);
                self.deliver_pushes(clients);
            }
            TrackingMessage::Flushed => self.invalidate_everything(context.id),
            TrackingMessage::Congested(true) => self.congested_cores.push(from),
            TrackingMessage::Congested(false) => self.congested_cores.retain(|core| *core != from),
        }
        self.schedule_notices();
    }

    /// Updates a client's tracking, MONITOR or notification state on every core.
    pub(crate) fn update_observer(
        &mut self,
        context: &mut Context,
        shards: &mut Shards,
        connection: &mut Connection,
        change: impl FnOnce(&mut ObserverOptions),
    ) {
        let (client, state) = (client_at(context.id, connection.id), &mut connection.listening);
        let mut options = state.listener.as_deref().cloned().unwrap_or_default();
        change(&mut options);
        let options = (options != ObserverOptions::default()).then(|| Arc::new(options));
        if options != state.listener {
            state.listener.clone_from(&options);
            notify_other_cores(context, || TrackingMessage::Listener(client, options.clone()));
            self.set_observer(context, shards, client, options);
        }
        state.is_streamed = state.is_target
            || state.monitors()
            || state.tracking().is_some_and(|it| it.mode == Mode::Broadcast);
        state.set_caching(state.is_caching_given && state.tracking().is_some());
    }

    /// Clears a client's state on disconnect or RESET.
    pub(crate) fn remove_client(
        &mut self,
        context: &mut Context,
        shards: &mut Shards,
        connection: &mut Connection,
    ) {
        self.unsubscribe_all(context, connection);
        self.update_observer(context, shards, connection, |it| *it = ObserverOptions::default());
        connection.listening.is_redirect_broken = false;
    }

    /// Recomputes derived state after a change of the settings or observers.
    pub(crate) fn configure(&mut self, context: &Context, shards: &mut Shards) {
        let has_trackers = self.listeners.tracker_count() > 0;
        if !has_trackers {
            self.tables.discard_all();
        }
        self.event_classes = self.listeners.merged_classes(context.config.notified);
        self.observes_keys = has_trackers
            || self.event_classes.has_channel()
            || context.config.event_streams.are_on();
        shards
            .configure(&context.shared.series_links, context.config.event_streams_within_memory());
        self.observes_commands = has_trackers || !self.listeners.monitors.is_empty();
        shards.want_notices(self.observes_keys);
        self.has_notice_work = true;
    }

    /// Schedules `process_notices`, for the next turn if it has already run in this one.
    pub(super) fn schedule_notices(&mut self) {
        self.has_notice_work = true;
        self.needs_notice_turn = true;
    }

    fn set_observer(
        &mut self,
        context: &Context,
        shards: &mut Shards,
        client: Client,
        options: Option<Arc<ObserverOptions>>,
    ) {
        self.flush_monitor_lines();
        self.listeners.set(client, options);
        self.configure(context, shards);
    }

    #[inline(never)]
    fn process_all_notices(
        &mut self,
        context: &mut Context,
        store: &mut Store,
        clients: &mut Clients,
    ) {
        let hasher = store.shards.hasher();
        for index in context.local_shards().map(usize::from) {
            let is_follower_shard = store.shards.is_hidden(index);
            if let Some(shard) = store.shards.get_mut(index) {
                shard.notices.is_on = self.observes_keys;
                self.drain_shard_notices(context, shard, &hasher, is_follower_shard);
            }
        }
        store.shards.has_notices = self.observes_keys;
        self.publish_released(context, &store.released);
        self.send_bcast_invalidations();
        let has_more = self.trim_tracking_tables(context);
        self.flush_monitor_lines();
        self.send_pushes(context);
        self.deliver_pushes(clients);
        self.report_congestion(context);
        let is_relieved = self.holds_clients && self.congested_cores.is_empty();
        self.holds_clients = !self.congested_cores.is_empty();
        self.needs_notice_turn = has_more || is_relieved || !self.pushes.is_empty();
        self.has_notice_work =
            self.needs_notice_turn || self.holds_clients || self.unreleased_events.bytes > 0;
    }

    /// Reports backpressure to all cores, since any core's clients may write to these shards.
    fn report_congestion(&mut self, context: &mut Context) {
        let bytes_max = buggify::limit(Point::DeliversLittle, ANNOUNCED_BYTES_MAX, 1);
        let is_congested = self.undelivered_bytes + self.unreleased_events.bytes > bytes_max;
        if is_congested != self.congested_cores.contains(&context.id) {
            self.congested_cores.retain(|core| *core != context.id);
            self.congested_cores.extend(is_congested.then_some(context.id));
            notify_other_cores(context, || TrackingMessage::Congested(is_congested));
        }
    }
}
