//! Tests checkpoints: recovery from them, log truncation, and their effect on clients.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use engine::rng::Rng;
use harness::cases::{check, error, with_cores};
use harness::client::encode;
use harness::{Client, Server, Value};

const TWO_CORES: [&str; 4] = ["--cores", "2", "--checkpoint-log-bytes", "65536"];
const ONE_CORE: [&str; 4] = ["--cores", "1", "--checkpoint-log-bytes", "65536"];

/// A value that does not compress, the same for the same number.
fn value(number: u64, bytes: usize) -> String {
    let mut rng = Rng::new(number);
    (0..bytes).map(|_| char::from(b' ' + 1 + rng.below(90) as u8)).collect()
}

/// Writes these keys in pipelines, about 2 MB per thousand.
fn write(client: &mut Client, numbers: std::ops::Range<u64>) {
    for first in numbers.clone().step_by(100) {
        let numbers = first..(first + 100).min(numbers.end);
        let set = |n: u64| encode(&["SET", &format!("key:{n}"), &value(n, 2_000)]);
        client.send_raw(&numbers.clone().flat_map(set).collect::<Vec<u8>>()).unwrap();
        numbers.for_each(|_| assert_eq!(client.read().unwrap(), Value::ok()));
    }
}

fn read(client: &mut Client, numbers: std::ops::Range<u64>) {
    for n in numbers {
        let expected = Value::Bulk(value(n, 2_000).into_bytes());
        assert_eq!(client.run(&format!("GET key:{n}")).unwrap(), expected, "key:{n}");
    }
}

/// The checkpoints or segments in a folder, without the logs' summaries.
fn files(directory: &Path, name: &str) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(directory.join(name)).unwrap();
    let mut files: Vec<PathBuf> = entries.map(|entry| entry.unwrap().path()).collect();
    files.retain(|path| path.extension().is_none_or(|it| it != "summary"));
    files.sort();
    files
}

/// Checkpoints truncate the log, segments are reused, and a restart recovers all data.
#[test]
fn the_log_stays_short_and_a_start_with_other_cores_has_everything() {
    let directory = tempfile::tempdir().unwrap();
    let server = Server::start(directory.path(), &TWO_CORES).unwrap();
    let mut client = server.client().unwrap();
    for round in 0..6 {
        write(&mut client, round * 2_000..(round + 1) * 2_000);
        check(&mut client, "SAVE", Value::ok());
    }
    // The second checkpoint after the writes frees the log, as the next write shows.
    check(&mut client, "SAVE", Value::ok());
    write(&mut client, 12_000..12_010);
    let began = Instant::now();
    for core in ["core-0", "core-1"] {
        // The files are removed in the background.
        loop {
            let mut segments = files(directory.path(), core);
            segments.retain(|path| !path.ends_with("0000000000000000.log"));
            let is_short = segments.len() <= 6;
            if is_short && !segments[0].ends_with("0000000000000001.log") {
                break;
            }
            let what = "wrote 12 MB in segments of 1 MB";
            assert!(began.elapsed() < Duration::from_secs(30), "{core} {what}: {segments:?}");
        }
    }
    server.kill().unwrap();
    let server = Server::start(directory.path(), &ONE_CORE).unwrap();
    let mut client = server.client().unwrap();
    check(&mut client, "DBSIZE", Value::Integer(12_010));
    read(&mut client, 0..12_010);
    check(&mut client, "SAVE", Value::ok());
    server.stop().unwrap();
    let server = Server::start(directory.path(), &TWO_CORES).unwrap();
    let mut client = server.client().unwrap();
    check(&mut client, "DBSIZE", Value::Integer(12_010));
    server.stop().unwrap();
}

