//! Handshakes of two nodes in memory.

use engine::rng::Rng;

use super::*;
use crate::tls::node_key::load_or_create;

fn node() -> Rules {
    let (key, own) = load_or_create(tempfile::tempdir().unwrap().path()).unwrap();
    Rules::from_key(key, own).unwrap()
}

/// Exchanges one message each way; `change` may alter each numbered flight. Returns both sessions
/// and the server's received bytes.
fn talk(
    [caller, called]: [&Rules; 2],
    mut change: impl FnMut(usize, &mut Vec<u8>),
) -> Result<([Session; 2], Vec<u8>), TlsError> {
    let mut ends = [caller.connect(([127, 0, 0, 1], 1).into())?, called.accept()?];
    let mut heard = [Vec::new(), Vec::new()];
    for flight in 0..4 {
        let from = flight % 2;
        let to = 1 - flight % 2;
        let mut bytes = Vec::new();
        ends[from].send(if flight < 2 { b"" } else { b"word" }, &mut bytes);
        change(flight, &mut bytes);
        ends[to].receive(&bytes, |plain| heard[to].extend_from_slice(plain))?;
    }
    let [_, heard] = heard;
    Ok((ends, heard))
}

#[test]
fn both_ends_see_the_other_key_and_one_secret_also_when_resumed() {
    let caller = node();
    let called = node();
    let mut bindings = Vec::new();
    for round in 0..3 {
        let (ends, heard) = talk([&caller, &called], |_, _| {}).unwrap();
        let (here, there) = (caller.admit(&ends[0]).unwrap(), called.admit(&ends[1]).unwrap());
        assert_eq!((here.peer, there.peer, &heard[..]), (called.own, caller.own, &b"word"[..]));
        assert!(here.binding == there.binding && !bindings.contains(&here.binding));
        assert_eq!(ends.map(|end| end.is_resumed()), [round > 0; 2]);
        bindings.push(here.binding);
    }
}

#[test]
fn changed_flights_end_the_session_or_change_nothing() {
    let caller = node();
    let called = node();
    let mut refused = 0;
    for seed in 0..300 {
        let mut rng = Rng::new(seed);
        let chosen = rng.below(3) as usize;
        let talked = talk([&caller, &called], |flight, bytes| {
            let at = rng.below(bytes.len().max(1) as u64) as usize;
            match rng.below(4) {
                _ if flight != chosen || bytes.is_empty() => {}
                0 => bytes.truncate(at),
                1 => bytes[at..].fill_with(|| rng.next_u64() as u8),
                _ => bytes[at] ^= 1 << rng.below(8),
            }
        });
        match talked {
            Ok((ends, heard)) if !heard.is_empty() => {
                assert_eq!(heard, b"word", "seed {seed}");
                assert_eq!(called.admit(&ends[1]).unwrap().peer, caller.own, "seed {seed}");
            }
            _ => refused += 1,
        }
    }
    assert!(refused > 270, "{refused}");
}
