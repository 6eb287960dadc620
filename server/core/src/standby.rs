//! A core's part in following an archive. `core/standby.rs` drives it.
//!
//! The coordinator alternates between a round, in which all cores apply their batches and report,
//! and a step, in which a background thread makes the next batches.

use std::collections::VecDeque;

use archive::limits::STEPS_PER_CUT;
use archive::standby::Batch;
use archive::standby::follower::{HAS_OWN_DATA, Input};
use archive::standby::progress::Stage;
use archive::standby::promotion::Status;
use archive::standby::role::{Role, Source, history};
use base::directory::orders::{StandbyStep, StorageOperation};
use base::machine::io::Output;
use engine::system::Records;

use crate::context::Context;
use crate::mesh::standby::Report;
use crate::metrics::archive::ArchiveFigures;
pub use crate::metrics::standby::StandbyFigures;

#[derive(Default)]
pub struct Standby {
    pub due_ns: u64,
    pub is_sealed: bool,
    /// As of the last turn that has looked.
    pub was_read_only: bool,
    /// In a round: the shards that have yet to report, with their batches.
    pub queues: Vec<(u16, VecDeque<Batch>)>,
    pub report: Option<Report>,
    /// Batches that threads are applying.
    pub on_threads: usize,

    // Only at the coordinator.
    /// The first shard's records at its last report.
    pub system: Records,
    /// The source has passed its first check, so the role may be stored.
    pub is_checked: bool,
    pub hurried_steps: u64,
    pub next_round_ns: u64,
    /// The role at the start of the round, the cores that have yet to report, and the reports.
    round: Option<(Role, usize, Report)>,
    next_step_ns: u64,
    is_stepping: bool,
    idle: Option<Box<StandbyStep>>,
    batches: Vec<Batch>,
    figures: StandbyFigures,
}

impl Standby {
    pub fn is_busy(&self) -> bool {
        self.is_stepping || self.round.is_some()
    }

    pub fn on_role(&mut self) {
        (self.due_ns, self.next_round_ns, self.next_step_ns, self.hurried_steps) = (0, 0, 0, 0);
    }

    /// Frees the reader's cache after a promotion.
    pub fn end(&mut self) {
        (self.idle, self.batches, self.figures.status.error) = (None, Vec::new(), None);
    }

    /// Returns the batches by core.
    pub fn begin_round(&mut self, context: &Context) -> Vec<Vec<Batch>> {
        self.round = Some((context.system.role.clone(), context.config.cores, Report::default()));
        let mut by_core: Vec<_> = (0..context.config.cores).map(|_| Vec::new()).collect();
        for batch in std::mem::take(&mut self.batches) {
            by_core[usize::from(context.home_of(batch.shard))].push(batch);
        }
        by_core
    }

    pub fn on_report(&mut self, context: &mut Context, report: Report) {
        let Some((role, _, mut all)) = self.round.take_if(|(_, awaited, all)| {
            all.led.extend(report.led);
            all.followed.extend(report.followed);
            self.figures.mismatches += report.mismatches;
            *awaited -= 1;
            *awaited == 0
        }) else {
            return;
        };
        all.led.sort_by_key(|state| state.shard);
        self.note_positions(role, &all);
        let (role, now_ns) = (&self.figures.status.role, context.now.mono_ns);
        let is_current = *role == context.system.role;
        let is_ready = is_current && (role.is_confirmed || role.revision == 0);
        if now_ns >= self.next_step_ns && is_ready {
            self.next_step_ns = now_ns + pause_ns(context);
            self.start_step(context, all);
        }
        let pause_end_ns = if is_current { now_ns + pause_ns(context) } else { 0 };
        self.next_round_ns = if is_ready { self.next_step_ns } else { pause_end_ns };
        self.due_ns = 0;
    }

    fn note_positions(&mut self, role: Role, all: &Report) {
        let (figures, since) = (&mut self.figures, role.standby().map_or(0, |it| it.since));
        let positions = all.led.iter().chain(&all.followed).map(|state| state.progress);
        let times = positions.clone().map(|it| (it.epoch >= since).then_some(it.time_ms));
        figures.time_ms = times.min().flatten().filter(|time_ms| *time_ms > 0);
        figures.is_loading = positions.clone().any(|it| it.is_loading());
        let status = &mut figures.status;
        let is_same = status.shards.iter().map(|it| it.0).eq(all.led.iter().map(|it| it.shard));
        status.is_caught_up &= is_same && status.role == role;
        status.error.take_if(|_| status.role.revision != role.revision);
        status.shards = all.led.iter().map(|state| (state.shard, state.progress)).collect();
        status.role = role;
    }

