//! Tests peer link encryption: what a proxy can read or alter, and which peers are refused.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result};
use base::directory::identity::{Identity, random_seeds};
use harness::certificates::Authority;
use harness::cluster::{SHARDS, STEADY_MS, TOKEN};
use harness::ports::Port;
use harness::proxy::{BEHIND, Proxy};
use harness::server::binary;
use harness::{Client, Cluster, Server, Value};
use replication::link::hello::Hello;
use replication::version::Versions;

use super::versions::of_the_first_version;

const WAIT_MAX: Duration = Duration::from_secs(60);

fn server(cluster: &Cluster, place: usize) -> &Server {
    cluster.servers[place].as_ref().unwrap()
}

fn await_line(server: &Server, what: &str) {
    assert!(server.await_line(what, WAIT_MAX).is_some(), "it does not say: {what}");
}

fn canary() -> String {
    format!("canary{:016x}", random_seeds().unwrap()[0])
}

fn has(streams: &[Vec<u8>], text: &str) -> bool {
    streams.iter().any(|bytes| bytes.windows(text.len()).any(|part| part == text.as_bytes()))
}

fn put_behind_proxy(cluster: &mut Cluster) -> Result<Proxy> {
    let mut proxy = Proxy::default();
    (0..3).try_for_each(|place| proxy.add(cluster.peer_port(place)))?;
    cluster.more.extend(["--bind".into(), BEHIND.into()]);
    Ok(proxy)
}

fn start_all(cluster: &mut Cluster) -> Result<usize> {
    (0..3).try_for_each(|place| cluster.launch_node(place, Command::new(binary()?)))?;
    cluster.await_ready()?;
    cluster.leader()
}

/// Waits until the node's links to both peers report `protection`.
fn await_protection(cluster: &Cluster, place: usize, protection: &str) -> Result<()> {
    let field = format!(",protection={protection}\r\n");
    cluster.await_info(place, |info| info.matches(&field).count() == 2)
}

/// Writes at every node, so both followers forward a write.
fn write_everywhere(cluster: &Cluster, value: &str) -> Result<()> {
    for place in 0..3 {
        cluster.await_reply(place, &format!("SET key:{place} {value}"), "OK")?;
    }
    cluster.await_equal()
}

#[test]
fn proxy_sees_no_value_or_password_and_a_flipped_bit_loses_nothing() -> Result<()> {
    let mut cluster = Cluster::prepare(3, &["--catch-up-memory-bytes", "1048576"])?;
    let mut proxy = put_behind_proxy(&mut cluster)?;
    let follower = (start_all(&mut cluster)? + 1) % 3;
    assert!(cluster.ask_at(0, "INFO")?.flat().contains("link_protection:tls-key"));
    let secret = canary();
    cluster.await_reply(follower, &format!("ACL SETUSER {secret} on >{secret} +@all ~*"), "OK")?;
    let value = secret.repeat(40_000);
    write_everywhere(&cluster, &value)?;
    assert_eq!(cluster.ask_at(follower, "GET key:0")?.flat(), value);

    proxy.flip_a_bit();
    cluster.ask(&format!("SET flipped {value}"))?;
    let said = |place| {
        server(&cluster, place).await_line("a TLS record was corrupted in transit", WAIT_MAX / 600)
    };
    assert!((0..3).cycle().take(600).find_map(said).is_some(), "no node has noticed");
    cluster.await_equal()?;
    assert_eq!(cluster.ask("GET flipped")?.flat(), value);

    let (folder, port) = (tempfile::tempdir()?, Port::reserve()?);
    proxy.add(port.number)?;
    let flags = format!(
        "--cores 1 --bind {BEHIND} --advertise 127.0.0.1 --peer-port {} --join 127.0.0.1:{}",
        port.number,
        cluster.peer_port(follower)
    );
    let flags: Vec<&str> = flags.split(' ').chain(["--cluster-token", TOKEN]).collect();
    let mut streams = proxy.take();
    assert!(
        streams.iter().all(|it| it.first().is_none_or(|byte| *byte == 0x16)),
        "a link is plain"
    );
    let mut joined = Server::start_waiting(folder.path(), &flags)?;
    joined.await_ready()?;
    let mut reader = joined.client()?;
    reader.await_reply("READONLY", "OK")?;
    for key in ["key:0", "key:1", "key:2", "flipped"] {
        reader.await_reply(&format!("STRLEN {key}"), &value.len().to_string())?;
    }
    let of_join = proxy.take();
    // All of it has gone through the proxy: to two followers, and to the new node.
    assert!(streams.iter().map(Vec::len).sum::<usize>() > 8 * value.len());
    assert!(of_join.iter().map(Vec::len).sum::<usize>() > 4 * value.len());
    streams.extend(of_join);
    for text in [&secret, TOKEN, "QUORLINK", "QUORTUNL", "QUORCALL", "QUORMEET"] {
        assert!(!has(&streams, text), "{text} is on the wire");
    }
    Ok(())
}

