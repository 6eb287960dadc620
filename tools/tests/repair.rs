//! Tests `quoring-ctl repair` on real data directories with truncated logs.
#![allow(clippy::unwrap_used)] // A test stops at the first thing that is not as it should be.

use std::collections::BTreeMap;
use std::fs::OpenOptions;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use harness::files::copy;
use harness::{Client, Server, Value};

const ACCEPTED: &str = "--yes-i-accept-losing-acknowledged-writes";
const BLOCK_BYTES: usize = 4096;

/// Runs `quoring-ctl`. Returns its exit code and output.
fn ctl(arguments: &[&str]) -> (i32, String) {
    let output = Command::new(env!("CARGO_BIN_EXE_quoring-ctl")).args(arguments).output().unwrap();
    let text = [output.stdout, output.stderr].concat();
    (output.status.code().unwrap(), String::from_utf8(text).unwrap())
}

fn segment(directory: &Path, core: u16, number: u64) -> PathBuf {
    directory.join(format!("core-{core}/{number:016x}.log"))
}

/// Every file below a directory with its bytes, but the lock.
fn files(directory: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut found = BTreeMap::new();
    for entry in std::fs::read_dir(directory).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            found.extend(files(&path));
        } else if !path.ends_with("LOCK") {
            found.insert(path.clone(), std::fs::read(&path).unwrap());
        }
    }
    found
}

/// Checks that a repair that loses acknowledged writes needs confirmation. Returns its output.
fn repair_at_a_cost(directory: &Path) -> String {
    let shown = directory.to_str().unwrap();
    assert!(Server::refuses(directory, &[]).unwrap().contains("quoring-ctl repair"));
    let before = files(directory);
    let (code, said) = ctl(&["repair", shown]);
    assert!(code == 2 && said.contains("nothing was changed"), "{code}: {said}");
    assert!(said.contains(ACCEPTED), "{said}");
    assert!(files(directory) == before, "something was changed");
    let (code, said) = ctl(&["repair", shown, ACCEPTED]);
    assert!(code == 0 && said.contains("lost: "), "{code}: {said}");
    assert_eq!(ctl(&["repair", shown]).1, format!("{shown}: there is nothing to repair\n"));
    let (code, verified) = ctl(&["verify", shown]);
    assert_eq!(code, 0, "{verified}");
    said
}

/// 100 keys over two cores, without transactions, by a server that was killed.
fn written_by_two_cores() -> tempfile::TempDir {
    let directory = tempfile::tempdir().unwrap();
    let server = Server::start(directory.path(), &["--cores", "2"]).unwrap();
    let mut client = server.client().unwrap();
    for n in 0..100 {
        // Each log fills several blocks, even if the journal has packed its records.
        assert_eq!(client.run(&format!("SET key:{n} {n:0100}")).unwrap(), Value::ok());
    }
    server.kill().unwrap();
    harness::files::replay_journal(directory.path()).unwrap();
    directory
}

/// Starts a server on the directory, counts its keys, and stops it.
fn count_keys(directory: &Path) -> i64 {
    let server = Server::start(directory, &["--cores", "2"]).unwrap();
    let Value::Integer(keys) = server.client().unwrap().run("DBSIZE").unwrap() else { panic!() };
    server.stop().unwrap();
    keys
}

#[test]
fn a_file_without_its_last_bytes_is_repaired_for_nothing() {
    let directory = written_by_two_cores();
    let path = segment(directory.path(), 1, 1);
    let whole = std::fs::metadata(&path).unwrap().len();
    OpenOptions::new().write(true).open(&path).unwrap().set_len(whole - 12).unwrap();
    let shown = directory.path().to_str().unwrap();
    assert!(Server::refuses(directory.path(), &[]).unwrap().contains("quoring-ctl repair"));
    let (code, said) = ctl(&["repair", shown]);
    assert!(code == 0 && said.contains("has its full length again"), "{code}: {said}");
    assert!(!said.contains("lost"), "{said}");
    assert_eq!(std::fs::metadata(&path).unwrap().len(), whole);
    assert_eq!(ctl(&["repair", shown]).1, format!("{shown}: there is nothing to repair\n"));
    assert_eq!(count_keys(directory.path()), 100);
}

