//! A core's statistics, for INFO, SLOWLOG, LATENCY and the metrics port.
//!
//! - [`counters`]: the table of counters. [`snapshot`]: all statistics at one moment.
//! - [`rates`], [`calls`], [`errors`], [`turns`], [`groups`], [`checkpoints`]: further figures.
//! - [`measure`]: timing, for [`slowlog`], [`events`] and [`histogram`]. [`redact`]: secrets.
//! - [`hotkeys`]: time and traffic by key.
//! - [`stages`]: write latency by stage. [`stage_times`]: its histograms.
//! - [`memory_stats`]: memory, as INFO and MEMORY show it.
//! - For the metrics port: [`probe`] queries a core, [`prometheus`] converts INFO, and
//!   [`durations`] has the histograms of commands.

pub mod archive;
pub mod calls;
pub mod checkpoints;
pub mod counters;
pub mod defrag;
pub(crate) mod durations;
pub mod errors;
pub mod events;
pub mod groups;
pub mod histogram;
pub mod hotkeys;
pub mod measure;
pub(crate) mod memory_stats;
pub mod probe;
pub mod prometheus;
pub mod rates;
pub(crate) mod redact;
pub mod scripts;
pub mod slowlog;
pub mod snapshot;
pub(crate) mod stage_times;
pub mod stages;
pub mod standby;
pub(crate) mod tiering;
pub mod turns;
