//! Tests the cluster version: it is reported and raised, never beyond what a node supports, and a
//! binary that is too old gets an error.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use base::config::cluster::Cluster as Named;
use base::directory::identity::Identity;
use harness::cluster::{SHARDS, TOKEN};
use harness::encryption::{identity_of, replace_token};
use harness::ports::Port;
use harness::{Client, Cluster, Server, Value};
use replication::link::hello::{DirectoryId, HELLO_BYTES, Hello};
use replication::link::proof::{Caller, Greeting, Kind, Step};
use replication::version::{Version, Versions};

const WAIT_MAX: Duration = Duration::from_secs(60);
const NEWEST: Version = Version::NEWEST;

fn client(cluster: &Cluster, place: usize) -> Client {
    cluster.servers[place].as_ref().unwrap().client().unwrap()
}

fn error(client: &mut Client, words: &str) -> String {
    match client.run(words).unwrap() {
        Value::Error(why) => why,
        other => panic!("{words}: {other:?}"),
    }
}

/// The leader's error for this command, once no other change is in progress.
fn refusal(cluster: &Cluster, words: &str) -> String {
    let began = Instant::now();
    loop {
        match cluster.ask(words).unwrap() {
            Value::Error(why) if why.contains("; ask ") => {
                assert!(began.elapsed() < WAIT_MAX, "{why}");
            }
            Value::Error(why) => return why,
            other => panic!("{words}: {other:?}"),
        }
    }
}

fn await_version(cluster: &Cluster, version: u16) {
    for place in 0..cluster.servers.len() {
        let own = format!("quoring_cluster_version:{version}\r\n");
        cluster.await_info(place, |info| info.contains(&own)).unwrap();
    }
}

#[test]
fn a_new_cluster_has_the_newest_version_and_none_goes_beyond_its_programs() {
    let cluster = Cluster::start_steady(3).unwrap();
    let leader = cluster.leader().unwrap();
    (0..3).for_each(|place| cluster.await_links(place).unwrap());
    await_version(&cluster, NEWEST.0);
    let applies = format!("applies=1-{NEWEST}");
    for place in 0..3 {
        let fits = |info: &str| info.matches(&applies).count() == 2;
        cluster.await_info(place, fits).unwrap();
        let Value::Bulk(text) = client(&cluster, place).run("NODES").unwrap() else { panic!() };
        let text = String::from_utf8(text).unwrap();
        assert_eq!(text.matches(&applies).count(), 3, "{text}");
        assert!(text.ends_with(&format!("cluster version={NEWEST}\r\n")), "{text}");
    }
    // Through any node; the leader decides.
    let beyond = NEWEST.0 + 1;
    for place in 0..3 {
        let mut client = client(&cluster, place);
        let why = error(&mut client, &format!("NODES RAISE-VERSION {beyond}"));
        let expected = format!("supports versions 1 to {NEWEST}, not {beyond}");
        assert!(why.contains(&expected) && why.contains("Start it with a newer binary"), "{why}");
        let why = error(&mut client, "NODES RAISE-VERSION 1");
        assert!(why.contains(&format!("has version {NEWEST}, which cannot be lowered")), "{why}");
        for wrong in ["x", "-1", "65536", "1 2"] {
            let why = error(&mut client, &format!("NODES RAISE-VERSION {wrong}"));
            assert!(why.contains("RAISE-VERSION and the version"), "{why}");
        }
        assert_eq!(client.run("NODES RAISE-VERSION").unwrap(), Value::ok(), "it has it");
    }
    await_version(&cluster, NEWEST.0);
    refuses_an_older_program(&cluster, leader);
}

