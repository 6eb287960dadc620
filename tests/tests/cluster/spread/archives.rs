//! Tests the archive of a cluster with spread (per-shard) leaders.

use std::ffi::OsStr;
use std::sync::atomic::{AtomicBool, Ordering};

use harness::cluster::SHARDS;
use harness::server::ctl;
use harness::site::Site;
use harness::{Client, Server};

use super::nodes::{Nodes, await_that, key_of};

/// Ends the writer, also after a failed assertion.
struct Stop<'a>(&'a AtomicBool);

impl Drop for Stop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

#[test]
fn marks_are_restored_with_their_causes_through_moves_and_a_kill() {
    let folder = tempfile::tempdir().unwrap();
    let archive = folder.path().join("archive").display().to_string();
    let flags = format!(" --archive {archive} --archive-every 1s");
    let mut nodes = Nodes::start_with(3, "1000", &flags);
    nodes.order("leaders spread --replicas 2");
    nodes.order("balance off");
    let (stops, mut router) = (AtomicBool::new(false), nodes.router());
    let mark = |nodes: &Nodes, name: &str| {
        let at_least: u64 =
            nodes.router().repeat(&format!("GET {}", key_of(0, "n"))).parse().unwrap();
        nodes.ctl_until(&format!("archive mark {archive} {name}"), |is_done, said| {
            is_done || said.contains("this mark exists")
        });
        (name.to_owned(), at_least)
    };
    router.repeat(&format!("SET {} 0", key_of(0, "n")));
    // The feed begins at the first base backup, which must precede the writer.
    mark(&nodes, "start");
    let marks = std::thread::scope(|scope| {
        let _stop = Stop(&stops);
        // Each write is sent after the answer to the one before, which another node may have given.
        scope.spawn(|| {
            for number in (1u64..).take_while(|_| !stops.load(Ordering::Relaxed)) {
                for shard in 0..SHARDS {
                    router.repeat(&format!("SET {} {number}", key_of(shard, "n")));
                }
            }
        });
        let spread = mark(&nodes, "spread");
        for shard in [1, 2] {
            let voters = nodes.shards().remove(shard).voters;
            let to = (1..=3).find(|node| !voters.contains(node)).unwrap();
            nodes.move_replica(shard, voters[0], to);
            nodes.move_lead(shard, to);
        }
        let moved = mark(&nodes, "moved");
        nodes.move_lead(0, 2);
        nodes.cluster.kill(1).unwrap();
        nodes.restart(2);
        [spread, moved, mark(&nodes, "killed")]
    });
    assert!(nodes.order("archive rehearse").starts_with("ok"));
    // Missing entries would have forced another base backup.
    nodes.await_reply(1, "INFO archive", "archive_bases:1\r");

    // The feed has every value of a key, in order. The writer may have repeated some.
    let words = ["changes", &archive, "--keys", &key_of(1, "n")];
    let (is_done, said) = ctl(&words.map(OsStr::new)).unwrap();
    let mut values: Vec<_> = said.lines().filter_map(|line| line.rsplit('"').nth(1)).collect();
    values.dedup();
    assert!(is_done && values.len() as u64 + 1 >= marks[2].1, "{said}");
    assert!(values.iter().zip(1..).all(|(value, number)| value.parse() == Ok(number)), "{said}");

    for (name, at_least) in marks {
        let directory = folder.path().join(&name);
        let words = format!("restore {archive} --to-mark {name} --dir {}", directory.display());
        let (is_done, said) = ctl(&words.split(' ').map(OsStr::new).collect::<Vec<_>>()).unwrap();
        assert!(is_done, "{said}");
        let server = Server::start(&directory, &[]).unwrap();
        let client = &mut server.client().unwrap();
        let mut get = |shard| client.run(&format!("GET {}", key_of(shard, "n"))).unwrap().flat();
        let found: Vec<u64> = (0..SHARDS).map(|shard| get(shard).parse().unwrap_or(0)).collect();
        assert!(found.is_sorted_by(|one, next| one >= next), "{name}: {found:?}");
        assert!(found[0] >= at_least && found[0] - found[SHARDS - 1] <= 1, "{name}: {found:?}");
    }
}

