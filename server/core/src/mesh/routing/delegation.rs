//! Delegation: the client's core sends a whole script or transaction to another core to execute,
//! instead of borrowing that core's shards (ADR 69).

use std::net::SocketAddr;
use std::sync::Arc;

use base::acl::user::User;
use base::placement::ShardSet;
use engine::args::OwnedArgs;

use crate::connection::Transaction;
use crate::connection::publication::Publication;
use crate::mesh::routing::forward::ForwardedHead;

/// Sent to the executing core and back. The reply follows separately, once its writes are
/// committed.
pub struct Delegation {
    pub origin: u16,
    pub head: ForwardedHead,
    /// With one shard, its owner runs the operation. With several, the coordinator (core 0) does.
    pub needed_shards: ShardSet,
    /// The client has forwarded commands that may not have run yet.
    pub follows_commands: bool,
    /// The operation must not log messages, which would overtake earlier ones of its client.
    pub defers_messages: bool,
    pub command: OwnedArgs,
    pub transaction: Option<Transaction>,
    // The client, for ACL checks and MONITOR.
    pub user: Arc<User>,
    /// The revision of the users that `user` is from.
    pub acl_revision: u64,
    pub client_id: u64,
    pub addresses: (SocketAddr, SocketAddr),
    /// `None` until the executing core sends the delegation back.
    pub result: Option<DelegationResult>,
}

/// A delegation whose shard must first join a transaction with those of its client's earlier writes
/// (ADR 90). `needed_shards` has them all, and `head.shard` is its own.
pub struct LinkRequest {
    pub delegation: Box<Delegation>,
    /// The client's core gets `Message::Released` with this id once that transaction is released.
    pub release_id: u64,
}

pub enum DelegationResult {
    /// Nothing has changed. The operation runs at its client's core instead.
    NotRun,
    /// As `NotRun`, because a script needed these shards.
    NeedsOtherShards(ShardSet),
    Done {
        /// The messages that it has not logged, and the size of those that it has.
        publications: Vec<Publication>,
        logged_bytes: usize,
        command_count: u64,
        touched_shards: ShardSet,
    },
}
