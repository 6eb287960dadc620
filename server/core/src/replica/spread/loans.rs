//! With a leader per shard, a shard may outgrow its part of `maxmemory` while the nodes that host
//! it have memory to spare. The coordinator (core 0) periodically computes each shard's allowance.
//!
//! Allowances follow reports that are a second old, so they fill only three quarters of a node.

use std::collections::BTreeMap;

use base::limits::GOSSIP_NS;
use replication::group::NodeId;

use super::Spread;
use crate::context::Context;
use crate::mesh::spread::{ShardReport, SpreadMessage};

impl Spread {
    /// With each tick.
    pub(crate) fn update_memory_allowances(&mut self, context: &mut Context) {
        let (now_ns, limit_bytes) = (context.now.mono_ns, context.config.maxmemory_bytes);
        if limit_bytes == 0 || !context.is_coordinator() || now_ns < self.next_allowances_ns {
            return;
        }
        self.next_allowances_ns = now_ns + GOSSIP_NS / 2;
        let reports: Vec<Option<&ShardReport>> =
            self.latest_reports.iter().map(Option::as_ref).collect();
        let bytes = compute_allowances(&reports, limit_bytes / 4 * 3);
        for core in 0..context.config.cores as u16 {
            context.send_spread_update(core, SpreadMessage::Allowances(bytes.clone()));
        }
    }
}

/// Shard size limits that keep every node within `target_bytes`. A shard that has not reported
/// keeps its allowance.
fn compute_allowances(reports: &[Option<&ShardReport>], target_bytes: u64) -> Vec<u64> {
    let mut usage_by_node = BTreeMap::<NodeId, (u64, u64)>::new();
    for report in reports.iter().flatten() {
        for node in report.members() {
            let (bytes, count) = usage_by_node.entry(node).or_default();
            *bytes = bytes.saturating_add(report.bytes);
            *count += 1;
        }
    }
    let allowance_on_node = |report: &ShardReport, (bytes, count): (u64, u64)| match target_bytes
        .checked_sub(bytes)
    {
        Some(spare) => report.bytes + spare / count,
        None => (u128::from(report.bytes) * u128::from(target_bytes) / u128::from(bytes)) as u64,
    };
    let shard_allowance = |report: &ShardReport| {
        report.members().map(|node| allowance_on_node(report, usage_by_node[&node])).min()
    };
    reports.iter().map(|report| report.and_then(shard_allowance).unwrap_or(u64::MAX)).collect()
}
