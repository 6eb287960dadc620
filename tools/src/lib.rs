//! Operator tools.
//!
//! # Layout
//! - [`ctl`]: the commands of `quoring-ctl`.

pub mod ctl;

use features as _;
