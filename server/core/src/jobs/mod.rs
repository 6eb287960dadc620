//! Jobs that span several event loop passes: long scripts, long transactions and large commands.
//!
//! Invariant: no client or log sees half of a job. A job that cannot finish is undone (ADR 37).
//!
//! - [`job`]: the state of one job. [`timer`]: the length of its time slices.
//!
//! Jobs are run by `dispatch/scripts.rs`, `dispatch/slice.rs` and `dispatch/large.rs`.

pub mod job;
pub mod timer;

use std::collections::VecDeque;

use base::limits::{
    SCRIPT_GRACE_NS, SCRIPT_HURRIED_NS, SCRIPT_SLICE_NS_MAX, SCRIPT_SLICE_NS_MIN, SCRIPT_YIELD_NS,
};
use base::placement::ShardSet;
use engine::command::spec::flag::WRITE;
use job::{Hand, LongJob, Work};
use replication::buggify::{self, Point};

use crate::context::Context;
use crate::mesh::message::Gather;
use crate::mesh::message::Message;
use crate::mesh::question::Question;
use crate::mesh::question::{Answer, Asker};
use crate::mesh::scripts::JobNews;
use crate::mesh::scripts::{Occupation, RunningFunction};

/// The long jobs of this core, and the shards that jobs of any core occupy.
#[derive(Default)]
pub struct LongJobs {
    /// The first runnable job gets the next time slice.
    pub jobs: VecDeque<LongJob>,
    /// Ids of the trips (requests to borrow shards) in flight, including those of ended jobs.
    trips: Vec<u64>,
    occupations: Vec<Occupation>,
    /// No trip starts before this time, so that waiting commands run first.
    not_before_ns: u64,
    last_slice_end_ns: u64,
    /// The clients of CLIENT PAUSE that wait for large writes.
    pub pausers: Vec<Asker>,
    /// With `busy-blocks-node`: the cores that have a script over the threshold.
    blocking: Vec<u16>,
    /// There is work for the next turn.
    pub(crate) is_active: bool,
    pub(crate) large_commands: u64,
}

impl LongJobs {
    pub fn is_idle(&self) -> bool {
        self.jobs.is_empty() && self.trips.is_empty()
    }

    /// Whether a standalone large command writes. CLIENT PAUSE undoes the other jobs.
    pub fn has_large_write(&self) -> bool {
        self.jobs.iter().any(|long| !long.has_slices() && long.spec.has(WRITE))
    }

    pub fn has_occupations(&self) -> bool {
        !self.occupations.is_empty()
    }

    pub fn is_occupied(&self, shards: &[u16]) -> bool {
        is_occupied(&self.occupations, shards)
    }

    /// Shards held for so long that commands waiting for them get an error.
    pub fn busy_shards(&self, context: &Context) -> ShardSet {
        let busy =
            self.occupations.iter().filter(|one| busy_from_ns(context, one) <= context.now.mono_ns);
        busy.flat_map(|one| one.shards.iter().copied()).collect()
    }

    /// Marks and returns the next job that has held its shards long enough to be announced.
    pub fn next_occupation(&mut self, context: &Context) -> Option<Occupation> {
        let after_ns = buggify::limit(Point::ScriptAnnouncedSoon, SCRIPT_HURRIED_NS, 0);
        self.jobs.iter_mut().find_map(|long| match &mut long.hand {
            Hand::Holds { trip, held, since_ns, is_announced: is_announced @ false }
                if context.now.mono_ns >= *since_ns + after_ns =>
            {
                *is_announced = true;
                Some(Occupation {
                    core: context.id,
                    trip: *trip,
                    shards: held.clone(),
                    since_ns: *since_ns,
                    is_script: matches!(long.work, Work::Script),
                })
            }
            _ => None,
        })
    }

