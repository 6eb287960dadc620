//! Splits a WATCH, SUBSCRIBE or similar with very many names into one piece per event loop pass.
//!
//! Invariant: the client's next command waits until the last piece has run.

use engine::args::{Args, OwnedArgs};
use engine::command::spec::CommandSpec;

use super::Connection;
use super::waiting::Waiting;

/// What is left of such a command.
#[derive(Debug)]
pub struct SplitCommand {
    pub spec: &'static CommandSpec,
    /// The leader epoch in which the command began.
    pub epoch: u32,
    command: OwnedArgs,
    /// The first argument that has not run.
    next_arg: usize,
}

impl Connection {
    /// Defers all but the first `names_max` names. Returns the shortened command.
    pub(crate) fn first_piece<'a>(
        &mut self,
        (spec, epoch): (&'static CommandSpec, u32),
        args: Args<'a>,
        names_max: usize,
    ) -> Args<'a> {
        if args.len() - 1 <= names_max || self.transaction.is_some() {
            return args;
        }
        let (command, next_arg) = (OwnedArgs::copy_of(args), 1 + names_max);
        self.pieces = Some(Box::new(SplitCommand { spec, epoch, command, next_arg }));
        args.head(next_arg)
    }

    /// Schedules another run of an unfinished command without arguments, such as UNSUBSCRIBE.
    pub(crate) fn repeat_piece(&mut self, spec: &'static CommandSpec, epoch: u32, args: Args<'_>) {
        let command = OwnedArgs::copy_of(args);
        self.pieces = Some(Box::new(SplitCommand { spec, epoch, command, next_arg: 1 }));
    }

    /// Whether a piece can run.
    #[inline]
    pub(crate) fn has_piece(&self) -> bool {
        self.pieces.is_some() && matches!(self.waiting, Waiting::Nothing) && !self.closing
    }

    /// The next piece as a command of its own. After the last one `pieces` is empty.
    pub(crate) fn take_piece(
        &mut self,
        names_max: usize,
    ) -> Option<(&'static CommandSpec, OwnedArgs)> {
        let mut pieces = self.pieces.take()?;
        let args = pieces.command.as_args();
        let names = args.iter_from(pieces.next_arg).take(names_max);
        let piece = OwnedArgs::from_words([args.at(0)].into_iter().chain(names));
        let (spec, next_arg) = (pieces.spec, pieces.next_arg.saturating_add(names_max));
        if next_arg < args.len() {
            pieces.next_arg = next_arg;
            self.pieces = Some(pieces);
        }
        Some((spec, piece))
    }
}
