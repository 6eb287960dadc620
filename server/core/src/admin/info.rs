//! INFO: the server in Redis's sections and field names, and our own fields beside them.
//! The metrics port shows every number of this text; `metrics::prometheus` has their names.

use std::path::Path;
use std::sync::atomic::Ordering::Relaxed;

use base::machine::accounts::Count;
use engine::args::Args;

use super::replication::info_replication;
use super::save::info_checkpoints;
use crate::connection::Connection;
use crate::connection::presented_role::PresentedRole;
use crate::connection::subscriptions::Kind;
use crate::context::Context;
use crate::fan_outs::{FanOuts, ReplyKind};
use crate::mesh::routing::fan_out::CoreRequest;
use crate::metrics::calls::info_commandstats;
use crate::metrics::counters::Counter;
use crate::metrics::histogram::info_latencystats;
use crate::metrics::memory_stats::MemoryStats;
use crate::metrics::rates::PerSecond;
use crate::metrics::snapshot::Snapshot;
use crate::pubsub::Pubsub;
use crate::pubsub::directory::Directory;
use crate::replica::Replication;
use crate::store::Store;

/// In the order in which they are shown.
const SECTIONS: &[&str] = &[
    "server",
    "tls",
    "clients",
    "memory",
    "persistence",
    "tiering",
    "archive",
    "standby",
    "stats",
    "turns",
    "stages",
    "replication",
    "cpu",
    "hotkeys",
    "modules",
    "search",
    "commandstats",
    "userstats",
    "errorstats",
    "latencystats",
    "cluster",
    "keyspace",
    "keysizes",
];

/// Sections shown only when requested by name, or with `all` or `everything`.
const NON_DEFAULT_SECTIONS: &[&str] =
    &["search", "stages", "commandstats", "userstats", "latencystats", "keysizes"];

/// The clock of Redis's LRU has seconds in 24 bits.
const LRU_CLOCK_MAX: i64 = (1 << 24) - 1;

/// Constant fields that monitoring tools expect. `docs/reference/metrics.md` gives the reasons.
const PLACEHOLDER_STATS: &str = "\
    dump_payload_sanitizations:0\r\n\
    io_threaded_reads_processed:0\r\nio_threaded_writes_processed:0\r\n\
    reply_buffer_shrinks:0\r\nreply_buffer_expands:0\r\n\
    expired_stale_perc:0.00\r\n\
    slave_expires_tracked_keys:0\r\nunexpected_error_replies:0\r\n";

pub(crate) fn info(
    context: &Context,
    replication: &Replication,
    fan_outs: &mut FanOuts,
    connection: &Connection,
    args: Args<'_>,
) {
    let is_at_core_port = connection.is_at_core_port();
    let role = match replication.appears_as_replica(context, connection) {
        true => PresentedRole::Replica,
        false => PresentedRole::of(&context.config.discovery, &connection.library_name, args),
    };
    let sections = requested_sections(args);
    let request = match sections.iter().any(|section| section == "keysizes") {
        true => CoreRequest::SnapshotWithSizes {
            waits: (1..args.len()).any(|at| args.is(at, "keysizes")),
        },
        false => CoreRequest::Snapshot,
    };
    fan_outs.ask(request, ReplyKind::Info { sections, is_at_core_port, role });
}

pub(crate) fn requested_sections(args: Args<'_>) -> Vec<String> {
    let requested: Vec<String> =
        args.iter_from(1).map(|name| String::from_utf8_lossy(name).to_lowercase()).collect();
    let is_requested = |names: &[&str]| requested.iter().any(|name| names.contains(&name.as_str()));
    let all = is_requested(&["all", "everything"]);
    let default = requested.is_empty() || is_requested(&["default"]);
    SECTIONS
        .iter()
        .filter(|section| {
            all || default && !NON_DEFAULT_SECTIONS.contains(section) || is_requested(&[**section])
        })
        .map(|section| (*section).to_owned())
        .collect()
}

/// The sections for the metrics port. The fields of `hotkeys` and `keysizes` are not metrics.
pub(crate) fn metrics_sections(context: &Context) -> Vec<String> {
    SECTIONS
        .iter()
        .filter(|section| !["hotkeys", "keysizes"].contains(section))
        .filter(|section| **section != "userstats" || context.config.metrics.shows_users)
        .map(|section| (*section).to_owned())
        .collect()
}

