//! Tests placement on the kernel's files of several kinds of machines.

use std::path::Path;

use base::config::cpu_list::parse_cpu_list;

use super::*;

fn write(root: &Path, file: &str, text: &str) {
    let path = root.join(file);
    std::fs::create_dir_all(path.parent().unwrap()).unwrap();
    std::fs::write(path, format!("{text}\n")).unwrap();
}

/// `nodes` has the CPU list of each NUMA node.
fn host(nodes: &[&str], siblings: fn(usize) -> String) -> tempfile::TempDir {
    let root = tempfile::tempdir().unwrap();
    let system = root.path().join("sys/devices/system");
    write(&system, "node/online", &format!("0-{}", nodes.len() - 1));
    for (node, cpus) in nodes.iter().enumerate() {
        write(&system, &format!("node/node{node}/cpulist"), cpus);
        for cpu in parse_cpu_list(cpus).unwrap() {
            write(&system, &format!("cpu/cpu{cpu}/topology/thread_siblings_list"), &siblings(cpu));
        }
    }
    root
}

fn two_sockets() -> tempfile::TempDir {
    host(&["0-31,64-95", "32-63,96-127"], |cpu| format!("{},{}", cpu % 64, cpu % 64 + 64))
}

fn topology(root: &tempfile::TempDir, allowed: &str) -> Topology {
    Topology::read(root.path(), &parse_cpu_list(allowed).unwrap(), false)
}

fn default_cpus(topology: &Topology, earlier_cores: usize) -> String {
    let placement = Placement::plan(topology, topology.default_cores(earlier_cores), &[]).unwrap();
    format_cpu_list(&ids(&placement.cores))
}

#[test]
fn two_sockets_with_smt_get_a_core_for_most_physical_cores() {
    let root = two_sockets();
    let all = topology(&root, "0-127");
    assert_eq!(default_cpus(&all, 0), "2-31,34-63");
    let placement = Placement::plan(&all, 60, &[]).unwrap();
    assert!(placement.has_several_nodes());
    assert_eq!(format_cpu_list(&placement.worker_cpus(59)), "63,32-33,96-127");
    assert_eq!(default_cpus(&topology(&root, "96-127"), 0), "98-127");
    assert_eq!(default_cpus(&topology(&root, "0-3,64-67"), 0), "0-3,64-67");
}

#[test]
fn a_directory_keeps_its_cores_as_far_as_there_are_cpus() {
    let all = topology(&two_sockets(), "0-127");
    assert_eq!([4, 60, 128, 200].map(|cores| all.default_cores(cores)), [60, 60, 128, 128]);
    assert_eq!(default_cpus(&all, 128), "0-127");
}

#[test]
fn other_numberings_and_missing_files_are_understood() {
    let arm = host(&["0-31", "32-63", "64-95", "96-127"], |cpu| cpu.to_string());
    write(arm.path(), "sys/devices/system/node/online", "0-3\n\0");
    assert_eq!(default_cpus(&topology(&arm, "0-127"), 0), "2-31,34-63,66-95,98-127");
    let adjacent = host(&["0-31", ""], |cpu| format!("{}-{}", cpu & !1, cpu | 1));
    assert_eq!(topology(&adjacent, "0-31").preferred_cpus(), parse_cpu_list("2-31:2").unwrap());
    let empty = tempfile::tempdir().unwrap();
    assert_eq!(default_cpus(&topology(&empty, "0-7"), 0), "0-7");
    assert_eq!(topology(&empty, "0-999").preferred_cpus().len(), crate::limits::CORES_MAX);
}

#[test]
fn a_limited_container_does_not_claim_its_host() {
    let (v1, v2) = ("3:cpu,cpuacct:/docker/abc\n2:cpuset:/", "0::/a/b");
    let period = ("cpu/cpu.cfs_period_us", "100000");
    for (groups, files, cores) in [
        (v2, &[("a/b/cpu.max", "max 100000"), ("a/b/cpu.weight", "100")][..], 60),
        (v2, &[("a/b/cpu.max", "max 100000"), ("a/cpu.max", "800000 100000")], 7),
        (v2, &[("cpu.max", "200000 100000")], 2),
        (v2, &[("cpu.max", "50000 100000")], 1),
        (v2, &[("cpu.weight", "157")], 4),
        (v2, &[("cpu.weight", "303")], 4),
        (v2, &[("cpu.weight", "532")], 8),
        (v2, &[("cpu.weight", "1")], 2),
        (v1, &[("cpu/cpu.cfs_quota_us", "400000"), period, ("cpu/cpu.shares", "2")], 3),
        (v1, &[("cpu/cpu.cfs_quota_us", "-1"), period, ("cpu/cpu.shares", "8192")], 8),
    ] {
        let root = two_sockets();
        write(root.path(), "proc/self/cgroup", groups);
        write(root.path(), ".dockerenv", "");
        files.iter().for_each(|(file, text)| write(&root.path().join("sys/fs/cgroup"), file, text));
        let topology = topology(&root, "0-127");
        assert_eq!(topology.default_cores(0), cores, "{files:?}");
        assert_eq!(default_cpus(&topology, 0).is_empty(), cores < 60, "{files:?}");
    }
}

#[test]
fn each_numa_node_keeps_an_active_core() {
    let least = |nodes: &[usize]| {
        let cpu = |(id, node): (usize, &usize)| Cpu { id, first_sibling: id, numa_node: *node };
        let cores = nodes.iter().enumerate().map(cpu).collect();
        Placement { cores, spare: Vec::new() }.least_active_cores(nodes.len().max(4))
    };
    assert_eq!([&[][..], &[0; 4], &[0, 0, 1, 1], &[0, 0, 0, 1]].map(least), [1, 1, 2, 4]);
}

#[test]
fn listed_cpus_must_be_allowed_and_enough() {
    let topology = topology(&two_sockets(), "0-7");
    assert_eq!(ids(&Placement::plan(&topology, 2, &[3, 5, 6]).unwrap().cores), [3, 5]);
    assert!(Placement::plan(&topology, 1, &[8]).unwrap_err().contains("only 0-7"));
    assert!(Placement::plan(&topology, 3, &[1, 2]).unwrap_err().contains("lists only 2"));
}

#[test]
fn cores_poll_only_if_they_cannot_exhaust_a_quota() {
    for (limit, cpus, cores, expected) in [
        ("max 100000", "0-7", 8, true),
        ("400000 100000", "0-7", 3, true),
        ("200000 100000", "0-7", 2, false),
        ("50000 100000", "0-7", 1, false),
        ("200000 100000", "0-1", 2, true),
    ] {
        let root = two_sockets();
        write(root.path(), "proc/self/cgroup", "0::/");
        write(root.path(), "sys/fs/cgroup/cpu.max", limit);
        assert_eq!(topology(&root, cpus).has_time_to_poll(cores), expected, "{limit} {cpus}");
    }
}
