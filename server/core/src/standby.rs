//! A core's state in a standby: a read-only database that replays another database's archive.
//! `backup/standby.rs` drives it.
//!
//! The coordinator (core 0) alternates between a cycle, in which all cores apply their batches and
//! report their positions, and a step, in which a background thread reads the next batches.

use std::collections::VecDeque;

use archive::limits::{STEPS_PER_CUT, tiered_object_bytes};
use archive::standby::Batch;
use archive::standby::follower::{HAS_OWN_DATA, Input};
use archive::standby::progress::Stage;
use archive::standby::promotion::Status;
use archive::standby::role::{Role, Source, history};
use base::config::Config;
use base::directory::orders::{StandbyStep, StorageOperation};
use base::machine::io::Output;
use engine::system::Records;
use faults::Fault;

use crate::context::Context;
use crate::mesh::standby::Report;
use crate::metrics::archive::ArchiveStats;
pub(crate) use crate::metrics::standby::StandbyStats;

#[derive(Default)]
pub(crate) struct Standby {
    pub due_ns: u64,
    /// A promoted standby has fenced this database's archive, so writes are refused.
    pub is_sealed: bool,
    /// Whether the database was read-only at the last check.
    pub was_read_only: bool,
    /// In a cycle: the shards that have yet to report, with their batches.
    pub queues: Vec<(u16, VecDeque<Batch>)>,
    pub report: Option<Report>,
    /// Batches that threads are applying.
    pub batches_on_workers: usize,

    // Only at the coordinator.
    /// The first shard's records at its last report.
    pub system_records: Records,
    /// The source has passed its first check, so the role may be stored.
    pub is_source_checked: bool,
    /// Archive cuts (consistent points across shards) forced to speed up a demotion.
    pub forced_cuts: u64,
    pub next_cycle_ns: u64,
    /// The role at the start of the cycle, the cores that have yet to report, and the reports.
    cycle: Option<(Role, usize, Report)>,
    next_step_ns: u64,
    is_step_running: bool,
    last_step: Option<Box<StandbyStep>>,
    batches: Vec<Batch>,
    stats: StandbyStats,
}

impl Standby {
    pub(crate) fn new(config: &Config) -> Standby {
        let is_sealed =
            config.archive.standby.sealed_archive.is_some() && !Fault::SealUnchecked.is_injected();
        Standby { is_sealed, ..Standby::default() }
    }

    pub(crate) fn is_busy(&self) -> bool {
        self.is_step_running || self.has_cycle()
    }

    pub(crate) fn has_cycle(&self) -> bool {
        self.cycle.is_some()
    }

    pub(crate) fn on_role_changed(&mut self) {
        self.due_ns = 0;
        self.next_cycle_ns = 0;
        self.next_step_ns = 0;
        self.forced_cuts = 0;
        self.stats.is_source_replica = false;
    }

    /// Drops the cycle and the batches of the old shards.
    pub(crate) fn on_split(&mut self) {
        (self.queues, self.report, self.cycle, self.last_step, self.batches) = Default::default();
        self.due_ns = 0;
        self.next_cycle_ns = 0;
        self.next_step_ns = 0;
    }

    /// Frees the reader's cache after a promotion.
    pub(crate) fn stop_following(&mut self) {
        self.last_step = None;
        self.batches = Vec::new();
        self.stats.status.error = None;
    }

    /// Returns the batches by core.
    pub(crate) fn begin_cycle(&mut self, context: &Context) -> Vec<Vec<Batch>> {
        self.cycle = Some((context.system.role.clone(), context.config.cores, Report::default()));
        let mut by_core: Vec<_> = (0..context.config.cores).map(|_| Vec::new()).collect();
        for batch in std::mem::take(&mut self.batches) {
            by_core[usize::from(context.owner_of(batch.shard))].push(batch);
        }
        by_core
    }

