//! Tests without a server: bounded model checks, and replay of generated commands' effects.
#![allow(clippy::unwrap_used)] // A test stops at the first thing that is not as it should be.

mod claims;
mod effects;
mod fences;
mod forwarding;
mod lease;
mod messages;
mod prefixes;
mod read_points;
mod reassignment;
mod reports;
mod split;
mod takeover;
