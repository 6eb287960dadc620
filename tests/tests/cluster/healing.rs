//! Tests unattended operation: founding, replacing nodes, read replicas, `/syncedz` and `can-stop`.

use std::ffi::OsStr;
use std::time::{Duration, Instant};

use harness::Server;
use harness::metrics::{await_page, get};
use harness::ports::Port;
use harness::server::ctl;
use tempfile::TempDir;

const WAIT_MAX: Duration = Duration::from_secs(90);

struct Machine {
    server: Option<Server>,
    directory: TempDir,
    peers: Port,
    metrics: Port,
}

/// Commands go to the first machine.
struct Site {
    machines: Vec<Machine>,
}

impl Site {
    /// Three founders, and a fourth machine that is off.
    fn found() -> Site {
        let mut site = Site::prepare();
        (0..3).for_each(|place| site.launch(place, ""));
        (0..3).for_each(|place| site.await_synced(place));
        site.await_members(3);
        site
    }

    fn prepare() -> Site {
        let machine = |_| Machine {
            server: None,
            directory: tempfile::tempdir().unwrap(),
            peers: Port::reserve().unwrap(),
            metrics: Port::reserve().unwrap(),
        };
        Site { machines: (0..4).map(machine).collect() }
    }

    fn launch(&mut self, place: usize, more: &str) {
        let join = [0, 1, 2].map(|founder| self.name(founder)).join(",");
        let Machine { server, directory, peers, metrics } = &mut self.machines[place];
        let flags = format!(
            "--cores 2 --shards 3 --cluster-token the-secret-of-a-test --join {join} --auto-init \
             command:true --peer-port {} --metrics-port {} --cluster-enabled yes \
             --election-timeout-ms 1000 {more}",
            peers.number, metrics.number
        );
        let flags: Vec<&str> = flags.split_whitespace().collect();
        let is_new = !directory.path().join("node.toml").exists();
        let start = if is_new { Server::start_waiting } else { Server::start };
        *server = Some(start(directory.path(), &flags).unwrap());
    }

    fn kill(&mut self, place: usize) {
        self.machines[place].server.take().unwrap().kill().unwrap();
    }

    /// The default name.
    fn name(&self, place: usize) -> String {
        format!("127.0.0.1:{}", self.machines[place].peers.number)
    }

    fn server(&self, place: usize) -> &Server {
        self.machines[place].server.as_ref().unwrap()
    }

    fn await_synced(&self, place: usize) {
        await_page(&self.machines[place].metrics, "/syncedz", &["ok\n"]).unwrap();
    }

    /// Waits until the members are three synced nodes, including node `newest`.
    fn await_members(&self, newest: u64) {
        self.await_reply(0, "NODES", |nodes| {
            ["node=", "synced=yes", " name="].iter().all(|it| nodes.matches(it).count() == 3)
                && nodes.contains(&format!("node={newest} "))
        });
    }

    /// Repeats a command, following MOVED, until the reply fits.
    #[track_caller]
    fn await_reply(&self, place: usize, command: &str, fits: impl Fn(&str) -> bool) {
        let first = self.server(place).address();
        let mut address = first;
        retry(|| {
            let reply = harness::Client::connect(address).and_then(|mut it| it.run(command));
            let reply = reply.map_or_else(|error| error.to_string(), |it| it.flat());
            let moved = reply.strip_prefix("MOVED ").and_then(|it| it.split_once(' '));
            address = moved.map_or(first, |(_, to)| to.parse().unwrap());
            (fits(&reply), reply)
        });
    }

    #[track_caller]
    fn await_ctl(&self, words: &str, succeeds: bool, part: &str) {
        let line = format!("{words} --at {}", self.server(0).address());
        retry(|| {
            let (status, output) =
                ctl(&line.split(' ').map(OsStr::new).collect::<Vec<_>>()).unwrap();
            (status == succeeds && output.contains(part), output)
        });
    }
}

#[track_caller]
fn retry(mut attempt: impl FnMut() -> (bool, String)) {
    let began = Instant::now();
    while let (false, output) = attempt() {
        assert!(began.elapsed() < WAIT_MAX, "{output}");
        std::thread::sleep(Duration::from_millis(50));
    }
}

#[test]
fn wiped_node_replaces_its_namesake_at_any_address() {
    let mut site = Site::found();
    site.await_reply(0, "SET a kept", |it| it == "OK");
    site.kill(1);
    site.machines[1].directory = tempfile::tempdir().unwrap();
    site.launch(1, "");
    site.await_members(4);

    site.launch(3, &format!("--node-name {}", site.name(2)));
    site.await_reply(3, "GET a", |it| it.contains("has this machine's name"));
    site.kill(2);
    site.await_members(5);
    site.kill(0);
    site.await_reply(3, "GET a", |it| it == "kept");
}

