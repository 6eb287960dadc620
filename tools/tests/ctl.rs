//! Tests `quoring-ctl` on directories that the real server wrote.
#![allow(clippy::unwrap_used)] // A test stops at the first thing that is not as it should be.

use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::Command;

use base::directory::identity::Identity;
use engine::rng::Rng;
use harness::ports::Port;
use harness::{Cluster, Server, Value};
use replication::link::hello::DirectoryId;
use replication::link::proof::Key;

/// Runs `quoring-ctl`. Returns its exit code and output.
fn ctl(arguments: &[&str]) -> (i32, String) {
    let output = Command::new(env!("CARGO_BIN_EXE_quoring-ctl")).args(arguments).output().unwrap();
    let text = [output.stdout, output.stderr].concat();
    (output.status.code().unwrap(), String::from_utf8(text).unwrap())
}

fn verify(directory: &Path) -> (i32, String) {
    ctl(&["verify", directory.to_str().unwrap()])
}

/// A directory with 50 keys and a value of every type, written by a server that was then killed
/// or stopped.
fn written(cores: &str, stop: bool) -> tempfile::TempDir {
    let directory = tempfile::tempdir().unwrap();
    let server = Server::start(directory.path(), &["--cores", cores]).unwrap();
    let mut client = server.client().unwrap();
    for n in 0..50 {
        assert_eq!(client.run(&format!("SET key:{n} value:{n}")).unwrap(), Value::ok());
    }
    for command in [
        "RPUSH list a b",
        "SADD set a",
        "HSET hash field value",
        "ZADD zset 1.5 member",
        "SINTERSTORE copy set set",
        "EXPIRE list 1000",
        "DEL key:0",
        &format!("SET large {}", "x".repeat(600_000)),
    ] {
        assert!(!matches!(client.run(command).unwrap(), Value::Error(_)), "{command}");
    }
    if stop {
        server.stop().unwrap()
    } else {
        server.kill().unwrap();
        harness::files::replay_journal(directory.path()).unwrap();
    }
    directory
}

fn segment(directory: &Path, core: u16) -> PathBuf {
    directory.join(format!("core-{core}")).join("0000000000000001.log")
}

/// Every file below a directory with its bytes.
fn files(directory: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut found = BTreeMap::new();
    for entry in std::fs::read_dir(directory).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            found.extend(files(&path));
        } else {
            let bytes = std::fs::read(&path).unwrap();
            found.insert(path, bytes);
        }
    }
    found
}

#[test]
fn a_sound_directory_is_verified_and_left_as_it_is() {
    for (cores, stop) in [("1", true), ("2", true), ("2", false)] {
        let directory = written(cores, stop);
        std::fs::write(directory.path().join("core-0/0000000000000009.log.new"), b"half").unwrap();
        let before = files(directory.path());
        let (code, said) = verify(directory.path());
        assert_eq!(code, 0, "{said}");
        let ending = if stop { "sealed: ends at" } else { "clean: ends at" };
        assert_eq!(said.matches(ending).count().to_string(), cores, "{said}");
        assert!(said.contains(&format!(", {cores} shards")) && said.ends_with("\nsound\n"));
        assert_eq!(files(directory.path()), before, "nothing was changed");
    }
}

#[test]
fn a_log_is_printed_with_its_effects() {
    let directory = written("1", true);
    let path = directory.path().join("core-0");
    let (code, said) = ctl(&["log", path.to_str().unwrap()]);
    assert_eq!(code, 0, "{said}");
    for expected in [
        "lsn 1 incarnation 1 durable 0 entry shard 0 term 1 index 1 decided 0: ",
        "db0 SET \"key:7\" \"value:7\"\n",
        "db0 RPUSH \"list\" \"a\"\n",
        "db0 SADD \"set\" \"a\"\n",
        "db0 HSET \"hash\" \"field\" \"value\"\n",
        "db0 ZADD \"zset\" 1.5 \"member\"\n",
        "db0 PUT \"copy\" set of 1\n",
        "db0 PEXPIREAT \"list\" ",
        "db0 DEL \"key:0\"\n",
        ", first part\n",
        ", last part\n",
        "… (600000 bytes)\n",
        "offset",
        ": sealed\n",
    ] {
        assert!(said.contains(expected), "no {expected} in {said}");
    }
    let whole = ctl(&["log", "--full", segment(directory.path(), 0).to_str().unwrap()]).1;
    assert!(whole.contains(&"x".repeat(600_000)));
}

