//! Methods and fields of earlier releases, on types that still exist.

#![expect(deprecated)]

use std::ops::{Deref, DerefMut};

use base::config::cluster::Cluster;
use base::machine::io::ConnId;
use base::placement::ShardSet;
use engine::args::Args;
use engine::command::spec::CommandSpec;
use engine::keyspace::digest::Digest;
use replication::group::Members;
use replication::group::roster::Roster;
use replication::ids::Index;
use replication::link::hello::DirectoryId;
use replication::version::Version;

use crate::context::Context;
use crate::context::auth::Auth;
use crate::core::Core;
use crate::long_jobs::LongJobs;
use crate::long_jobs::job::{LongJob, ShardHold};
use crate::mesh::fitness::DiskReport;
use crate::mesh::routing::job::JobUpdate;
use crate::mesh::routing::trip::Gather;
use crate::mesh::scripts::ScriptMessage;
use crate::mesh::scripts::ScriptOrigin;
use crate::metrics::calls::Calls;
use crate::metrics::measure::Timing;
use crate::metrics::slowlog::SlowCommand;
use crate::replica::members::Membership;
use crate::routes::scatter::state::Scatters;
use crate::routes::trip::state::{Purpose, Trips};
use crate::script::Scripts;

/// Version 0.2 had `users`, `failed_logins`, `acl_log` and `tokens` in the context itself.
impl Deref for Context {
    type Target = Auth;

    fn deref(&self) -> &Auth {
        &self.auth
    }
}

impl DerefMut for Context {
    fn deref_mut(&mut self) -> &mut Auth {
        &mut self.auth
    }
}

impl ScriptMessage {
    /// The successor of a deprecated variant.
    fn to_job_update(&self) -> Option<JobUpdate> {
        Some(match *self {
            ScriptMessage::Cached { .. } | ScriptMessage::Flushed { .. } => return None,
            ScriptMessage::Blocking { core, blocks } => JobUpdate::Blocking { core, blocks },
            ScriptMessage::Occupied(ref occupation) => JobUpdate::Occupied(occupation.clone()),
            ScriptMessage::Recalled(shard) => JobUpdate::Recalled(shard),
            ScriptMessage::Vacated { core, trip } => JobUpdate::Vacated { core, trip },
        })
    }
}

impl Scripts {
    /// Tells all cores when this one begins or ends to block the node.
    #[deprecated = "a core's `LongJobs` do this"]
    pub fn note_blocking(&mut self, context: &mut Context) {
        let blocks =
            context.config.busy_blocks_node && self.long.jobs.iter().any(|job| job.is_reported);
        if blocks != self.blocking.contains(&context.id) {
            self.tell(context, ScriptMessage::Blocking { core: context.id, blocks });
        }
    }

    /// The time at which the garbage or the jobs of these scripts next need a turn.
    #[deprecated = "a core's `LongJobs` do this"]
    pub fn next_wake_ns(&self, context: &Context) -> Option<u64> {
        let has_garbage = self.sandbox.as_ref().is_some_and(|sandbox| sandbox.has_garbage());
        match self.long.is_idle() && has_garbage {
            true => self.is_active.then_some(context.now.mono_ns),
            false => self.long.next_wake_ns(context),
        }
    }

    /// Applies a subcommand of SCRIPT at a follower. Returns true for KILL if a script runs here.
    #[deprecated = "use `cache_forwarded_script` and `LongJobs::kill_at_follower`"]
    pub fn obey_at_follower(&mut self, context: &mut Context, name: &str, args: Args<'_>) -> bool {
        match self.cache_update_for(context, (name, ScriptOrigin::Client), args) {
            Ok(Some(ScriptMessage::Flushed { .. })) => {
                self.tell(context, ScriptMessage::Flushed { stamp: None });
            }
            Ok(Some(update)) => self.tell(context, update),
            Ok(None) | Err(_) => {}
        }
        name == "kill" && self.long.kill_at_follower(context)
    }

    /// Applies a deprecated variant to the deprecated fields.
    pub(crate) fn on_former_update(&mut self, context: &Context, message: &ScriptMessage) {
        match message.to_job_update() {
            Some(JobUpdate::Blocking { core, blocks: true }) => self.blocking.push(core),
            Some(JobUpdate::Blocking { core, .. }) => self.blocking.retain(|other| *other != core),
            Some(update) => self.long.on_update(context, update),
            None => {}
        }
    }
}

impl Trips {
    /// Registers a trip that retries one blocked client's command. Returns the trip id.
    #[deprecated = "only a core starts trips"]
    pub fn begin_errand(&mut self, conn: ConnId, needed: ShardSet) -> u64 {
        self.request(Purpose::Wakeup { conn, needed })
    }
}

