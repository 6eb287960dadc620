//! A client's input buffer. It grows large if the client writes much before reading, so consuming
//! from the front must not move the rest each time.

use base::limits::{IDLE_BUFFER_BYTES_MAX, QUERY_GROWTH, QUERY_SLACK_BYTES};
use engine::shared::SharedBytes;

#[derive(Debug, Default)]
pub struct QueryBuffer {
    bytes: Vec<u8>,
    /// Bytes already consumed.
    consumed: usize,
    /// Length and capacity of the buffer, while the runtime receives into it.
    lent: (usize, usize),
}

impl QueryBuffer {
    pub fn len(&self) -> usize {
        self.bytes.len() - self.consumed
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    pub fn capacity(&self) -> usize {
        self.bytes.capacity() + self.lent.1
    }

    /// Whether the runtime holds the beginning of a command.
    pub(crate) fn is_lent(&self) -> bool {
        self.lent.0 > 0
    }

    /// The length, including a buffer lent to the runtime.
    pub(crate) fn received_bytes(&self) -> usize {
        self.len() + self.lent.0
    }

    pub fn as_slice(&self) -> &[u8] {
        &self.bytes[self.consumed..]
    }

    /// Appends input. `wanted` is the expected size up to the end of the current argument.
    pub fn push(&mut self, input: &[u8], wanted: usize) {
        if self.bytes.capacity() < self.bytes.len() + input.len() {
            self.reserve(input.len(), wanted);
        }
        self.bytes.extend_from_slice(input);
    }

    /// Puts `input` before everything else, including a buffer that is lent.
    pub(crate) fn prepend(&mut self, mut input: Vec<u8>) {
        input.extend_from_slice(self.as_slice());
        (self.bytes, self.consumed) = (input, 0);
    }

    /// Growth steps are derived from the final size, so that the last allocation fits exactly.
    fn reserve(&mut self, additional: usize, wanted: usize) {
        self.compact();
        let needed = self.bytes.len() + additional;
        let mut capacity = if wanted > needed { wanted + QUERY_SLACK_BYTES } else { needed };
        while capacity > QUERY_GROWTH * needed.max(IDLE_BUFFER_BYTES_MAX) {
            capacity = capacity.div_ceil(QUERY_GROWTH);
        }
        if self.bytes.capacity() < needed {
            // A command of many long arguments must not be copied for each.
            self.bytes.reserve_exact(capacity.max(2 * self.bytes.capacity()) - self.bytes.len());
        }
    }

    /// Lends the buffer, with room for more of a command of `wanted` bytes.
    pub(crate) fn lend(&mut self, wanted: usize) -> Vec<u8> {
        self.reserve(1, wanted);
        self.lent = (self.bytes.len(), self.bytes.capacity());
        std::mem::take(&mut self.bytes)
    }

    /// Takes back the lent buffer. Bytes added meanwhile stay in front of it.
    pub(crate) fn take_back(&mut self, buffer: Vec<u8>) {
        self.lent = (0, 0);
        if self.is_empty() { *self = buffer.into() } else { self.push(&buffer, 0) }
    }

    /// Passes the input to `run` as a shared block, parts of which it may retain. `run` returns the
    /// number of bytes consumed.
    pub(crate) fn run_shared(&mut self, run: impl FnOnce(&SharedBytes) -> usize) {
        let (start, end) = (std::mem::take(&mut self.consumed), self.bytes.len());
        let shared = SharedBytes::from(std::mem::take(&mut self.bytes)).slice(start..end);
        let count = run(&shared);
        match shared.try_into_block() {
            Ok(block) => {
                (self.bytes, self.consumed) = block;
                self.consume(count);
            }
            Err(still_shared) => self.bytes = still_shared[count..].to_vec(),
        }
    }

    /// The first `count` bytes have run.
    pub fn consume(&mut self, count: usize) {
        self.consumed += count;
        debug_assert!(self.consumed <= self.bytes.len());
        if self.is_empty() {
            self.bytes.clear();
            self.consumed = 0;
            self.bytes.shrink_to(IDLE_BUFFER_BYTES_MAX);
        } else if self.consumed > self.bytes.len() / 2 {
            // Amortized O(1): this moves fewer bytes than it drops.
            self.compact();
        }
    }

    fn compact(&mut self) {
        self.bytes.drain(..self.consumed);
        self.consumed = 0;
    }
}

impl From<Vec<u8>> for QueryBuffer {
    fn from(bytes: Vec<u8>) -> QueryBuffer {
        QueryBuffer { bytes, ..QueryBuffer::default() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_come_out_as_they_went_in() {
        let mut rng = engine::rng::Rng::new(3);
        let (mut query, mut model) = (QueryBuffer::default(), Vec::new());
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
    fn long_arg_is_rarely_copied_and_can_be_retained() {
        for wanted in [40_000, 1_000_000, 1_100_000, 70_000_000] {
            let (mut query, mut copied) = (QueryBuffer::default(), 0);
            query.push(b"head", wanted);
            while query.len() < wanted {
                let (len, capacity) = (query.len(), query.capacity());
                assert!(capacity <= QUERY_GROWTH * len.max(IDLE_BUFFER_BYTES_MAX));
                let mut buffer = query.lend(wanted);
                assert_eq!((query.received_bytes(), query.is_empty()), (len, true));
                copied += if query.capacity() == capacity { 0 } else { len };
                buffer.resize(buffer.capacity().min(len + 500_000), b'x');
                query.take_back(buffer);
            }
            assert!(copied <= wanted / 50, "{copied} of {wanted} bytes");
            let mut still_shared = None;
            query.run_shared(|block| {
                still_shared = block.take_over(&block[4..wanted]);
                wanted
            });
            assert!(still_shared.is_some() && query.capacity() <= QUERY_SLACK_BYTES);
        }
    }

    #[test]
    fn buffer_is_not_copied_for_each_long_arg() {
        let (mut query, mut grown) = (QueryBuffer::default(), 0);
        for piece in 0..3000 {
            let before = query.capacity();
            query.push(&[b'x'; 10_000], (piece / 4 + 1) * 40_000);
            grown += usize::from(query.capacity() != before);
        }
        assert!(grown < 15, "it grew {grown} times");
    }

    #[test]
    fn a_long_query_is_not_copied_for_each_piece_of_it() {
        let mut query = QueryBuffer::default();
        let mut grown = 0;
        for _ in 0..10_000 {
            let before = query.capacity();
            query.push(&[b'x'; 1000], 0);
            grown += usize::from(query.capacity() != before);
        }
        assert!(grown < 30, "it grew {grown} times");
        // Consuming a little does not move the rest.
        let first = query.as_slice().as_ptr();
        query.consume(1000);
        assert_eq!(query.as_slice().as_ptr(), first.wrapping_add(1000));
        query.consume(query.len());
        assert!(query.capacity() <= IDLE_BUFFER_BYTES_MAX);
    }
}