/// Segments freed by checkpoints are not reported missing; a corrupt checkpoint is reported.
#[test]
fn a_log_cut_short_is_sound_and_a_damaged_checkpoint_is_found() {
    let directory = tempfile::tempdir().unwrap();
    let server = Server::start(directory.path(), &["--cores", "1"]).unwrap();
    let mut client = server.client().unwrap();
    let mut rng = Rng::new(1);
    for n in 0..60 {
        let value: String = (0..100_000).map(|_| char::from(b'a' + rng.below(26) as u8)).collect();
        assert_eq!(client.run(&format!("SET key:{n} {value}")).unwrap(), Value::ok());
        if n % 20 == 19 {
            assert_eq!(client.run("SAVE").unwrap(), Value::ok());
        }
    }
    assert_eq!(client.run("SET key:60 last").unwrap(), Value::ok());
    server.stop().unwrap();
    assert!(!segment(directory.path(), 0).exists(), "the first segment was let go");
    let (code, said) = verify(directory.path());
    assert_eq!(code, 0, "{said}");
    assert!(
        said.contains("shard 0: checkpoint at entry ") && said.ends_with("\nsound\n"),
        "{said}"
    );
    let newest = std::fs::read_dir(directory.path().join("checkpoints")).unwrap();
    let summary = directory.path().join("checkpoints/core-0.summary");
    let newest = newest.map(|entry| entry.unwrap().path());
    let newest = newest.filter(|path| !path.to_string_lossy().contains("summary")).max().unwrap();
    // The summary is a cache, and its damage is none of the directory's.
    std::fs::write(summary, "rubbish").unwrap();
    let repair = || ctl(&["repair", directory.path().to_str().unwrap()]);
    for (code, said) in [verify(directory.path()), repair()] {
        assert!(code == 0 && !said.contains("summary"), "{said}");
    }
    let mut bytes = std::fs::read(&newest).unwrap();
    bytes[5_000] ^= 1;
    std::fs::write(&newest, bytes).unwrap();
    let (code, said) = verify(directory.path());
    let name = newest.file_name().unwrap().to_str().unwrap();
    assert_eq!(code, 1, "{said}");
    assert!(said.contains(&format!("DAMAGED: checkpoints/{name}: corrupt at byte ")), "{said}");
    let (code, said) = repair();
    assert!(code == 1 && said.contains(&format!("DAMAGED: checkpoints/{name}")), "{said}");
}

/// MSET of keys on two cores: each log has its part, and names the other's.
#[test]
fn a_transaction_is_printed_with_its_entries() {
    let directory = tempfile::tempdir().unwrap();
    let server = Server::start(directory.path(), &["--cores", "2"]).unwrap();
    let mut client = server.client().unwrap();
    // Slots 3300 and 15495.
    assert_eq!(client.run("MSET b 1 a 2").unwrap(), Value::ok());
    server.stop().unwrap();
    for (core, effect) in [(0, "db0 SET \"b\" \"1\""), (1, "db0 SET \"a\" \"2\"")] {
        let path = segment(directory.path(), core);
        let (code, said) = ctl(&["log", path.to_str().unwrap()]);
        assert_eq!(code, 0, "{said}");
        assert!(said.contains(" of entries 0:1 1:1 (shard:index)\n"), "{said}");
        assert!(said.contains(effect), "{said}");
    }
}

