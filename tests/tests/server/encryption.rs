//! Tests encryption at rest on a standalone server: files, archive and keys.

use std::collections::HashSet;
use std::fs;
use std::path::{Path, PathBuf};

use harness::archive::{Archive, COMMITS};
use harness::encryption::exempt;
use harness::files::{self, holders_of};
use harness::site::Site;
use harness::{Server, Value};
use replication::cipher::Label;
use replication::log::journal::JOURNAL_SEGMENT;
use replication::log::record::{HEADER_BYTES, RecordHeader};
use replication::log::segment::{SegmentHeader, file_name};

const CANARY: &str = "canary-7f3a9c1e5b";
const KEY: &str = "--encryption-key file:@one.key";

fn site() -> Site {
    let site = Site::new().unwrap();
    for (name, digit) in [("one.key", "1"), ("two.key", "2")] {
        fs::write(site.path(name), digit.repeat(64) + "\n").unwrap();
    }
    site
}

fn ask(server: &Server, command: &str) -> String {
    server.client().unwrap().run(command).unwrap().flat()
}

/// Writes two checkpoints per shard, then more log.
fn fill(server: &Server) -> String {
    for round in 0..3 {
        ask(server, &format!("MSET a{round} {CANARY} b{round} 1 {CANARY}{round} 2 c{round} 3"));
        ask(server, &format!("SETRANGE long{round} 600000 {CANARY}"));
        ask(server, &format!("ACL SETUSER {CANARY}{round} on"));
        if round < 2 {
            assert_eq!(ask(server, "SAVE"), "OK");
        }
    }
    ask(server, "DEBUG DIGEST")
}

fn data_key(server: &Server) -> String {
    let info = ask(server, "INFO persistence");
    info.split_once("encryption_data_key:").unwrap().1[..16].into()
}

fn files_in(folder: &Path, suffix: &str) -> Vec<PathBuf> {
    let paths = fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path());
    let mut paths: Vec<_> = paths.filter(|path| path.to_str().unwrap().ends_with(suffix)).collect();
    paths.retain(|path| !path.ends_with(file_name(JOURNAL_SEGMENT)));
    paths.sort();
    paths
}

/// A record's offset, header and stored payload.
type Record<'a> = (usize, RecordHeader, &'a [u8]);

/// A segment's checksum seed and records.
fn records(segment: &[u8]) -> (u32, Vec<Record<'_>>) {
    let start = SegmentHeader::decode(segment).unwrap().identity.checksum_start();
    let (mut at, mut found) = (4096, Vec::new());
    while at < segment.len() {
        match RecordHeader::read(&segment[at..], start) {
            Ok((header, stored, _)) => {
                found.push((at, header, stored));
                at += HEADER_BYTES + stored.len();
            }
            Err(_) => at = (at + 1).next_multiple_of(4096),
        }
    }
    (start, found)
}

#[test]
fn canaries_are_in_no_file_and_come_back_from_the_archive() {
    let _own_keys = exempt("it reads the log without a key too");
    let site = site();
    let server = site.start("data", &format!("{KEY} --archive @archive")).unwrap();
    server.client().unwrap().await_reply("INFO archive", "archive_status:ok").unwrap();
    let first = data_key(&server);
    ask(&server, &format!("SET early {CANARY}"));
    site.run(&server, "encryption rotate", true);
    assert_ne!(data_key(&server), first);
    let digest = fill(&server);
    site.run(&server, &format!("archive mark @archive full {KEY}"), true);
    site.run(&server, "archive rehearse", true);
    let limits = fs::read_to_string(format!("/proc/{}/limits", server.id())).unwrap();
    let core = limits.lines().find(|line| line.starts_with("Max core file size")).unwrap();
    assert_eq!(core.split_whitespace().nth(5), Some("0"));
    server.kill().unwrap();

    assert_eq!(ask(&site.start("data", KEY).unwrap(), "DEBUG DIGEST"), digest);
    site.ctl(&format!("verify @data {KEY}"), true);
    assert!(site.ctl(&format!("log @data/core-0 @data/core-1 {KEY}"), true).contains(CANARY));
    assert!(!site.ctl("log @data/core-0 @data/core-1", true).contains(CANARY));
    fs::rename(site.path("data"), site.path("lost")).unwrap();
    assert!(site.ctl("archive list @archive", false).contains("one.key (fingerprint"));
    let wrong = "restore @archive --latest --dir @new --encryption-key file:@two.key";
    assert!(site.ctl(wrong, false).contains("wrong key"));
    site.ctl(&format!("restore @archive --to-mark full --rate 999 --dir @new {KEY}"), true);
    assert_eq!(ask(&site.start("new", KEY).unwrap(), "DEBUG DIGEST"), digest);
    assert_eq!(holders_of(&site.path(""), CANARY).unwrap(), Vec::<PathBuf>::new());
}

