//! A large command or log entry that a core runs on a background thread (`docs/adr/0053`).
//!
//! Invariant: the work owns its shards meanwhile, and touches nothing else.

use archive::standby::Batch;
use bytes::Bytes;
use engine::args::{Args, OwnedArgs};
use engine::classes::Classes;
use engine::command::call::{self, Call, Run, ServerCommand, WorkBound};
use engine::command::events::{Observation, Observed};
use engine::command::spec::CommandSpec;
use engine::command::spec::flag::{BLOCKING, WRITE};
use engine::error::CommandError;
use engine::keyspace::notices::Client;
use engine::keyspace::{Shards, Space};
use engine::replay::apply::{ApplyError, apply};
use engine::reply::{Protocol, Reply};
use engine::rng::Rng;
use engine::settings::Settings;
use replication::ids::Index;

use super::exchange::RestoreBatch;
use crate::limits::{LARGE_VALUE_FACTOR, LARGE_WORDS_FACTOR, LARGE_WORDS_MIN};

#[derive(Debug)]
pub enum LargeWork {
    Command(Box<LargeCommand>),
    Entry(Box<LargeEntry>),
    Batch(Box<LargeBatch>),
    Undo(Box<LargeUndo>),
    Merge(Box<LargeMerge>),
    Rdb(Box<super::rdb_transfer::RdbTransfer>),
}

impl LargeWork {
    pub fn run(&mut self) {
        match self {
            LargeWork::Command(command) => command.run(),
            LargeWork::Entry(entry) => entry.run(),
            LargeWork::Batch(it) => {
                it.result = it.batch.apply_sharing(&mut it.shards, &it.settings)
            }
            LargeWork::Undo(undo) => undo.run(),
            LargeWork::Merge(merge) => {
                _ = merge.run_within(merge.request.timeout_ms as usize * 1_000_000)
            }
            LargeWork::Rdb(transfer) => transfer.run(),
        }
    }
}

/// The results of a search query from all shards.
#[derive(Debug)]
pub struct LargeMerge {
    /// The time that the shards took. Only FT.HYBRID and FT.PROFILE measure it.
    pub elapsed_ns: u64,
    pub id: u64,
    pub request: std::sync::Arc<search::request::Request>,
    pub partial: search::rows::Partial,
    pub protocol: Protocol,
    pub reply: Vec<u8>,
    pub result: search::Result<Option<engine::search::Cursor>>,
}

impl LargeMerge {
    /// False if it needs more than `ns` of estimated time.
    pub fn run_within(&mut self, ns: usize) -> bool {
        let mut reply = Reply::new(&mut self.reply, self.protocol);
        let mut budget = search::Budget(ns);
        self.result = engine::search::write_result(
            &mut reply,
            &self.request,
            &self.partial,
            self.elapsed_ns,
            &mut budget,
        );
        self.result.is_ok() || !budget.is_spent()
    }
}

/// A log entry that a follower applies. It is durable and decided: no cross-shard transaction in it
/// can still abort.
pub struct LargeEntry {
    pub shard: u16,
    pub index: Index,
    pub effects: Bytes,
    /// Holds only `shard`.
    pub shards: Shards,
    pub settings: Settings,
    pub result: Result<(), ApplyError>,
}

impl LargeEntry {
    fn run(&mut self) {
        self.result = apply(&mut self.shards, self.shard.into(), &self.settings, &self.effects);
    }
}

impl std::fmt::Debug for LargeEntry {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "entry {} of shard {}", self.index.0, self.shard)
    }
}

/// A batch that the leader of a standby applies.
pub struct LargeBatch {
    pub batch: Batch,
    /// Holds only its shard.
    pub shards: Shards,
    pub settings: Settings,
    pub result: archive::Result<()>,
}

impl std::fmt::Debug for LargeBatch {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.batch.fmt(f)
    }
}

/// Shards whose undo logs are long.
pub struct LargeUndo {
    /// The id of the cross-core operation (trip) that borrowed the shards.
    pub trip: u64,
    pub shards: Shards,
    pub settings: Settings,
}

impl LargeUndo {
    fn run(&mut self) {
        (0..self.shards.count()).for_each(|index| self.shards.undo(index, &self.settings));
    }
}

impl std::fmt::Debug for LargeUndo {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "undo of trip {}", self.trip)
    }
}

