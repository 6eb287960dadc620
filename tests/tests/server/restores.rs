//! Tests a standalone server's directory archive, and `quoring-ctl restore`.

use std::os::unix::fs::MetadataExt;
use std::time::Duration;

use harness::ports::Port;
use harness::server::ctl;
use harness::site::Site;
use harness::{Client, Server, Value};

const FILL: &[&str] = &[
    "MSET k 1 x 2",
    "SET brief 1 EX 1000",
    "HSETEX hash EX 1000 FIELDS 1 f v",
    "XADD stream 1 f v",
    "SETRANGE long 700000 end",
    "EVAL for\tn=1,9000\tdo\tredis.call('RPUSH','list',n..'-element')end 0",
    "ACL SETUSER reader on >secret",
    "FUNCTION LOAD #!lua\tname=a\nredis.register_function('seven',function()return(7)end)",
];

fn filled() -> (Site, Server, Client) {
    let site = Site::new().unwrap();
    let server = site.start("data", "--archive @archive --audit-log @audit").unwrap();
    let mut client = server.client().unwrap();
    client.await_reply("INFO archive", "archive_status:ok").unwrap();
    for command in FILL {
        client.send(&command.split(' ').collect::<Vec<_>>()).unwrap();
        assert!(!matches!(client.read().unwrap(), Value::Error(_)), "{command}");
    }
    site.run(&server, "archive mark @archive full", true);
    (site, server, client)
}

fn ask(server: &Server, command: &str) -> String {
    server.client().unwrap().run(command).unwrap().flat()
}

#[test]
fn every_way_back_gives_the_same_data() {
    let (site, server, mut client) = filled();
    let digest = ask(&server, "DEBUG DIGEST");
    site.run(&server, "export @all.rdb --format redis-8.8", true);
    client.run("FLUSHALL").unwrap();
    site.ctl("restore @archive --to-mark full --dir @same", true);
    site.ctl("restore @archive --to-mark full --dir @more --shards 37", true);
    site.ctl("import @all.rdb --dir @imported --shards 3", true);
    for name in ["same", "more", "imported"] {
        assert_eq!(ask(&site.start(name, "").unwrap(), "DEBUG DIGEST"), digest, "{name}");
        assert_eq!(ask(&site.start(name, "").unwrap(), "FCALL seven 0"), "7");
        site.ctl(&format!("restore @archive --latest --dir @{name}"), false);
    }
    assert_eq!(ask(&site.start("more", "").unwrap(), "AUTH reader secret"), "OK");
    site.run(&server, "restore @archive --to-mark full --all", true);
    assert_eq!(ask(&server, "DEBUG DIGEST"), digest);
    client.run("MSET k 8 x 9").unwrap();
    site.run(&server, "restore @archive --to-mark full --keys k*", true);
    assert_eq!([ask(&server, "GET k"), ask(&server, "GET x")], ["1", "9"]);
    assert!(site.ctl("restore @archive --to 2001-01-01 --dry-run", false).contains("restorable"));
}

#[test]
fn expiry_times_are_shifted_or_dropped() {
    let (site, server, _) = filled();
    let times = |server: &Server| {
        ["PEXPIRETIME brief", "HPEXPIRETIME hash FIELDS 1 f"]
            .map(|command| ask(server, command).trim_matches(['[', ']']).parse::<i64>().unwrap())
    };
    let [shifted, dropped] = ["shift", "drop"].map(|ttl| {
        site.ctl(&format!("restore @archive --latest --ttl {ttl} --dir @{ttl}"), true);
        times(&site.start(ttl, "").unwrap())
    });
    let [key, field] = times(&server);
    assert!(shifted[0] > key && shifted[0] - key == shifted[1] - field);
    assert_eq!(dropped, [-1, -1]);
}

