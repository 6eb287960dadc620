//! Definitions of the cluster settings.

use super::Change::Always;
use super::Set::Text;
use super::Setting;
use super::values::{memory, number, put, switch, yes_no};
use crate::config::archive::{duration_text, parse_duration};
use crate::config::cluster::Cluster;
use crate::config::discovery::{parse_endpoint, parse_name};
use crate::config::healing::AutoInit;
use crate::limits::{
    CATCH_UP_BYTES_PER_SECOND_MIN, CATCH_UP_MEMORY_BYTES_MIN, ELECTION_TIMEOUT_MS_MAX,
    ELECTION_TIMEOUT_MS_MIN,
};

pub(crate) static CLUSTERS: &[Setting] = &[
    Setting::new(
        "cluster-token",
        "SECRET",
        "Shared secret of the cluster's nodes",
        |_| String::new(),
        Text(|c, v| {
            c.given.token = Some(v.into());
            Ok(())
        }),
    )
    .default_is("none")
    .env("QUORING_CLUSTER_TOKEN"),
    Setting::new(
        "join",
        "HOST:PORT,…",
        "Peer addresses of cluster members, or of the nodes forming a new cluster",
        |c| c.join.as_ref().map_or(String::new(), |join| join.named.join(",")),
        Text(|c, v| {
            c.given.join = Some(v.into());
            Ok(())
        }),
    )
    .default_is("none"),
    Setting::new(
        "advertise",
        "HOST",
        "Name or address by which other nodes reach this one",
        |c| c.join.as_ref().and_then(|join| join.advertise.clone()).unwrap_or_default(),
        Text(|c, v| {
            // An IPv6 address may be in brackets.
            c.given.advertise = Some(v.trim_start_matches('[').trim_end_matches(']').into());
            Ok(())
        }),
    )
    .default_is("the listen address"),
    Setting::new(
        "node-name",
        "NAME",
        "Stable name; a machine that joins under the name of a silent node replaces it",
        |c| c.healing().node_name.clone(),
        Text(|c, v| put(&mut c.discovery.healing.node_name, parse_name(v))),
    )
    .default_is("the advertised name and peer port"),
    Setting::new(
        "dead-node-timeout",
        "TIME|no",
        "Silence after which a node's replicas are re-created elsewhere; 5s is the least in effect",
        |c| c.healing().dead_node_timeout_ms.map_or("no".into(), duration_text),
        Text(|c, v| {
            let timeout_ms = (v != "no").then(|| parse_duration(v)).transpose();
            put(&mut c.discovery.healing.dead_node_timeout_ms, timeout_ms)
        }),
    )
    .changes_everywhere(),
    Setting::new(
        "version-raise-delay",
        "TIME|no",
        "Time after the upgrade of all nodes until a cluster without an archive raises its version",
        |c| c.healing().version_raise_delay_ms.map_or("no".into(), duration_text),
        Text(|c, v| {
            let delay_ms = (v != "no").then(|| parse_duration(v)).transpose();
            put(&mut c.discovery.healing.version_raise_delay_ms, delay_ms)
        }),
    )
    .changes_everywhere(),
    Setting::new(
        "join-checks-capacity",
        "yes|no",
        "Wait instead of joining a cluster whose data does not fit this machine",
        |c| yes_no(c.join_checks_capacity),
        Text(|c, v| put(&mut c.join_checks_capacity, switch(v))),
    ),
    Setting::new(
        "read-replica",
        "yes|no",
        "Join as a node that neither votes nor leads, until `quoring-ctl promote-node`",
        |c| yes_no(c.joins_as_read_replica),
        Text(|c, v| put(&mut c.joins_as_read_replica, switch(v))),
    ),
    Setting::new(
        "auto-init",
        "no|command:COMMAND",
        "Form a cluster once all nodes of `join` are up and empty, and the command succeeds",
        |c| c.healing().auto_init.text(),
        Text(|c, v| put(&mut c.discovery.healing.auto_init, AutoInit::parse(v))),
    ),
    Setting::new(
        "awaits-restore",
        "yes|no",
        "A new database answers applications with `LOADING` until a restore or copy has filled it",
        |c| yes_no(c.awaits_restore),
        Text(|c, v| put(&mut c.awaits_restore, switch(v))),
    ),
    Setting::new(
        "auto-rejoin",
        "yes|no",
        "A removed node that starts with `join` renames its directory and exits, to join anew",
        |c| yes_no(c.healing().auto_rejoin),
        Text(|c, v| put(&mut c.discovery.healing.auto_rejoin, switch(v))),
    ),
    Setting::new(
        "nodes",
        "1=HOST:PORT,…",
        "Ids and peer addresses of all initial members; identical on each node",
        |c| c.cluster.as_ref().map_or(String::new(), Cluster::nodes_text),
        Text(|c, v| {
            c.given.nodes = Some(v.into());
            Ok(())
        }),
    )
    .default_is("none"),
    Setting::new(
        "node",
        "NUMBER",
        "This node's id in `nodes`",
        |c| c.cluster.as_ref().map_or(String::new(), |cluster| cluster.node.0.to_string()),
        Text(|c, v| put(&mut c.given.node, number(v, 0, i64::MAX).map(Some))),
    )
    .default_is("none"),
    Setting::new(
        "peer-port",
        "PORT",
        "Port for peer connections; open only in a cluster",
        |c| c.peer_port.to_string(),
        Text(|c, v| {
            c.is_peer_port_given = true;
            put(&mut c.peer_port, number(v, 0, u16::MAX.into()))
        }),
    ),
    Setting::new(
        "election-timeout-ms",
        "MILLISECONDS",
        "Time without a leader before a node starts an election; identical on all nodes",
        |c| c.election_timeout_ms.to_string(),
        Text(|c, v| {
            let (min, max) = (ELECTION_TIMEOUT_MS_MIN as i64, ELECTION_TIMEOUT_MS_MAX as i64);
            put(&mut c.election_timeout_ms, number(v, min, max))
        }),
    ),
    Setting::new(
        "local-settings",
        "NAME…",
        "Cluster settings for which this node keeps its own value",
        |c| c.overrides.local_settings.join(" "),
        Text(|c, v| put(&mut c.overrides.local_settings, super::parse_local_settings(v))),
    )
    .changes(Always),
    Setting::new(
        "catch-up-memory-bytes",
        "BYTES",
        "Recent entries per shard for lagging followers; the default shrinks to fit the memory",
        |c| c.catch_up_memory_bytes.to_string(),
        Text(|c, v| {
            put(&mut c.catch_up_memory_bytes, memory(v, CATCH_UP_MEMORY_BYTES_MIN, 1 << 40))
        }),
    )
    .changes(Always),
    Setting::new(
        "repl-backlog-size",
        "BYTES",
        "Redis's name for it",
        |c| c.catch_up_memory_bytes.to_string(),
        // Round up: Redis accepts any size, and may exceed it too.
        Text(|c, v| {
            let bytes: usize = memory(v, 1, 1 << 40)?;
            c.catch_up_memory_bytes = bytes.max(CATCH_UP_MEMORY_BYTES_MIN as usize);
            Ok(())
        }),
    )
    .changes(Always)
    .alias_of("catch-up-memory-bytes"),
    Setting::new(
        "catch-up-log-bytes",
        "BYTES",
        "Extra log retained per core for lagging followers; 0: none. The log after a checkpoint \
         that a follower receives is retained beyond this, until the disk runs short",
        |c| c.catch_up_log_bytes.to_string(),
        Text(|c, v| put(&mut c.catch_up_log_bytes, memory(v, 0, 1 << 50))),
    )
    .changes(Always),
    Setting::new(
        "catch-up-bytes-per-second",
        "BYTES",
        "Read rate limit per core for follower catch-up; 0: no limit",
        |c| c.catch_up_bytes_per_second.to_string(),
        Text(|c, v| {
            let rate = memory(v, 0, 1 << 40)?;
            if (1..CATCH_UP_BYTES_PER_SECOND_MIN).contains(&rate) {
                let least = CATCH_UP_BYTES_PER_SECOND_MIN;
                return Err(format!("argument must be 0, for no limit, or {least} or more"));
            }
            c.catch_up_bytes_per_second = rate;
            Ok(())
        }),
    )
    .changes(Always),
];

