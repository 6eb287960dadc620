//! State for replicating cluster-wide settings, on the coordinator (core 0; ADR 60). A node submits
//! a report of its local state and any requested change to the leader. A setting is unmet if this
//! node cannot honour it.

use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;

use base::acl::lines::UserLines;
use base::config::shared::{ARCHIVE, Order, Report};
use base::machine::totals::disk_bytes_min;
use engine::system::{Bytes, Table};
use engine::tier::Mode;
use replication::group::NodeId;
use replication::link::join_protocol::{Capacity, JoinResponse, JoinerCapabilities};
use replication::version::Version;

use crate::context::Context;
use crate::mesh::routing::fan_out::Requester;
use crate::mesh::system::SettingsChange;

/// A waiting machine asks several times within this period.
const REFUSAL_SHOWN_NS: u64 = 2_000_000_000;

#[derive(Default)]
pub struct SettingsExchange {
    /// Requests of this node's clients. The first one is in progress.
    pub(super) requests: VecDeque<Request>,
    pub(super) next_report_ns: u64,
    /// The last request that the leader has confirmed.
    pub(super) last_confirmed_id: u64,
    pub(crate) next_user_lines_ns: u64,
    /// At a standalone server: the clients that wait until their change is stored.
    pub(crate) unstored: Vec<Requester>,
    /// Received, but not yet handled.
    pub(super) kills: Vec<(NodeId, Kill)>,
    pub(super) kill_reports: Vec<(NodeId, KillReport)>,
    unmet_settings: Vec<String>,
    /// Why the last machine was too small to join, and until when NODES shows that.
    capacity_refusal: Option<(String, u64)>,

    // On the leader: received, but not yet stored.
    pub(super) submissions: BTreeMap<NodeId, (Report, Order)>,
    pub(super) user_lines: BTreeMap<NodeId, UserLines>,
    /// The id of each node's request, and the revision that has it.
    pub(super) unconfirmed: BTreeMap<NodeId, (u64, u64)>,
    /// As of the time when the record was last brought up to date.
    pub(super) reconciled: Option<Basis>,
}

/// A CLIENT KILL that another node has run.
#[derive(Clone, serde::Serialize, serde::Deserialize)]
pub(super) struct Kill {
    pub id: u64,
    pub words: Vec<Vec<u8>>,
    pub caller_id: u64,
    /// The time since the command.
    pub age_ns: u64,
}

#[derive(Clone, serde::Serialize, serde::Deserialize)]
pub(super) struct KillReport {
    pub id: u64,
    pub client_ids: Vec<u64>,
}

/// What the stored settings depend on, beside the submissions.
#[derive(PartialEq)]
pub(super) struct Basis {
    pub node_count: usize,
    pub voters: Vec<u64>,
    pub version: Version,
    /// The record for copies, which a standby gets from its source.
    pub password: Option<Bytes>,
    /// The stored count. A standby gets its source's, which may be lower than its own.
    pub database_count: usize,
}

pub(crate) struct Request {
    pub requester: Requester,
    pub change: SettingsChange,
    pub(super) id: u64,
    pub(super) deadline_ns: u64,
    /// The ACL users against which the client was checked, if this node's copy may have been stale.
    /// The request fails if they change before it is sent.
    pub(super) unverified_users: Option<Table>,
}

impl SettingsExchange {
    /// Whether the leader has submissions to store once shard 0 is back on this core.
    pub(crate) fn has_submissions(&self) -> bool {
        !self.submissions.is_empty()
    }

    /// Whether this node can honour all cluster settings.
    pub(crate) fn are_all_met(&self) -> bool {
        self.unmet_settings.is_empty()
    }

    /// Rejects or tests a joining node that may be unable to honour the cluster's settings. An
    /// archive that this node cannot reach either is not required.
    pub(crate) fn check_joining_node(
        &self,
        context: &Context,
        capabilities: JoinerCapabilities,
    ) -> Option<JoinResponse> {
        let cluster_settings = &context.system.settings.cluster;
        if context.config.encryption.is_required() && !capabilities.has_key {
            return Some(JoinResponse::Wait(
                "the cluster is encrypted: start this machine with --encryption-key, or allow \
                 plain nodes by CONFIG SET encryption-required no"
                    .into(),
            ));
        }
        let is_needed =
            !capabilities.has_archive && !self.unmet_settings.iter().any(|name| name == ARCHIVE);
        let archive = cluster_settings.archive().filter(|_| is_needed)?;
        serde_json::to_vec(&archive).ok().map(JoinResponse::TryArchive)
    }

    /// Rejects a joining machine that could not hold as much data as this node.
    pub(super) fn check_capacity(
        &mut self,
        context: &Context,
        address: SocketAddr,
        capacity: Capacity,
        is_spread: bool,
    ) -> Option<JoinResponse> {
        let config = &context.config;
        let hot_bytes = context.shared.totals.data_bytes();
        let usage = config.tiering.usage();
        // Records may be compressed.
        let cold_bytes = usage.cold_bytes.min(usage.file_bytes);
        // With tiering, a small machine keeps less in memory.
        let is_tiered = config.tiering.mode != Mode::No && config.maxmemory_bytes > 0;
        let needs = [
            ("free disk space", disk_bytes_min(hot_bytes, cold_bytes), capacity.disk_bytes),
            ("memory", if is_tiered { 0 } else { hot_bytes }, capacity.memory_bytes),
        ];
        let reason = needs.into_iter().find_map(|(what, needed, available)| {
            // Each node of a larger cluster holds fewer shards.
            let needed = if is_spread { needed / 2 } else { needed };
            (1..needed).contains(&available).then(|| format!(
                "{address} has {} MiB of {what}, and the data needs at least {} MiB. Enlarge it, \
                 or start it with --join-checks-capacity no",
                available >> 20, needed.div_ceil(1 << 20)
            ))
        })?;
        self.capacity_refusal = Some((reason.clone(), context.now.mono_ns + REFUSAL_SHOWN_NS));
        Some(JoinResponse::Wait(reason))
    }

    /// A line of NODES, while a machine that is too small asks to join.
    pub(crate) fn describe_refusal(&self, context: &Context) -> Option<String> {
        let (reason, until_ns) = self.capacity_refusal.as_ref()?;
        (context.now.mono_ns < *until_ns).then(|| format!("refused: {reason}\r\n"))
    }

    pub(super) fn set_unmet(&mut self, unmet: &[String]) {
        if unmet == self.unmet_settings {
            return;
        }
        match unmet.join(", ").as_str() {
            "" => tracing::info!("this node honours all cluster settings again"),
            settings => tracing::error!(
                settings,
                "this node cannot honour cluster settings, and leads only if no other node can. \
                 See quoring-ctl status"
            ),
        }
        self.unmet_settings = unmet.to_vec();
    }
}
