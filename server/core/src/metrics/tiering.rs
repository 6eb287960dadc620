//! The statistics of tiering, for INFO.

use engine::tier::Tiering;

#[derive(Clone, Copy, Debug, Default)]
pub struct TieringStats {
    /// Uses of a value that was in memory, and of one that had to be read.
    pub(crate) hits: u64,
    pub(crate) misses: u64,
    pub(crate) pending_reads: u64,
    pub(crate) reads: u64,
    pub(crate) read_ns: u64,
    pub(crate) read_errors: u64,
    pub(crate) write_errors: u64,
    pub(crate) written_bytes: u64,
    pub(crate) scrubbed_bytes: u64,
    pub(crate) unreadable: u64,
    pub(crate) repaired: u64,
}

impl TieringStats {
    pub(crate) fn add(&mut self, other: &TieringStats) {
        self.hits += other.hits;
        self.misses += other.misses;
        self.pending_reads += other.pending_reads;
        self.reads += other.reads;
        self.read_ns += other.read_ns;
        self.read_errors += other.read_errors;
        self.write_errors += other.write_errors;
        self.written_bytes += other.written_bytes;
        self.scrubbed_bytes += other.scrubbed_bytes;
        self.unreadable += other.unreadable;
        self.repaired += other.repaired;
    }

    /// The first five counts have the names that Dragonfly uses.
    pub(crate) fn info(&self, tiering: &Tiering) -> String {
        let usage = tiering.usage();
        let fields = [
            ("entries", usage.cold_count),
            ("entries_bytes", usage.cold_bytes),
            ("ram_hits", self.hits),
            ("ram_misses", self.misses),
            ("pending_read_cnt", self.pending_reads),
            ("reads", self.reads),
            ("read_usec", self.read_ns / 1000),
            ("read_errors", self.read_errors),
            ("write_errors", self.write_errors),
            ("written_bytes", self.written_bytes),
            ("files", usage.files),
            ("missing_files", usage.missing_files),
            ("file_bytes", usage.file_bytes),
            ("garbage_bytes", usage.garbage_bytes()),
            ("scrubbed_bytes", self.scrubbed_bytes),
            ("unreadable_entries", self.unreadable),
            ("repaired_entries", self.repaired),
        ];
        let lines = fields.map(|(name, value)| format!("tiered_{name}:{value}\r\n")).concat();
        format!("tiering_enabled:{}\r\n{lines}", u8::from(tiering.mode != engine::tier::Mode::No))
    }
}
