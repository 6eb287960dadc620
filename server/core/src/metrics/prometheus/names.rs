//! Maps INFO fields to metric names. A numeric field without a row here is exported as
//! `quoring_info_field`. A metric whose name ends with `_total` is a counter.

/// Field, metric, help text. A value of -1 in INFO means "none", and yields no sample.
pub const NUMBERS: &[(&str, &str, &str)] = &[
    ("uptime_in_seconds", "uptime_seconds", "Time since the start"),
    ("cores", "cores", "Threads with shards"),
    ("shards", "shards", "Parts of the data"),
    (
        "tls_server_cert_expires_in_seconds",
        "tls_certificate_remaining_seconds",
        "Time until it expires",
    ),
    ("tls_handshakes", "tls_handshakes_total", "Handshakes with clients"),
    ("tls_handshakes_resumed", "tls_handshakes_resumed_total", "Resumed sessions"),
    ("tls_handshakes_refused", "tls_handshakes_refused_total", "Failed or slow handshakes"),
    ("tls_reloads_failed", "tls_reloads_failed_total", "Failed reloads of certificates"),
    ("connected_clients", "connected_clients", "Clients"),
    ("maxclients", "max_clients", "The setting maxclients"),
    ("blocked_clients", "blocked_clients", "Clients that wait for a key or for nodes"),
    ("pubsub_clients", "pubsub_clients", "Subscribers"),
    ("tracking_clients", "tracking_clients", "Clients with CLIENT TRACKING"),
    ("used_memory", "memory_used_bytes", "Data, clients and buffers of the log"),
    ("used_memory_rss", "memory_resident_bytes", "Resident memory of the process"),
    ("used_memory_peak", "memory_peak_bytes", "Sum of the peaks of the cores"),
    ("used_memory_dataset", "memory_dataset_bytes", "Keys and values"),
    ("used_memory_overhead", "memory_overhead_bytes", "Used memory beside keys and values"),
    ("used_memory_vm_total", "memory_scripts_bytes", "Sandboxes of scripts"),
    ("mem_clients_normal", "memory_clients_bytes", "Buffers of clients"),
    ("mem_aof_buffer", "memory_log_bytes", "Changes on their way to the log"),
    ("maxmemory", "memory_max_bytes", "The setting maxmemory, or 0"),
    ("used_memory_led", "memory_led_used_bytes", "Memory of the shards that this node leads"),
    ("maxmemory_led", "memory_led_max_bytes", "Their part of maxmemory, or 0"),
    ("total_system_memory", "memory_system_bytes", "Memory of the machine"),
    ("lazyfree_pending_objects", "unfreed_values", "Deleted values that are not freed yet"),
    ("rdb_changes_since_last_save", "changes_since_checkpoint", "Keys changed since then"),
    ("log_records", "log_records_total", "Records given to the log"),
    ("log_records_durable", "log_durable_records_total", "Records on stable storage"),
    ("log_bytes_written", "log_written_bytes_total", "Bytes written to the log"),
    ("log_payload_bytes", "log_payload_bytes_total", "Bytes of changes among them"),
    ("log_segment_bytes_on_disk", "log_disk_bytes", "Size of all log segments"),
    ("rdb_bgsave_in_progress", "checkpoint_in_progress", "1 while a checkpoint is made"),
    ("rdb_last_save_time", "checkpoint_timestamp_seconds", "The last checkpoint, or the start"),
    ("rdb_saves", "checkpoints_total", "Checkpoints, each of one shard"),
    ("checkpoints_failed", "checkpoints_failed_total", "Failed checkpoints"),
    ("checkpoint_bytes_written", "checkpoint_written_bytes_total", "Bytes of checkpoints"),
    (
        "quoring_settings_drift",
        "settings_drift",
        "Cluster settings that its file names differently",
    ),
    ("quoring_synced", "synced", "1 if this node votes and has caught up in all its shards"),
    ("quoring_settings_unmet", "settings_unmet", "Cluster settings that this node cannot honour"),
    ("archive_enabled", "archive_enabled", "1 with an archive"),
    ("archive_gaps", "archive_gaps", "Times in the window that cannot be restored"),
    ("archive_lag_seconds", "archive_lag_seconds", "Age of the newest restorable moment"),
    ("archive_behind", "archive_behind", "1 if that moment is too old, or there is none"),
    ("archive_bases", "archive_bases", "Bases in the archive"),
    ("archive_last_base_time", "archive_base_timestamp_seconds", "Time of the newest base"),
    ("archive_base_in_progress", "archive_base_in_progress", "1 while a base is made"),
    ("archive_log_objects", "archive_objects_total", "Log objects written by this node"),
    ("archive_entry_bytes", "archive_entry_bytes_total", "Entries archived by this node"),
    ("archive_stored_bytes", "archive_stored_bytes_total", "Bytes stored by this node"),
    ("archive_errors", "archive_errors_total", "Failed steps of the archive"),
    ("archive_rehearsal_in_progress", "archive_rehearsal_in_progress", "1 during a rehearsal"),
    ("archive_rehearsal_time", "archive_rehearsal_timestamp_seconds", "End of the last one"),
    ("total_connections_received", "connections_total", "Accepted clients"),
    ("rejected_connections", "connections_rejected_total", "Clients beyond maxclients"),
    ("total_commands_processed", "commands_total", "Commands run at this node"),
    ("total_net_input_bytes", "received_bytes_total", "Bytes from clients"),
    ("total_net_output_bytes", "sent_bytes_total", "Bytes to clients"),
    ("expired_keys", "keys_expired_total", "Keys that expired"),
    ("evicted_keys", "keys_evicted_total", "Keys evicted for maxmemory"),
    ("evicted_clients", "clients_evicted_total", "Clients closed for maxmemory-clients"),
    ("keyspace_hits", "keyspace_hits_total", "Reads that found their key"),
    ("keyspace_misses", "keyspace_misses_total", "Reads that did not find their key"),
    ("pubsub_channels", "pubsub_channels", "Channels with subscribers"),
    ("pubsub_patterns", "pubsub_patterns", "Patterns with subscribers"),
    ("forwarded_commands", "commands_forwarded_total", "Commands run at another core"),
    ("gathered_operations", "operations_gathered_total", "Commands over several cores"),
    ("scattered_operations", "operations_scattered_total", "Operations split over their owners"),
    ("delegated_operations", "operations_delegated_total", "Scripts and EXECs run at their owner"),
    ("mesh_messages", "mesh_messages_total", "Batches of messages between cores"),
    ("quoring_tunnelled_commands", "commands_tunnelled_total", "Commands passed to the leader"),
    ("acl_access_denied_auth", "denied_logins_total", "Refused logins"),
    ("acl_access_denied_cmd", "denied_commands_total", "Refusals for the command"),
    ("acl_access_denied_key", "denied_keys_total", "Refusals for a key"),
    ("acl_access_denied_channel", "denied_channels_total", "Refusals for a channel"),
    ("quoring_delayed_logins", "delayed_logins_total", "Logins delayed after failures"),
    ("quoring_audit_lines", "audit_lines_total", "Lines written to the audit log"),
    ("quoring_audit_dropped_lines", "audit_dropped_lines_total", "Lines that it has lost"),
    ("busy_shards", "busy_shards", "Shards that a long script holds"),
    ("turns_over_5ms", "turns_long_total", "Turns of more than 5 ms by the clock"),
    ("turns_over_5ms_cpu", "turns_long_cpu_total", "Turns of more than 5 ms on the processor"),
    ("connected_slaves", "connected_followers", "Followers with a link, at the leader"),
    ("master_last_io_seconds_ago", "leader_silence_seconds", "Time since the leader was heard"),
    ("quoring_node", "node", "Number of this node"),
    ("quoring_leader", "leader", "Number of the leader, or 0"),
    ("quoring_shards_led", "shards_led", "Shards that this node leads"),
    ("quoring_shards_held", "shards_held", "Shards of which it has a replica"),
    ("quoring_shards_down", "shards_down", "Spread shards whose commands get CLUSTERDOWN"),
    ("quoring_last_entry", "entries_appended", "Entries that this node has"),
    ("quoring_committed", "entries_committed", "Entries that a majority has"),
    ("quoring_applied", "entries_applied", "Entries that readers at this node see"),
    ("quoring_cluster_version", "cluster_version", "Version of the cluster"),
    ("quoring_cluster_tokens", "cluster_tokens", "Valid tokens: above 1 during a change"),
    ("used_cpu_sys", "cpu_system_seconds_total", "Processor time in the kernel"),
    ("used_cpu_user", "cpu_user_seconds_total", "Processor time outside the kernel"),
];