#[test]
fn what_a_repair_costs_is_said_and_done_on_purpose_only() {
    type Harm = fn(&Path);
    let harms: [(Harm, &str); 3] = [
        (|path| std::fs::remove_file(path).unwrap(), "what the log of core 1 had from 0000"),
        (|path| std::fs::write(path, "").unwrap(), "what the log of core 1 had from 0000"),
        (
            |path| OpenOptions::new().write(true).open(path).unwrap().set_len(8192).unwrap(),
            "what was written after byte 8192 of",
        ),
    ];
    for (harm, cost) in harms {
        let directory = written_by_two_cores();
        harm(&segment(directory.path(), 1, 1));
        let said = repair_at_a_cost(directory.path());
        assert!(said.contains(&format!("lost: {cost}")), "{said}");
        let left = count_keys(directory.path());
        assert!((20..100).contains(&left), "{left}");
    }
}

/// The log had just moved to its next segment, of which only the header remains.
#[test]
fn a_segment_without_its_records_is_no_short_file() {
    let directory = tempfile::tempdir().unwrap();
    let server = Server::start(directory.path(), &["--cores", "1"]).unwrap();
    let mut client = server.client().unwrap();
    let next = directory.path().join("core-0").join("0000000000000002.log");
    let has_records = || {
        let bytes = std::fs::read(&next).unwrap_or_default();
        bytes.get(4096..8192).is_some_and(|block| block.iter().any(|byte| *byte != 0))
    };
    let value = "x".repeat(20_000);
    for n in 0.. {
        assert!(n < 1_000, "the log does not go on");
        assert_eq!(client.run(&format!("SET key:{n} {value}")).unwrap(), Value::ok());
        if has_records() {
            break;
        }
    }
    server.kill().unwrap();
    OpenOptions::new().write(true).open(&next).unwrap().set_len(4096).unwrap();
    let (code, said) = ctl(&["repair", directory.path().to_str().unwrap()]);
    assert!(code == 2 && said.contains("what was written after byte 4096 of"), "{code}: {said}");
}

/// Keys of one round, all written by one MSET: several lie on either core.
const TOGETHER: usize = 8;

fn set_together(client: &mut Client, round: usize) {
    let pairs = (0..TOGETHER).map(|key| format!(" {round}:{key} ={round}="));
    let command = format!("MSET{}", pairs.collect::<String>());
    assert_eq!(client.run(&command).unwrap(), Value::ok());
}

/// Returns the surviving rounds, and checks that none is partial.
fn rounds_there(client: &mut Client, rounds: usize) -> Vec<usize> {
    let there = |round: &usize| {
        let keys = (0..TOGETHER).map(|key| format!(" {round}:{key}"));
        let found = client.run(&format!("EXISTS{}", keys.collect::<String>())).unwrap();
        assert!([0, TOGETHER as i64].map(Value::Integer).contains(&found), "{round}: {found:?}");
        found != Value::Integer(0)
    };
    (0..rounds).filter(there).collect()
}

#[test]
fn a_lost_end_of_one_log_leaves_no_transaction_half_there() {
    const ROUNDS: usize = 200;
    for core in [0, 1] {
        let directory = tempfile::tempdir().unwrap();
        let server = Server::start(directory.path(), &["--cores", "2"]).unwrap();
        let mut client = server.client().unwrap();
        (0..ROUNDS).for_each(|round| set_together(&mut client, round));
        server.kill().unwrap();
        harness::files::replay_journal(directory.path()).unwrap();
        // Simulate lost writes: zero the later rounds. Their sizes depend on the disk's timing.
        let path = segment(directory.path(), core, 1);
        let mut bytes = std::fs::read(&path).unwrap();
        let middle = format!("={}=", ROUNDS / 2);
        let at = bytes.windows(middle.len()).position(|found| found == middle.as_bytes()).unwrap();
        let end = at.next_multiple_of(BLOCK_BYTES);
        let is_whole = |round: &usize| {
            let value = format!("={round}=");
            let mut places = bytes[..end + BLOCK_BYTES].windows(value.len());
            places.rposition(|it| it == value.as_bytes()).is_some_and(|at| at + value.len() <= end)
        };
        let whole: Vec<_> = (0..ROUNDS).filter(is_whole).collect();
        assert!((ROUNDS / 4..ROUNDS).contains(&whole.len()), "{}", whole.len());
        bytes[end..].fill(0);
        std::fs::write(&path, &bytes).unwrap();

        let said = repair_at_a_cost(directory.path());
        assert!(said.contains(&format!("entries that the log of core {} has", 1 - core)), "{said}");
        for start in 0..3 {
            let server = Server::start(directory.path(), &["--cores", "2"]).unwrap();
            let mut client = server.client().unwrap();
            assert_eq!(rounds_there(&mut client, ROUNDS), whole);
            let since = rounds_there(&mut client, ROUNDS + start).split_off(whole.len());
            assert_eq!(since, (ROUNDS..ROUNDS + start).collect::<Vec<_>>());
            set_together(&mut client, ROUNDS + start);
            match start {
                0 => server.kill().unwrap(),
                _ => server.stop().unwrap(),
            }
        }
    }
}