#[test]
fn damage_is_found_with_file_and_offset() {
    let directory = written("2", true);
    let path = segment(directory.path(), 1);
    let sound = std::fs::read(&path).unwrap();
    // Records that went through the journal share their blocks.
    let (_, listing) = ctl(&["log", path.to_str().unwrap()]);
    let (offset, _) = listing.lines().find_map(|line| line.split_once(" lsn 3 ")).unwrap();
    let offset: usize = offset.trim().parse().unwrap();
    let mut damaged = sound.clone();
    damaged[offset + 80] ^= 1;
    std::fs::write(&path, &damaged).unwrap();
    let (code, said) = verify(directory.path());
    assert_eq!(code, 1, "{said}");
    assert!(
        said.contains(&format!("core-1/0000000000000001.log is corrupt at offset {offset}")),
        "{said}"
    );
    assert!(said.contains("core-0: ") && said.contains("sealed"), "the other core's: {said}");
    let (code, said) = ctl(&["log", path.to_str().unwrap()]);
    assert_eq!(code, 1, "{said}");
    assert!(said.contains(&format!("offset {offset}: CORRUPT: record 3 is damaged")), "{said}");
    assert!(said.contains("(not in the chain)"), "{said}");

    let mut header = sound.clone();
    header[20] ^= 1;
    std::fs::write(&path, &header).unwrap();
    let (code, said) = verify(directory.path());
    assert!(code == 1 && said.contains("its header is corrupt"), "{said}");
    let (code, said) = ctl(&["log", path.to_str().unwrap()]);
    assert!(code == 1 && said.contains("its header is corrupt"), "{said}");

    std::fs::write(&path, &sound).unwrap();
    std::fs::remove_dir_all(directory.path().join("core-0")).unwrap();
    let (code, said) = verify(directory.path());
    assert!(code == 1 && said.contains("core-0 is missing, but core-1 is there"), "{said}");
}

/// Startup would refuse it too: no other record can begin the log.
#[test]
fn a_damaged_first_record_is_damage() {
    let directory = written("1", true);
    let path = segment(directory.path(), 0);
    let mut bytes = std::fs::read(&path).unwrap();
    bytes[4096 + 80] ^= 1;
    std::fs::write(&path, &bytes).unwrap();
    let (code, said) = verify(directory.path());
    assert!(code == 1 && said.contains("is corrupt at offset 4096"), "{said}");
    let (code, said) = ctl(&["log", path.to_str().unwrap()]);
    assert_eq!(code, 1, "{said}");
    assert!(said.contains("offset 4096: CORRUPT: record 1 is damaged"), "{said}");
}

/// A later segment may begin with any record, but its first one is at its beginning.
#[test]
fn a_damaged_first_record_of_a_later_segment_is_damage() {
    let directory = tempfile::tempdir().unwrap();
    let server = Server::start(directory.path(), &["--cores", "1"]).unwrap();
    let mut client = server.client().unwrap();
    let value = "x".repeat(50_000);
    let path = directory.path().join("core-0/0000000000000002.log");
    // Segment 2 is preallocated, and gets records only once segment 1 is full.
    let begun =
        || std::fs::read(&path).is_ok_and(|bytes| bytes[4096..8192].iter().any(|b| *b != 0));
    while !begun() {
        assert_eq!(client.run(&format!("SET key {value}")).unwrap(), Value::ok());
    }
    for n in 0..5 {
        assert_eq!(client.run(&format!("SET key:{n} value")).unwrap(), Value::ok());
    }
    server.stop().unwrap();
    let shown = path.to_str().unwrap();
    let (code, said) = ctl(&["log", shown]);
    assert!(code == 0 && said.ends_with(": sealed\n"), "{said}");
    let mut bytes = std::fs::read(&path).unwrap();
    bytes[4096 + 80] ^= 1;
    std::fs::write(&path, &bytes).unwrap();
    let (code, said) = ctl(&["log", shown]);
    assert_eq!(code, 1, "{said}");
    assert!(said.contains("segment 2 offset 4096: CORRUPT: record "), "{said}");
}

#[test]
fn a_torn_end_is_told_and_is_no_damage() {
    let directory = written("1", false);
    let path = segment(directory.path(), 0);
    let mut torn = std::fs::read(&path).unwrap();
    // The last write lost its first block.
    let log = ctl(&["log", path.to_str().unwrap()]).1;
    let last = log.lines().rfind(|line| line.contains("first part")).unwrap();
    let offset: usize = last.split_whitespace().next().unwrap().parse().unwrap();
    let start = offset / 4096 * 4096;
    torn[start..start + 4096].fill(0);
    std::fs::write(&path, &torn).unwrap();
    let (code, said) = verify(directory.path());
    assert_eq!(code, 0, "{said}");
    assert!(
        said.contains(&format!("torn: ends at 0000000000000001.log offset {start}; ")),
        "{said}"
    );
    let (code, said) = ctl(&["log", path.to_str().unwrap()]);
    assert!(code == 0 && said.contains("were never acknowledged"), "{said}");
}

