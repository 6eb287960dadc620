//! The outcome of a command that a follower has forwarded, logged beside the command's effects (ADR
//! 112). Its contents belong to the server. It changes no data, so [`Decoder`] skips it.

use std::borrow::Cow;
use std::ops::Range;

use super::FORMAT_VERSION;
use super::decode::Decoder;

/// The code of an outcome. It has neither a database nor a key.
pub(super) const CODE: u8 = 59;

/// The first byte of a payload that may have outcomes, so that other payloads need no search.
pub(crate) const PAYLOAD_VERSION: u8 = 2;

/// Each outcome's place in the payload, and its contents.
fn find(payload: &[u8]) -> impl Iterator<Item = (Range<usize>, &[u8])> {
    let has_outcomes = payload.first() == Some(&PAYLOAD_VERSION);
    let mut decoder = Decoder::new(if has_outcomes { payload } else { &[] });
    std::iter::from_fn(move || decoder.next_outcome())
}

#[inline]
pub fn for_each_outcome(payload: &[u8], mut visit: impl FnMut(&[u8])) {
    if payload.first() == Some(&PAYLOAD_VERSION) {
        find(payload).for_each(|(_, contents)| visit(contents));
    }
}

/// The payload for the log of another cluster, in which the outcomes would name other commands.
pub fn without_outcomes(payload: &[u8]) -> Cow<'_, [u8]> {
    if payload.first() != Some(&PAYLOAD_VERSION) {
        return payload.into();
    }
    let (mut effects, mut start) = (vec![FORMAT_VERSION], 1);
    for (place, _) in find(payload) {
        effects.extend_from_slice(&payload[std::mem::replace(&mut start, place.end)..place.start]);
    }
    effects.extend_from_slice(&payload[start..]);
    effects.into()
}

#[cfg(test)]
mod tests {
    use super::super::{EffectLog, Kind};
    use super::*;

    #[test]
    fn outcomes_are_invisible_to_decoders_at_any_place() {
        for places in 0..16_u8 {
            let (mut plain, mut marked) = (EffectLog::default(), EffectLog::default());
            let mut expected = Vec::new();
            for place in 0..4 {
                for _ in (0..2).filter(|_| places >> place & 1 == 1) {
                    marked.append_outcome(&[&[place], b"reply"]);
                    expected.push([&[place][..], b"reply"].concat());
                }
                for log in [&mut plain, &mut marked] {
                    match place {
                        0 => _ = log.begin(Kind::SetString, 3, b"key").bytes(&[CODE]),
                        1 | 2 => _ = log.begin_same_key(Kind::Append).bytes(b"tail"),
                        _ => {}
                    }
                }
            }
            let plain = plain.payload();
            let marked = marked.payload();
            let mut found = Vec::new();
            for_each_outcome(&marked, |contents| found.push(contents.to_vec()));
            assert_eq!(found, expected);
            assert!(Decoder::new(&marked).eq(Decoder::new(&plain)));
            assert_eq!(without_outcomes(&marked), plain);
        }
    }
}
