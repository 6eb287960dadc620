//! WATCH, SUBSCRIBE or one of its kin with very many names. It runs for a piece of them a turn.
//!
//! Invariant: the client's next command waits until the last piece has run.

use engine::args::{Args, OwnedArgs};
use engine::command::spec::CommandSpec;

use super::Connection;
use super::waiting::Waiting;

/// What is left of such a command.
#[derive(Debug)]
pub struct Pieces {
    pub spec: &'static CommandSpec,
    /// The number of the lead's period in which it began.
    pub period: u32,
    command: OwnedArgs,
    /// The first word that has not run.
    next: usize,
}

impl Connection {
    /// Keeps the names behind the first `names_max` for later turns. Returns the command without
    /// them.
    pub fn first_piece<'a>(
        &mut self,
        (spec, period): (&'static CommandSpec, u32),
        args: Args<'a>,
        names_max: usize,
    ) -> Args<'a> {
        if args.len() - 1 <= names_max || self.transaction.is_some() {
            return args;
        }
        let (command, next) = (OwnedArgs::copy_of(args), 1 + names_max);
        self.pieces = Some(Box::new(Pieces { spec, period, command, next }));
        args.head(next)
    }

    /// A command without names has not come to its end. It runs again.
    pub fn repeat_piece(&mut self, (spec, period): (&'static CommandSpec, u32), args: Args<'_>) {
        let command = OwnedArgs::copy_of(args);
        self.pieces = Some(Box::new(Pieces { spec, period, command, next: 1 }));
    }

    /// Whether a piece can run.
    #[inline]
    pub fn has_piece(&self) -> bool {
        self.pieces.is_some() && matches!(self.waiting, Waiting::Nothing) && !self.closing
    }

    /// The next piece as a command of its own. Behind the last one `pieces` is empty.
    pub fn take_piece(&mut self, names_max: usize) -> Option<(&'static CommandSpec, OwnedArgs)> {
        let mut pieces = self.pieces.take()?;
        let args = pieces.command.as_args();
        let names = args.iter_from(pieces.next).take(names_max);
        let piece = OwnedArgs::from_words([args.at(0)].into_iter().chain(names));
        let (spec, next) = (pieces.spec, pieces.next.saturating_add(names_max));
        if next < args.len() {
            pieces.next = next;
            self.pieces = Some(pieces);
        }
        Some((spec, piece))
    }
}
