//! The settings table, by topic, in the order in which startup applies it.

use std::ffi::OsStr;
use std::path::PathBuf;

use engine::limits::{DATABASES_MIN, STRING_BYTES_CEILING};
use engine::settings::{IdempotenceBounds, Policy};

use super::Change::{Always, If};
use super::Set::{Bytes, Text};
use super::cluster_rows::{CLUSTERS, DISCOVERY};
use super::log_rows::{COMMAND_LOGS, LOG};
use super::tls_rows::TLS;
use super::values::{
    addresses, classes, database_count, grants_channels, memory, number, percentiles, put,
    segment_bytes, switch, word, yes_no,
};
use super::{Config, Durability, SetError, Setting};
use crate::config::cpu_list::{format_cpu_list, parse_cpu_list};
use crate::config::disabled_commands::DisabledCommands;
use crate::config::output_limits::ClientMemory;
use crate::config::unix_socket::parse_mode;
use crate::limits::{CORES_MAX, KEEPALIVE_S_MAX, LOG_WRITES_IN_FLIGHT_MAX};

/// Redis allows more samples, but one eviction would then stall the event loop.
const SAMPLES_MAX: i64 = 1024;

pub(crate) static TOPICS: &[(&str, &[Setting])] = &[
    ("The server", SERVER),
    ("Cores", CORES),
    ("Clients", CLIENTS),
    ("TLS", TLS),
    ("Users", ACCESS),
    ("Tokens and audit log", TOKENS),
    ("Durability and disk", DISK),
    ("Encryption at rest", super::encryption_rows::ENCRYPTION),
    ("Memory", MEMORY),
    ("Tiering", super::tiering_rows::TIERING),
    ("Defragmentation", super::defrag_rows::DEFRAG),
    ("Clusters", CLUSTERS),
    ("Cluster and Sentinel clients", DISCOVERY),
    ("Version and role", IDENTITY),
    ("Latency and monitoring", MONITORING),
    ("The server's log", LOG),
    ("Command logs", COMMAND_LOGS),
    ("Packed forms of values", PACKED),
    ("Idempotent ids of streams", IDEMPOTENCE),
    ("Archive", super::archive_rows::ARCHIVE),
];

