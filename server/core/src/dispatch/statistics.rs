//! Collects and resets a core's statistics.

use std::collections::BTreeMap;

use engine::keyspace::Shard;
use engine::keyspace::event_stream::EventCounts;
use engine::keyspace::shard::ShardStats;
use replication::log::LogWriter;

use crate::admin::answers::sum_snapshots;
use crate::admin::replication::collect_raft_status;
use crate::connection::Connection;
use crate::core::Core;
use crate::mesh::routing::fan_out::CoreResponse;
use crate::metrics::checkpoints::CheckpointStats;
use crate::metrics::counters::Counter;
use crate::metrics::snapshot::{KeyCounts, Snapshot, TtlSums};

impl Core {
    pub(crate) fn stats_snapshot(&mut self) -> Snapshot {
        self.record_totals();
        self.report_user_load();
        let Core { context, store, memory, replication, waiting, .. } = self;
        memory.update_all_usage(context, store, self.clients.connections.bytes());
        let mut effect_bytes = 0;
        let mut unfreed = 0;
        let mut index_bytes = 0;
        let mut is_backfilling = false;
        let mut shards = ShardStats::default();
        let (mut databases, mut table_bytes) = (KeyCounts::default(), BTreeMap::new());
        for shard in store.shard_summaries(context) {
            add_stats(&mut shards, shard.stats);
            effect_bytes += shard.effect_bytes;
            unfreed += shard.unfreed;
            index_bytes += shard.index_bytes;
            is_backfilling |= shard.is_backfilling;
            for (db, keys, volatile, bytes) in shard.databases {
                databases.add(db, (keys, volatile));
                *table_bytes.entry(db).or_default() += bytes;
            }
        }
        let mut pubsub_clients = 0;
        let mut input = 0;
        let mut output = 0;
        for client in self.clients.connections.iter() {
            pubsub_clients += usize::from(client.is_subscribed());
            input = input.max(client.query.capacity());
            output = output.max(client.replies.unsent_bytes());
        }
        let mut counters = context.counters.clone();
        counters.merge(&replication.catch_up.counters);
        let links = &replication.links.stats;
        counters.set(Counter::MemoryExhausted, memory.is_exhausted.into());
        counters.set(Counter::LargestInput, input as u64);
        counters.set(Counter::LargestOutput, output as u64);
        counters.set(Counter::Links, links.standing as u64);
        counters.set(Counter::LinkMessagesSent, links.frames_sent);
        counters.set(Counter::LinkMessagesReceived, links.frames_received);
        counters.set(Counter::LinkOverflows, links.dropped_full);
        self.checkpoints.report_timing(&mut counters, context.now.mono_ns);
        Snapshot {
            core_changes: context.core_changes(),
            counters,
            errors: context.errors.clone(),
            per_second: context.measures.rates.per_second(context.now.mono_ns, &context.counters),
            shards,
            clients: self.clients.connections.len(),
            pubsub_clients,
            tracked: self.pubsub.tables.counts(),
            blocked: waiting.blocked_count(),
            blocked_with_timeout: waiting.deadline_count(),
            blocking_keys: store.blocking_keys(context),
            migrate_sockets: self.clients.migrations.socket_count(),
            databases,
            log_records: store.log.as_ref().map_or(0, |log| log.appended().0),
            log_durable: store.log.as_ref().map_or(0, |log| log.durable().0),
            log_written_bytes: store.log.as_ref().map_or(0, LogWriter::written_bytes),
            log_payload_bytes: store.log.as_ref().map_or(0, LogWriter::payload_bytes),
            used_bytes: memory.account.used_bytes(),
            counted_bytes: memory.account.own_bytes(),
            room_bytes: memory.account.room_bytes(),
            used_peak_bytes: memory.account.peak_bytes(),
            empty_bytes: context.local_shards().len() as u64
                * Shard::new(0, store.shards.hasher()).memory_bytes() as u64,
            client_bytes: self.clients.connections.bytes() as u64,
            log_bytes: effect_bytes + store.log.as_ref().map_or(0, |log| log.queued_bytes() as u64),
            table_bytes,
            key_sizes: Default::default(),
            checkpoints: CheckpointStats {
                refused_for: replication.membership.log_shortage(store),
                disk_hangs: replication.membership.is_disk_hanging(),
                ..self.checkpoints.checkpoint_stats(store)
            },
            turns: context.turn_times().clone(),
            stages: context.measures.stages.figures_at(context.now.mono_ns),
            calls: context.measures.calls.all(),
            histograms: context.measures.histograms.all().into_iter().collect(),
            durations: context.measures.durations.clone().unwrap_or_default(),
            unfreed,
            index_bytes,
            is_backfilling,
            search_tasks: self.searches.tasks.len(),
            ttls: TtlSums::of(&store.shards, context.now.unix_ms),
            tiering: self.cold.current_stats(),
            defrag: memory.defrag.stats(context.now.mono_ns),
            standby: context
                .is_coordinator()
                .then(|| self.standby.stats(context, &self.checkpoints.archiving.figures).into()),
            archive: (context.is_coordinator() && context.config.archive.is_on())
                .then(|| self.checkpoints.archiving.figures.clone()),
            scripts: self.scripts.figures(context, &self.jobs),
            groups: collect_raft_status(context, replication),
        }
    }