#[test]
fn flush_is_undone_a_lost_base_is_replaced_and_a_stop_archives_the_rest() {
    let site = Site::new().unwrap();
    let flags = site.expand(" --archive @archive --archive-every 200ms");
    let mut nodes = Nodes::start_with(3, "3000", &flags);
    nodes.order("leaders spread");
    nodes.order("balance off");
    let mark = |name: usize| {
        let words = site.expand(&format!("archive mark @archive {name}"));
        nodes.ctl_until(&words, |is_done, said| is_done || said.contains("this mark exists"));
    };
    let run = |command: &str| -> Vec<String> {
        let on = |shard| nodes.router().repeat(&format!("{command} {}", key_of(shard, "n")));
        (0..SHARDS).map(on).collect()
    };
    // A restore point separates the keys from the flush at the cluster's start.
    mark(0);
    run("INCR");
    // A shard whose leader changes between two nodes' flushes is missed.
    for round in (1..).take_while(|_| run("EXISTS") != ["0"; SHARDS]) {
        assert!(round < 20, "FLUSHALL leaves keys");
        mark(round);
        nodes.ask(1 + round % 3, "FLUSHALL");
    }
    nodes.ctl_until(&site.expand("undo-flush @archive"), |is_done, _| is_done);
    std::fs::rename(site.path("archive/base"), site.path("lost")).unwrap();
    nodes.await_reply(1, "INFO archive", "archive_bases:2");
    assert_eq!(run("INCR"), ["2"; SHARDS]);
    (0..3).for_each(|place| nodes.cluster.stop(place).unwrap());
    site.ctl("restore @archive --latest --dir @new", true);
    let server = site.start("new", "").unwrap();
    for key in (0..SHARDS).map(|shard| key_of(shard, "n")) {
        assert_eq!(server.client().unwrap().run(&format!("GET {key}")).unwrap().flat(), "2");
    }
}

#[test]
fn base_uploads_only_the_shards_that_changed_much_and_the_entries_of_others() {
    let site = Site::new().unwrap();
    let flags = site.expand(" --archive @archive --archive-every 200ms");
    let nodes = Nodes::start_with(3, "3000", &flags);
    let mut rng = engine::rng::Rng::new(1);
    let mut noise =
        || String::from_iter((0..100_000).map(|_| char::from(b'0' + rng.below(64) as u8)));
    let set = |shard, name, value: &str| {
        assert_eq!(nodes.router().repeat(&format!("SET {} {value}", key_of(shard, name))), "OK");
    };
    let size = || site.files("archive/base").values().map(Vec::len).sum::<usize>();
    let await_bases = |count: usize| {
        await_that("a base", || {
            nodes.ask(1, "ARCHIVE MARK cut");
            let info = nodes.ask(1, "INFO archive");
            let field = info.lines().find_map(|line| line.strip_prefix("archive_bases:"));
            field.unwrap().parse::<usize>().unwrap() >= count
        })
    };
    await_bases(1);
    (0..SHARDS).for_each(|shard| set(shard, "large", &noise()));
    nodes.order("leaders spread --replicas 2");
    nodes.ask(1, "ARCHIVE BASE");
    await_bases(2);

    let (before, replaced) = (size(), noise());
    (0..SHARDS).for_each(|shard| set(shard, "small", "changed"));
    set(1, "large", &replaced);
    nodes.ctl_until(&site.expand("archive mark @archive changed"), |is_done, said| {
        is_done || said.contains("this mark exists")
    });
    nodes.ask(1, "CONFIG SET archive-base-every 500ms");
    await_bases(3);
    assert!((100_000..150_000).contains(&(size() - before)), "{} after {before}", size());
    site.ctl("restore @archive --latest --dir @new", true);
    let server = site.start("new", "").unwrap();
    let get = |key: String| server.client().unwrap().run(&format!("GET {key}")).unwrap().flat();
    assert!((0..SHARDS).all(|shard| get(key_of(shard, "small")) == "changed"));
    assert!(get(key_of(1, "large")) == replaced && get(key_of(2, "large")).len() == 100_000);
}

