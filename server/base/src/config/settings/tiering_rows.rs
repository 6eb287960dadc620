//! The settings of tiering.

use engine::tier::Mode;

use super::row::Change::Always;
use super::row::Set::Text;
use super::row::Setting;
use super::values::{memory, number, put, switch, yes_no};

pub(super) static TIERING: &[Setting] = &[
    Setting::new(
        "tiering",
        "yes|no|always",
        "Move values to disk at `maxmemory`; `always`: after each use, for tests",
        |c| c.tiering.mode.name().into(),
        Text(|c, v| match v.eq_ignore_ascii_case(Mode::Always.name()) {
            true => put(&mut c.tiering.mode, Ok(Mode::Always)),
            false => {
                put(&mut c.tiering.mode, switch(v).map(|on| if on { Mode::Yes } else { Mode::No }))
            }
        }),
    )
    .changes_everywhere(),
    Setting::new(
        "incremental-checkpoints",
        "yes|no",
        "Let checkpoints share unchanged values, also without `tiering`",
        |c| yes_no(c.tiering.has_incremental_checkpoints),
        Text(|c, v| put(&mut c.tiering.has_incremental_checkpoints, switch(v))),
    )
    .changes(Always),
    Setting::new(
        "tiering-min-value-bytes",
        "BYTES",
        "Smaller values always stay in memory",
        |c| c.tiering.value_bytes_min.to_string(),
        Text(|c, v| put(&mut c.tiering.value_bytes_min, memory(v, 0, i64::MAX as u64))),
    )
    .changes(Always),
    Setting::new(
        "tiering-scrub-seconds",
        "SECONDS",
        "Time in which all value files are verified once; 0: never",
        |c| c.tiering.scrub_period_s.to_string(),
        Text(|c, v| put(&mut c.tiering.scrub_period_s, number(v, 0, i32::MAX.into()))),
    )
    .changes(Always),
    Setting::new(
        "tiering-accept-loss",
        "yes|no",
        "Start a standalone server although its log edits unreadable values, which are lost",
        |c| yes_no(c.tiering.accepts_loss),
        Text(|c, v| put(&mut c.tiering.accepts_loss, switch(v))),
    ),
];