#[test]
fn plain_link_is_refused() -> Result<()> {
    let mut cluster = of_the_first_version();
    (0..3).try_for_each(|place| cluster.start_node(place))?;
    await_protection(&cluster, 1, "tls-key")?;
    // All that release 0.1 needed to authenticate.
    let first = Identity::load(cluster.directory(0)).unwrap();
    let (id, own) = (first.cluster.to_le_bytes(), (first.directory, None));
    let hello = Hello::new(id, (1, 0, 1), (2, 0), 0, 1, SHARDS as u16, own);
    let hello = Hello { election_timeout_ms: 300, applied: Versions::OWN, ..hello };
    let mut stream = TcpStream::connect(("127.0.0.1", cluster.peer_port(1)))?;
    stream.set_read_timeout(Some(WAIT_MAX))?;
    stream.write_all(&hello.encode())?;
    assert_eq!(stream.read(&mut [0])?, 0);
    await_line(server(&cluster, 1), "node 1 connected without encryption");
    Ok(())
}

#[test]
fn node_with_another_key_is_refused_until_its_own_is_back() -> Result<()> {
    let mut cluster = Cluster::start(3)?;
    cluster.await_pins()?;
    let file = cluster.directory(1).join("node.key");
    let key = std::fs::read(&file)?;
    // The pinned keys survive a restart of all nodes.
    (0..3).try_for_each(|place| cluster.stop(place))?;
    std::fs::remove_file(&file)?;
    (0..3).try_for_each(|place| cluster.start_node(place))?;
    await_line(server(&cluster, 1), "knows this node by another key");
    for place in [0, 2] {
        await_line(server(&cluster, place), "node 2 connected with another key than its pinned");
    }
    assert_eq!(cluster.ask("SET without 1")?, Value::ok());
    cluster.await_info(1, |info| info.matches("link=down").count() == 2)?;
    cluster.kill(1)?;
    std::fs::write(&file, key)?;
    cluster.start_node(1)?;
    assert!(server(&cluster, 1).said_at_start().contains("token; TLS, with node keys"));
    cluster.await_equal()
}

#[test]
#[ignore = "needs openssl"]
fn certificates_take_the_place_of_keys_while_the_cluster_serves() -> Result<()> {
    let (ca, foreign) = (Authority::create()?, Authority::create()?);
    let mut cluster = Cluster::prepare(3, &[])?;
    cluster.more = ca.server_flags(0, "--tls-cluster yes");
    start_all(&mut cluster)?;
    await_protection(&cluster, 0, "tls-certificate")?;
    write_everywhere(&cluster, "1")?;
    let trusts_all = format!("--tls-replication yes --tls-ca-cert-file {}", ca.path("ca.crt"));
    for (flags, cause) in [
        (foreign.server_flags(0, &trusts_all), "certificate is not signed by a trusted CA"),
        (Vec::new(), "give tls-cluster and tls-replication the same values"),
    ] {
        cluster.stop(1)?;
        cluster.more = flags;
        cluster.start_node(1)?;
        await_line(server(&cluster, 2), cause);
        cluster.await_info(1, |info| info.matches("link=down").count() == 2)?;
    }
    assert!(
        server(&cluster, 1).client()?.run("CONFIG SET tls-cluster yes")?.flat().contains("ERR")
    );
    for place in [0, 2] {
        assert_eq!(cluster.ask_at(place, "CONFIG SET tls-cluster no")?, Value::ok());
    }
    await_protection(&cluster, 1, "tls-key")?;
    write_everywhere(&cluster, "2")
}

/// Uses many more clients than a follower reconnects at once.
#[test]
fn all_clients_of_a_follower_reach_the_next_leader() -> Result<()> {
    let cluster = Cluster::start_with(3, &["--election-timeout-ms", STEADY_MS])?;
    let leader = cluster.leader()?;
    let [next, follower] = [1, 2].map(|step| (leader + step) % 3);
    cluster.await_links(leader)?;
    let follower = cluster.servers[follower].as_ref().context("it is down")?;
    let mut clients = (0..200).map(|_| follower.client()).collect::<Result<Vec<Client>>>()?;
    for round in 1..=2 {
        clients.iter_mut().try_for_each(|client| client.send(&["INCR", "count"]))?;
        for client in &mut clients {
            let reply = client.read()?;
            assert!(matches!(reply, Value::Integer(_)), "{reply:?}");
        }
        assert_eq!(cluster.ask("GET count")?.flat(), (200 * round).to_string());
        if round == 1 {
            cluster
                .hand_over(leader, &format!("FAILOVER TO 127.0.0.1 {}", cluster.peer_port(next)))?;
        }
    }
    Ok(())
}