/// Whether the directory records this segment of core 0, as it does once the file is complete.
fn is_counted(directory: &Path, segment: u64) -> bool {
    let named = |entry: std::io::Result<std::fs::DirEntry>| {
        let path = entry.unwrap().path().join(format!("core-0-{segment:016x}"));
        path.exists()
    };
    std::fs::read_dir(directory).unwrap().any(named)
}

/// A server with one core whose log is at its second segment, with a spare third one; and how many
/// keys the first one has.
fn written_with_a_spare_segment(directory: &Path) -> (usize, usize) {
    let server = Server::start(directory, &["--cores", "1"]).unwrap();
    let mut client = server.client().unwrap();
    let value = "x".repeat(20_000);
    let mut keys = 0;
    let is_half_used = || {
        let bytes = std::fs::read(segment(directory, 0, 2)).unwrap_or_default();
        bytes[bytes.len() / 2..].iter().take(BLOCK_BYTES).any(|byte| *byte != 0)
    };
    while !is_counted(directory, 3) {
        assert!(keys < 1_000, "the log does not go on");
        assert_eq!(client.run(&format!("SET key:{keys} {value}")).unwrap(), Value::ok());
        keys += 1;
        // Further writes trigger the spare's creation, but must not reach it on a slow disk.
        let until = Instant::now() + Duration::from_millis(if is_half_used() { 500 } else { 0 });
        while Instant::now() < until && !is_counted(directory, 3) {
            std::thread::sleep(Duration::from_millis(2));
        }
    }
    server.kill().unwrap();
    let first = std::fs::read(segment(directory, 0, 1)).unwrap();
    let is_there = |key: &usize| {
        let name = format!("key:{key}");
        first
            .windows(name.len() + 1)
            .any(|found| found.starts_with(name.as_bytes()) && !found[name.len()].is_ascii_digit())
    };
    ((0..keys).filter(is_there).count(), keys)
}

#[test]
fn the_segment_being_written_is_lost_and_the_spare_one_behind_it_is_there() {
    type Harm = fn(&Path);
    let harms: [Harm; 2] =
        [|path| std::fs::write(path, "").unwrap(), |path| std::fs::remove_file(path).unwrap()];
    for harm in harms {
        let directory = tempfile::tempdir().unwrap();
        let (in_first, _) = written_with_a_spare_segment(directory.path());
        harm(&segment(directory.path(), 0, 2));
        let said = repair_at_a_cost(directory.path());
        assert!(said.contains("0000000000000002.log is"), "{said}");
        assert_eq!(count_keys(directory.path()), in_first as i64);
    }
}

#[test]
fn a_spare_segment_that_is_missing_costs_nothing() {
    let directory = tempfile::tempdir().unwrap();
    let (_, keys) = written_with_a_spare_segment(directory.path());
    std::fs::remove_file(segment(directory.path(), 0, 3)).unwrap();
    let (code, said) = ctl(&["repair", directory.path().to_str().unwrap()]);
    assert!(code == 0 && said.contains("3.log is missing, and held nothing"), "{code}: {said}");
    assert_eq!(count_keys(directory.path()), keys as i64);
}

