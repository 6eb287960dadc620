//! A job: one EVAL, or one EXEC with a script among its commands. Until its end it can be undone.

use std::net::SocketAddr;

use engine::args::OwnedArgs;
use engine::command::spec::CommandSpec;
use engine::keyspace::Shard;
use lua::{Callee, Run};

use crate::connection::publication::Publication;
use crate::context::Context;
use crate::machine::io::ConnId;
use crate::mesh::lead::Period;
use crate::mesh::message::ForwardedHead;
use crate::mesh::scripts::Flags;
use crate::metrics::measure::Timing;
use crate::metrics::slowlog::SlowCommand;
use crate::placement::ShardSet;

/// One attempt at a job.
#[derive(Default)]
pub struct Job {
    /// The shards that it has read or changed. Each has an undo log.
    pub touched: ShardSet,
    /// The time of all its commands: that of the first.
    pub unix_ms: i64,
    pub lacks_memory: bool,
    pub has_written: bool,
    /// The most that the words of its writes can leave in the log.
    pub written_bytes: usize,
    pub publications: Vec<Publication>,
    pub published_bytes: usize,

    /// The replies so far, and for EXEC the end of each. A command without one runs at the end.
    pub replies: Vec<u8>,
    pub ends: Vec<usize>,
    pub watches: Watches,
    /// The client's database after the commands so far.
    pub db: u16,

    /// The script that runs, or ran last.
    pub script: Option<Running>,
    pub callee: Option<Callee>,
    pub run: Option<Box<Run>>,
    /// The last error of a command, which is not counted again if the script ends with it.
    pub last_error: Vec<u8>,
    /// The reply of the large command at which it has halted.
    pub large_reply: Option<Vec<u8>>,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub enum Watches {
    #[default]
    Unchecked,
    Hold,
    Changed,
}

#[derive(Clone, Copy)]
pub struct Running {
    pub flags: Flags,
    pub db: u16,
}

/// A job that goes on over several turns.
pub struct LongJob {
    pub work: Work,
    pub conn: ConnId,
    pub spec: &'static CommandSpec,
    pub command: OwnedArgs,
    pub job: Box<Job>,
    pub hand: Hand,
    /// The shards of its hand. No other command finds them between its slices.
    pub shards: Vec<Box<Shard>>,
    pub period: Period,
    pub was_leader: bool,
    pub began_ns: u64,
    pub ran_ns: u64,
    pub is_killed: bool,
    pub is_recalled: bool,
    /// The log has named it as slow.
    pub is_reported: bool,
    /// Its shards are with the thread of a large command.
    pub is_on_thread: bool,
}

#[derive(Clone, Copy)]
pub enum Work {
    Script,
    /// A long EXEC without a script. It has slices, as a script has, and it ends by itself.
    Transaction,
    /// A large command of this core's client.
    Command,
    /// The shards of a job that was given up, while a thread undoes its changes.
    Undo,
    /// One of another core's client.
    Forwarded {
        from: u16,
        head: ForwardedHead,
    },
}

/// A long job gets all its shards at once, so it never waits with one in hand.
pub enum Hand {
    Empty,
    Wants(ShardSet),
    Fetches { trip: u64, wanted: ShardSet },
    Holds { trip: u64, held: ShardSet, since_ns: u64, is_announced: bool },
}

impl LongJob {
    pub fn can_run(&self) -> bool {
        matches!(self.hand, Hand::Empty | Hand::Holds { .. }) && !self.is_on_thread
    }

    pub fn is_script(&self) -> bool {
        matches!(self.work, Work::Script)
    }

    /// By the flags that its script began with: a function may have been replaced since.
    pub fn may_write(&self) -> bool {
        self.job.has_written || self.job.script.is_some_and(|script| !script.flags.no_writes)
    }

    pub fn has_slices(&self) -> bool {
        matches!(self.work, Work::Script | Work::Transaction)
    }

    pub fn report_if_slow(&mut self, context: &Context, client: SocketAddr) {
        let ms = context.now.mono_ns.saturating_sub(self.began_ns) / 1_000_000;
        if let Some(callee) = &self.job.callee
            && (1..=ms).contains(&context.config.busy_reply_threshold_ms)
            && !std::mem::replace(&mut self.is_reported, true)
        {
            let (name, shards) = (callee.name().escape_ascii(), self.held());
            tracing::warn!(%name, %client, ?shards, ms, "a script still runs; SCRIPT KILL ends it");
        }
    }

    /// At its end, for the statistics of its command. Returns it if it is for SLOWLOG.
    pub fn note_time(&self, context: &mut Context) -> Option<SlowCommand> {
        let timing = Timing { began_ns: self.began_ns, sample: false };
        context.note_command(timing, self.spec, self.command.as_args())
    }

    pub fn held(&self) -> ShardSet {
        if let Hand::Holds { held, .. } = &self.hand { held.clone() } else { ShardSet::new() }
    }
}
