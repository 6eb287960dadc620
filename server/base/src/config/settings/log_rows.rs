//! The settings of the server's log, and of the logs of slow and large commands.

use super::row::Change::Always;
use super::row::Set::Text;
use super::row::Setting;
use super::values::{number, put, word, word_of};

pub(super) static LOG: &[Setting] = &[
    Setting::new(
        crate::machine::logging::LEVEL,
        "debug|verbose|notice|warning|nothing",
        "The least important messages that are logged",
        |c| word_of(&c.logging.level),
        Text(|c, v| put(&mut c.logging.level, word(v))),
    )
    .changes(Always),
    Setting::new(
        "log-format",
        "legacy|logfmt|json",
        "The form of a line; `legacy`: plain text",
        |c| word_of(&c.logging.format),
        Text(|c, v| put(&mut c.logging.format, word(v))),
    )
    .changes(Always),
    Setting::new(
        "log-timestamp-format",
        "legacy|iso8601|milliseconds",
        "The form of the field `timestamp` in `logfmt` and `json`",
        |c| word_of(&c.logging.timestamps),
        Text(|c, v| put(&mut c.logging.timestamps, word(v))),
    )
    .changes(Always),
];

pub(super) static COMMAND_LOGS: &[Setting] = &[
    slower_than("slowlog-log-slower-than"),
    slower_than("commandlog-execution-slower-than").alias_of("slowlog-log-slower-than"),
    slow_entries("slowlog-max-len"),
    slow_entries("commandlog-slow-execution-max-len").alias_of("slowlog-max-len"),
    Setting::new(
        "commandlog-request-larger-than",
        "BYTES",
        "Minimum size of a request in COMMANDLOG; 0: all, -1: none",
        |c| c.size_logs.bytes_min[0].to_string(),
        Text(|c, v| put(&mut c.size_logs.bytes_min[0], number(v, -1, i64::MAX))),
    )
    .changes_everywhere(),
    Setting::new(
        "commandlog-large-request-max-len",
        "COUNT",
        "Entries that COMMANDLOG keeps of type `large-request`",
        |c| c.size_logs.entries_max[0].to_string(),
        Text(|c, v| put(&mut c.size_logs.entries_max[0], number(v, 0, i64::MAX))),
    )
    .changes_everywhere(),
    Setting::new(
        "commandlog-reply-larger-than",
        "BYTES",
        "Minimum size of a reply in COMMANDLOG; 0: all, -1: none",
        |c| c.size_logs.bytes_min[1].to_string(),
        Text(|c, v| put(&mut c.size_logs.bytes_min[1], number(v, -1, i64::MAX))),
    )
    .changes_everywhere(),
    Setting::new(
        "commandlog-large-reply-max-len",
        "COUNT",
        "Entries that COMMANDLOG keeps of type `large-reply`",
        |c| c.size_logs.entries_max[1].to_string(),
        Text(|c, v| put(&mut c.size_logs.entries_max[1], number(v, 0, i64::MAX))),
    )
    .changes_everywhere(),
];

const fn slower_than(name: &'static str) -> Setting {
    Setting::new(
        name,
        "MICROSECONDS",
        "Minimum duration of a command in SLOWLOG; 0: every command, -1: none",
        |c| c.slowlog_slower_than_us.to_string(),
        Text(|c, v| put(&mut c.slowlog_slower_than_us, number(v, -1, i64::MAX))),
    )
    .changes_everywhere()
}

const fn slow_entries(name: &'static str) -> Setting {
    Setting::new(
        name,
        "COUNT",
        "Commands that SLOWLOG keeps",
        |c| c.slowlog_entries_max.to_string(),
        Text(|c, v| put(&mut c.slowlog_entries_max, number(v, 0, i64::MAX))),
    )
    .changes_everywhere()
}