/// Sends the leader an older release's hello as another node; both sides learn of the refusal.
fn refuses_an_older_program(cluster: &Cluster, leader: usize) {
    let other = (leader + 1) % 3;
    let identity = identity_of(cluster.directory(other)).unwrap();
    let (from, to) = ((identity.node, 0, 1), (leader as u64 + 1, 0));
    let own = (identity.directory, None);
    let id = identity.cluster.to_le_bytes();
    let hello = Hello::new(id, from, to, 0, 1, SHARDS as u16, own);
    let election_timeout_ms = identity.election_timeout_ms as u16;
    let applied = Versions { least: Version(1), most: Version(10) };
    let hello = Hello { election_timeout_ms, epoch: identity.epoch, applied, ..hello };
    let mut stream = TcpStream::connect(("127.0.0.1", cluster.peer_port(leader))).unwrap();
    stream.set_read_timeout(Some(WAIT_MAX)).unwrap();
    let (kind, nonce) = (Kind::Token, [7; 32]);
    let greeting = Greeting { kind, encrypts: false, node: from.0, to_node: to.0, nonce };
    let mut caller = Caller::new(identity.keys.unwrap(), greeting, hello.encode().to_vec());
    stream.write_all(&caller.call()).unwrap();
    let mut heard = Vec::new();
    loop {
        match caller.read(&mut heard).unwrap() {
            Step::Say(bytes) => stream.write_all(&bytes).unwrap(),
            Step::Trusted(_) => break,
            Step::Wait => {
                let mut byte = [0];
                stream.read_exact(&mut byte).unwrap();
                heard.push(byte[0]);
            }
        }
    }
    let mut answer = [0; HELLO_BYTES];
    stream.read_exact(&mut answer).unwrap();
    assert_eq!(Hello::decode(&answer).unwrap().version, NEWEST);
    assert_eq!(stream.read(&mut answer).unwrap(), 0, "it is closed then");
    let what = format!(
        "the binary of node {} supports the cluster versions 1 to 10, so this node has no link \
         with it. A rolling upgrade must begin at release 0.6.0. Stop all nodes",
        other + 1
    );
    let said = cluster.servers[leader].as_ref().unwrap().await_line(&what, WAIT_MAX);
    assert!(said.is_some(), "node {} does not say: {what}", leader + 1);
}

/// A cluster whose directories record no version, as an older release wrote them.
pub(crate) fn of_the_first_version() -> Cluster {
    let cluster = Cluster::prepare(3, &[]).unwrap();
    for place in 0..3 {
        let node = place as u64 + 1;
        let named = Named::parse(Some(TOKEN), Some(node), Some(cluster.nodes())).unwrap().unwrap();
        let identity = Identity {
            cluster: named.id,
            node,
            shards: SHARDS,
            founded: Version(1),
            voters: vec![1, 2, 3],
            directory: DirectoryId([node as u8; 16]),
            addresses: named.nodes.iter().map(|(node, at)| (node.0, *at)).collect(),
            election_timeout_ms: 300,
            ..Identity::default()
        };
        identity.create(cluster.directory(place)).unwrap();
    }
    cluster
}

#[test]
fn a_version_is_raised_once_all_nodes_are_there_and_stays() {
    let mut cluster = of_the_first_version();
    (0..3).for_each(|place| cluster.start_node(place).unwrap());
    let leader = cluster.leader().unwrap();
    (0..3).for_each(|place| cluster.await_links(place).unwrap());
    await_version(&cluster, Version::OLDEST_SERVED.0);
    assert_eq!(cluster.ask("SET before 1").unwrap(), Value::ok());
    // The version that a stopped node supports is unknown.
    let away = (leader + 1) % 3;
    cluster.kill(away).unwrap();
    let unknown = format!("node {} is not connected", away + 1);
    for place in (0..3).filter(|place| *place != away) {
        let fits = |info: &str| info.contains("link=down,applies=unknown");
        cluster.await_info(place, fits).unwrap();
    }
    let why = refusal(&cluster, "NODES RAISE-VERSION");
    assert!(why.contains(&unknown), "{why}");
    cluster.start_node(away).unwrap();
    (0..3).for_each(|place| cluster.await_links(place).unwrap());
    await_version(&cluster, Version::OLDEST_SERVED.0);
    let began = Instant::now();
    loop {
        match client(&cluster, away).run("NODES RAISE-VERSION") {
            Ok(Value::Error(why)) if why.starts_with("CLUSTERDOWN ") => {}
            Ok(Value::Error(why)) => assert!(why.contains("; ask "), "{why}"),
            Ok(reply) => break assert_eq!(reply, Value::ok()),
            // Disconnected by a leader change: retry unless the version was raised.
            Err(_) => {}
        }
        assert!(began.elapsed() < WAIT_MAX, "another change never ends");
    }
    await_version(&cluster, NEWEST.0);
    assert_eq!(cluster.ask("MSET after 2 {b}x 3 {c}x 4").unwrap(), Value::ok());
    cluster.await_equal().unwrap();
    // Restart all nodes from logs and checkpoints that record the version.
    assert!(!matches!(cluster.ask("SAVE").unwrap(), Value::Error(_)));
    (0..3).for_each(|place| cluster.kill(place).unwrap());
    (0..3).for_each(|place| cluster.start_node(place).unwrap());
    await_version(&cluster, NEWEST.0);
    assert_eq!(cluster.ask("GET before").unwrap(), Value::Bulk(b"1".to_vec()));
    assert_eq!(cluster.ask("GET after").unwrap(), Value::Bulk(b"2".to_vec()));
}