pub(crate) fn info_text(
    context: &Context,
    store: &Store,
    replication: &Replication,
    pubsub: &Pubsub,
    totals: &Snapshot,
    sections: &[String],
    is_at_core_port: bool,
) -> String {
    let texts: Vec<String> = sections
        .iter()
        .filter(|section| *section != "tls" || context.host.tls_figures().is_some())
        .filter(|section| {
            *section != "hotkeys" || sections.len() == 1 || context.measures.hotkeys.is_some()
        })
        .map(|section| match section.as_str() {
            "server" => info_server(context, store, replication),
            "clients" => info_clients(context, totals) + &pubsub.info_clients(),
            "memory" => {
                MemoryStats::of(totals, &context.config, &*context.host).info()
                    + &totals.scripts.info_memory()
            }
            "tiering" => totals.tiering.info(&context.config.tiering),
            "persistence" => {
                info_persistence(context, store, totals)
                    + &context.config.encryption.info(context.now.unix_ms)
            }
            "stats" => {
                info_stats(context, totals, &pubsub.directory)
                    + &pubsub.info_stats(totals.tracked)
                    + &totals.scripts.info_stats()
                    + &totals.defrag.info_stats()
                    + &info_features(context)
                    + &totals.counters.info("stats")
                    + &info_excess(context)
                    + PLACEHOLDER_STATS
            }
            "tls" => info_tls(context),
            "archive" => match &totals.archive {
                Some(stats) => stats.info(context.now.unix_ms) + &info_archive_location(context),
                None => "# Archive\r\narchive_enabled:0\r\n".into(),
            },
            "standby" => totals.standby.clone().unwrap_or_default().info(context.now.unix_ms),
            "turns" => totals.turns.info(),
            "stages" => totals.stages.info(),
            "replication" => info_replication(context, replication, &totals.groups),
            "cpu" => info_cpu(context),
            "hotkeys" => info_hotkeys(context),
            "search" => super::modules::info_search(context, totals),
            "modules" => super::modules::info(),
            "cluster" => format!(
                "# Cluster\r\ncluster_enabled:{}\r\n{}",
                u8::from(context.config.discovery.cluster_enabled),
                if is_at_core_port { "quoring_at_core_port:1\r\n" } else { "" }
            ),
            "commandstats" => info_commandstats(&totals.calls),
            "userstats" => info_userstats(context),
            "errorstats" => totals.errors.info(),
            "latencystats" => {
                info_latencystats(&totals.histograms, &context.config.latency_percentiles)
            }
            "keysizes" => totals.key_sizes.info(),
            _ => info_keyspace(totals),
        })
        .collect();
    texts.join("\r\n")
}

fn info_server(context: &Context, store: &Store, replication: &Replication) -> String {
    let version = context.config.discovery.version_text();
    let uptime_s = context.now.mono_ns.saturating_sub(context.started.mono_ns) / 1_000_000_000;
    let mut unfinished = super::bars::unfinished(context).map_or(String::new(), |work| {
        format!("quoring_unfinished:{}\r\n", String::from_utf8_lossy(work))
    });
    let closed = context.bars.iter().flat_map(|bars| &bars.closed.0);
    unfinished.extend(closed.map(|(db, work)| format!("quoring_closed_db{db}:{work}\r\n")));
    format!(
        "# Server\r\nredis_version:{version}\r\n\
         redis_git_sha1:00000000\r\nredis_git_dirty:0\r\nquoring_version:{}\r\n\
         redis_mode:{}\r\nos:Linux\r\narch_bits:64\r\nmultiplexing_api:{}\r\n\
         redis_build_id:0\r\nmonotonic_clock:POSIX clock_gettime\r\ngcc_version:0.0.0\r\n\
         process_id:{}\r\ntcp_port:{}\r\n\
         server_time_usec:{}\r\nlru_clock:{}\r\nuptime_in_seconds:{uptime_s}\r\n\
         uptime_in_days:{}\r\ncores:{}\r\nactive_cores:{}\r\nshards:{}\r\n\
         quoring_databases:{}\r\nrun_id:{}\r\nhz:10\r\n\
         configured_hz:10\r\nprocess_supervised:no\r\nio_threads_active:0\r\n\
         executable:{}\r\nconfig_file:{}\r\navailability_zone:{}\r\n\
         quoring_restart_obstacle:{}\r\nquoring_client_drain:{}\r\n{unfinished}{}",
        env!("CARGO_PKG_VERSION"),
        context.config.discovery.mode(),
        context.config.io.unwrap_or_default().name(),
        std::process::id(),
        context.config.client_port(),
        context.now.unix_us,
        (context.now.unix_ms / 1000) & LRU_CLOCK_MAX,
        uptime_s / 86_400,
        context.config.cores,
        context.active_cores().count(),
        store.shards.count(),
        context.config.database_count,
        context.shared.run_id,
        std::env::current_exe().unwrap_or_default().display(),
        context.config.file.as_deref().unwrap_or(Path::new("")).display(),
        context.config.discovery.zone,
        context.host.restart_obstacle().map_or("none", |it| it.name()),
        context.client_drain_state(),
        match replication.why_not_ready(context,) {
            None => "quoring_ready:1\r\n".into(),
            Some(why) => format!("quoring_ready:0\r\nquoring_waits_for:{why}\r\n"),
        },
    )
}

