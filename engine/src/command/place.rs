//! The place where a command runs when its client is connected to a follower.

use super::call::Run;
use super::spec::CommandSpec;

/// The `place` column of the command table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Placement {
    Primary,
    /// On the primary, or on this node after READONLY.
    Read,
    Node,
    Session,
    /// In the session, which it changes for the commands that follow.
    SessionChange,
    /// This and the following run in the session where their condition does not hold.
    PrimaryOutsideMulti,
    PrimaryIfWatching,
    PrimaryIfSubscribed,
    NodeIfSubscribed,
}

/// The place of one call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Place {
    Primary,
    /// On this node, which answers at once: the command is about the connection.
    Session,
    /// On this node.
    Node,
}

/// The part of a client's state that a place depends on.
#[derive(Clone, Copy, Debug)]
pub struct ClientState {
    /// The follower may answer its reads.
    pub reads_here: bool,
    /// It watches keys on the primary.
    pub watches: bool,
    pub in_multi: bool,
    /// It has subscriptions on the primary, or tracks or monitors there.
    pub subscribed: bool,
}

impl CommandSpec {
    pub fn place(&self, client: ClientState) -> Place {
        let or_session = |holds, place| if holds { place } else { Place::Session };
        match self.placement {
            Placement::Read if client.reads_here => Place::Node,
            Placement::Primary | Placement::Read => Place::Primary,
            Placement::Node => Place::Node,
            Placement::Session | Placement::SessionChange => Place::Session,
            Placement::PrimaryOutsideMulti => or_session(!client.in_multi, Place::Primary),
            Placement::PrimaryIfWatching => or_session(client.watches, Place::Primary),
            Placement::PrimaryIfSubscribed => or_session(client.subscribed, Place::Primary),
            Placement::NodeIfSubscribed => or_session(client.subscribed, Place::Node),
        }
    }

    /// Whether it leaves something in the session that holds for the commands that follow.
    pub fn changes_session(&self) -> bool {
        self.placement == Placement::SessionChange
    }

    /// Whether it is about the primary's data or subscribers.
    pub fn needs_primary(&self) -> bool {
        match self.placement {
            Placement::Primary | Placement::PrimaryOutsideMulti => !self.waits_for_nodes(),
            Placement::Read => matches!(self.run, Run::Engine(_)) || self.is_script(),
            Placement::Node
            | Placement::Session
            | Placement::SessionChange
            | Placement::PrimaryIfWatching
            | Placement::PrimaryIfSubscribed
            | Placement::NodeIfSubscribed => false,
        }
    }
}