static SERVER: &[Setting] = &[
    Setting::new(
        "port",
        "PORT",
        "Client port; 0: any free port, or disabled if `tls-port` or `unixsocket` is set",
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
        "unixsocket",
        "PATH",
        "Unix socket for clients",
        |c| c.unix_socket.path.clone(),
        Text(|c, v| put(&mut c.unix_socket.path, Ok(v.into()))),
    ),
    Setting::new(
        "unixsocketperm",
        "OCTAL",
        "Mode of that socket, such as 770; 0: by the umask",
        |c| format!("{:o}", c.unix_socket.mode),
        Text(|c, v| put(&mut c.unix_socket.mode, parse_mode(v))),
    ),
    Setting::new(
        "metrics-port",
        "PORT",
        "Port of `/metrics`, `/healthz`, `/readyz` and `/syncedz`, without TLS or login; 0: none",
        |c| c.metrics.port.to_string(),
        Text(|c, v| put(&mut c.metrics.port, number(v, 0, u16::MAX.into()))),
    ),
    Setting::new(
        "metrics-bind",
        "ADDRESS…",
        "Listen addresses of the metrics port; none: same as `bind`",
        |c| c.metrics.bind.iter().flatten().map(ToString::to_string).collect::<Vec<_>>().join(" "),
        Text(|c, v| put(&mut c.metrics.bind, (!v.is_empty()).then(|| addresses(v)).transpose())),
    ),
    Setting::new(
        "metrics-by-user",
        "yes|no",
        "Let the metrics port show the load of each user, and so the names of the users",
        |c| yes_no(c.metrics.shows_users),
        Text(|c, v| put(&mut c.metrics.shows_users, switch(v))),
    )
    .changes(Always),
    Setting::new(
        "dir",
        "DIRECTORY",
        "Data directory",
        |c| c.dir.display().to_string(),
        Bytes(|c, v| {
            c.dir = v.into();
            Ok(())
        }),
    ),
    Setting::new(
        "databases",
        "COUNT",
        "Number of databases, up to 65536. It can only be raised",
        |c| c.databases.to_string(),
        Text(|c, v| put(&mut c.databases, database_count(v).map(|count| count.max(DATABASES_MIN)))),
    )
    .changes(If(|c, v| match database_count(v)? < c.database_count {
        true => {
            Err(format!("there are {} databases, and that cannot be lowered", c.database_count))
        }
        false => Ok(()),
    }))
    .cluster_wide(),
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
    .env("QUORING_REQUIREPASS"),
    Setting::new(
        "protected-mode",
        "yes|no",
        "Refuse remote clients unless a password is set",
        |c| yes_no(c.protected_mode),
        Text(|c, v| put(&mut c.protected_mode, switch(v))),
    ),
    Setting::new(
        crate::proxy::SETTING,
        "NETWORK…",
        "Addresses or networks of load balancers, whose connections must begin with a PROXY header",
        |c| c.proxy_networks.to_string(),
        Text(|c, v| put(&mut c.proxy_networks, crate::proxy::ProxyNetworks::parse(v))),
    )
    .changes(Always),
    Setting::new(
        "enable-debug-command",
        "no|yes|local",
        "Who may use DEBUG; `local`: clients on this machine",
        |c| c.enable_debug.name().into(),
        Text(|c, v| put(&mut c.enable_debug, word(v))),
    ),
    Setting::new(
        "disabled-commands",
        "COMMAND…",
        "Commands that are unknown to all users",
        |c| c.disabled_commands.describe(),
        Text(|c, v| {
            let mut commands = DisabledCommands::default();
            commands.add(v).map(|()| c.disabled_commands = commands)
        }),
    )
    .cluster_wide(),
    Setting::new(
        "maxclients",
        "COUNT",
        "Maximum number of connected clients",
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
        "Idle time after which a client is disconnected; 0: never",
        |c| c.timeout_s.to_string(),
        Text(|c, v| put(&mut c.timeout_s, number(v, 0, i32::MAX.into()))),
    )
    .changes_everywhere(),
    Setting::new(
        "drain-wait-ms",
        "MS",
        "Time that a load balancer needs to notice that `/readyz` fails, before clients are closed",
        |c| c.drain_wait_ms.to_string(),
        Text(|c, v| put(&mut c.drain_wait_ms, number(v, 0, 300_000))),
    )
    .changes_everywhere(),
    Setting::new(
        "tcp-keepalive",
        "SECONDS",
        "Interval between TCP keepalive probes; 0: none",
        |c| c.tcp_keepalive_s.to_string(),
        Text(|c, v| put(&mut c.tcp_keepalive_s, number(v, 0, KEEPALIVE_S_MAX.into()))),
    )
    .changes_everywhere(),
    Setting::new(
        "client-output-buffer-limit",
        "CLASS HARD SOFT SECONDS…",
        "Disconnect a client of the class (`normal`, `replica`, `pubsub`) whose output buffer \
         exceeds HARD, or SOFT for SECONDS; 0: no limit",
        |c| c.output_limits.to_string(),
        Text(|c, v| c.output_limits.set(v)),
    )
    .changes_everywhere(),
    Setting::new(
        "client-query-buffer-limit",
        "BYTES",
        "Disconnect a client whose unprocessed input exceeds this size",
        |c| c.query_buffer_bytes_max.to_string(),
        Text(|c, v| put(&mut c.query_buffer_bytes_max, memory(v, 1 << 20, i64::MAX as u64))),
    )
    .changes_everywhere(),
    Setting::new(
        "proto-max-bulk-len",
        "BYTES",
        "Longest argument of a command, and longest string",
        |c| c.proto_max_bulk_len.to_string(),
        Text(|c, v| {
            // The ceiling is one byte below 1 GiB, which Redis's files name.
            let bytes = memory(v, 1 << 20, STRING_BYTES_CEILING as u64 + 1);
            put(&mut c.proto_max_bulk_len, bytes.map(|it: usize| it.min(STRING_BYTES_CEILING)))
        }),
    )
    .changes_everywhere(),
    Setting::new(
        "search-default-dialect",
        "NUMBER",
        "Dialect of a search query without `DIALECT`",
        |c| c.search.dialect.to_string(),
        Text(|c, v| put(&mut c.search.dialect, number(v, 1, 4))),
    )
    .changes_everywhere(),
    Setting::new(
        "search-timeout",
        "MS",
        "Time limit of a search query without `TIMEOUT`; 0: none",
        |c| c.search.timeout_ms.to_string(),
        Text(|c, v| {
            let ms = number(v, 0, i64::MAX).map(|ms: u64| ms.try_into().unwrap_or(u32::MAX));
            put(&mut c.search.timeout_ms, ms)
        }),
    )
    .changes_everywhere(),
    Setting::new(
        "search-max-search-results",
        "COUNT",
        "Highest offset and count of `LIMIT` in a search, at most the default; -1: the default",
        |c| c.search.results_max.to_string(),
        Text(|c, v| {
            let most = engine::search::Defaults::default().results_max;
            let count = number(v, -1, i64::MAX).map(|count: i64| count.try_into().unwrap_or(most));
            put(&mut c.search.results_max, count.map(|count| count.min(most)))
        }),
    )
    .changes_everywhere(),
    Setting::new(
        "search-cursor-max-idle",
        "MS",
        "Longest idle time of a search cursor",
        |c| c.search.cursor_idle_ms_max.to_string(),
        Text(|c, v| {
            let ms = number(v, 1, i64::MAX).map(|ms: u64| ms.try_into().unwrap_or(u32::MAX));
            put(&mut c.search.cursor_idle_ms_max, ms)
        }),
    )
    .changes_everywhere(),
];

