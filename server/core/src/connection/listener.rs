//! A client's CLIENT TRACKING and MONITOR state.

use std::sync::Arc;

use base::machine::io::ConnId;
use engine::classes::Classes;
use engine::keyspace::notices::Client;

use super::subscriptions::Name;

/// A client's tracking and MONITOR options, shared with all cores.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ObserverOptions {
    pub tracking: Option<Tracking>,
    pub monitors: bool,
    /// For a subscriber proxied by a follower: that node's `notify-keyspace-events`.
    pub classes: Classes,
}

/// The options of CLIENT TRACKING ON.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Tracking {
    pub mode: Mode,
    pub no_loop: bool,
    /// CLIENT ID and address of the client that gets the invalidations.
    pub redirect: Option<(u64, Client)>,
    /// Sorted. Empty except with BCAST.
    pub prefixes: Vec<Name>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Mode {
    #[default]
    Default,
    OptIn,
    OptOut,
    Broadcast,
}

/// The state kept in the connection.
#[derive(Debug, Default)]
pub struct ObserverState {
    pub listener: Option<Arc<ObserverOptions>>,
    /// The keys that the current command reads are tracked.
    pub tracks_reads: bool,
    /// CLIENT CACHING applies to the current command.
    pub is_caching_given: bool,
    /// CLIENT CACHING carries over to the next command.
    pub keeps_caching: bool,
    /// The client gets an unbounded stream, so the pub/sub output limit applies.
    pub is_streamed: bool,
    /// The cores are looking for the target of its REDIRECT.
    pub awaits_target: bool,
    pub is_redirect_broken: bool,
    /// Another client has redirected its invalidations here.
    pub is_target: bool,
    /// `notify-keyspace-events` of a follower, as of its client's last subscription.
    pub classes: Classes,
}

impl ObserverState {
    pub fn tracking(&self) -> Option<&Tracking> {
        self.listener.as_ref()?.tracking.as_ref()
    }

    pub(crate) fn monitors(&self) -> bool {
        self.listener.as_ref().is_some_and(|listener| listener.monitors)
    }

    /// Whether [`ObserverState::tracks_reads`] holds for the next commands as well.
    pub(crate) fn tracks_all_commands_alike(&self) -> bool {
        self.tracking().is_none_or(|it| matches!(it.mode, Mode::Default | Mode::Broadcast))
    }

    /// Whether the client would miss events after a leader change.
    pub(crate) fn is_bound_to_leader(&self) -> bool {
        self.listener.is_some() || self.is_target || self.awaits_target
    }

    /// As CLIENT GETREDIR answers.
    pub(crate) fn redirect_id(&self) -> i64 {
        self.tracking().map_or(-1, |tracking| tracking.redirect.map_or(0, |(id, _)| id as i64))
    }

    pub(crate) fn set_caching(&mut self, is_given: bool) {
        self.is_caching_given = is_given;
        self.tracks_reads = match self.tracking().map(|tracking| tracking.mode) {
            Some(Mode::Default) => true,
            Some(Mode::OptIn) => is_given,
            Some(Mode::OptOut) => !is_given,
            Some(Mode::Broadcast) | None => false,
        };
    }
}

/// The address of a core's connection on the whole node.
pub fn client_at(core: u16, ConnId { index, generation }: ConnId) -> Client {
    Client { core, index, generation }
}

pub(crate) fn conn_of(Client { index, generation, .. }: Client) -> ConnId {
    ConnId { index, generation }
}