    /// Starts a trip for the next job that needs shards. `last_id` is this core's trip counter.
    pub fn next_trip(&mut self, context: &Context, last_id: &mut u64) -> Option<Box<Gather>> {
        if context.now.mono_ns < self.not_before_ns {
            return None;
        }
        let (wanted, long) = self
            .jobs
            .iter_mut()
            .find_map(|long| Some((wanted_now(&self.occupations, long)?.clone(), long)))?;
        *last_id += 1;
        self.trips.push(*last_id);
        long.hand = Hand::Fetches { trip: *last_id, wanted: wanted.clone() };
        let mut gather = Gather::new(context.id, *last_id, wanted.to_vec(), long.period);
        gather.accepts_copies = long.job.accepts_copies;
        Some(gather)
    }

    pub fn has_trip(&self, id: u64) -> bool {
        self.trips.contains(&id)
    }

    /// Handles a returned trip: its job, if it still exists, takes the shards or retries later.
    pub fn on_trip(&mut self, context: &Context, gather: &mut Gather, is_usable: bool) {
        self.trips.retain(|trip| *trip != gather.id);
        for long in &mut self.jobs {
            long.hand = match &long.hand {
                Hand::Fetches { trip, wanted } if *trip == gather.id && is_usable => {
                    long.shards = std::mem::take(&mut gather.collected);
                    Hand::Holds {
                        trip: *trip,
                        held: wanted.clone(),
                        since_ns: context.now.mono_ns,
                        is_announced: false,
                    }
                }
                Hand::Fetches { trip, wanted } if *trip == gather.id => {
                    self.not_before_ns = context.now.mono_ns + SCRIPT_YIELD_NS;
                    Hand::Wants(wanted.clone())
                }
                _ => continue,
            };
        }
    }

    /// Dequeues the next runnable job, with its slice length. A new job gets full slices, since
    /// commands may be waiting for its shards. An older job gets a fifth of a busy core.
    pub fn take_next(&mut self, now_ns: u64) -> Option<(LongJob, u64)> {
        let long = self.jobs.remove(self.jobs.iter().position(LongJob::can_run)?)?;
        let share_ns = now_ns.saturating_sub(self.last_slice_end_ns) / 4;
        let least_ns =
            if long.ran_ns < SCRIPT_HURRIED_NS { SCRIPT_SLICE_NS_MAX } else { SCRIPT_SLICE_NS_MIN };
        Some((long, share_ns.clamp(least_ns, SCRIPT_SLICE_NS_MAX)))
    }

    /// Takes the job that holds the shards of this trip.
    pub fn take_holder(&mut self, id: u64) -> Option<LongJob> {
        let holds = |long: &LongJob| matches!(long.hand, Hand::Holds { trip, .. } if trip == id);
        self.jobs.remove(self.jobs.iter().position(holds)?)
    }

    /// Passes another core's statistics to the script that has asked for them, if it still runs.
    pub(crate) fn on_survey_answer(&mut self, ticket: u64, answer: Answer) {
        let mut surveys = self.jobs.iter_mut().filter_map(|long| long.job.survey.as_mut());
        if let Some(survey) = surveys.find(|survey| survey.ticket == ticket) {
            survey.answers.push(answer);
            survey.missing -= 1;
        }
    }

    pub fn script_count(&self) -> usize {
        self.jobs.iter().filter(|long| long.is_script()).count()
    }

    /// Whether a script of any core is known to run.
    pub fn has_scripts(&self) -> bool {
        self.script_count() > 0 || self.occupations.iter().any(|one| one.is_script)
    }

    pub fn on_slice_end(&mut self, now_ns: u64) {
        self.last_slice_end_ns = now_ns;
    }

    /// SCRIPT KILL. Spares jobs that have just started or are waiting for shards.
    pub fn kill(&mut self, context: &Context) -> u64 {
        let age_ns =
            SCRIPT_GRACE_NS.min(context.config.busy_reply_threshold_ms.saturating_mul(1_000_000));
        let is_old = |long: &&mut LongJob| match long.hand {
            Hand::Empty => context.now.mono_ns >= long.began_ns + age_ns,
            Hand::Holds { since_ns, .. } => context.now.mono_ns >= since_ns + age_ns,
            Hand::Wants(_) | Hand::Fetches { .. } => false,
        };
        self.jobs.iter_mut().filter(|long| long.job.callee.is_some()).filter(is_old).fold(
            0,
            |count, long| {
                long.is_killed = true;
                count + 1
            },
        )
    }

