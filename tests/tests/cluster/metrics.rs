//! The metrics port of nodes.

use std::process::Command;

use tests::harness::cluster::Cluster;
use tests::harness::metrics::{await_page, get};
use tests::harness::ports::Port;
use tests::harness::server::binary;

#[test]
fn followers_are_ready_until_the_majority_is_lost() {
    let mut cluster = Cluster::prepare(3, &[]).unwrap();
    let ports = [(); 3].map(|()| Port::reserve().unwrap());
    for (place, port) in ports.iter().enumerate() {
        cluster.more = vec!["--metrics-port".into(), port.number.to_string()];
        cluster.launch_node(place, Command::new(binary().unwrap())).unwrap();
    }
    cluster.await_ready().unwrap();
    for port in &ports {
        await_page(port, "/readyz", &["ok"]).unwrap();
        let parts = ["\nquoring_shard_term{shard=\"3\"} ", "\nquoring_entries_applied "];
        await_page(port, "/metrics", &parts).unwrap();
    }
    (1..3).for_each(|place| cluster.kill(place).unwrap());
    let parts = [
        "\nquoring_ready 0\n",
        "\nquoring_leader 0\n",
        "\nquoring_peer_link{node=\"2\",state=\"down\"} 1\n",
    ];
    await_page(&ports[0], "/metrics", &parts).unwrap();
    assert_eq!(get(&ports[0], "/readyz").unwrap().0, 503);
    await_page(&ports[0], "/healthz", &["ok"]).unwrap();
}
