//! Tests splitting a standalone server's shards at startup.

mod cuts;

use std::collections::BTreeMap;
use std::path::Path;

use harness::cases::converse;
use harness::cluster::STEADY_MS;
use harness::ports::Port;
use harness::site::Site;
use harness::volume::{Kind, Volume};
use harness::{Server, Value, encryption, files};

/// Values above 32 KiB are chunked. Some writes are in checkpoints, and some only in the log.
const FILL: &[&str] = &[
    "DEBUG POPULATE 300",
    "SET brief a-secret-value EX 100000",
    "HSETEX hash EX 100000 FIELDS 1 f v",
    "SETRANGE long 300000 end",
    "EVAL for\tn=1,4000\tdo\tredis.call('RPUSH','list',n..'-element')end 0",
    "ACL SETUSER reader on >secret",
    "SAVE",
    "EVAL for\tn=1,2000\tdo\tredis.call('HSETEX','fields','EX',100000+n,'FIELDS',1,n,n)end 0",
    "XADD stream 1 f v",
    "XGROUP CREATE stream group 0",
    "XREADGROUP GROUP group consumer STREAMS stream >",
    "FUNCTION LOAD #!lua\tname=a\nredis.register_function('seven',function()return(7)end)",
    "SELECT 15",
    "MSET {a} 1 {b} 2",
    "SADD set a b",
    "ZADD zset 1.5 a",
];

const QUESTIONS: &[&str] = &[
    "DEBUG DIGEST",
    "PEXPIRETIME brief",
    "HPEXPIRETIME hash FIELDS 1 f",
    "HPEXPIRETIME fields FIELDS 2 1 2000",
    "XPENDING stream group",
    "FCALL seven 0",
    "ACL GETUSER reader",
    "SELECT 15",
    "MGET {a} {b}",
    "SCARD set",
    "ZSCORE zset a",
];

fn fill(server: &Server) {
    let mut client = server.client().unwrap();
    for command in FILL {
        client.send(&command.split(' ').collect::<Vec<_>>()).unwrap();
        let reply = client.read().unwrap();
        assert!(!matches!(reply, Value::Error(_)), "{command}: {reply:?}");
    }
}

fn answers(server: &Server) -> Vec<String> {
    let mut client = server.client().unwrap();
    QUESTIONS.iter().map(|question| client.run(question).unwrap().flat()).collect()
}

fn ask(server: &Server, command: &str) -> String {
    server.client().unwrap().run(command).unwrap().flat()
}

#[track_caller]
fn check_says(said: &str, parts: &[&str]) {
    assert!(parts.iter().all(|part| said.contains(part)), "{parts:?}: {said}");
}

/// The files below a folder, except the lock.
fn contents_of(folder: &Path) -> BTreeMap<String, Vec<u8>> {
    let mut found = BTreeMap::new();
    for path in std::fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path()) {
        if path.is_dir() {
            found.extend(contents_of(&path));
        } else if !path.ends_with("LOCK") {
            found.insert(path.display().to_string(), std::fs::read(&path).unwrap());
        }
    }
    found
}

#[test]
fn splits_to_any_larger_number_keep_all_data() {
    let site = Site::new().unwrap();
    let mut server = site.start("data", "--shards 1").unwrap();
    fill(&server);
    // The last number needs several groups of files.
    for count in [2, 4, 7, 150] {
        ask(&server, &format!("MSET {{a}} {count} {{b}} {count}"));
        let before = answers(&server);
        server.kill().unwrap();
        server = site.start("data", &format!("--shards {count}")).unwrap();
        check_says(server.said_at_start(), &[&format!("written to {count} shards"), "complete"]);
        assert_eq!(answers(&server), before, "{count}");
    }
    ask(&server, "MSET {a} last {b} last");
    let before = answers(&server);
    server.kill().unwrap();
    let server = site.start("data", "").unwrap();
    assert_eq!(answers(&server), before);
    check_says(&ask(&server, "CONFIG GET shards"), &["150"]);
    server.stop().unwrap();
    site.ctl("verify @data", true);
    let holders = files::holders_of(&site.path("data"), "a-secret-value").unwrap();
    assert_eq!(holders.is_empty(), encryption::is_on(), "{holders:?}");
    let said = site.refuses("data", "--shards 75").unwrap();
    check_says(&said, &["has 150 shards", "never merged", "import --dir NEW --shards 75"]);
}

#[test]
fn a_split_server_grows_and_then_splits_no_more() {
    const TOKEN: &str = "the-secret-of-a-test";
    let (site, ports) = (Site::new().unwrap(), [(); 3].map(|()| Port::reserve().unwrap()));
    let server = site.start("data", "").unwrap();
    fill(&server);
    let digest = ask(&server, "DEBUG DIGEST");
    server.stop().unwrap();
    let own =
        |port: &Port| format!("--election-timeout-ms {STEADY_MS} --peer-port {}", port.number);
    let server = site.start("data", &format!("--shards 4 {}", own(&ports[0]))).unwrap();
    let grow = format!("NODES GROW {TOKEN} ADVERTISE 127.0.0.1");
    // Retry, since a slow disk makes the attempt time out.
    server.client().unwrap().await_reply(&grow, "OK").unwrap();
    let others = [1, 2].map(|place| {
        let (own, first) = (own(&ports[place]), ports[0].number);
        let flags = format!(
            "--cores 1 --enable-debug-command yes --cluster-token {TOKEN} {own} --join \
             127.0.0.1:{first}"
        );
        let (directory, flags) = (site.path(&format!("node{place}")), flags.split(' '));
        let mut other = Server::start_waiting(&directory, &flags.collect::<Vec<_>>()).unwrap();
        other.await_ready().unwrap();
        other
    });
    for other in &others {
        let mut client = other.client().unwrap();
        converse(&mut client, "READONLY => OK");
        client.await_reply("DEBUG DIGEST", &digest).unwrap();
    }
    server.kill().unwrap();
    check_says(&site.refuses("data", "--shards 8").unwrap(), &["quoring-ctl split", "--shards 4"]);
    site.ctl("detach @data", true);
    check_says(&site.refuses("data", "--shards 8").unwrap(), &["detached", "import --dir NEW"]);
}