#[test]
fn starts_without_the_key_name_it_and_change_nothing() {
    let _own_keys = exempt("it leaves the key out");
    let site = site();
    let server = site.start("data", KEY).unwrap();
    let digest = fill(&server);
    // A running server rewrites the deleted keys.
    fs::remove_file(site.path("data/keys.toml")).unwrap();
    fs::remove_file(site.path("data/keys.copy.toml")).unwrap();
    server.stop().unwrap();
    let refusal = |flags| site.refuses("data", flags).unwrap();
    assert!(refusal("").contains("one.key (fingerprint"));
    assert!(refusal("--encryption-key file:@two.key").contains("it is a wrong key"));
    assert!(refusal("--encryption-key file:@none.key").contains("No such file"));
    assert!(refusal("--encryption-key vault:q").contains("the mount is missing"));
    assert!(refusal("--encryption-key command:false").contains("command:false fails"));
    let said = site.refuses("data", &format!("--encryption-key {}", "1".repeat(64))).unwrap();
    assert!(said.contains("not the key itself") && !said.contains("1111"), "{said}");
    assert!(site.ctl("repair @data", false).contains("give --encryption-key"));

    let [keys, copy, away] =
        ["data/keys.toml", "data/keys.copy.toml", "away"].map(|it| site.path(it));
    fs::rename(&copy, &away).unwrap();
    fs::write(&keys, fs::read_to_string(&away).unwrap().replace("serial = ", "serial = 1"))
        .unwrap();
    assert!(refusal(KEY).contains("keys.toml is corrupt"));
    fs::remove_file(&keys).unwrap();
    for flags in ["", KEY] {
        assert!(refusal(flags).contains("Restore the keys.toml") && !keys.exists());
    }
    fs::rename(&away, &copy).unwrap();
    assert_eq!(ask(&site.start("data", KEY).unwrap(), "DEBUG DIGEST"), digest);
    assert!(keys.exists());
}

#[test]
fn key_encrypting_key_is_replaced_while_running_and_by_a_restart() {
    let site = site();
    let flags = format!("{KEY} --archive @archive --encryption-rotate-every 1s");
    let server = site.start("data", &flags).unwrap();
    server.client().unwrap().await_reply("INFO archive", "archive_status:ok").unwrap();
    assert!(server.await_line("data key rotated", std::time::Duration::from_secs(60)).is_some());
    let digest = fill(&server);
    server.stop().unwrap();

    let two = "--encryption-key file:@two.key";
    let flags = format!("{two} --encryption-previous-key file:@one.key --archive @archive");
    let server = site.start("data", &flags).unwrap();
    // The archive is updated automatically, and other nodes can still read it.
    site.run(
        &server,
        &format!("archive mark @archive between {KEY} --encryption-previous-key file:@two.key"),
        true,
    );
    site.ctl(&format!("archive verify @archive {two}"), true);
    site.run(&server, "encryption rewrap", true);
    fs::write(site.path("two.key"), "3".repeat(64) + "\n" + &"2".repeat(64)).unwrap();
    site.run(&server, "encryption rewrap", true);
    fs::write(site.path("two.key"), "3".repeat(64)).unwrap();
    site.run(&server, &format!("archive mark @archive end {two}"), true);
    server.kill().unwrap();
    assert_eq!(ask(&site.start("data", two).unwrap(), "DEBUG DIGEST"), digest);
    site.ctl(&format!("archive verify @archive {two}"), true);
    site.ctl(&format!("archive verify @archive {KEY}"), false);
}