/// Field, metric, possible states. Each state has a sample, which is 1 for the current state.
pub const STATES: &[(&str, &str, &str)] = &[
    ("writes_refused", "writes_refused", "no disk_full too_many_files log_removed disk_hangs"),
    ("rdb_last_bgsave_status", "checkpoint_status", "ok err"),
    ("archive_status", "archive_status", "ok failing awaits_base"),
    ("archive_role", "archive_role", "writer watcher"),
    ("archive_rehearsal_status", "archive_rehearsal_status", "none ok failed"),
    ("quoring_unfit_to_lead", "unfit_to_lead", "no slow_disk setting isolated disk_full"),
    ("role", "role", "master slave"),
    ("master_link_status", "leader_link", "up down"),
];

/// Fields whose texts are the labels of `quoring_server_info`, and those labels.
pub const DESCRIPTIONS: &[(&str, &str)] = &[
    ("quoring_version", "version"),
    ("redis_version", "redis_version"),
    ("redis_mode", "mode"),
    ("multiplexing_api", "io"),
    ("durability", "durability"),
    ("maxmemory_policy", "maxmemory_policy"),
];

/// Fields with `key=value` lists: the field's prefix, and the label that distinguishes them. The
/// label's value is the list item of that name, or else the rest of the field name.
pub const LISTS: &[(&str, &str)] =
    &[("db", "db"), ("cmdstat_", "command"), ("quoring_peer", "node"), ("quoring_shard", "shard")];