#[test]
fn an_archive_continues_through_splits_once_it_has_every_write() {
    let (site, mut marks) = (Site::new().unwrap(), Vec::new());
    let start = |shards: usize| {
        let server = site.start("data", &format!("--archive @a --shards {shards}")).unwrap();
        server.client().unwrap().await_reply("INFO archive", "archive_status:ok").unwrap();
        server
    };
    start(2).stop().unwrap();
    let server = site.start("data", "").unwrap();
    ask(&server, "SET unarchived 1");
    server.kill().unwrap();
    check_says(&site.refuses("data", "--shards 5 --archive @a").unwrap(), &["last write"]);
    for shards in [2, 5, 32] {
        let server = start(shards);
        if shards == 2 {
            ask(&server, "FLUSHALL");
            fill(&server);
        } else {
            check_says(&site.run(&server, "undo-flush @a", false), &["--only-missing"]);
        }
        ask(&server, &format!("MSET {{a}} {shards} {{b}} {shards}"));
        site.run(&server, &format!("archive mark @a m{shards}"), true);
        check_says(&ask(&server, "INFO archive"), &["archive_gaps:0"]);
        marks.push((shards, answers(&server)));
        server.stop().unwrap();
    }
    site.ctl("archive verify @a", true);
    let feed = site.ctl("changes @a --from-mark m2 --to-mark m32", true);
    assert_eq!(feed.matches("{b}").count(), 2, "{feed}");
    for (shards, expected) in marks {
        site.ctl(&format!("restore @a --to-mark m{shards} --dir @m{shards}"), true);
        assert_eq!(answers(&site.start(&format!("m{shards}"), "").unwrap()), expected);
    }
    check_says(&site.refuses("m2", "--shards 32 --archive @a").unwrap(), &["other data"]);
}

#[test]
fn a_split_with_a_new_archive_leaves_the_old_one_whole() {
    let site = Site::new().unwrap();
    let server = site.start("data", "--archive @old").unwrap();
    server.client().unwrap().await_reply("INFO archive", "archive_status:ok").unwrap();
    fill(&server);
    let before = answers(&server);
    site.run(&server, "archive mark @old before", true);
    server.stop().unwrap();
    let old = contents_of(&site.path("old"));

    let server = site.start("data", "--shards 4 --archive @new").unwrap();
    server.client().unwrap().await_reply("INFO archive", "archive_status:ok").unwrap();
    ask(&server, "MSET {a} 3 {b} 4");
    let after = answers(&server);
    site.run(&server, "archive mark @new after", true);
    check_says(&site.ctl("archive describe @new", true), &["a split of the 2 shards"]);
    server.stop().unwrap();

    assert!(contents_of(&site.path("old")) == old);

    // The new location may have been a typing error.
    let server = site.start("data", "--archive @old").unwrap();
    server.client().unwrap().await_reply("INFO archive", "archive_status:ok").unwrap();
    site.run(&server, "archive mark @old again", true);
    site.ctl("restore @old --to-mark again --dir @again", true);
    assert_eq!(answers(&site.start("again", "").unwrap()), after);
    for (archive, mark, expected) in [("old", "before", before), ("new", "after", after)] {
        site.ctl(&format!("restore @{archive} --to-mark {mark} --dir @{mark}"), true);
        assert_eq!(answers(&site.start(mark, "").unwrap()), expected, "{archive}");
    }
}

#[test]
fn a_checkpoint_that_is_lost_after_a_split_refuses_the_start() {
    let site = Site::new().unwrap();
    let server = site.start("data", "").unwrap();
    fill(&server);
    server.stop().unwrap();
    site.start("data", "--shards 4").unwrap().kill().unwrap();
    std::fs::remove_file(site.path("data/checkpoints/0003-0000000000000001.ckpt")).unwrap();
    check_says(&site.refuses("data", "").unwrap(), &["shard 3", "no valid checkpoint"]);
}

#[test]
fn a_split_with_a_linked_folder_is_refused() {
    let site = Site::new().unwrap();
    site.start("data", "").unwrap().stop().unwrap();
    std::fs::rename(site.path("data/core-1"), site.path("elsewhere")).unwrap();
    std::os::unix::fs::symlink(site.path("elsewhere"), site.path("data/core-1")).unwrap();
    check_says(&site.refuses("data", "--shards 4").unwrap(), &["core-1 is a link", "--shards 2"]);
}

#[test]
#[ignore = "needs root"]
fn a_split_without_room_is_refused_and_writes_nothing() {
    let volume = Volume::mount(Kind::Tmpfs, 32).unwrap();
    let directory = volume.mounted.join("data");
    let flags = |count| ["--cores", "2", "--enable-debug-command", "yes", "--shards", count];
    let server = Server::start(&directory, &flags("2")).unwrap();
    fill(&server);
    let before = answers(&server);
    server.stop().unwrap();
    let files = contents_of(&directory);
    // Headers and trailers alone take the whole volume.
    let said = Server::refuses(&directory, &flags("4096")).unwrap();
    check_says(&said, &["MiB of free space", "--shards 2"]);
    // Any start may remove a segment that was not finished.
    assert!(contents_of(&directory).iter().all(|(name, bytes)| files.get(name) == Some(bytes)));
    assert_eq!(answers(&Server::start(&directory, &flags("4")).unwrap()), before);
}
