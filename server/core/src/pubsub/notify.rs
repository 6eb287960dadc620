//! Keyspace notifications, held until their log entries are released: no failover can undo them.
//!
//! Invariant: the events of a shard are published in the order in which they happened.

use engine::classes::Classes;
use engine::keyspace::Shard;
use engine::keyspace::notices::join_subkeys;
use faults::Fault;

use super::Pubsub;
use super::queues::UnreleasedEvents;
use crate::connection::publication::Publication;
use crate::context::Context;

const KEYSPACE: &[u8] = b"__keyspace@";
const KEYEVENT: &[u8] = b"__keyevent@";
const SUBKEYSPACE: &[u8] = b"__subkeyspace@";
const SUBKEYEVENT: &[u8] = b"__subkeyevent@";
const SUBKEYSPACE_ITEM: &[u8] = b"__subkeyspaceitem@";
const SUBKEYSPACE_EVENT: &[u8] = b"__subkeyspaceevent@";

/// The beginnings of the names of all channels of notifications.
pub(crate) const CHANNEL_PREFIXES: [&[u8]; 6] =
    [KEYSPACE, KEYEVENT, SUBKEYSPACE, SUBKEYEVENT, SUBKEYSPACE_ITEM, SUBKEYSPACE_EVENT];

impl Pubsub {
    /// The event classes to publish; none without subscribers.
    pub(crate) fn wanted_classes(&self) -> Classes {
        if self.has_subscribers() { self.event_classes } else { Classes::default() }
    }

    /// Drops unreleased events on loss of leadership, since their writes may be rolled back.
    pub(crate) fn drop_unreleased_events(&mut self) {
        self.unreleased_events = UnreleasedEvents::default();
    }

    /// `subkeys` has the fields or members that the event names.
    pub(super) fn queue_keyspace_event(
        &mut self,
        shard: &Shard,
        (db, key): (u16, &[u8]),
        event: &str,
        subkeys: &[&[u8]],
    ) {
        let index = shard.open_index() - u64::from(shard.effects.is_empty());
        let mut digits = itoa::Buffer::new();
        let (number, event) = (digits.format(db).as_bytes(), event.as_bytes());
        // `key_at` is the position of the key among the parts of the name and then the payload.
        let mut queue = |prefix: &[u8], name: &[&[u8]], payload: &[&[u8]], key_at: usize| {
            let channel = [prefix, number, b"__:"].into_iter().chain(name.iter().copied());
            let publication = Publication::of_event(channel, payload, db, 3 + key_at);
            if self.directory.reach(publication.kind, publication.channel()).count > 0 {
                self.unreleased_events.bytes += publication.bytes();
                let queue = self.unreleased_events.queues.entry(shard.id()).or_default();
                queue.push_back((index, publication));
            }
        };
        let classes = self.event_classes;
        if classes.has(Classes::KEYSPACE) {
            queue(KEYSPACE, &[key], &[event], 0);
        }
        if classes.has(Classes::KEYEVENT) {
            queue(KEYEVENT, &[event], &[key], 1);
        }
        if subkeys.is_empty() || !classes.has_subkeys() {
            return;
        }
        let list = &join_subkeys(subkeys)[..];
        if classes.has(Classes::SUBKEYSPACE) {
            queue(SUBKEYSPACE, &[key], &[event, b"|", list], 0);
        }
        if classes.has(Classes::SUBKEYEVENT) {
            let len = key.len().to_string();
            queue(SUBKEYEVENT, &[event], &[len.as_bytes(), b":", key, b"|", list], 3);
        }
        // A line break in the key would make the channel's name ambiguous.
        if classes.has(Classes::SUBKEYSPACE_ITEM) && !key.contains(&b'\n') {
            subkeys.iter().for_each(|it| queue(SUBKEYSPACE_ITEM, &[key, b"\n", it], &[event], 0));
        }
        if classes.has(Classes::SUBKEYSPACE_EVENT) {
            queue(SUBKEYSPACE_EVENT, &[event, b"|", key], &[list], 2);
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