#[test]
fn kill_and_outage_leave_no_gap_and_damage_is_found() {
    let (site, server, mut client) = filled();
    let [archive, away] = ["archive", "away"].map(|name| site.path(name));
    std::fs::rename(&archive, &away).unwrap();
    client.run("MSET k 3 x 4").unwrap();
    client.await_reply("INFO archive", "archive_status:failing").unwrap();
    site.run(&server, "status", false);
    server.kill().unwrap();
    std::fs::rename(&away, &archive).unwrap();
    let server = site.start("data", "--archive @archive").unwrap();
    site.run(&server, "archive rehearse", true);
    assert!(!site.ctl("archive verify @archive", true).contains("gap"));

    // The server replaces a damaged base by itself, so the tools get a copy that it does not know.
    site.copy("archive", "damaged");
    let objects = std::fs::read_dir(site.path("damaged/log")).unwrap().map(|it| it.unwrap().path());
    let largest = objects.max_by_key(|path| path.metadata().unwrap().len()).unwrap();
    let mut bytes = std::fs::read(&largest).unwrap();
    *bytes.iter_mut().nth_back(20).unwrap() ^= 1;
    std::fs::write(&largest, &bytes).unwrap();
    let said = site.ctl("restore @damaged --latest --dir @new", false);
    assert!(said.contains("corrupt at offset"), "{said}");
    site.ctl("archive verify @damaged", false);

    std::fs::write(archive.join("log").join(largest.file_name().unwrap()), bytes).unwrap();
    let at = server.address().to_string();
    let (_, said) = ctl(&["archive", "rehearse", "--at", &at].map(AsRef::as_ref)).unwrap();
    let was_inspected = || server.await_line("is_replaced", Duration::from_secs(5)).is_some();
    assert!(said.contains("corrupt at offset") || was_inspected(), "{said}");
    assert!(Server::refuses(&site.path("new"), &[]).unwrap().contains("interrupted"));
    ask(&server, "ARCHIVE BASE");
    server.client().unwrap().await_reply("INFO archive", "archive_bases:2").unwrap();
    site.ctl("restore @archive --latest --dir @new", true);
    assert_eq!(ask(&site.start("new", "").unwrap(), "GET x"), "4");
}

#[test]
fn other_data_and_an_older_copy_are_refused() {
    let (site, server, _) = filled();
    server.stop().unwrap();
    site.copy("data", "copy");
    site.run(
        &site.start("data", "--archive @archive").unwrap(),
        "archive mark @archive later",
        true,
    );
    // Mimic a disk snapshot, which is not recognizable as a copy.
    site.ctl("moved @copy --yes-the-original-is-stopped-for-good", true);
    // The copy reaches higher indexes than the archive has.
    let copy = site.start("copy", "").unwrap();
    (0..50).for_each(|_| drop(ask(&copy, "MSET k 5 x 6")));
    copy.stop().unwrap();
    site.start("other", "").unwrap().stop().unwrap();
    for (name, error) in [("other", "other data"), ("copy", "this server lacks")] {
        let server = site.start(name, "--archive @archive").unwrap();
        server.client().unwrap().await_reply("INFO archive", error).unwrap();
    }
}

#[test]
fn expiry_spares_the_window_and_a_running_restore() {
    let (site, server, mut client) = filled();
    let hold = site.path(&format!("archive/holds/{}-0-0", i64::MAX));
    std::fs::create_dir_all(hold.parent().unwrap())
        .and_then(|()| std::fs::write(&hold, ""))
        .unwrap();
    for count in [2, 3] {
        client.run("ARCHIVE BASE").unwrap();
        client.await_reply("INFO archive", &format!("archive_bases:{count}")).unwrap();
    }
    site.ctl("archive expire @archive --window 100ms", false);
    assert!(site.ctl("archive expire @archive --window 100ms --force", true).contains("stay"));
    let bases = || std::fs::read_dir(site.path("archive/base")).unwrap().count();
    assert_eq!(bases(), 3);
    std::fs::remove_file(hold).unwrap();
    site.ctl("archive expire @archive", true);
    assert!(bases() < 3);
    site.ctl("restore @archive --to-mark full --dry-run", false);
    site.run(&server, "archive mark @archive later", true);
    site.ctl("archive verify @archive", true);
}

