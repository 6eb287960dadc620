//! A follower's record of its client's subscriptions at the leader, and of the messages that the
//! client has got. With it the client goes on at any later leader (ADR 126).

use base::limits::RESUBSCRIBED_NAMES_MAX;
use base::machine::messages::Position;
use engine::args::Args;
use engine::command::property::Property;
use engine::command::table::find_command;

use super::words::{RESUME, write_command};
use crate::connection::subscriptions::{Cursor, Kind, Name, Subscriptions};

#[derive(Debug, Default)]
pub(crate) struct UpstreamSubscriber {
    pub subscriptions: Subscriptions,
    /// The position of the message that is being received.
    pub next_position: Option<Position>,
    change: Option<Change>,
    /// Since when the subscriptions are at no leader.
    pub absent_since_ns: Option<u64>,
}

/// A subscription command whose confirmations are arriving. The client gets them all at once, so
/// that the command can be sent again if its connection breaks before the last one.
#[derive(Debug)]
struct Change {
    since: Position,
    pushes: Vec<u8>,
    cursor_before: Option<Cursor>,
}

impl UpstreamSubscriber {
    pub(crate) fn can_resume(&self) -> bool {
        self.subscriptions.cursor.is_some() && !self.subscriptions.is_empty()
    }

    /// The time until which the client waits for a leader, unless that has passed.
    pub(crate) fn absence_ends_ns(&mut self, now_ns: u64, wait_ns: u64) -> Option<u64> {
        let ends_ns = *self.absent_since_ns.get_or_insert(now_ns) + wait_ns;
        (self.can_resume() && now_ns < ends_ns).then_some(ends_ns)
    }

    pub(crate) fn begin_change(&mut self, since: Position) {
        if self.change.is_none() {
            let cursor_before = self.subscriptions.cursor;
            self.change = Some(Change { since, pushes: Vec::new(), cursor_before });
            self.subscriptions.begin_change(Some(since));
        }
    }

    /// Records the end of a push. Returns the buffer for it, unless it goes to the client at once.
    #[inline]
    pub(crate) fn on_push(&mut self) -> Option<&mut Vec<u8>> {
        if let Some(position) = self.next_position.take() {
            self.subscriptions.on_message(position);
        }
        self.change.as_mut().map(|change| &mut change.pushes)
    }

    /// Gives the confirmations to the client. Returns the position at which their command ran.
    pub(crate) fn end_change(&mut self, out: &mut Vec<u8>) -> Position {
        let Some(mut change) = self.change.take() else {
            self.subscriptions.begin_change(None);
            return Position::default();
        };
        out.append(&mut change.pushes);
        change.since
    }

    /// Applies a subscription command that the leader has confirmed.
    pub(crate) fn apply(&mut self, args: Args<'_>, since: Position) {
        let Ok(spec) = find_command(args) else { return };
        let (kind, subscriptions) = (Kind::of(spec), &mut self.subscriptions);
        if spec.is(Property::Subscribes) {
            args.iter_from(1)
                .for_each(|name| _ = subscriptions.add(kind, &Name::from(name), since));
        } else if args.len() == 1 {
            while subscriptions.pop(kind).is_some() {}
        } else {
            args.iter_from(1).for_each(|name| _ = subscriptions.remove(kind, name));
        }
    }

    /// Forgets what has arrived from a lost connection, and has not reached the client.
    pub(super) fn reset_upstream(&mut self) {
        self.next_position = None;
        if let Some(change) = self.change.take() {
            self.subscriptions.cursor = change.cursor_before;
        }
    }

    pub(super) fn memory_bytes(&self) -> usize {
        let pushes = self.change.as_ref().map_or(0, |change| change.pushes.capacity());
        pushes + if self.subscriptions.is_empty() { 0 } else { self.subscriptions.memory_bytes() }
    }

    /// The commands that restore the subscriptions, if the client has a cursor. `term` is that of
    /// the leader whose hand-over moves the client, or 0.
    pub(crate) fn encode_resumption(&self, term: u64) -> Option<Vec<u8>> {
        let cursor = self.subscriptions.cursor.filter(|_| self.can_resume())?;
        let (term, copies) = (term.to_string(), cursor.copy_count.to_string());
        let all = Vec::from_iter(
            self.subscriptions
                .iter()
                .map(|(kind, name, since)| ([&[kind as u8][..], &since.encode()].concat(), name)),
        );
        let (mut out, mut left_count) = (Vec::new(), all.len());
        for chunk in all.chunks(RESUBSCRIBED_NAMES_MAX) {
            left_count -= chunk.len();
            let (more, position) = ([b'0' + u8::from(left_count > 0)], cursor.position.encode());
            let mut words: Vec<&[u8]> =
                vec![RESUME, term.as_bytes(), &more, &position, copies.as_bytes()];
            words.extend(chunk.iter().flat_map(|(start, name)| [&start[..], name]));
            write_command(&mut out, words.into_iter());
        }
        Some(out)
    }
}
