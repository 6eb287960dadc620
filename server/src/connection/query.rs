//! The bytes of a client that have not run. Whoever writes much before it reads is kept here until
//! it reads, so taking from the front must not move the rest each time.

use crate::limits::{IDLE_BUFFER_BYTES_MAX, QUERY_GROWTH};

#[derive(Debug, Default)]
pub struct Query {
    bytes: Vec<u8>,
    /// So many of them have run.
    used: usize,
}

impl Query {
    pub fn len(&self) -> usize {
        self.bytes.len() - self.used
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// What it takes in memory.
    pub fn capacity(&self) -> usize {
        self.bytes.capacity()
    }

    pub fn as_slice(&self) -> &[u8] {
        &self.bytes[self.used..]
    }

    /// Adds what has come, making room for a word of `wanted` bytes of which this is a part.
    pub fn push(&mut self, more: &[u8], wanted: usize) {
        if self.used > 0 && self.bytes.capacity() < self.bytes.len() + more.len() {
            self.drop_used();
        }
        let needed = self.bytes.len() + more.len();
        if self.bytes.capacity() < needed {
            let target = wanted.clamp(needed, QUERY_GROWTH * needed);
            match target > needed {
                true => self.bytes.reserve_exact(target - self.bytes.len()),
                false => self.bytes.reserve(more.len()),
            }
        }
        self.bytes.extend_from_slice(more);
    }

    /// The first `count` bytes have run.
    pub fn consume(&mut self, count: usize) {
        self.used += count;
        debug_assert!(self.used <= self.bytes.len());
        if self.is_empty() {
            self.bytes.clear();
            self.used = 0;
            self.bytes.shrink_to(IDLE_BUFFER_BYTES_MAX);
        } else if self.used > self.bytes.len() / 2 {
            // Each byte is moved once at most for each that is dropped.
            self.drop_used();
        }
    }

    fn drop_used(&mut self) {
        self.bytes.drain(..self.used);
        self.used = 0;
    }
}

impl From<Vec<u8>> for Query {
    fn from(bytes: Vec<u8>) -> Query {
        Query { bytes, used: 0 }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_come_out_as_they_went_in() {
        let mut rng = engine::rng::Rng::new(3);
        let (mut query, mut model) = (Query::default(), Vec::new());
        for step in 0..20_000u32 {
            if rng.below(2) == 0 {
                let piece = vec![step as u8; rng.below(40) as usize];
                query.push(&piece, rng.below(100) as usize);
                model.extend_from_slice(&piece);
            } else {
                let count = rng.below(model.len() as u64 + 1) as usize;
                query.consume(count);
                model.drain(..count);
            }
            assert_eq!(query.as_slice(), model);
            assert_eq!((query.len(), query.is_empty()), (model.len(), model.is_empty()));
        }
    }

    #[test]
    fn a_long_query_is_not_copied_for_each_piece_of_it() {
        let mut query = Query::default();
        let mut grown = 0;
        for _ in 0..10_000 {
            let before = query.capacity();
            query.push(&[b'x'; 1000], 0);
            grown += usize::from(query.capacity() != before);
        }
        assert!(grown < 30, "it grew {grown} times");
        // Little that is used leaves the rest where it is.
        let first = query.as_slice().as_ptr();
        query.consume(1000);
        assert_eq!(query.as_slice().as_ptr(), first.wrapping_add(1000));
        query.consume(query.len());
        assert!(query.capacity() <= IDLE_BUFFER_BYTES_MAX);
    }
}
