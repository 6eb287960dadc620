//! Fan-outs: requests that this core sends to all cores for commands such as INFO or CLIENT LIST,
//! and whose responses it merges into one reply.

use std::collections::HashMap;
use std::sync::Arc;

use base::acl::user::User;
use base::machine::io::ConnId;
use engine::args::OwnedArgs;

use crate::clients::waiting_room::WaitingRoom;
use crate::connection::Connection;
use crate::connection::listener::Tracking;
use crate::connection::presented_role::PresentedRole;
use crate::connection::waiting::Waiting;
use crate::context::Context;
use crate::mesh::routing::fan_out::{CoreRequest, CoreResponse};

/// How the cores' answers become the client's reply.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReplyKind {
    Ok,
    /// There is no reply.
    Nothing,
    /// A reply that was encoded in advance.
    Encoded(Vec<u8>),
    Info {
        sections: Vec<String>,
        /// The keys of this core alone are counted.
        is_at_core_port: bool,
        role: PresentedRole,
    },
    ClientList,
    AclLog,
    /// The sum of the cores' counts.
    Count,
    /// The sum of the cores' counts, capped at this value.
    CountUpTo(u64),
    /// CLIENT KILL addr:port: OK if one was killed.
    KillOne,
    /// CLIENT KILL at a follower: this encoded command goes to the leader next.
    ForwardKill(Vec<u8>),
    /// CLIENT LIST at a follower: this encoded command goes to the leader next.
    ForwardList(Vec<u8>),
    /// SCRIPT KILL at a follower: the command goes to the leader unless it has killed a script.
    ForwardScriptKill(OwnedArgs),
    KillScripts,
    FunctionStats,
    /// CLIENT TRACKING ON, until the client with this id is found.
    Redirect {
        tracking: Tracking,
        id: u64,
        in_exec: bool,
    },
    Slowlog {
        reader: Arc<User>,
        count: usize,
    },
    SlowStages {
        reader: Arc<User>,
        count: usize,
    },
    Hotkeys {
        reader: Arc<User>,
    },
    CancelSave,
    Latency(LatencyView),
    Histograms {
        names: Vec<String>,
    },
    Memory(MemoryView),
    Role,
    Nodes,
    /// OK, or the first error among the responses.
    Outcome,
    /// The text or error returned by one core.
    Text,
    /// WAIT, or WAITAOF.
    Wait {
        aof: bool,
    },
    /// A status reply for work that continues in the background.
    Started(&'static str),
    Save,
    LastSave,
}

pub(crate) struct PendingFanOut {
    pub(crate) conn: ConnId,
    pub(crate) purpose: ReplyKind,
    pub(crate) pending_cores: usize,
    pub(crate) responses: Vec<CoreResponse>,
}

#[derive(Default)]
pub struct FanOuts {
    /// The request made by the running command.
    staged: Option<(CoreRequest, ReplyKind)>,
    /// Requests in flight, by ticket.
    pub(crate) pending: HashMap<u64, PendingFanOut>,
    /// The other cores' answers to the command that a script is calling.
    pub(crate) prefetched: Vec<CoreResponse>,
}

impl FanOuts {
    /// Defers the running command's reply until all cores have answered `request`.
    pub fn ask(&mut self, request: CoreRequest, reply_kind: ReplyKind) {
        let previous = self.staged.replace((request, reply_kind));
        assert!(previous.is_none(), "a command starts at most one fan-out");
    }

    pub(crate) fn take_new(&mut self) -> Option<(CoreRequest, ReplyKind)> {
        self.staged.take()
    }
}

/// The reply form of a LATENCY subcommand.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LatencyView {
    Latest,
    History(String),
    Graph(String),
    Doctor,
    /// The number of event types that were reset.
    ResetCount,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MemoryView {
    Stats,
    Doctor,
}

impl FanOuts {
    /// Sends output to a client, regardless of CLIENT REPLY, after all cores have processed
    /// `update`.
    pub(crate) fn reply_after_broadcast(
        &mut self,
        context: &mut Context,
        waiting: &mut WaitingRoom,
        connection: &mut Connection,
        update: Option<CoreRequest>,
        output: Vec<u8>,
    ) {
        let Some(update) = update else {
            return connection.replies.begin().0.extend_from_slice(&output);
        };
        let ticket = context.next_ticket();
        let pending_cores = context.config.cores - 1;
        let (conn, reply_kind) = (connection.id, ReplyKind::Encoded(output));
        self.pending.insert(
            ticket,
            PendingFanOut { conn, purpose: reply_kind, pending_cores, responses: Vec::new() },
        );
        context.request_from_other_cores(ticket, &update);
        connection.replies.expect_answer(ticket, false, false);
        waiting.enter(connection, Waiting::Answer);
    }
}