#[test]
fn copies_add_no_key_to_the_archive_of_their_original() {
    let site = site();
    let server = site.start("data", &format!("{KEY} --archive @archive")).unwrap();
    server.client().unwrap().await_reply("INFO archive", "archive_status:ok").unwrap();
    site.run(&server, &format!("archive mark @archive first {KEY}"), true);
    server.stop().unwrap();
    site.ctl(&format!("restore @archive --latest --dir @restored {KEY}"), true);
    site.copy("data", "copied");
    let before = site.files("archive");
    let keys = "--encryption-key file:@two.key --encryption-previous-key file:@one.key";
    for name in ["restored", "copied"] {
        let copy = site.start(name, &format!("{keys} --archive @archive")).unwrap();
        copy.client().unwrap().await_reply("INFO archive", "the archive belongs to").unwrap();
        assert!(site.run(&copy, "encryption rewrap", false).contains("Nothing was changed"));
        copy.stop().unwrap();
        assert!(site.files("archive") == before, "{name}");
    }
}

#[test]
fn copies_of_a_directory_share_no_nonce() {
    let site = site();
    site.start("data", KEY).unwrap().stop().unwrap();
    files::copy(&site.path("data"), &site.path("copy")).unwrap();
    let nonces = ["data", "copy"].map(|name| {
        let server = site.start(name, KEY).unwrap();
        fill(&server);
        server.stop().unwrap();
        let mut nonces = HashSet::new();
        for core in ["core-0", "core-1"] {
            let segment = fs::read(&files_in(&site.path(name).join(core), ".log")[0]).unwrap();
            let own = records(&segment).1.into_iter().filter(|(_, it, _)| it.incarnation.0 == 2);
            own.for_each(|(_, it, stored)| {
                assert!(nonces.insert((Label::split(stored).unwrap().0, it.lsn.0)))
            });
        }
        for path in files_in(&site.path(name).join("checkpoints"), ".ckpt") {
            assert!(nonces.insert((Label::split(&fs::read(path).unwrap()[16..]).unwrap().0, 0)));
        }
        nonces
    });
    assert!(nonces[0].len() > 10 && nonces[0].is_disjoint(&nonces[1]));
}

#[test]
fn changed_and_plain_files_are_refused_by_name() {
    let site = site();
    let server = site.start("data", KEY).unwrap();
    fill(&server);
    server.kill().unwrap();
    files::replay_journal(&site.path("data")).unwrap();
    let refused = |path: &Path, bytes: &[u8], why: &str| {
        let sound = fs::read(path).unwrap();
        fs::write(path, bytes).unwrap();
        let said = site.ctl(&format!("verify @data {KEY}"), false);
        let name = path.file_name().unwrap().to_str().unwrap();
        assert!(said.lines().any(|line| line.contains(name) && line.contains(why)), "{said}");
        assert!(!name.ends_with(".log") || site.refuses("data", KEY).unwrap().contains(why));
        fs::write(path, sound).unwrap();
    };
    let path = &files_in(&site.path("data/checkpoints"), ".ckpt")[1];
    let file = fs::read(path).unwrap();
    let (mut flipped, mut swapped) = (file.clone(), file.clone());
    flipped[9000] ^= 1;
    swapped[4096..3 * 4096].rotate_left(4096);
    for bytes in [&flipped, &swapped, &file[..file.len() - 4096]] {
        refused(path, bytes, "fails authentication");
    }

    // Alter the last record, keeping its checksum valid.
    let path = &files_in(&site.path("data/core-0"), ".log")[0];
    let segment = fs::read(path).unwrap();
    let (start, found) = records(&segment);
    let (at, header, stored) = found[found.len() - 1];
    let changed = RecordHeader { decided: replication::ids::Index(999), ..header };
    let plain = RecordHeader { is_encrypted: false, ..header };
    for (header, why) in [(changed, "fails authentication"), (plain, "is not encrypted")] {
        let mut forged = segment.clone();
        let mut record = replication::log::BlockBuffer::with_capacity(1 << 19);
        header.write([&[], stored], start, &mut record);
        forged[at..][..record.len()].copy_from_slice(record.bytes());
        refused(path, &forged, why);
    }
}

