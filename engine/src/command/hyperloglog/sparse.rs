//! The sparse form: runs of equal registers. Lengths and ranks are stored less one.
//!
//! ```text
//! 00llllll            up to 64 zeros
//! 01llllll llllllll   up to 16,384 zeros
//! 1rrrrrll            up to 4 registers with a rank up to 32
//! ```

use std::borrow::Cow;
use std::ops::Range;

use smallvec::SmallVec;

use super::{CORRUPT, HEADER_BYTES, REGISTER_COUNT};
use crate::error::{CommandError, CommandResult};

const RANK_MAX: u8 = 32;
const RANKED_LEN_MAX: usize = 4;
const SHORT_LEN_MAX: usize = 64;

/// Attempts to join runs after a change. Redis makes as many, so the bytes stay the same.
const JOIN_STEPS: usize = 5;

#[derive(Clone, Copy)]
struct Run {
    rank: u8,
    len: usize,
    /// Its position in the string, and that of the next run.
    at: usize,
    end: usize,
}

/// A run shortly before the last change. Ascending changes search on from there.
#[derive(Clone, Copy)]
pub(super) struct Cursor {
    at: usize,
    first_index: usize,
}

impl Cursor {
    pub(super) const START: Cursor = Cursor { at: HEADER_BYTES, first_index: 0 };

    /// Skips pairs of a zero run and a ranked run, which make up most of a string. Avoids an
    /// unpredictable branch on the kind of zero run.
    fn skip_pairs(&mut self, text: &[u8], index: usize) {
        let mut next = *self;
        while let Some(&[head, second, third]) = text.get(next.at..next.at + 3) {
            let is_long = head >> 6 == 1;
            let long = usize::from(head & 0x3f) << 8 | usize::from(second);
            let (zeros, ranked) =
                std::hint::select_unpredictable(is_long, (long, third), (head.into(), second));
            let (len, bytes) = match (head, ranked) {
                (0x80.., _) => (usize::from(head & 3) + 1, 1),
                (_, 0x80..) => (zeros + usize::from(ranked & 3) + 2, 2 + usize::from(is_long)),
                _ => return,
            };
            if index < next.first_index + len {
                return;
            }
            *self = next;
            next = Cursor { at: next.at + bytes, first_index: next.first_index + len };
        }
    }

    /// Finds the run of a register and the number of registers before it in that run. The cursor
    /// moves to the previous run, if there is one.
    fn seek(&mut self, text: &[u8], index: usize) -> Option<(Run, usize)> {
        if index < self.first_index + run_at(text, self.at)?.len {
            *self = Cursor::START;
        }
        self.skip_pairs(text, index);
        let (mut run, mut first_index) = (run_at(text, self.at)?, self.first_index);
        while index >= first_index + run.len {
            *self = Cursor { at: run.at, first_index };
            (run, first_index) = (run_at(text, run.end)?, first_index + run.len);
        }
        Some((run, index - first_index))
    }
}

/// Visits the registers run by run. The runs must cover them exactly.
pub(super) fn visit(text: &[u8], mut visit: impl FnMut(Range<usize>, u8)) -> CommandResult {
    let (mut first, mut end) = (0, 0);
    for run in runs(text) {
        if first + run.len > REGISTER_COUNT {
            return Err(CORRUPT);
        }
        visit(first..first + run.len, run.rank);
        first += run.len;
        end = run.end;
    }
    if first == REGISTER_COUNT && end == text.len() { Ok(()) } else { Err(CORRUPT) }
}

/// Raises a register to `rank`. Returns false if that needs the dense form.
pub(super) fn raise(
    text: &mut Cow<'_, [u8]>,
    cursor: &mut Cursor,
    index: usize,
    rank: u8,
    bytes_max: usize,
) -> Result<bool, CommandError> {
    if rank > RANK_MAX {
        return Ok(false);
    }
    let (run, before) = cursor.seek(text, index).ok_or(CORRUPT)?;
    if run.rank >= rank {
        return Ok(true);
    }
    let parts = encode(&[(run.rank, before), (rank, 1), (run.rank, run.len - before - 1)]);
    let growth = parts.len().saturating_sub(run.end - run.at);
    if growth > 0 && text.len() + growth > bytes_max {
        return Ok(false);
    }
    match text {
        Cow::Borrowed(old) => *text = [&old[..run.at], &parts, &old[run.end..]].concat().into(),
        Cow::Owned(bytes) => drop(bytes.splice(run.at..run.end, parts)),
    }
    join(text.to_mut(), cursor.at);
    Ok(true)
}

/// The runs as PFDEBUG DECODE shows them.
pub(super) fn describe(text: &[u8]) -> String {
    let words = runs(text).map(|Run { rank, len, at, end }| match (rank, end - at) {
        (0, 1) => format!("z:{len}"),
        (0, _) => format!("Z:{len}"),
        _ => format!("v:{rank},{len}"),
    });
    words.collect::<Vec<_>>().join(" ")
}

fn join(text: &mut Vec<u8>, mut at: usize) {
    for _ in 0..JOIN_STEPS {
        let Some(run) = run_at(text, at) else { return };
        let Some(next) = run_at(text, run.end) else { return };
        if run.rank > 0 && run.rank == next.rank && run.len + next.len <= RANKED_LEN_MAX {
            text.splice(at..next.end, encode(&[(run.rank, run.len + next.len)]));
        } else {
            at = run.end;
        }
    }
}

fn runs(text: &[u8]) -> impl Iterator<Item = Run> {
    std::iter::successors(run_at(text, HEADER_BYTES), |run| run_at(text, run.end))
}

#[inline]
fn run_at(text: &[u8], at: usize) -> Option<Run> {
    let byte = *text.get(at)?;
    if byte >> 6 == 1 {
        let len = usize::from(u16::from_be_bytes([byte & 0x3f, *text.get(at + 1)?])) + 1;
        return Some(Run { rank: 0, len, at, end: at + 2 });
    }
    let (rank, len) = if byte < 0x80 { (0, byte) } else { ((byte >> 2 & 0x1f) + 1, byte & 3) };
    Some(Run { rank, len: usize::from(len) + 1, at, end: at + 1 })
}

/// Encodes pairs of rank and length; empty runs are left out.
fn encode(runs: &[(u8, usize)]) -> SmallVec<u8, 8> {
    let mut bytes = SmallVec::new();
    for run in runs {
        match *run {
            (_, 0) => {}
            (0, len @ ..=SHORT_LEN_MAX) => bytes.push(len as u8 - 1),
            (0, len) => {
                bytes.push(0x40 | ((len - 1) >> 8) as u8);
                bytes.push((len - 1) as u8);
            }
            (rank, len) => bytes.push(0x80 | (rank - 1) << 2 | (len as u8 - 1)),
        }
    }
    bytes
}
