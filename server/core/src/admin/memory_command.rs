//! MEMORY's subcommands that concern the process. `allocated` is what data, clients and the log's
//! buffers take by our own count; `active` and `resident` are what the process
//! occupies.

use engine::reply::Reply;

use crate::connection::Connection;
use crate::context::Context;
use crate::fan_outs::{FanOuts, MemoryView, ReplyKind};
use crate::mesh::routing::fan_out::CoreRequest;
use crate::metrics::memory_stats::{MemoryStats, ratio};

/// Below this usage, MEMORY DOCTOR makes no diagnosis.
const DOCTOR_BYTES_MIN: u64 = 64 << 20;

/// MEMORY DOCTOR warns if data is less than this share of used memory.
const DATA_RATIO_LOW: f64 = 0.5;

/// MEMORY DOCTOR warns if the average client uses more than this.
const CLIENT_BYTES_HIGH: u64 = 256 << 10;

pub(crate) fn memory_command(
    context: &Context,
    fan_outs: &mut FanOuts,
    connection: &mut Connection,
    subcommand: &str,
) {
    let view = match subcommand {
        "purge" => {
            return fan_outs.ask(CoreRequest::GiveMemoryBack, ReplyKind::Ok);
        }
        "malloc-stats" => {
            let report = context.host.allocator_report();
            return connection.reply(|reply| reply.verbatim(&report));
        }
        "stats" => MemoryView::Stats,
        _ => MemoryView::Doctor,
    };
    fan_outs.ask(CoreRequest::Snapshot, ReplyKind::Memory(view));
}

pub(crate) fn write_memory(reply: &mut Reply<'_>, stats: &MemoryStats, view: MemoryView) {
    match view {
        MemoryView::Stats => write_stats(reply, stats),
        MemoryView::Doctor => reply.verbatim(&doctor_report(stats)),
    }
}

fn write_stats(reply: &mut Reply<'_>, stats: &MemoryStats) {
    let integer = |name, value: u64| (name, StatValue::Integer(value as i64));
    let tables = stats.tables.iter();
    let data = stats.used.saturating_sub(stats.at_start);
    let mut fields = vec![
        integer("peak.allocated", stats.used_peak),
        integer("total.allocated", stats.used),
        integer("startup.allocated", stats.at_start),
        integer("replication.backlog", stats.backlog),
        integer("clients.slaves", 0),
        integer("clients.normal", stats.clients),
        integer("cluster.links", stats.links),
        integer("aof.buffer", stats.log),
        integer("lua.caches", stats.scripts),
        integer("functions.caches", stats.functions),
    ];
    let names: Vec<(String, u64)> =
        tables.map(|(db, bytes)| (format!("db.{db}"), *bytes)).collect();
    fields.extend(
        names.iter().map(|(name, bytes)| (name.as_str(), StatValue::Tables(*bytes as i64))),
    );
    fields.extend([
        integer("overhead.total", stats.overhead()),
        integer("keys.count", stats.keys_count),
        integer("keys.bytes-per-key", data.checked_div(stats.keys_count).unwrap_or(0)),
        integer("dataset.bytes", stats.dataset()),
        ("dataset.percentage", StatValue::Double(stats.dataset_percent())),
        ("peak.percentage", StatValue::Double(stats.peak_percent())),
        integer("allocator.allocated", stats.used),
        integer("allocator.active", stats.resident),
        integer("allocator.resident", stats.resident),
        ("allocator-fragmentation.ratio", StatValue::Double(ratio(stats.resident, stats.used))),
        ("allocator-fragmentation.bytes", difference(stats.resident, stats.used)),
        ("allocator-rss.ratio", StatValue::Double(ratio(stats.resident, stats.resident))),
        ("allocator-rss.bytes", difference(stats.resident, stats.resident)),
        ("rss-overhead.ratio", StatValue::Double(1.0)),
        integer("rss-overhead.bytes", 0),
        ("fragmentation", StatValue::Double(ratio(stats.resident, stats.used))),
        ("fragmentation.bytes", difference(stats.resident, stats.used)),
    ]);
    reply.map(fields.len());
    for (name, stat) in &fields {
        reply.bulk(name.as_bytes());
        stat.write(reply);
    }
}

fn difference(a: u64, b: u64) -> StatValue {
    StatValue::Integer(a as i64 - b as i64)
}

enum StatValue {
    Integer(i64),
    Double(f64),
    /// The hash table overhead of a database. There is no separate table of expiring keys.
    Tables(i64),
}

impl StatValue {
    fn write(&self, reply: &mut Reply<'_>) {
        match self {
            StatValue::Integer(value) => reply.integer(*value),
            StatValue::Double(value) => reply.double(*value),
            StatValue::Tables(bytes) => {
                reply.map(2);
                reply.bulk(b"overhead.hashtable.main");
                reply.integer(*bytes);
                reply.bulk(b"overhead.hashtable.expires");
                reply.integer(0);
            }
        }
    }
}

fn data_ratio(stats: &MemoryStats) -> f64 {
    stats.dataset() as f64 / stats.used.max(1) as f64
}

fn doctor_report(stats: &MemoryStats) -> String {
    let (used_mib, peak_mib) = (stats.used >> 20, stats.used_peak >> 20);
    if stats.used < DOCTOR_BYTES_MIN {
        return format!(
            "The server uses {used_mib} MiB: too little to say anything useful of how.\n"
        );
    }
    let mut text = String::new();
    if stats.used_peak / 2 > stats.used {
        text += &format!("- It used {peak_mib} MiB at its peak and uses {used_mib} MiB now.\n");
    }
    if data_ratio(stats) < DATA_RATIO_LOW {
        text += "- Less than half of it is data. MEMORY STATS shows what else there is; MEMORY \
                 PURGE gives back what is free.\n";
    }
    let bytes_per_client = stats.clients.checked_div(stats.clients_count).unwrap_or(0);
    if bytes_per_client > CLIENT_BYTES_HIGH {
        text += &format!(
            "- A client holds {} KiB on average: large pipelines, or clients that do not read. See \
             omem and qbuf in CLIENT LIST, and client-output-buffer-limit.\n",
            bytes_per_client >> 10
        );
    }
    if text.is_empty() { "Nothing about its memory is unusual.\n".into() } else { text }
}