static ACCESS: &[Setting] = &[
    Setting::new(
        "aclfile",
        "FILE",
        "Initial ACL users; the file of ACL LOAD and ACL SAVE",
        |c| c.access.file.as_ref().map(|path| path.display().to_string()).unwrap_or_default(),
        Bytes(|c, v| put(&mut c.access.file, Ok((!v.is_empty()).then(|| v.into())))),
    ),
    Setting::new(
        "acl-pubsub-default",
        "resetchannels|allchannels",
        "Default channel permissions of a new user",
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
    .changes(If(|c, v| check_durability_change(c, word(v)?))),
    Setting::new(
        "ordered-writes",
        "yes|no",
        "A connection's commands keep their order, also through a crash; `no`: only in a shard",
        |c| yes_no(c.orders_writes),
        Text(|c, v| put(&mut c.orders_writes, switch(v))),
    )
    .changes_everywhere(),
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
            check_durability_change(c, durability)?;
            c.durability = durability;
            Ok(())
        }),
    )
    .changes(Always)
    .alias_of("durability")
    .ignored_at_start(
        "every write is on stable storage before its reply; --durability changes that",
    ),
    Setting::read_only("appendonly", "Whether there is a log", |c| {
        yes_no(c.durability != Durability::None)
    }),
    Setting::new(
        "log-segment-bytes",
        "BYTES",
        "Size of a log segment; 0: sized for the volume, up to 128 MiB",
        |c| c.log_segment_bytes.to_string(),
        Text(|c, v| {
            (c.log_segment_bytes, c.fits_segments) = segment_bytes(memory(v, 0, 1 << 40)?)?;
            Ok(())
        }),
    )
    .default_is("0"),
    Setting::new(
        "log-writes-in-flight",
        "COUNT",
        "Maximum concurrent log writes per core",
        |c| c.log_writes_in_flight.to_string(),
        Text(|c, v| {
            put(&mut c.log_writes_in_flight, number(v, 1, LOG_WRITES_IN_FLIGHT_MAX as i64))
        }),
    ),
    Setting::new(
        "checkpoint-log-bytes",
        "BYTES",
        "Log bytes per shard that trigger a checkpoint; at least the last checkpoint's size",
        |c| c.checkpoint_log_bytes.to_string(),
        Text(|c, v| put(&mut c.checkpoint_log_bytes, memory(v, 1 << 16, 1 << 50))),
    )
    .changes(Always),
    Setting::new(
        "checkpoint-bytes-per-second",
        "BYTES",
        "Checkpoint rate limit per core; 0: no limit",
        |c| c.checkpoint_bytes_per_second.to_string(),
        Text(|c, v| put(&mut c.checkpoint_bytes_per_second, memory(v, 0, 1 << 40))),
    )
    .changes(Always),
];

