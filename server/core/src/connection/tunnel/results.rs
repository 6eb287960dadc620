//! Learns from the leader's reply whether a command has failed, and for a transaction, which of its
//! commands have. The reply is read in pieces, and is not kept.

use memchr::memchr;

use super::scanner::Scanner;

#[derive(Debug, Default)]
pub(super) struct ReplyResults {
    first_byte: Option<u8>,
    /// `None` until the array's header has ended.
    elements: Option<Scanner>,
    element_count: usize,
    /// The positions of the elements that are errors, ascending.
    failed_elements: Vec<usize>,
}

impl ReplyResults {
    #[inline]
    pub(crate) fn on_piece(&mut self, bytes: &[u8], reads_elements: bool) {
        self.first_byte = self.first_byte.or(bytes.first().copied());
        if reads_elements && self.first_byte == Some(b'*') {
            self.read_elements(bytes);
        }
    }

    pub(super) fn is_error(&self) -> bool {
        self.first_byte == Some(b'-')
    }

    pub(crate) fn is_element_error(&self, position: usize) -> bool {
        self.failed_elements.binary_search(&position).is_ok()
    }

    #[cold]
    fn read_elements(&mut self, mut bytes: &[u8]) {
        if self.elements.is_none() {
            let Some(header_end) = memchr(b'\n', bytes) else { return };
            bytes = &bytes[header_end + 1..];
        }
        let scanner = self.elements.get_or_insert_default();
        while let Some(&first_byte) = bytes.first() {
            if scanner.is_between() {
                self.failed_elements.extend((first_byte == b'-').then_some(self.element_count));
                self.element_count += 1;
            }
            bytes = &bytes[scanner.scan(bytes).0..];
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_errors_at_the_top_level_count_however_the_reply_is_split() {
        let reply = b"*5\r\n+OK\r\n*1\r\n-ERR inner\r\n-NOPERM no\r\n$4\r\n\r\n-x\r\n-ERR last\r\n";
        for len in 1..=reply.len() {
            let mut results = ReplyResults::default();
            reply.chunks(len).for_each(|piece| results.on_piece(piece, true));
            assert_eq!((results.is_error(), &results.failed_elements[..]), (false, &[2, 4][..]));
        }
    }
}