#[test]
fn an_archive_that_comes_back_keeps_its_past() {
    let (site, server, mut client) = filled();
    let rename = |from, to| std::fs::rename(site.expand(from), site.expand(to)).unwrap();
    // Mimic a volume that is unmounted and mounted again.
    rename("@archive", "@volume");
    client.await_reply("INFO archive", "archive_status:failing").unwrap();
    site.run(&server, "archive rehearse", false);
    std::fs::create_dir_all(site.expand("@archive/drafts")).unwrap();
    client.await_reply("INFO archive", "archive_status:ok").unwrap();
    for round in 0..8 {
        site.run(&server, &format!("archive mark @archive astray{round}"), true);
    }
    rename("@archive", "@covered");
    client.await_reply("INFO archive", "archive_status:failing").unwrap();
    rename("@volume", "@archive");
    client.await_reply("INFO archive", "archive_status:ok").unwrap();
    client.run("ARCHIVE BASE").unwrap();
    client.await_reply("INFO archive", "archive_bases:2").unwrap();
    site.ctl("restore @archive --to-mark full --dry-run", true);
    // Stopped, since the server would replace the base.
    server.stop().unwrap();
    rename("@archive/base", "@lost");
    let other = site.start("other", "").unwrap();
    assert!(site.run(&other, "archive mark @archive late", false).contains("is missing"));
}

#[test]
fn lost_objects_are_reported_and_replaced_by_a_new_base() {
    let (site, server, mut client) = filled();
    let digest = ask(&server, "DEBUG DIGEST");
    std::fs::rename(site.path("archive/base"), site.path("lost")).unwrap();
    client.await_reply("INFO archive", "archive_bases:2").unwrap();
    site.run(&server, "archive mark @archive first", true);
    let objects = std::fs::read_dir(site.path("archive/log")).unwrap();
    let newest = objects.map(|it| it.unwrap().path()).min().unwrap();
    site.run(&server, "archive mark @archive second", true);
    std::fs::remove_file(newest).unwrap();
    client.await_reply("INFO archive", "archive_bases:3").unwrap();
    assert!(site.run(&server, "status", true).contains("2 gaps"));
    assert_eq!(site.ctl("archive list @archive", true).matches("objects are missing").count(), 2);
    site.ctl("restore @archive --latest --dir @new", true);
    assert_eq!(ask(&site.start("new", "").unwrap(), "DEBUG DIGEST"), digest);
}

#[test]
fn stop_archives_the_last_writes_and_a_copy_continues_only_after_moved() {
    let (site, server, mut client) = filled();
    client.run("SET k last").unwrap();
    server.stop().unwrap();
    site.copy("data", "copy");
    let before = site.files("archive");
    assert!(before.keys().all(|path| path.metadata().unwrap().mode() & 0o077 == 0));
    for (archive, says) in [("own", "status:ok"), ("archive", "is a copy"), ("own", "status:ok")] {
        let copy = site.start("copy", &format!("--archive @{archive}")).unwrap();
        ask(&copy, "SET k copy");
        copy.client().unwrap().await_reply("INFO archive", says).unwrap();
        site.run(&copy, "status", archive == "own");
        copy.stop().unwrap();
    }
    assert!(site.files("archive") == before);
    site.ctl("restore @archive --latest --dir @new", true);
    assert_eq!(ask(&site.start("new", "").unwrap(), "GET k"), "last");
    site.ctl("moved @copy --yes-the-original-is-stopped-for-good", true);
    site.run(&site.start("copy", "--archive @archive").unwrap(), "archive mark @archive on", true);
}