#[test]
fn lost_shards_are_restored_alone_and_their_old_nodes_stay_out() {
    let folder = tempfile::tempdir().unwrap();
    let archive = folder.path().join("archive").display().to_string();
    let mut nodes =
        Nodes::start_with(5, "2000", &format!(" --archive {archive} --archive-every 200ms"));
    nodes.order("leaders spread --replicas 2");
    nodes.order("balance off");
    // Shard 1 will lose all copies, shard 2 its majority, and shard 3 nothing.
    for (shard, wanted) in [(1, [4, 5]), (2, [3, 4]), (3, [1, 2])] {
        let voters = nodes.shards().remove(shard).voters;
        let surplus = voters.iter().filter(|node| !wanted.contains(node));
        for (from, to) in surplus.zip(wanted.iter().filter(|node| !voters.contains(node))) {
            nodes.move_replica(shard, *from, *to);
        }
    }
    let mark = |nodes: &Nodes, name: &str| {
        nodes.ctl_until(&format!("archive mark {archive} {name}"), |is_done, said| {
            is_done || said.contains("this mark exists")
        });
    };
    let run = |nodes: &Nodes, shard, command: &str| {
        nodes.router().repeat(&command.replace("KEY", &key_of(shard, "k")))
    };
    // Several pieces, even if compressed.
    let value: String =
        (1..60_000u64).map(|n| n.wrapping_mul(0x9E37_79B9_7F4A_7C15).to_string()).collect();
    (0..SHARDS).for_each(|shard| drop(run(&nodes, shard, &format!("SET KEY {value}"))));
    mark(&nodes, "before");
    assert!(nodes.ask(1, "NODES RESTORE 1").contains("shard 1 is not"));
    for place in [3, 4] {
        nodes.cluster.kill(place).unwrap();
    }
    assert_eq!(run(&nodes, 3, "SET KEY newer"), "OK");

    let restore = format!("restore-shard {archive} --wait 60 --lost-nodes 4");
    nodes.ctl_until(&restore, |is_done, said| !is_done && said.contains("node 5 is down"));
    nodes.ctl_until(&format!("{restore},5"), |is_done, said| {
        !is_done && said.contains("shards 1,2\n")
    });
    for _ in 0..2 {
        nodes.order(&format!("{restore},5 --yes-i-accept-losing-acknowledged-writes"));
    }
    assert_eq!(run(&nodes, 3, "GET KEY"), "newer");
    assert_eq!(run(&nodes, 1, "SET KEY2 after"), "OK");
    mark(&nodes, "after");
    nodes.cluster.kill(0).unwrap();
    nodes.restart(1);
    assert!((0..3).all(|shard| run(&nodes, shard, "GET KEY") == value));

    for node in [4, 5] {
        nodes.launch(node);
    }
    for node in [4, 5] {
        await_that("an old node learns of its removal", || {
            let Ok(mut client) = Client::connect(nodes.address(node)) else { return false };
            let mut ask =
                |command: &str| client.run(command).map(|it| it.flat()).unwrap_or_default();
            assert_ne!(ask(&format!("SET {} stale", key_of(1, "k2"))), "OK");
            ask("INFO server").contains("removed")
        });
    }
    assert_eq!(run(&nodes, 1, "GET KEY2"), "after");
}

#[test]
fn split_continues_the_archive_and_spread_leaders_share_it() {
    let site = Site::new().unwrap();
    let nodes = Nodes::start_with(3, "3000", &format!(" {}", site.expand("--archive @a")));
    let mark = |name: &str| {
        assert_eq!(nodes.router().repeat(&format!("SET k {name}")), "OK");
        nodes.ctl_until(&site.expand(&format!("archive mark @a {name}")), |is_done, said| {
            is_done || said.contains("this mark exists")
        });
    };
    mark("before");
    nodes.ctl_until("split --shards 6 --wait 60", |is_done, _| is_done);
    mark("after");
    nodes.ctl_until("leaders spread --replicas 2", |is_done, _| is_done);
    mark("spread");
    nodes.order("split --shards 12 --wait 60");
    mark("online");
    for name in ["before", "after", "spread", "online"] {
        site.ctl(&format!("restore @a --to-mark {name} --dir @{name}"), true);
        let restored = site.start(name, "").unwrap();
        assert_eq!(restored.client().unwrap().run("GET k").unwrap().flat(), name);
    }
}
