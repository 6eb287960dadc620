//! Jobs that span several event loop passes: long scripts, long transactions and large commands.
//!
//! Invariant: no client or log sees half of a job. A job that cannot finish is undone (ADR 37).
//!
//! - [`job`]: the state of one job. [`timer`]: the length of its time slices.

pub(crate) mod job;
pub(crate) mod timer;

use std::collections::VecDeque;

use base::limits::{
    SCRIPT_GRACE_NS, SCRIPT_HURRIED_NS, SCRIPT_SLICE_NS_MAX, SCRIPT_SLICE_NS_MIN, SCRIPT_YIELD_NS,
};
use base::placement::ShardSet;
use engine::command::spec::flag::WRITE;
use job::{JobKind, LongJob, ShardHold};
use replication::buggify::{self, Point};

use crate::context::Context;
use crate::mesh::message::Message;
use crate::mesh::routing::fan_out::{CoreResponse, Requester};
use crate::mesh::routing::job::JobUpdate;
use crate::mesh::routing::job::Occupation;
use crate::mesh::scripts::RunningFunction;

/// The long jobs of this core, and the shards that jobs of any core occupy.
#[derive(Default)]
pub struct LongJobs {
    /// The first runnable job gets the next time slice.
    pub jobs: VecDeque<LongJob>,
    /// Which shards the long jobs of all cores have announced that they hold.
    occupations: Vec<Occupation>,
    /// No trip starts before this time, so that waiting commands run first.
    not_before_ns: u64,
    last_slice_end_ns: u64,
    /// The clients of CLIENT PAUSE that wait for large writes.
    pub pause_requesters: Vec<Requester>,
    /// With `busy-blocks-node`: the cores that have a script over the threshold.
    blocking_cores: Vec<u16>,
    /// There is work for the next turn.
    pub(crate) is_active: bool,
    pub(crate) large_commands: u64,
}

impl LongJobs {
    pub fn is_idle(&self) -> bool {
        self.jobs.is_empty()
    }

    /// Whether a standalone large command writes. CLIENT PAUSE undoes the other jobs.
    pub(crate) fn has_large_write(&self) -> bool {
        self.jobs.iter().any(|long_job| !long_job.has_slices() && long_job.spec.has(WRITE))
    }

    pub(crate) fn has_occupations(&self) -> bool {
        !self.occupations.is_empty()
    }

    pub(crate) fn is_occupied(&self, shards: &[u16]) -> bool {
        is_occupied(&self.occupations, shards)
    }

    /// Shards held for so long that commands waiting for them get an error.
    pub fn busy_shards(&self, context: &Context) -> ShardSet {
        let busy = self
            .occupations
            .iter()
            .filter(|occupation| busy_from_ns(context, occupation) <= context.now.mono_ns);
        busy.flat_map(|occupation| occupation.shards.iter().copied()).collect()
    }

    /// Marks and returns the next job that has held its shards long enough to be announced.
    pub(crate) fn next_occupation(&mut self, context: &Context) -> Option<Occupation> {
        let after_ns = buggify::limit(Point::ScriptAnnouncedSoon, SCRIPT_HURRIED_NS, 0);
        self.jobs.iter_mut().find_map(|long_job| match &mut long_job.hand {
            ShardHold::Holds { trip, held, since_ns, is_announced: is_announced @ false }
                if context.now.mono_ns >= *since_ns + after_ns =>
            {
                *is_announced = true;
                Some(Occupation {
                    core: context.id,
                    trip: *trip,
                    shards: held.clone(),
                    since_ns: *since_ns,
                    is_script: matches!(long_job.work, JobKind::Script),
                })
            }
            _ => None,
        })
    }

    /// The position of the next job that may borrow shards now, and those shards.
    pub(crate) fn next_borrower(&self, context: &Context) -> Option<(usize, ShardSet)> {
        let mut jobs = self.jobs.iter().enumerate();
        jobs.find_map(|(at, job)| Some((at, acquirable_shards(&self.occupations, job)?.clone())))
            .filter(|_| context.now.mono_ns >= self.not_before_ns)
    }

