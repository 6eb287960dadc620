//! The rows, by topic, in the order in which a start takes what it is told.

use engine::settings::Policy;

use super::Change::{Always, If};
use super::Set::{Bytes, Text};
use super::cluster_rows::{CLUSTERS, DISCOVERY};
use super::tls_rows::TLS;
use super::values::{
    addresses, classes, grants_channels, memory, number, percentiles, put, segment_bytes, switch,
    word, yes_no,
};
use super::{Config, Durability, SetError, Setting};
use crate::config::output_limits::ClientMemory;
use crate::limits::LOG_WRITES_IN_FLIGHT_MAX;
use crate::limits::{CORES_MAX, KEEPALIVE_S_MAX};

/// Redis takes more samples a key; they would make one eviction take longer than a turn may.
const SAMPLES_MAX: i64 = 1024;

pub static TOPICS: &[(&str, &[Setting])] = &[
    ("The server", SERVER),
    ("Clients", CLIENTS),
    ("TLS", TLS),
    ("Users", ACCESS),
    ("Tokens and audit log", super::token_rows::TOKENS),
    ("Durability and disk", DISK),
    ("Encryption at rest", super::encryption_rows::ENCRYPTION),
    ("Memory", MEMORY),
    ("Clusters", CLUSTERS),
    ("Cluster and Sentinel clients", DISCOVERY),
    ("What takes long", TIMES),
    ("Packed forms of values", PACKED),
    ("Archive", super::archive_rows::ARCHIVE),
];

static SERVER: &[Setting] = &[
    Setting::new(
        "port",
        "PORT",
        "Port of clients; 0: any that is free, or none if there is a `tls-port`",
        |c| c.port.to_string(),
        Text(|c, v| put(&mut c.port, number(v, 0, u16::MAX.into()))),
    ),
    Setting::new(
        "bind",
        "ADDRESS…",
        "Addresses to listen on; `*` stands for all",
        |c| c.bind.iter().map(ToString::to_string).collect::<Vec<_>>().join(" "),
        Text(|c, v| put(&mut c.bind, addresses(v))),
    ),
    Setting::new(
        "metrics-port",
        "PORT",
        "Port of `/metrics`, `/healthz` and `/readyz`, in HTTP without a password; 0: none",
        |c| c.metrics.port.to_string(),
        Text(|c, v| put(&mut c.metrics.port, number(v, 0, u16::MAX.into()))),
    ),
    Setting::new(
        "metrics-bind",
        "ADDRESS…",
        "Addresses of that port; none: those of `bind`",
        |c| c.metrics.bind.iter().flatten().map(ToString::to_string).collect::<Vec<_>>().join(" "),
        Text(|c, v| put(&mut c.metrics.bind, (!v.is_empty()).then(|| addresses(v)).transpose())),
    ),
    Setting::new(
        "dir",
        "DIRECTORY",
        "Where the data is",
        |c| c.dir.display().to_string(),
        Bytes(|c, v| {
            c.dir = v.into();
            Ok(())
        }),
    ),
    Setting::new(
        "cores",
        "COUNT",
        "Threads, each with a part of the data. They are pinned if there is one a processor",
        |c| c.cores.to_string(),
        Text(|c, v| put(&mut c.cores, number(v, 1, CORES_MAX as i64))),
    )
    .usually("as many as processors"),
    Setting::new(
        "shards",
        "COUNT",
        "Parts of the data, at least one a core; a lone server's start with more splits them",
        |c| c.shards.map_or(String::new(), |shards| shards.to_string()),
        Text(|c, v| put(&mut c.shards, number(v, 1, crate::limits::SHARDS_MAX).map(Some))),
    )
    .usually("as many as cores"),
    Setting::new(
        "io",
        "uring|epoll",
        "By what sockets and files are used",
        |c| c.io.unwrap_or_default().flag().into(),
        Text(|c, v| put(&mut c.io, word(v).map(Some))),
    )
    .usually("uring, or epoll where io_uring is forbidden")
    .also_from("QUORING_IO"),
    Setting::new(
        "poll-us",
        "MICROSECONDS",
        "A core looks for work for so long before it sleeps: answers come sooner, and processors \
         are busy",
        |c| c.poll_us.to_string(),
        Text(|c, v| put(&mut c.poll_us, number(v, 0, u32::MAX.into()))),
    ),
    Setting::new(
        "disable-thp",
        "yes|no",
        "No transparent huge pages for the process, whose faults hold up a core",
        |c| yes_no(c.disable_thp),
        Text(|c, v| put(&mut c.disable_thp, switch(v))),
    ),
    Setting::shown("databases", "There are so many", |_| {
        engine::limits::DATABASE_COUNT.to_string()
    }),
];

