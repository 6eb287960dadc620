//! Tests copied and stale data directories: none is accepted as the node, no data is lost, and each
//! error names the remedies.

use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use base::config::cluster::id_of_token;
use harness::cluster::{TOKEN, run_when_led};
use harness::files::copy;
use harness::ports::Port;
use harness::server::binary;
use harness::site::Site;
use harness::{Cluster, Server, Value};
use replication::log::segment::file_name;
use storage::offline::{adopt_moved, detach};

const WAIT_MAX: Duration = Duration::from_secs(60);

struct Scene {
    cluster: Cluster,
    leader: usize,
    /// Holds the copies.
    folder: tempfile::TempDir,
}

impl Scene {
    /// Three nodes that have connected to each other and store one key.
    fn new() -> Scene {
        Scene::of(Cluster::start_steady(3).unwrap())
    }

    fn of(cluster: Cluster) -> Scene {
        let leader = cluster.leader().unwrap();
        (0..3).for_each(|place| cluster.await_links(place).unwrap());
        let scene = Scene { cluster, leader, folder: tempfile::tempdir().unwrap() };
        scene.write(1);
        scene.await_confirmed();
        scene
    }

    fn write(&self, value: u64) {
        let mut client = self.server(self.leader).client().unwrap();
        assert_eq!(client.run(&format!("SET a {value}")).unwrap(), Value::ok());
    }

    /// Waits until both followers have confirmed all writes as durable.
    fn await_confirmed(&self) {
        let mut client = self.server(self.leader).client().unwrap();
        assert_eq!(client.run("WAIT 2 0").unwrap(), Value::Integer(2));
    }

    fn server(&self, place: usize) -> &Server {
        self.cluster.servers[place].as_ref().unwrap()
    }

    /// Copies a node's data directory.
    fn copy_of(&self, place: usize) -> PathBuf {
        let to = self.folder.path().join("copy");
        copy(self.cluster.directory(place), &to).unwrap();
        to
    }

    /// Swaps a stopped node's directory with `with`.
    fn exchange(&self, place: usize, with: &Path) {
        let (own, aside) = (self.cluster.directory(place), self.folder.path().join("aside"));
        std::fs::rename(own, &aside).unwrap();
        std::fs::rename(with, own).unwrap();
        std::fs::rename(&aside, with).unwrap();
    }

    /// Kills all nodes. Only the leader keeps the last write: one follower has missed it, and the
    /// disk of the other goes back to a snapshot. Returns the followers.
    fn lose_write_at_follower(&mut self) -> [usize; 2] {
        let [forgetful, lagging] = [1, 2].map(|it| (self.leader + it) % 3);
        let copy = self.copy_of(forgetful);
        self.cluster.kill(lagging).unwrap();
        // The leader logs that a write is committed together with later ones.
        (0..3).for_each(|_| self.write(2));
        [forgetful, self.leader].into_iter().for_each(|it| self.cluster.kill(it).unwrap());
        self.exchange(forgetful, &copy);
        adopt_moved(self.cluster.directory(forgetful)).unwrap();
        [forgetful, lagging]
    }

    /// What a node's directory records about its peers.
    fn notes(&self, place: usize) -> String {
        std::fs::read_to_string(self.cluster.directory(place).join("node.toml")).unwrap()
    }

    fn await_line(&self, place: usize, what: &str) {
        let said = self.server(place).await_line(what, WAIT_MAX);
        assert!(said.is_some(), "node {} does not say: {what}", place + 1);
    }

    /// Checks that all nodes are back and have all data.
    fn check(self, value: u64) {
        self.cluster.await_equal().unwrap();
        let leader = self.cluster.leader().unwrap();
        let mut client = self.server(leader).client().unwrap();
        assert_eq!(client.run("GET a").unwrap(), Value::bulk(&value.to_string()));
    }
}

fn assert_names_the_ways_out(said: &str) {
    for way in ["quoring-ctl detach", "quoring-ctl remove-node", "quoring-ctl moved"] {
        assert!(said.contains(way), "{way}: {said}");
    }
}

