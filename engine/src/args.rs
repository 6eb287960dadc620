//! The arguments of one command: ranges into the bytes they were received in, never copied.

use crate::shared::SharedBytes;
use crate::table::alloc_size;

/// The position of one argument in the buffer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ArgRange {
    pub start: u32,
    pub len: u32,
}

/// A command's arguments, starting with its name. An argument borrows the buffer, not the `Args`.
#[derive(Clone, Copy)]
pub struct Args<'a> {
    buffer: &'a [u8],
    ranges: &'a [ArgRange],
}

impl<'a> Args<'a> {
    pub fn new(buffer: &'a [u8], ranges: &'a [ArgRange]) -> Args<'a> {
        Args { buffer, ranges }
    }

    /// The number of arguments, including the command name.
    pub fn len(&self) -> usize {
        self.ranges.len()
    }

    pub fn is_empty(&self) -> bool {
        self.ranges.is_empty()
    }

    /// Panics if `index` is out of range: callers rely on the arity check.
    pub fn at(&self, index: usize) -> &'a [u8] {
        let ArgRange { start, len } = self.ranges[index];
        &self.buffer[start as usize..start as usize + len as usize]
    }

    pub fn get(&self, index: usize) -> Option<&'a [u8]> {
        (index < self.ranges.len()).then(|| self.at(index))
    }

    /// Whether argument `index` equals `word`, ignoring ASCII case.
    pub fn is(&self, index: usize, word: &str) -> bool {
        self.at(index).eq_ignore_ascii_case(word.as_bytes())
    }

    /// Bytes from the start of the first argument to the end of the last.
    pub fn span_bytes(&self) -> usize {
        match (self.ranges.first(), self.ranges.last()) {
            (Some(first), Some(last)) => {
                (last.start + last.len).saturating_sub(first.start) as usize
            }
            _ => 0,
        }
    }

    pub fn iter_from(self, index: usize) -> impl ExactSizeIterator<Item = &'a [u8]> + Clone {
        let buffer = self.buffer;
        self.ranges[index.min(self.ranges.len())..]
            .iter()
            .map(move |r| &buffer[r.start as usize..(r.start + r.len) as usize])
    }

    /// The buffer range that covers all arguments, which are stored in order.
    fn span(&self) -> (u32, u32) {
        match (self.ranges.first(), self.ranges.last()) {
            (Some(first), Some(last)) => (first.start, last.start + last.len),
            _ => (0, 0),
        }
    }

    /// The first `count` arguments.
    pub fn head(self, count: usize) -> Args<'a> {
        Args { buffer: self.buffer, ranges: &self.ranges[..count] }
    }

    /// The command name, followed by `count` arguments from `index` on.
    #[inline]
    pub fn select<'b>(self, index: usize, count: usize, ranges: &'b mut Vec<ArgRange>) -> Args<'b>
    where
        'a: 'b,
    {
        ranges.clear();
        ranges.push(self.ranges[0]);
        self.ranges[index..index + count].iter().for_each(|range| ranges.push(*range));
        Args { buffer: self.buffer, ranges }
    }

    /// The arguments from `index` on.
    pub fn tail(self, index: usize) -> Args<'a> {
        Args { buffer: self.buffer, ranges: &self.ranges[index.min(self.ranges.len())..] }
    }
}

/// Arguments that own their buffer, for a command that is queued, parked or forwarded.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct OwnedArgs {
    buffer: Vec<u8>,
    /// In place of `buffer`, for a long command. Nothing can be pushed then.
    shared: Option<Box<SharedBytes>>,
    ranges: Vec<ArgRange>,
}

