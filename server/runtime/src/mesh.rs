//! The mesh: an ordered, atomic multicast between cores (ADR 69).
//!
//! A core puts the messages of a turn (event loop iteration) into the inboxes of their receivers,
//! and then gives them one number from a shared counter. A receiver reads the counter and takes all
//! messages up to it, by number. So all cores see turns in one order, and once any core has seen a
//! message of a turn, the next turn of every other core sees the rest.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::os::fd::OwnedFd;
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release, SeqCst};
use std::sync::atomic::{AtomicU64, AtomicUsize};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use base::machine::io::Port;

pub(crate) enum Packet<M> {
    Message(M),
    /// A connection that was accepted by one core for another.
    Connection(Handover),
}

pub(crate) struct Handover {
    pub fd: OwnedFd,
    pub port: Port,
    pub peer: SocketAddr,
    pub local: SocketAddr,
    /// Bytes already received, which the target core must process first.
    pub bytes: Vec<u8>,
}

/// A stamp is shared by all messages of a turn, and holds the turn's sequence number. It has this
/// value while the messages are still being put into inboxes.
const SENDING: u64 = u64::MAX;
/// All of the turn's messages are in their inboxes, but it has no number yet. Any core may assign
/// one, so that none waits for a preempted sender.
const SENT: u64 = u64::MAX - 1;

const OLD_STAMPS_MAX: usize = 16;

struct Envelope<M> {
    stamp: Arc<AtomicU64>,
    from: usize,
    packet: Packet<M>,
}

#[repr(align(128))]
struct Inbox<M> {
    /// Locked for one push, or one exchange of buffers.
    envelopes: Mutex<Vec<Envelope<M>>>,
    len: AtomicUsize,
}

#[repr(align(128))]
struct Counter(AtomicU64);

/// One core's end of the mesh.
pub(crate) struct Mesh<M> {
    core: usize,
    inboxes: Arc<[Inbox<M>]>,
    counter: Arc<Counter>,
    capacity: usize,
    /// The stamp of this turn, from its first message on.
    stamp: Option<Arc<AtomicU64>>,
    /// The stamps of earlier turns, oldest first. One is reused when no message has it any more.
    old_stamps: VecDeque<Arc<AtomicU64>>,
    /// The receivers of this turn's messages.
    receivers: Vec<usize>,
    /// By core: the messages in its inbox beyond `capacity`.
    waiting: Vec<u32>,
    has_waiting: bool,
    spare: Vec<Envelope<M>>,
    /// Taken from the inbox, for a later turn.
    deferred: Vec<Envelope<M>>,
    /// This turn's incoming messages with sequence number and sender, in reverse order for `pop`.
    batch: Vec<(u64, usize, Packet<M>)>,
}

/// Connects `cores` cores. An inbox is full at `capacity` messages for each other core.
pub(crate) fn connect<M: Send>(cores: usize, capacity: usize) -> Vec<Mesh<M>> {
    assert!(cores >= 1 && capacity >= 1);
    let inbox = |_| Inbox { envelopes: Mutex::default(), len: AtomicUsize::new(0) };
    let inboxes: Arc<[Inbox<M>]> = (0..cores).map(inbox).collect();
    let counter = Arc::new(Counter(AtomicU64::new(0)));
    let mesh = |core| Mesh {
        core,
        inboxes: Arc::clone(&inboxes),
        counter: Arc::clone(&counter),
        capacity: capacity * (cores - 1).max(1),
        stamp: None,
        old_stamps: VecDeque::new(),
        receivers: Vec::new(),
        waiting: vec![0; cores],
        has_waiting: false,
        spare: Vec::new(),
        deferred: Vec::new(),
        batch: Vec::new(),
    };
    (0..cores).map(mesh).collect()
}

