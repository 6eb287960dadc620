//! The CPUs that this process may use, and how many cores suit them (ADR 92).

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use base::config::cpu_list::parse_cpu_list;

use super::cgroups::{self, number, read};
use super::error::RuntimeError;
use super::limits::CORES_MAX;
use super::processors;

/// A host with this many physical cores is large, and leaves one in as many to interrupts.
const LARGE_HOST_CORES: usize = 16;

/// A container's limits never lower the default below this. One core fewer would halve it.
const CONTAINER_CORES_MIN: usize = 2;

#[derive(Clone, Copy, Debug)]
pub(crate) struct Cpu {
    pub id: usize,
    /// The first CPU of its physical core.
    pub first_sibling: usize,
    pub numa_node: usize,
}

#[derive(Clone, Debug)]
pub struct Topology {
    /// Ascending.
    pub(crate) cpus: Vec<Cpu>,
    quota: Option<f64>,
    /// The CPUs that a container's weight stands for.
    share: Option<f64>,
}

impl Topology {
    pub fn of_this_process() -> Result<Topology, RuntimeError> {
        let is_pod = std::env::var_os("KUBERNETES_SERVICE_HOST").is_some();
        Ok(Topology::read(Path::new("/"), &processors::allowed()?, is_pod))
    }

    /// Without the kernel's files, each CPU counts as a physical core of NUMA node 0.
    pub(crate) fn read(root: &Path, allowed: &[usize], is_pod: bool) -> Topology {
        let system = root.join("sys/devices/system");
        let list = |file: &str| {
            read(&system, file).and_then(|text| parse_cpu_list(&text).ok()).unwrap_or_default()
        };
        let mut numa_nodes = BTreeMap::new();
        for node in list("node/online") {
            numa_nodes
                .extend(list(&format!("node/node{node}/cpulist")).iter().map(|id| (*id, node)));
        }
        let cpu = |&id: &usize| {
            let siblings = list(&format!("cpu/cpu{id}/topology/thread_siblings_list"));
            let numa_node = numa_nodes.get(&id).copied().unwrap_or(0);
            Cpu { id, first_sibling: siblings.first().copied().unwrap_or(id), numa_node }
        };
        let groups = cgroups::directories(root, "cpu");
        let quota = groups.iter().filter_map(|group| quota_of(group)).min_by(f64::total_cmp);
        let is_container =
            is_pod || [".dockerenv", "run/.containerenv"].iter().any(|it| root.join(it).exists());
        Topology {
            cpus: allowed.iter().map(cpu).collect(),
            quota: quota.filter(|quota| *quota < allowed.len() as f64),
            share: share_of(&groups, is_pod).filter(|_| is_container && quota.is_none()),
        }
    }

    /// The CPU quota, if the allowed CPUs can exhaust it.
    pub fn quota(&self) -> Option<f64> {
        self.quota
    }

    /// Whether so many cores may poll. If they could exhaust a quota, all threads would be stopped
    /// until its period ends.
    pub fn has_time_to_poll(&self, cores: usize) -> bool {
        self.quota.is_none_or(|quota| quota > cores as f64 || quota >= self.cpus.len() as f64)
    }

    /// The default of `cores`. A directory keeps its `earlier_cores`, as far as there are CPUs.
    pub fn default_cores(&self, earlier_cores: usize) -> usize {
        let usable = self.quota.map_or(self.cpus.len(), |quota| quota as usize);
        // Exhausting a quota stops all threads until its period ends, so leave some to the others.
        let limit = self.quota.map(|quota| quota * 7.0 / 8.0).or(self.share.map(f64::round));
        let limit = limit.map_or(usize::MAX, |it| CONTAINER_CORES_MIN.max(it as usize));
        self.preferred_cpus().len().min(limit).max(earlier_cores).min(usable).clamp(1, CORES_MAX)
    }

    /// The CPUs for cores if the server has the host to itself, ascending.
    pub(crate) fn preferred_cpus(&self) -> Vec<usize> {
        let (mut seen, mut by_node) = (BTreeSet::new(), BTreeMap::<_, BTreeSet<_>>::new());
        for cpu in self.cpus.iter().filter(|cpu| seen.insert(cpu.first_sibling)) {
            by_node.entry(cpu.numa_node).or_default().insert(cpu.id);
        }
        if seen.len() < LARGE_HOST_CORES {
            return self.cpus.iter().map(|cpu| cpu.id).collect();
        }
        // Each time, the node with the most cores gives up its first one.
        for _ in 0..(seen.len() / LARGE_HOST_CORES).max(seen.len().saturating_sub(CORES_MAX)) {
            by_node.values_mut().rev().max_by_key(|cpus| cpus.len()).and_then(BTreeSet::pop_first);
        }
        by_node.into_values().flatten().collect::<BTreeSet<_>>().into_iter().collect()
    }
}

impl std::fmt::Display for Topology {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let count = |of: fn(&Cpu) -> usize| self.cpus.iter().map(of).collect::<BTreeSet<_>>().len();
        let (physical, nodes) = (count(|it| it.first_sibling), count(|it| it.numa_node));
        write!(f, "{} logical, {physical} physical, NUMA nodes: {nodes}", self.cpus.len())?;
        self.quota.iter().try_for_each(|quota| write!(f, ", quota: {quota:.2}"))?;
        self.share.iter().try_for_each(|share| write!(f, ", container's share: {share:.1}"))
    }
}

fn quota_of(group: &Path) -> Option<f64> {
    let (quota_us, period_us) = match read(group, "cpu.max") {
        Some(text) => {
            let (quota, period) = text.trim().split_once(' ')?;
            (quota.parse().ok()?, period.parse().ok()?)
        }
        None => (number(group, "cpu.cfs_quota_us")?, number(group, "cpu.cfs_period_us")?),
    };
    Some(quota_us as f64 / period_us as f64)
}

/// Container runtimes give 1,024 shares for a CPU. Only in a pod does the kernel's default value
/// stand for a request.
fn share_of(groups: &[PathBuf], is_pod: bool) -> Option<f64> {
    let (shares, is_default) =
        groups.iter().find_map(|group| match number(group, "cpu.weight") {
            Some(weight) => Some((shares_of_weight(weight), weight == 100)),
            None => number(group, "cpu.shares").map(|shares| (shares, shares == 1024)),
        })?;
    (is_pod || !is_default).then_some(shares as f64 / 1024.0)
}

/// Runtimes map 2 to 262,144 shares to the weights 1 to 10,000: older ones linearly, and newer ones
/// by a curve that takes 1,024 to 100. A container cannot see which. So the curve counts if it
/// alone leads from a multiple of half a CPU to this weight.
fn shares_of_weight(weight: u64) -> u64 {
    let by_line = |shares: u64| 1 + (shares - 2) * 9_999 / 262_142;
    let by_curve = |shares: u64| {
        let bits = (shares as f64).log2();
        (10_f64.powf((bits * bits + 125.0 * bits) / 612.0 - 7.0 / 34.0) - 1e-6).ceil() as u64
    };
    let requests = || (512..=262_144).step_by(512);
    match requests().find(|shares| by_curve(*shares) == weight) {
        Some(shares) if !requests().any(|shares| by_line(shares) == weight) => shares,
        _ => 2 + weight.saturating_sub(1) * 262_142 / 9_999,
    }
}
