//! Tests that cluster directories of earlier releases open with all data and accept writes.

use std::net::SocketAddr;
use std::process::Command;

use base::directory::identity::Identity;
use harness::archive::{Archive, COMMITS};
use harness::cases::check;
use harness::cluster::STEADY_MS;
use harness::files::copy;
use harness::server::{binary, ctl};
use harness::{Cluster, Value};

const NODES: usize = 3;

/// Starts all nodes. Returns the leader's address.
fn start(cluster: &mut Cluster) -> SocketAddr {
    for place in 0..NODES {
        cluster.launch_node(place, Command::new(binary().unwrap())).unwrap();
    }
    cluster.await_ready().unwrap();
    let leader = cluster.servers[cluster.leader().unwrap()].as_ref().unwrap();
    let mut client = leader.client().unwrap();
    check(&mut client, "DEL leader:probe", Value::Integer(1));
    check(&mut client, "GET expired", Value::Null);
    leader.address()
}

/// A stopped cluster with copies of the archive's three directories.
fn copy_cluster(commit: &str, archive: &Archive) -> Cluster {
    let cluster = Cluster::prepare(NODES, &["--election-timeout-ms", STEADY_MS]).unwrap();
    for place in 0..NODES {
        copy(&archive.path(&format!("node-{}", place + 1)), cluster.directory(place)).unwrap();
        // Since 0.2.0 a node refuses a copy of its directory.
        if commit != "553194d" {
            let (is_done, said) = ctl(&[
                "moved".as_ref(),
                "--yes-the-original-is-stopped-for-good".as_ref(),
                cluster.directory(place).as_os_str(),
            ])
            .unwrap();
            assert!(is_done, "{said}");
        }
    }
    cluster
}

/// Replays three transcripts: reads, writes, and reads after a crash of all nodes.
fn open_and_write(cluster: &mut Cluster, archive: &Archive, [before, writes, after]: [&str; 3]) {
    let leader = start(cluster);
    archive.replay(before, leader).unwrap();
    archive.replay(writes, leader).unwrap();
    cluster.await_equal().unwrap();
    (0..NODES).for_each(|place| cluster.kill(place).unwrap());
    archive.replay(after, start(cluster)).unwrap();
    cluster.await_equal().unwrap();
}

/// The tests mostly wait for elections, so all releases run at once.
fn for_each_release(commits: &[&str], test: impl Fn(&str) + Sync) {
    let test = &test;
    std::thread::scope(|scope| {
        for &commit in commits {
            let thread = std::thread::Builder::new().name(commit.into());
            thread.spawn_scoped(scope, move || test(commit)).unwrap();
        }
    });
}

/// One node lacks the last writes. It gets entries that the earlier release wrote.
#[test]
fn an_earlier_cluster_opens_whole_and_takes_writes() {
    for_each_release(COMMITS, |commit| {
        let archive = Archive::unpack(commit).unwrap();
        open_and_write(
            &mut copy_cluster(commit, &archive),
            &archive,
            ["before", "writes", "after"],
        );
    });
}

/// The files are those of `tests/directories/features.py`.
#[test]
fn earlier_cluster_with_features_keeps_its_data_and_settings() {
    for_each_release(&["ea21a0a", "bdab2cfc", "65366cce", "d9bc6168"], |commit| {
        let archive = Archive::unpack(&format!("{commit}-features")).unwrap();
        let mut cluster = copy_cluster(commit, &archive);
        if commit != "ea21a0a" {
            for directory in (0..NODES).map(|place| cluster.directory(place)) {
                assert_ne!(directory.join("values").read_dir().unwrap().count(), 0);
                let split = Identity::load(directory).unwrap().online_splits.last.unwrap();
                assert_eq!(split.counts(), (2, 4));
            }
        }
        open_and_write(&mut cluster, &archive, ["reads-3", "writes-4", "reads-4"]);
        if commit == "d9bc6168" {
            let leader = cluster.addresses()[cluster.leader().unwrap()];
            archive.replay("reads-removals", leader).unwrap();
        }
        for place in 0..NODES {
            cluster.await_reply(place, "CONFIG GET slowlog-max-len", "77").unwrap();
        }
    });
}
