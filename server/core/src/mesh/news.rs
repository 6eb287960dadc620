//! Messages between cores about tracking and MONITOR.

use std::sync::Arc;

use engine::keyspace::notices::Client;

use crate::connection::listener::Listener;
use crate::connection::subscriptions::Name;

pub enum News {
    /// A client of the sender listens like this from now on, or no more. The message precedes the
    /// client's next command at every home.
    Listener(Client, Option<Arc<Listener>>),
    /// For clients of the receiver.
    Pushes(Vec<Push>),
    /// Any key may have changed.
    Flushed,
    /// Whether the sender has so much to deliver that all clients wait.
    Congested(bool),
}

/// A message for one client.
pub struct Push {
    pub to: Client,
    pub body: Body,
    /// As bounds count it.
    pub bytes: usize,
}

pub enum Body {
    /// Keys that this client tracks have changed; `None` for all.
    Invalidate { tracker: Client, keys: Option<Arc<[Name]>> },
    /// This target of its redirection is gone.
    RedirectBroken(Client),
    /// Lines of MONITOR.
    Commands(Arc<[u8]>),
}
