//! The dense form: six bits per register, the lowest bits first.

use super::{DENSE, FORM_AT, HEADER_BYTES, REGISTER_COUNT, Registers};
use crate::command::overlay::Overlay;
use crate::command::vector::vectorized;

const RANK_BITS: usize = 6;
const RANK_MASK: u8 = (1 << RANK_BITS) - 1;

pub(super) const BYTES: usize = HEADER_BYTES + REGISTER_COUNT * RANK_BITS / 8;

/// Raises a register to `rank`. Returns whether it was lower.
pub(super) fn raise(text: &mut Overlay<'_>, index: usize, rank: u8) -> bool {
    let Some((at, bytes)) = raised(|at| text.get(at), index, rank) else { return false };
    (at..).zip(bytes).for_each(|(at, byte)| text.set(at, byte));
    true
}

/// The two bytes that raise a lower register to `rank`, and their position.
pub(super) fn raised(
    get: impl Fn(usize) -> u8,
    index: usize,
    rank: u8,
) -> Option<(usize, [u8; 2])> {
    let bit = HEADER_BYTES * 8 + index * RANK_BITS;
    let at = (bit / 8).min(BYTES - 2);
    let (window, shift) = (u16::from_le_bytes([get(at), get(at + 1)]), bit - at * 8);
    let old = (window >> shift) as u8 & RANK_MASK;
    (old < rank).then(|| (at, (window ^ u16::from(old ^ rank) << shift).to_le_bytes()))
}

/// A dense string with the header of `old`.
pub(super) fn pack(old: &[u8], registers: &Registers) -> Vec<u8> {
    let mut text = old[..HEADER_BYTES].to_vec();
    text[FORM_AT] = DENSE;
    text.resize(BYTES, 0);
    pack_groups(registers.as_chunks().0, text[HEADER_BYTES..].as_chunks_mut().0);
    text
}

/// Raises each register to that of a dense string.
pub(super) fn merge(text: &[u8], registers: &mut Registers) {
    merge_groups(text[HEADER_BYTES..].as_chunks().0, registers.as_chunks_mut().0);
}

vectorized! {
    fn pack_groups(registers: &[[u8; 4]], packed: &mut [[u8; 3]]) {
        for (bytes, [a, b, c, d]) in packed.iter_mut().zip(registers) {
            *bytes = [a | b << 6, b >> 2 | c << 4, c >> 4 | d << 2];
        }
    }
}

vectorized! {
    fn merge_groups(packed: &[[u8; 3]], registers: &mut [[u8; 4]]) {
        for ([a, b, c, d], [low, middle, high]) in registers.iter_mut().zip(packed) {
            *a = (low & RANK_MASK).max(*a);
            *b = ((low >> 6 | middle << 2) & RANK_MASK).max(*b);
            *c = ((middle >> 4 | high << 4) & RANK_MASK).max(*c);
            *d = (high >> 2).max(*d);
        }
    }
}
