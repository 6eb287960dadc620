//! Operator and repository tools.
//!
//! # Layout
//! - [`checks`]: repository lints, as a test.
//! - [`ctl`]: the commands of `quoring-ctl`.
//! - `compat`: deprecated exports of earlier releases.

mod compat;
pub mod ctl;

pub use tidy as checks;