fn new_stamp(old_stamps: &mut VecDeque<Arc<AtomicU64>>) -> Arc<AtomicU64> {
    let is_full = old_stamps.len() >= OLD_STAMPS_MAX;
    if let Some(mut stamp) = old_stamps.pop_front_if(|it| is_full || Arc::strong_count(it) == 1)
        && let Some(number) = Arc::get_mut(&mut stamp)
    {
        *number.get_mut() = SENDING;
        return stamp;
    }
    Arc::new(AtomicU64::new(SENDING))
}

impl<M> Inbox<M> {
    fn lock(&self) -> MutexGuard<'_, Vec<Envelope<M>>> {
        self.envelopes.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Counter {
    /// The number of a turn, or `SENDING`.
    fn sequence_number(&self, stamp: &AtomicU64) -> u64 {
        match stamp.load(SeqCst) {
            SENT => {
                let drawn = self.0.fetch_add(1, SeqCst);
                stamp.compare_exchange(SENT, drawn, SeqCst, SeqCst).err().unwrap_or(drawn)
            }
            number => number,
        }
    }
}

impl<M> Mesh<M> {
    /// The message is not delivered before [`Mesh::publish`].
    pub(crate) fn send(&mut self, to: usize, packet: Packet<M>) {
        let stamp = self.stamp.get_or_insert_with(|| new_stamp(&mut self.old_stamps));
        let envelope = Envelope { stamp: Arc::clone(stamp), from: self.core, packet };
        let mut envelopes = self.inboxes[to].lock();
        envelopes.push(envelope);
        let len = envelopes.len();
        self.inboxes[to].len.store(len, Release);
        drop(envelopes);
        self.waiting[to] = len.saturating_sub(self.capacity) as u32;
        self.has_waiting |= len > self.capacity;
        self.receivers.push(to);
    }

    pub(crate) fn has_unpublished(&self) -> bool {
        self.stamp.is_some()
    }

    /// Makes this turn's messages visible at once. Returns their receivers.
    pub(crate) fn publish(&mut self) -> impl Iterator<Item = usize> {
        if let Some(stamp) = self.stamp.take() {
            stamp.store(SENT, SeqCst);
            self.counter.sequence_number(&stamp);
            self.old_stamps.push_back(stamp);
        }
        self.receivers.drain(..)
    }

    /// By core: the messages in excess of its inbox's capacity, if this core has added to them.
    #[inline]
    pub(crate) fn waiting(&mut self) -> &[u32] {
        if self.has_waiting {
            for (count, inbox) in self.waiting.iter_mut().zip(&*self.inboxes) {
                *count = (*count).min(inbox.len.load(Relaxed).saturating_sub(self.capacity) as u32);
            }
            self.has_waiting = self.waiting.iter().any(|count| *count > 0);
        }
        &self.waiting
    }

    /// Whether this core overfilled an inbox. It is not notified of free space, so it must poll.
    pub(crate) fn has_waiting(&self) -> bool {
        self.has_waiting
    }

    #[inline]
    pub(crate) fn has_incoming(&self) -> bool {
        self.inboxes[self.core].len.load(Acquire) > 0
            || self.deferred.iter().any(|envelope| envelope.stamp.load(SeqCst) != SENDING)
    }

    /// Selects this turn's messages: all that were published before the call.
    #[inline]
    pub(crate) fn take_cut(&mut self) {
        if self.has_incoming() {
            self.take_incoming();
        }
    }

    #[inline(never)]
    fn take_incoming(&mut self) {
        // Every turn with a lower number has put its messages into the inbox by now.
        let end = self.counter.0.load(SeqCst);
        let inbox = &self.inboxes[self.core];
        let mut envelopes = inbox.lock();
        std::mem::swap(&mut *envelopes, &mut self.spare);
        inbox.len.store(0, Release);
        drop(envelopes);
        if !self.deferred.is_empty() {
            self.spare.splice(..0, self.deferred.drain(..));
        }
        if let [envelope] = &self.spare[..]
            && self.batch.is_empty()
            && let number = self.counter.sequence_number(&envelope.stamp)
            && number < end
        {
            return self.batch.extend(self.spare.pop().map(|it| (number, it.from, it.packet)));
        }
        // A stand-in may have left its cut to the owner.
        self.batch.reverse();
        for envelope in self.spare.drain(..) {
            match self.counter.sequence_number(&envelope.stamp) {
                number if number < end => self.batch.push((number, envelope.from, envelope.packet)),
                _ => self.deferred.push(envelope),
            }
        }
        self.batch.sort_by_key(|(number, ..)| *number);
        self.batch.reverse();
    }

