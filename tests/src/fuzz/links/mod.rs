//! Fuzzes peer input. An authenticated peer is trusted, so Raft messages are only decoded.
//!
//! - `formats`: each decoder alone. `groups`: Raft messages and entries.
//! - `port`: a whole node, dialed with and without authentication.

mod formats;
mod groups;
mod port;

use crate::differential::random::Random;

pub fn case(seed: u64) {
    let random = &mut Random::new(seed);
    for _ in 0..4 {
        formats::case(random);
        groups::case(random);
    }
    port::case(random);
}