#[test]
fn a_copy_beside_the_original_is_refused_and_serves_once_it_is_detached() {
    let scene = Scene::new();
    let copy = scene.copy_of(0);
    let said = Server::refuses(&copy, &[]).unwrap();
    assert_names_the_ways_out(&said);
    scene.write(2);
    assert!(detach(scene.cluster.directory(0)).is_err(), "its server runs");
    detach(&copy).unwrap();
    for (cores, value) in [("1", "1"), ("2", "3")] {
        let alone = Server::start(&copy, &["--cores", cores]).unwrap();
        let mut client = alone.client().unwrap();
        assert_eq!(run_when_led(&mut client, "GET a").unwrap(), Value::bulk(value));
        assert_eq!(client.run("SET a 3").unwrap(), Value::ok());
        alone.stop().unwrap();
    }
    // A copy of that directory starts like any standalone backup.
    let again = scene.folder.path().join("again");
    self::copy(&copy, &again).unwrap();
    let alone = Server::start(&again, &[]).unwrap();
    assert_eq!(run_when_led(&mut alone.client().unwrap(), "GET a").unwrap(), Value::bulk("3"));
    scene.check(2);
}

/// The operator wrongly declares a copy to be a moved directory.
#[test]
fn a_second_process_of_a_node_is_refused_while_the_first_one_runs() {
    let mut scene = Scene::new();
    // Node 1 connects to all others.
    let copy = scene.copy_of(0);
    adopt_moved(&copy).unwrap();
    let port = Port::reserve().unwrap();
    let port = port.number.to_string();
    let twin = ["--peer-port", &port, "--election-timeout-ms", "4000"];
    let twin = Server::start(&copy, &twin).unwrap();
    let said = twin.await_line("another process runs as this node", WAIT_MAX);
    assert!(said.is_some_and(|line| line.contains("quoring-ctl detach")));
    // The first peer that refuses the copy tells it to close its links.
    let refused = "a second process connected as node 1";
    let since = Instant::now();
    let brief = Duration::from_millis(100);
    while [1, 2].iter().all(|place| scene.server(*place).await_line(refused, brief).is_none()) {
        assert!(since.elapsed() < WAIT_MAX, "no node says: {refused}");
    }
    scene.write(2);
    twin.kill().unwrap();
    // No peer accepted the copy, so the real node restarts normally.
    scene.cluster.kill(0).unwrap();
    scene.cluster.start_node(0).unwrap();
    scene.check(2);
}

#[test]
fn last_nights_directory_is_refused_in_the_nodes_own_place() {
    let mut scene = Scene::new();
    let place = (scene.leader + 1) % 3;
    scene.cluster.stop(place).unwrap();
    let copy = scene.copy_of(place);
    let others: Vec<usize> = (0..3).filter(|other| *other != place).collect();
    let before = others.iter().map(|other| scene.notes(*other)).collect::<Vec<_>>();
    scene.cluster.start_node(place).unwrap();
    scene.cluster.await_links(place).unwrap();
    scene.write(2);
    // The peers know of this start once the node has sent them a message.
    let since = Instant::now();
    while others.iter().zip(&before).any(|(other, before)| scene.notes(*other) == *before) {
        assert!(since.elapsed() < WAIT_MAX, "a start is not noted");
        std::thread::sleep(Duration::from_millis(10));
    }
    scene.cluster.kill(place).unwrap();
    scene.exchange(place, &copy);
    let error = scene.cluster.start_node(place).unwrap_err().to_string();
    assert_names_the_ways_out(&error);
    // The peers know of a later start, whatever the operator declares.
    adopt_moved(scene.cluster.directory(place)).unwrap();
    scene.cluster.start_node(place).unwrap();
    // Once the node knows that it is stale, it tells each peer itself.
    for other in others {
        scene.await_line(other, "is rejected: its data directory is stale");
    }
    scene.await_line(place, "has seen a later start");
    scene.write(3);
    // A restart does not change that.
    scene.cluster.stop(place).unwrap();
    let error = scene.cluster.start_node(place).unwrap_err().to_string();
    assert!(error.contains("is a stale data directory"), "{error}");
    // With its latest directory the node rejoins.
    scene.exchange(place, &copy);
    scene.cluster.start_node(place).unwrap();
    scene.check(3);
}

