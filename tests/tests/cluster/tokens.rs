//! Tests rotating the cluster token node by node without downtime.

use std::time::Duration;

use harness::cluster::TOKEN;
use harness::encryption::{identity_of, replace_token};
use harness::ports::Port;
use harness::{Cluster, Server, Value};

const WAIT_MAX: Duration = Duration::from_secs(60);
const NEW: &str = "another secret of a test";

fn await_line(server: &Server, what: &str) {
    assert!(server.await_line(what, WAIT_MAX).is_some(), "it does not say: {what}");
}

#[test]
fn a_token_is_replaced_node_by_node_and_the_one_before_ends_with_the_last() {
    let mut cluster = Cluster::start(3).unwrap();
    assert!(replace_token(cluster.directory(0), NEW).is_err(), "its server runs");
    for place in 0..3 {
        cluster.stop(place).unwrap();
        assert_eq!(cluster.ask(&format!("SET without:{place} 1")).unwrap(), Value::ok());
        replace_token(cluster.directory(place), NEW).unwrap();
        // The flags still have the old token, which is reported and ignored.
        cluster.start_node(place).unwrap();
        let said = cluster.servers[place].as_ref().unwrap().said_at_start();
        assert!(
            said.contains("--cluster-token differs from the token in the data directory"),
            "{said}"
        );
        assert!(said.contains("quoring-ctl token DIR"), "{said}");
        cluster.await_links(place).unwrap();
        let tokens = format!("quoring_cluster_tokens:{}", if place < 2 { 2 } else { 1 });
        cluster.await_info(place, |info| info.contains(&tokens)).unwrap();
        assert_eq!(cluster.ask(&format!("SET with:{place} 1")).unwrap(), Value::ok());
    }
    for server in cluster.servers.iter().flatten() {
        await_line(server, "cluster token rotation complete; the old token is no longer valid");
    }
    for place in 0..3 {
        let keys = identity_of(cluster.directory(place)).unwrap().keys.unwrap();
        assert!(!keys.is_being_replaced());
    }
    let (folder, port) = (tempfile::tempdir().unwrap(), Port::reserve().unwrap());
    let (own, other) = (port.number.to_string(), format!("127.0.0.1:{}", cluster.peer_port(1)));
    let join = |token: &str| {
        let flags = ["--cores", "1", "--peer-port", &own, "--join", &other, "--cluster-token"];
        Server::start_waiting(folder.path(), &[&flags[..], &[token]].concat()).unwrap()
    };
    let late = join(TOKEN);
    await_line(&late, "node 2 was started with another --cluster-token than this machine");
    late.kill().unwrap();
    join(NEW).await_ready().unwrap();
    cluster.await_equal().unwrap();
}
