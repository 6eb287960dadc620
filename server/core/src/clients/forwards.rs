//! Commands forwarded by other cores that exceeded the budget of an event loop pass.

use std::collections::VecDeque;

use base::limits::FORWARDED_BYTES_MAX;
use engine::args::ArgRange;

use crate::mesh::message::Message;
use crate::mesh::routing::forward::ForwardedCommands;

/// Commands of other cores that run here.
#[derive(Default)]
pub(crate) struct Forwards {
    /// Scratch buffer for a forwarded command's reply, until its destination is known.
    pub(crate) reply_buffer: Vec<u8>,

    /// Scratch buffer for one key's arguments of a command that was split across cores.
    pub(crate) ranges: Vec<ArgRange>,
    /// The batch that the last turn could not finish, and the index of its next command.
    pub rest: Option<(Box<ForwardedCommands>, usize)>,
    /// Later messages that must not overtake `rest`.
    pub behind: VecDeque<Message>,
}

impl Forwards {
    /// Whether no forwarded command is deferred.
    pub(crate) fn has_run_all(&self) -> bool {
        self.rest.is_none()
    }

    /// Takes back the scratch buffer for replies.
    #[inline]
    pub(crate) fn recycle_buffer(&mut self, mut reply: Vec<u8>) {
        if reply.capacity() <= FORWARDED_BYTES_MAX {
            reply.clear();
            self.reply_buffer = reply;
        }
    }
}
