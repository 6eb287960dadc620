//! The commit gate: holds replies until their log entries are released, meaning that they and the
//! other entries of their transactions are committed.
//!
//! Entries closed in one turn (event loop iteration) form a batch, which moves from open to closed
//! to durable. A fence is the `(shard, index)` of an entry that a reply depends on.

use std::collections::VecDeque;

use base::machine::io::ConnId;
use faults::Fault;
use replication::ids::Lsn;

use crate::mesh::routing::forward::AnswerRef;
use crate::mesh::routing::forward::Answers;
use crate::mesh::routing::scatter::PartReplies;
use crate::metrics::stages::BatchEvent;

/// A recipient to notify when entries are released.
#[derive(Debug, PartialEq, Eq)]
pub enum Waiter {
    /// A connection of this core with held replies.
    Connection(ConnId),
    /// Answers for connections of another core.
    Answers { core: u16, answers: Box<Answers> },
    /// A trip of another core that used a shard of this core.
    Trip { core: u16, id: u64 },
    /// Replies for the core that sent a scatter (multi-key commands split by key).
    Parts { core: u16, replies: PartReplies },
}

/// The receiving core and, with per-shard leaders, the shard that the answers depend on.
pub type Destination = (u16, u16);

/// The entries closed in one turn, and their waiters.
#[derive(Debug, Default)]
struct Batch {
    number: u64,
    lsn: Lsn,
    /// Shard and index of each.
    entries: Vec<(u16, u64)>,
    /// Entries of earlier batches that its waiters wait for too.
    fences: Vec<(u16, u64)>,
    waiters: Vec<Waiter>,
    /// Replies for other cores' connections, batched by [`Destination`].
    answers: Vec<(Destination, Box<Answers>)>,
    /// The waiters were notified without waiting for durability.
    is_notified: bool,
}

#[derive(Debug, Default)]
pub struct Gate {
    /// Closed batches whose write is in progress, oldest first.
    closed: VecDeque<Batch>,
    /// Durable batches that await release, for example of a transaction's other entries.
    durable: VecDeque<Batch>,
    open: Batch,
    spare: Vec<Batch>,
    last_number: u64,
    /// This turn's batch state changes, consumed by the stage timing at its end.
    pub news: Vec<BatchEvent>,
}

impl Gate {
    /// Adds a waiter to the open batch or, if that is empty, to the last batch in flight. Returns
    /// the waiter as an error if there is nothing to wait for.
    #[inline]
    pub fn wait(
        &mut self,
        waiter: Waiter,
        fences: &[(u16, u64)],
        open_has_effects: bool,
    ) -> Result<(), Waiter> {
        let Some(batch) = self.last_batch(open_has_effects) else { return Err(waiter) };
        fences.iter().for_each(|fence| batch.add_fence(*fence));
        match (batch.waiters.last(), waiter) {
            (Some(Waiter::Connection(last)), Waiter::Connection(conn)) if *last == conn => {}
            (_, waiter) => batch.waiters.push(waiter),
        }
        Ok(())
    }

    /// As [`Gate::wait`], for the reply to another core's client. Returns false if no batch is in
    /// flight, so that the reply can be sent immediately.
    pub(crate) fn wait_with_answer(
        &mut self,
        destination: Destination,
        (conn, ticket): (ConnId, u64),
        answer: AnswerRef<'_>,
        fences: &[(u16, u64)],
        open_has_effects: bool,
    ) -> bool {
        let Some(batch) = self.last_batch(open_has_effects) else { return false };
        fences.iter().for_each(|fence| batch.add_fence(*fence));
        let position = match batch.answers.iter().position(|(target, _)| *target == destination) {
            Some(position) => position,
            None => {
                batch.answers.push((destination, Box::default()));
                batch.answers.len() - 1
            }
        };
        batch.answers[position].1.push(conn, ticket, answer);
        true
    }

    /// Whether a reply waits for the next batch to be released.
    #[inline]
    pub(crate) fn has_waiters(&self) -> bool {
        let oldest = self.durable.front().or(self.closed.front());
        oldest.is_some_and(|batch| !batch.waiters.is_empty() || !batch.answers.is_empty())
    }

    /// The open batch if it has content, otherwise the newest unreleased batch.
    fn last_batch(&mut self, open_has_effects: bool) -> Option<&mut Batch> {
        if open_has_effects || !self.open.entries.is_empty() {
            Some(&mut self.open)
        } else {
            self.closed.back_mut().or(self.durable.back_mut())
        }
    }

    /// Records an entry that was appended to the log at `lsn`.
    pub(crate) fn add_entry(&mut self, shard: u16, index: u64, lsn: Lsn) {
        self.open.entries.push((shard, index));
        self.open.lsn = lsn;
    }