static MEMORY: &[Setting] = &[
    Setting::new(
        "maxmemory",
        "BYTES",
        "Memory limit for data and clients across all cores; 0: no limit",
        |c| c.maxmemory_bytes.to_string(),
        Text(|c, v| put(&mut c.maxmemory_bytes, memory(v, 0, i64::MAX as u64))),
    )
    .changes_everywhere(),
    Setting::new(
        "maxmemory-clients",
        "BYTES",
        "Memory for all clients, also as a part of maxmemory (10%). Each core has a share, and \
         disconnects its largest clients above it; 0: any amount",
        |c| c.maxmemory_clients.text(),
        Text(|c, v| put(&mut c.maxmemory_clients, ClientMemory::parse(v).map_err(Into::into))),
    )
    .changes_everywhere(),
    Setting::new(
        "maxmemory-policy",
        "POLICY",
        "Eviction policy at `maxmemory`, as in Redis; `noeviction`: refuse writes",
        |c| c.eviction.policy.name().into(),
        Text(|c, v| put(&mut c.eviction.policy, policy(v))),
    )
    .changes_everywhere(),
    Setting::new(
        "maxmemory-samples",
        "COUNT",
        "Keys sampled per eviction",
        |c| c.eviction.samples.to_string(),
        Text(|c, v| put(&mut c.eviction.samples, number(v, 1, SAMPLES_MAX))),
    )
    .changes_everywhere(),
    Setting::new(
        "lfu-log-factor",
        "FACTOR",
        "Logarithmic factor of the LFU counter",
        |c| c.eviction.lfu_log_factor.to_string(),
        Text(|c, v| put(&mut c.eviction.lfu_log_factor, number(v, 0, i32::MAX.into()))),
    )
    .changes_everywhere(),
    Setting::new(
        "lfu-decay-time",
        "MINUTES",
        "Idle time after which the LFU counter is decremented; 0: never",
        |c| c.eviction.lfu_decay_minutes.to_string(),
        Text(|c, v| put(&mut c.eviction.lfu_decay_minutes, number(v, 0, i32::MAX.into()))),
    )
    .changes_everywhere(),
];

