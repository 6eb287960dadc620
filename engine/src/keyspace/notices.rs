//! Notices: a shard's ordered changes and reads, for keyspace notifications and client tracking.
//!
//! They move between cores with the shard. The owning core consumes them at the end of a
//! turn. Until then they have no consequences, so they can be rolled back.

use crate::classes::Classes;
use crate::limits::EFFECT_BUFFER_KEPT_BYTES_MAX;

/// A client of this node, as the server numbers it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Client {
    pub core: u16,
    pub index: u32,
    pub generation: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Notice {
    /// Changed by a command, with the client if known.
    Changed(Option<Client>),
    /// Changed by expiry or eviction.
    Lapsed,
    /// The client may cache what it has read.
    Read(Client),
    /// A keyspace notification.
    Event(Classes, &'static str),
    /// A field or member of the next event. Its name stands in the place of the key.
    Subkey,
    /// Any key may have changed. Recorded even while notices are off.
    Flushed,
}

#[derive(Debug)]
struct Item {
    notice: Notice,
    db: u16,
    /// The start of its key in `keys`.
    start: usize,
}

#[derive(Debug, Default)]
pub struct Notices {
    /// Whether mutators record changes. Any core may set this; only the owning core clears it.
    pub is_on: bool,
    items: Vec<Item>,
    keys: Vec<u8>,
}

impl Notices {
    pub fn is_empty(&self) -> bool {
        self.items.is_empty()
    }

    pub fn len(&self) -> usize {
        self.items.len()
    }

    pub fn bytes(&self) -> usize {
        self.keys.len() + self.items.len() * size_of::<Item>()
    }

    pub fn truncate(&mut self, len: usize) {
        if let Some(first) = self.items.get(len) {
            self.keys.truncate(first.start);
            self.items.truncate(len);
        }
    }

    /// Removes all notices and frees large buffers.
    pub fn clear(&mut self) {
        self.truncate(0);
        let bytes = self.keys.capacity() + self.items.capacity() * size_of::<Item>();
        if bytes > EFFECT_BUFFER_KEPT_BYTES_MAX {
            (self.items, self.keys) = Default::default();
        }
    }

    /// Each notice from a position on, with its database and key.
    pub fn since(&self, first: usize) -> impl Iterator<Item = (Notice, u16, &[u8])> {
        (first..self.len()).map(|at| {
            let Item { notice, db, start } = self.items[at];
            let end = self.items.get(at + 1).map_or(self.keys.len(), |next| next.start);
            (notice, db, &self.keys[start..end])
        })
    }

    pub(crate) fn push(&mut self, notice: Notice, db: u16, key: &[u8]) {
        self.items.push(Item { notice, db, start: self.keys.len() });
        self.keys.extend_from_slice(key);
    }

    /// Attributes the changes from position `first` on to `client`.
    pub(crate) fn attribute(&mut self, first: usize, client: Client) {
        for item in &mut self.items[first..] {
            if let Notice::Changed(by) = &mut item.notice {
                *by = Some(client);
            }
        }
    }

    /// Marks the last change as an expiry or eviction.
    pub(crate) fn mark_last_as_removal(&mut self) {
        if let Some(last) = self.items.last_mut().filter(|_| self.is_on) {
            last.notice = Notice::Lapsed;
        }
    }

    pub(crate) fn record_flush(&mut self) {
        if self.items.last().is_none_or(|last| last.notice != Notice::Flushed) {
            self.push(Notice::Flushed, 0, b"");
        }
    }
}

/// The names of fields or members as notifications list them: `3:foo,5:hello`.
pub fn join_subkeys(names: &[&[u8]]) -> Vec<u8> {
    let mut out = Vec::new();
    for name in names {
        out.extend_from_slice(itoa::Buffer::new().format(name.len()).as_bytes());
        out.push(b':');
        out.extend_from_slice(name);
        out.push(b',');
    }
    out.pop();
    out
}
