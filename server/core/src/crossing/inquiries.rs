//! Pending requests that this core has broadcast to all cores for its clients.

use std::collections::HashMap;

use base::machine::io::ConnId;

use crate::clients::waiting_room::WaitingRoom;
use crate::connection::Connection;
use crate::connection::listener::Tracking;
use crate::connection::waiting::Waiting;
use crate::context::Context;
use crate::mesh::question::{Answer, Question};

/// What is done with the answers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Purpose {
    Ok,
    /// There is no reply.
    Nothing,
    /// This, which was made before.
    Said(Vec<u8>),
    Info {
        sections: Vec<String>,
        /// The keys of this core alone are counted.
        is_at_core_port: bool,
    },
    ClientList,
    AclLog,
    /// Answers the sum of counts.
    Count,
    /// The same, at most this.
    CountUpTo(u64),
    /// CLIENT KILL addr:port: OK if one was killed.
    KillOne,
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
    Latency(View),
    Histograms {
        names: Vec<String>,
    },
    Memory(MemoryView),
    Role,
    Nodes,
    Members,
    /// The text or the refusal of one core.
    Text,
    /// WAIT, or WAITAOF.
    Wait {
        aof: bool,
    },
    /// It goes on by itself.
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

/// The questions of this core's clients.
#[derive(Default)]
pub struct Inquiries {
    /// Of the command that runs now.
    new: Option<(Question, Purpose)>,
    /// Under way, by ticket.
    pub(crate) pending: HashMap<u64, Pending>,
}

impl Inquiries {
    /// The reply to the command that runs now is made of the answers of all cores.
    pub fn ask(&mut self, question: Question, purpose: Purpose) {
        let before = self.new.replace((question, purpose));
        assert!(before.is_none(), "a command asks once");
    }

    pub fn take_new(&mut self) -> Option<(Question, Purpose)> {
        self.new.take()
    }
}

/// What of the events a client wants to see.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum View {
    Latest,
    History(String),
    Graph(String),
    Doctor,
    /// How many kinds of event were forgotten.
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