/// The record that released the segments is among the lost writes.
#[test]
fn segments_that_were_let_go_are_not_asked_for() {
    let directory = tempfile::tempdir().unwrap();
    let server = Server::start(directory.path(), &["--cores", "1"]).unwrap();
    let mut client = server.client().unwrap();
    let value = "x".repeat(20_000);
    let first = segment(directory.path(), 0, 1);
    let mut written = 0;
    while first.exists() {
        assert!(written < 1_000, "no segment is let go");
        for _ in 0..20 {
            let key = written % 50;
            assert_eq!(client.run(&format!("SET key:{key} {value}")).unwrap(), Value::ok());
            written += 1;
        }
        assert_eq!(client.run("SAVE").unwrap(), Value::ok());
    }
    server.kill().unwrap();
    let mut lost = 0;
    for number in 2.. {
        let path = segment(directory.path(), 0, number);
        let Ok(mut bytes) = std::fs::read(&path) else { break };
        // Start at the first record that releases segments.
        let release =
            bytes.chunks(BLOCK_BYTES).position(|block| block.starts_with(b"QREC\x03\x04"));
        if lost > 0 || release.is_some() {
            bytes[release.unwrap_or(1) * BLOCK_BYTES..].fill(0);
            std::fs::write(&path, &bytes).unwrap();
            lost += 1;
        }
    }
    assert!(lost > 0);
    let said = repair_at_a_cost(directory.path());
    assert!(said.contains("or it is not needed"), "{said}");
    assert_eq!(count_keys(directory.path()), 50);
}

/// Copies selected files over another directory, like a partly restored backup.
fn copy_over(from: &Path, to: &Path, is_copied: impl Fn(&str) -> bool) {
    let mut copied = 0;
    for (path, bytes) in files(from) {
        let name = path.strip_prefix(from).unwrap();
        if is_copied(name.to_str().unwrap()) {
            std::fs::write(to.join(name), bytes).unwrap();
            copied += 1;
        }
    }
    assert!(copied > 0);
}

#[test]
fn a_restore_that_broke_off_is_refused_until_it_is_repaired() {
    let set_all = |client: &mut Client, value: &str| {
        for group in 0..10 {
            let pairs = (0..TOGETHER).map(|key| format!(" {group}:{key} {value}"));
            let command = format!("MSET{}", pairs.collect::<String>());
            assert_eq!(client.run(&command).unwrap(), Value::ok());
        }
    };
    let (old, new) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let start = |directory: &Path| Server::start(directory, &["--cores", "2"]).unwrap();
    let server = start(new.path());
    set_all(&mut server.client().unwrap(), "old");
    server.stop().unwrap();
    copy(new.path(), old.path()).unwrap();
    let server = start(new.path());
    let mut client = server.client().unwrap();
    set_all(&mut client, "new");
    assert_eq!(client.run("SAVE").unwrap(), Value::ok());
    set_all(&mut client, "new");
    server.stop().unwrap();

    type Copied = fn(&str) -> bool;
    // Intact files are kept: the logs here, and checkpoints beside logs that had gone further.
    let (logs, checkpoints) = (("of another time", "old"), ("files of different times", "new"));
    let broken_off: [(&Path, &Path, Copied, _); 3] = [
        (old.path(), new.path(), |name| name.starts_with("checkpoints/0000-"), logs),
        (old.path(), new.path(), |name| name.starts_with("checkpoints/"), logs),
        (new.path(), old.path(), |name| name.starts_with("core-"), checkpoints),
    ];
    for (base, copied, is_copied, (lost, value)) in broken_off {
        let directory = tempfile::tempdir().unwrap();
        copy(base, directory.path()).unwrap();
        std::fs::create_dir_all(directory.path().join("checkpoints")).unwrap();
        copy_over(copied, directory.path(), is_copied);
        assert_eq!(ctl(&["verify", directory.path().to_str().unwrap()]).0, 1);
        let said = repair_at_a_cost(directory.path());
        assert!(said.contains(lost), "{said}");
        let server = start(directory.path());
        let mut client = server.client().unwrap();
        for key in (0..10).flat_map(|group| (0..TOGETHER).map(move |key| (group, key))) {
            let found = client.run(&format!("GET {}:{}", key.0, key.1)).unwrap();
            assert_eq!(found, Value::bulk(value), "{key:?}");
        }
        server.stop().unwrap();
    }
}
