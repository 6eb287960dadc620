//! Keyspace notifications, held until their log entries are released: no failover can undo them.
//!
//! Invariant: the events of a shard are published in the order in which they happened.

use engine::classes::Classes;
use engine::keyspace::Shard;
use faults::Fault;

use super::Pubsub;
use super::queues::UnreleasedEvents;
use crate::connection::publication::Publication;
use crate::context::Context;

impl Pubsub {
    /// The event classes to publish; none without subscribers.
    pub(crate) fn wanted_classes(&self) -> Classes {
        if self.has_subscribers() { self.event_classes } else { Classes::default() }
    }

    /// Drops unreleased events on loss of leadership, since their writes may be rolled back.
    pub(crate) fn drop_unreleased_events(&mut self) {
        self.unreleased_events = UnreleasedEvents::default();
    }

    pub(super) fn queue_keyspace_event(&mut self, shard: &Shard, db: u16, key: &[u8], event: &str) {
        let index = shard.open_index() - u64::from(shard.effects.is_empty());
        let mut digits = itoa::Buffer::new();
        let (number, event) = (digits.format(db).as_bytes(), event.as_bytes());
        for (class, prefix, name, payload) in [
            (Classes::KEYSPACE, b"__keyspace@", key, event),
            (Classes::KEYEVENT, b"__keyevent@", event, key),
        ] {
            if !self.event_classes.has(class) {
                continue;
            }
            let parts = [prefix, number, b"__:", name, payload];
            let publication =
                Publication::from_parts(&parts).of_key(db, key.len(), class == Classes::KEYSPACE);
            if self.directory.reach(publication.kind, publication.channel()).count > 0 {
                self.unreleased_events.bytes += publication.bytes();
                let queue = self.unreleased_events.queues.entry(shard.id()).or_default();
                queue.push_back((index, publication));
            }
        }
    }

    /// `released` has the highest released index of each shard.
    pub(super) fn publish_released(&mut self, context: &mut Context, released: &[u64]) {
        let mut queues = std::mem::take(&mut self.unreleased_events.queues);
        queues.retain(|shard, queue| {
            let count = queue.partition_point(|(index, _)| {
                *index <= released[usize::from(*shard)] || Fault::NotifiedUnreleased.is_injected()
            });
            for (_, publication) in queue.drain(..count) {
                self.unreleased_events.bytes -= publication.bytes();
                self.publish_on_node(context, publication);
            }
            !queue.is_empty()
        });
        self.unreleased_events.queues = queues;
    }
}
