//! Tests import, export and MIGRATE through a follower.

use std::ffi::OsStr;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};

use harness::cluster::{Cluster, STEADY_MS};
use harness::server::ctl;
use harness::{Client, Server, Value};

pub(crate) const FLAGS: [&str; 4] = ["--cores", "2", "--enable-debug-command", "yes"];

#[track_caller]
pub(crate) fn transfer(words: &str, file: &Path, at: SocketAddr) -> String {
    let line = format!("{words} --at {at} {}", file.display());
    let (is_done, said) = ctl(&line.split(' ').map(OsStr::new).collect::<Vec<_>>()).unwrap();
    assert!(is_done, "{said}");
    said
}

/// Returns the last reply.
#[track_caller]
pub(crate) fn run(client: &mut Client, script: &str) -> String {
    let replies: Vec<_> = script.split("; ").map(|line| client.run(line).unwrap()).collect();
    assert!(!replies.iter().any(|reply| matches!(reply, Value::Error(_))), "{replies:?}");
    replies.last().unwrap().flat()
}

#[test]
fn all_types_go_into_a_cluster_and_come_back() {
    let directory = tempfile::tempdir().unwrap();
    let server = Server::start(&directory.path().join("data"), &FLAGS).unwrap();
    let (client, file) = (&mut server.client().unwrap(), &directory.path().join("dump.rdb"));
    let many: String = (0..4000).map(|number| format!(" {number} m{number}")).collect();
    run(client, &format!("RPUSH l{many}; SADD s{many}; ZADD z{many}; HSET h{many}; MSET{many}"));
    run(client, &format!("HSET wide f {}; SETBIT bits 9000000 1", "x".repeat(1_200_000)));
    run(client, "HEXPIRE h 9000 FIELDS 2 1 7; SELECT 5; SET t v EX 9000; PFADD p a");
    run(client, "XADD x IDMP p 1 * f v; XGROUP CREATE x g 0; XREADGROUP GROUP g c STREAMS x >");
    run(client, "XADD y 1 f v; XGROUP CREATE y g 0; XNACK y g FATAL IDS 1 1 FORCE");
    let expected = run(client, "DEBUG DIGEST");
    let cluster = Cluster::start_steady(3).unwrap();
    let follower = cluster.addresses()[(cluster.leader().unwrap() + 1) % 3];
    transfer("export --format redis-8.8", file, server.address());
    cluster.ask("FLUSHALL").unwrap();
    transfer("import", file, follower);
    assert!(transfer("export --format redis-8.8", file, follower).contains("exported 4010 keys"));
    run(client, "FLUSHALL");
    transfer("import", file, server.address());
    let migrate = format!("MIGRATE 127.0.0.1 {} l 0 60000 REPLACE", server.address().port());
    assert_eq!(run(&mut Client::connect(follower).unwrap(), &(migrate + "; EXISTS l")), "0");
    assert_eq!(run(client, "DEBUG DIGEST"), expected);

    for (format, keeps) in
        [("redis-7.4", true), ("valkey-9", true), ("redis-7.2", false), ("redis-7.0", false)]
    {
        run(client, "SELECT 0; HEXPIRE h 9000 FIELDS 1 7");
        let said = transfer(&format!("export --format {format}"), file, server.address());
        assert!(said.contains("1 hashes or sets lack") != keeps, "{said}");
        transfer("import --replace", file, server.address());
        assert_eq!(run(client, "SELECT 0; HTTL h FIELDS 1 7") != "-1", keeps);
    }
}

#[test]
fn an_export_among_writes_and_checkpoints_is_one_instant() {
    let directory = tempfile::tempdir().unwrap();
    let server = Server::start(&directory.path().join("data"), &FLAGS).unwrap();
    let (client, file) = (&mut server.client().unwrap(), &directory.path().join("dump.rdb"));
    let write = |round: u32| (0..64).map(|key| format!(" {key} {round}")).collect::<String>();
    let filler: String = (0..2000).map(|key| format!(" filler{key} {key:0500}")).collect();
    run(client, &format!("MSET{filler}{}", write(0)));
    let is_over = AtomicBool::new(false);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            for round in (1..20_000).take_while(|_| !is_over.load(Ordering::Relaxed)) {
                run(client, &format!("MSET{}; BGSAVE", write(round)));
            }
        });
        transfer("export --rate 4", file, server.address());
        is_over.store(true, Ordering::Relaxed);
    });
    run(client, "FLUSHALL; SAVE");
    transfer("import", file, server.address());
    let round = run(client, "GET 0");
    (1..64).for_each(|key| assert_eq!(run(client, &format!("GET {key}")), round));
    assert_eq!(run(client, "DBSIZE"), "2064");
}

#[test]
fn a_follower_redirects_an_import_and_ends_an_export_with_its_client() {
    let flags = ["--election-timeout-ms", STEADY_MS, "--cluster-enabled", "yes"];
    let cluster = Cluster::start_with(3, &flags).unwrap();
    let directory = tempfile::tempdir().unwrap();
    let (place, file) = (cluster.leader().unwrap(), &directory.path().join("dump.rdb"));
    let [leader, follower] = [place, (place + 1) % 3].map(|at| cluster.addresses()[at]);
    let client = &mut Client::connect(leader).unwrap();
    run(client, "FLUSHALL; SELECT 2; SET a 1");
    let mut lost = Client::connect(follower).unwrap();
    let Value::Array(begun) = lost.run("EXPORTBEGIN").unwrap() else { panic!("it is refused") };
    run(&mut lost, &format!("EXPORTREAD 0 {} 0", begun[0].flat()));
    assert!(run(client, "CLIENT LIST").contains("cmd=exportread"));
    drop(lost);
    cluster.ask_until(place, "CLIENT LIST", |list| !list.contains("cmd=exportread")).unwrap();
    let next = client.run(&format!("EXPORTREAD 0 {} 1", begun[0].flat())).unwrap();
    assert!(matches!(next, Value::Error(_)), "the export has outlived its client");
    transfer("export", file, follower);
    run(client, "FLUSHALL");
    assert!(transfer("import --replace", file, follower).contains("imported 1 keys of 1"));
    assert_eq!(run(client, "GET a"), "1");
}
