//! The state of CLIENT PAUSE, and of a database that is read-only. In both, expired keys are hidden
//! but not deleted, and nothing is evicted. The server's own barrier can pause commands likewise.

/// The commands that a pause holds.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Scope {
    Writes,
    All,
}

#[derive(Default)]
pub struct Pause {
    /// The end of CLIENT PAUSE, in monotonic nanoseconds; 0 without one.
    until_ns: u64,
    /// It pauses all commands, not only writes.
    pauses_all: bool,
    barrier: Option<Scope>,
    is_read_only: bool,
    /// These two follow from the other fields, and let a command test one flag.
    is_on: bool,
    is_data_frozen: bool,
}

impl Pause {
    #[inline]
    pub fn is_on(&self) -> bool {
        self.is_on
    }

    pub(crate) fn holds_reads(&self) -> bool {
        self.pauses_all || self.barrier == Some(Scope::All)
    }

    /// True for a standby, and for a former primary whose standby was promoted.
    #[inline]
    pub(crate) fn is_read_only(&self) -> bool {
        self.is_read_only
    }

    /// Whether this node must not expire or evict keys.
    #[inline]
    pub(crate) fn is_data_frozen(&self) -> bool {
        self.is_data_frozen
    }

    /// The end of CLIENT PAUSE.
    pub(crate) fn ends_ns(&self) -> Option<u64> {
        (self.until_ns > 0).then_some(self.until_ns)
    }

    /// Overlapping pauses take the later end and the stricter mode, as in Redis.
    pub(crate) fn extend(&mut self, until_ns: u64, pauses_all: bool) {
        self.until_ns = self.until_ns.max(until_ns);
        self.pauses_all |= pauses_all;
        self.update_flags();
    }

    /// Ends CLIENT PAUSE, and not the barrier.
    pub(crate) fn end(&mut self) {
        self.until_ns = 0;
        self.pauses_all = false;
        self.update_flags();
    }

    pub(crate) fn set_barrier(&mut self, scope: Option<Scope>) {
        self.barrier = scope;
        self.update_flags();
    }

    pub(crate) fn set_read_only(&mut self, is_read_only: bool) {
        self.is_read_only = is_read_only;
        self.update_flags();
    }

    fn update_flags(&mut self) {
        self.is_on = self.until_ns > 0 || self.barrier.is_some();
        self.is_data_frozen = self.is_on || self.is_read_only;
    }
}
