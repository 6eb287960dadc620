//! The archive of a lone server in a directory, and `quoring-ctl restore`.

use tests::harness::site::Site;
use tests::harness::{Client, Server, Value};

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
    let server = site.start("data", "--archive @archive").unwrap();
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
    site.ctl("restore @archive --to-mark full --dir @more --shards 5", true);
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

    let objects = std::fs::read_dir(archive.join("log")).unwrap().map(|it| it.unwrap().path());
    let largest = objects.max_by_key(|path| path.metadata().unwrap().len()).unwrap();
    let mut bytes = std::fs::read(&largest).unwrap();
    *bytes.iter_mut().nth_back(20).unwrap() ^= 1;
    std::fs::write(largest, bytes).unwrap();
    for words in ["archive rehearse", "restore @archive --latest --dir @new"] {
        assert!(site.run(&server, words, false).contains("damaged at offset"));
    }
    site.ctl("archive verify @archive", false);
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
    let copied = std::process::Command::new("cp")
        .args(["-a", "data", "copy"])
        .current_dir(site.path(""))
        .status();
    assert!(copied.unwrap().success());
    site.run(
        &site.start("data", "--archive @archive").unwrap(),
        "archive mark @archive later",
        true,
    );
    // The copy comes to higher indexes than the archive has.
    let copy = site.start("copy", "").unwrap();
    (0..50).for_each(|_| drop(ask(&copy, "MSET k 5 x 6")));
    copy.stop().unwrap();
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
    // As a volume that goes, leaves an empty mount point, and is mounted again.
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
    rename("@archive/base", "@lost");
    assert!(site.run(&server, "archive mark @archive late", false).contains("is missing"));
}
