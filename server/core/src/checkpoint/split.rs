//! Checkpoints after an online split (ADR 95). The parents' files and all logs stay until every
//! new shard of the node has a checkpoint. A parent's files are listed under its number.

use base::directory::catalogue::Files;
use engine::keyspace::ShardBits;
use replication::ids::Index;

use super::Checkpoints;
use crate::context::Context;
use crate::store::Store;

impl Checkpoints {
    pub(crate) fn files_of(&self, shard: u16) -> &Files {
        &self.files[usize::from(shard)]
    }

    pub(crate) fn is_requested(&self, shard: u16) -> bool {
        self.requested.contains(&shard)
    }

    /// Takes over the new shards, while no file is in use. A pending SAVE waits for them.
    pub(crate) fn split(&mut self, context: &Context, store: &Store, mut files: Vec<Files>) {
        let count = context.shard_count();
        files.resize(count, Files::default());
        self.files = files;
        self.logged_bytes = vec![0; count];
        self.needs_cleanup = ShardBits::new(count);
        (self.requested, self.due, self.defers_due, self.not_before_ns) = Default::default();
        let log_bytes =
            self.log_growth.startup_bytes + store.log.as_ref().map_or(0, |log| log.written_bytes());
        self.log_growth.size_at_checkpoint = vec![log_bytes; count];
        self.log_growth.covered_elsewhere.clear();
        self.archiving.on_split();
        if store.log.is_some() {
            self.resume_split(context);
        }
    }

    /// Requests the first checkpoint of each new shard that lacks one.
    pub(crate) fn resume_split(&mut self, context: &Context) {
        self.first_index = Index(context.splits.first_index());
        for shard in context.local_shards() {
            if self.files_of(shard).newest() < self.first_index {
                self.request_checkpoint(shard);
            }
        }
    }

    /// The archive has the entries up to these indexes, and any split's checkpoints.
    pub(crate) fn on_archived(&mut self, indexes: Vec<u64>) {
        if std::mem::replace(&mut self.archiving.archived, indexes).is_empty() {
            self.release_parents();
        }
        self.may_release = true;
    }

    pub(crate) fn release_parents(&mut self) {
        self.needs_cleanup = ShardBits::full(self.files.len());
        self.may_release = true;
    }
}
