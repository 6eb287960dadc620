//! The future events of a simulation, in the order of their times, and then of their creation.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

pub(crate) struct Agenda<E> {
    /// The time and number of each event, and its place. Events are large, so they never move.
    order: BinaryHeap<Reverse<(u64, u64, usize)>>,
    places: Vec<Option<E>>,
    free_places: Vec<usize>,
    last_number: u64,
}

impl<E> Default for Agenda<E> {
    fn default() -> Agenda<E> {
        let order = BinaryHeap::new();
        Agenda { order, places: Vec::new(), free_places: Vec::new(), last_number: 0 }
    }
}

impl<E> Agenda<E> {
    /// Returns the event's key, which is its time and its number.
    pub(crate) fn push(&mut self, at_ns: u64, event: E) -> (u64, u64) {
        let place = self.free_places.pop().unwrap_or_else(|| {
            self.places.push(None);
            self.places.len() - 1
        });
        self.places[place] = Some(event);
        self.last_number += 1;
        self.order.push(Reverse((at_ns, self.last_number, place)));
        (at_ns, self.last_number)
    }

    pub(crate) fn pop(&mut self) -> Option<((u64, u64), E)> {
        let Reverse((at_ns, number, place)) = self.order.pop()?;
        self.free_places.push(place);
        Some(((at_ns, number), self.places[place].take()?))
    }

    pub(crate) fn next_ns(&self) -> Option<u64> {
        self.order.peek().map(|Reverse((at_ns, ..))| *at_ns)
    }
}