pub struct LargeCommand {
    /// The id of the cross-core gather (trip) that collected the shards.
    pub trip: u64,
    pub spec: &'static CommandSpec,
    pub words: OwnedArgs,
    pub shards: Shards,
    pub settings: Settings,
    pub db: u16,
    /// The shards to which keyspace-wide commands are restricted ([`Space::scope`]).
    pub scope: Option<std::ops::Range<u16>>,
    pub protocol: Protocol,
    pub now_ms: i64,
    pub keeps_expired: bool,
    pub no_touch: bool,
    /// The element limit that the command exceeded.
    pub elements_max: usize,
    /// If keys are observed: the client, whether its reads are tracked, and the wanted events.
    pub observer: Option<(Client, bool, Classes)>,
    /// Whether the effects must end up in one buffer, as the entry of a Raft group must.
    pub joins_effects: bool,
    pub rng: Rng,
    pub reply: Vec<u8>,
    /// The result of MIGRATE, in place of a reply.
    pub packed: Option<Result<RestoreBatch, CommandError>>,
}

/// Whether a command is large without an attempt to run it: it has very many arguments, or writes
/// very long ones.
pub fn has_large_words(
    spec: &CommandSpec,
    args: Args<'_>,
    elements_max: usize,
    settings: &Settings,
) -> bool {
    let args_max = elements_max.saturating_mul(LARGE_WORDS_FACTOR).max(LARGE_WORDS_MIN);
    let writes_much =
        spec.has(WRITE) && args.span_bytes() / LARGE_VALUE_FACTOR >= settings.shared_bytes_min;
    (args.len() > args_max || writes_much && elements_max < usize::MAX) && !spec.has(BLOCKING)
}

impl LargeCommand {
    fn run(&mut self) {
        self.shards.received = self.words.shared().cloned();
        self.call_handler();
        self.shards.received = None;
        if self.joins_effects {
            self.shards.held_mut().for_each(|shard| shard.effects.join());
        }
    }

    fn call_handler(&mut self) {
        let LargeCommand { spec, db, now_ms, .. } = *self;
        let args = self.words.as_args();
        let is_first_attempt = has_large_words(spec, args, self.elements_max, &self.settings)
            || self.shards.may_have_cold_values
                && self.shards.needed_entries(db, spec, args, |_| {})
                    >= engine::tier::Residency::Cold;
        if self.shards.may_have_cold_values
            && let Err(error) = self.shards.load_within_limit(db, spec, args, &self.settings)
        {
            return match spec.run {
                Run::Engine(_) => Reply::new(&mut self.reply, self.protocol).error(error.0),
                _ => self.packed = Some(Err(error)),
            };
        }
        let handler = match spec.run {
            Run::Engine(handler) => handler,
            Run::Server(ServerCommand::Search) => engine::command::search::define,
            _ => {
                let mut space = Space::new(&mut self.shards, &self.settings, db, now_ms);
                return self.packed = Some(RestoreBatch::dump(&mut space, args));
            }
        };
        let observation = self.observer.map(|(client, is_tracked, classes)| {
            let command = Observed { spec, args, db, now_ms, client, is_tracked, classes };
            Observation::begin(&self.shards, command)
        });
        let mut space = Space::new(&mut self.shards, &self.settings, db, now_ms);
        space.scope = self.scope.clone();

        space.notes_access = is_first_attempt && !self.no_touch;
        space.keeps_expired = self.keeps_expired;
        let (reply, rng) = (Reply::new(&mut self.reply, self.protocol), &mut self.rng);
        let elements_max = if is_first_attempt { usize::MAX } else { self.elements_max };
        let bound = WorkBound { elements_max, ..WorkBound::NONE };
        let mut call = Call { args, space, reply, rng, block: None, bound, shared: None };
        let (is_read, before) = (!spec.has(WRITE), call.space.lookups());
        let mut has_failed = call::run(handler, is_read, &mut call);
        if !is_first_attempt {
            // This run repeated the core's attempt, whose lookups are already counted.
            let attempt = call.space.lookups();
            if call.bound.is_exceeded {
                call.bound = WorkBound::NONE;
                call.reply.truncate(0);
                call.space.set_lookups(&before);
                has_failed = call::run(handler, is_read, &mut call);
            }
            call.space.uncount_lookups(&before, &attempt);
        }
        if let Some(block) = call.block.take().filter(|_| self.settings.is_in_transaction) {
            block.in_transaction.write(&mut call.reply);
        }
        if let Some(observation) = observation {
            observation.end(&mut self.shards, has_failed);
        }
    }
}

impl std::fmt::Debug for LargeCommand {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} of trip {}", self.spec.full_name, self.trip)
    }
}
