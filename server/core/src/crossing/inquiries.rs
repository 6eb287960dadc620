//! Pending requests that this core has broadcast to all cores for its clients.

use std::collections::HashMap;

use base::machine::io::ConnId;

use crate::clients::waiting_room::WaitingRoom;
use crate::connection::Connection;
use crate::connection::listener::Tracking;
use crate::connection::waiting::Waiting;
use crate::context::Context;
use crate::mesh::question::{Answer, Question};

/// How the cores' answers become the client's reply.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Purpose {
    Ok,
    /// There is no reply.
    Nothing,
    /// A reply that was encoded in advance.
    Said(Vec<u8>),
    Info {
        sections: Vec<String>,
        /// The keys of this core alone are counted.
        is_at_core_port: bool,
        is_replica: bool,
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
    KillScripts,
    FunctionStats,
    /// CLIENT TRACKING ON, until the client with this id is found.
    Redirect {
        tracking: Tracking,
        id: u64,
        in_exec: bool,
    },
    Slowlog {
        count: usize,
    },
    SlowStages {
        count: usize,
    },
    Hotkeys,
    CancelSave,
    Latency(View),
    Histograms {
        names: Vec<String>,
    },
    Memory(MemoryView),
    Role,
    Nodes,
    Members,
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

pub(crate) struct Pending {
    pub(crate) conn: ConnId,
    pub(crate) purpose: Purpose,
    pub(crate) missing: usize,
    pub(crate) answers: Vec<Answer>,
}

#[derive(Default)]
pub struct Inquiries {
    /// The request made by the running command.
    new: Option<(Question, Purpose)>,
    /// Requests in flight, by ticket.
    pub(crate) pending: HashMap<u64, Pending>,
    /// The other cores' answers to the command that a script is calling.
    pub(crate) prefetched: Vec<Answer>,
}

impl Inquiries {
    /// Defers the running command's reply until all cores have answered `question`.
    pub fn ask(&mut self, question: Question, purpose: Purpose) {
        let before = self.new.replace((question, purpose));
        assert!(before.is_none(), "a command asks once");
    }

    pub fn take_new(&mut self) -> Option<(Question, Purpose)> {
        self.new.take()
    }
}

/// The reply form of a LATENCY subcommand.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum View {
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

impl Inquiries {
    /// Sends output to a client, regardless of CLIENT REPLY, after all cores have processed `news`.
    pub(crate) fn say_once_told(
        &mut self,
        context: &mut Context,
        waiting: &mut WaitingRoom,
        connection: &mut Connection,
        news: Option<Question>,
        said: Vec<u8>,
    ) {
        let Some(news) = news else {
            return connection.replies.begin().0.extend_from_slice(&said);
        };
        let ticket = context.next_ticket();
        let missing = context.config.cores - 1;
        let (conn, purpose) = (connection.id, Purpose::Said(said));
        self.pending.insert(ticket, Pending { conn, purpose, missing, answers: Vec::new() });
        context.ask_others(ticket, &news);
        connection.replies.expect_answer(ticket, false, false);
        waiting.enter(connection, Waiting::Answer);
    }
}
