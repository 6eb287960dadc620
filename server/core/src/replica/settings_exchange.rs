//! State of cluster settings replication on the coordinator core (ADR 60). A report is a node's
//! local state; an order is a requested change.

use std::collections::{BTreeMap, VecDeque};

use base::config::shared::{ARCHIVE, Order, Report};
use engine::system::Table;
use replication::group::NodeId;
use replication::link::meeting::{Answer, Means};

use crate::context::Context;
use crate::mesh::question::Asker;
use crate::mesh::system::SettingsChange;

#[derive(Default)]
pub struct SettingsExchange {
    /// Orders of this node's clients. The first one is in progress.
    pub(super) requests: VecDeque<Request>,
    pub(super) next_report_ns: u64,
    /// The last order that the leader has confirmed.
    pub(super) confirmed: u64,
    unmet: Vec<String>,

    // On the leader: received, but not yet stored.
    pub(super) submissions: BTreeMap<NodeId, (Report, Order)>,
    /// The id of each node's order, and the revision that has it.
    pub(super) unconfirmed: BTreeMap<NodeId, (u64, u64)>,
    /// The number of nodes, and the voters, when the record was last brought up to date.
    pub(super) reconciled: Option<(usize, Vec<u64>)>,
}

pub struct Request {
    pub asker: Asker,
    pub change: SettingsChange,
    pub(super) id: u64,
    pub(super) deadline_ns: u64,
    /// The users by which the client was admitted, if they may have been outdated.
    pub(super) doubted_users: Option<Table>,
}

impl SettingsExchange {
    /// Whether the leader waits for the first shard.
    pub fn has_submissions(&self) -> bool {
        !self.submissions.is_empty()
    }

    /// Whether this node can honour all cluster settings.
    pub fn are_met(&self) -> bool {
        self.unmet.is_empty()
    }

    /// Rejects or tests a joining node that may be unable to honour the cluster's settings. An
    /// archive that this node cannot reach either is not required.
    pub fn screen_joiner(&self, context: &Context, means: Means) -> Option<Answer> {
        let shared = &context.system.settings.cluster;
        if context.config.encryption.is_required() && !means.has_key {
            return Some(Answer::Wait(
                "the cluster is encrypted: start this machine with --encryption-key, or allow \
                 plain nodes by CONFIG SET encryption-required no"
                    .into(),
            ));
        }
        let is_needed = !means.has_archive && !self.unmet.iter().any(|name| name == ARCHIVE);
        let archive = shared.archive().filter(|_| is_needed)?;
        serde_json::to_vec(&archive).ok().map(Answer::TryArchive)
    }

    pub(super) fn note_unmet(&mut self, unmet: &[String]) {
        if unmet == self.unmet {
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
        self.unmet = unmet.to_vec();
    }
}
