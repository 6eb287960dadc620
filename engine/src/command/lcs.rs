//! LCS: the longest common subsequence of two strings, by dynamic programming on 64 cells at a
//! time (Hyyrö, "Bit-parallel LCS-length computation revisited", 2004).

use super::call::Call;
use super::parse::integer;
use crate::error::{CommandError, CommandResult, SYNTAX};
use crate::keyspace::space::string_of;

#[derive(Default)]
struct LcsOptions {
    ranges: bool,
    length: bool,
    with_match_lengths: bool,
    match_len_min: i64,
}

pub fn lcs(call: &mut Call<'_, '_>) -> CommandResult {
    let (a, b) = (operand(call, 1)?, operand(call, 2)?);
    let options = parse_lcs_options(call)?;
    if options.ranges && options.length {
        return Err(CommandError::new(
            "ERR If you want both the length and indexes, please just use IDX.",
        ));
    }
    let cells = (a.len() as u128 + 1) * (b.len() as u128 + 1);
    if cells * size_of::<u32>() as u128 > call.space.settings.string_bytes_max as u128 {
        return Err(CommandError::new(
            "ERR Insufficient memory, transient memory for LCS exceeds proto-max-bulk-len",
        ));
    }
    call.bound.admit(cells as usize * size_of::<u32>() / crate::limits::STRING_ELEMENT_BYTES)?;
    let lengths = Lengths::new(&a, &b);
    let total = lengths.of_row(a.len());
    if options.length {
        call.reply.integer(i64::from(total));
        return Ok(());
    }
    let (text, ranges) = trace(&a, &b, &lengths);
    if options.ranges {
        write_ranges(call, &options, &ranges, total);
    } else {
        call.reply.bulk(&text);
    }
    Ok(())
}

fn operand(call: &mut Call<'_, '_>, at: usize) -> Result<Vec<u8>, CommandError> {
    let Some(entry) = call.space.read(call.args.at(at)) else { return Ok(Vec::new()) };
    match string_of(entry.try_value()?) {
        Ok(text) => Ok(text.bytes().to_vec()),
        Err(_) => Err(CommandError::new("ERR The specified keys must contain string values")),
    }
}

fn parse_lcs_options(call: &Call<'_, '_>) -> Result<LcsOptions, CommandError> {
    let args = call.args;
    let mut options = LcsOptions::default();
    let mut at = 3;
    while at < args.len() {
        if args.is(at, "idx") {
            options.ranges = true;
        } else if args.is(at, "len") {
            options.length = true;
        } else if args.is(at, "withmatchlen") {
            options.with_match_lengths = true;
        } else if args.is(at, "minmatchlen") && at + 1 < args.len() {
            at += 1;
            options.match_len_min = integer(args.at(at))?.max(0);
        } else {
            return Err(SYNTAX);
        }
        at += 1;
    }
    Ok(options)
}

/// The LCS length for each pair of prefixes. A row belongs to a prefix of `a`, and has a bit for
/// each byte of `b`. The bit is clear if that byte makes the LCS longer.
struct Lengths {
    words: Vec<u64>,
    width: usize,
}

impl Lengths {
    fn new(a: &[u8], b: &[u8]) -> Lengths {
        let width = b.len().div_ceil(64);
        // For each byte that occurs in `a`: its positions in `b`.
        let mut masks = [const { Vec::new() }; 256];
        a.iter().for_each(|byte| masks[usize::from(*byte)].resize(width, 0_u64));
        for (position, byte) in b.iter().enumerate() {
            if let Some(word) = masks[usize::from(*byte)].get_mut(position / 64) {
                *word |= 1 << (position % 64);
            }
        }
        let mut words = vec![u64::MAX; (a.len() + 1) * width];
        for (i, byte) in a.iter().enumerate() {
            let (above, row) = words[i * width..].split_at_mut(width);
            let mut carry = false;
            for ((word, above), mask) in row.iter_mut().zip(above).zip(&masks[usize::from(*byte)]) {
                (*word, carry) = above.carrying_add(*above & mask, carry);
                *word |= *above & !mask;
            }
        }
        Lengths { words, width }
    }

    /// The LCS length of the first `i` bytes of `a` and all of `b`.
    fn of_row(&self, i: usize) -> u32 {
        self.words[i * self.width..][..self.width].iter().map(|word| word.count_zeros()).sum()
    }

    /// Whether the LCS of the first `i` and `j` bytes is longer than with `j - 1` bytes.
    fn grows_at(&self, i: usize, j: usize) -> bool {
        self.words[i * self.width + (j - 1) / 64] & (1 << ((j - 1) % 64)) == 0
    }
}

/// A common substring: its offset in each string, and its length.
struct Match {
    a: usize,
    b: usize,
    len: usize,
}

/// Backtracks from the ends, as Redis does. Returns the subsequence and its matches, last first.
fn trace(a: &[u8], b: &[u8], lengths: &Lengths) -> (Vec<u8>, Vec<Match>) {
    let (mut i, mut j) = (a.len(), b.len());
    let (mut text, mut matches) = (Vec::new(), Vec::<Match>::new());
    let mut open = false;
    while i > 0 && j > 0 {
        if a[i - 1] == b[j - 1] {
            i -= 1;
            j -= 1;
            text.push(a[i]);
            match matches.last_mut().filter(|_| open) {
                Some(last) => *last = Match { a: i, b: j, len: last.len + 1 },
                None => matches.push(Match { a: i, b: j, len: 1 }),
            }
            open = true;
        } else {
            if lengths.grows_at(i, j) {
                i -= 1;
            } else {
                j -= 1;
            }
            open = false;
        }
    }
    text.reverse();
    (text, matches)
}

fn write_ranges(call: &mut Call<'_, '_>, options: &LcsOptions, matches: &[Match], total: u32) {
    let long_enough = |m: &&Match| m.len as i64 >= options.match_len_min;
    let reply = &mut call.reply;
    reply.map(2);
    reply.bulk(b"matches");
    reply.array(matches.iter().filter(long_enough).count());
    for found in matches.iter().filter(long_enough) {
        reply.array(if options.with_match_lengths { 3 } else { 2 });
        for start in [found.a, found.b] {
            reply.array(2);
            reply.count(start);
            reply.count(start + found.len - 1);
        }
        if options.with_match_lengths {
            reply.count(found.len);
        }
    }
    reply.bulk(b"len");
    reply.integer(i64::from(total));
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn bits_agree_with_the_plain_table(
            a in prop::collection::vec(0..4_u8, 0..40),
            b in prop::collection::vec(0..40_u8, 0..200)
        ) {
            let (lengths, mut row) = (Lengths::new(&a, &b), vec![0; b.len() + 1]);
            for i in 1..=a.len() {
                let above = row.clone();
                for j in 1..=b.len() {
                    let diagonal = above[j - 1] + u32::from(a[i - 1] == b[j - 1]);
                    row[j] = diagonal.max(above[j]).max(row[j - 1]);
                    prop_assert_eq!(lengths.grows_at(i, j), row[j] > row[j - 1]);
                }
                prop_assert_eq!(lengths.of_row(i), row[b.len()]);
            }
        }
    }
}
