//! Commands forwarded by other cores that exceeded the budget of an event loop pass.

use std::collections::VecDeque;

use crate::mesh::message::{ForwardedCommands, Message};

/// Commands of other cores that run here.
#[derive(Default)]
pub struct Forwards {
    /// Where the reply to a forwarded command is written before it is known where it goes.
    pub(crate) reply: Vec<u8>,

    /// The commands that the last turn had no room for, and the first of them.
    pub rest: Option<(Box<ForwardedCommands>, usize)>,
    /// Later messages that must not overtake `rest`.
    pub behind: VecDeque<Message>,
}

impl Forwards {
    /// Nothing of others' commands waits for a turn with room.
    pub fn has_run_all(&self) -> bool {
        self.rest.is_none()
    }
}
