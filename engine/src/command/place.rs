//! Decides where a command runs when its client is connected to a follower: locally, or on the Raft
//! leader (`Primary`).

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
    /// Runs in the session, and changes its state for later commands.
    SessionChange,
    /// This and the following variants fall back to `Session` if their condition is false.
    PrimaryOutsideMulti,
    PrimaryIfWatching,
    PrimaryIfSubscribed,
    NodeIfSubscribed,
}

/// Where one call runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Place {
    Primary,
    /// On this node, which answers at once: the command is about the connection.
    Session,
    /// On this node.
    Node,
}

/// The client state that determines where a command runs.
#[derive(Clone, Copy, Debug)]
pub struct ClientState {
    /// The follower may serve this client's reads.
    pub reads_here: bool,
    /// The client watches keys on the primary.
    pub watches: bool,
    pub in_multi: bool,
    /// The client subscribes, tracks or monitors on the primary.
    pub subscribed: bool,
}

impl CommandSpec {
    pub fn place(&self, client: ClientState) -> Place {
        let or_session = |condition, place| if condition { place } else { Place::Session };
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

    /// Whether the command changes session state for later commands.
    pub fn changes_session(&self) -> bool {
        self.placement == Placement::SessionChange
    }

    /// Whether the command needs the primary's data or subscribers.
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
