//! Converts notices (key changes and reads recorded by shards) to notifications and invalidations.

use std::sync::Arc;

use base::limits::ANNOUNCED_BYTES_MAX;
use engine::hash::Hasher64;
use engine::keyspace::notices::{Client, Notice};
use engine::keyspace::{Shard, Shards};
use replication::buggify::{self, Point};

use super::{Pubsub, tell_others};
use crate::clients::Clients;
use crate::connection::Connection;
use crate::connection::listener::{Listener, Mode, client_at};
use crate::context::Context;
use crate::mesh::news::News;
use crate::store::Store;

impl Pubsub {
    /// Runs once per turn, after log entries are created and released.
    #[inline]
    pub(crate) fn announce(&mut self, context: &mut Context, store: &mut Store, to: &mut Clients) {
        if self.is_announcing || store.shards.has_notices {
            self.announce_all(context, store, to);
        }
    }

    /// Drains an own shard's notices: at the end of a turn, and when it is lent out or returns.
    #[cold]
    pub(crate) fn collect(
        &mut self,
        context: &mut Context,
        shard: &mut Shard,
        hasher: &Hasher64,
        is_copy: bool,
    ) {
        let (id, classes) = (shard.id(), self.wanted_classes());
        for (notice, db, key) in shard.notices.since(0) {
            match notice {
                Notice::Changed(writer) => self.on_change(id, key, writer),
                Notice::Lapsed => self.on_change(id, key, None),
                Notice::Read(reader) if is_copy => self.on_copy_read(key, reader),
                Notice::Read(reader) => self.on_read(id, hasher, key, reader),
                Notice::Event(class, name) if classes.has(class) => {
                    self.on_event(shard, db, key, name);
                }
                Notice::Event(..) => {}
                Notice::Flushed => self.on_flush(context, id),
            }
        }
        shard.notices.clear();
        self.want_stage();
    }

    pub(crate) fn on_news(
        &mut self,
        context: &Context,
        shards: &mut Shards,
        clients: &mut Clients,
        (from, news): (u16, News),
    ) {
        match news {
            News::Listener(client, listener) => {
                self.set_listener(context, shards, client, listener)
            }
            News::Pushes(pushes) => {
                // Deliver now: a client may know of the write and have sent its next command.
                self.pushes.receive(from, pushes);
                self.deliver_pushes(clients);
            }
            News::Flushed => self.invalidate_everything(context.id),
            News::Congested(true) => self.congested.push(from),
            News::Congested(false) => self.congested.retain(|core| *core != from),
        }
        self.want_stage();
    }

    /// Updates a client's tracking, MONITOR or notification state on every core.
    pub(crate) fn change_listener(
        &mut self,
        context: &mut Context,
        shards: &mut Shards,
        connection: &mut Connection,
        change: impl FnOnce(&mut Listener),
    ) {
        let (client, own) = (client_at(context.id, connection.id), &mut connection.listening);
        let mut listener = own.listener.as_deref().cloned().unwrap_or_default();
        change(&mut listener);
        let listener = (listener != Listener::default()).then(|| Arc::new(listener));
        if listener != own.listener {
            own.listener.clone_from(&listener);
            tell_others(context, || News::Listener(client, listener.clone()));
            self.set_listener(context, shards, client, listener);
        }
        own.is_streamed = own.is_target
            || own.monitors()
            || own.tracking().is_some_and(|it| it.mode == Mode::Broadcast);
        own.set_caching(own.is_caching_given && own.tracking().is_some());
    }

    /// Clears a client's state on disconnect or RESET.
    pub(crate) fn forget_client(
        &mut self,
        context: &mut Context,
        shards: &mut Shards,
        connection: &mut Connection,
    ) {
        self.unsubscribe_all(context, connection);
        self.change_listener(context, shards, connection, |it| *it = Listener::default());
        connection.listening.is_redirect_broken = false;
    }

    /// Recomputes derived state after a change of the settings or listeners.
    pub(crate) fn configure(&mut self, context: &Context, shards: &mut Shards) {
        let has_trackers = self.listeners.tracker_count() > 0;
        if !has_trackers {
            self.tables.discard_all();
        }
        self.classes = self.listeners.classes(context.config.notified);
        self.observes_keys = has_trackers || self.classes.has_channel();
        self.observes_commands = has_trackers || !self.listeners.monitors.is_empty();
        shards.want_notices(self.observes_keys);
        self.is_announcing = true;
    }

    /// Schedules `announce`, for the next turn if it has already run in this one.
    pub(super) fn want_stage(&mut self) {
        (self.is_announcing, self.has_unannounced) = (true, true);
    }

    fn set_listener(
        &mut self,
        context: &Context,
        shards: &mut Shards,
        client: Client,
        listener: Option<Arc<Listener>>,
    ) {
        self.push_commands();
        self.listeners.set(client, listener);
        self.configure(context, shards);
    }

    #[inline(never)]
    fn announce_all(&mut self, context: &mut Context, store: &mut Store, clients: &mut Clients) {
        let hasher = store.shards.hasher();
        for place in context.own_shards().map(usize::from) {
            let is_copy = store.shards.is_hidden(place);
            if let Some(shard) = store.shards.get_mut(place) {
                shard.notices.is_on = self.observes_keys;
                self.collect(context, shard, &hasher, is_copy);
            }
        }
        store.shards.has_notices = self.observes_keys;
        self.publish_released(context, &store.released);
        self.broadcast_changes();
        let has_more = self.trim_tables(context);
        self.push_commands();
        self.send_pushes(context);
        self.deliver_pushes(clients);
        self.report_congestion(context);
        let is_relieved = self.holds_clients && self.congested.is_empty();
        self.holds_clients = !self.congested.is_empty();
        self.has_unannounced = has_more || is_relieved || !self.pushes.is_empty();
        self.is_announcing =
            self.has_unannounced || self.holds_clients || self.unreleased.bytes > 0;
    }

    /// Reports backpressure to all cores, since any core's clients may write to these shards.
    fn report_congestion(&mut self, context: &mut Context) {
        let bytes_max = buggify::limit(Point::DeliversLittle, ANNOUNCED_BYTES_MAX, 1);
        let is_congested = self.undelivered_bytes + self.unreleased.bytes > bytes_max;
        if is_congested != self.congested.contains(&context.id) {
            self.congested.retain(|core| *core != context.id);
            self.congested.extend(is_congested.then_some(context.id));
            tell_others(context, || News::Congested(is_congested));
        }
    }
}