    /// The position of the job that waits for this trip.
    pub(crate) fn borrower(&self, id: u64) -> Option<usize> {
        let awaits =
            |job: &LongJob| matches!(job.hand, ShardHold::Fetches { trip, .. } if trip == id);
        self.jobs.iter().position(awaits)
    }

    /// Returns the position of the job that takes a trip's shards. One that cannot retries later.
    pub(crate) fn on_borrowed(
        &mut self,
        context: &Context,
        trip: u64,
        is_usable: bool,
    ) -> Option<usize> {
        let (position, now_ns) = (self.borrower(trip)?, context.now.mono_ns);
        let hold = &mut self.jobs[position].hand;
        let ShardHold::Fetches { wanted, .. } = hold else { return None };
        let held = std::mem::take(wanted);
        if is_usable {
            *hold = ShardHold::Holds { trip, held, since_ns: now_ns, is_announced: false };
        } else {
            *hold = ShardHold::Wants(held);
            self.not_before_ns = now_ns + SCRIPT_YIELD_NS;
        }
        is_usable.then_some(position)
    }

    /// Dequeues the next runnable job, with its slice length. A new job gets full slices, since
    /// commands may be waiting for its shards. An older job gets a fifth of a busy core.
    pub(crate) fn take_next(&mut self, now_ns: u64) -> Option<(LongJob, u64)> {
        let long_job = self.jobs.remove(self.jobs.iter().position(LongJob::can_run)?)?;
        let share_ns = now_ns.saturating_sub(self.last_slice_end_ns) / 4;
        let min_slice_ns = if long_job.ran_ns < SCRIPT_HURRIED_NS {
            SCRIPT_SLICE_NS_MAX
        } else {
            SCRIPT_SLICE_NS_MIN
        };
        Some((long_job, share_ns.clamp(min_slice_ns, SCRIPT_SLICE_NS_MAX)))
    }

    /// Takes the job that holds the shards of this trip.
    pub(crate) fn take_holder(&mut self, id: u64) -> Option<LongJob> {
        self.jobs.remove(self.jobs.iter().position(|job| job.trip() == Some(id))?)
    }

    /// Passes another core's statistics to the script that has asked for them, if it still runs.
    pub(crate) fn on_stats_response(&mut self, ticket: u64, response: CoreResponse) {
        let mut requests =
            self.jobs.iter_mut().filter_map(|long_job| long_job.job.stats_request.as_mut());
        if let Some(request) = requests.find(|request| request.ticket == ticket) {
            request.responses.push(response);
            request.pending_cores -= 1;
        }
    }

    pub(crate) fn script_count(&self) -> usize {
        self.jobs.iter().filter(|long_job| long_job.is_script()).count()
    }

    /// Whether a script of any core is known to run.
    pub(crate) fn has_scripts(&self) -> bool {
        self.script_count() > 0 || self.occupations.iter().any(|occupation| occupation.is_script)
    }

    pub(crate) fn on_slice_end(&mut self, now_ns: u64) {
        self.last_slice_end_ns = now_ns;
    }

    /// SCRIPT KILL. Spares jobs that have just started or await shards. Returns the number killed.
    pub fn kill(&mut self, context: &Context) -> u64 {
        let age_ns =
            SCRIPT_GRACE_NS.min(context.config.busy_reply_threshold_ms.saturating_mul(1_000_000));
        let is_old = |long_job: &&mut LongJob| match long_job.hand {
            ShardHold::Empty => context.now.mono_ns >= long_job.began_ns + age_ns,
            ShardHold::Holds { since_ns, .. } => context.now.mono_ns >= since_ns + age_ns,
            ShardHold::Wants(_) | ShardHold::Fetches { .. } => false,
        };
        self.jobs.iter_mut().filter(|long_job| long_job.job.callee.is_some()).filter(is_old).fold(
            0,
            |count, long_job| {
                long_job.is_killed = true;
                count + 1
            },
        )
    }