impl OwnedArgs {
    pub fn from_words<'a>(words: impl IntoIterator<Item = &'a [u8]>) -> OwnedArgs {
        let mut owned = OwnedArgs::default();
        for word in words {
            owned.push(word);
        }
        owned
    }

    pub fn copy_of(args: Args<'_>) -> OwnedArgs {
        let total = args.ranges.iter().map(|r| r.len as usize).sum();
        let (buffer, ranges) = (Vec::with_capacity(total), Vec::with_capacity(args.len()));
        let mut owned = OwnedArgs { buffer, shared: None, ranges };
        for word in args.iter_from(0) {
            owned.push(word);
        }
        owned
    }

    /// Shares the receive buffer if the arguments fill most of it, and copies them otherwise.
    pub fn keep(args: Args<'_>, received: Option<&SharedBytes>) -> OwnedArgs {
        match received.and_then(|it| ArgsBatch::take_over(args, it)) {
            Some(ArgsBatch { buffer, shared, ranges, .. }) => {
                OwnedArgs { buffer, shared: shared.map(Box::new), ranges }
            }
            None => OwnedArgs::copy_of(args),
        }
    }

    pub fn shared(&self) -> Option<&SharedBytes> {
        self.shared.as_deref()
    }

    pub fn push(&mut self, word: &[u8]) {
        debug_assert!(self.shared.is_none());
        let start = self.buffer.len() as u32;
        self.buffer.extend_from_slice(word);
        self.ranges.push(ArgRange { start, len: word.len() as u32 });
    }

    pub fn clear(&mut self) {
        self.shared = None;
        self.buffer.clear();
        self.ranges.clear();
    }

    #[inline]
    pub fn as_args(&self) -> Args<'_> {
        Args { buffer: self.shared().map_or(&self.buffer[..], |it| &it[..]), ranges: &self.ranges }
    }

    pub fn memory_bytes(&self) -> usize {
        alloc_size(self.buffer.capacity())
            + self.shared().map_or(0, SharedBytes::memory_bytes)
            + alloc_size(self.ranges.capacity() * size_of::<ArgRange>())
    }

    pub fn bytes(&self) -> usize {
        self.as_args().buffer.len() + self.ranges.len() * size_of::<ArgRange>()
    }
}

/// The commands that one core forwards to another in a turn, in one buffer.
#[derive(Debug, Default)]
pub struct ArgsBatch {
    buffer: Vec<u8>,
    /// In place of `buffer`, for one large command.
    shared: Option<SharedBytes>,
    ranges: Vec<ArgRange>,
    /// The numbers of the commands that have a label, ascending, with their labels.
    labels: Vec<(u32, u64)>,
}

impl ArgsBatch {
    /// A batch of one command, number 0, that shares the receive buffer instead of copying.
    pub fn take_over(args: Args<'_>, received: &SharedBytes) -> Option<ArgsBatch> {
        let (first, end) = args.span();
        let shared = received.take_over(&args.buffer[first as usize..end as usize])?;
        let ranges = args.ranges.iter().map(|r| ArgRange { start: r.start - first, len: r.len });
        Some(ArgsBatch { shared: Some(shared), ranges: ranges.collect(), ..ArgsBatch::default() })
    }

    pub fn shared(&self) -> Option<&SharedBytes> {
        self.shared.as_ref()
    }

    /// Adds a command and returns its number for [`ArgsBatch::get`]. The arguments are copied as
    /// one span, including the separators.
    pub fn push(&mut self, args: Args<'_>) -> u32 {
        let (first, end) = args.span();
        let base = self.buffer.len() as u32;
        self.buffer.extend_from_slice(&args.buffer[first as usize..end as usize]);
        let number = self.ranges.len() as u32;
        self.ranges.extend(
            args.ranges.iter().map(|r| ArgRange { start: r.start - first + base, len: r.len }),
        );
        number
    }

    /// The command whose `push` returned `number`. `words` is its argument count.
    pub fn get(&self, number: u32, words: u32) -> Args<'_> {
        let buffer = self.shared.as_deref().unwrap_or(&self.buffer);
        Args::new(buffer, &self.ranges[number as usize..(number + words) as usize])
    }

    pub fn bytes(&self) -> usize {
        self.buffer.len()
    }

    pub fn clear(&mut self) {
        self.shared = None;
        self.buffer.clear();
        self.ranges.clear();
        self.labels.clear();
    }

    /// Attaches a value to a command that follows all labelled ones.
    pub fn set_label(&mut self, number: u32, label: u64) {
        debug_assert!(self.labels.last().is_none_or(|(last, _)| *last < number));
        self.labels.push((number, label));
    }

    #[inline]
    pub fn label(&self, number: u32) -> Option<u64> {
        let at = self.labels.binary_search_by_key(&number, |(number, _)| *number).ok()?;
        Some(self.labels[at].1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_batch_gives_back_each_command() {
        let received = b"*2\r\n$3\r\nGET\r\n$1\r\nk\r\n";
        let ranges = [ArgRange { start: 8, len: 3 }, ArgRange { start: 17, len: 1 }];
        let mut batch = ArgsBatch::default();
        let first = batch.push(Args::new(received, &ranges));
        let second = batch.push(Args::new(received, &ranges[1..]));
        assert_eq!(batch.get(first, 2).iter_from(0).collect::<Vec<_>>(), [&b"GET"[..], b"k"]);
        assert_eq!(batch.get(second, 1).at(0), b"k");
    }
}
