//! CLIENT REPLY inside a proxied transaction. Redis leaves the muted elements out of EXEC's array,
//! so that the reply has no recognizable end. The leader therefore gets CLIENT REPLY ON in place of
//! each such command, and the follower drops the elements.
//!
//! Invariant: such an EXEC is the last command in its queue, since it changes the session.

use engine::args::OwnedArgs;
use engine::command::spec::flag::SETS_REPLY_MODE;
use engine::command::table::find_command;

use crate::connection::reply_mode::ReplyMode;

#[derive(Debug)]
pub(crate) struct Muting {
    /// The position of each CLIENT REPLY, ascending, and the mode that it asks for.
    requests: Vec<(usize, ReplyMode)>,
    /// The transaction as the client has sent it, in case this node becomes the leader.
    pub(super) original: Vec<OwnedArgs>,
}

impl Muting {
    /// Returns `None` if the commands have no valid CLIENT REPLY.
    pub(crate) fn of(commands: &[OwnedArgs]) -> Option<Box<Muting>> {
        let request = |(position, command): (usize, &OwnedArgs)| {
            let args = command.as_args();
            find_command(args).ok().filter(|spec| spec.has(SETS_REPLY_MODE))?;
            Some((position, ReplyMode::parse(args.at(2))?))
        };
        let requests = Vec::from_iter(commands.iter().enumerate().filter_map(request));
        (!requests.is_empty()).then(|| Box::new(Muting { requests, original: commands.to_vec() }))
    }

    /// The commands to send to the leader.
    pub(crate) fn unmuted(&self) -> Vec<OwnedArgs> {
        let mut commands = self.original.clone();
        for (position, _) in &self.requests {
            commands[*position] = OwnedArgs::from_words([&b"CLIENT"[..], b"REPLY", b"ON"]);
        }
        commands
    }

    pub(super) fn request_at(&self, position: usize) -> Option<ReplyMode> {
        let index = self.requests.binary_search_by_key(&position, |(at, _)| *at).ok()?;
        Some(self.requests[index].1)
    }
}