static CLIENTS: &[Setting] = &[
    Setting::new(
        "requirepass",
        "PASSWORD",
        "Password of the user `default`",
        |c| String::from_utf8_lossy(c.requirepass.as_deref().unwrap_or_default()).into_owned(),
        Bytes(|c, v| {
            c.set_password(v.as_encoded_bytes());
            Ok(())
        }),
    )
    .changes_everywhere()
    .also_from("QUORING_REQUIREPASS"),
    Setting::new(
        "protected-mode",
        "yes|no",
        "Without a password nobody is let in from other machines",
        |c| yes_no(c.protected_mode),
        Text(|c, v| put(&mut c.protected_mode, switch(v))),
    ),
    Setting::new(
        "enable-debug-command",
        "no|yes|local",
        "Who may use DEBUG; `local`: clients on this machine",
        |c| c.enable_debug.name().into(),
        Text(|c, v| put(&mut c.enable_debug, word(v))),
    ),
    Setting::new(
        "maxclients",
        "COUNT",
        "Most clients at once",
        |c| c.maxclients.to_string(),
        Text(|c, v| put(&mut c.maxclients, number(v, 1, u32::MAX.into()))),
    )
    .cluster_wide()
    .changes(If(|c, v| match number::<usize>(v, 1, u32::MAX.into())? > c.clients_possible {
        true => Err(format!(
            "The operating system is not able to handle the specified number of clients, try with \
             {}",
            c.clients_possible
        )),
        false => Ok(()),
    })),
    Setting::new(
        "timeout",
        "SECONDS",
        "A client that is idle for so long is disconnected; 0: never",
        |c| c.timeout_s.to_string(),
        Text(|c, v| put(&mut c.timeout_s, number(v, 0, i32::MAX.into()))),
    )
    .changes_everywhere(),
    Setting::new(
        "tcp-keepalive",
        "SECONDS",
        "Time between probes of a silent connection; 0: none",
        |c| c.tcp_keepalive_s.to_string(),
        Text(|c, v| put(&mut c.tcp_keepalive_s, number(v, 0, KEEPALIVE_S_MAX.into()))),
    )
    .changes_everywhere(),
    Setting::new(
        "client-output-buffer-limit",
        "CLASS HARD SOFT SECONDS…",
        "A client of the class (`normal`, `replica`, `pubsub`) is disconnected with more unread \
         than HARD, or than SOFT for SECONDS; 0: no limit",
        |c| c.output_limits.to_string(),
        Text(|c, v| c.output_limits.set(v)),
    )
    .changes_everywhere(),
    Setting::new(
        "client-query-buffer-limit",
        "BYTES",
        "A client is disconnected with more than this that has not run yet",
        |c| c.query_buffer_bytes_max.to_string(),
        Text(|c, v| put(&mut c.query_buffer_bytes_max, memory(v, 1 << 20, i64::MAX as u64))),
    )
    .changes_everywhere(),
    Setting::new(
        "proto-max-bulk-len",
        "BYTES",
        "Longest argument of a command, and longest string",
        |c| c.proto_max_bulk_len.to_string(),
        Text(|c, v| put(&mut c.proto_max_bulk_len, memory(v, 1 << 20, u64::from(u32::MAX / 4)))),
    )
    .changes_everywhere(),
];

static ACCESS: &[Setting] = &[
    Setting::new(
        "aclfile",
        "FILE",
        "Users to begin with; the file of ACL LOAD and ACL SAVE",
        |c| c.access.file.as_ref().map(|path| path.display().to_string()).unwrap_or_default(),
        Bytes(|c, v| put(&mut c.access.file, Ok((!v.is_empty()).then(|| v.into())))),
    ),
    Setting::new(
        "acl-pubsub-default",
        "resetchannels|allchannels",
        "Channels of a new user",
        |c| if c.access.reading.grants_channels { "allchannels" } else { "resetchannels" }.into(),
        Text(|c, v| put(&mut c.access.reading.grants_channels, grants_channels(v))),
    )
    .changes_everywhere(),
    Setting::new(
        "acllog-max-len",
        "COUNT",
        "Entries that ACL LOG keeps",
        |c| c.access.log_entries_max.to_string(),
        Text(|c, v| put(&mut c.access.log_entries_max, number(v, 0, i64::MAX))),
    )
    .changes_everywhere(),
    Setting::new(
        "auth-delay-max",
        "MILLISECONDS",
        "Longest delay of a login from an address whose logins fail; 0: none",
        |c| c.access.delay_ms_max.to_string(),
        Text(|c, v| put(&mut c.access.delay_ms_max, number(v, 0, 10_000))),
    )
    .changes_everywhere(),
];

