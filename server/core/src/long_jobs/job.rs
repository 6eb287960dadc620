//! The state of a job: a script, a long EXEC or a large command. It can be undone until it ends.

use std::net::SocketAddr;

use base::machine::io::ConnId;
use base::placement::ShardSet;
use engine::args::OwnedArgs;
use engine::command::spec::CommandSpec;
use lua::{Callee, Run};

use crate::connection::publication::Publication;
use crate::context::Context;
use crate::context::counting::LoggedClient;
use crate::mesh::lead::LeaderEpoch;
use crate::mesh::routing::fan_out::CoreResponse;
use crate::mesh::routing::forward::ForwardedHead;
use crate::mesh::scripts::Flags;

/// Small commands of a job between two measurements of its memory.
pub(crate) const COMMANDS_PER_MEASUREMENT: usize = 8;

/// One attempt at a job.
#[derive(Default)]
pub struct Job {
    /// The shards that the job has read or changed. Each has an undo log.
    pub touched: ShardSet,
    /// The time seen by all commands of the job, fixed at the first one.
    pub unix_ms: i64,
    pub lacks_memory: bool,
    /// The job only reads, for a client of a replica port.
    pub accepts_copies: bool,
    pub has_written: bool,
    /// An upper bound on the log bytes that the arguments of the job's writes produce.
    pub written_bytes: usize,
    pub publications: Vec<Publication>,
    pub published_bytes: usize,
    /// The job logs its messages beside its writes (ADR 126).
    pub logs_messages: bool,

    /// The replies so far, and for EXEC the end of each. A command without one runs at the end.
    pub replies: Vec<u8>,
    pub ends: Vec<usize>,
    pub watches: WatchState,
    /// The client's database after the commands so far.
    pub db: u16,

    /// The script that runs, or ran last.
    pub script: Option<RunningScript>,
    pub callee: Option<Callee>,
    pub run: Option<Box<Run>>,
    /// The last error of a command, which is not counted again if the script ends with it.
    pub last_error: Vec<u8>,
    /// The reply of the large command at which the job is suspended.
    pub large_reply: Option<Vec<u8>>,
    /// The job runs as a [`LongJob`], so its script can pause anywhere.
    pub is_long: bool,
    /// Commands since the job's memory was measured, and the highest result.
    pub unmeasured_commands: usize,
    pub memory_bytes: usize,
    pub stats_request: Option<Box<CoreStatsRequest>>,
    /// Set once the job is to be rolled back. It outlasts the attempt.
    pub rollback: Option<Box<Rollback>>,
}

impl Job {
    /// Whether the transaction's command at this position has run without an error.
    pub(crate) fn has_succeeded(&self, position: usize) -> bool {
        let Some(&end) = self.ends.get(position) else { return false };
        let start = position.checked_sub(1).map_or(0, |before| self.ends[before]);
        self.replies[start..end].first().is_some_and(|byte| *byte != b'-')
    }
}

/// The failure of a script or transaction that asked for a rollback.
#[derive(Clone)]
pub struct Rollback {
    pub(crate) error: Vec<u8>,
    /// The position of the failed command in its transaction, from 1.
    pub(crate) command_number: usize,
    /// The shards on which the error depends.
    pub(crate) shards: ShardSet,
}

/// The statistics of the other cores, for a script that calls INFO.
pub struct CoreStatsRequest {
    pub ticket: u64,
    pub pending_cores: usize,
    pub responses: Vec<CoreResponse>,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub enum WatchState {
    #[default]
    Unchecked,
    /// No watched key has changed.
    Hold,
    Changed,
}

#[derive(Clone, Copy)]
pub struct RunningScript {
    pub flags: Flags,
    pub db: u16,
}

/// A job that spans several turns (event loop passes).
pub struct LongJob {
    pub work: JobKind,
    pub conn: ConnId,
    pub spec: &'static CommandSpec,
    pub command: OwnedArgs,
    pub job: Box<Job>,
    pub hand: ShardHold,
    pub epoch: LeaderEpoch,
    pub was_leader: bool,
    pub began_ns: u64,
    pub ran_ns: u64,
    pub is_killed: bool,
    /// The owner of one of the job's shards needs it back.
    pub is_recalled: bool,
    /// The job has been logged as slow.
    pub is_reported: bool,
    /// The job's shards are on the worker thread of a large command.
    pub is_on_thread: bool,
}

#[derive(Clone, Copy)]
pub enum JobKind {
    Script,
    /// A long EXEC without a script. It runs in time slices like a script, but always terminates.
    Transaction,
    /// A large command of this core's client.
    Command,
    /// Holds the shards of an aborted job while a worker thread undoes its changes.
    Undo,
    /// A large command forwarded by another core.
    Forwarded {
        from: u16,
        head: ForwardedHead,
    },
}

/// A long job's hold on its shards. It gets all at once, so it never waits while holding any.
pub enum ShardHold {
    Empty,
    Wants(ShardSet),
    /// The trip with this id is in flight.
    Fetches {
        trip: u64,
        wanted: ShardSet,
    },
    Holds {
        trip: u64,
        held: ShardSet,
        since_ns: u64,
        is_announced: bool,
    },
}

impl LongJob {
    pub(crate) fn can_run(&self) -> bool {
        matches!(self.hand, ShardHold::Empty | ShardHold::Holds { .. })
            && !self.is_on_thread
            && self.job.stats_request.as_ref().is_none_or(|request| request.pending_cores == 0)
    }

    pub fn is_script(&self) -> bool {
        matches!(self.work, JobKind::Script)
    }

    /// Uses the flags from the script's start, since a function may have been replaced meanwhile.
    pub fn may_write(&self) -> bool {
        self.job.has_written || self.job.script.is_some_and(|script| !script.flags.no_writes)
    }

    /// Whether the job runs in time slices on its core, rather than on a worker thread.
    pub(crate) fn has_slices(&self) -> bool {
        matches!(self.work, JobKind::Script | JobKind::Transaction)
    }

    pub(crate) fn report_if_slow(&mut self, context: &Context, client: SocketAddr) {
        let ms = context.now.mono_ns.saturating_sub(self.began_ns) / 1_000_000;
        if let Some(callee) = &self.job.callee
            && (1..=ms).contains(&context.config.busy_reply_threshold_ms)
            && !std::mem::replace(&mut self.is_reported, true)
        {
            let (name, shards) = (callee.name().escape_ascii(), self.held());
            tracing::warn!(
                %name, %client, ?shards, ms,
                "slow script is still running; stop it with SCRIPT KILL"
            );
        }
    }

    /// Counts the job's command, which has ended.
    pub(crate) fn count(&self, context: &mut Context, client: LoggedClient<'_>) {
        let started = context.started_at(self.spec, self.began_ns);
        let args = self.command.as_args();
        context.complete_command(started, self.spec, args, self.job.replies.len(), client);
    }

    /// The trip whose shards the job holds.
    pub(crate) fn trip(&self) -> Option<u64> {
        if let ShardHold::Holds { trip, .. } = self.hand { Some(trip) } else { None }
    }

    pub fn held(&self) -> ShardSet {
        if let ShardHold::Holds { held, .. } = &self.hand { held.clone() } else { ShardSet::new() }
    }
}
