//! Settings for what the server reports: its version, its role, and expensive commands.

use super::row::Set::Text;
use super::row::Setting;
use super::values::{SetError, number, put, switch, yes_no};

pub(super) static IDENTITY: &[Setting] = &[
    Setting::new(
        "reported-version",
        "X.Y.Z",
        "The Redis version in INFO, HELLO and scripts. It changes no command",
        |c| c.discovery.version_text(),
        Text(|c, v| put(&mut c.discovery.version, version(v))),
    )
    .changes_everywhere(),
    read_only("replica-read-only"),
    read_only("slave-read-only").alias_of("replica-read-only"),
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

const fn read_only(name: &'static str) -> Setting {
    Setting::new(
        name,
        "yes|no",
        "With `no`, INFO and HELLO call a follower a master. It forwards writes either way",
        |c| yes_no(c.discovery.replica_read_only),
        Text(|c, v| put(&mut c.discovery.replica_read_only, switch(v))),
    )
    .changes_everywhere()
}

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

fn version(text: &str) -> Result<[u8; 3], SetError> {
    let parts: Option<Vec<u8>> = text.split('.').map(|part| part.parse().ok()).collect();
    let version = parts.and_then(|parts| parts.try_into().ok());
    version
        .filter(|[major, ..]: &[u8; 3]| *major > 0)
        .ok_or_else(|| "argument must be a version such as 8.2.0".into())
}
