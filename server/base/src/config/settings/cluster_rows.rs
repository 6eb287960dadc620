//! The rows about clusters.

use super::Change::Always;
use super::Set::Text;
use super::Setting;
use super::values::{memory, number, put, switch, yes_no};
use crate::config::cluster::Cluster;
use crate::config::discovery::{parse_endpoint, parse_name};
use crate::limits::{
    CATCH_UP_BYTES_PER_SECOND_MIN, CATCH_UP_MEMORY_BYTES_MIN, ELECTION_TIMEOUT_MS_MAX,
    ELECTION_TIMEOUT_MS_MIN,
};

pub static CLUSTERS: &[Setting] = &[
    Setting::new(
        "cluster-token",
        "SECRET",
        "The nodes of a cluster share it",
        |_| String::new(),
        Text(|c, v| {
            c.told.token = Some(v.into());
            Ok(())
        }),
    )
    .usually("none")
    .also_from("QUORING_CLUSTER_TOKEN"),
    Setting::new(
        "join",
        "HOST:PORT,…",
        "Ports for nodes of machines that start like this one, or are in the cluster",
        |c| c.join.as_ref().map_or(String::new(), |join| join.named.join(",")),
        Text(|c, v| {
            c.told.join = Some(v.into());
            Ok(())
        }),
    )
    .usually("none"),
    Setting::new(
        "advertise",
        "HOST",
        "Name or address by which other nodes reach this one",
        |c| c.join.as_ref().and_then(|join| join.advertise.clone()).unwrap_or_default(),
        Text(|c, v| {
            // An address of IPv6 may be in brackets, as where a port follows.
            c.told.advertise = Some(v.trim_start_matches('[').trim_end_matches(']').into());
            Ok(())
        }),
    )
    .usually("where it listens"),
    Setting::new(
        "nodes",
        "1=HOST:PORT,…",
        "All nodes of a new cluster with their ports for nodes, the same on each",
        |c| c.cluster.as_ref().map_or(String::new(), Cluster::nodes_text),
        Text(|c, v| {
            c.told.nodes = Some(v.into());
            Ok(())
        }),
    )
    .usually("none"),
    Setting::new(
        "node",
        "NUMBER",
        "Which of them this one is",
        |c| c.cluster.as_ref().map_or(String::new(), |cluster| cluster.node.0.to_string()),
        Text(|c, v| put(&mut c.told.node, number(v, 0, i64::MAX).map(Some))),
    )
    .usually("none"),
    Setting::new(
        "peer-port",
        "PORT",
        "Port of other nodes, listened on in a cluster alone",
        |c| c.peer_port.to_string(),
        Text(|c, v| {
            c.peer_port_told = true;
            put(&mut c.peer_port, number(v, 0, u16::MAX.into()))
        }),
    ),
    Setting::new(
        "election-timeout-ms",
        "MILLISECONDS",
        "Without a leader for so long a node stands for election; the same on all nodes",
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
        |c| c.told.own.local_settings.join(" "),
        Text(|c, v| put(&mut c.told.own.local_settings, super::parse_local(v))),
    )
    .changes(Always),
    Setting::new(
        "catch-up-memory-bytes",
        "BYTES",
        "What is kept in memory of each shard's last entries for nodes that were away",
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
        // Redis takes any size, and has more than it was told at times.
        Text(|c, v| {
            let bytes: usize = memory(v, 1, 1 << 40)?;
            c.catch_up_memory_bytes = bytes.max(CATCH_UP_MEMORY_BYTES_MIN as usize);
            Ok(())
        }),
    )
    .changes(Always)
    .second_name_of("catch-up-memory-bytes"),
    Setting::new(
        "catch-up-log-bytes",
        "BYTES",
        "What is kept of each core's log for them, beside what a start needs; 0: nothing",
        |c| c.catch_up_log_bytes.to_string(),
        Text(|c, v| put(&mut c.catch_up_log_bytes, memory(v, 0, 1 << 50))),
    )
    .changes(Always),
    Setting::new(
        "catch-up-bytes-per-second",
        "BYTES",
        "Most that each core reads for them; 0: no limit",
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

pub static DISCOVERY: &[Setting] = &[
    Setting::new(
        "cluster-enabled",
        "yes|no",
        "The node speaks the protocol of Redis Cluster; it may change at any start",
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
        "The first core has `port` plus this, the second plus twice this; so with `tls-port`",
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
        "cluster-move-notices",
        "yes|no",
        "With spread leaders, clients that ask for it get SMIGRATED when a lead has moved",
        |c| yes_no(c.discovery.has_move_notices),
        Text(|c, v| put(&mut c.discovery.has_move_notices, switch(v))),
    ),
    Setting::new(
        "cluster-announce-ip",
        "HOST",
        "Name or address of this node that cluster and Sentinel clients are told",
        |c| c.discovery.announced_host.clone(),
        Text(|c, v| put(&mut c.discovery.announced_host, parse_name(v))),
    )
    .usually("as other nodes reach it"),
    Setting::new(
        "cluster-announce-port",
        "PORT",
        "The port that they are told; 0: `port`",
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
        "`requirepass` holds on that port too; `no`: anyone may ask for addresses",
        |c| yes_no(c.discovery.sentinel_auth),
        Text(|c, v| put(&mut c.discovery.sentinel_auth, switch(v))),
    ),
];