    /// Whether a demoted primary still waits for its token to come back.
    pub fn is_handing_over(&self) -> bool {
        self.figures.status.shards.iter().any(|(_, progress)| progress.stage == Stage::Seek)
    }

    fn start_step(&mut self, context: &mut Context, Report { mut led, followed, .. }: Report) {
        let Some(role) = context.system.role.standby().cloned() else { return };
        if led.is_empty() {
            return self.end();
        }
        if context.system.role.revision == 0 && led.drain(..).chain(followed).any(|it| it.has_keys)
        {
            return self.note_error(Some(HAS_OWN_DATA.into()));
        }
        let config = &context.config;
        let settings = config.archive.of_source(&role.source);
        let last = self.idle.take().filter(|it| it.input.role.epoch == role.epoch);
        let (follower, store) = last.map(|it| (it.follower, it.store)).unwrap_or_default();
        let delayed_ms = config.archive.standby.delay_ms.map(|ms| context.now.unix_ms - ms as i64);
        let until_ms = role.until_ms.or(delayed_ms).filter(|_| role.until_cut.is_none());
        let input = Input {
            until_ms: until_ms.unwrap_or(i64::MAX),
            role,
            shards: led,
            shard_count: context.shard_count(),
            system: self.system.clone(),
            entry: config.entry,
            own_history: own_history(context),
            nonce: context.rng.next_u64(),
        };
        let (encryption, output) = (config.encryption.clone(), Default::default());
        let step = StandbyStep { follower, store, settings, encryption, input, output };
        context.outputs.push(Output::Log(StorageOperation::Standby(Box::new(step))));
        self.is_stepping = true;
    }

    pub fn on_step(&mut self, context: &Context, mut step: Box<StandbyStep>) {
        let (output, figures) = (std::mem::take(&mut step.output), &mut self.figures);
        figures.status.is_caught_up |= output.is_caught_up;
        figures.status.source_seal = step.follower.seal;
        figures.applied_bytes +=
            output.batches.iter().map(|it| it.payload.len() as u64).sum::<u64>();
        if let Some(shard) = output.loaded {
            tracing::info!(shard, "standby has read a shard from a base backup");
            figures.loads += 1;
        }
        self.is_checked |= output.error.is_none();
        if output.error.is_some() && figures.status.role == context.system.role {
            self.next_step_ns = context.now.mono_ns + STEPS_PER_CUT * pause_ns(context);
        } else if output.has_more
            || context.system.role.standby().is_some_and(|it| it.is_promoting())
                && !output.batches.is_empty()
        {
            self.next_step_ns = 0;
        }
        self.next_round_ns = if output.batches.is_empty() { self.next_step_ns } else { 0 };
        // A step that has only met a gap does not end the error of waiting for a base.
        if !(output.has_more && output.batches.is_empty()) {
            self.note_error(output.error);
        }
        (self.batches, self.idle) = (output.batches, Some(step));
        (self.is_stepping, self.due_ns) = (false, 0);
    }

    fn note_error(&mut self, error: Option<String>) {
        match &error {
            _ if error == self.figures.status.error => {}
            Some(error) => tracing::error!("standby cannot follow its source; retrying: {error}"),
            None => tracing::info!("standby is following its source again"),
        }
        self.figures.status.error = error;
    }

    pub fn figures(&self, context: &Context, archive: &ArchiveFigures) -> StandbyFigures {
        let (config, role) = (&context.config, context.system.role.clone());
        let (mut figures, s3) = (self.figures.clone(), config.archive.s3.clone());
        if figures.status.role != role {
            figures.status = Status::default();
        }
        let is_well = archive.error.is_none() && archive.catalogue.is_whole();
        let location = config.archive.location.clone();
        figures.status = Status {
            role,
            history: own_history(context),
            shard_count: context.shard_count(),
            delay_ms: config.archive.standby.delay_ms.unwrap_or(0),
            archive: Source { location, endpoint: s3.endpoint, region: s3.region },
            archive_object: is_well.then_some(archive.catalogue.object),
            is_sealed: archive.is_sealed,
            ..figures.status
        };
        figures
    }
}

fn own_history(context: &Context) -> u64 {
    history(&format!("{:032x}", context.node.cluster), context.shard_count())
}

pub fn pause_ns(context: &Context) -> u64 {
    context.config.archive.cut_ms * 1_000_000 / STEPS_PER_CUT
}
