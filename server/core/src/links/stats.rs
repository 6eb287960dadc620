//! Counters for a core's links (connections to other nodes), and rate-limited logging of link
//! events.

use std::net::{IpAddr, SocketAddr};

use base::machine::io::OsError;
use base::machine::line_rate::LineRate;
use replication::group::NodeId;
use replication::link::LinkError;
use replication::link::channel::Credential;

#[derive(Clone, Debug, Default)]
pub struct LinkStats {
    /// Links that are currently established.
    pub standing: usize,
    /// Ever made, broken, and replaced by a newer connection of the same link.
    pub made: u64,
    pub broken: u64,
    pub replaced: u64,
    /// Connects that failed.
    pub unreachable: u64,
    /// Connections closed as invalid or over the limit; and closed on handshake timeout.
    pub refused: u64,
    pub silent: u64,
    /// Connections given to the core that they were for.
    pub handed_over: u64,
    pub frames_sent: u64,
    pub frames_received: u64,
    /// Messages dropped for a missing link, a full send queue, or a full cross-core queue.
    pub dropped_unlinked: u64,
    pub dropped_full: u64,
    pub dropped_pressed: u64,
    last_error: Option<LinkError>,
    rejection_log_limiter: LineRate<(IpAddr, LinkError)>,
}

impl LinkStats {
    pub fn add(&mut self, other: &LinkStats) {
        self.standing += other.standing;
        self.made += other.made;
        self.broken += other.broken;
        self.replaced += other.replaced;
        self.unreachable += other.unreachable;
        self.refused += other.refused;
        self.silent += other.silent;
        self.handed_over += other.handed_over;
        self.frames_sent += other.frames_sent;
        self.frames_received += other.frames_received;
        self.dropped_unlinked += other.dropped_unlinked;
        self.dropped_full += other.dropped_full;
        self.dropped_pressed += other.dropped_pressed;
    }

    #[cfg(test)]
    pub(crate) fn last_error(&self) -> Option<&LinkError> {
        self.last_error.as_ref()
    }

    /// Counts an established link. Only a peer's first link is logged.
    pub(crate) fn on_linked(
        &mut self,
        node: NodeId,
        address: SocketAddr,
        link: u16,
        credential: Option<Credential>,
    ) {
        self.standing += 1;
        self.made += 1;
        if link == 0 {
            tracing::info!(
                node = node.0, %address, protection = Credential::name(credential),
                "peer connected"
            );
        }
    }

    pub fn on_broken(&mut self, node: NodeId, address: SocketAddr, link: u16) {
        self.standing -= 1;
        self.broken += 1;
        if link == 0 {
            tracing::warn!(node = node.0, %address, "peer disconnected");
        }
    }

    pub(crate) fn on_unreachable(
        &mut self,
        node: NodeId,
        address: SocketAddr,
        link: u16,
        is_logged: &mut bool,
        error: OsError,
    ) {
        self.unreachable += 1;
        if link == 0 && !std::mem::replace(is_logged, true) {
            let error = std::io::Error::from_raw_os_error(error.0);
            tracing::warn!(node = node.0, %address, %error, "peer unreachable; retrying");
        }
    }

    /// Logs once per address and reason, not on every retry.
    pub(crate) fn on_refused(&mut self, address: SocketAddr, error: LinkError, now_ns: u64) {
        self.refused += 1;
        if self.rejection_log_limiter.admits((address.ip(), error.clone()), now_ns) {
            let suppressed = self.rejection_log_limiter.take_left_out();
            if error.needs_operator() {
                tracing::error!(%address, suppressed, "peer connection rejected: {error}");
            } else if error.is_passing() {
                tracing::debug!(%address, suppressed, "peer connection rejected: {error}");
            } else {
                tracing::warn!(%address, suppressed, %error, "peer connection rejected");
            }
        }
        self.last_error = Some(error);
    }
}
