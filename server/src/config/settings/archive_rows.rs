//! The rows about the archive.

use super::row::Change::Always;
use super::row::Set::Text;
use super::row::Setting;
use super::values::{memory, put};
use crate::config::archive::{duration_text, parse_duration};

pub static ARCHIVE: &[Setting] = &[
    Setting::new(
        "archive",
        "DIRECTORY|s3://BUCKET/PREFIX",
        "The place of the continuous backup, the same on all nodes",
        |c| c.archive.location.clone(),
        Text(|c, v| put(&mut c.archive.location, Ok(v.into()))),
    )
    .usually("none"),
    Setting::new(
        "archive-window",
        "TIME",
        "Any second of so long a past stays restorable",
        |c| duration_text(c.archive.policy.window_ms),
        Text(|c, v| put(&mut c.archive.policy.window_ms, parse_duration(v))),
    )
    .changes(Always),
    Setting::new(
        "archive-base-every",
        "TIME",
        "The time between two bases: a restore replays at most so much",
        |c| duration_text(c.archive.policy.base_every_ms),
        Text(|c, v| put(&mut c.archive.policy.base_every_ms, parse_duration(v))),
    )
    .changes(Always),
    Setting::new(
        "archive-every",
        "TIME",
        "The time between two uploads of new writes",
        |c| duration_text(c.archive.every_ms),
        Text(|c, v| put(&mut c.archive.every_ms, parse_duration(v))),
    )
    .changes(Always),
    Setting::new(
        "archive-log-bytes",
        "BYTES",
        "So much of each core's log waits for a store that is away; then the archive gets a gap",
        |c| c.archive.log_bytes.to_string(),
        Text(|c, v| put(&mut c.archive.log_bytes, memory(v, 0, 1 << 50))),
    )
    .changes(Always),
    Setting::new(
        "archive-rehearse-every",
        "TIME|no",
        "This node restores the archive so often, and compares it with its own data",
        |c| c.archive.rehearse_every_ms.map_or("no".into(), duration_text),
        Text(|c, v| {
            put(
                &mut c.archive.rehearse_every_ms,
                (v != "no").then(|| parse_duration(v)).transpose(),
            )
        }),
    )
    .changes(Always),
];
