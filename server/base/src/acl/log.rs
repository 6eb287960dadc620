//! ACL LOG: a node's latest denied commands and logins. Core 0 holds it.

use std::collections::VecDeque;
use std::net::IpAddr;

use engine::reply::Reply;

use super::check::Reason;

/// As in Redis, a denial merges with an equal one among the newest ten of the last minute.
const MERGE_CANDIDATES_MAX: usize = 10;
const MERGE_WINDOW_MS: i64 = 60_000;

#[derive(Clone, Debug)]
pub struct Refusal {
    pub reason: Reason,
    /// `toplevel`, `multi` or `lua`.
    pub context: &'static str,
    pub object: Vec<u8>,
    pub user: Vec<u8>,
    /// The client's line of CLIENT LIST.
    pub client: Vec<u8>,
    pub address: IpAddr,
}

#[derive(Clone, Debug)]
pub struct Entry {
    last: Refusal,
    pub count: i64,
    id: i64,
    created_ms: i64,
    updated_ms: i64,
}

#[derive(Default)]
pub struct Log {
    /// The newest first.
    entries: VecDeque<Entry>,
    next_id: i64,
}

impl Log {
    pub fn newest(&self, count: usize) -> Vec<Entry> {
        self.entries.iter().take(count).cloned().collect()
    }

    pub fn reset(&mut self) {
        self.entries.clear();
    }

    pub fn add(&mut self, new: Refusal, unix_ms: i64, entries_max: usize) {
        let is_equal = |Entry { last, updated_ms, .. }: &Entry| {
            (last.reason, last.context) == (new.reason, new.context)
                && (&last.object, &last.user) == (&new.object, &new.user)
                && unix_ms - updated_ms <= MERGE_WINDOW_MS
        };
        let equal = self.entries.iter().take(MERGE_CANDIDATES_MAX).position(is_equal);
        let (count, id, created_ms) = match equal.and_then(|at| self.entries.remove(at)) {
            Some(entry) => (entry.count + 1, entry.id, entry.created_ms),
            None => (1, self.next_id, unix_ms),
        };
        self.next_id += i64::from(count == 1);
        self.entries.push_front(Entry { last: new, count, id, created_ms, updated_ms: unix_ms });
        self.entries.truncate(entries_max);
    }
}

impl Entry {
    pub fn write(&self, reply: &mut Reply<'_>, unix_ms: i64) {
        let Refusal { reason, context, object, user, client, .. } = &self.last;
        reply.map(10);
        reply.bulk(b"count");
        reply.integer(self.count);
        for (name, text) in [
            ("reason", Reason::NAMES[*reason as usize].as_bytes()),
            ("context", context.as_bytes()),
            ("object", object),
            ("username", user),
        ] {
            reply.bulk(name.as_bytes());
            reply.bulk(text);
        }
        reply.bulk(b"age-seconds");
        reply.double((unix_ms - self.updated_ms).max(0) as f64 / 1000.0);
        reply.bulk(b"client-info");
        reply.bulk(client);
        for (name, number) in [
            ("entry-id", self.id),
            ("timestamp-created", self.created_ms),
            ("timestamp-last-updated", self.updated_ms),
        ] {
            reply.bulk(name.as_bytes());
            reply.integer(number);
        }
    }
}
