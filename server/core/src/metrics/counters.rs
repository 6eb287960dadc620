//! Figures that each core keeps, and that INFO shows for the whole node.

use base::acl::check::Reason;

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

struct Row {
    kind: Kind,
    section: &'static str,
    field: &'static str,
    /// The name and the help text of the metric, or nothing.
    metric: &'static [&'static str],
}

macro_rules! counters {
    ($($name:ident: $kind:ident $section:literal $field:literal $($metric:literal)*,)*) => {
        #[derive(Clone, Copy)]
        pub(crate) enum Counter { $($name),* }

        const ROWS: &[Row] = &[$(
            Row { kind: Kind::$kind, section: $section, field: $field, metric: &[$($metric),*] }
        ),*];
    };
}

// A row has the name in the code, the kind, the section of INFO ("clients", "persistence" or
// "stats") and the field there. The name and the help text of a metric may follow. CONFIG RESETSTAT
// resets the values that `add` has counted.
counters! {
    LargestInput: Largest "clients" "client_recent_max_input_buffer",
    LargestOutput: Largest "clients" "client_recent_max_output_buffer",
    Links: Sum "clients" "cluster_connections",
    CurrentSave: Seconds "persistence" "rdb_current_bgsave_time_sec",
    LastSave: Seconds "persistence" "rdb_last_bgsave_time_sec",
    CurrentRewrite: Seconds "persistence" "aof_current_rewrite_time_sec",
    LastRewrite: Seconds "persistence" "aof_last_rewrite_time_sec",
    FailuresInRow: Largest "persistence" "aof_rewrites_consecutive_failures",
    Turns: Sum "stats" "turns",
    Commands: Sum "stats" "total_commands_processed"
        "commands_total" "Commands run at this node",
    ConnectionsReceived: Sum "stats" "total_connections_received"
        "connections_total" "Accepted clients",
    ConnectionsRefused: Sum "stats" "rejected_connections"
        "connections_rejected_total" "Clients beyond maxclients",
    ClientsEvicted: Sum "stats" "evicted_clients"
        "clients_evicted_total" "Clients closed for lack of memory",
    CoreChanges: Sum "stats" "quoring_core_changes"
        "core_changes_total" "Changes of the number of active cores",
    ClientsMoved: Sum "stats" "quoring_moved_clients",
    QueryLimitsHit: Sum "stats" "client_query_buffer_limit_disconnections",
    OutputLimitsHit: Sum "stats" "client_output_buffer_limit_disconnections",
    LoginsDelayed: Sum "stats" "quoring_delayed_logins"
        "delayed_logins_total" "Logins delayed after failures",
    BytesIn: Sum "stats" "total_net_input_bytes"
        "received_bytes_total" "Bytes from clients",
    BytesOut: Sum "stats" "total_net_output_bytes"
        "sent_bytes_total" "Bytes to clients",
    LinkBytesIn: Sum "stats" "total_net_repl_input_bytes",
    LinkBytesOut: Sum "stats" "total_net_repl_output_bytes",
    Receives: Sum "stats" "total_reads_processed",
    Sends: Sum "stats" "total_writes_processed",
    Forwarded: Sum "stats" "forwarded_commands"
        "commands_forwarded_total" "Commands run at another core",
    Gathered: Sum "stats" "gathered_operations"
        "operations_gathered_total" "Commands over several cores",
    Scattered: Sum "stats" "scattered_operations"
        "operations_scattered_total" "Operations split over their owners",
    Delegated: Sum "stats" "delegated_operations"
        "operations_delegated_total" "Scripts and EXECs run at their owner",
    MeshMessages: Sum "stats" "mesh_messages"
        "mesh_messages_total" "Batches of messages between cores",
    Tunnelled: Sum "stats" "quoring_tunnelled_commands"
        "commands_tunnelled_total" "Commands passed to the leader",
    UnorderedReads: Sum "stats" "quoring_unordered_reads"
        "reads_unordered_total" "Follower reads ordered only by shard",
    LazilyFreed: Sum "stats" "lazyfreed_objects",
    DeniedDatabases: Sum "stats" "acl_access_denied_db",
    DeniedCommands: Sum "stats" "acl_access_denied_cmd"
        "denied_commands_total" "Commands denied by ACLs",
    DeniedKeys: Sum "stats" "acl_access_denied_key"
        "denied_keys_total" "Key accesses denied by ACLs",
    DeniedChannels: Sum "stats" "acl_access_denied_channel"
        "denied_channels_total" "Channel accesses denied by ACLs",
    DeniedPasswords: Sum "stats" "acl_access_denied_auth"
        "denied_logins_total" "Refused logins",
    DeniedCertificates: Sum "stats" "acl_access_denied_tls_cert",
    FullSyncs: Sum "stats" "sync_full",
    PartialSyncs: Sum "stats" "sync_partial_ok",
    FailedPartialSyncs: Sum "stats" "sync_partial_err",
    ExpiryTime: Millis "stats" "expire_cycle_cpu_milliseconds",
    FullExpirySlices: Sum "stats" "expired_time_cap_reached_count",
    LinkMessagesSent: Sum "stats" "quoring_link_messages_sent"
        "link_messages_sent_total" "Messages to other nodes",
    LinkMessagesReceived: Sum "stats" "quoring_link_messages_received"
        "link_messages_received_total" "Messages from other nodes",
    LinkOverflows: Sum "stats" "quoring_link_overflows"
        "link_overflows_total" "Messages dropped at a full send queue",
    RecoveredWrites: Sum "stats" "quoring_failover_recovered_writes"
        "failover_recovered_writes_total" "Replies from the log",
    ResentWrites: Sum "stats" "quoring_failover_resent_writes"
        "failover_resent_writes_total" "Writes that had not run",
    OvertakenCommands: Sum "stats" "quoring_failover_lost_replies"
        "failover_lost_replies_total" "Reads that got an error",
    RecoveredMessages: Sum "stats" "quoring_failover_recovered_messages"
        "failover_recovered_messages_total" "Messages from the backlog",
    LostSubscribers: Sum "stats" "quoring_failover_disconnects_listener"
        "failover_disconnects_listener_total"
        "Subscribers and monitors closed because they may have missed messages",
    DoubtOfOldVersion: Sum "stats" "quoring_failover_disconnects_version"
        "failover_disconnects_version_total"
        "Writers closed because the cluster version is below 11",
    DoubtOfUnlogged: Sum "stats" "quoring_failover_disconnects_unlogged"
        "failover_disconnects_unlogged_total"
        "Clients closed because a command acts outside the log",
    DoubtOfOversized: Sum "stats" "quoring_failover_disconnects_oversized"
        "failover_disconnects_oversized_total"
        "Clients closed because a reply was too large for the log",
    DoubtOfSkipped: Sum "stats" "quoring_failover_disconnects_skipped"
        "failover_disconnects_skipped_total"
        "Writers closed because this node caught up from a checkpoint",
    DoubtOverdue: Sum "stats" "quoring_failover_disconnects_timeout"
        "failover_disconnects_timeout_total" "Writers closed because no new leader served in time",
    DoubtOfWithheld: Sum "stats" "quoring_failover_disconnects_reply"
        "failover_disconnects_reply_total"
        "Writers closed because their deposed leader lost a reply",
    MemoryExhausted: Largest "stats" "quoring_memory_exhausted"
        "memory_exhausted" "1 while the machine's memory bars writes",
    TrimmedEvents: Sum "stats" "event_stream_trimmed_events"
        "event_stream_trimmed_events_total" "Events trimmed",
    LostEvents: Sum "stats" "event_stream_lost_events"
        "event_stream_lost_events_total" "Events that consumers miss",
    // The hits and misses of split reads that had to be retried. INFO subtracts them.
    RepeatedHits: Sum "" "",
    RepeatedMisses: Sum "" "",
    // Messages of other nodes that this node cannot read, or whose shard has no group here.
    UnknownPeerMessages: Sum "" "",
}

