//! The kinds of messages between nodes.
//!
//! Messages between nodes end with a byte that says what they are. Little-endian:
//!
//! | kind | what | bytes before it |
//! | --- | --- | --- |
//! | 0 | of the group | the `raft` crate's |
//! | 1 | piece of a checkpoint | index, the file's length and stamp, offset: u64 each; the piece |
//! | 2 | how far that has come | index u64, next offset u64; `NAMED` and `DAMAGED`: the file is |
//! | 3 | the node that hears it was removed from the cluster | nothing |
//! | 4 | who is in the cluster, for those that were away | roster |
//! | 5 | a machine has asked to join, elsewhere than at the leader | its directory, its address |
//! | 6 | the sender's disk is full: it is not to lead | nothing |
//! | 7 | a node is elsewhere than its cluster has it | its number u64, its address |
//! | 8 | where clients reach the sender | see `Entrance` |
//! | 9 | what cluster and Sentinel clients are told of the sender | see `Announcement` |
//! | 10 | the leader is asked to hand over | u8: 1 to the sender, 0 to any node |
//! | 11 | a follower's system records | revision, time, partly fetched revision, count: u64 each |
//! | 12 | a lease on them | the report's time u64 |
//! | 13 | the leader's system records | revision, position: u64 each; records of a checkpoint |
//! | 15 | the sender's TLS port, ahead of an announcement that has one | u16 |
//! | 16 | the ports of its cores, ahead of an announcement that has them | cores, step: u16 each |
//! | 17 | the sender's status, and reports of its shards | see `super::spread` |
//! | 18 | where the frame's shard is to be | the same |
//! | 19 | publications of the sender's clients | see `pubsub/nodes.rs` |
//! | 20 | whether a follower has the frame's shard in memory | u8: 0 asks, 1 says that it has |
//! | 21 | a step of a cut for the archive | see `super::cuts` |
//! | 22 | the sender's answer to a split | the roster's revision u64; why not, or nothing |
//! | 23 | a node's settings and order, or the order's confirmation | JSON |
//! | 24 | cached scripts, or their receipt | see `script/sharing.rs` |
//! | 25 | a question for the shard's commit index | a time u64; in the answer also the index u64 |
//! | 28 | the sender's fitness to lead | `Unfit` or 0: u8; its log's latency in µs: u32 |
//! | 29 | the core of the shard's leader may stall | nothing |

pub const OF_GROUP: u8 = 0;
pub(crate) const PIECE: u8 = 1;
pub(crate) const PROGRESS: u8 = 2;
pub(crate) const REMOVED: u8 = 3;
pub(crate) const ROSTER: u8 = 4;
pub(crate) const JOIN: u8 = 5;
pub(crate) const FULL: u8 = 6;
pub(crate) const MOVED: u8 = 7;
pub(crate) const CLIENTS: u8 = 8;
pub(crate) const ANNOUNCEMENT: u8 = 9;
pub(crate) const HAND_OVER: u8 = 10;
pub(crate) const SYSTEM_REPORT: u8 = 11;
pub(crate) const SYSTEM_LEASE: u8 = 12;
pub(crate) const SYSTEM_PIECE: u8 = 13;
pub(crate) const TLS_PORT: u8 = 15;
pub(crate) const CORE_PORTS: u8 = 16;
pub(crate) const REPORTS: u8 = 17;
pub(crate) const GOAL: u8 = 18;
pub(crate) const PUBLISHED: u8 = 19;
pub(crate) const READY: u8 = 20;
pub(crate) const CUT: u8 = 21;
pub(crate) const SPLIT: u8 = 22;
pub(crate) const SETTINGS: u8 = 23;
pub(crate) const SCRIPTS: u8 = 24;
pub(crate) const FLOOR: u8 = 25;
pub(crate) const FITNESS: u8 = 28;
pub(crate) const STALL_WARNING: u8 = 29;
pub(crate) const NAMED: u64 = u64::MAX;
pub(crate) const DAMAGED: u64 = u64::MAX - 1;
