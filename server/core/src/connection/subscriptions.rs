//! A client's Pub/Sub subscriptions. The sets are ordered to keep simulations deterministic.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;

use base::machine::messages::Position;
use engine::command::property::Property;
use engine::command::spec::CommandSpec;
use engine::table::alloc_size;

/// Overhead per name: a slot in a B-tree node that may be half empty, and the core's index entry.
const ENTRY_BYTES: usize = size_of::<(Name, Position)>() * 2 + 64;

#[derive(Clone, Debug, Default)]
pub struct Subscriptions {
    /// Each name has the position of the first logged message that its subscription covers.
    names: [BTreeMap<Name, Position>; 3],
    bytes: usize,
    /// `None` if the subscriber could not tell a later leader what it has missed (ADR 126).
    pub(crate) cursor: Option<Cursor>,
    /// The subscriber has returned, and awaits the messages that it has missed.
    pub(crate) is_resuming: bool,
    /// The replies from before the first subscription have left. In RESP2, no later one has data.
    pub(crate) has_sent_all_replies: bool,
}

/// A subscriber has all logged messages before `position`, and some copies of the one at it. A
/// message has one copy for each matching subscription.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Cursor {
    pub(crate) position: Position,
    pub(crate) copy_count: u32,
}

impl Cursor {
    pub(crate) fn before(position: Position) -> Cursor {
        Cursor { position, copy_count: 0 }
    }
}

impl Subscriptions {
    /// Returns false if already subscribed.
    pub fn add(&mut self, kind: Kind, name: &Name, since: Position) -> bool {
        let Entry::Vacant(entry) = self.names[kind as usize].entry(Name::clone(name)) else {
            return false;
        };
        entry.insert(since);
        self.bytes += entry_bytes(name);
        true
    }

    /// The name, if it was there.
    pub fn remove(&mut self, kind: Kind, name: &[u8]) -> Option<Name> {
        let (name, _) = self.names[kind as usize].remove_entry(name)?;
        self.bytes -= entry_bytes(&name);
        Some(name)
    }

    /// Removes any one subscription of this kind.
    pub fn pop(&mut self, kind: Kind) -> Option<Name> {
        let (name, _) = self.names[kind as usize].pop_first()?;
        self.bytes -= entry_bytes(&name);
        Some(name)
    }

    pub fn names(&self, kind: Kind) -> impl Iterator<Item = &Name> {
        self.names[kind as usize].keys()
    }

    /// The position at which a subscription began.
    pub(crate) fn since(&self, kind: Kind, name: &[u8]) -> Option<Position> {
        self.names[kind as usize].get(name).copied()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (Kind, &Name, Position)> {
        Kind::ALL.into_iter().flat_map(|kind| {
            self.names[kind as usize].iter().map(move |(name, since)| (kind, name, *since))
        })
    }

    /// Call this before a command changes the subscriptions. `now` is the position of the leader's
    /// next message, if the leader logs its messages.
    pub(crate) fn begin_change(&mut self, now: Option<Position>) {
        if now.is_none() || self.is_empty() {
            self.cursor = now.map(Cursor::before);
        }
    }

    /// Records that the subscriber has got a copy of the message at this position.
    #[inline]
    pub(crate) fn on_message(&mut self, position: Position) {
        if let Some(cursor) = &mut self.cursor {
            let copy_count = if cursor.position == position { cursor.copy_count + 1 } else { 1 };
            *cursor = Cursor { position, copy_count };
        }
    }

    /// Records a notice of progress: see [`super::publication::Standing::Progress`].
    pub(crate) fn on_progress(&mut self, position: Option<Position>) {
        self.cursor = position.and_then(|it| self.cursor.max(Some(Cursor::before(it))));
    }

    pub fn count(&self, kind: Kind) -> usize {
        self.names[kind as usize].len()
    }

    /// The count shown in confirmations: channels and patterns together, shard channels separately.
    pub(crate) fn shown_count(&self, kind: Kind) -> usize {
        match kind {
            Kind::Shard => self.count(Kind::Shard),
            Kind::Channel | Kind::Pattern => self.count(Kind::Channel) + self.count(Kind::Pattern),
        }
    }

    pub fn is_empty(&self) -> bool {
        self.names.iter().all(BTreeMap::is_empty)
    }

    pub fn memory_bytes(&self) -> usize {
        alloc_size(size_of::<Subscriptions>()) + self.bytes
    }
}

fn entry_bytes(name: &Name) -> usize {
    alloc_size(name.len() + 2 * size_of::<usize>()) + ENTRY_BYTES
}

/// A channel or a pattern.
pub(crate) type Name = Arc<[u8]>;

/// What clients subscribe to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    Channel,
    Pattern,
    /// A sharded channel, distinct from the plain channel of the same name.
    Shard,
}

impl Kind {
    pub const ALL: [Kind; 3] = [Kind::Channel, Kind::Pattern, Kind::Shard];

    /// The kind that a Pub/Sub command concerns.
    pub(crate) fn of(spec: &CommandSpec) -> Kind {
        match spec.properties {
            properties if properties.has(Property::ShardChannels) => Kind::Shard,
            properties if properties.has(Property::ChannelPatterns) => Kind::Pattern,
            _ => Kind::Channel,
        }
    }
}
