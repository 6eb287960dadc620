//! Invalidations for CLIENT TRACKING: matches changed keys with their readers and BCAST prefixes.
//!
//! Invariant: a key leaves a table only with an invalidation for its readers, except for NOLOOP. An
//! invalidation does not wait for the write to be durable; the read that it triggers does.

use std::sync::Arc;

use base::limits::{TRACKED_BYTES_MAX, UNTRACKED_PER_TURN_MAX};
use engine::hash::Hasher64;
use engine::keyspace::notices::Client;
use faults::Fault;

use super::Pubsub;
use super::tracked::{Readers, TrackingTable, TrackingTables};
use crate::connection::listener::Mode;
use crate::connection::subscriptions::Name;
use crate::context::Context;
use crate::mesh::notifications::TrackingMessage;

impl Pubsub {
    pub(super) fn on_read(&mut self, shard: u16, hasher: &Hasher64, key: &[u8], reader: Client) {
        let is_tracking = |client| self.listeners.tracking(client).is_some();
        if is_tracking(reader) {
            let table = self.tables.by_shard.entry(shard);
            table.or_insert_with(|| TrackingTable::new(hasher.clone())).add(
                key,
                reader,
                is_tracking,
            );
            self.tables.reads_since_trim += 1;
        }
    }

    /// Invalidates a key read from a follower shard at once, since its changes are not tracked.
    pub(super) fn on_follower_read(&mut self, key: &[u8], reader: Client) {
        if let Some(tracking) = self.listeners.tracking(reader) {
            self.pushes.invalidate(reader, tracking, Some(Arc::new([key.into()])));
        }
    }

    pub(super) fn on_change(&mut self, shard: u16, key: &[u8], writer: Option<Client>) {
        for prefix in self.listeners.matching_prefixes(key) {
            let keys = self.tables.bcast_changes.entry(Name::clone(prefix)).or_default();
            keys.entry(key.into()).or_insert(writer).take_if(|first| Some(*first) != writer);
        }
        if let Some(readers) = self.tables.by_shard.get_mut(&shard).and_then(|it| it.remove(key)) {
            self.invalidate(readers, writer);
        }
    }

    /// Every shard records a flush. Only shard 0 notifies clients, unless leaders are per shard.
    pub(super) fn on_flush(&mut self, context: &mut Context, shard: u16) {
        self.tables.discarded.extend(self.tables.by_shard.remove(&shard));
        if shard == 0 || self.spans_nodes {
            super::notify_other_cores(context, || TrackingMessage::Flushed);
            self.invalidate_everything(context.id);
        }
    }

    /// At a split, on every core: the tables belong to the old shards.
    pub(crate) fn forget_tracked_keys(&mut self, core: u16) {
        self.tables.discarded.extend(std::mem::take(&mut self.tables.by_shard).into_values());
        self.invalidate_everything(core);
        self.has_notice_work = true;
    }

    /// Sends a full invalidation to this core's tracking clients.
    pub(super) fn invalidate_everything(&mut self, core: u16) {
        for (client, tracking) in self.listeners.trackers().filter(|(it, _)| it.core == core) {
            self.pushes.invalidate(client, tracking, None);
        }
    }

    /// Sends BCAST invalidations, one per prefix and client.
    pub(super) fn send_bcast_invalidations(&mut self) {
        for (prefix, changed) in std::mem::take(&mut self.tables.bcast_changes) {
            let all_keys: Arc<[Name]> = changed.keys().cloned().collect();
            for (client, tracking) in self.listeners.trackers_for_prefix(&prefix) {
                let changed_by_others =
                    changed.iter().filter(|(_, writer)| **writer != Some(client));
                let keys = match tracking.no_loop {
                    true => changed_by_others.map(|(key, _)| Name::clone(key)).collect(),
                    false => Arc::clone(&all_keys),
                };
                if !keys.is_empty() {
                    self.pushes.invalidate(client, tracking, Some(keys));
                }
            }
        }
    }

    /// Invalidates keys of tables that are over their share. Returns whether work is left.
    pub(super) fn trim_tracking_tables(&mut self, context: &mut Context) -> bool {
        let TrackingTables { by_shard, discarded, reads_since_trim: reads, .. } = &mut self.tables;
        let (budget, mut removed) = (UNTRACKED_PER_TURN_MAX + std::mem::take(reads), Vec::new());
        discarded.pop_if(|table| table.free_slice(budget));
        for (shard, table) in by_shard {
            let keys_max = match context.config.tracked_keys_max {
                0 => usize::MAX,
                total_max => {
                    total_max.saturating_sub(usize::from(*shard)).div_ceil(context.shard_count())
                }
            };
            let bytes_max = TRACKED_BYTES_MAX / context.shard_count();
            while (table.key_count() > keys_max || table.bytes() > bytes_max)
                && removed.len() < budget
                && let Some(readers) = table.remove_random(context.rng.next_u64())
            {
                removed.push(readers);
            }
        }
        let has_more = removed.len() == budget || !discarded.is_empty();
        if !Fault::UntrackedSilently.is_injected() {
            for readers in removed {
                self.invalidate(readers, None);
            }
        }
        has_more
    }

    fn invalidate(&mut self, Readers { key, clients }: Readers, writer: Option<Client>) {
        let keys: Arc<[Name]> = Arc::new([key]);
        for client in clients {
            if let Some(tracking) = self.listeners.tracking(client)
                && tracking.mode != Mode::Broadcast
                && !(tracking.no_loop && writer == Some(client))
            {
                self.pushes.invalidate(client, tracking, Some(Arc::clone(&keys)));
            }
        }
    }
}
