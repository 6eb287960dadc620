//! Assigns the threads of the process to CPUs, and their memory to NUMA nodes (ADR 92).
//!
//! Linux puts a page on the node of the thread that first touches it. So every thread that builds
//! a shard runs on the node of the shard's core.

use std::sync::OnceLock;

use base::config::cpu_list::format_cpu_list;

use super::processors::restrict_thread;
use super::topology::{Cpu, Topology};

static INSTALLED: OnceLock<Placement> = OnceLock::new();

#[derive(Debug)]
pub struct Placement {
    /// By core. Empty if the cores are not pinned.
    cores: Vec<Cpu>,
    /// The other allowed CPUs.
    spare: Vec<Cpu>,
}

impl Placement {
    /// `listed` is the setting `cpus`.
    pub fn plan(topology: &Topology, cores: usize, listed: &[usize]) -> Result<Placement, String> {
        let (allowed, preferred) = (ids(&topology.cpus), topology.preferred_cpus());
        if let Some(cpu) = listed.iter().find(|cpu| !allowed.contains(cpu)) {
            let allowed = format_cpu_list(&allowed);
            return Err(format!(
                "cpus names CPU {cpu}, but this process may use only {allowed}. For a number of \
                 threads, set cores"
            ));
        }
        let pinned = match listed.len() {
            0 if cores == allowed.len() => &allowed,
            0 if cores == preferred.len() => &preferred,
            // Servers that share a host would all crowd its first CPUs.
            0 => listed,
            count => listed.get(..cores).ok_or_else(|| {
                format!("cores is {cores}, but cpus lists only {count}: leave out one of them")
            })?,
        };
        let (cores, spare) = topology.cpus.iter().partition(|cpu| pinned.contains(&cpu.id));
        Ok(Placement { cores, spare })
    }

    /// Applies to the threads that start from now on. Only the first call of a process counts.
    pub fn install(self) {
        if !self.cores.is_empty() {
            let [cores, spare] = [&self.cores, &self.spare].map(|it| format_cpu_list(&ids(it)));
            tracing::info!(cpus = cores, spare, "pinning the cores");
            let _ = INSTALLED.set(self);
        }
    }

    /// The least number of active cores with which every shard stays on its NUMA node: one for each
    /// node if the nodes have equally many cores, and otherwise all `cores`.
    pub fn least_active_cores(&self, cores: usize) -> usize {
        let nodes = self.cores.chunk_by(|one, next| one.numa_node == next.numa_node);
        let sizes: Vec<usize> = nodes.map(<[Cpu]>::len).collect();
        if sizes.iter().all(|size| *size == sizes[0]) { sizes.len().max(1) } else { cores }
    }

    /// Those of `cpus` that lie on a core's NUMA node.
    fn near(&self, core: usize, cpus: &[Cpu]) -> Vec<usize> {
        ids(cpus.iter().filter(|cpu| cpu.numa_node == self.cores[core].numa_node))
    }

    /// Includes the core's own CPU: clients may wait for this work, and spare CPUs are few.
    fn worker_cpus(&self, core: usize) -> Vec<usize> {
        [vec![self.cores[core].id], self.near(core, &self.spare)].concat()
    }

    fn has_several_nodes(&self) -> bool {
        self.cores.iter().chain(&self.spare).any(|cpu| cpu.numa_node != self.cores[0].numa_node)
    }
}

fn ids<'a>(cpus: impl IntoIterator<Item = &'a Cpu>) -> Vec<usize> {
    cpus.into_iter().map(|cpu| cpu.id).collect()
}

fn placement_of(core: usize) -> Option<&'static Placement> {
    INSTALLED.get().filter(|placement| core < placement.cores.len())
}

/// The CPU of each core, if a placement is installed for so many.
pub(crate) fn core_cpus(cores: usize) -> Option<Vec<usize>> {
    INSTALLED.get().map(|placement| ids(&placement.cores)).filter(|cpus| cpus.len() == cores)
}

/// The CPUs for a core's jobs and kernel workers. `None` if there are no spare ones.
pub(crate) fn worker_cpus(core: usize) -> Option<Vec<usize>> {
    placement_of(core).map(|placement| placement.worker_cpus(core)).filter(|cpus| cpus.len() > 1)
}

/// The CPUs among which a pinned core may move while another process competes for its own.
pub(crate) fn fallback_cpus(cpu: usize) -> Vec<usize> {
    let near = |placement: &Placement| {
        let core = placement.cores.iter().position(|it| it.id == cpu)?;
        Some(placement.near(core, &placement.cores))
    };
    INSTALLED.get().and_then(near).unwrap_or_default()
}

/// Keeps the calling thread from reusing memory of other NUMA nodes than that of a core.
pub(crate) fn allocate_near(core: usize) {
    if let Some(placement) = placement_of(core).filter(|it| it.has_several_nodes()) {
        allocator::set_numa_node(placement.cores[core].numa_node as u16);
    }
}

/// Whether two cores are on one NUMA node, as far as that is known.
pub(crate) fn are_near(core: usize, other: usize) -> bool {
    placement_of(core.max(other))
        .is_none_or(|it| it.cores[core].numa_node == it.cores[other].numa_node)
}

/// The number of cores, if it matters on which CPU a shard is loaded.
pub(crate) fn cores_on_numa_host() -> Option<usize> {
    INSTALLED.get().filter(|it| it.has_several_nodes()).map(|it| it.cores.len())
}

/// Moves the calling thread to a core's NUMA node, to load that core's shards.
pub(crate) fn move_near(core: usize) {
    if let Some(placement) = placement_of(core).filter(|it| it.has_several_nodes()) {
        let cpus = [&placement.cores, &placement.spare].map(|cpus| placement.near(core, cpus));
        let _ = restrict_thread(&cpus.concat());
        allocate_near(core);
    }
}

/// The number of threads that load checkpoints, and then of those that replay the logs.
pub fn recovery_workers(shard_count: usize) -> usize {
    let processors = || std::thread::available_parallelism().map_or(1, usize::from);
    cores_on_numa_host().unwrap_or_else(processors).clamp(1, shard_count.max(1))
}

/// Makes the calling thread one of those workers. It inherits the memory of its predecessor, so
/// that overwriting a loaded value takes no further memory.
pub fn become_recovery_worker(worker: usize) {
    move_near(worker);
    allocator::continue_as(worker as u16);
}

/// Moves the calling thread, for which no client waits, to the spare CPUs, or else to all.
pub fn move_to_background() {
    let _ = restrict_thread(&INSTALLED.get().map(|it| ids(&it.spare)).unwrap_or_default());
}

#[cfg(test)]
mod tests;
