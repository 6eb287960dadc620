//! Tests that cluster directories of earlier releases open with all data and accept writes.

use std::net::SocketAddr;
use std::process::Command;

use tests::harness::archive::{Archive, COMMITS};
use tests::harness::cases::check;
use tests::harness::cluster::STEADY_MS;
use tests::harness::files::copy;
use tests::harness::server::{binary, ctl};
use tests::harness::{Cluster, Value};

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

/// One node lacks the last writes. It gets entries that the earlier release wrote.
#[test]
fn an_earlier_cluster_opens_whole_and_takes_writes() {
    for commit in COMMITS {
        let archive = Archive::unpack(commit).unwrap();
        let mut cluster = Cluster::prepare(NODES, &["--election-timeout-ms", STEADY_MS]).unwrap();
        for place in 0..NODES {
            copy(&archive.path(&format!("node-{}", place + 1)), cluster.directory(place)).unwrap();
            // Since 0.2.0 a node refuses a copy of its directory.
            if *commit != "553194d" {
                let (is_done, said) = ctl(&[
                    "moved".as_ref(),
                    "--yes-the-original-is-stopped-for-good".as_ref(),
                    cluster.directory(place).as_os_str(),
                ])
                .unwrap();
                assert!(is_done, "{said}");
            }
        }
        let leader = start(&mut cluster);
        archive.replay("before", leader).unwrap();
        archive.replay("writes", leader).unwrap();
        cluster.await_equal().unwrap();
        (0..NODES).for_each(|place| cluster.kill(place).unwrap());
        archive.replay("after", start(&mut cluster)).unwrap();
        cluster.await_equal().unwrap();
    }
}