#[test]
fn plain_directory_is_encrypted_by_a_start_even_if_that_is_interrupted() {
    let _own_keys = exempt("it begins with plain files");
    let site = site();
    let server = site.start("data", "--log-segment-bytes 1048576").unwrap();
    let digest = fill(&server);
    server.kill().unwrap();
    assert!(holders_of(&site.path("data"), CANARY).unwrap().len() > 3);
    // A directory in place of a new file interrupts startup: in a log, then in the checkpoints.
    let segment = files_in(&site.path("data/core-1"), ".log").pop().unwrap();
    let checkpoint = files_in(&site.path("data/checkpoints"), ".ckpt").pop().unwrap();
    for (path, suffix) in [(segment, ".encrypted"), (checkpoint, ".new")] {
        let obstacle = format!("{}{suffix}", path.display());
        fs::create_dir(&obstacle).unwrap();
        assert!(site.refuses("data", KEY).unwrap().contains("resumes from here"));
        fs::remove_dir(obstacle).unwrap();
    }
    assert!(site.ctl(&format!("verify @data {KEY}"), false).contains("interrupted"));
    let server = site.start("data", KEY).unwrap();
    assert_eq!(ask(&server, "DEBUG DIGEST"), digest);
    assert_eq!(holders_of(&site.path("data"), CANARY).unwrap(), Vec::<PathBuf>::new());
    assert_eq!(server.client().unwrap().run("SET k v").unwrap(), Value::ok());
    server.kill().unwrap();
    site.ctl(&format!("verify @data {KEY}"), true);
}

#[test]
fn rescue_needs_the_key() {
    let site = site();
    site.start("data", KEY).unwrap().stop().unwrap();
    site.ctl("rescue @data", false);
    fs::write(site.path("data/RESCUE"), "0".repeat(64)).unwrap();
    assert!(site.refuses("data", KEY).unwrap().contains("not made with this directory's key"));
    let said = site.ctl(&format!("rescue @data {KEY}"), true);
    assert_eq!(ask(&site.start("data", KEY).unwrap(), said.lines().last().unwrap()), "OK");
}

#[test]
fn directories_of_earlier_programs_are_encrypted_whole() {
    let site = site();
    for (commit, name) in
        COMMITS.iter().flat_map(|commit| [(commit, "killed"), (commit, "stopped")])
    {
        let archive = Archive::unpack(commit).unwrap();
        let key = site.expand("file:@one.key");
        let start = || Server::start(&archive.path(name), &["--encryption-key", &key]).unwrap();
        let server = start();
        archive.replay("before", server.address()).unwrap();
        archive.replay("writes", server.address()).unwrap();
        server.kill().unwrap();
        archive.replay("after", start().address()).unwrap();
    }
}

#[test]
fn overwritten_key_or_configuration_fails_status_until_it_is_mended() {
    let (site, _own) = (site(), exempt("it has a key of its own"));
    fs::write(site.path("quoring.toml"), "timeout = 500\n").unwrap();
    let flags = format!("{KEY} --config @quoring.toml");
    let server = site.start("data", &flags).unwrap();
    let digest = fill(&server);
    let await_obstacle = |name: &str| {
        let field = format!("quoring_restart_obstacle:{name}");
        server.client().unwrap().await_reply("INFO server", &field).unwrap();
    };
    assert!(site.run(&server, "status", true).contains("none: there is no continuous backup"));

    fs::copy(site.path("two.key"), site.path("one.key")).unwrap();
    await_obstacle("encryption_key");
    for command in ["status", "can-stop 1"] {
        let said = site.run(&server, command, false);
        assert!(said.contains("do not restart") && said.contains("rotate-key"), "{said}");
    }
    site.run(&server, "rotate-key", true);
    await_obstacle("none");

    fs::write(site.path("quoring.toml"), "timout = 500\n").unwrap();
    await_obstacle("configuration");
    fs::write(site.path("quoring.toml"), "").unwrap();
    await_obstacle("none");
    server.stop().unwrap();
    assert_eq!(ask(&site.start("data", &flags).unwrap(), "DEBUG DIGEST"), digest);
}
