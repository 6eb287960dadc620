//! The caller, reply destination and outcome of an engine command.

use engine::command::call::Block;
use engine::keyspace::notices::Client;
use engine::reply::Protocol;
use engine::shared::SharedBytes;

use crate::connection::Connection;
use crate::connection::listener::client_at;
use crate::context::counting::LoggedClient;
use crate::mesh::routing::forward::ForwardedHead;
use crate::mesh::routing::scatter::Part;

/// The client state with which an engine command runs.
#[derive(Clone, Copy)]
pub(crate) struct Caller {
    pub db: u16,
    pub protocol: Protocol,
    pub no_touch: bool,
    /// The shard range to which keyspace-wide commands are limited ([`Connection::scope`]). Such
    /// commands are never forwarded.
    pub scope: Option<(u16, u16)>,
    /// The client reads shards that this node may only follow.
    pub reads_replica: bool,
    /// Eviction could not make room: a command that may need memory is refused.
    pub lacks_memory: bool,
    /// Memory and disk were checked for the whole operation, of which no part may be refused.
    pub is_admitted: bool,
    /// The command is not part of a transaction or script.
    pub is_alone: bool,
    /// The element count at which a command returns [`Outcome::Large`]. 0: never.
    pub large_elements: usize,
}

pub(crate) enum Outcome {
    Answered,
    /// The command has not run, and its reply is an error.
    Rejected,
    /// The command found no data and blocks.
    Blocked(Box<Block>),
    /// The command changed nothing, and must run on a worker thread.
    Large,
    /// Answered, with this string to be spliced into the reply. Requires `Caller::is_alone`.
    Shared(Box<SharedBytes>),
}

impl Caller {
    /// The caller of a command that another core has forwarded.
    #[inline]
    pub(crate) fn of_head(header: &ForwardedHead) -> Caller {
        let ForwardedHead { db, protocol, no_touch, .. } = *header;
        Caller {
            db,
            protocol,
            no_touch,
            scope: None,
            reads_replica: header.is_replica_read(),
            lacks_memory: false,
            is_admitted: false,
            is_alone: false,
            large_elements: 0,
        }
    }

    #[inline]
    pub(crate) fn from_scatter_part(&Part { db, protocol, no_touch, .. }: &Part) -> Caller {
        Caller {
            db,
            protocol,
            no_touch,
            scope: None,
            reads_replica: false,
            lacks_memory: false,
            is_admitted: true,
            is_alone: false,
            large_elements: 0,
        }
    }

    pub(crate) fn of(connection: &Connection) -> Caller {
        Caller {
            db: connection.db,
            protocol: connection.protocol,
            no_touch: connection.no_touch,
            scope: connection.scope,
            reads_replica: connection.session_flags.reads_follower_shards,
            lacks_memory: false,
            is_admitted: false,
            is_alone: false,
            large_elements: 0,
        }
    }
}

/// The destination of a reply.
pub(crate) enum Recipient<'a> {
    /// A client of this core.
    Client(&'a mut Connection),
    /// A client of another core. The reply is written to `buffer` first.
    Remote { core: u16, head: &'a ForwardedHead, buffer: &'a mut Vec<u8> },
}

impl Recipient<'_> {
    #[inline(always)]
    pub(crate) fn caller(&self) -> Caller {
        match self {
            Recipient::Client(connection) => Caller::of(connection),
            Recipient::Remote { head: header, .. } => Caller::of_head(header),
        }
    }

    /// The client's address, and whether its reads are tracked.
    pub(super) fn tracking_client(&self, local_core: u16) -> (Client, bool) {
        match self {
            Recipient::Client(client) => {
                (client_at(local_core, client.id), client.listening.tracks_reads)
            }
            Recipient::Remote { core, head: header, .. } => {
                (client_at(*core, header.conn), header.is_tracked)
            }
        }
    }

    #[inline(always)]
    pub(super) fn logged_client(&self) -> LoggedClient<'_> {
        match self {
            Recipient::Client(connection) => LoggedClient::Local(connection),
            Recipient::Remote { core, head, .. } => LoggedClient::remote(*core, head),
        }
    }

    /// The buffer for the reply, and where the reply begins in it.
    #[inline(always)]
    pub(super) fn begin_reply(&mut self) -> (&mut Vec<u8>, usize) {
        match self {
            Recipient::Client(connection) => connection.replies.begin(),
            Recipient::Remote { buffer, .. } => {
                let start = buffer.len();
                (buffer, start)
            }
        }
    }
}
