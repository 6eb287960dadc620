//! This core's shard replicas. Turns the output of their Raft groups into log records, messages,
//! in-memory state and the right to serve clients.
//!
//! A leader executes commands at once and holds replies until the entries commit. A follower
//! applies committed entries. A deposed leader may have executed entries that never commit: it
//! disconnects its clients and, if necessary, reloads the shard from its checkpoint and log.
//!
//! - [`leadership`]: the role of this node. Read first.
//! - [`shard`]: one replica. [`replicas`]: all of a core. [`drive`]: their event loop, timed by
//!   `clock` and `commit_notices`. [`work`]: writes, messages and entries to apply, within
//!   `apply_budget`.
//! - [`release`]: making committed entries visible. [`durability`]: the nodes that store them.
//! - [`lead`]: failover and hand-over. [`members`]: the nodes. [`catchup`]: lagging followers.
//! - [`health`]: whether the nodes can vote and lead. `split`: more shards.
//! - `reassignment`: replicas that pass to another core.
//! - [`system`]: followers' leases on users and libraries. [`spread`]: a leader for each shard.
//! - [`settings`]: cluster-wide settings. [`dependencies`]: consistent reads at followers.
//! - `user_lines`: edits of the configured users. `upgrade`: clusters of earlier releases.
//! - `kills`, with `kill_state`: CLIENT KILL USER at all nodes.
//! - [`events`]: the cluster's event history. `apply_limit`: a follower's read point.

mod alignment;
mod apply_budget;
pub(crate) mod apply_limit;
mod busy;
pub mod catchup;
mod clock;
mod commit_notices;
pub(crate) mod dependencies;
pub mod drive;
pub mod durability;
pub mod events;
pub mod health;
mod kill_state;
mod kills;
pub mod lead;
pub mod leadership;
pub mod members;
mod peer_messages;
pub(crate) mod reassignment;
pub mod release;
pub mod replicas;
mod retention;
pub mod settings;
pub(crate) mod settings_exchange;
pub mod shard;
pub(crate) mod split;
pub mod spread;
pub mod system;
pub(crate) mod upgrade;
mod user_lines;
pub mod work;

use busy::Audience;
use catchup::CatchUp;
use dependencies::FloorQueries;
use durability::DurabilityWatches;
use lead::{Growth, Handover};
use leadership::{Leadership, Mode};
use members::Membership;
use replicas::Replicas;
use replication::ids::ShardId;
use settings_exchange::SettingsExchange;
use shard::Replica;
use spread::Spread;
use system::SystemLeases;

use crate::links::Links;

/// The part of a core that deals with other nodes. A standalone server's has no replicas.
pub struct Replication {
    pub leadership: Leadership,
    pub replicas: Replicas,
    /// Connections to other nodes.
    pub links: Links,
    pub catch_up: CatchUp,
    pub handover: Handover,
    pub membership: Membership,
    kills: kill_state::Kills,
    /// Since when all members are known to support a higher cluster version.
    upgraded_at_ns: Option<u64>,
    /// Watches for WAIT and WAITAOF.
    pub holders: DurabilityWatches,
    pub system: SystemLeases,
    pub settings: SettingsExchange,
    pub events: events::EventRecorder,
    pub floors: FloorQueries,
    /// The conversion of a standalone server into a cluster.
    pub growth: Growth,
    /// The state for running with a leader per shard.
    pub spread: Spread,
    pub(crate) split: split::state::SplitState,
    pub(crate) reassignment: reassignment::state::ReassignmentState,
    audience: Audience,
}

impl Replication {
    pub fn new(replicas: Replicas, links: Links, shard_count: usize) -> Replication {
        Replication {
            leadership: match replicas.is_grouped() {
                true => Leadership::single(replicas.core_count),
                false => Leadership::default(),
            },
            replicas,
            links,
            catch_up: CatchUp::default(),
            handover: Handover::default(),
            membership: Membership::default(),
            kills: kill_state::Kills::default(),
            upgraded_at_ns: None,
            holders: DurabilityWatches::default(),
            system: SystemLeases::default(),
            settings: SettingsExchange::default(),
            events: events::EventRecorder::default(),
            floors: FloorQueries::default(),
            growth: Growth::default(),
            split: Default::default(),
            reassignment: Default::default(),
            audience: Audience::default(),
            spread: Spread::new(shard_count),
        }
    }

    /// Calls `visit` for one replica, which is taken out of `replicas` during the call.
    pub(crate) fn with_replica(&mut self, shard: u16, visit: impl FnOnce(&mut Self, &mut Replica)) {
        let Some(mut replica) = self.replicas.take(shard) else { return };
        visit(self, &mut replica);
        self.replicas.put(shard, replica);
    }

    /// Calls `visit` for each replica, which is taken out of `replicas` during the call.
    pub(crate) fn for_each_replica(
        &mut self,
        mut visit: impl FnMut(&mut Self, ShardId, &mut Replica),
    ) {
        for shard in 0..self.replicas.by_shard.len() as u16 {
            self.with_replica(shard, |this, replica| visit(this, ShardId(shard), replica));
        }
    }

    /// Calls `visit` for each replica with log writes in flight, taking it out meanwhile. `visit`
    /// returns whether any remain, and must schedule the replica if it changes it.
    pub(crate) fn for_each_writing(
        &mut self,
        mut visit: impl FnMut(&mut Self, ShardId, &mut Replica) -> bool,
    ) {
        let mut cursor = 0;
        while let Some(shard) = self.replicas.writing.next(&mut cursor) {
            let Some(mut replica) = self.replicas.take_and_tick(shard.into()) else { continue };
            let is_writing = visit(self, ShardId(shard), &mut replica);
            self.replicas.writing.set(shard, is_writing);
            self.replicas.by_shard[usize::from(shard)] = Some(replica);
        }
    }

    /// Whether this core must neither begin nor remove a checkpoint now.
    pub(crate) fn blocks_checkpoints(&self) -> bool {
        self.catch_up.is_receiving()
            || self.handover.is_splitting()
            || self.reassignment.order.is_some()
    }

    /// Whether each shard has its own leader.
    pub fn is_spread(&self) -> bool {
        self.leadership.mode() == Mode::PerShard
    }
}
