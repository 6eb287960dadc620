//! Format-independent mutations of valid input, for the fuzzers.

use std::path::Path;

use crate::differential::random::Random;

const ODD_BYTES: &[u8] = b"\0\x01\x7f\x80\x81\x84\xc3\xff\r\n \"'\\<>&/=[]{}:,-+*$#09";
const ODD_NUMBERS: [&str; 8] = [
    "0",
    "-1",
    "-2",
    "65536",
    "4294967296",
    "9223372036854775807",
    "18446744073709551615",
    "99999999999999999999999",
];

/// One to three changes. They may undo each other.
pub(super) fn damaged(intact: &[u8], random: &mut Random) -> Vec<u8> {
    (0..=random.below(3)).fold(intact.to_vec(), |bytes, _| damaged_once(&bytes, random))
}

pub(crate) fn damaged_once(intact: &[u8], random: &mut Random) -> Vec<u8> {
    let (mut bytes, at) = (intact.to_vec(), random.below(intact.len() + 1));
    let (span_end, special) = (intact.len().min(at + 1 + random.below(8)), *random.pick(ODD_BYTES));
    match (random.below(10), bytes.get_mut(at)) {
        (0 | 1, Some(byte)) => *byte ^= 1 << random.below(8),
        (2, Some(byte)) => *byte = special,
        (3, _) => bytes.truncate(at),
        (4, _) => drop(bytes.drain(at..span_end)),
        (5, _) => bytes[at..span_end].fill(*random.pick(&[0, 0xff])),
        (6, _) => {
            let times = 1 << random.below(12);
            bytes.splice(at..at, intact[at..span_end].repeat(times));
        }
        (7 | 8, _) => {
            let start = at + intact[at..].iter().take_while(|it| !it.is_ascii_digit()).count();
            let end = start + intact[start..].iter().take_while(|it| it.is_ascii_digit()).count();
            bytes.splice(start..end, random.pick(&ODD_NUMBERS).bytes());
        }
        _ => bytes.insert(at, special),
    }
    bytes
}

/// The same for a format of fixed length.
pub(crate) fn damaged_in_place<const N: usize>(intact: &[u8; N], random: &mut Random) -> [u8; N] {
    let bytes = damaged(intact, random);
    std::array::from_fn(|at| *bytes.get(at).unwrap_or(&0))
}

/// Pieces as a network may deliver them. None is empty.
pub(super) fn pieces<'a>(mut bytes: &'a [u8], random: &mut Random) -> Vec<&'a [u8]> {
    let (max_len, mut pieces) = (1 + (bytes.len() >> random.below(6)), Vec::new());
    while !bytes.is_empty() {
        let (piece, rest) = bytes.split_at(bytes.len().min(1 + random.below(max_len)));
        pieces.push(piece);
        bytes = rest;
    }
    pieces
}

/// A file that is overwritten in place would make ext4 write it to the disk at once.
pub(crate) fn write_anew(path: &Path, bytes: &[u8]) {
    // There may be none yet.
    let _ = std::fs::remove_file(path);
    std::fs::write(path, bytes).expect("a file");
}

pub(super) fn contains(bytes: &[u8], part: &[u8]) -> bool {
    bytes.windows(part.len()).any(|window| window == part)
}
