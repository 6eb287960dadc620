//! An operation that runs whole on another core (ADR 69).

use std::net::SocketAddr;
use std::sync::Arc;

use base::acl::user::User;
use base::placement::ShardSet;
use engine::args::OwnedArgs;

use super::message::ForwardedHead;
use crate::connection::Transaction;
use crate::connection::publication::Publication;

/// Travels to that core and back. The reply follows separately, once it is released.
pub struct Delegation {
    pub origin: u16,
    pub head: ForwardedHead,
    /// One shard: its owner runs the operation. Several: the coordinator does.
    pub needed: ShardSet,
    /// The client has forwarded commands that may not have run yet.
    pub follows_commands: bool,
    pub command: OwnedArgs,
    pub transaction: Option<Transaction>,
    // The client, for ACL checks and logs.
    pub user: Arc<User>,
    /// The revision of the users that `user` is from.
    pub revision: u64,
    pub client_id: u64,
    pub addresses: (SocketAddr, SocketAddr),
    pub name: Vec<u8>,
    /// `None` on the way out.
    pub result: Option<Delegated>,
}

pub enum Delegated {
    /// Nothing has changed. The operation runs at its client's core instead.
    NotRun,
    /// As `NotRun`, because a script needed these shards.
    Strayed(ShardSet),
    Done {
        publications: Vec<Publication>,
        commands: u64,
        touched: ShardSet,
    },
}