#[test]
fn replicas_of_a_dead_node_are_recreated_with_spread_leaders() {
    let mut site = Site::found();
    site.await_ctl("leaders spread --wait 30", true, "");
    site.await_ctl("balance off --wait 30", true, "");
    site.launch(3, "");
    site.await_synced(3);
    site.await_reply(0, "SET a kept", |it| it == "OK");
    site.await_reply(0, "CONFIG SET dead-node-timeout 5s", |it| it == "OK");
    site.kill(2);
    site.await_reply(0, "NODES SHARDS", |it| it.matches(",4 learners= ").count() == 3);
    // Nobody has taken its place, so it may return.
    site.launch(2, "");
    site.await_synced(2);
    site.await_reply(0, "GET a", |it| it == "kept");
}

#[test]
fn lagging_node_is_not_synced_and_no_other_can_stop() {
    let mut site = Site::found();
    let can_stop = format!("can-stop {}", site.name(1));
    site.await_ctl(&can_stop, true, "can stop");
    site.await_ctl("can-stop 9", false, "there is no node 9");
    site.kill(2);
    site.await_ctl(&can_stop, false, "is down");
    (0..2).for_each(|place| site.await_synced(place));
    let throttle = "CONFIG SET catch-up-memory-bytes 1mb catch-up-bytes-per-second 1mb";
    (0..2).for_each(|place| site.await_reply(place, throttle, |it| it == "OK"));
    let value = "x".repeat(1 << 20);
    (0..6).for_each(|key| site.await_reply(0, &format!("SET {{a}}{key} {value}"), |it| it == "OK"));
    site.launch(2, "");
    // The probe must not pass before the data is there.
    retry(|| {
        let (status, body) = get(&site.machines[2].metrics, "/syncedz").unwrap();
        (status == 200, body)
    });
    let keyspace = site.server(2).client().unwrap().run("INFO keyspace").unwrap().flat();
    assert!(keyspace.contains("keys=6,"), "{keyspace}");
    site.await_ctl(&format!("{can_stop} --wait 60"), true, "can stop");
}

#[test]
fn read_replica_serves_without_a_vote_until_it_is_promoted() {
    let mut site = Site::found();
    site.launch(3, "--read-replica yes --cluster-enabled no");
    site.await_synced(3);
    site.await_reply(3, "SET a forwarded", |it| it == "OK");
    let mut reader = site.server(3).client().unwrap();
    reader.run("READONLY").unwrap();
    retry(|| (reader.run("GET a").unwrap().flat() == "forwarded", "no value".into()));
    site.await_ctl("status", true, "read replica");
    site.await_ctl("shards", true, "");
    site.await_ctl("leaders spread", false, "read replicas need a single leader");
    for words in ["can-stop 4", "drain 4", "undrain 4"] {
        site.await_ctl(words, true, "");
    }
    site.await_ctl("nodes", true, "role=learner duty=read-replica");
    let failover = format!("FAILOVER TO 127.0.0.1 {}", site.machines[3].peers.number);
    retry(|| {
        let ask = |place| site.server(place).client().unwrap().run(&failover).unwrap().flat();
        let replies = [0, 1, 2].map(ask).join("; ");
        (replies.contains("target is a read replica"), replies)
    });

    site.kill(3);
    site.await_ctl("promote-node 4", false, "node 4 is down");
    site.await_ctl(&format!("can-stop {}", site.name(1)), true, "");
    site.launch(3, "--read-replica yes");
    site.await_ctl("promote-node 4", true, "OK");
    site.await_reply(0, "NODES", |it| it.matches("role=voter duty=full").count() == 4);
    site.await_ctl("events", true, "node 4 is being promoted");
}

#[test]
fn read_replica_founds_nothing_and_survives_the_voters_by_force() {
    let mut site = Site::prepare();
    site.launch(3, "--read-replica yes");
    site.await_reply(3, "NODES INIT", |it| it.contains("a read replica cannot form a cluster"));
    (0..3).for_each(|place| site.launch(place, ""));
    site.await_synced(3);
    site.await_ctl("nodes", true, "role=learner duty=read-replica");
    site.await_reply(0, "SET a kept", |it| it == "OK");
    site.await_reply(0, "WAIT 3 0", |it| it == "3");

    (0..4).for_each(|place| site.kill(place));
    let directory = site.machines[3].directory.path().as_os_str();
    let consent = OsStr::new("--yes-i-accept-losing-acknowledged-writes");
    assert!(ctl(&[OsStr::new("force-quorum"), directory, consent]).unwrap().0);
    site.launch(3, "--read-replica yes");
    site.await_reply(3, "GETSET a new", |it| it == "kept");
    site.await_reply(3, "NODES", |it| it.contains("role=voter duty=full leads=yes"));
}
