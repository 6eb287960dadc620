//! The scripts of a core: their cache and their sandbox. They run as jobs.
//!
//! - [`source`]: shebang and compilation. [`cache`]: known scripts. [`command`]: SCRIPT.
//! - [`sharing`]: copies the cache to other nodes.
//! - `libraries`: known functions. `top_level`: their registration. `function_command`: FUNCTION.
//!
//! `routes::job` runs scripts.

pub mod cache;
pub mod command;
mod function_command;
mod libraries;
pub mod log;
pub(crate) mod sharing;
pub mod source;
pub mod top_level;

use std::sync::Arc;

use base::limits::IDLE_BUFFER_BYTES_MAX;
use cache::{Cache, RunHints};
use engine::args::Args;
use engine::command::property::Property;
use engine::command::spec::CommandSpec;
use engine::command::spec::flag::READONLY;
use engine::error::{CommandError, CommandResult, NOT_AN_INTEGER};
use libraries::{Libraries, NOT_FOUND};
use log::Log;
pub use lua::functions as offline;
use lua::{Callee, Sandbox, Sha, sha_of};
use source::{count_keys, parse_sha, split_shebang};
use top_level::TopLevelHost;

use crate::context::Context;
use crate::long_jobs::LongJobs;
use crate::long_jobs::job::{Job, RunningScript};
use crate::mesh::message::Message;
use crate::mesh::scripts::{Flags, Script, ScriptLoad, ScriptMessage, ScriptOrigin};
use crate::metrics::scripts::ScriptStats;

const NO_SCRIPT: CommandError = CommandError::new("NOSCRIPT No matching script. Please use EVAL.");

#[derive(Default)]
pub struct Scripts {
    pub cache: Cache,
    pub sharing: sharing::Sharing,
    libraries: Libraries,
    /// Created for the first script. Taken out while a script runs.
    pub sandbox: Option<Box<Sandbox>>,
    /// `end_turn` has work to do.
    pub is_active: bool,
    spare_job: Option<Box<Job>>,
    undone_jobs: u64,
    pub log: Log,
}

impl Scripts {
    pub fn source(&self, callee: &Callee) -> Option<&[u8]> {
        match callee {
            Callee::Script(sha) => Some(&self.cache.get(sha)?.script.source),
            Callee::Function(name) => self.libraries.source(name),
        }
    }

    /// Flags and hints of the cached script or function that a command calls.
    pub fn find(&self, spec: &CommandSpec, args: Args<'_>) -> Option<(Flags, RunHints)> {
        match calls_function(spec) {
            true => self.libraries.get(args.at(1)).map(|entry| (entry.flags, entry.habits)),
            false => self
                .cache
                .get(&script_sha(spec, args)?)
                .map(|entry| (entry.script.flags, entry.habits)),
        }
    }

    /// Whether this core can run a command's script or function without first loading its code.
    pub(crate) fn is_loaded(&self, spec: &CommandSpec, args: Args<'_>) -> bool {
        match calls_function(spec) {
            true => self.libraries.get(args.at(1)).is_some_and(|it| it.function.is_some()),
            false => script_sha(spec, args)
                .and_then(|sha| self.cache.get(&sha))
                .is_some_and(|it| it.function.is_some()),
        }
    }

    /// Protects a script that runs on another core from eviction here. Returns its hints.
    pub(crate) fn mark_used(
        &mut self,
        spec: &CommandSpec,
        args: Args<'_>,
    ) -> Option<&mut RunHints> {
        if calls_function(spec) {
            return self.libraries.get_mut(args.at(1)).map(|entry| &mut entry.habits);
        }
        let entry = self.cache.get_mut(&script_sha(spec, args)?)?;
        entry.was_used = true;
        Some(&mut entry.habits)
    }

    /// Synchronizes the libraries with the system keyspace.
    pub fn follow(&mut self, context: &Context) {
        self.libraries.follow(context.system.records());
        self.is_active |= self.sandbox.is_some();
    }

