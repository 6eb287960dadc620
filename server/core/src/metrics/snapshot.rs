//! A snapshot of a core's statistics. INFO shows the sum over all cores.

use std::collections::BTreeMap;

use engine::keyspace::shard::ShardStats;

use super::archive::ArchiveStats;
use super::calls::CallCounts;
use super::checkpoints::CheckpointStats;
use super::counters::Counters;
use super::durations::Durations;
use super::errors::ErrorCounts;
use super::groups::RaftGroupStats;
use super::histogram::Histogram;
use super::rates::PerSecond;
use super::scripts::ScriptStats;
use super::stage_times::StageStats;
use super::turns::TurnTimes;

#[derive(Clone, Debug, Default)]
pub struct Snapshot {
    pub counters: Counters,
    /// How often the active cores had changed. Snapshots that differ in this count shards twice.
    pub core_changes: u64,
    pub errors: ErrorCounts,
    pub per_second: PerSecond,
    pub shards: ShardStats,
    pub clients: usize,
    pub blocked: usize,
    pub blocked_with_timeout: usize,
    /// Keys with blocked clients, and those of them whose deletion ends a wait.
    pub blocking_keys: [usize; 2],
    pub migrate_sockets: usize,
    pub pubsub_clients: usize,
    /// Keys in the tracking tables, and pairs of a key and a reader.
    pub tracked: (usize, usize),
    pub databases: KeyCounts,
    /// Empty unless the request has asked for them.
    pub key_sizes: engine::keyspace::sizes::KeySizes,
    pub log_records: u64,
    pub log_durable: u64,
    /// Bytes of log writes begun, and of the effects (encoded key changes) in them.
    pub log_written_bytes: u64,
    pub log_payload_bytes: u64,
    /// Current and peak memory of data and clients.
    pub used_bytes: u64,
    pub used_peak_bytes: u64,
    /// Usage counted against `maxmemory`, and this node's share of that limit.
    pub counted_bytes: u64,
    pub room_bytes: u64,
    /// The memory that the shards use when empty.
    pub empty_bytes: u64,
    /// Memory of clients, of log buffers with pending effects, and of each database's tables.
    pub client_bytes: u64,
    pub log_bytes: u64,
    pub table_bytes: BTreeMap<u16, u64>,
    pub checkpoints: CheckpointStats,
    pub turns: TurnTimes,
    pub stages: StageStats,
    pub calls: BTreeMap<String, CallCounts>,
    pub histograms: BTreeMap<String, Histogram>,
    pub durations: BTreeMap<&'static str, Durations>,
    /// Values and databases deleted and not yet freed.
    pub unfreed: usize,
    pub index_bytes: usize,
    pub is_backfilling: bool,
    pub search_tasks: usize,
    pub ttls: TtlSums,
    pub defrag: super::defrag::DefragStats,
    pub tiering: super::tiering::TieringStats,
    pub groups: RaftGroupStats,
    pub scripts: ScriptStats,
    pub standby: Option<Box<super::standby::StandbyStats>>,
    pub archive: Option<ArchiveStats>,
}

/// By database that has keys: their number, and the number of those with an expiry.
#[derive(Clone, Debug, Default)]
pub struct KeyCounts(pub BTreeMap<u16, (usize, usize)>);

impl KeyCounts {
    pub(crate) fn add(&mut self, db: u16, (keys, volatile): (usize, usize)) {
        if keys > 0 {
            let sums = self.0.entry(db).or_default();
            *sums = (sums.0 + keys, sums.1 + volatile);
        }
    }
}

/// By database: a number of keys, and the estimated sum of their TTLs in milliseconds.
#[derive(Clone, Debug, Default)]
pub struct TtlSums(BTreeMap<u16, (f64, f64)>);

impl TtlSums {
    pub fn of(shards: &engine::keyspace::Shards, now_ms: i64) -> TtlSums {
        let mut sums = TtlSums::default();
        for (db, database) in shards.in_use().flat_map(|shard| shard.databases()) {
            if let Some(ms) = database.average_ttl_ms(now_ms) {
                sums.add(db, (database.volatile() as f64, database.volatile() as f64 * ms));
            }
        }
        sums
    }

    fn add(&mut self, db: u16, (keys, ms): (f64, f64)) {
        let sums = self.0.entry(db).or_default();
        *sums = (sums.0 + keys, sums.1 + ms);
    }

    pub(crate) fn average_ms(&self, db: u16) -> i64 {
        self.0.get(&db).map_or(0, |(keys, ms)| (ms / keys.max(1.0)) as i64)
    }
}

impl Snapshot {
    pub fn add(&mut self, other: &Snapshot) {
        self.counters.merge(&other.counters);
        self.errors.add(&other.errors);
        self.key_sizes.add(&other.key_sizes);
        for (sum, addend) in self.per_second.0.iter_mut().zip(other.per_second.0) {
            *sum += addend;
        }
        let (a, b) = (&mut self.shards, &other.shards);
        a.hits += b.hits;
        a.misses += b.misses;
        a.expired += b.expired;
        a.evicted += b.evicted;
        a.changes += b.changes;
        a.changes_saved += b.changes_saved;
        self.clients += other.clients;
        self.checkpoints.add(&other.checkpoints);
        self.turns.merge(&other.turns);
        self.stages.merge(&other.stages);
        self.add_commands(other);
        self.tracked = (self.tracked.0 + other.tracked.0, self.tracked.1 + other.tracked.1);
        self.blocked += other.blocked;
        self.blocked_with_timeout += other.blocked_with_timeout;
        self.blocking_keys = [0, 1].map(|at| self.blocking_keys[at] + other.blocking_keys[at]);
        self.migrate_sockets += other.migrate_sockets;
        self.pubsub_clients += other.pubsub_clients;
        self.log_records += other.log_records;
        self.log_durable += other.log_durable;
        self.log_written_bytes += other.log_written_bytes;
        self.log_payload_bytes += other.log_payload_bytes;
        self.client_bytes += other.client_bytes;
        self.used_bytes += other.used_bytes;
        self.used_peak_bytes += other.used_peak_bytes;
        self.counted_bytes += other.counted_bytes;
        self.room_bytes = self.room_bytes.max(other.room_bytes);
        self.empty_bytes += other.empty_bytes;
        self.log_bytes += other.log_bytes;
        self.defrag.add(&other.defrag);
        self.tiering.add(&other.tiering);
        other.ttls.0.iter().for_each(|(db, it)| self.ttls.add(*db, *it));
        self.unfreed += other.unfreed;
        self.index_bytes += other.index_bytes;
        self.is_backfilling |= other.is_backfilling;
        self.search_tasks += other.search_tasks;
        self.groups.add(&other.groups);
        self.standby = self.standby.take().or_else(|| other.standby.clone());
        self.archive = self.archive.take().or_else(|| other.archive.clone());
        self.scripts.add(&other.scripts);
        for (db, bytes) in &other.table_bytes {
            *self.table_bytes.entry(*db).or_default() += bytes;
        }
        other.databases.0.iter().for_each(|(db, counts)| self.databases.add(*db, *counts));
    }

    fn add_commands(&mut self, other: &Snapshot) {
        for (name, counts) in &other.calls {
            self.calls.entry(name.clone()).or_default().add(counts);
        }
        for (name, histogram) in &other.histograms {
            self.histograms.entry(name.clone()).or_default().merge(histogram);
        }
        for (name, durations) in &other.durations {
            self.durations.entry(name).or_default().merge(durations);
        }
    }
}