pub(super) static DISCOVERY: &[Setting] = &[
    Setting::new(
        "cluster-enabled",
        "yes|no",
        "Enable the Redis Cluster protocol; can be changed at any restart",
        |c| yes_no(c.discovery.cluster_enabled),
        Text(|c, v| put(&mut c.discovery.cluster_enabled, switch(v))),
    ),
    Setting::new(
        "cluster-endpoint",
        "node|core",
        "`core`: each core has a port of its own, which cluster clients see as a master",
        |c| if c.discovery.has_core_ports { "core" } else { "node" }.into(),
        Text(|c, v| put(&mut c.discovery.has_core_ports, parse_endpoint(v))),
    ),
    Setting::new(
        "cluster-port-step",
        "N",
        "Offset between per-core ports, counted from `port` and `tls-port`",
        |c| c.discovery.port_step.to_string(),
        Text(|c, v| put(&mut c.discovery.port_step, number(v, 1, u16::MAX.into()))),
    ),
    Setting::new(
        "zone",
        "NAME",
        "Rack or availability zone. With spread leaders a shard's replicas go to different ones",
        |c| c.discovery.zone.clone(),
        Text(|c, v| put(&mut c.discovery.zone, parse_name(v))),
    ),
    Setting::new(
        "availability-zone",
        "NAME",
        "Valkey's name for `zone`",
        |c| c.discovery.zone.clone(),
        Text(|c, v| put(&mut c.discovery.zone, parse_name(v))),
    )
    .alias_of("zone"),
    Setting::new(
        "cluster-replica-port-offset",
        "N",
        "With spread leaders, clients read from followers at `port` and `tls-port` plus N; 0: off",
        |c| c.discovery.replica_port_offset.to_string(),
        Text(|c, v| put(&mut c.discovery.replica_port_offset, number(v, 0, u16::MAX.into()))),
    ),
    Setting::new(
        "cluster-move-notices",
        "yes|no",
        "With spread leaders, clients that ask for it get SMIGRATED when a leader changes",
        |c| yes_no(c.discovery.has_move_notices),
        Text(|c, v| put(&mut c.discovery.has_move_notices, switch(v))),
    ),
    Setting::new(
        "cluster-announce-ip",
        "HOST",
        "Host name or address announced to cluster and Sentinel clients",
        |c| c.discovery.announced_host.clone(),
        Text(|c, v| put(&mut c.discovery.announced_host, parse_name(v))),
    )
    .default_is("the advertised address"),
    Setting::new(
        "cluster-announce-port",
        "PORT",
        "Port announced to cluster and Sentinel clients; 0: `port`",
        |c| c.discovery.announced_port.to_string(),
        Text(|c, v| put(&mut c.discovery.announced_port, number(v, 0, u16::MAX.into()))),
    ),
    Setting::new(
        "sentinel-port",
        "PORT",
        "Port on which the node answers as a Sentinel; 0: none",
        |c| c.discovery.sentinel_port.to_string(),
        Text(|c, v| put(&mut c.discovery.sentinel_port, number(v, 0, u16::MAX.into()))),
    ),
    Setting::new(
        "sentinel-master-name",
        "NAME",
        "The name by which Sentinel clients ask for the leader",
        |c| c.discovery.master_name.clone(),
        Text(|c, v| put(&mut c.discovery.master_name, parse_name(v))),
    ),
    Setting::new(
        "sentinel-auth",
        "yes|no",
        "Require authentication on the Sentinel port; `no`: anyone may query addresses",
        |c| yes_no(c.discovery.sentinel_auth),
        Text(|c, v| put(&mut c.discovery.sentinel_auth, switch(v))),
    ),
];
