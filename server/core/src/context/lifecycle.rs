//! A core's shutdown state: draining, stopped or failed. Each transition is final.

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
