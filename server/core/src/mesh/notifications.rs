//! Cross-core messages for CLIENT TRACKING invalidations and MONITOR output, whose receiving client
//! may be connected to another core.

use std::sync::Arc;

use engine::keyspace::notices::Client;

use crate::connection::listener::ObserverOptions;
use crate::connection::subscriptions::Name;

pub enum TrackingMessage {
    /// Sets or clears a client's tracking and MONITOR state. Reaches every core before that
    /// client's next command.
    Listener(Client, Option<Arc<ObserverOptions>>),
    /// For clients of the receiver.
    Pushes(Vec<Push>),
    /// Any key may have changed.
    Flushed,
    /// Whether the sender's delivery backlog requires all clients to pause.
    Congested(bool),
}

/// A message for one client.
pub struct Push {
    pub to: Client,
    pub body: PushBody,
    /// The size charged against queue limits.
    pub bytes: usize,
}

pub enum PushBody {
    /// Keys that this client tracks have changed; `None` for all.
    Invalidate { tracker: Client, keys: Option<Arc<[Name]>> },
    /// This target of its redirection is gone.
    RedirectBroken(Client),
    /// Lines of MONITOR.
    Commands(Arc<[u8]>),
}