    /// Ends the turn's batch.
    pub fn close(&mut self) {
        if self.open.entries.is_empty() {
            debug_assert!(self.open.waiters.is_empty() && self.open.answers.is_empty());
            return;
        }
        self.last_number += 1;
        self.open.number = self.last_number;
        self.news.push(BatchEvent::Closed(self.last_number));
        let fresh = self.spare.pop().unwrap_or_default();
        self.closed.push_back(std::mem::replace(&mut self.open, fresh));
    }

    /// Ends the turn's batch while an entry stays open. The waiters move on to that entry's batch.
    pub(crate) fn close_without_waiters(&mut self) {
        let Batch { entries, fences, waiters, answers, .. } = &mut self.open;
        if !waiters.is_empty() || !answers.is_empty() {
            fences.extend_from_slice(entries);
        }
        let kept = (std::mem::take(fences), std::mem::take(waiters), std::mem::take(answers));
        self.close();
        (self.open.fences, self.open.waiters, self.open.answers) = kept;
    }

    /// Advances the batches that are now durable, and calls `commit` for each of their entries.
    pub fn on_durable(&mut self, durable: Lsn, mut commit: impl FnMut(u16, u64)) {
        while self.closed.front().is_some_and(|batch| batch.lsn <= durable) {
            let Some(batch) = self.closed.pop_front() else { break };
            batch.entries.iter().for_each(|(shard, index)| commit(*shard, *index));
            self.durable.push_back(batch);
        }
    }

    /// Collects the waiters of every durable batch that is fully released. `released` gives a
    /// shard's highest released index.
    pub(crate) fn tell_released(
        &mut self,
        to_notify: &mut Vec<Waiter>,
        released: impl Fn(u16) -> u64,
    ) {
        let mut position = 0;
        while let Some(batch) = self.durable.get(position) {
            let mut required = batch.entries.iter().chain(&batch.fences);
            if required.any(|(shard, index)| released(*shard) < *index) {
                position += 1;
                continue;
            }
            let Some(mut batch) = self.durable.remove(position) else { break };
            if !batch.is_notified {
                self.news.push(batch.release_event());
            }
            batch.drain_waiters(to_notify);
            batch.clear();
            if self.spare.len() < SPARE_BATCHES_MAX {
                self.spare.push(batch);
            }
        }
    }

    /// Notifies the waiters of all closed batches, durable or not, after `release` for each entry.
    pub(crate) fn tell_all(
        &mut self,
        to_notify: &mut Vec<Waiter>,
        mut release: impl FnMut(u16, u64),
    ) {
        for batch in self.durable.iter_mut().chain(&mut self.closed) {
            if std::mem::replace(&mut batch.is_notified, true) {
                continue;
            }
            batch.entries.iter().for_each(|(shard, index)| release(*shard, *index));
            self.news.push(batch.release_event());
            batch.drain_waiters(to_notify);
        }
    }

    /// Drops all batches, whose waiters will not be notified.
    pub(crate) fn forget_all(&mut self) {
        self.news.push(BatchEvent::AllDropped);
        *self = Gate { news: std::mem::take(&mut self.news), ..Gate::default() };
    }

    /// Drops a shard's entries after `released`, which may never commit. Returns the waiters on
    /// other cores that may depend on them. Local connections track their own fences.
    pub(crate) fn forget_shard(&mut self, shard: u16, released: u64) -> Vec<Waiter> {
        let is_lost = |entry: &(u16, u64)| entry.0 == shard && entry.1 > released;
        let mut in_doubt = Vec::new();
        for batch in self.durable.iter_mut().chain(&mut self.closed) {
            if !batch.entries.iter().chain(&batch.fences).any(is_lost) {
                continue;
            }
            batch.entries.retain(|entry| !is_lost(entry));
            batch.fences.retain(|fence| !is_lost(fence));
            let is_kept = Fault::ShardAnswersKept.is_injected();
            let answers = batch
                .answers
                .extract_if(.., |((_, answer_shard), _)| *answer_shard == shard && !is_kept);
            in_doubt.extend(answers.map(|((core, _), answers)| Waiter::Answers { core, answers }));
            in_doubt.extend(batch.waiters.extract_if(.., |it| matches!(it, Waiter::Trip { .. })));
        }
        in_doubt
    }

    /// Takes all batches, whose entries may or may not survive this node's deposition.
    pub(crate) fn take_in_doubt(&mut self) -> Gate {
        let news = std::mem::take(&mut self.news);
        let mut old = std::mem::replace(self, Gate { news, ..Gate::default() });
        old.on_durable(Lsn(u64::MAX), |_, _| {});
        old
    }

    /// The numbers of the oldest unreleased batch and of the open one.
    pub(crate) fn unreleased_numbers(&self) -> (u64, u64) {
        let (oldest, open) = (self.durable.front().or(self.closed.front()), self.last_number + 1);
        (oldest.map_or(open, |batch| batch.number), open)
    }