    pub(crate) fn on_report(&mut self, context: &mut Context, report: Report) {
        let Some((role, _, mut merged)) = self.cycle.take_if(|(_, pending_cores, merged)| {
            merged.leader_shards.extend(report.leader_shards);
            merged.follower_shards.extend(report.follower_shards);
            self.stats.mismatches += report.mismatches;
            *pending_cores -= 1;
            *pending_cores == 0
        }) else {
            return;
        };
        merged.leader_shards.sort_by_key(|state| state.shard);
        self.record_positions(role, &merged);
        let (role, now_ns) = (&self.stats.status.role, context.now.mono_ns);
        let is_current = *role == context.system.role;
        let is_ready = is_current && (role.is_confirmed || role.revision == 0);
        if now_ns >= self.next_step_ns && is_ready {
            self.next_step_ns = now_ns + step_interval_ns(context);
            self.start_step(context, merged);
        }
        let pause_end_ns = if is_current { now_ns + step_interval_ns(context) } else { 0 };
        self.next_cycle_ns = if is_ready { self.next_step_ns } else { pause_end_ns };
        self.due_ns = 0;
    }

    fn record_positions(&mut self, role: Role, merged: &Report) {
        let (stats, since) = (&mut self.stats, role.standby().map_or(0, |it| it.since));
        let positions =
            merged.leader_shards.iter().chain(&merged.follower_shards).map(|state| state.progress);
        let times = positions.clone().map(|it| (it.epoch >= since).then_some(it.time_ms));
        stats.time_ms = times.min().flatten().filter(|time_ms| *time_ms > 0);
        stats.is_loading = positions.clone().any(|it| it.is_loading());
        let handover = role.standby().and_then(|it| it.handover);
        let is_seeking = positions.clone().any(|it| it.epoch < since || it.stage == Stage::Seek);
        // Only a leader reads the source. A first change of the data also proves the promotion.
        let verdict = self.last_step.as_ref().and_then(|step| step.follower.is_source_promoted);
        let is_unproved = !merged.leader_shards.is_empty()
            && verdict != Some(true)
            && positions.clone().all(|it| it.token == handover);
        let status = &mut stats.status;
        status.awaits_new_primary = handover.is_some() && (is_seeking || is_unproved);
        let has_same_shards =
            status.shards.iter().map(|it| it.0).eq(merged.leader_shards.iter().map(|it| it.shard));
        status.is_caught_up &= has_same_shards && status.role == role;
        status.error.take_if(|_| status.role.revision != role.revision);
        status.shards =
            merged.leader_shards.iter().map(|state| (state.shard, state.progress)).collect();
        status.role = role;
    }

    /// Whether a demoted primary is still searching the new primary's archive for the point from
    /// which to follow it.
    pub(crate) fn is_handing_over(&self) -> bool {
        self.stats.status.shards.iter().any(|(_, progress)| progress.stage == Stage::Seek)
    }

    fn start_step(
        &mut self,
        context: &mut Context,
        Report { leader_shards: mut led, follower_shards: followed, .. }: Report,
    ) {
        let Some(role) = context.system.role.standby().cloned() else { return };
        if led.is_empty() {
            return self.stop_following();
        }
        if context.system.role.revision == 0 && led.drain(..).chain(followed).any(|it| it.has_keys)
        {
            return self.record_error(Some(HAS_OWN_DATA.into()));
        }
        let config = &context.config;
        let settings = config.archive.for_source(&role.source);
        let last = self.last_step.take().filter(|it| it.input.role.epoch == role.epoch);
        let (mut follower, store) = last.map(|it| (it.follower, it.store)).unwrap_or_default();
        follower.step_bytes = config.tiered_memory_bytes().map(tiered_object_bytes);
        let delayed_ms = config.archive.standby.delay_ms.map(|ms| context.now.unix_ms - ms as i64);
        let until_ms = role.until_ms.or(delayed_ms).filter(|_| role.until_cut.is_none());
        follower.now_ms = until_ms.filter(|_| role.until_ms.is_none()).map(|_| context.now.unix_ms);
        let input = Input {
            until_ms: until_ms.unwrap_or(i64::MAX),
            role,
            shards: led,
            shard_count: context.shard_count(),
            system: self.system_records.clone(),
            entry: config.entry,
            local_history: local_history_id(context),
            nonce: context.rng.next_u64(),
        };
        let (encryption, output) = (config.encryption.clone(), Default::default());
        let step = StandbyStep { follower, store, settings, encryption, input, output };
        context.outputs.push(Output::Log(StorageOperation::Standby(Box::new(step))));
        self.is_step_running = true;
    }