static MONITORING: &[Setting] = &[
    stale_data("replica-serve-stale-data"),
    stale_data("slave-serve-stale-data").alias_of("replica-serve-stale-data"),
    Setting::new(
        "busy-blocks-node",
        "yes|no",
        "Past `busy-reply-threshold` all commands get BUSY, PING too, as in Redis",
        |c| yes_no(c.busy_blocks_node),
        Text(|c, v| put(&mut c.busy_blocks_node, switch(v))),
    )
    .changes_everywhere(),
    busy_threshold("busy-reply-threshold"),
    busy_threshold("lua-time-limit").alias_of("busy-reply-threshold"),
    Setting::new(
        "script-stall-limit",
        "MILLISECONDS",
        "Time limit for a library's top-level code, and for converting a script's nested result",
        |c| c.script_stall_limit_ms.to_string(),
        Text(|c, v| put(&mut c.script_stall_limit_ms, number(v, 1, i64::MAX))),
    )
    .changes_everywhere(),
    Setting::new(
        "large-command-elements",
        "COUNT",
        "Element count from which a command runs in the background, blocking only its shards; 0: \
         never",
        |c| c.large.command_elements.to_string(),
        Text(|c, v| put(&mut c.large.command_elements, number(v, 0, i64::MAX))),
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
        "event-stream-classes",
        "LETTERS",
        "Classes of keyspace events that are appended to streams, such as x or A; \
         with S, events name their fields and members",
        |c| c.event_streams.classes.to_string(),
        Text(|c, v| put(&mut c.event_streams.classes, super::values::streamed_classes(v))),
    )
    .changes_everywhere(),
    Setting::new(
        "event-stream-max-length",
        "COUNT",
        "Entries that each stream of keyspace events keeps",
        |c| c.event_streams.len_max.to_string(),
        Text(|c, v| put(&mut c.event_streams.len_max, number(v, 1, i64::MAX))),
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
        "Minimum duration of an event in LATENCY; 0: disabled",
        |c| c.latency_threshold_ms.to_string(),
        Text(|c, v| put(&mut c.latency_threshold_ms, number(v, 0, i64::MAX))),
    )
    .changes_everywhere(),
    Setting::new(
        "latency-tracking",
        "yes|no",
        "Record command latency for LATENCY HISTOGRAM and INFO latencystats",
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

/// Defines a compact encoding limit, or its alias from before Redis 7.0.
macro_rules! packed {
    ($name:literal, $field:ident, $help:literal) => {
        packed!($name, $field, $help, "COUNT", |v| number(v, 0, i64::MAX))
    };
    ($name:literal, $field:ident, bytes $help:literal) => {
        packed!($name, $field, $help, "BYTES", |v| memory(v, 0, i64::MAX as u64))
    };
    ($name:literal, $field:ident, of $newer:literal) => {
        packed!($name, $field, "Its older name").alias_of($newer)
    };
    ($name:literal, $field:ident, bytes of $newer:literal) => {
        packed!($name, $field, bytes "Its older name").alias_of($newer)
    };
    ($name:literal, $field:ident, $help:literal, $form:literal, $parse:expr) => {
        Setting::new(
            $name,
            $form,
            $help,
            |c| c.encoding.$field.to_string(),
            Text(|c, v| put(&mut c.encoding.$field, $parse(v))),
        )
        .changes_everywhere()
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
    packed!(
        "hash-max-listpack-entries",
        hash_max_listpack_entries,
        "Maximum fields of a packed hash"
    ),
    packed!("hash-max-ziplist-entries", hash_max_listpack_entries, of "hash-max-listpack-entries"),
    packed!(
        "hash-max-listpack-value",
        hash_max_listpack_value,
        bytes "Longest value in a listpack hash, in bytes"
    ),
    packed!("hash-max-ziplist-value", hash_max_listpack_value, bytes of "hash-max-listpack-value"),
    packed!("hll-sparse-max-bytes", hll_sparse_max_bytes, bytes "Longest sparse HyperLogLog"),
    packed_lists!("list-max-listpack-size"),
    packed_lists!("list-max-ziplist-size").alias_of("list-max-listpack-size"),
    packed!("list-compress-depth", list_compress_depth, "Uncompressed nodes at each end; 0: all"),
    packed!("set-max-intset-entries", set_max_intset_entries, "Maximum members of an integer set"),
    packed!(
        "set-max-listpack-entries",
        set_max_listpack_entries,
        "Maximum members of a packed set"
    ),
    packed!(
        "set-max-listpack-value",
        set_max_listpack_value,
        "Longest member of a packed set, in bytes"
    ),
    packed!(
        "zset-max-listpack-entries",
        zset_max_listpack_entries,
        "Maximum members of a packed sorted set"
    ),
    packed!("zset-max-ziplist-entries", zset_max_listpack_entries, of "zset-max-listpack-entries"),
    packed!(
        "zset-max-listpack-value",
        zset_max_listpack_value,
        bytes "Longest member of a packed sorted set, in bytes"
    ),
    packed!("zset-max-ziplist-value", zset_max_listpack_value, bytes of "zset-max-listpack-value"),
    packed!(
        "stream-node-max-entries",
        stream_node_max_entries,
        "Maximum entries in a stream's node"
    ),
    packed!(
        "stream-node-max-bytes",
        stream_node_max_bytes,
        bytes "Maximum size of a stream node; 0: 64 KiB"
    ),
];

static IDEMPOTENCE: &[Setting] = &[
    Setting::new(
        "stream-idmp-duration",
        "SECONDS",
        "Time for which a stream keeps an idempotent id, unless XCFGSET says otherwise",
        |c| c.idempotence.duration_s.to_string(),
        Text(|c, v| {
            let max = IdempotenceBounds::MAX.duration_s as i64;
            put(&mut c.idempotence.duration_s, number(v, 1, max))
        }),
    )
    .changes_everywhere(),
    Setting::new(
        "stream-idmp-maxsize",
        "COUNT",
        "Idempotent ids that a stream keeps for each producer, unless XCFGSET says otherwise",
        |c| c.idempotence.len_max.to_string(),
        Text(|c, v| {
            let max = IdempotenceBounds::MAX.len_max as i64;
            put(&mut c.idempotence.len_max, number(v, 1, max))
        }),
    )
    .changes_everywhere(),
];

fn policy(value: &str) -> Result<Policy, SetError> {
    Policy::parse(value).ok_or_else(|| {
        let names = Policy::ALL.map(|(name, _)| name).join(", ");
        format!("argument(s) must be one of the following: {names}")
    })
}

/// A log enabled at runtime would lack earlier writes, and a disabled one would look complete.
fn check_durability_change(config: &Config, durability: Durability) -> Result<(), SetError> {
    if (config.durability == Durability::None) != (durability == Durability::None) {
        return Err("the log cannot be enabled or disabled while the server runs; restart with \
                    --durability"
            .into());
    }
    match config.is_member() && durability != Durability::Sync {
        true => Err("a cluster node supports durability sync only".into()),
        false => Ok(()),
    }
}

const fn busy_threshold(name: &'static str) -> Setting {
    Setting::new(
        name,
        "MILLISECONDS",
        "Once a script has held shards for this long, commands on them get BUSY; 0: never",
        |c| c.busy_reply_threshold_ms.to_string(),
        Text(|c, v| put(&mut c.busy_reply_threshold_ms, number(v, 0, i64::MAX))),
    )
    .changes_everywhere()
}

const fn stale_data(name: &'static str) -> Setting {
    Setting::new(
        name,
        "auto|yes|no",
        "A follower without a leader serves reads, using its last known ACL users; `auto`: for 5 s",
        |c| format!("{:?}", c.stale_reads).to_lowercase(),
        Text(|c, v| put(&mut c.stale_reads, word(v))),
    )
    .changes_everywhere()
}

pub(super) static CORES: &[Setting] = &[
    Setting::new(
        "cores",
        "COUNT",
        "Fixed number of cores, which are the threads that own shards",
        |c| c.cores.to_string(),
        Text(|c, v| put(&mut c.cores, number(v, 1, CORES_MAX as i64))),
    )
    .default_is("as many as the load needs, up to `cores-max`"),
    Setting::new(
        "cores-max",
        "COUNT",
        "Most cores that the load may activate; `cores` and `cpus` take precedence",
        |c| c.cores.to_string(),
        Text(|c, v| put(&mut c.cores_max, number(v, 1, CORES_MAX as i64))),
    )
    .default_is("one per CPU; fewer on large hosts and in limited containers"),
    Setting::new(
        "cpus",
        "LIST",
        "CPUs to pin the cores to, such as `2-15,18-31`; background work uses the others",
        |c| format_cpu_list(&c.cpus),
        Text(|c, v| put(&mut c.cpus, parse_cpu_list(v))),
    )
    .default_is("chosen by the server"),
    Setting::new(
        "shards",
        "COUNT",
        "Number of shards, ideally one per core; raising it splits a standalone server's shards",
        |c| c.shards.map_or(String::new(), |shards| shards.to_string()),
        Text(|c, v| put(&mut c.shards, number(v, 1, crate::limits::SHARDS_MAX).map(Some))),
    )
    .default_is("`cores`, or else `cores-max`"),
    Setting::new(
        "client-move-threshold",
        "COUNT",
        "Commands for one other core after which a connection moves to that core; 0: never",
        |c| c.client_move_threshold.to_string(),
        Text(|c, v| put(&mut c.client_move_threshold, number(v, 0, u32::MAX.into()))),
    )
    .changes_everywhere(),
    Setting::new(
        "io",
        "uring|epoll",
        "I/O backend for sockets and files",
        |c| c.io.unwrap_or_default().flag().into(),
        Text(|c, v| put(&mut c.io, word(v).map(Some))),
    )
    .default_is("uring, or epoll where io_uring is forbidden")
    .env("QUORING_IO"),
    Setting::new(
        "polling",
        "yes|no",
        "Poll briefly for an event that is expected soon; lowers latency and costs CPU",
        |c| yes_no(c.polls),
        Text(|c, v| put(&mut c.polls, switch(v))),
    )
    .changes(Always),
    Setting::new(
        "poll-us",
        "MICROSECONDS",
        "Time that a core always polls before it sleeps, whatever `polling` says",
        |c| c.poll_us.to_string(),
        Text(|c, v| put(&mut c.poll_us, number(v, 0, u32::MAX.into()))),
    ),
    Setting::new(
        "disable-thp",
        "yes|no",
        "Disable transparent huge pages, whose page faults stall a core",
        |c| yes_no(c.disable_thp),
        Text(|c, v| put(&mut c.disable_thp, switch(v))),
    ),
];

pub(super) static TOKENS: &[Setting] = &[
    Setting::new(
        "token-issuers-file",
        "FILE",
        "Issuers of JWTs, and access keys of IAM tokens; read again when it changes",
        |c| text_of(&c.access.issuers_file),
        Bytes(|c, v| put(&mut c.access.issuers_file, path_of(v))),
    ),
    Setting::new(
        "audit-log",
        "FILE",
        "File that records logins, denials, and changes of users, settings and members, as JSON \
         lines",
        |c| text_of(&c.access.audit.file),
        Bytes(|c, v| put(&mut c.access.audit.file, path_of(v))),
    ),
    Setting::new(
        "audit-log-bytes",
        "BYTES",
        "The size at which the audit log is rotated",
        |c| c.access.audit.file_bytes_max.to_string(),
        Text(|c, v| put(&mut c.access.audit.file_bytes_max, memory(v, 1 << 16, 1 << 50))),
    ),
    Setting::new(
        "audit-log-files",
        "COUNT",
        "Rotated files of the audit log that are kept",
        |c| c.access.audit.files_kept.to_string(),
        Text(|c, v| put(&mut c.access.audit.files_kept, number(v, 1, 1000))),
    ),
];

fn text_of(path: &Option<PathBuf>) -> String {
    path.as_ref().map(|path| path.display().to_string()).unwrap_or_default()
}

fn path_of(value: &OsStr) -> Result<Option<PathBuf>, SetError> {
    Ok((!value.is_empty()).then(|| value.into()))
}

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

fn version(text: &str) -> Result<[u8; 3], SetError> {
    let parts: Option<Vec<u8>> = text.split('.').map(|part| part.parse().ok()).collect();
    let version = parts.and_then(|parts| parts.try_into().ok());
    version
        .filter(|[major, ..]: &[u8; 3]| *major > 0)
        .ok_or_else(|| "argument must be a version such as 8.2.0".into())
}