/// Each core must checkpoint what a crash left in the log for its own shards.
#[test]
fn an_orderly_stop_ends_after_a_start_with_much_to_cover() {
    let directory = tempfile::tempdir().unwrap();
    let late = ["--cores", "2", "--checkpoint-log-bytes", "1000000000"];
    let server = Server::start(directory.path(), &late).unwrap();
    write(&mut server.client().unwrap(), 0..8_000);
    server.kill().unwrap();
    Server::start(directory.path(), &late).unwrap().stop().unwrap();
    assert_eq!(files(directory.path(), "checkpoints").len(), 2, "one of each shard");
    let server = Server::start(directory.path(), &late).unwrap();
    let mut client = server.client().unwrap();
    check(&mut client, "DBSIZE", Value::Integer(8_000));
    read(&mut client, 0..100);
    server.stop().unwrap();
}

/// Accessing an expired key deletes it, even if no reply is sent.
#[test]
fn expiry_without_a_reply_and_a_checkpoint_in_one_turn() {
    with_cores(&["--enable-debug-command", "yes"], |server| {
        let mut client = server.client().unwrap();
        check(&mut client, "DEBUG SET-ACTIVE-EXPIRE 0", Value::ok());
        for round in 0..20 {
            check(&mut client, &format!("PSETEX key:{round} 1 x"), Value::ok());
            check(&mut client, "DEBUG SLEEP 0.003", Value::ok());
            let watch = encode(&["WATCH", &format!("key:{round}")]);
            client.send_raw(&[watch, encode(&["SAVE"]), encode(&["UNWATCH"])].concat()).unwrap();
            (0..3).for_each(|_| assert_eq!(client.read().unwrap(), Value::ok()));
        }
        check(&mut client, "DBSIZE", Value::Integer(0));
    });
}

#[test]
fn a_damaged_checkpoint_is_replaced_by_the_one_before_and_the_log() {
    let directory = tempfile::tempdir().unwrap();
    let server = Server::start(directory.path(), &ONE_CORE).unwrap();
    let mut client = server.client().unwrap();
    for round in 0..4 {
        write(&mut client, round * 1_000..(round + 1) * 1_000);
        check(&mut client, "SAVE", Value::ok());
    }
    server.kill().unwrap();
    let passed_over = "trying the log, and an older checkpoint if there is one";
    let server = Server::start(directory.path(), &ONE_CORE).unwrap();
    assert!(!server.said_at_start().contains(passed_over), "{}", server.said_at_start());
    server.kill().unwrap();
    let newest = files(directory.path(), "checkpoints").pop().unwrap();
    let mut bytes = std::fs::read(&newest).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 0x10;
    std::fs::write(&newest, bytes).unwrap();
    let server = Server::start(directory.path(), &ONE_CORE).unwrap();
    // The log names the file.
    let said = server.said_at_start().lines().find(|line| line.contains(passed_over));
    let said = said.unwrap_or_else(|| panic!("{}", server.said_at_start()));
    assert!(said.contains(newest.to_str().unwrap()) && said.contains("ERROR"), "{said}");
    let mut client = server.client().unwrap();
    check(&mut client, "DBSIZE", Value::Integer(4_000));
    read(&mut client, 0..4_000);
    server.kill().unwrap();
    // Without checkpoints the log is incomplete: the server refuses to start empty.
    std::fs::remove_dir_all(directory.path().join("checkpoints")).unwrap();
    let said = Server::refuses(directory.path(), &ONE_CORE).unwrap();
    assert!(said.contains("no valid checkpoint") || said.contains("no log has entry"), "{said}");
}

