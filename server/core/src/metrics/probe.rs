//! Requests from the metrics endpoint to a core, and their responses.

use super::snapshot::Snapshot;

pub struct Probe {
    pub asked: ProbeRequest,
    /// Called once, on the core's thread. Must not block.
    pub reply: Box<dyn FnOnce(ProbeResponse) + Send>,
}

pub enum ProbeRequest {
    /// Whether the core responds. Answered with [`ProbeResponse::Readiness`].
    Liveness,
    /// Only a load balancer is taken to ask this, so a client drain waits after it.
    Readiness,
    /// Whether the node has caught up. Answered with [`ProbeResponse::Readiness`].
    Synced,
    Snapshot,
    /// All sections of INFO, for this sum of the cores' snapshots.
    Info(Box<Snapshot>),
}

pub enum ProbeResponse {
    /// Why the node fails the probe, if it does.
    Readiness(Option<&'static str>),
    Snapshot(Box<Snapshot>),
    /// The text, and the sum that was given.
    Info(String, Box<Snapshot>),
}