    pub(crate) fn on_step_done(&mut self, context: &Context, mut step: Box<StandbyStep>) {
        if step.input.shard_count != context.shard_count() {
            return (self.is_step_running, self.due_ns) = (false, 0);
        }
        let (output, stats) = (std::mem::take(&mut step.output), &mut self.stats);
        stats.status.is_caught_up |= output.is_caught_up;
        stats.status.source_seal = step.follower.seal;
        stats.applied_bytes += output.batches.iter().map(|it| it.payload.len() as u64).sum::<u64>();
        if let Some(shard) = output.loaded {
            tracing::info!(shard, "standby has read a shard from a base backup");
            stats.shard_loads += 1;
        }
        self.is_source_checked |= output.error.is_none();
        let is_replica = step.store.as_ref().is_some_and(|store| store.is_replica());
        if is_replica && !std::mem::replace(&mut stats.is_source_replica, true) {
            tracing::warn!(
                "the source is a replicated copy of a bucket, so a forced promotion cannot fence \
                 the primary. Follow the bucket that the primary writes to"
            );
        }
        if output.error.is_some() && stats.status.role == context.system.role {
            self.next_step_ns = context.now.mono_ns + STEPS_PER_CUT * step_interval_ns(context);
        } else if output.has_more
            || context.system.role.standby().is_some_and(|it| it.is_promoting())
                && !output.batches.is_empty()
        {
            self.next_step_ns = 0;
        }
        self.next_cycle_ns = if output.batches.is_empty() { self.next_step_ns } else { 0 };
        // A step that only found a gap in the archive must not clear a missing-base-backup error.
        if !(output.has_more && output.batches.is_empty()) {
            self.record_error(output.error);
        }
        self.batches = output.batches;
        self.last_step = Some(step);
        self.is_step_running = false;
        self.due_ns = 0;
    }

    fn record_error(&mut self, error: Option<String>) {
        match &error {
            _ if error == self.stats.status.error => {}
            Some(error) => tracing::error!("standby cannot follow its source; retrying: {error}"),
            None => tracing::info!("standby is following its source again"),
        }
        self.stats.status.error = error;
    }

    pub(crate) fn stats(&self, context: &Context, archive: &ArchiveStats) -> StandbyStats {
        let (config, role) = (&context.config, context.system.role.clone());
        let (mut stats, s3) = (self.stats.clone(), config.archive.s3.clone());
        if stats.status.role != role {
            stats.status = Status::default();
        }
        let is_archive_healthy = archive.error.is_none() && archive.catalogue.is_whole();
        let location = config.archive.location.clone();
        stats.status = Status {
            role,
            history: local_history_id(context),
            shard_count: context.shard_count(),
            delay_ms: config.archive.standby.delay_ms.unwrap_or(0),
            archive: Source { location, endpoint: s3.endpoint, region: s3.region },
            archive_object: (is_archive_healthy
                && archive.catalogue.has_cut_of(context.shard_count()))
            .then_some(archive.catalogue.object),
            is_sealed: archive.is_sealed,
            ..stats.status
        };
        stats
    }
}

fn local_history_id(context: &Context) -> u64 {
    history(&format!("{:032x}", context.node.cluster), context.shard_count())
}

pub(crate) fn step_interval_ns(context: &Context) -> u64 {
    context.config.archive.cut_ms * 1_000_000 / STEPS_PER_CUT
}
