//! The part of `status` that judges the whole cluster, with the console's findings.

use std::io::Write;

use anyhow::Result;
use serde::Serialize;

use super::{Info, bytes, duration};
use crate::ctl::client::Server;
use crate::ctl::console::health::{Health, Level, UNFINISHED_UPGRADE};
use crate::ctl::console::nodes::Nodes;
use crate::ctl::console::snapshot::{NodeView, Snapshot};
use crate::ctl::members::Addresses;
use crate::ctl::plan::folder::Folder;

const COLUMNS: [&str; 11] = [
    "NODE",
    "ADDRESS",
    "ZONE",
    "ROLE",
    "STATE",
    "LAG",
    "VERSION",
    "UPTIME",
    "CLIENTS",
    "MEMORY",
    "DISK FREE",
];

#[derive(Serialize)]
pub(super) struct Verdict {
    pub health: Health,
    cluster: Snapshot,
    /// The INFO of the leader, or else of the best connected node.
    #[serde(skip)]
    pub source: Option<Info>,
}

impl Verdict {
    /// Asks all members. With a profile, it also compares the kit with the cluster.
    pub(super) fn of(server: &Server) -> Result<Verdict> {
        let mut nodes = Nodes::open(server.clone(), &[])?;
        // The first round finds the members, and the second takes the leader's view of them.
        for _ in 0..2 {
            nodes.refresh(&Addresses::default());
            if nodes.source_info().is_none_or(|it| it.number("quoring_shards_led").ok() != Some(0))
            {
                break;
            }
        }
        let cluster = Snapshot::take(&mut nodes);
        let mut health = Health::of(&cluster, &nodes);
        if let Some(folder) = Folder::for_server(server)? {
            let faults = folder.faults(server).into_iter().chain(folder.archive_fault());
            faults.for_each(|fault| health.add_kit_fault(&fault));
        }
        Ok(Verdict { health, cluster, source: nodes.source_info().cloned() })
    }

    pub(super) fn print(&self, out: &mut impl Write) -> Result<()> {
        let rows = self.cluster.nodes.iter().map(row);
        let rows = Vec::from_iter([COLUMNS.map(String::from)].into_iter().chain(rows));
        let width = |column: usize| rows.iter().map(|row| row[column].len()).max().unwrap_or(0);
        writeln!(out)?;
        for row in rows.iter().filter(|_| self.cluster.is_cluster) {
            let cells = row.iter().enumerate().map(|(at, cell)| format!("{cell:<0$}", width(at)));
            writeln!(out, "{}", Vec::from_iter(cells).join("  ").trim_end())?;
        }
        for finding in self.health.findings.iter().filter(|it| it.level < Level::Note) {
            writeln!(out, "{:<17} {}: {}", "problem", finding.title, finding.detail)?;
        }
        for finding in self.health.findings.iter().filter(|it| it.title == UNFINISHED_UPGRADE) {
            writeln!(out, "{:<17} {}", "upgrade", finding.detail)?;
        }
        let margin = match self.health.spare_nodes.filter(|_| self.cluster.is_cluster) {
            None => String::new(),
            Some(0) => "; the loss of one more node stops it".into(),
            Some(1) => "; it tolerates the loss of 1 node".into(),
            Some(count) => format!("; it tolerates the loss of {count} nodes"),
        };
        Ok(writeln!(out, "{:<17} {}{margin}", "verdict", self.health.title)?)
    }
}

fn row(node: &NodeView) -> [String; COLUMNS.len()] {
    let role = match node {
        NodeView { is_read_replica: true, .. } => "read replica",
        NodeView { is_voter: false, .. } => "learner",
        NodeView { led: 1.., .. } => "leader",
        _ => "follower",
    };
    let state = match node {
        NodeView { is_starting: true, .. } => "STARTING",
        NodeView { is_up: false, .. } => "DOWN",
        NodeView { cannot_log: true, .. } => "CANNOT LOG",
        _ if node.duty != "full" && !node.is_read_replica => &node.duty,
        NodeView { is_behind: true, .. } => "BEHIND",
        _ => "ok",
    };
    let figures = node.figures.as_ref();
    [
        Some(node.id.to_string()),
        Some(node.address.clone()),
        Some(node.zone.clone()).filter(|zone| !zone.is_empty()),
        Some(role.into()),
        Some(state.into()),
        node.lag.map(|entries| entries.to_string()),
        figures.map(|it| it.version.clone()),
        figures.map(|it| duration(it.uptime_s)),
        figures.map(|it| it.clients.to_string()),
        figures.map(|it| bytes(it.memory)),
        figures.and_then(|it| it.disk_free).map(bytes),
    ]
    .map(|cell| cell.unwrap_or_else(|| "-".into()))
}
