//! Exploration without a server: every state of small models within some steps, and generated
//! commands under the law of effects.
#![allow(clippy::unwrap_used)] // A test stops at the first thing that is not as it should be.

mod effects;
mod lease;
mod takeover;
