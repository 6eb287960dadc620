//! Message types between nodes. The last byte of a message is its kind. Integers are little-endian.
//!
//! | kind | meaning | payload |
//! | --- | --- | --- |
//! | 0 | Raft message | as encoded by the `raft` crate |
//! | 1 | checkpoint chunk | index, file length, stamp, offset: u64 each; the data |
//! | 2 | checkpoint transfer progress | index u64; next offset, or a `TRANSFER_*` result: u64 |
//! | 3 | the receiver was removed from the cluster | none |
//! | 4 | current membership, for a node that was offline | roster |
//! | 5 | join request, relayed to the leader | the new node's directory id and address |
//! | 7 | a node's address has changed | node id u64, address |
//! | 8 | the sender's client address | see `ClientEndpoint` |
//! | 9 | the sender's endpoint for Cluster and Sentinel clients | see `Announcement` |
//! | 10 | request to transfer leadership | u8: 1 to the sender, 0 to any node |
//! | 11 | a follower's system records | revision, time, partly fetched revision, count: u64 each |
//! | 12 | lease on the system records | the report's time u64 |
//! | 13 | the leader's system records | revision, position: u64 each; records of a checkpoint |
//! | 15 | the sender's TLS port, if any, sent before kind 9 | u16 |
//! | 16 | the sender's per-core ports, if any, sent before kind 9 | cores, step: u16 each |
//! | 17 | the sender's status and shard reports | see `super::spread` |
//! | 18 | target placement of the frame's shard | see `super::spread` |
//! | 19 | pub/sub messages | see `pubsub/nodes.rs` |
//! | 20 | whether a follower has loaded the frame's shard | u8: 0 query, 1 loaded |
//! | 21 | a step of an archive cut | see `super::cuts` |
//! | 22 | the sender's vote on a shard split | roster revision u64; the objection, if any |
//! | 23 | settings; from version 12 also `user` lines, and CLIENT KILL | JSON |
//! | 24 | cached scripts, or their receipt | see `script/sharing.rs` |
//! | 25 | query for the shard's commit index | a time u64; in the response also the index u64 |
//! | 27 | a node's events, for the history | JSON |
//! | 28 | the sender's fitness to lead | `UnfitReason` or 0: u8; its log's latency in µs: u32 |
//! | 30 | the sender's health | unheard peers: u64 each; `SyncState` u8; is locating a peer u8 |
//! | 31 | the offset of the sender's replica ports, if any, sent before kind 9 | u16 |
//! | 34 | query for a read point | a time u64; in the response also each shard's index u64 |
//! | 35 | a step of an online split | JSON; see `super::split` |
//! | 36 | hot keys, or the repair of a cold value | see `routes/cold/peers.rs` |
//! | 37 | subscribers follow this hand-over | the sender's term, their number: u64 each |
//! | 38 | the size of a shard's values on disk, sent before its checkpoint | u64 |
//! | 39 | asks the leader of an idle shard for an empty entry | none |
//! | 40 | query for a fence, answered by kind 34 | id, a time, tunnels' first ids: u64 each |
//! | 41 | query for the next Pub/Sub position | id u64; in the response also the position |
//!
//! Kinds 32 and 33 carry a search request and its result. Kinds 6, 14, 26 and 29 are retired.

/// A Raft message.
pub const OF_GROUP: u8 = 0;
pub(crate) const CHECKPOINT_CHUNK: u8 = 1;
pub(crate) const TRANSFER_PROGRESS: u8 = 2;
pub(crate) const REMOVED: u8 = 3;
pub(crate) const ROSTER: u8 = 4;
pub(crate) const JOIN: u8 = 5;
pub(crate) const ADDRESS_CHANGED: u8 = 7;
pub(crate) const CLIENT_ENDPOINT: u8 = 8;
pub(crate) const ANNOUNCEMENT: u8 = 9;
pub(crate) const HAND_OVER: u8 = 10;
pub(crate) const SYSTEM_REPORT: u8 = 11;
pub(crate) const SYSTEM_LEASE: u8 = 12;
pub(crate) const SYSTEM_CHUNK: u8 = 13;
pub(crate) const TLS_PORT: u8 = 15;
pub(crate) const CORE_PORTS: u8 = 16;
pub(crate) const SHARD_REPORTS: u8 = 17;
pub(crate) const TARGET_PLACEMENT: u8 = 18;
pub(crate) const PUBLISHED: u8 = 19;
pub(crate) const FOLLOWER_READY: u8 = 20;
pub(crate) const CUT: u8 = 21;
pub(crate) const SPLIT_VOTE: u8 = 22;
pub(crate) const SETTINGS: u8 = 23;
pub(crate) const SCRIPTS: u8 = 24;
pub(crate) const COMMIT_INDEX_QUERY: u8 = 25;
pub(crate) const EVENTS: u8 = 27;
pub(crate) const FITNESS: u8 = 28;
pub(crate) const HEALTH: u8 = 30;
pub(crate) const REPLICA_PORT: u8 = 31;
pub(crate) const SEARCH_REQUEST: u8 = 32;
pub(crate) const SEARCH_RESULT: u8 = 33;
pub(crate) const READ_POINT: u8 = 34;
pub(crate) const ONLINE_SPLIT: u8 = 35;
pub(crate) const COLD_VALUES: u8 = 36;
pub(crate) const SUBSCRIBERS: u8 = 37;
pub(crate) const VALUE_BYTES: u8 = 38;
pub(crate) const EMPTY_ENTRY: u8 = 39;
pub(crate) const FENCE: u8 = 40;
pub(crate) const MESSAGE_CLOCK: u8 = 41;

/// Whether a message refers to shards by their numbers, which a split changes.
pub(crate) fn names_shards(message: &[u8]) -> bool {
    matches!(
        message.last(),
        Some(
            &(OF_GROUP
                | CHECKPOINT_CHUNK
                | TRANSFER_PROGRESS
                | VALUE_BYTES
                | EMPTY_ENTRY
                | SHARD_REPORTS
                | TARGET_PLACEMENT
                | FOLLOWER_READY
                | CUT
                | COMMIT_INDEX_QUERY
                | SEARCH_REQUEST
                | SEARCH_RESULT
                | READ_POINT
                | COLD_VALUES)
        )
    )
}
/// In place of an offset in kind 2: the receiver has stored the checkpoint, or does not need it.
pub(crate) const TRANSFER_DONE: u64 = u64::MAX;
/// In place of an offset in kind 2: the received file failed verification.
pub(crate) const TRANSFER_CORRUPT: u64 = u64::MAX - 1;