    /// The messages selected by `take_cut`, in no particular order.
    pub(crate) fn peek_cut(&self) -> impl Iterator<Item = &Packet<M>> {
        self.batch.iter().map(|(.., packet)| packet)
    }

    /// The next message selected by `take_cut`, with its sender.
    pub(crate) fn pop_cut(&mut self) -> Option<(usize, Packet<M>)> {
        self.batch.pop().map(|(_, from, packet)| (from, packet))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn receive(mesh: &mut Mesh<u32>) -> Vec<(usize, u32)> {
        mesh.take_cut();
        let message = |(from, packet)| match packet {
            Packet::Message(message) => (from, message),
            Packet::Connection(_) => unreachable!(),
        };
        std::iter::from_fn(|| mesh.pop_cut()).map(message).collect()
    }

    #[test]
    fn a_turn_is_invisible_until_published_and_delays_no_other() {
        let mut meshes = connect(3, 8);
        meshes[0].send(2, Packet::Message(10));
        meshes[1].send(2, Packet::Message(11));
        assert!(meshes[1].publish().eq([2]));
        assert_eq!(receive(&mut meshes[2]), [(1, 11)]);
        assert!(!meshes[2].has_incoming());
        meshes[0].send(2, Packet::Message(12));
        assert!(meshes[0].publish().eq([2, 2]));
        assert_eq!(receive(&mut meshes[2]), [(0, 10), (0, 12)]);
    }

    #[test]
    fn a_second_cut_keeps_the_order_of_the_first() {
        let mut meshes = connect(2, 8);
        for numbers in [0..2, 2..4] {
            numbers.for_each(|number| meshes[0].send(1, Packet::Message(number)));
            drop(meshes[0].publish());
            meshes[1].take_cut();
        }
        assert_eq!(receive(&mut meshes[1]), [(0, 0), (0, 1), (0, 2), (0, 3)]);
    }

    #[test]
    fn full_inbox_is_reported_until_drained() {
        let mut meshes = connect(2, 4);
        (0..10).for_each(|number| meshes[0].send(1, Packet::Message(number)));
        drop(meshes[0].publish());
        assert_eq!(meshes[0].waiting(), [0, 6]);
        assert_eq!(receive(&mut meshes[1]).len(), 10);
        assert_eq!(meshes[0].waiting(), [0, 0]);
        assert!(!meshes[0].has_waiting());
    }

    #[test]
    fn concurrent_turns_arrive_in_one_order_everywhere() {
        const CORES: usize = 6;
        const TURNS: u32 = 20_000;
        let run = |mut mesh: Mesh<u32>| {
            let mut seen = Vec::new();
            for turn in 0..TURNS {
                (0..CORES)
                    .for_each(|to| mesh.send((to + mesh.core) % CORES, Packet::Message(turn)));
                drop(mesh.publish());
                seen.extend(receive(&mut mesh));
            }
            (mesh, seen)
        };
        let spawn = |mesh| std::thread::spawn(move || run(mesh));
        let threads: Vec<_> = connect(CORES, 8).into_iter().map(spawn).collect();
        let mut ends: Vec<_> = threads.into_iter().map(|thread| thread.join().unwrap()).collect();
        ends.iter_mut().for_each(|(mesh, seen)| seen.extend(receive(mesh)));
        assert_eq!(ends[0].1.len(), CORES * TURNS as usize);
        assert!(ends.iter().all(|(_, seen)| *seen == ends[0].1));
    }
}