    /// Whether a command is a script with the `no-writes` flag.
    pub(crate) fn only_reads(&self, spec: &CommandSpec, args: Args<'_>) -> bool {
        spec.is_script()
            && match self.find(spec, args) {
                Some((flags, _)) => flags.no_writes,
                None => split_shebang(args.at(1)).is_ok_and(|(flags, _)| flags.no_writes),
            }
    }

    pub(crate) fn new_job(&mut self, db: u16, is_out_of_memory: bool) -> Box<Job> {
        let mut job = self.spare_job.take().unwrap_or_default();
        job.db = db;
        job.lacks_memory = is_out_of_memory;
        job
    }

    /// Starts a command's script in `job`, if `admit` accepts its flags. Returns whether the
    /// script's last run was long.
    pub fn start(
        &mut self,
        context: &mut Context,
        job: &mut Job,
        (spec, args): (&CommandSpec, Args<'_>),
        admit: impl FnOnce(&Context, Flags) -> CommandResult,
    ) -> Result<bool, CommandError> {
        let (callee, function, mut flags, hints, key_count);
        if calls_function(spec) {
            self.libraries.follow(context.system.records());
            let mut entry = self.libraries.get(args.at(1)).ok_or(NOT_FOUND)?;
            key_count = count_keys(args, CommandError::new("ERR Bad number of keys provided"))?;
            if entry.function.is_none() {
                let host = TopLevelHost::without_limit(context, &mut self.log);
                entry = self.libraries.instantiate(
                    args.at(1),
                    self.sandbox.get_or_insert_default(),
                    host,
                )?;
            }
            callee = Callee::Function(entry.name.clone());
            flags = entry.flags;
            hints = entry.habits;
            function = entry.function.as_ref().ok_or(NOT_FOUND)?;
        } else {
            let sha = script_sha(spec, args).ok_or(NO_SCRIPT)?;
            key_count = count_keys(args, NOT_AN_INTEGER)?;
            if has_source(spec) && self.cache.get(&sha).is_none() {
                let script = Arc::new(source::compile(sha, args.at(1))?);
                self.tell(context, self.load_update(context, script, false, ScriptOrigin::Client));
            }
            let entry = self.cache.get_mut(&sha).ok_or(NO_SCRIPT)?;
            callee = Callee::Script(sha);
            flags = entry.script.flags;
            hints = entry.habits;
            entry.was_used = entry.function.is_some();
            let load = || self.sandbox.get_or_insert_default().load(&entry.script.code);
            function = entry.function.get_or_insert_with(load);
        }
        if spec.has(READONLY) && flags.has_shebang && !flags.no_writes {
            return Err(CommandError::new(
                "ERR Can not execute a script with write flag using *_ro command.",
            ));
        }
        flags.no_writes |= spec.has(READONLY);
        admit(context, flags)?;
        let sandbox = self.sandbox.get_or_insert_default();
        sandbox.set_version(context.config.discovery.version);
        let run = sandbox.start(function, &callee, args.tail(3), key_count);
        job.run = Some(run.ok_or(CommandError::new("ERR not enough memory"))?);
        job.script = Some(RunningScript { flags, db: job.db });
        job.callee = Some(callee);
        Ok(hints.is_long)
    }

    /// Updates the hints of the script that a job ran last.
    pub(crate) fn learn(&mut self, job: &Job, update: impl FnOnce(&mut RunHints)) {
        let hints = job.callee.as_ref().and_then(|callee| match callee {
            Callee::Script(sha) => Some(&mut self.cache.get_mut(sha)?.habits),
            Callee::Function(name) => Some(&mut self.libraries.get_mut(name)?.habits),
        });
        if let Some(hints) = hints {
            update(hints);
        }
    }

    /// Resets a job after an attempt was undone.
    pub fn reset(&mut self, job: &mut Job, db: u16) {
        self.undone_jobs += u64::from(!job.touched.is_empty());
        if let (Some(sandbox), Some(run)) = (&mut self.sandbox, job.run.take()) {
            sandbox.abandon(*run);
        }
        *job = Job {
            db,
            lacks_memory: job.lacks_memory,
            accepts_copies: job.accepts_copies,
            rollback: job.rollback.take(),
            ..Job::default()
        };
        self.is_active = true;
    }

    /// Keeps a finished job's allocation for reuse.
    pub fn keep(&mut self, mut job: Box<Job>) {
        let mut replies = std::mem::take(&mut job.replies);
        replies.clear();
        if replies.capacity() <= IDLE_BUFFER_BYTES_MAX {
            *job = Job { replies, ..Job::default() };
            self.spare_job = Some(job);
        }
        self.is_active |= self.has_garbage();
    }

    /// Applies a cache update on this core and sends it to all other cores.
    pub fn tell(&mut self, context: &mut Context, update: ScriptMessage) {
        for core in context.other_cores() {
            context.outbox.send(core, Message::Scripts(Box::new(update.clone())));
        }
        self.on_news(context, update);
    }

    /// Applies a cache update, from any core.
    pub(crate) fn on_news(&mut self, context: &mut Context, update: ScriptMessage) {
        self.is_active = true;
        match update {
            ScriptMessage::Cached { script, load } => {
                let spared = self.cache.insert(script, load);
                // Share these scripts again: other nodes do not see their use, and evict them now.
                for script in if context.config.is_member() { spared } else { Vec::new() } {
                    if self.cache.get(&script.sha).is_some() {
                        self.tell(
                            context,
                            self.load_update(context, script, false, ScriptOrigin::Client),
                        );
                    }
                }
            }
            ScriptMessage::Flushed { stamp } => self.cache.flush(stamp),
        }
    }

    /// Frees removed functions and runs one step of Lua garbage collection.
    pub fn end_turn(&mut self, jobs: &LongJobs) {
        let should_collect = jobs.is_idle() && self.has_garbage();
        if let Some(sandbox) = &mut self.sandbox {
            let retired = self.cache.retired.drain(..).chain(self.libraries.retired.drain(..));
            retired.for_each(|function| sandbox.unload(function));
            if should_collect {
                sandbox.collect_slice();
            }
        }
        self.is_active = self.has_garbage();
    }

    /// Script statistics for INFO.
    pub(crate) fn figures(&self, context: &Context, jobs: &LongJobs) -> ScriptStats {
        ScriptStats {
            cached: self.cache.count(),
            cached_bytes: self.cache.bytes,
            libraries: [
                self.libraries.records.len(),
                self.libraries.function_count(),
                self.libraries.records.values().map(|record| record.len()).sum(),
            ],
            evicted: self.cache.evicted,
            sandbox_bytes: self.sandbox.as_ref().map_or(0, |sandbox| sandbox.used_bytes()),
            function_bytes: self.sandbox.as_ref().map_or(0, |sandbox| sandbox.function_bytes()),
            long: jobs.script_count(),
            large_commands: jobs.large_commands,
            undone: self.undone_jobs,
            busy_shards: jobs.busy_shards(context).len(),
        }
    }

    pub(crate) fn reset_figures(&mut self) {
        self.cache.evicted = 0;
        self.undone_jobs = 0;
    }

    fn load_update(
        &self,
        context: &Context,
        script: Arc<Script>,
        is_pinned: bool,
        source: ScriptOrigin,
    ) -> ScriptMessage {
        let stamp = self.cache.next_stamp(context.now);
        ScriptMessage::Cached { script, load: ScriptLoad { stamp, is_pinned, origin: source } }
    }

    pub(crate) fn has_garbage(&self) -> bool {
        self.sandbox.as_ref().is_some_and(|sandbox| sandbox.has_garbage())
    }

    fn compile(&self, source: &[u8]) -> Result<Arc<Script>, CommandError> {
        let sha = sha_of(source);
        match self.cache.get(&sha) {
            Some(cached) => Ok(Arc::clone(&cached.script)),
            None => source::compile(sha, source).map(Arc::new),
        }
    }
}

fn calls_function(spec: &CommandSpec) -> bool {
    spec.is(Property::CallsFunction)
}

fn has_source(spec: &CommandSpec) -> bool {
    !spec.is(Property::CallsBySha)
}

fn script_sha(spec: &CommandSpec, args: Args<'_>) -> Option<Sha> {
    if has_source(spec) { Some(sha_of(args.at(1))) } else { parse_sha(args.at(1)) }
}