#[test]
fn what_cannot_be_looked_at_is_said() {
    let directory = tempfile::tempdir().unwrap();
    let (code, said) = verify(directory.path());
    assert!(code == 2 && said.contains("node.toml"), "{said}");
    let missing = directory.path().join("none.log");
    let (code, said) = ctl(&["log", missing.to_str().unwrap()]);
    assert!(code == 2 && said.contains("cannot read"), "{said}");
    let (code, said) = ctl(&["log", directory.path().to_str().unwrap()]);
    assert!(code == 2 && said.contains("no segments"), "{said}");
}

#[test]
fn status_tells_of_a_running_server_and_why_it_cannot() {
    let directory = tempfile::tempdir().unwrap();
    // No other server may get its port after the stop.
    let reserved = Port::reserve().unwrap();
    let (port, at) = (reserved.number.to_string(), format!("127.0.0.1:{}", reserved.number));
    let arguments =
        ["--cores", "2", "--requirepass", "secret", "--maxmemory", "1gb", "--port", &port];
    let server = Server::start(directory.path(), &arguments).unwrap();
    let mut client = server.client().unwrap();
    for command in ["AUTH secret", "SET a 1", "SELECT 3", "SET b 1", "SET c 1", "SAVE"] {
        assert_eq!(client.run(command).unwrap(), Value::ok(), "{command}");
    }
    let (code, text) = ctl(&["status", "--at", &at, "--password", "secret"]);
    assert_eq!(code, 0, "{text}");
    let version = format!("version {}", env!("CARGO_PKG_VERSION"));
    let words = text.lines().map(|line| line.split_whitespace().collect::<Vec<_>>().join(" "));
    let lines: Vec<String> = words.collect();
    for begin in [
        &version,
        "uptime",
        "cores 2",
        "durability sync",
        "clients 2 of at most",
        "memory",
        "keys 3",
        "log on disk",
        "checkpoint none under way",
        "last checkpoint",
        "turns longest",
    ] {
        assert!(lines.iter().any(|line| line.starts_with(begin)), "{begin} is not in {text}");
    }
    assert!(text.contains("% of 1.0 GiB") && !text.contains("none since the start"), "{text}");

    let (code, text) = ctl(&["status", "--at", &at]);
    assert!(code == 2 && text.contains("requires a password"), "{text}");
    let (code, text) = ctl(&["status", "--at", &at, "--password", "wrong"]);
    assert!(code == 2 && text.contains("WRONGPASS"), "{text}");
    server.stop().unwrap();
    let (code, text) = ctl(&["status", "--at", &at, "--password", "secret"]);
    assert!(code == 2 && text.contains("cannot connect to 127.0.0.1:"), "{text}");
}

#[test]
fn the_clusters_version_is_shown_and_raised_no_further_than_programs_apply() {
    let alone = tempfile::tempdir().unwrap();
    let server = Server::start(alone.path(), &[]).unwrap();
    let at = server.address().to_string();
    let (code, said) = ctl(&["raise-version", "--at", &at]);
    assert!(code == 2 && said.contains("this node is not part of a cluster"), "{said}");
    let cluster = Cluster::start_steady(3).unwrap();
    let leader = cluster.leader().unwrap();
    (0..3).for_each(|place| cluster.await_links(place).unwrap());
    let address = cluster.servers[leader].as_ref().unwrap().address();
    let at = address.to_string();
    let (code, said) = ctl(&["nodes", "--at", &at]);
    assert!(code == 0 && said.contains("cluster version=12"), "{said}");
    let (code, said) = ctl(&["status", "--at", &at]);
    assert!(
        code == 0 && said.contains("cluster version   12; this program applies 1-12"),
        "{said}"
    );
    for version in [&[][..], &["12"]] {
        let (code, said) = ctl(&[&["raise-version", "--at", &at][..], version].concat());
        assert_eq!((code, said.as_str()), (0, "OK\n"));
    }
    let (code, said) = ctl(&["raise-version", "13", "--at", &at]);
    assert!(code == 2 && said.contains("supports versions 1 to 12, not 13"), "{said}");
}

#[test]
fn orders_about_shards_are_refused_without_a_cluster_or_with_wrong_words() {
    let alone = tempfile::tempdir().unwrap();
    let server = Server::start(alone.path(), &[]).unwrap();
    let at = server.address().to_string();
    for (words, why) in [
        ("shards", "not part of a cluster"),
        ("leaders spread", "not part of a cluster"),
        ("leaders together", "not part of a cluster"),
        ("move-shard 0 --to 1", "not part of a cluster"),
        ("balance --dry-run", "not part of a cluster"),
        ("leaders spread --replicas 0", "invalid value"),
        ("move-shard 0 --from 1", "--to <NODE>"),
        ("balance", "required"),
        ("balance on --dry-run", "cannot be used with"),
    ] {
        let (code, said) = ctl(&words.split(' ').chain(["--at", &at]).collect::<Vec<_>>());
        assert!(code == 2 && said.contains(why), "{words}: {said}");
    }
}

