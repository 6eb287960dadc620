//! The recent messages of a cluster, in the order of their positions. Every node's coordinator
//! keeps them, because any node may become the leader to which subscribers return.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::sync::Arc;

use base::machine::io::ConnId;
use base::machine::messages::Position;
use faults::Fault;

use crate::connection::publication::Publication;
use crate::connection::subscriptions::{Kind, Name, Subscriptions};
use crate::mesh::message_log::Missed;
use crate::pubsub::directory::{Directory, Subscriber};

#[derive(Default)]
pub(crate) struct Backlog {
    /// Sorted. Messages arrive nearly in order, so insertions move few others.
    messages: VecDeque<(Position, Arc<Publication>)>,
    bytes: usize,
    /// Earlier messages may be missing.
    start: Position,
    /// This is false after a start or after skipped entries, until a leader has told its position.
    pub is_start_known: bool,
    /// The positions before `indexed_end` by channel. Only returning subscribers fill this index,
    /// so that thousands of them do not each read the whole backlog.
    by_channel: BTreeMap<Name, Vec<Position>>,
    indexed_end: Position,
}

impl Backlog {
    pub(crate) fn insert(&mut self, position: Position, publication: Arc<Publication>) {
        self.bytes += publication.bytes();
        match self.find(position) {
            Ok(at) => {
                self.bytes -= std::mem::replace(&mut self.messages[at].1, publication).bytes()
            }
            Err(at) => self.messages.insert(at, (position, publication)),
        }
    }

    pub(crate) fn get(&self, position: Position) -> Option<&Arc<Publication>> {
        Some(&self.messages[self.find(position).ok()?].1)
    }

    /// The index that a position has, or would have. Recent positions usually need no search,
    /// because their numbers have no gaps.
    fn find(&self, position: Position) -> Result<usize, usize> {
        let len = self.messages.len();
        let Some((last, _)) = self.messages.back().filter(|(last, _)| position <= *last) else {
            return Err(len);
        };
        let guess = (len - 1).wrapping_sub(last.number.wrapping_sub(position.number) as usize);
        match self.messages.get(guess) {
            Some((found, _)) if *found == position => Ok(guess),
            _ => self.messages.binary_search_by_key(&position, |(it, _)| *it),
        }
    }

    fn indexes(&self, first: Position, end: Position) -> Range<usize> {
        let [first, end] = [first, end].map(|it| self.find(it).unwrap_or_else(|at| at));
        first..end
    }

    /// Records that messages before this position may be missing.
    pub(crate) fn raise_start(&mut self, position: Position) {
        self.start = self.start.max(position);
    }

    /// Drops the oldest messages until the rest fits, except for those from `kept` on.
    pub(crate) fn trim(&mut self, bytes_max: usize, kept: Option<Position>) {
        while self.bytes > bytes_max
            && let Some((position, publication)) =
                self.messages.pop_front_if(|(first, _)| kept.is_none_or(|kept| *first < kept))
        {
            self.bytes -= publication.bytes();
            self.raise_start(position.next());
        }
    }

    pub(crate) fn drop_index(&mut self) {
        (self.by_channel, self.indexed_end) = Default::default();
    }

    /// What a subscriber has missed before `end`, or `None` if the backlog cannot tell. All
    /// messages before `end` must have been inserted.
    pub(crate) fn missed(
        &mut self,
        subscriptions: &Subscriptions,
        end: Position,
    ) -> Option<Missed> {
        let cursor = subscriptions.cursor?;
        let first = subscriptions.iter().map(|(.., since)| since).min()?.max(cursor.position);
        let is_whole = self.is_start_known && first >= self.start;
        if !is_whole && !Fault::BacklogAssumedWhole.is_injected() {
            return None;
        }
        let mut directory = Directory::default();
        let subscriber = Subscriber::Own(ConnId { index: 0, generation: 0 }, 0);
        subscriptions.iter().for_each(|(kind, name, _)| directory.add(kind, name, subscriber));
        let mut copies = Vec::new();
        for position in self.candidates(subscriptions, first.min(end), end) {
            let Some(publication) = self.get(position) else { continue };
            let has_begun = |(kind, name): &(Kind, Name)| {
                subscriptions.since(*kind, name).is_some_and(|since| since <= position)
            };
            let topics = directory.own_topics(publication.kind, publication.channel());
            let received = if position == cursor.position { cursor.copy_count } else { 0 };
            let lacking = topics.filter(has_begun).skip(received as usize);
            copies.extend(lacking.map(|(kind, name)| (Arc::clone(publication), kind, name)));
        }
        copies.retain(|_| !Fault::BacklogSkipped.is_injected());
        Some(Missed { copies, end })
    }

    /// The positions from `first` to `end` of the messages that may match, in order.
    fn candidates(
        &mut self,
        subscriptions: &Subscriptions,
        first: Position,
        end: Position,
    ) -> Vec<Position> {
        if subscriptions.count(Kind::Pattern) > 0 {
            return self.messages.range(self.indexes(first, end)).map(|it| it.0).collect();
        }
        let indexed_end = std::mem::replace(&mut self.indexed_end, end);
        for (position, publication) in self.messages.range(self.indexes(indexed_end, end)) {
            self.by_channel.entry(publication.channel().into()).or_default().push(*position);
        }
        let lists = subscriptions.iter().filter_map(|(_, name, _)| self.by_channel.get(name));
        let recent = lists.flat_map(|list| &list[list.partition_point(|it| *it < first)..]);
        let mut positions = Vec::from_iter(recent.copied());
        positions.sort_unstable();
        positions.dedup();
        positions
    }
}