static DISK: &[Setting] = &[
    Setting::new(
        "durability",
        "sync|interval|none",
        "When a write is acknowledged. `sync`: once it is on stable storage; `interval`: from \
         memory, and it is there within a second; `none`: there is no log, this is a cache",
        |c| c.durability.name().into(),
        Text(|c, v| put(&mut c.durability, word(v))),
    )
    .changes(If(|c, v| check_log_goes_on(c, word(v)?))),
    Setting::new(
        "appendfsync",
        "always|everysec|no",
        "Redis's words for `sync`, `interval` and `none`",
        |c| match c.durability {
            Durability::Sync => "always".into(),
            Durability::Interval => "everysec".into(),
            Durability::None => "no".into(),
        },
        Text(|c, v| {
            let durability = match v {
                "always" => Durability::Sync,
                "everysec" => Durability::Interval,
                "no" => Durability::None,
                _ => {
                    let names = "everysec, always, no";
                    return Err(format!("argument(s) must be one of the following: {names}"));
                }
            };
            check_log_goes_on(c, durability)?;
            c.durability = durability;
            Ok(())
        }),
    )
    .changes(Always)
    .second_name_of("durability")
    .passed_over("every write is on stable storage before its reply; --durability changes that"),
    Setting::shown("appendonly", "Whether there is a log", |c| {
        yes_no(c.durability != Durability::None)
    }),
    Setting::new(
        "log-segment-bytes",
        "BYTES",
        "Size of a file of the log; 0: as fits the volume, 128 MiB at most",
        |c| c.log_segment_bytes.to_string(),
        Text(|c, v| {
            (c.log_segment_bytes, c.fits_segments) = segment_bytes(memory(v, 0, 1 << 40)?)?;
            Ok(())
        }),
    )
    .usually("0"),
    Setting::new(
        "log-writes-in-flight",
        "COUNT",
        "Writes of the log under way at once on each core",
        |c| c.log_writes_in_flight.to_string(),
        Text(|c, v| {
            put(&mut c.log_writes_in_flight, number(v, 1, LOG_WRITES_IN_FLIGHT_MAX as i64))
        }),
    ),
    Setting::new(
        "checkpoint-log-bytes",
        "BYTES",
        "A shard has its next checkpoint once it has written so much, and more than the last \
         one's size",
        |c| c.checkpoint_log_bytes.to_string(),
        Text(|c, v| put(&mut c.checkpoint_log_bytes, memory(v, 1 << 16, 1 << 50))),
    )
    .changes(Always),
    Setting::new(
        "checkpoint-bytes-per-second",
        "BYTES",
        "Most work on checkpoints of each core; 0: no limit",
        |c| c.checkpoint_bytes_per_second.to_string(),
        Text(|c, v| put(&mut c.checkpoint_bytes_per_second, memory(v, 0, 1 << 40))),
    )
    .changes(Always),
];

static MEMORY: &[Setting] = &[
    Setting::new(
        "maxmemory",
        "BYTES",
        "What data and clients may take on all cores together; 0: any amount",
        |c| c.maxmemory_bytes.to_string(),
        Text(|c, v| put(&mut c.maxmemory_bytes, memory(v, 0, i64::MAX as u64))),
    )
    .changes_everywhere(),
    Setting::new(
        "maxmemory-clients",
        "BYTES",
        "Memory for all clients, also as a part of maxmemory (10%). Each core has an equal share, \
         and disconnects its largest clients above it; 0: any amount",
        |c| c.maxmemory_clients.text(),
        Text(|c, v| put(&mut c.maxmemory_clients, ClientMemory::parse(v).map_err(Into::into))),
    )
    .changes_everywhere(),
    Setting::new(
        "maxmemory-policy",
        "POLICY",
        "Which keys go when that is reached, as in Redis; `noeviction`: none, and writes are \
         refused",
        |c| c.eviction.policy.name().into(),
        Text(|c, v| put(&mut c.eviction.policy, policy(v))),
    )
    .changes_everywhere(),
    Setting::new(
        "maxmemory-samples",
        "COUNT",
        "Keys that are compared to find the one to evict",
        |c| c.eviction.samples.to_string(),
        Text(|c, v| put(&mut c.eviction.samples, number(v, 1, SAMPLES_MAX))),
    )
    .changes_everywhere(),
    Setting::new(
        "lfu-log-factor",
        "FACTOR",
        "How slowly a key's count of uses grows",
        |c| c.eviction.lfu_log_factor.to_string(),
        Text(|c, v| put(&mut c.eviction.lfu_log_factor, number(v, 0, i32::MAX.into()))),
    )
    .changes_everywhere(),
    Setting::new(
        "lfu-decay-time",
        "MINUTES",
        "After so long without use that count falls by one; 0: never",
        |c| c.eviction.lfu_decay_minutes.to_string(),
        Text(|c, v| put(&mut c.eviction.lfu_decay_minutes, number(v, 0, i32::MAX.into()))),
    )
    .changes_everywhere(),
];

