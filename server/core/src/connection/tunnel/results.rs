//! Learns from the leader's reply whether a command has failed, and for a transaction, which of its
//! commands have. The reply is read in pieces, and is not kept.

use memchr::memchr;

use super::muting::Muting;
use super::scanner::Scanner;
use crate::connection::reply_mode::ReplyMode;

#[derive(Debug, Default)]
pub(super) struct ReplyResults {
    first_byte: Option<u8>,
    /// `None` until the array's header has ended.
    elements: Option<Scanner>,
    element_count: usize,
    /// The positions of the elements that are errors, ascending.
    failed_elements: Vec<usize>,
    /// Whether the transaction's last CLIENT REPLY ON or OFF so far was OFF.
    is_off: Option<bool>,
}

impl ReplyResults {
    #[inline]
    pub(crate) fn on_piece(&mut self, bytes: &[u8], reads_elements: bool) {
        self.first_byte = self.first_byte.or(bytes.first().copied());
        if reads_elements && self.first_byte == Some(b'*') {
            self.read_elements(bytes, |_, _| {});
        }
    }

    /// As [`Self::on_piece`] for a transaction with CLIENT REPLY. Appends to `out` what the client
    /// gets. `is_silent`: replies were off when EXEC began.
    #[cold]
    pub(super) fn on_muted_piece(
        &mut self,
        bytes: &[u8],
        muting: &Muting,
        is_silent: bool,
        out: &mut Vec<u8>,
    ) {
        self.on_piece(bytes, false);
        self.read_elements(bytes, |results, part| {
            let position = results.element_count.checked_sub(1);
            let position = position.filter(|at| !results.is_element_error(*at));
            let request = position.and_then(|at| muting.request_at(at));
            match request {
                Some(ReplyMode::SkipNext) => return,
                Some(mode) => results.is_off = Some(mode == ReplyMode::Off),
                None => {}
            }
            if !results.is_off.unwrap_or(is_silent) {
                out.extend_from_slice(part);
            }
        });
    }

    pub(super) fn is_error(&self) -> bool {
        self.first_byte == Some(b'-')
    }

    pub(crate) fn is_element_error(&self, position: usize) -> bool {
        self.failed_elements.binary_search(&position).is_ok()
    }

    /// Calls `on_part` for each part of the reply's first line or of one element.
    #[cold]
    fn read_elements(&mut self, mut bytes: &[u8], mut on_part: impl FnMut(&mut Self, &[u8])) {
        if self.elements.is_none() {
            let header_end = memchr(b'\n', bytes);
            self.elements = header_end.map(|_| Scanner::default());
            let (header, rest) = bytes.split_at(header_end.map_or(bytes.len(), |at| at + 1));
            on_part(self, header);
            bytes = rest;
        }
        while let Some(&first_byte) = bytes.first()
            && let Some(scanner) = &mut self.elements
        {
            if scanner.is_between() {
                self.failed_elements.extend((first_byte == b'-').then_some(self.element_count));
                self.element_count += 1;
            }
            let (part, rest) = bytes.split_at(scanner.scan(bytes).0);
            on_part(self, part);
            bytes = rest;
        }
    }
}

#[cfg(test)]
mod tests {
    use engine::args::OwnedArgs;

    use super::*;

    #[test]
    fn muted_elements_are_dropped_however_the_reply_is_split() {
        let commands = "GET a,CLIENT REPLY OFF,CLIENT REPLY OFF,LRANGE b 0 0,CLIENT REPLY ON,\
                        CLIENT REPLY SKIP,INCR c";
        let parse = |line: &'static str| OwnedArgs::from_words(line.split(' ').map(str::as_bytes));
        let muting = Muting::of(&Vec::from_iter(commands.split(',').map(parse))).unwrap();
        let reply = b"*7\r\n$1\r\na\r\n-NOPERM\r\n+OK\r\n*1\r\n+b\r\n+OK\r\n+OK\r\n:1\r\n";
        for len in 1..=reply.len() {
            let (mut results, mut out) = (ReplyResults::default(), Vec::new());
            reply.chunks(len).for_each(|it| results.on_muted_piece(it, &muting, false, &mut out));
            assert_eq!(out, b"*7\r\n$1\r\na\r\n-NOPERM\r\n+OK\r\n:1\r\n");
        }
    }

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