#[test]
fn undo_flush_restores_exactly_the_keys_not_written_since() {
    let (site, server, mut client) = filled();
    site.run(&server, "undo-flush @archive", false);
    let values = "DEBUG DIGEST-VALUE brief hash stream long list";
    let digests = ask(&server, values);
    let mut run = |commands: &str| commands.split("; ").for_each(|it| _ = client.run(it).unwrap());
    run("MSET gone 1 renamed 1 earlier 1; SELECT 3; SET far 1; SELECT 0");
    // One entry has writes before, between and after two flushes.
    run("MULTI; SET last 1; DEL earlier; FLUSHALL; SET between 1; FLUSHDB; RPUSH x new; EXEC");
    assert!(server.await_line("flushed a database", Duration::from_secs(60)).is_some());
    site.run(&server, "archive mark @archive flushed", true);
    run("MSET k 250 gone 2 other 2; RENAME other renamed; DEL gone renamed; SWAPDB 3 4");
    assert!(site.ctl("archive describe @archive", true).contains("db0 db3"));
    let said = site.run(&server, "undo-flush @archive", false);
    assert!(
        said.contains("imported 8 keys of 8") && said.contains("displaced   db0 \"k\""),
        "{said}"
    );
    let restore = said.lines().last().unwrap().strip_prefix("quoring-ctl ").unwrap();
    site.ctl(&restore.replace("NEW", "@before"), true);
    assert_eq!(ask(&site.start("before", "").unwrap(), "EXISTS k"), "1");
    assert_eq!(ask(&server, values), digests);
    let state = ["GET k", "LLEN x", "EXISTS last between", "EXISTS gone renamed earlier"];
    assert_eq!(state.map(|command| ask(&server, command)), ["250", "1", "2", "0"]);
    run("DEL last; SELECT 4");
    // The keys that the first run has restored are not displaced.
    let again = site.run(&server, "undo-flush @archive", false);
    assert!(again.contains("imported 0 keys"), "{again}");
    assert_eq!(again.matches("displaced").count(), said.matches("displaced").count(), "{again}");
    assert_eq!([client.run("GET far").unwrap().flat(), ask(&server, "DBSIZE")], ["1", "8"]);
    server.stop().unwrap();
    let audit = std::fs::read_to_string(site.path("audit")).unwrap();
    assert!(audit.contains(r#""command":"flushall","db":0,"keys":11"#), "{audit}");
}

#[test]
fn event_streams_survive_undo_flush_and_delete_keys() {
    let (site, server, mut client) = filled();
    client.run("CONFIG SET event-stream-classes A").unwrap();
    (0..50).for_each(|number| _ = client.run(&format!("SET new:{number} 1")).unwrap());
    let streams = ask(&server, "EVENTSTREAMS");
    for stream in streams.split(' ') {
        assert_eq!(ask(&server, &format!("XGROUP CREATE {stream} g 0 MKSTREAM")), "OK");
    }
    site.run(&server, "archive mark @archive streamed", true);
    client.run("FLUSHALL").unwrap();
    site.run(&server, "undo-flush @archive", true);
    site.run(&server, "delete-keys *:*", true);
    for stream in streams.split(' ') {
        assert_eq!(ask(&server, &format!("XGROUP DESTROY {stream} g")), "1");
    }
}

#[test]
fn import_keeps_events_that_are_newer_than_those_of_the_target() {
    let site = Site::new().unwrap();
    let [source, whole, trimmed] = ["source", "whole", "trimmed"]
        .map(|it| site.start(it, "--event-stream-classes A").unwrap());
    let stream = ask(&source, "EVENTSTREAMS").split(' ').next().unwrap().to_string();
    let tag = stream.strip_prefix("__events__:").unwrap();
    for target in [&whole, &trimmed] {
        ask(target, &format!("SET {tag}smoke 1"));
        ask(target, &format!("DEL {tag}smoke"));
    }
    ask(&trimmed, &format!("XTRIM {stream} MAXLEN 1"));
    ask(&source, &format!("XGROUP CREATE {stream} g 0 MKSTREAM"));
    (0..50).for_each(|it| _ = ask(&source, &format!("XADD {stream} * event set key old{it}")));
    site.run(&source, "export @all.rdb", true);
    let unread = |server| {
        ask(server, &format!("XREADGROUP GROUP g c STREAMS {stream} >")).matches("old").count()
    };
    assert!(!site.run(&whole, "import @all.rdb", true).contains("unread"));
    assert_eq!(unread(&whole), 50);
    site.run(&whole, "import @all.rdb", true);
    assert_eq!(ask(&whole, &format!("XLEN {stream}")), "52", "a second import adds nothing");
    assert!(site.run(&trimmed, "import @all.rdb", false).contains("50 unread events"));
    site.run(&trimmed, "import @all.rdb --skip-unsupported", true);
    ask(&source, &format!("XADD {stream} * event set key newer"));
    site.run(&source, "export @newer.rdb", true);
    assert!(site.run(&whole, "import @newer.rdb", false).contains("51 unread events"));
}

#[test]
fn flush_counts_the_events_of_a_stream_that_a_split_has_retired() {
    let site = Site::new().unwrap();
    let start = |shards| site.start("data", &format!("--event-stream-classes A --shards {shards}"));
    let server = start(2).unwrap();
    for stream in ask(&server, "EVENTSTREAMS").split(' ') {
        ask(&server, &format!("XGROUP CREATE {stream} g 0 MKSTREAM"));
    }
    (0..100).for_each(|it| _ = ask(&server, &format!("SET key{it} 1")));
    server.stop().unwrap();
    let server = start(3).unwrap();
    ask(&server, "FLUSHALL");
    server.client().unwrap().await_reply("INFO all", "event_stream_lost_events:100\r").unwrap();
}

#[test]
fn stream_that_a_split_has_retired_is_not_evicted() {
    let site = Site::new().unwrap();
    let start = |shards| site.start("data", &format!("--event-stream-classes A --shards {shards}"));
    let server = start(2).unwrap();
    (0..100).for_each(|it| _ = ask(&server, &format!("SET key{it} 1")));
    let streams = ask(&server, "EVENTSTREAMS");
    server.stop().unwrap();
    let server = start(3).unwrap();
    ask(&server, "CONFIG SET maxmemory 1 maxmemory-policy allkeys-random");
    server.client().unwrap().await_reply("SET key0 2", "OOM").unwrap();
    assert_eq!(ask(&server, "KEYS key*"), "");
    assert_eq!(ask(&server, &format!("EXISTS {streams}")), "2");
}

#[test]
fn copy_that_has_grown_into_a_cluster_stays_out_of_the_archive() {
    let (site, server, _) = filled();
    server.stop().unwrap();
    site.copy("data", "copy");
    let before = site.files("archive");
    let (port, token) = (Port::reserve().unwrap(), "a-token-for-tests");
    std::fs::write(site.path("token"), token).unwrap();
    let copy = site.start("copy", "--archive @archive").unwrap();
    let ports = [(); 2].map(|()| Port::reserve().unwrap());
    let nodes = ports.each_ref().map(|Port { number, .. }| {
        let flags = format!(
            "--join 127.0.0.1:{} --peer-port {number} --cluster-token {token}",
            port.number
        );
        let flags = site.expand(&format!("{flags} --archive @archive --archive-every 200ms"));
        let flags = Vec::from_iter(flags.split(' '));
        Server::start_waiting(&site.path(&number.to_string()), &flags).unwrap()
    });
    let grow =
        format!("grow --token-file @token --advertise 127.0.0.1 --peer-port {}", port.number);
    site.run(&copy, &grow, true);
    site.run(&copy, "drain 1", true);
    nodes[0].client().unwrap().await_reply("SET k copy", "OK").unwrap();
    for node in &nodes {
        node.client().unwrap().await_reply("INFO archive", "is a copy").unwrap();
    }
    assert!(site.files("archive") == before);
}

#[test]
fn restart_while_the_archive_is_unmounted_begins_no_other() {
    let (site, server, _) = filled();
    server.stop().unwrap();
    std::fs::rename(site.path("archive"), site.path("volume")).unwrap();
    let server = site.start("data", "--archive @archive").unwrap();
    let mut client = server.client().unwrap();
    client.await_reply("INFO archive", "archive_status:failing").unwrap();
    assert!(!site.path("archive").exists());
    std::fs::rename(site.path("volume"), site.path("archive")).unwrap();
    client.await_reply("INFO archive", "archive_status:ok").unwrap();
    site.ctl("restore @archive --to-mark full --dry-run", true);
}

#[test]
fn undo_flush_restores_indexes_and_their_aliases() {
    let (site, server, mut client) = filled();
    for command in [
        "FT.CREATE i PREFIX 1 hash SCHEMA t TEXT",
        "FT.ALIASADD a i",
        "FT.SYNUPDATE i g x y",
        "FT.DICTADD d Word",
    ] {
        client.run(command).unwrap();
    }
    site.run(&server, "archive mark @archive indexed", true);
    client.run("FLUSHALL").unwrap();
    site.run(&server, "undo-flush @archive", true);
    assert_eq!(ask(&server, "FT.SEARCH a * NOCONTENT"), "1 hash");
    assert_eq!(["FT.SYNDUMP a", "FT.DICTDUMP d"].map(|it| ask(&server, it)), ["x g y g", "Word"]);
    client.run("FT.DROPINDEX i").unwrap();
    site.run(&server, "undo-flush @archive", true);
    assert_eq!(ask(&server, "FT._LIST"), "", "an index that was dropped since stays dropped");
}

#[test]
fn tools_keep_other_files_and_warn_of_missing_settings() {
    let (site, server, _client) = filled();
    std::fs::write(site.path("notes"), "not a dump").unwrap();
    assert!(site.run(&server, "export @notes", false).contains("is not an RDB file"));
    assert_eq!(std::fs::read(site.path("notes")).unwrap(), b"not a dump");
    (0..2).for_each(|_| _ = site.run(&server, "export @dump --format redis-8.8", true));
    site.run(&server, "archive mark @archive now", true);
    assert!(site.ctl("restore @archive --latest --dir @new", true).contains("other settings"));
}

#[test]
fn interrupted_restore_is_named_and_finishes_without_overwriting() {
    let (site, server, _) = filled();
    let target = site.start("target", "").unwrap();
    // The restore fails in the middle of the long string.
    ask(&target, "ACL SETUSER default -append");
    site.run(&target, "restore @archive --latest --all", false);
    assert!(ask(&target, "SET k early").starts_with("LOADING"));
    let refusal = site.run(&target, "restore @archive --latest --keys k", false);
    assert!(refusal.contains("the database is incomplete"), "{refusal}");
    // An operator opens it as it is.
    assert_eq!(["LOADING END", "EXISTS long"].map(|command| ask(&target, command)), ["OK", "0"]);
    assert!(site.run(&target, "status", false).contains("restore --latest --all"));
    ask(&target, "ACL SETUSER default +append");
    ask(&target, "SET k newer");
    ask(&server, "SET later 1");
    site.run(&server, "archive mark @archive later", true);
    site.run(&target, "restore @archive --latest --all", true);
    site.run(&target, "status", true);
    let state = || ["GET k", "STRLEN long", "DBSIZE"].map(|command| ask(&target, command));
    assert_eq!(state(), ["newer", "700003", "7"]);
    site.run(&target, "restore @archive --latest --all", false);
    ask(&target, "SET long short");
    let said = site.run(&target, "restore @archive --latest --all --only-missing", true);
    assert!(said.contains("imported 1 keys of 8\n7 existing keys were kept"), "{said}");
    assert_eq!(state(), ["newer", "5", "8"]);
    let said = site.run(&target, "restore @archive --latest --keys k --keys long", true);
    assert!(said.contains("2 existing keys were overwritten"), "{said}");
    assert_eq!(state(), ["1", "700003", "8"]);
}

#[test]
fn tools_write_as_the_owner_of_the_archive() {
    let (site, _server, _) = filled();
    // Only root can change the owner.
    let _ = std::os::unix::fs::chown(site.path("archive/drafts"), Some(12345), None);
    site.ctl("archive verify @archive", true);
    let [drafts, holds] =
        ["archive/drafts", "archive/holds"].map(|name| site.path(name).metadata().unwrap());
    assert_eq!((holds.uid(), holds.mode() & 0o777), (drafts.uid(), 0o700));
}
