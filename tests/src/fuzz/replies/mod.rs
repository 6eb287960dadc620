//! Fuzzes the parsers of other servers' replies.
//!
//! - `services`: S3, sources of credentials, Vault, AWS KMS, and discovery documents.
//! - `servers`: the target of MIGRATE, and the servers that `quoring-ctl` queries.

mod servers;
mod services;

use crate::differential::random::Random;

pub fn case(seed: u64) {
    let random = &mut Random::new(seed);
    services::case(random);
    servers::case(random);
}