/// Empty for a URL that may have credentials.
fn info_archive_location(context: &Context) -> String {
    let is_hidden = |it: char| it == '@' || it.is_control();
    let location = Some(&context.config.archive.location[..]).filter(|it| !it.contains(is_hidden));
    format!("archive_location:{}\r\n", location.unwrap_or_default())
}

/// The time that the tracking itself takes is not measured.
fn info_hotkeys(context: &Context) -> String {
    let lines = context.measures.hotkeys.as_ref().map(|tracker| {
        let active = u8::from(context.now.mono_ns < tracker.deadline_ns);
        format!("hotkeys-tracking-active:{active}\r\nhotkeys-cmd-cpu-time:0\r\n")
    });
    format!("# Hotkeys\r\n{}", lines.unwrap_or_default())
}

/// A user's name is percent-encoded, since it may contain the separators of INFO.
fn info_userstats(context: &Context) -> String {
    let encode = |byte: &u8| match byte.is_ascii_alphanumeric() || b"-_.@".contains(byte) {
        true => char::from(*byte).to_string(),
        false => format!("%{byte:02X}"),
    };
    let mut text = String::from("# Userstats\r\n");
    for (name, account) in context.shared.accounts.all() {
        let Some(user) = context.auth.users.get(&name) else { continue };
        text += &format!(
            "userstat_{}:connections={},calls={},usec={},net_input_bytes={},net_output_bytes={},\
             delayed_calls={},rejected_connections={},maxclients={},maxrate={}\r\n",
            name.iter().map(encode).collect::<String>(),
            account.connections(),
            account.get(Count::Calls),
            account.get(Count::Nanoseconds) / 1_000,
            account.get(Count::BytesIn),
            account.get(Count::BytesOut),
            account.get(Count::DelayedCalls),
            account.get(Count::RejectedConnections),
            user.limits.clients_max,
            user.limits.rate_max,
        );
    }
    text
}

fn info_tls(context: &Context) -> String {
    let lines = context.host.tls_figures().map(|tls| tls.info(context.now.unix_ms / 1000));
    format!("# TLS\r\n{}", lines.unwrap_or_default())
}

fn info_clients(context: &Context, totals: &Snapshot) -> String {
    format!(
        "# Clients\r\nconnected_clients:{}\r\nmaxclients:{}\r\nblocked_clients:{}\r\n\
         total_blocking_keys:{}\r\ntotal_blocking_keys_on_nokey:{}\r\n\
         pubsub_clients:{}\r\n{}clients_in_timeout_table:{}\r\n",
        totals.clients,
        context.clients_max(),
        totals.blocked,
        totals.blocking_keys[0],
        totals.blocking_keys[1],
        totals.pubsub_clients,
        totals.counters.info("clients"),
        totals.blocked_with_timeout
    )
}

fn info_persistence(context: &Context, store: &Store, totals: &Snapshot) -> String {
    format!(
        "# Persistence\r\nloading:{}\r\nasync_loading:0\r\naof_enabled:{}\r\ndurability:{}\r\n\
         aof_rewrite_scheduled:0\r\naof_last_cow_size:0\r\n\
         rdb_changes_since_last_save:{}\r\nlog_records:{}\r\nlog_records_durable:{}\r\n\
         log_bytes_written:{}\r\nlog_payload_bytes:{}\r\nrdb_last_load_keys_loaded:{}\r\n\
         rdb_last_load_keys_expired:0\r\n\
         current_cow_peak:0\r\ncurrent_cow_size:0\r\ncurrent_cow_size_age:0\r\n\
         current_fork_perc:0.00\r\nmodule_fork_in_progress:0\r\nmodule_fork_last_cow_size:0\r\n",
        u8::from(context.is_incomplete()),
        u8::from(store.log.is_some()),
        context.config.durability.name(),
        totals.shards.changes.saturating_sub(totals.shards.changes_saved),
        totals.log_records,
        totals.log_durable,
        totals.log_written_bytes,
        totals.log_payload_bytes,
        context.shared.keys_loaded,
    ) + &info_checkpoints(context, totals)
        + &totals.counters.info("persistence")
        + &info_disk(context, store)
        + &info_device(context)
}