    /// Adds this core's part to the totals of the node.
    pub(crate) fn record_totals(&mut self) {
        let totals = &self.context.shared.totals;
        let mut events = EventCounts::default();
        self.store.shards.held_mut().for_each(|shard| events = events + shard.take_event_counts());
        self.context.counters.add(Counter::TrimmedEvents, events.trimmed);
        self.context.counters.add(Counter::LostEvents, events.lost);
        if events.lost > 0 && totals.events().lost == 0 {
            tracing::warn!(
                "event streams have lost events. INFO counts them in event_stream_lost_events"
            );
        }
        let client_bytes = self.clients.connections.bytes() as u64;
        totals.record(
            self.context.id,
            self.memory.account.used_bytes().saturating_sub(client_bytes),
            events,
        );
    }

    fn report_user_load(&mut self) {
        self.clients.connections.iter_mut().for_each(Connection::report_load);
        self.context.shared.accounts.add_times(&mut self.context.measures.user_times_ns);
    }

    pub(crate) fn reset_stats(&mut self) {
        self.record_totals();
        self.report_user_load();
        self.context.shared.accounts.reset_counts();
        self.context.shared.totals.reset_events();
        self.context.shared.totals.reset_excess();
        self.memory.defrag.reset_stats();
        self.cold.stats = Default::default();
        self.replication.catch_up.counters = Default::default();
        self.scripts.reset_figures();
        self.jobs.large_commands = 0;
        self.context.counters = Default::default();
        self.context.errors = Default::default();
        self.context.measures.reset_counts();
        self.context.reset_turn_times();
        self.store.shards.reset_stats();
        self.store.away.summaries.iter_mut().for_each(|summary| summary.stats.reset());
    }

    /// Takes a slice of the count for INFO keysizes.
    #[cold]
    pub(crate) fn count_key_sizes(&mut self) {
        for requester in self.size_census.advance(&self.context, &self.store) {
            let response = self.snapshot_with_sizes();
            self.send_response(requester, response);
        }
    }

    pub(crate) fn snapshot_with_sizes(&mut self) -> CoreResponse {
        let key_sizes = self.size_census.latest(&self.context);
        CoreResponse::Snapshot(Box::new(Snapshot { key_sizes, ..self.stats_snapshot() }))
    }

    /// This core's statistics, with those that the script has collected from the other cores.
    pub(crate) fn stats_for_script(&mut self, connection: &Connection) -> Vec<CoreResponse> {
        let mut responses = vec![CoreResponse::Snapshot(Box::new(self.stats_snapshot()))];
        responses.append(&mut self.fan_outs.prefetched);
        if connection.is_at_core_port() || self.replication.leadership.routes_by_slot() {
            return responses;
        }
        let mut sum = sum_snapshots(&responses);
        sum.databases = KeyCounts::default();
        for (db, database) in self.store.shards.held().flat_map(Shard::databases) {
            sum.databases.add(db, (database.len(), database.volatile()));
        }
        vec![CoreResponse::Snapshot(Box::new(sum))]
    }
}

fn add_stats(sum: &mut ShardStats, stats: ShardStats) {
    sum.hits += stats.hits;
    sum.misses += stats.misses;
    sum.expired += stats.expired;
    sum.evicted += stats.evicted;
    sum.changes += stats.changes;
    sum.changes_saved += stats.changes_saved;
}