    pub fn is_idle(&self) -> bool {
        self.closed.is_empty() && self.durable.is_empty() && self.open.entries.is_empty()
    }
}

impl Batch {
    fn add_fence(&mut self, (shard, index): (u16, u64)) {
        let covers = |entry: &(u16, u64)| entry.0 == shard && entry.1 >= index;
        if !self.entries.iter().chain(&self.fences).any(covers) {
            self.fences.push((shard, index));
        }
    }

    fn release_event(&self) -> BatchEvent {
        let is_awaited = !self.waiters.is_empty() || !self.answers.is_empty();
        BatchEvent::Released { number: self.number, is_awaited }
    }

    fn drain_waiters(&mut self, to_notify: &mut Vec<Waiter>) {
        to_notify.append(&mut self.waiters);
        let answers = self.answers.drain(..);
        to_notify.extend(answers.map(|((core, _), answers)| Waiter::Answers { core, answers }));
    }

    fn clear(&mut self) {
        debug_assert!(self.waiters.is_empty() && self.answers.is_empty());
        self.entries.clear();
        self.fences.clear();
        self.is_notified = false;
    }
}

/// Batches kept for reuse: a few more than the writes in flight.
const SPARE_BATCHES_MAX: usize = 8;

#[cfg(test)]
mod tests {
    use super::*;

    fn conn(index: u32) -> Waiter {
        Waiter::Connection(ConnId { index, generation: 0 })
    }

    #[test]
    fn waiters_are_notified_in_order_after_release() {
        let mut gate = Gate::default();
        assert_eq!(gate.wait(conn(0), &[(0, 1)], false), Err(conn(0)));
        gate.wait(conn(1), &[], true).unwrap();
        gate.wait(conn(1), &[], true).unwrap();
        gate.add_entry(0, 1, Lsn(1));
        gate.close();
        gate.wait(conn(2), &[(0, 1)], false).unwrap();
        gate.wait(conn(3), &[], true).unwrap();
        gate.add_entry(0, 2, Lsn(2));
        gate.close();
        let (mut committed, mut told) = (Vec::new(), Vec::new());
        gate.on_durable(Lsn(0), |s, i| committed.push((s, i)));
        gate.tell_released(&mut told, |_| 0);
        assert!(committed.is_empty() && told.is_empty());
        gate.on_durable(Lsn(1), |s, i| committed.push((s, i)));
        gate.tell_released(&mut told, |_| 1);
        assert_eq!(committed, [(0, 1)]);
        assert_eq!(told, [conn(1), conn(2)]);
        told.clear();
        gate.on_durable(Lsn(5), |s, i| committed.push((s, i)));
        gate.tell_released(&mut told, |_| 2);
        assert_eq!(told, [conn(3)]);
        assert!(gate.is_idle());
    }

    /// Shard 0's entry is part of a transaction whose other part is not committed; shard 1 has
    /// nothing to do with it.
    #[test]
    fn a_durable_batch_waits_for_its_transaction_and_holds_up_no_other() {
        let mut gate = Gate::default();
        for (lsn, shard) in [(1, 0), (2, 1), (3, 1)] {
            gate.wait(conn(lsn), &[], true).unwrap();
            gate.add_entry(shard, u64::from(lsn), Lsn(u64::from(lsn)));
            gate.close();
        }
        // This client has read shard 0's entry, and waits with the last batch.
        gate.wait(conn(4), &[(0, 1)], false).unwrap();
        let mut told = Vec::new();
        gate.on_durable(Lsn(3), |_, _| {});
        gate.tell_released(&mut told, |shard| if shard == 0 { 0 } else { 3 });
        assert_eq!(told, [conn(2)]);
        // Everything is durable, but what was seen is not released.
        gate.wait(conn(5), &[(0, 1)], false).unwrap();
        gate.tell_released(&mut told, |_| 3);
        assert_eq!(told, [conn(2), conn(1), conn(3), conn(4), conn(5)]);
        assert!(gate.is_idle());
    }

    #[test]
    fn early_notified_waiters_are_not_notified_again() {
        let mut gate = Gate::default();
        gate.wait(conn(1), &[], true).unwrap();
        gate.add_entry(0, 1, Lsn(1));
        gate.close();
        let (mut told, mut released) = (Vec::new(), Vec::new());
        for _ in 0..2 {
            gate.tell_all(&mut told, |s, i| released.push((s, i)));
        }
        assert_eq!((told.as_slice(), released.as_slice()), (&[conn(1)][..], &[(0, 1)][..]));
        assert!(!gate.is_idle(), "its write is under way");
        gate.on_durable(Lsn(1), |_, _| {});
        gate.tell_released(&mut told, |_| 1);
        assert!(told.len() == 1 && gate.is_idle());
    }
}
