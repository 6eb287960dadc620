//! Tests that cluster directories of earlier releases open with all data, raise their cluster
//! version, and accept writes.

use std::net::SocketAddr;
use std::ops::Range;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use base::directory::identity::Identity;
use harness::archive::{Archive, COMMITS};
use harness::cases::check;
use harness::cluster::STEADY_MS;
use harness::files::copy;
use harness::ports::Port;
use harness::server::{binary, ctl};
use harness::{Cluster, Value};
use replication::version::Version;

const NODES: usize = 3;
const WAIT_MAX: Duration = Duration::from_secs(60);

/// The release whose clusters need no raise at their start.
const PREVIOUS: &str = "d9bc6168";

/// Starts all nodes. Returns the leader's address.
fn start(cluster: &mut Cluster) -> SocketAddr {
    launch(cluster, 0..NODES, Path::new("."));
    let leader = cluster.servers[cluster.leader().unwrap()].as_ref().unwrap();
    let mut client = leader.client().unwrap();
    check(&mut client, "DEL leader:probe", Value::Integer(1));
    check(&mut client, "GET expired", Value::Null);
    let address = leader.address();
    await_raise(cluster);
    address
}

/// A standby names its source by a path that is relative to `folder`.
fn launch(cluster: &mut Cluster, places: Range<usize>, folder: &Path) {
    for place in places {
        let mut command = Command::new(binary().unwrap());
        command.current_dir(folder);
        cluster.launch_node(place, command).unwrap();
    }
    cluster.await_ready().unwrap();
}

fn await_raise(cluster: &Cluster) {
    let line = format!("quoring_cluster_version:{}\r\n", Version::OLDEST_SERVED);
    for place in (0..NODES).filter(|place| cluster.servers[*place].is_some()) {
        cluster.await_info(place, |info| info.contains(&line)).unwrap();
    }
}

/// Starts all nodes, and kills them when the first group's raise is proposed.
fn kill_during_raise(cluster: &mut Cluster) {
    launch(cluster, 0..NODES, Path::new("."));
    let began = Instant::now();
    let pause = Duration::from_micros(200);
    let mut servers = cluster.servers.iter().flatten().cycle();
    while servers.next().unwrap().await_line("raising the cluster version", pause).is_none() {
        assert!(began.elapsed() < WAIT_MAX, "no node raises the version");
    }
    (0..NODES).for_each(|place| cluster.kill(place).unwrap());
}

/// A stopped cluster with copies of the three directories in `folder`.
fn copy_cluster(commit: &str, folder: &Path) -> Cluster {
    let cluster = Cluster::prepare(NODES, &["--election-timeout-ms", STEADY_MS]).unwrap();
    for place in 0..NODES {
        copy(&folder.join(format!("node-{}", place + 1)), cluster.directory(place)).unwrap();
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
fn an_earlier_cluster_opens_whole_after_a_kill_during_its_raise() {
    for_each_release(COMMITS, |commit| {
        let archive = Archive::unpack(commit).unwrap();
        let mut cluster = copy_cluster(commit, &archive.path(""));
        if commit != PREVIOUS {
            kill_during_raise(&mut cluster);
        }
        open_and_write(&mut cluster, &archive, ["before", "writes", "after"]);
    });
}

/// The files are those of `tests/directories/features.py`.
#[test]
fn earlier_cluster_with_features_keeps_its_data_and_settings() {
    for_each_release(&["ea21a0a", "bdab2cfc", "65366cce", "d9bc6168"], |commit| {
        let archive = Archive::unpack(&format!("{commit}-features")).unwrap();
        let mut cluster = copy_cluster(commit, &archive.path(""));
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

/// The commits that have an archive of `tests/directories/layouts.py`.
const WITH_LAYOUTS: &[&str] = &["312513c", "ea21a0a", "bdab2cfc", "65366cce", "d9bc6168"];

/// Waits until a node gives this reply. With spread leaders, the others redirect the client.
fn await_at_any(cluster: &Cluster, command: &str, expected: &str) {
    let began = Instant::now();
    let mut places = (0..NODES).filter(|place| cluster.servers[*place].is_some()).cycle();
    loop {
        let reply = cluster.ask_at(places.next().unwrap(), command).map(|it| it.flat());
        if reply.as_ref().is_ok_and(|it| it == expected) {
            return;
        }
        assert!(began.elapsed() < WAIT_MAX, "{command}: {reply:?}");
        std::thread::sleep(Duration::from_millis(5));
    }
}

fn await_values(cluster: &Cluster, value: &str) {
    (0..40).for_each(|n| await_at_any(cluster, &format!("GET key:{n}"), value));
}

fn write_values(cluster: &Cluster, value: &str) {
    (0..40).for_each(|n| await_at_any(cluster, &format!("SET key:{n} {value}"), "OK"));
}

/// Two nodes are enough for the raise. The third learns of it later, and then replaces one of them.
#[test]
fn earlier_spread_cluster_is_raised_by_a_majority() {
    for_each_release(WITH_LAYOUTS, |commit| {
        let archive = Archive::unpack(&format!("{commit}-layouts")).unwrap();
        let mut cluster = copy_cluster(commit, &archive.path("spread"));
        cluster.more.extend(["--cluster-enabled".into(), "yes".into()]);
        if commit != PREVIOUS {
            kill_during_raise(&mut cluster);
        }
        launch(&mut cluster, 0..2, Path::new("."));
        await_values(&cluster, "last");
        write_values(&cluster, "new");
        launch(&mut cluster, 2..NODES, Path::new("."));
        await_raise(&cluster);
        cluster.stop(0).unwrap();
        await_values(&cluster, "new");
        assert!(cluster.ask_at(1, "NODES SHARDS").unwrap().flat().contains("leaders=spread"));
    });
}

/// The split may be made or abandoned. Before cluster version 9, that happens before the raise.
#[test]
fn earlier_cluster_ends_its_pending_split() {
    for_each_release(WITH_LAYOUTS, |commit| {
        let archive = Archive::unpack(&format!("{commit}-layouts")).unwrap();
        let mut cluster = copy_cluster(commit, &archive.path("splitting"));
        // A node may restart itself for the split, and must then listen on the same port.
        let ports = [(); NODES].map(|()| Port::reserve().unwrap());
        for (place, port) in ports.iter().enumerate() {
            cluster.more.extend(["--port".into(), port.number.to_string()]);
            cluster.launch_node(place, Command::new(binary().unwrap())).unwrap();
            cluster.more.truncate(cluster.more.len() - 2);
        }
        cluster.await_ready().unwrap();
        await_values(&cluster, "last");
        await_raise(&cluster);
        write_values(&cluster, "new");
        await_values(&cluster, "new");
    });
}

#[test]
fn earlier_standby_cluster_follows_on() {
    for_each_release(&WITH_LAYOUTS[1..], |commit| {
        let archive = Archive::unpack(&format!("{commit}-layouts")).unwrap();
        let mut cluster = copy_cluster(commit, &archive.path("standby"));
        launch(&mut cluster, 0..NODES, &archive.path(""));
        await_at_any(&cluster, "GET later", "1");
        await_values(&cluster, "last");
        await_raise(&cluster);
        for place in 0..NODES {
            let info = cluster.ask_at(place, "INFO standby").unwrap().flat();
            // It has continued from its stored position, without a base backup.
            assert!(info.contains("standby_shard_loads:0"), "{info}");
        }
    });
}