#[test]
fn a_majority_is_given_up_only_on_purpose_and_by_a_node_of_a_cluster() {
    let directory = written("1", true);
    let path = directory.path().to_str().unwrap();
    let (code, said) = ctl(&["force-quorum", path]);
    assert!(code == 2 && said.contains("forcing a quorum loses"), "{said}");
    let (code, said) = ctl(&["force-quorum", path, "--yes-i-accept-losing-acknowledged-writes"]);
    assert!(code == 2 && said.contains(path), "{said}");
    let (code, said) = ctl(&["add-node"]);
    assert!(code == 0 && said.contains("--join"), "{said}");
}

/// The token is read from a file, or from standard input, which is empty here.
#[test]
fn a_token_is_read_from_a_file() {
    let (folder, files) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let node = 2;
    let shards = 1;
    let voters = vec![1, 2, 3];
    let directory = DirectoryId([2; 16]);
    let old = Identity { cluster: 7, node, shards, voters, directory, ..Identity::default() };
    old.create(folder.path()).unwrap();
    let shown = folder.path().to_str().unwrap();
    let sure = "--yes-all-nodes-run-this-program";
    let (code, text) = ctl(&["token", shown]);
    assert!(code == 2 && text.contains("8 characters or more"), "{text}");
    let file = files.path().join("token");
    let file = file.to_str().unwrap();
    std::fs::write(file, "one line\nand another").unwrap();
    let (code, text) = ctl(&["token", shown, sure, "--file", file]);
    assert!(code == 2 && text.contains("a token is one line"), "{text}");
    assert_eq!(Identity::load(folder.path()).unwrap().keys, None);
    std::fs::write(file, "a secret of theirs\n").unwrap();
    let (code, text) = ctl(&["token", shown, sure, "--file", file]);
    assert!(code == 0 && text.contains("node 2 has the new token"), "{text}");
    assert!(!text.contains("a secret"), "{text}");
    let keys = Identity::load(folder.path()).unwrap().keys.unwrap();
    assert_eq!(keys.newest, Key::of_token(b"a secret of theirs"));
}

#[test]
fn drain_and_removal_fail_unless_they_finish_in_time() {
    const NODES: &str = "node=1 duty=drained leads=yes \nnode=2 name=b duty=drained leads=no ";
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    // A server whose members never change.
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            while stream.read(&mut [0; 1024]).is_ok_and(|count| count > 0) {
                write!(stream, "${}\r\n{NODES}\r\n", NODES.len()).unwrap();
            }
        }
    });
    for (command, node, expected) in [("drain", "1", 1), ("remove-node", "2", 1), ("drain", "b", 0)]
    {
        let (code, output) = ctl(&[command, node, "--at", &address, "--wait", "0"]);
        assert_eq!(
            (code, output.contains("still in progress")),
            (expected, expected == 1),
            "{output}"
        );
    }
}

/// Version 0.4 may close the range that stands for a gap in progress, instead of replacing it.
#[test]
fn archive_list_shows_a_gap_once_and_fails_while_it_lasts() {
    use archive::catalogue::{Catalogue, End, Point, Range};
    let point = |number| Point { number, time_ms: 1000 * number as i64, ..Point::default() };
    let range = |first, last, end| Range { first: point(first), last: point(last), end };
    for (later, range_count) in [
        (vec![range(5, 5, End::Open)], 1),
        (vec![range(6, 6, End::Open)], 2),
        (vec![range(5, 5, End::Gap), range(6, 7, End::Open)], 2),
    ] {
        let (ranges, mut out) = ([vec![range(1, 5, End::Gap)], later].concat(), Vec::new());
        let catalogue = Catalogue { ranges, ..Catalogue::default() };
        assert_eq!(tools::ctl::archive::list(&catalogue, &mut out).unwrap(), range_count == 2);
        let text = String::from_utf8(out).unwrap();
        assert_eq!([" .. ", "gap"].map(|it| text.matches(it).count()), [range_count, 1], "{text}");
    }
}