/// The joining node learns that the cluster uses no token proofs. Once all nodes are upgraded, they
/// get a token that they must prove.
#[test]
fn a_machine_joins_a_cluster_that_an_older_program_formed_and_its_token_is_replaced() {
    let mut cluster = of_the_first_version();
    (0..3).for_each(|place| cluster.start_node(place).unwrap());
    let (folder, port) = (tempfile::tempdir().unwrap(), Port::reserve().unwrap());
    let (own, other) = (port.number.to_string(), format!("127.0.0.1:{}", cluster.peer_port(2)));
    let flags = ["--cores", "1", "--cluster-token", TOKEN, "--peer-port", &own, "--join", &other];
    let mut joined = Server::start_waiting(folder.path(), &flags).unwrap();
    joined.await_ready().unwrap();
    let identity = identity_of(folder.path()).unwrap();
    assert_eq!((identity.keys, identity.node), (None, 4));
    let token = "a token that is proven";
    for place in 0..3 {
        cluster.stop(place).unwrap();
        replace_token(cluster.directory(place), token).unwrap();
        cluster.start_node(place).unwrap();
        cluster.await_links(place).unwrap();
        // The machine that has joined may lead by now.
        cluster.await_reply(place, &format!("SET with:{place} 1"), "OK").unwrap();
    }
    joined.stop().unwrap();
    replace_token(folder.path(), token).unwrap();
    let joined = Server::start(folder.path(), &["--cores", "1"]).unwrap();
    for server in cluster.servers.iter().flatten().chain([&joined]) {
        let what = "cluster token rotation complete; the old token is no longer valid";
        assert!(server.await_line(what, WAIT_MAX).is_some(), "it does not say: {what}");
    }
    cluster.await_equal().unwrap();
}

fn await_status(cluster: &Cluster, part: &str) {
    let (began, at) = (Instant::now(), cluster.addresses()[cluster.leader().unwrap()].to_string());
    loop {
        let (_, said) = harness::server::ctl(&["status", "--at", &at].map(AsRef::as_ref)).unwrap();
        if said.contains(part) {
            return assert!(!said.contains("Healthy"), "{said}");
        }
        assert!(began.elapsed() < WAIT_MAX, "{said}");
    }
}

#[test]
fn upgraded_cluster_announces_its_raise_and_makes_it_unless_it_is_held() {
    let cluster = Cluster::start_at_version(NEWEST.0 - 1, &[]).unwrap();
    await_status(&cluster, "The cluster raises it at ");
    assert_eq!(cluster.ask("CONFIG SET version-raise-delay no").unwrap(), Value::ok());
    await_status(&cluster, "version-raise-delay holds it");
    await_version(&cluster, NEWEST.0 - 1);
    assert_eq!(cluster.ask("CONFIG SET version-raise-delay 1s").unwrap(), Value::ok());
    await_version(&cluster, NEWEST.0);
}

#[test]
fn upgraded_cluster_with_an_archive_asks_for_the_raise() {
    let archive = tempfile::tempdir().unwrap();
    let flags = ["--archive", archive.path().to_str().unwrap(), "--version-raise-delay", "100ms"];
    let cluster = Cluster::start_at_version(NEWEST.0 - 1, &flags).unwrap();
    await_status(&cluster, "standbys first, and then run quoring-ctl raise-version");
    await_version(&cluster, NEWEST.0 - 1);
}
