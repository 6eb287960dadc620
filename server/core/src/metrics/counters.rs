//! Figures that each core keeps, and that INFO shows for the whole node.

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    /// A count of events, or a current amount. The cores' values add up.
    Sum,
    /// Nanoseconds that add up, shown in milliseconds.
    Millis,
    /// A current size. The largest of the cores' values is shown.
    Largest,
    /// A duration that may be absent: see `set_seconds`. The longest is shown, or -1.
    Seconds,
}

macro_rules! counters {
    ($($name:ident: $kind:ident $section:literal $field:literal,)*) => {
        #[derive(Clone, Copy)]
        pub(crate) enum Counter { $($name),* }

        const ROWS: &[(Kind, &str, &str)] = &[$((Kind::$kind, $section, $field)),*];
    };
}

// The name in the code, the kind, the section of INFO ("clients", "persistence" or "stats"), and
// the field there. CONFIG RESETSTAT resets the values that `add` has counted.
counters! {
    LargestInput: Largest "clients" "client_recent_max_input_buffer",
    LargestOutput: Largest "clients" "client_recent_max_output_buffer",
    Links: Sum "clients" "cluster_connections",
    CurrentSave: Seconds "persistence" "rdb_current_bgsave_time_sec",
    LastSave: Seconds "persistence" "rdb_last_bgsave_time_sec",
    CurrentRewrite: Seconds "persistence" "aof_current_rewrite_time_sec",
    LastRewrite: Seconds "persistence" "aof_last_rewrite_time_sec",
    FailuresInRow: Largest "persistence" "aof_rewrites_consecutive_failures",
    FullSyncs: Sum "stats" "sync_full",
    PartialSyncs: Sum "stats" "sync_partial_ok",
    FailedPartialSyncs: Sum "stats" "sync_partial_err",
    ExpiryTime: Millis "stats" "expire_cycle_cpu_milliseconds",
    FullExpirySlices: Sum "stats" "expired_time_cap_reached_count",
    LinkMessagesSent: Sum "stats" "quoring_link_messages_sent",
    LinkMessagesReceived: Sum "stats" "quoring_link_messages_received",
    LinkOverflows: Sum "stats" "quoring_link_overflows",
    RecoveredWrites: Sum "stats" "quoring_failover_recovered_writes",
    ResentWrites: Sum "stats" "quoring_failover_resent_writes",
    OvertakenCommands: Sum "stats" "quoring_failover_lost_replies",
    DoubtOfOldVersion: Sum "stats" "quoring_failover_disconnects_version",
    DoubtOfUnlogged: Sum "stats" "quoring_failover_disconnects_unlogged",
    DoubtOfOversized: Sum "stats" "quoring_failover_disconnects_oversized",
    DoubtOfSkipped: Sum "stats" "quoring_failover_disconnects_skipped",
    DoubtOverdue: Sum "stats" "quoring_failover_disconnects_timeout",
    DoubtOfWithheld: Sum "stats" "quoring_failover_disconnects_reply",
    MemoryExhausted: Largest "stats" "quoring_memory_exhausted",
    TrimmedEvents: Sum "stats" "event_stream_trimmed_events",
    LostEvents: Sum "stats" "event_stream_lost_events",
}

#[derive(Clone, Debug)]
pub(crate) struct Counters([u64; ROWS.len()]);

impl Default for Counters {
    fn default() -> Counters {
        Counters([0; ROWS.len()])
    }
}

impl Counters {
    #[inline]
    pub fn add(&mut self, counter: Counter, amount: u64) {
        self.0[counter as usize] += amount;
    }

    pub fn add_expiry_slice(&mut self, ns: u64, is_full: bool) {
        self.add(Counter::ExpiryTime, ns);
        self.add(Counter::FullExpirySlices, is_full.into());
    }

    pub fn doubt_disconnects(&self) -> [u64; 6] {
        use Counter::*;
        [
            DoubtOfOldVersion,
            DoubtOfUnlogged,
            DoubtOfOversized,
            DoubtOfSkipped,
            DoubtOverdue,
            DoubtOfWithheld,
        ]
        .map(|counter| self.0[counter as usize])
    }

    pub fn set(&mut self, counter: Counter, value: u64) {
        self.0[counter as usize] = value;
    }

    /// Stores the whole seconds plus one, so that 0 stands for `None`.
    pub fn set_seconds(&mut self, counter: Counter, ns: Option<u64>) {
        self.set(counter, ns.map_or(0, |ns| ns / 1_000_000_000 + 1));
    }

    /// Includes another core's values.
    pub fn merge(&mut self, other: &Counters) {
        for ((own, other), (kind, ..)) in self.0.iter_mut().zip(other.0).zip(ROWS) {
            *own = match kind {
                Kind::Sum | Kind::Millis => *own + other,
                Kind::Largest | Kind::Seconds => other.max(*own),
            };
        }
    }

    /// The lines of a section of INFO.
    pub fn info(&self, section: &str) -> String {
        let rows = ROWS.iter().zip(self.0).filter(|((_, own, _), _)| *own == section);
        rows.map(|((kind, _, field), value)| match kind {
            Kind::Sum | Kind::Largest => format!("{field}:{value}\r\n"),
            Kind::Millis => format!("{field}:{}\r\n", value / 1_000_000),
            Kind::Seconds => format!("{field}:{}\r\n", value as i64 - 1),
        })
        .collect()
    }
}