static TIMES: &[Setting] = &[
    Setting::new(
        "slowlog-log-slower-than",
        "MICROSECONDS",
        "A command that takes as long is in SLOWLOG; 0: every command, -1: none",
        |c| c.slowlog_slower_than_us.to_string(),
        Text(|c, v| put(&mut c.slowlog_slower_than_us, number(v, -1, i64::MAX))),
    )
    .changes_everywhere(),
    stale_data("replica-serve-stale-data"),
    stale_data("slave-serve-stale-data").second_name_of("replica-serve-stale-data"),
    Setting::new(
        "busy-blocks-node",
        "yes|no",
        "Past `busy-reply-threshold` all commands get BUSY, PING too, as in Redis",
        |c| yes_no(c.busy_blocks_node),
        Text(|c, v| put(&mut c.busy_blocks_node, switch(v))),
    )
    .changes_everywhere(),
    busy_threshold("busy-reply-threshold"),
    busy_threshold("lua-time-limit").second_name_of("busy-reply-threshold"),
    Setting::new(
        "script-stall-limit",
        "MILLISECONDS",
        "A script that cannot pause for so long is undone",
        |c| c.script_stall_limit_ms.to_string(),
        Text(|c, v| put(&mut c.script_stall_limit_ms, number(v, 1, i64::MAX))),
    )
    .changes_everywhere(),
    Setting::new(
        "large-command-elements",
        "COUNT",
        "A command on so many elements runs beside its core, and holds only its shards; 0: never",
        |c| c.large.command_elements.to_string(),
        Text(|c, v| put(&mut c.large.command_elements, number(v, 0, i64::MAX))),
    )
    .changes_everywhere(),
    Setting::new(
        "slowlog-max-len",
        "COUNT",
        "Commands that SLOWLOG keeps",
        |c| c.slowlog_entries_max.to_string(),
        Text(|c, v| put(&mut c.slowlog_entries_max, number(v, 0, i64::MAX))),
    )
    .changes_everywhere(),
    Setting::new(
        "notify-keyspace-events",
        "LETTERS",
        "Classes of keyspace notifications, such as Ex or KEA",
        |c| c.notified.to_string(),
        Text(|c, v| put(&mut c.notified, classes(v))),
    )
    .changes_everywhere(),
    Setting::new(
        "tracking-table-max-keys",
        "COUNT",
        "Keys that are tracked for client-side caches; 0: any number",
        |c| c.tracked_keys_max.to_string(),
        Text(|c, v| put(&mut c.tracked_keys_max, number(v, 0, i64::MAX))),
    )
    .changes_everywhere(),
    Setting::new(
        "latency-monitor-threshold",
        "MILLISECONDS",
        "What takes as long is in LATENCY; 0: nothing",
        |c| c.latency_threshold_ms.to_string(),
        Text(|c, v| put(&mut c.latency_threshold_ms, number(v, 0, i64::MAX))),
    )
    .changes_everywhere(),
    Setting::new(
        "latency-tracking",
        "yes|no",
        "Every command's time counts for LATENCY HISTOGRAM and INFO latencystats",
        |c| yes_no(c.latency_tracking),
        Text(|c, v| put(&mut c.latency_tracking, switch(v))),
    )
    .changes_everywhere(),
    Setting::new(
        "latency-tracking-info-percentiles",
        "PERCENT…",
        "The percentiles that INFO latencystats shows",
        |c| c.latency_percentiles.iter().map(f64::to_string).collect::<Vec<_>>().join(" "),
        Text(|c, v| put(&mut c.latency_percentiles, percentiles(v))),
    )
    .changes_everywhere(),
];