/// The copy dates from the node's latest run, so no peer knows of a later start. But the leader
/// knows which entries the node has confirmed since.
#[test]
fn a_node_that_lacks_what_it_had_confirmed_takes_no_part_and_does_not_abort() {
    let mut scene = Scene::new();
    let place = (scene.leader + 1) % 3;
    let copy = scene.copy_of(place);
    for value in 2..50 {
        scene.write(value);
    }
    scene.await_confirmed();
    scene.cluster.kill(place).unwrap();
    scene.exchange(place, &copy);
    adopt_moved(scene.cluster.directory(place)).unwrap();
    scene.cluster.start_node(place).unwrap();
    scene.await_line(place, "this node's data directory is stale");
    scene.await_line(scene.leader, "its data directory is stale and lacks");
    scene.write(50);
    let mut client = scene.server(place).client().unwrap();
    let reply = client.run("SET a 51").unwrap();
    assert!(matches!(&reply, Value::Error(error) if error.contains("READONLY")), "{reply:?}");
    scene.cluster.stop(place).unwrap();
    let error = scene.cluster.start_node(place).unwrap_err().to_string();
    assert!(error.contains("is a stale data directory"), "{error}");
    assert!(adopt_moved(scene.cluster.directory(place)).is_err());
    // The original directory is still valid, unless a peer has accepted the copy.
    scene.exchange(place, &copy);
    scene.cluster.start_node(place).unwrap();
    // Wait until a link is refused or established.
    scene.await_line(place, "peer connect");
    scene.cluster.stop(place).unwrap();
    scene.check(50);
}

#[test]
fn a_node_that_has_lost_a_write_does_not_outvote_the_one_that_has_it() {
    let mut scene = Scene::new();
    let followers = scene.lose_write_at_follower();
    for place in [scene.leader].into_iter().chain(followers) {
        scene.cluster.start_node(place).unwrap();
    }
    scene.check(2);
}

#[test]
fn the_first_election_waits_for_a_node_that_is_still_loading() {
    // This is longer than the wait for a node that does not listen.
    const LOAD_TIME: Duration = Duration::from_secs(10);
    let cluster = Cluster::start_with(3, &["--election-timeout-ms", "2000"]).unwrap();
    let mut scene = Scene::of(cluster);
    let [forgetful, lagging] = scene.lose_write_at_follower();
    let [first, second, slowest] = [forgetful, lagging, scene.leader].map(|place| {
        // A start blocks on this file.
        let path = scene.cluster.directory(place).join("core-0").join(file_name(1));
        let segment = std::fs::File::options().write(true).open(path).unwrap();
        segment.lock().unwrap();
        scene.cluster.launch_node(place, Command::new(binary().unwrap())).unwrap();
        segment
    });
    std::thread::sleep(LOAD_TIME);
    drop((first, second));
    std::thread::sleep(LOAD_TIME);
    drop(slowest);
    scene.cluster.await_ready().unwrap();
    scene.check(2);
}

#[test]
fn a_node_with_writes_that_the_others_have_lost_leaves_and_keeps_them() {
    let mut scene = Scene::new();
    let followers = scene.lose_write_at_follower();
    followers.into_iter().for_each(|place| scene.cluster.start_node(place).unwrap());
    scene.cluster.await_reply(followers[0], "GET a", "1").unwrap();
    scene.cluster.start_node(scene.leader).unwrap();
    scene.await_line(scene.leader, "lacks acknowledged writes that this node has");
    let said = Site::new().unwrap().run(scene.server(followers[0]), "status", false);
    assert!(said.contains("that the other nodes have lost"), "{said}");
    scene.cluster.stop(scene.leader).unwrap();
    let error = scene.cluster.start_node(scene.leader).unwrap_err().to_string();
    assert!(error.contains("Do not wipe it"), "{error}");
    let copy = scene.folder.path().join("saved");
    self::copy(scene.cluster.directory(scene.leader), &copy).unwrap();
    detach(&copy).unwrap();
    let alone = Server::start(&copy, &[]).unwrap();
    assert_eq!(run_when_led(&mut alone.client().unwrap(), "GET a").unwrap(), Value::bulk("2"));
}

#[test]
fn a_node_without_its_directory_does_not_count_towards_a_majority() {
    let (scene, site) = (Scene::new(), Site::new().unwrap());
    let [emptied, healthy] = [1, 2].map(|it| (scene.leader + it) % 3);
    let leader = scene.server(scene.leader);
    site.run(leader, &format!("can-stop {} --wait 60", scene.leader + 1), true);
    std::fs::rename(scene.cluster.directory(emptied), scene.folder.path().join("gone")).unwrap();
    scene.cluster.await_reply(emptied, "INFO", "writes_refused:log_removed").unwrap();
    let said = site.run(leader, &format!("can-stop {}", healthy + 1), false);
    assert!(said.contains("cannot write its log"), "{said}");
    let said = site.run(leader, "status", false);
    assert!(said.contains("the loss of one more node stops it"), "{said}");
    // If two nodes cannot log, each may be stopped for its repair.
    std::fs::rename(scene.cluster.directory(healthy), scene.folder.path().join("too")).unwrap();
    scene.cluster.await_reply(healthy, "INFO", "writes_refused:log_removed").unwrap();
    let said = site.run(leader, &format!("can-stop {}", healthy + 1), false);
    assert!(!said.contains("cannot write its log"), "{said}");
}