    /// The oldest call of a function.
    pub(crate) fn running_function(&self, context: &Context) -> CoreResponse {
        let calls =
            self.jobs.iter().filter_map(|long_job| Some((long_job, long_job.job.callee.as_ref()?)));
        let oldest = calls
            .filter(|(_, callee)| callee.is_function())
            .min_by_key(|(long_job, _)| long_job.began_ns);
        let Some((long_job, callee)) = oldest else { return CoreResponse::Done };
        CoreResponse::Function(Box::new(RunningFunction {
            name: callee.name().into(),
            command: long_job.command.clone(),
            duration_ms: context.now.mono_ns.saturating_sub(long_job.began_ns) / 1_000_000,
        }))
    }

    pub(crate) fn next_wake_ns(&self, context: &Context) -> Option<u64> {
        let now_ns = context.now.mono_ns;
        let jobs = self.jobs.iter().filter_map(|long_job| match long_job.hand {
            _ if long_job.can_run() => Some(now_ns),
            ShardHold::Holds { since_ns, is_announced: false, .. } => {
                Some(now_ns.max(since_ns + SCRIPT_HURRIED_NS))
            }
            _ => acquirable_shards(&self.occupations, long_job)
                .map(|_| self.not_before_ns.max(now_ns)),
        });
        let busy = self.occupations.iter().map(|occupation| busy_from_ns(context, occupation));
        jobs.chain(busy.filter(|at_ns| *at_ns > now_ns)).min()
    }

    /// Applies a job update on this core and sends it to all other cores.
    pub(crate) fn broadcast(&mut self, context: &mut Context, update: JobUpdate) {
        for core in context.other_cores() {
            context.outbox.send(core, Message::Jobs(Box::new(update.clone())));
        }
        self.on_update(context, update);
    }

    pub(crate) fn on_update(&mut self, context: &Context, update: JobUpdate) {
        self.is_active = true;
        match update {
            JobUpdate::Blocking { core, blocks: true } => self.blocking_cores.push(core),
            JobUpdate::Blocking { core, .. } => self.blocking_cores.retain(|other| *other != core),
            JobUpdate::Occupied(occupation) => self.occupations.push(occupation),
            JobUpdate::Recalled(shard) => {
                for long_job in &mut self.jobs {
                    long_job.is_recalled |= long_job.held().contains(&shard);
                }
            }
            JobUpdate::Vacated { core, trip } => {
                self.occupations.retain(|existing| (existing.core, existing.trip) != (core, trip));
                // The jobs of other cores run before the next one of this core.
                self.not_before_ns =
                    context.now.mono_ns + SCRIPT_YIELD_NS * (1 + u64::from(core == context.id));
            }
        }
    }

    /// Whether all commands get BUSY, because of `busy-blocks-node`.
    pub(crate) fn blocks_node(&self) -> bool {
        !self.blocking_cores.is_empty()
    }

    pub(crate) fn end_turn(&mut self, context: &mut Context) {
        let blocks = context.config.busy_blocks_node
            && self.jobs.iter().any(|long_job| long_job.is_reported);
        if blocks != self.blocking_cores.contains(&context.id) {
            self.broadcast(context, JobUpdate::Blocking { core: context.id, blocks });
        }
        self.is_active = !self.is_idle() || self.has_occupations();
    }
}

fn is_occupied(occupations: &[Occupation], shards: &[u16]) -> bool {
    occupations
        .iter()
        .any(|occupation| shards.iter().any(|shard| occupation.shards.contains(shard)))
}

fn acquirable_shards<'a>(
    occupations: &[Occupation],
    long_job: &'a LongJob,
) -> Option<&'a ShardSet> {
    match &long_job.hand {
        ShardHold::Wants(wanted) if !is_occupied(occupations, wanted) => Some(wanted),
        _ => None,
    }
}

fn busy_from_ns(context: &Context, occupation: &Occupation) -> u64 {
    match context.config.busy_reply_threshold_ms {
        ms if ms == 0 || !occupation.is_script => u64::MAX,
        ms => occupation.since_ns.saturating_add(ms.saturating_mul(1_000_000)),
    }
}
