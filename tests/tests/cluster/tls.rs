//! Tests TLS clients of a cluster: forwarding, redirects and discovery.

use std::net::SocketAddr;
use std::process::Command;

use anyhow::Result;
use harness::certificates::Authority;
use harness::cluster::STEADY_MS;
use harness::ports::Port;
use harness::server::binary;
use harness::{Client, Cluster, Value};

fn at(port: &Port) -> SocketAddr {
    SocketAddr::from(([127, 0, 0, 1], port.number))
}

fn ports() -> [Port; 3] {
    std::array::from_fn(|_| Port::reserve().unwrap())
}

#[test]
#[ignore = "needs openssl"]
fn nodes_without_a_plain_port_answer_while_they_wait_and_pass_writes_on() -> Result<()> {
    let ca = Authority::create()?;
    let tls = ports();
    let sentinel = ports();
    let connect = |port| Client::connect_with(at(port), Some(&ca.connector("client")?));
    let mut cluster = Cluster::prepare(3, &[])?;
    for place in 0..3 {
        let more = format!(
            "--sentinel-port {} --tls-auth-clients-user CN --election-timeout-ms {STEADY_MS}",
            sentinel[place].number
        );
        cluster.more = ca.server_flags(tls[place].number, &more);
        cluster.launch_node(place, Command::new(binary()?))?;
        if place == 0 {
            assert!(connect(&tls[0])?.run("GET a")?.flat().starts_with("LOADING"));
            assert!(Client::connect(at(&tls[0]))?.run("GET a")?.flat().contains("speaks TLS"));
            assert!(
                Client::connect_with(at(&tls[0]), Some(&ca.connector("")?))?.run("PING").is_err()
            );
        }
    }
    cluster.await_ready()?;
    for port in &tls {
        connect(port)?.await_reply("SETRANGE a 499999 x", "500000")?;
        assert_eq!(connect(port)?.run("GET a")?.flat().len(), 500_000);
    }
    let rules = "ACL SETUSER client on +@all ~own:*";
    connect(&tls[0])?.await_reply(rules, "OK")?;
    for port in &tls {
        let mut client = connect(port)?;
        client.await_reply("SET own:a 1", "OK")?;
        assert!(client.run("SET a 1")?.flat().starts_with("NOPERM"));
    }
    let (mut asker, question) = (connect(&sentinel[0])?, "SENTINEL MASTERS");
    asker.await_reply(question, "127.0.0.1")?;
    let master = asker.run(question)?.flat();
    assert!(tls.iter().any(|port| master.contains(&format!("port {} ", port.number))), "{master}");
    Ok(())
}

#[test]
#[ignore = "needs openssl"]
fn each_client_is_sent_to_ports_of_its_own_kind() -> Result<()> {
    let ca = Authority::create()?;
    let plain = ports();
    let tls = ports();
    let sentinel = ports();
    let mut cluster = Cluster::prepare(3, &[])?;
    for place in 0..3 {
        let more = format!(
            "--port {} --sentinel-port {} --sentinel-tls yes --sentinel-master-name m \
             --cluster-enabled yes --election-timeout-ms {STEADY_MS}",
            plain[place].number, sentinel[place].number
        );
        cluster.more = ca.server_flags(tls[place].number, &more);
        cluster.launch_node(place, Command::new(binary()?))?;
    }
    cluster.await_ready()?;
    let (leader, connector) = (cluster.leader()?, ca.connector("client")?);
    let follower = (leader + 1) % 3;
    for (ports, connector) in [(&plain, None), (&tls, Some(&connector))] {
        let mut client = Client::connect_with(at(&ports[follower]), connector)?;
        client.await_reply("SET a 1", &format!("MOVED 15495 {}", at(&ports[leader])))?;
        for (place, port) in ports.iter().enumerate() {
            client.await_reply("CLUSTER SLOTS", &format!("127.0.0.1 {} ", port.number))?;
            client.await_reply("CLUSTER NODES", &format!("{}@", at(port)))?;
            let both = format!("port {} tls-port {}", plain[place].number, tls[place].number);
            client.await_reply("CLUSTER SHARDS", &both)?;
        }
    }
    let [former, new] = [leader, follower].map(|place| format!("127.0.0.1 {}", tls[place].number));
    let mut listener = Client::connect_with(at(&sentinel[follower]), Some(&connector))?;
    listener.await_reply("SENTINEL GET-MASTER-ADDR-BY-NAME m", &former)?;
    listener.run("SUBSCRIBE +switch-master")?;
    let mut operator = Client::connect(at(&plain[follower]))?;
    assert_eq!(operator.run("CLUSTER FAILOVER")?, Value::ok());
    // On a busy machine a hand-over may be aborted.
    operator.await_reply("CLUSTER FAILOVER", "to a replica")?;
    assert_eq!(listener.read()?.flat(), format!("message +switch-master m {former} {new}"));
    Ok(())
}