fn info_device(context: &Context) -> String {
    let Some(device) = context.host.log_device() else { return String::new() };
    let (is_limited, state) = (u8::from(device.is_limited()), device.lock());
    format!(
        "log_device_limited:{is_limited}\r\nlog_journal_writes:{}\r\n\
         log_write_interval_usec:{}\r\n",
        state.journal_writes(),
        state.interval_ns() / 1000
    )
}

fn info_disk(context: &Context, store: &Store) -> String {
    let available =
        store.log.as_ref().and_then(|_| context.host.available_bytes(&context.config.dir).ok());
    let is_volatile = u8::from(context.host.file_watch().is_some_and(|watch| watch.is_volatile));
    available.map_or(String::new(), |bytes| {
        format!("disk_available_bytes:{bytes}\r\ndisk_is_volatile:{is_volatile}\r\n")
    })
}

fn info_stats(context: &Context, totals: &Snapshot, directory: &Directory) -> String {
    let Snapshot { counters, shards, .. } = totals;
    let PerSecond([commands, bytes_in, bytes_out, links_in, links_out]) = totals.per_second;
    format!(
        "# Stats\r\ninstantaneous_ops_per_sec:{commands:.0}\r\n\
         instantaneous_input_kbps:{:.2}\r\ninstantaneous_output_kbps:{:.2}\r\n\
         instantaneous_input_repl_kbps:{:.2}\r\ninstantaneous_output_repl_kbps:{:.2}\r\n\
         total_forks:0\r\nlatest_fork_usec:0\r\n\
         expired_keys:{}\r\nevicted_keys:{}\r\nkeyspace_hits:{}\r\nkeyspace_misses:{}\r\n\
         pubsub_channels:{}\r\npubsub_patterns:{}\r\npubsubshard_channels:{}\r\n\
         total_error_replies:{}\r\nmigrate_cached_sockets:{}\r\n",
        bytes_in / 1024.0,
        bytes_out / 1024.0,
        links_in / 1024.0,
        links_out / 1024.0,
        shards.expired,
        shards.evicted,
        shards.hits.saturating_sub(counters.get(Counter::RepeatedHits)),
        shards.misses.saturating_sub(counters.get(Counter::RepeatedMisses)),
        directory.channel_count(Kind::Channel),
        directory.pattern_count(),
        directory.channel_count(Kind::Shard),
        totals.errors.total(),
        totals.migrate_sockets,
    ) + &info_audit(context)
}

fn info_audit(context: &Context) -> String {
    let Some(queue) = context.host.audit_queue() else { return String::new() };
    let [written, dropped] = [&queue.written, &queue.dropped].map(|it| it.load(Relaxed));
    format!("quoring_audit_lines:{written}\r\nquoring_audit_dropped_lines:{dropped}\r\n")
}

fn info_features(context: &Context) -> String {
    let config = &context.config;
    format!(
        "event_streams_enabled:{}\r\ntimeseries_cross_slot_rules_seen:{}\r\n",
        u8::from(config.event_streams.are_on()),
        u8::from(!context.shared.series_links.is_empty()),
    )
}

fn info_excess(context: &Context) -> String {
    let [current_ms, total_ms] =
        context.shared.totals.time_over_limit_ns(context.now.mono_ns).map(|ns| ns / 1_000_000);
    format!(
        "total_eviction_exceeded_time:{total_ms}\r\ncurrent_eviction_exceeded_time:{current_ms}\r\n"
    )
}

fn info_cpu(context: &Context) -> String {
    let (user, system) = context.host.cpu_seconds();
    format!(
        "# CPU\r\nused_cpu_sys:{system:.6}\r\nused_cpu_user:{user:.6}\r\n\
         used_cpu_sys_children:0.000000\r\nused_cpu_user_children:0.000000\r\n\
         used_cpu_sys_main_thread:0.000000\r\nused_cpu_user_main_thread:0.000000\r\n"
    )
}

fn info_keyspace(totals: &Snapshot) -> String {
    let mut text = String::from("# Keyspace\r\n");
    for (db, (keys, expires)) in &totals.databases.0 {
        let ttl_ms = totals.ttls.average_ms(*db);
        text += &format!("db{db}:keys={keys},expires={expires},avg_ttl={ttl_ms}\r\n");
    }
    text
}
