//! How far a client drain has come with one connection (ADR 127).

/// The steps of a connection in a client drain. Each of the three that wait for a moment also
/// accepts the moments of the steps before it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Departure {
    #[default]
    Stays,
    /// Closes once it has been without traffic for a while.
    WhenQuiet,
    /// Is cut with a reply that leaves nothing in flight.
    AfterReply,
    /// Is cut between any two commands outside a transaction.
    AtBoundary,
    /// Gets the replies that it is owed.
    Cut,
    /// Has been sent the end of the stream. Its input is still read, because closing the socket
    /// would answer that input with a reset, which destroys unread replies.
    Lingering,
}