#[test]
fn a_directory_that_was_moved_is_the_nodes_own() {
    let mut scene = Scene::new();
    let place = (scene.leader + 1) % 3;
    scene.cluster.stop(place).unwrap();
    let copy = scene.copy_of(place);
    scene.exchange(place, &copy);
    std::fs::remove_dir_all(&copy).unwrap();
    scene.write(2);
    let error = scene.cluster.start_node(place).unwrap_err().to_string();
    assert_names_the_ways_out(&error);
    adopt_moved(scene.cluster.directory(place)).unwrap();
    scene.cluster.start_node(place).unwrap();
    scene.check(2);
}

/// Neither the token nor the value that older releases derived from it is stored.
#[test]
fn nothing_in_a_directory_tells_the_token() {
    let mut scene = Scene::new();
    scene.cluster.stop(0).unwrap();
    let id = id_of_token(TOKEN).unwrap();
    let text = format!("{id:032x}");
    let secrets = [TOKEN.as_bytes(), &id.to_le_bytes(), &id.to_be_bytes(), text.as_bytes()];
    let mut folders = vec![scene.cluster.directory(0).to_owned()];
    let mut files = 0;
    while let Some(folder) = folders.pop() {
        for entry in std::fs::read_dir(folder).unwrap() {
            let path = entry.unwrap().path();
            if path.is_dir() {
                folders.push(path);
                continue;
            }
            let bytes = std::fs::read(&path).unwrap();
            files += 1;
            for secret in secrets {
                let told = bytes.windows(secret.len()).any(|part| part == secret);
                assert!(!told, "{} tells {secret:?}", path.display());
            }
        }
    }
    assert!(files > 3, "logs, checkpoints and node.toml");
    scene.cluster.start_node(0).unwrap();
    scene.check(1);
}

#[test]
fn what_a_restart_is_told_otherwise_is_named() {
    let mut scene = Scene::new();
    let place = (scene.leader + 1) % 3;
    scene.cluster.stop(place).unwrap();
    let file = scene.cluster.directory(place).join("node.toml");
    let mode = || std::fs::metadata(&file).unwrap().permissions().mode() & 0o777;
    assert_eq!(mode(), 0o600);
    // The permissions that older releases set.
    std::fs::set_permissions(&file, PermissionsExt::from_mode(0o644)).unwrap();
    let port = Port::reserve().unwrap();
    let port = port.number.to_string();
    let more = ["--cluster-token", "rotated secret", "--peer-port", &port];
    let more = [&more[..], &["--election-timeout-ms", "4000"]].concat();
    let server = Server::start(scene.cluster.directory(place), &more).unwrap();
    assert_eq!(mode(), 0o600);
    let said = server.said_at_start();
    assert!(
        said.contains("--cluster-token differs from the token in the data directory"),
        "{said}"
    );
    server.client().unwrap().await_reply("INFO", "quoring_started_with_old_token:1").unwrap();
    server.stop().unwrap();
    scene.cluster.start_node(place).unwrap();
    scene.check(1);
}

#[test]
fn each_node_in_turn_changes_its_peer_port() {
    let mut scene = Scene::new();
    let ports = [(); 3].map(|()| Port::reserve().unwrap());
    for (place, port) in ports.iter().enumerate() {
        scene.cluster.stop(place).unwrap();
        let port = port.number.to_string();
        let flags = ["--cores", "2", "--peer-port", &port, "--election-timeout-ms", "4000"];
        let flags = [&flags[..], &["--enable-debug-command", "yes"]].concat();
        let server = Server::start(scene.cluster.directory(place), &flags).unwrap();
        scene.cluster.servers[place] = Some(server);
        for at in 0..3 {
            scene.cluster.await_links(at).unwrap();
            scene.cluster.await_reply(at, "NODES", &format!(":{port}")).unwrap();
        }
    }
    for at in 0..3 {
        scene.cluster.await_reply(at, "SET a 2", "OK").unwrap();
    }
    scene.check(2);
}
