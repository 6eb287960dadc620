//! A core's shutdown state: draining, stopped or failed. Each transition is final.
//! A client drain comes before those, and can be undone unless a stop waits for it.

#[derive(Default)]
pub(crate) struct Lifecycle {
    is_draining: bool,
    is_stopped: bool,
    failure: Option<String>,
}

impl Lifecycle {
    /// No new command runs. The core stops once all acknowledged work is finished.
    pub(crate) fn is_draining(&self) -> bool {
        self.is_draining
    }

    /// Returns false if the core was draining already.
    pub(crate) fn begin_draining(&mut self) -> bool {
        !std::mem::replace(&mut self.is_draining, true)
    }

    pub(crate) fn is_stopped(&self) -> bool {
        self.is_stopped
    }

    pub(crate) fn stop(&mut self) {
        self.is_stopped = true;
    }

    /// The first fatal error. Nothing else leaves the core after it.
    pub(crate) fn failure(&self) -> Option<&String> {
        self.failure.as_ref()
    }

    pub(crate) fn fail(&mut self, message: String) {
        self.failure.get_or_insert(message);
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum DrainStage {
    #[default]
    None,
    /// The node is unready, and serves all clients.
    AwaitsBalancer,
    /// The connections that existed at this time are closed one by one.
    Closing { since_ns: u64 },
    /// This core has closed them.
    Done,
}

/// The closing of a core's clients, before a stop or for CLIENT DRAIN.
#[derive(Default)]
pub(crate) struct ClientDrain {
    pub(super) stage: DrainStage,
    /// When `/readyz` last passed.
    pub(crate) ready_ns: Option<u64>,
    /// Until this time a load balancer may send new clients.
    pub(crate) balancer_until_ns: u64,
    pub(crate) stop: Stop,
    pub(crate) refuses_clients: bool,
    pub(crate) wake_ns: Option<u64>,
}

/// The stop that follows the drain.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Stop {
    #[default]
    NotAsked,
    AwaitsDrain,
    Begun,
}

impl ClientDrain {
    pub(crate) fn stage(&self) -> DrainStage {
        self.stage
    }
}
