//! The server commands that have no variant of their own in [`ServerCommand`].

use super::call::{Run, ServerCommand};

/// A row names one with `run: Handler(Name)`. The server's `dispatch/handlers.rs` runs it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Handler {
    Loading,
}

impl Handler {
    /// What the released field `run` of its row says. The server decides nothing by this variant.
    pub(crate) const RUN: Run = Run::Server(ServerCommand::Lolwut);
}