/// SAVE covers all earlier writes, even if an older checkpoint is in progress.
#[test]
fn save_has_what_was_written_before_it() {
    let directory = tempfile::tempdir().unwrap();
    let slow = ["--cores", "1", "--shards", "1", "--checkpoint-bytes-per-second", "4mb"];
    let server = Server::start(directory.path(), &slow).unwrap();
    let mut client = server.client().unwrap();
    let field = |client: &mut Client, name: &str| {
        let Value::Bulk(text) = client.run("INFO persistence").unwrap() else { panic!("no text") };
        let text = String::from_utf8(text).unwrap();
        let line = text.lines().find_map(|line| line.strip_prefix(&format!("{name}:")));
        line.unwrap().to_owned()
    };
    write(&mut client, 0..2_000);
    assert_eq!(field(&mut client, "rdb_changes_since_last_save"), "2000");
    // In one write: the checkpoint takes only a second.
    client.send_raw(&[encode(&["BGSAVE"]), encode(&["INFO", "persistence"])].concat()).unwrap();
    client.read().unwrap();
    assert!(client.read().unwrap().flat().contains("rdb_bgsave_in_progress:1\r"));
    check(&mut client, "SET later 1", Value::ok());
    check(&mut client, "SAVE", Value::ok());
    assert_eq!(field(&mut client, "rdb_changes_since_last_save"), "0");
    check(&mut client, "SET later 2", Value::ok());
    assert_eq!(field(&mut client, "rdb_changes_since_last_save"), "1");
}

/// If no file can be created, SAVE fails and everything else keeps working.
#[test]
fn a_checkpoint_that_cannot_be_written_harms_nothing() {
    let directory = tempfile::tempdir().unwrap();
    let server = Server::start(directory.path(), &TWO_CORES[..2]).unwrap();
    let mut client = server.client().unwrap();
    write(&mut client, 0..4_000);
    // The server would make a missing folder again, so a file takes its place.
    let folder = directory.path().join("checkpoints");
    std::fs::remove_dir(&folder).and_then(|()| std::fs::write(&folder, "")).unwrap();
    check(&mut client, "SAVE", error("ERR a checkpoint failed; see the log"));
    check(&mut client, "SET key:0 still", Value::ok());
    // Shutdown does not wait for the checkpoint either.
    server.stop().unwrap();
    std::fs::remove_file(&folder).unwrap();
    let server = Server::start(directory.path(), &TWO_CORES).unwrap();
    let mut client = server.client().unwrap();
    check(&mut client, "GET key:0", Value::Bulk(b"still".to_vec()));
    check(&mut client, "DBSIZE", Value::Integer(4_000));
    server.stop().unwrap();
}

#[test]
fn what_is_asked_of_checkpoints_is_answered_in_a_transaction_too() {
    with_cores(&[], |server| {
        let mut client = server.client().unwrap();
        check(&mut client, "BGSAVE now", error("ERR syntax error"));
        check(&mut client, "MULTI", Value::ok());
        let denied = error("ERR Command not allowed inside a transaction");
        check(&mut client, "SAVE", denied);
        check(&mut client, "DISCARD", Value::ok());
        for command in ["MULTI", "SET a 1", "BGSAVE", "LASTSAVE", "EXEC"] {
            client.send_raw(&encode(&command.split(' ').collect::<Vec<_>>())).unwrap();
        }
        assert_eq!(client.read().unwrap(), Value::ok());
        (0..3).for_each(|_| {
            assert_eq!(client.read().unwrap(), Value::Simple("QUEUED".into()));
        });
        let Value::Array(replies) = client.read().unwrap() else { panic!("not an array") };
        assert_eq!(replies[0], Value::ok());
        assert_eq!(replies[1], Value::Simple("Background saving started".into()));
        assert!(matches!(replies[2], Value::Integer(1_000_000_000..)), "{replies:?}");
        check(&mut client, "GET a", Value::Bulk(b"1".to_vec()));
    });
}

/// Bytes of all segments of the log.
fn log_bytes(client: &mut Client) -> u64 {
    let Value::Bulk(info) = client.run("INFO persistence").unwrap() else { panic!("a text") };
    let info = String::from_utf8(info).unwrap();
    let line = info.lines().find_map(|line| line.strip_prefix("log_segment_bytes_on_disk:"));
    line.unwrap().parse().unwrap()
}

/// Most shards are idle, and single writes leave blocks nearly empty. The log still stays short,
/// and a restart recovers everything, even with a corrupt checkpoint.
#[test]
fn shards_at_rest_and_small_writes_do_not_keep_the_log() {
    check_small_writes("1", 1);
}

