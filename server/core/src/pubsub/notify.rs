//! Keyspace notifications, held until their log entries are released (durable and decided).
//!
//! Invariant: the events of a shard are published in the order in which they happened.

use engine::classes::Classes;
use engine::keyspace::Shard;
use replication::fault::{Fault, is_planted};

use super::Pubsub;
use super::queues::Unreleased;
use crate::connection::publication::Publication;
use crate::context::Context;

impl Pubsub {
    /// The event classes to publish; none without subscribers.
    pub(crate) fn wanted_classes(&self) -> Classes {
        if self.has_subscribers() { self.classes } else { Classes::default() }
    }

    /// Drops unreleased events on loss of leadership, since their writes may be rolled back.
    pub(crate) fn forget_unreleased(&mut self) {
        self.unreleased = Unreleased::default();
    }

    pub(super) fn on_event(&mut self, shard: &Shard, db: u16, key: &[u8], event: &str) {
        let index = shard.open_index() - u64::from(shard.effects.is_empty());
        let mut digits = itoa::Buffer::new();
        let (db, event) = (digits.format(db).as_bytes(), event.as_bytes());
        for (class, prefix, name, payload) in [
            (Classes::KEYSPACE, b"__keyspace@", key, event),
            (Classes::KEYEVENT, b"__keyevent@", event, key),
        ] {
            if !self.classes.has(class) {
                continue;
            }
            let publication = Publication::of_parts(&[prefix, db, b"__:", name, payload]);
            if self.directory.reach(publication.kind, publication.channel()).count > 0 {
                self.unreleased.bytes += publication.bytes();
                let queue = self.unreleased.queues.entry(shard.id()).or_default();
                queue.push_back((index, publication));
            }
        }
    }

    /// `released` has the highest released index of each shard.
    pub(super) fn publish_released(&mut self, context: &mut Context, released: &[u64]) {
        let mut queues = std::mem::take(&mut self.unreleased.queues);
        queues.retain(|shard, queue| {
            let count = queue.partition_point(|(index, _)| {
                *index <= released[usize::from(*shard)] || is_planted(Fault::NotifiedUnreleased)
            });
            for (_, publication) in queue.drain(..count) {
                self.unreleased.bytes -= publication.bytes();
                self.send_publication(context, publication);
            }
            !queue.is_empty()
        });
        self.unreleased.queues = queues;
    }
}