impl From<Reason> for Counter {
    fn from(reason: Reason) -> Counter {
        match reason {
            Reason::Database => Counter::DeniedDatabases,
            Reason::Command => Counter::DeniedCommands,
            Reason::Key => Counter::DeniedKeys,
            Reason::Channel => Counter::DeniedChannels,
            Reason::Password => Counter::DeniedPasswords,
            Reason::Certificate => Counter::DeniedCertificates,
        }
    }
}

/// The name and the help text of the metric for a field of INFO.
pub(crate) fn metric_of(field: &str) -> Option<(&'static str, &'static str)> {
    match *ROWS.iter().find(|row| row.field == field)?.metric {
        [name, help] => Some((name, help)),
        _ => None,
    }
}

#[derive(Clone, Debug)]
pub struct Counters([u64; ROWS.len()]);

impl Default for Counters {
    fn default() -> Counters {
        Counters([0; ROWS.len()])
    }
}

impl Counters {
    #[inline]
    pub(crate) fn add(&mut self, counter: Counter, amount: u64) {
        self.0[counter as usize] += amount;
    }

    #[inline]
    pub(crate) fn get(&self, counter: Counter) -> u64 {
        self.0[counter as usize]
    }

    pub(crate) fn add_expiry_slice(&mut self, ns: u64, is_full: bool) {
        self.add(Counter::ExpiryTime, ns);
        self.add(Counter::FullExpirySlices, is_full.into());
    }

    pub(crate) fn doubt_disconnects(&self) -> [u64; 6] {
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

    pub(crate) fn set(&mut self, counter: Counter, value: u64) {
        self.0[counter as usize] = value;
    }

    /// Stores the whole seconds plus one, so that 0 stands for `None`.
    pub(crate) fn set_seconds(&mut self, counter: Counter, ns: Option<u64>) {
        self.set(counter, ns.map_or(0, |ns| ns / 1_000_000_000 + 1));
    }

    /// Includes another core's values.
    pub(crate) fn merge(&mut self, other: &Counters) {
        for ((own, other), row) in self.0.iter_mut().zip(other.0).zip(ROWS) {
            *own = match row.kind {
                Kind::Sum | Kind::Millis => *own + other,
                Kind::Largest | Kind::Seconds => other.max(*own),
            };
        }
    }

    /// The lines of a section of INFO.
    pub(crate) fn info(&self, section: &str) -> String {
        let rows = ROWS.iter().zip(self.0).filter(|(row, _)| row.section == section);
        rows.map(|(Row { kind, field, .. }, value)| match kind {
            Kind::Sum | Kind::Largest => format!("{field}:{value}\r\n"),
            Kind::Millis => format!("{field}:{}\r\n", value / 1_000_000),
            Kind::Seconds => format!("{field}:{}\r\n", value as i64 - 1),
        })
        .collect()
    }
}