    /// The oldest call of a function.
    pub fn running_function(&self, context: &Context) -> Answer {
        let calls = self.jobs.iter().filter_map(|long| Some((long, long.job.callee.as_ref()?)));
        let oldest =
            calls.filter(|(_, callee)| callee.is_function()).min_by_key(|(long, _)| long.began_ns);
        let Some((long, callee)) = oldest else { return Answer::Done };
        Answer::Function(Box::new(RunningFunction {
            name: callee.name().into(),
            command: long.command.clone(),
            duration_ms: context.now.mono_ns.saturating_sub(long.began_ns) / 1_000_000,
        }))
    }

    pub(crate) fn next_wake_ns(&self, context: &Context) -> Option<u64> {
        let now_ns = context.now.mono_ns;
        let jobs = self.jobs.iter().filter_map(|long| match long.hand {
            _ if long.can_run() => Some(now_ns),
            Hand::Holds { since_ns, is_announced: false, .. } => {
                Some(now_ns.max(since_ns + SCRIPT_HURRIED_NS))
            }
            _ => wanted_now(&self.occupations, long).map(|_| self.not_before_ns.max(now_ns)),
        });
        let busy = self.occupations.iter().map(|one| busy_from_ns(context, one));
        jobs.chain(busy.filter(|at_ns| *at_ns > now_ns)).min()
    }

    /// A follower runs read-only scripts itself. Returns whether a KILL is for this node alone.
    pub fn kill_at_follower(&mut self, context: &mut Context) -> bool {
        if !self.has_scripts() {
            context.tell_others_of(&Question::KillScripts);
        }
        self.has_scripts()
    }

    /// Applies a job update on this core and sends it to all other cores.
    pub(crate) fn broadcast(&mut self, context: &mut Context, news: JobNews) {
        for core in context.other_cores() {
            context.outbox.send(core, Message::Jobs(Box::new(news.clone())));
        }
        self.on_news(context, news);
    }

    pub(crate) fn on_news(&mut self, context: &Context, news: JobNews) {
        self.is_active = true;
        match news {
            JobNews::Blocking { core, blocks: true } => self.blocking.push(core),
            JobNews::Blocking { core, .. } => self.blocking.retain(|other| *other != core),
            JobNews::Occupied(occupation) => self.occupations.push(occupation),
            JobNews::Recalled(shard) => {
                for long in &mut self.jobs {
                    long.is_recalled |= long.held().contains(&shard);
                }
            }
            JobNews::Vacated { core, trip } => {
                self.occupations.retain(|one| (one.core, one.trip) != (core, trip));
                // The jobs of other cores run before the next one of this core.
                self.not_before_ns =
                    context.now.mono_ns + SCRIPT_YIELD_NS * (1 + u64::from(core == context.id));
            }
        }
    }

    /// Whether all commands get BUSY, because of `busy-blocks-node`.
    pub(crate) fn blocks_node(&self) -> bool {
        !self.blocking.is_empty()
    }

    pub(crate) fn end_turn(&mut self, context: &mut Context) {
        let blocks =
            context.config.busy_blocks_node && self.jobs.iter().any(|long| long.is_reported);
        if blocks != self.blocking.contains(&context.id) {
            self.broadcast(context, JobNews::Blocking { core: context.id, blocks });
        }
        self.is_active = !self.is_idle() || self.has_occupations();
    }
}

fn is_occupied(occupations: &[Occupation], shards: &[u16]) -> bool {
    occupations.iter().any(|one| shards.iter().any(|shard| one.shards.contains(shard)))
}

fn wanted_now<'a>(occupations: &[Occupation], long: &'a LongJob) -> Option<&'a ShardSet> {
    match &long.hand {
        Hand::Wants(wanted) if !is_occupied(occupations, wanted) => Some(wanted),
        _ => None,
    }
}

fn busy_from_ns(context: &Context, occupation: &Occupation) -> u64 {
    match context.config.busy_reply_threshold_ms {
        ms if ms == 0 || !occupation.is_script => u64::MAX,
        ms => occupation.since_ns.saturating_add(ms.saturating_mul(1_000_000)),
    }
}