/// A bound of packed values, and the name that Redis had for it before 7.0, if it had one.
macro_rules! packed {
    ($name:literal, $field:ident, $help:literal) => {
        Setting::new(
            $name,
            "COUNT",
            $help,
            |c| c.encoding.$field.to_string(),
            Text(|c, v| put(&mut c.encoding.$field, number(v, 0, i64::MAX))),
        )
        .changes_everywhere()
    };
    ($name:literal, $field:ident, of $newer:literal) => {
        packed!($name, $field, "Its older name").second_name_of($newer)
    };
}

macro_rules! packed_lists {
    ($name:literal) => {
        Setting::new(
            $name,
            "SIZE",
            "Largest node of a list: a count, or -1 to -5 for 4 to 64 KB",
            |c| c.encoding.list_max_listpack_size.to_string(),
            Text(|c, v| {
                let size = number(v, i32::MIN.into(), i32::MAX.into());
                put(&mut c.encoding.list_max_listpack_size, size)
            }),
        )
        .changes_everywhere()
    };
}

static PACKED: &[Setting] = &[
    packed!("hash-max-listpack-entries", hash_max_listpack_entries, "Most fields of a packed hash"),
    packed!("hash-max-ziplist-entries", hash_max_listpack_entries, of "hash-max-listpack-entries"),
    packed!("hash-max-listpack-value", hash_max_listpack_value, "Longest value in one, in bytes"),
    packed!("hash-max-ziplist-value", hash_max_listpack_value, of "hash-max-listpack-value"),
    packed!("hll-sparse-max-bytes", hll_sparse_max_bytes, "Longest sparse HyperLogLog, in bytes"),
    packed_lists!("list-max-listpack-size"),
    packed_lists!("list-max-ziplist-size").second_name_of("list-max-listpack-size"),
    packed!("list-compress-depth", list_compress_depth, "Uncompressed nodes at each end; 0: all"),
    packed!("set-max-intset-entries", set_max_intset_entries, "Most members of a set of numbers"),
    packed!("set-max-listpack-entries", set_max_listpack_entries, "Most members of a packed set"),
    packed!("set-max-listpack-value", set_max_listpack_value, "Longest one in it, in bytes"),
    packed!("zset-max-listpack-entries", zset_max_listpack_entries, "Most of a packed sorted set"),
    packed!("zset-max-ziplist-entries", zset_max_listpack_entries, of "zset-max-listpack-entries"),
    packed!("zset-max-listpack-value", zset_max_listpack_value, "Longest one in it, in bytes"),
    packed!("zset-max-ziplist-value", zset_max_listpack_value, of "zset-max-listpack-value"),
    packed!("stream-node-max-entries", stream_node_max_entries, "Most entries in a stream's node"),
    packed!("stream-node-max-bytes", stream_node_max_bytes, "Largest such node; 0 for 64 KiB"),
];

fn policy(value: &str) -> Result<Policy, SetError> {
    Policy::parse(value).ok_or_else(|| {
        let names = Policy::ALL.map(|(name, _)| name).join(", ");
        format!("argument(s) must be one of the following: {names}")
    })
}

/// A log that was never written cannot be made up for, and one that stops would look complete.
fn check_log_goes_on(config: &Config, durability: Durability) -> Result<(), SetError> {
    if (config.durability == Durability::None) != (durability == Durability::None) {
        return Err("a log can be neither begun nor given up while the server runs; restart with \
                    --durability"
            .into());
    }
    match config.is_member() && durability != Durability::Sync {
        true => {
            Err("a node of a cluster acknowledges what is on stable storage only, for now".into())
        }
        false => Ok(()),
    }
}

const fn busy_threshold(name: &'static str) -> Setting {
    Setting::new(
        name,
        "MILLISECONDS",
        "Once a script has held shards for so long, commands on them get BUSY; 0: never",
        |c| c.busy_reply_threshold_ms.to_string(),
        Text(|c, v| put(&mut c.busy_reply_threshold_ms, number(v, 0, i64::MAX))),
    )
    .changes_everywhere()
}

const fn stale_data(name: &'static str) -> Setting {
    Setting::new(
        name,
        "yes|no",
        "A follower without a leader answers reads, by the users that it knows",
        |c| yes_no(c.serves_stale_data),
        Text(|c, v| put(&mut c.serves_stale_data, switch(v))),
    )
    .changes_everywhere()
}