/// Field prefix, list item, metric, help text.
pub const PARTS: &[(&str, &str, &str, &str)] = &[
    ("db", "keys", "keys", "Keys of a database"),
    ("db", "expires", "keys_expiring", "Keys with an expiry"),
    ("cmdstat_", "calls", "command_calls_total", "Calls of a command"),
    ("cmdstat_", "rejected_calls", "command_rejected_total", "Calls that were not run"),
    ("cmdstat_", "failed_calls", "command_failed_total", "Calls that ended with an error"),
    ("quoring_peer", "matched", "peer_entries_matched", "Entries that a node is known to have"),
    ("quoring_peer", "behind", "peer_entries_behind", "Entries that a node lacks"),
    ("quoring_peer", "log_bytes", "peer_log_bytes_total", "Bytes sent to a node from the log"),
    ("quoring_peer", "checkpoints", "peer_checkpoints_total", "Checkpoints sent to a node"),
    ("quoring_peer", "checkpoint_bytes", "peer_checkpoint_bytes_total", "Bytes of those"),
    ("quoring_shard", "leader", "shard_leader", "Number of the leader of a shard, or 0"),
    ("quoring_shard", "term", "shard_term", "Raft term"),
    ("quoring_shard", "last", "shard_entries_appended", "Entries that this node has"),
    ("quoring_shard", "committed", "shard_entries_committed", "Entries that a majority has"),
    ("quoring_shard", "applied", "shard_entries_applied", "Entries that readers see"),
];

/// Field prefix, list item, metric, possible states.
pub const PART_STATES: &[(&str, &str, &str, &str)] = &[
    ("quoring_peer", "link", "peer_link", "up down"),
    ("quoring_peer", "catch_up", "peer_catch_up", "none memory log checkpoint"),
    ("quoring_shard", "standing", "shard_standing", STANDINGS),
];

const STANDINGS: &str = "following elected serving away aside rebuilding";

/// Prefixes of fields to skip: text that may look numeric, and values that are exported directly.
pub const NO_NUMBERS: &[&str] = &[
    "quoring_ready",
    "stage_",
    "redis_git_",
    "redis_build_id",
    "run_id",
    "master_replid",
    "master_host",
    "config_file",
    "archive_last_error",
    "archive_rehearsal_error",
];