#[test]
fn shards_at_rest_and_small_writes_do_not_keep_the_logs_of_two_cores() {
    check_small_writes("2", 2);
}

fn check_small_writes(cores: &str, count: u64) {
    const SEGMENT: u64 = 1 << 20;
    const BLOCK: u64 = 4096;
    let directory = tempfile::tempdir().unwrap();
    let arguments = ["--cores", cores, "--shards", "6", "--checkpoint-log-bytes", "65536"];
    let server = Server::start(directory.path(), &arguments).unwrap();
    let mut client = server.client().unwrap();
    for number in 0..100 {
        check(&mut client, &format!("SET rests:{number} {number}"), Value::ok());
    }
    // Two checkpoint intervals of two segments each (more than the checkpoint threshold), plus the
    // active segment, one before it and two spares.
    let most = count * (4 + 4) * SEGMENT;
    // Blocks for twice as much, and some more.
    let writes = 2 * most / BLOCK + 1_000;
    let (mut written, mut longest) = (0, 0);
    while written < writes {
        check(&mut client, &format!("SET busy {written}"), Value::ok());
        written += 1;
        if written % 50 == 0 {
            // The log rightly grows for as long as a slow disk holds a checkpoint up.
            client.await_reply("INFO persistence", "rdb_bgsave_in_progress:0").unwrap();
        }
        if written % 500 == 0 {
            longest = longest.max(log_bytes(&mut client));
        }
    }
    let blocks = written * BLOCK;
    assert!(longest <= most && most < blocks / 2, "{longest} bytes of {blocks}, {most} at most");
    server.kill().unwrap();
    let shard_of = |path: &PathBuf| path.file_name().unwrap().as_encoded_bytes()[..4].to_vec();
    let found = files(directory.path(), "checkpoints");
    for of_shard in found.chunk_by(|one, next| shard_of(one) == shard_of(next)) {
        // The process may have exited just after creating a file.
        let written = |path: &&PathBuf| path.metadata().unwrap().len() > 0;
        let newest = of_shard.iter().rfind(written).unwrap();
        let mut bytes = std::fs::read(newest).unwrap();
        let middle = bytes.len() / 2;
        bytes[middle] ^= 1;
        std::fs::write(newest, bytes).unwrap();
    }
    let server = Server::start(directory.path(), &arguments).unwrap();
    let mut client = server.client().unwrap();
    for number in 0..100 {
        check(&mut client, &format!("GET rests:{number}"), Value::bulk(&number.to_string()));
    }
    check(&mut client, "GET busy", Value::bulk(&(written - 1).to_string()));
    server.stop().unwrap();
}

/// The second shard has entries in the first core's log, and is idle at its new core.
#[test]
fn shard_that_moved_to_another_core_does_not_pin_its_former_log() {
    let directory = tempfile::tempdir().unwrap();
    let flags = [&ONE_CORE[..], &["--shards", "2"]].concat();
    let server = Server::start(directory.path(), &flags).unwrap();
    write(&mut server.client().unwrap(), 0..20);
    server.kill().unwrap();

    let server = Server::start(directory.path(), &TWO_CORES).unwrap();
    let mut client = server.client().unwrap();
    let first_segment = directory.path().join("core-0/0000000000000001.log");
    assert!(first_segment.exists());
    // The key is in the first shard.
    let set = encode(&["SET", "b", &value(0, 50_000)]);
    for _ in (0..400).take_while(|_| first_segment.exists()) {
        client.send_raw(&set).unwrap();
        assert_eq!(client.read().unwrap(), Value::ok());
        // The log rightly grows for as long as a busy machine holds a checkpoint up.
        client.await_reply("INFO persistence", "rdb_bgsave_in_progress:0").unwrap();
    }
    assert!(!first_segment.exists(), "the log has kept 20 MB");
    server.kill().unwrap();
    let server = Server::start(directory.path(), &ONE_CORE).unwrap();
    read(&mut server.client().unwrap(), 0..20);
}