impl Scatters {
    #[deprecated = "only a core pools operations, so it is false"]
    pub fn needs_pooled_trip(&self) -> bool {
        false
    }
}

/// In a core, the store keeps the shards of jobs. With these methods the jobs keep them.
impl LongJobs {
    /// Starts a trip for the next job that needs shards. `last_id` counts the trips.
    #[deprecated = "only a core starts trips"]
    pub fn next_trip(&mut self, context: &Context, last_id: &mut u64) -> Option<Box<Gather>> {
        let (position, wanted) = self.next_borrower(context)?;
        let long_job = &mut self.jobs[position];
        *last_id += 1;
        let mut gather = Gather::new(context.id, *last_id, wanted.to_vec(), long_job.period);
        gather.accepts_copies = long_job.job.accepts_copies;
        long_job.hand = ShardHold::Fetches { trip: *last_id, wanted };
        Some(gather)
    }

    #[deprecated = "only a core starts trips"]
    pub fn has_trip(&self, id: u64) -> bool {
        self.borrower(id).is_some()
    }

    /// Handles a returned trip: its job, if it still exists, takes the shards or retries later.
    #[deprecated = "only a core starts trips"]
    pub fn on_trip(&mut self, context: &Context, gather: &mut Gather, is_usable: bool) {
        if let Some(position) = self.on_borrowed(context, gather.id, is_usable) {
            self.jobs[position].shards = std::mem::take(&mut gather.collected);
        }
    }
}

impl LongJob {
    /// Records the finished job's duration. Returns a SLOWLOG entry if the job was slow.
    #[deprecated = "a core counts and times its jobs"]
    pub fn note_time(&self, context: &mut Context) -> Option<SlowCommand> {
        let timing = Timing { began_ns: self.began_ns, is_sample: false };
        context.record_command(timing, self.spec, self.command.as_args(), self.job.replies.len())
    }
}

impl Calls {
    /// Takes back a call that `begin` has counted.
    #[deprecated = "count a call once it has completed"]
    pub fn take_back(&mut self, spec: &'static CommandSpec) {
        let counts = self.counts_mut(spec);
        counts.calls = counts.calls.saturating_sub(1);
    }

    /// Reclassifies a counted call as rejected.
    #[deprecated = "count a call once it has completed"]
    pub fn refuse(&mut self, spec: &'static CommandSpec) {
        self.take_back(spec);
        self.reject(spec);
    }
}

impl Membership {
    /// Handles the deprecated `Message::Full`.
    pub(crate) fn on_core_full(&mut self, core: u16, is_full: bool) {
        self.on_disk_report(core, DiskReport { is_full, latency_us: None });
    }
}

impl Core {
    /// Passes a deprecated variant to the jobs, and any other to the scripts.
    pub(crate) fn on_script_message(&mut self, message: ScriptMessage) {
        match message.to_job_update() {
            Some(update) => self.jobs.on_update(&self.context, update),
            None => self.scripts.on_news(&mut self.context, message),
        }
    }

    #[deprecated = "use `see().roster`"]
    pub fn roster(&self) -> &Roster {
        self.see().roster()
    }

    #[deprecated = "use `see().welcome`"]
    pub fn welcome(&self, directory: DirectoryId) -> Option<Cluster> {
        self.see().welcome(directory)
    }

    #[deprecated = "use `see().members`"]
    pub fn see_members(&self, shard: u16) -> Option<&Members> {
        self.see().members(shard)
    }

    #[deprecated = "use `see().forgotten_changes`"]
    pub fn see_forgotten_changes(&self) -> Option<u16> {
        self.see().forgotten_changes()
    }

    #[deprecated = "use `see().version`"]
    pub fn see_version(&self, shard: u16) -> Option<Version> {
        self.see().version(shard)
    }

    #[deprecated = "use `see().keys_gone`"]
    pub fn see_keys_gone(&self) -> (u64, u64) {
        self.see().keys_gone()
    }

    #[deprecated = "use `see().checkpoints_received`"]
    pub fn see_checkpoints_received(&self) -> u64 {
        self.see().checkpoints_received()
    }

    #[deprecated = "use `see().checkpoint_failed`"]
    pub fn see_checkpoint_failed(&self) -> bool {
        self.see().checkpoint_failed()
    }

    #[deprecated = "use `see().bytes_from_log`"]
    pub fn see_bytes_from_log(&self) -> u64 {
        self.see().bytes_from_log()
    }

    #[deprecated = "use `see().memory`"]
    pub fn see_memory(&self, shard: u16) -> Option<(Index, Digest)> {
        self.see().memory(shard)
    }

    #[deprecated = "use `see().passed_on`"]
    pub fn see_passed_on(&self) -> impl Iterator<Item = (usize, usize)> {
        self.see().passed_on()
    }
}
