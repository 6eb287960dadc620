//! Memory for an operation that needs much cold data at once (ADR 100).
//!
//! Reservations are granted in the order of their requests, on all cores of a node. While one
//! exists, the values that it has pinned stay in memory, so that each is read once.

use std::collections::HashMap;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};

use super::{Mode, ValueStore};
use crate::keyspace::{Shard, Shards};
use crate::settings::Settings;

/// Loads, their replies and a copy of those must fit in what the manual plans beyond `maxmemory`:
/// a fifth of it, and 150 MB.
const LOAD_BYTES_MIN: usize = 32 << 20;
const LOAD_DIVISOR: usize = 16;

/// Ends when it is dropped.
pub struct Reservation {
    store: Arc<ValueStore>,
    bytes: usize,
    /// The sum of all requests up to and including this one.
    end: u64,
    token: Arc<()>,
}

/// Sums over a node's reservations, since the start.
#[derive(Default)]
pub(super) struct Ledger {
    requested_bytes: AtomicU64,
    released_bytes: AtomicU64,
}

/// A shard's pinned keys, by their hashes.
#[derive(Default)]
pub(super) struct Pins {
    counts: HashMap<u64, usize>,
    by_reservation: Vec<(Weak<()>, Vec<u64>)>,
}

impl Settings {
    /// The cold data that a node's operations may hold at once. One value may exceed it.
    pub fn load_bytes_max(&self) -> usize {
        match self.maxmemory_bytes as usize {
            bytes @ 1.. if self.tiering.mode != Mode::No => LOAD_BYTES_MIN + bytes / LOAD_DIVISOR,
            _ => usize::MAX,
        }
    }
}

impl Reservation {
    pub fn request(store: &Arc<ValueStore>, bytes: usize) -> Reservation {
        let end = store.ledger.requested_bytes.fetch_add(bytes as u64, Relaxed) + bytes as u64;
        Reservation { store: Arc::clone(store), bytes, end, token: Arc::default() }
    }

    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Whether it fits beside the earlier reservations, or none of those is left.
    pub fn is_granted(&self, settings: &Settings) -> bool {
        let held_bytes = self.end.saturating_sub(self.store.ledger.released_bytes.load(Relaxed));
        held_bytes as usize <= settings.load_bytes_max().max(self.bytes)
    }

    /// Keeps the value of a key in memory once it is there. The key's shard must be held.
    pub fn pin(&self, shards: &mut Shards, key: &[u8]) {
        let (shard, hash) = shards.of_key(key);
        let Some(pins) = shard.tier.as_mut().map(|tier| &mut tier.offload.pins) else { return };
        *pins.counts.entry(hash).or_default() += 1;
        match pins.by_reservation.last_mut() {
            Some((token, hashes)) if token.as_ptr() == Arc::as_ptr(&self.token) => {
                hashes.push(hash)
            }
            _ => pins.by_reservation.push((Arc::downgrade(&self.token), vec![hash])),
        }
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.store.ledger.released_bytes.fetch_add(self.bytes as u64, Relaxed);
    }
}

impl Pins {
    pub(super) fn contains(&self, shard: &Shard, key: &[u8]) -> bool {
        !self.counts.is_empty() && self.counts.contains_key(&shard.database(0).table.hash(key))
    }

    /// Removes the pins of reservations that have ended. Returns whether there were any.
    fn release(&mut self) -> bool {
        let count_before = self.by_reservation.len();
        let ended = self.by_reservation.extract_if(.., |(token, _)| token.strong_count() == 0);
        for hash in ended.flat_map(|(_, hashes)| hashes) {
            if let Some(count @ 2..) = self.counts.remove(&hash) {
                self.counts.insert(hash, count - 1);
            }
        }
        self.by_reservation.len() < count_before
    }
}

impl Shard {
    /// Lets the values of finished operations leave memory. Call at the shard's core.
    pub fn release_loaded_values(&mut self) {
        let Some(offload) = self.tier.as_mut().map(|tier| &mut tier.offload) else { return };
        offload.thread_loads = Default::default();
        if offload.pins.release() {
            offload.on_unpinned();
        }
    }
}
