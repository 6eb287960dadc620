//! A shard may outgrow its part of `maxmemory` while the nodes that hold it have memory to spare.
//!
//! Loans follow reports that are a second old, so they fill only three quarters of a node.

use std::collections::BTreeMap;

use base::limits::GOSSIP_NS;
use replication::group::NodeId;

use super::Spread;
use crate::context::Context;
use crate::mesh::spread::{Report, SpreadNews};

impl Spread {
    /// With each tick.
    pub(crate) fn lend_memory(&mut self, context: &mut Context) {
        let (now_ns, limit_bytes) = (context.now.mono_ns, context.config.maxmemory_bytes);
        if limit_bytes == 0 || !context.is_coordinator() || now_ns < self.next_loans_ns {
            return;
        }
        self.next_loans_ns = now_ns + GOSSIP_NS / 2;
        let reports: Vec<Option<&Report>> = self.known.iter().map(Option::as_ref).collect();
        let bytes = allowances(&reports, limit_bytes / 4 * 3);
        for core in 0..context.config.cores as u16 {
            context.send_news(core, SpreadNews::Allowances(bytes.clone()));
        }
    }
}

/// Shard size limits that keep every node within `target_bytes`. A shard that has not reported
/// keeps its allowance.
fn allowances(reports: &[Option<&Report>], target_bytes: u64) -> Vec<u64> {
    let mut held = BTreeMap::<NodeId, (u64, u64)>::new();
    for report in reports.iter().flatten() {
        for node in report.members() {
            let (bytes, count) = held.entry(node).or_default();
            (*bytes, *count) = (bytes.saturating_add(report.bytes), *count + 1);
        }
    }
    let at_node = |report: &Report, (bytes, count): (u64, u64)| match target_bytes
        .checked_sub(bytes)
    {
        Some(spare) => report.bytes + spare / count,
        None => (u128::from(report.bytes) * u128::from(target_bytes) / u128::from(bytes)) as u64,
    };
    let of_shard =
        |report: &Report| report.members().map(|node| at_node(report, held[&node])).min();
    reports.iter().map(|report| report.and_then(of_shard).unwrap_or(u64::MAX)).collect()
}
