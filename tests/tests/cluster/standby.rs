//! Tests standbys and their promotion, with standalone servers and clusters.

use std::time::{Duration, Instant};

use archive::catalogue::log_name;
use archive::standby::promotion::{Status, Step, planned};
use harness::site::Site;
use harness::{Cluster, Server, Value};

const KEY: &str = "--encryption-key file:@key";

const FILL: &[&str] = &[
    "MSET k 1 x 2",
    "SET brief 1 EX 1000",
    "HSETEX doc:1 EX 1000 FIELDS 1 t red",
    "XADD stream * f v",
    "JSON.SET json $ [1,{\"a\":2}]",
    "BF.ADD filter a",
    "SETRANGE long 9000000 end",
    "EVAL for\tn=1,9000\tdo\tredis.call('RPUSH','list',n..'-element')end 0",
    "COPY list copy DB 3 REPLACE",
    "ACL SETUSER reader on >secret",
    "FUNCTION LOAD REPLACE #!lua\tname=a\nredis.register_function('f',function()return(7)end)",
];

pub(crate) fn ask(server: &Server, command: &str) -> String {
    server.client().unwrap().run(command).unwrap().flat()
}

#[track_caller]
pub(crate) fn wait(server: &Server, command: &str, part: &str) {
    server.client().unwrap().await_reply(command, part).unwrap();
}

#[track_caller]
fn await_equal(standby: &Server, primary: &Server) {
    wait(standby, "DEBUG DIGEST", &ask(primary, "DEBUG DIGEST"));
}

fn fill(server: &Server) {
    let mut client = server.client().unwrap();
    for command in FILL {
        client.send(&command.split(' ').collect::<Vec<_>>()).unwrap();
        assert!(!matches!(client.read().unwrap(), Value::Error(_)), "{command}");
    }
}

pub(crate) fn archived(site: &Site, name: &str, flags: &str) -> Server {
    let server = site.start(name, flags).unwrap();
    wait(&server, "INFO archive", "archive_status:ok");
    server
}

pub(crate) fn pair() -> (Site, Server, Server) {
    let site = Site::new().unwrap();
    let primary = archived(&site, "east", "--archive @a --shards 3");
    ask(&primary, "MSET k 1 x 2");
    let standby = archived(&site, "west", "--archive @b --standby-of @a");
    await_equal(&standby, &primary);
    (site, primary, standby)
}

/// `Cluster::leader` needs a write.
pub(crate) fn leader_of(cluster: &Cluster) -> usize {
    let mut running = (0..3).filter(|place| cluster.servers[*place].is_some());
    running.clone().for_each(|place| cluster.await_reply(place, "GET x", "2").unwrap());
    running.find(|place| cluster.ask_at(*place, "ROLE").unwrap().flat().contains("master")).unwrap()
}

pub(crate) fn switch(site: &Site, standby: &Server, primary: &Server) {
    let said = site.run(standby, &format!("promote --primary {}", primary.address()), true);
    assert!(said.contains("is the primary. Move the clients now."), "{said}");
}

#[test]
fn switch_fails_while_the_old_primary_cannot_follow() {
    let (site, primary, standby) = pair();
    switch(&site, &standby, &primary);
    std::fs::rename(site.path("b"), site.path("away")).unwrap();
    wait(&primary, "INFO standby", "standby_status:failing");
    let again = format!("promote --timeout 1s --primary {}", primary.address());
    let said = site.run(&standby, &again, false);
    assert!(said.contains("Move the clients") && said.contains("cannot follow"), "{said}");
}

#[test]
fn encrypted_cluster_follows_through_a_failover_and_switches_without_a_copy() {
    let site = Site::new().unwrap();
    std::fs::write(site.path("key"), "1".repeat(64)).unwrap();
    let first = site.start("east", &format!("--shards 4 {KEY}")).unwrap();
    fill(&first);
    ask(&first, "FT.CREATE i PREFIX 1 doc: SCHEMA t TAG");
    first.stop().unwrap();
    let primary = archived(&site, "east", &format!("--archive @a {KEY}"));
    let flags = "--standby-of @a --archive @b --archive-every 200ms --election-timeout-ms 3000";
    let flags = site.expand(&format!("{flags} {KEY}"));
    let mut cluster = Cluster::start_with(3, &flags.split(' ').collect::<Vec<_>>()).unwrap();
    leader_of(&cluster);
    fill(&primary);
    cluster.kill(leader_of(&cluster)).unwrap();
    fill(&primary);
    let leader = leader_of(&cluster);
    let follower = (0..3).filter(|it| *it != leader).find_map(|it| cluster.servers[it].as_ref());
    let standby = follower.unwrap();
    await_equal(standby, &primary);
    wait(standby, "FT.SEARCH i @t:{red} NOCONTENT", "doc:1");
    assert_eq!(ask(standby, "AUTH reader secret"), "OK");

    switch(&site, standby, &primary);
    assert_eq!(["INCR k", "FCALL f 0"].map(|it| ask(standby, it)), ["2", "7"]);
    assert!(ask(&primary, "INCR k").contains("READONLY"));
    wait(&primary, "GET k", "2");
    assert!(ask(&primary, "INFO standby").contains("standby_shard_loads:0"));
    switch(&site, &primary, standby);
    assert_eq!(ask(&primary, "INCR k"), "3");
    await_equal(standby, &primary);
}

#[test]
fn spread_standby_with_a_temporary_index_is_not_promoted() {
    let site = Site::new().unwrap();
    let primary = archived(&site, "east", "--archive @a --shards 4");
    ask(&primary, "SET x 2");
    let flags = "--standby-of @a --archive @b --archive-every 200ms --election-timeout-ms 3000";
    let flags = site.expand(&format!("{flags} --cluster-enabled yes"));
    let cluster = Cluster::start_with(3, &flags.split(' ').collect::<Vec<_>>()).unwrap();
    let standby = cluster.servers[leader_of(&cluster)].as_ref().unwrap();
    site.run(standby, "leaders spread", true);
    ask(&primary, "FT.CREATE i PREFIX 1 doc: TEMPORARY 1000 SCHEMA t TAG");
    wait(standby, "INFO search", "search_temporary_indexes:1");
    for command in [&format!("promote --primary {}", primary.address()), "promote --force"] {
        assert!(site.run(standby, command, false).contains("TEMPORARY"));
    }
    site.run(standby, "leaders together", true);
    switch(&site, standby, &primary);
}

#[test]
fn standby_waits_before_an_array_and_loses_nothing() {
    check_wait_for_a_higher_cluster_version("ARSET new 7 element");
}

#[test]
fn standby_waits_before_a_member_that_expires_and_loses_nothing() {
    check_wait_for_a_higher_cluster_version("SADDEX new EX 9000 MEMBERS 1 member");
}

fn check_wait_for_a_higher_cluster_version(write: &str) {
    let site = Site::new().unwrap();
    let primary = archived(&site, "east", "--archive @a --shards 4");
    ask(&primary, "MSET k 1 x 2");
    let flags = site.expand("--standby-of @a --archive-every 200ms");
    let cluster = Cluster::start_at_version(11, &Vec::from_iter(flags.split(' '))).unwrap();
    leader_of(&cluster);
    ask(&primary, write);
    ask(&primary, "SET later 1");
    let is_waiting = |server: &&Server| {
        ask(server, "INFO standby").contains("version 12, and the standby has version 11")
    };
    let began = Instant::now();
    let standby = loop {
        match cluster.servers.iter().flatten().find(is_waiting) {
            Some(leader) => break leader,
            None => assert!(began.elapsed() < Duration::from_secs(60), "it never waits"),
        }
    };
    assert_eq!(ask(standby, "EXISTS new"), "0");
    wait(standby, "NODES RAISE-VERSION", "OK");
    await_equal(standby, &primary);
    assert!(ask(standby, "INFO standby").contains("standby_mismatches:0"));
}

#[test]
fn restore_from_the_archive_of_a_standby_needs_consent() {
    let (site, _primary, standby) = pair();
    site.run(&standby, "archive mark @b following", true);
    let said = site.ctl("restore @b --to-mark following --dir @copy", false);
    assert!(said.contains("part of a transaction") && said.contains(&site.expand("@a")), "{said}");
    site.ctl("restore @b --to-mark following --dir @copy --yes", true);
    assert_eq!(ask(&site.start("copy", "").unwrap(), "MGET k x"), "1 2");
}

#[test]
fn standby_changes_nothing_by_itself() {
    let (_site, primary, standby) = pair();
    for command in ["DEBUG SET-ACTIVE-EXPIRE 0", "SET brief 1 PX 1"] {
        ask(&primary, command);
    }
    wait(&standby, "DBSIZE", "3");
    let mut client = standby.client().unwrap();
    let writes = "SET k 2;MSET k 2 x 3;FLUSHALL;ACL SETUSER a;FUNCTION FLUSH;BLPOP l 0;DEBUG RELOAD;\
        FT.CREATE i SCHEMA t TAG;EVAL return(redis.call('DEL','k')) 0;MIGRATE 127.0.0.1 0 k 0 1";
    for command in writes.split(';') {
        assert!(client.run(command).unwrap().flat().contains("READONLY"), "{command}");
    }
    let reads = "WATCH brief;MULTI;GET brief;EXEC;MGET brief k x;KEYS *;SCAN 0;RANDOMKEY;TOUCH brief;\
        CONFIG SET maxmemory-policy allkeys-lru maxmemory 1;SET k 2;CONFIG SET maxmemory 0";
    reads.split(';').for_each(|command| drop(client.run(command).unwrap()));
    assert_eq!(["EXISTS brief", "DBSIZE"].map(|it| ask(&standby, it)), ["0", "3"]);
    ask(&primary, "GET brief");
    wait(&standby, "DBSIZE", "2");
    assert!(ask(&standby, "INFO standby").contains("standby_mismatches:0"));
}

#[test]
fn forced_promotion_leaves_out_a_delayed_mistake_and_seals_the_primary() {
    let (site, primary, standby) = pair();
    let other = site.start("north", "--standby-of @a --standby-delay 1h").unwrap();
    ask(&standby, "CONFIG SET standby-delay 1h");
    ask(&primary, "SET k good");
    site.run(&primary, "archive mark @a good", true);
    let good = jiff::Timestamp::now();
    ask(&primary, "FLUSHALL");
    site.run(&primary, "archive mark @a bad", true);
    assert!(site.run(&standby, "promote --force", false).contains("--to or --latest"));
    site.run(&standby, &format!("promote --force --to {good}"), true);
    assert_eq!(ask(&standby, "GETSET k new"), "good");
    assert!(site.ctl("changes @a --surplus", true).contains("flush"));
    assert!(site.run(&other, "promote --force --latest", false).contains("another standby"));

    wait(&primary, "STANDBY STATUS", "\"mode\":\"sealed\"");
    for server in [primary, standby] {
        server.kill().unwrap();
    }
    assert!(ask(&site.start("east", "").unwrap(), "SET k old").contains("READONLY"));
    let standby = site.start("west", "--archive @b --standby-of @a").unwrap();
    assert_eq!(ask(&standby, "GETSET k newer"), "new");
    ask(&other, "CONFIG SET standby-delay no");
    site.run(&other, "follow @b", true);
    await_equal(&other, &standby);
}

#[test]
fn further_standby_moves_to_the_new_primary_without_a_copy() {
    let (site, primary, standby) = pair();
    let other = site.start("north", "--standby-of @a").unwrap();
    await_equal(&other, &primary);
    let words = format!("promote --primary {}", primary.address());
    assert!(site.run(&other, &words, false).contains("--archive of its own"));
    site.run(&primary, &format!("promote --primary {}", standby.address()), false);
    let mut worker = primary.client().unwrap();
    worker.send(&["BLPOP", "jobs", "0"]).unwrap();
    wait(&primary, "INFO clients", "blocked_clients:1");
    switch(&site, &standby, &primary);
    assert!(worker.read().unwrap().flat().contains("UNBLOCKED"));
    wait(&other, "INFO standby", "the source has become a standby");
    assert!(site.run(&other, "promote --force", false).contains("handed over to another standby"));
    ask(&standby, "SET k new");
    site.run(&other, "follow @b", true);
    wait(&other, "GET k", "new");
    assert!(ask(&other, "INFO standby").contains("standby_shard_loads:3"));
    assert!(site.ctl("restore @a --latest --dir @refused", false).contains("was a standby"));
    site.ctl("restore @a --latest --dir @restored --yes", true);
    assert_eq!(ask(&site.start("restored", "").unwrap(), "SET k 1"), "OK");
}

#[test]
fn standby_outlives_a_split_and_the_loss_of_the_store() {
    let (site, primary, standby) = pair();
    primary.stop().unwrap();
    for (name, flags, cause) in [
        ("east", "--standby-of @b", "keys of its own"),
        ("new", "--standby-of @typo", "cannot read"),
        ("new", "--standby-of @a --shards 2", "has 3 shards"),
        ("new", "--standby-of @a --archive @a", "must differ"),
    ] {
        assert!(site.refuses(name, flags).unwrap().contains(cause), "{flags}");
    }
    let primary = archived(&site, "east", "--archive @c --shards 5");
    ask(&primary, "SET k split");
    let said = site.run(&standby, "follow @c", false);
    assert!(said.contains("has 5 shards"), "{said}");
    assert_eq!(ask(&standby, "GET k"), "1");
    standby.stop().unwrap();
    let standby = site.start("west", "--shards 5 --standby-of @a").unwrap();
    site.run(&standby, "follow @c", true);
    await_equal(&standby, &primary);

    primary.kill().unwrap();
    std::fs::remove_dir_all(site.path("c")).unwrap();
    site.run(&standby, "promote --force --timeout 1s", false);
    site.run(&standby, "promote --force --offline", true);
    assert_eq!(ask(&standby, "GETSET k 1"), "split");
}

#[test]
fn standby_of_a_standby_is_not_ready_until_that_is_promoted() {
    let (site, primary, standby) = pair();
    let other = site.start("north", "--standby-of @b").unwrap();
    ask(&primary, "SET k new");
    wait(&other, "INFO standby", "the source is a standby");
    wait(&other, "INFO server", "quoring_ready:0");
    assert!(ask(&other, "GET k").contains("LOADING"));
    assert!(ask(&standby, "REPLICAOF NO ONE").contains("quoring-ctl promote"));
    switch(&site, &standby, &primary);
    wait(&other, "GET k", "new");
    site.run(&other, "ready", true);
}

/// Leaves a switch as a command that is killed does.
fn demote(standby: &Server, primary: &Server) {
    let status = |server| serde_json::from_str::<Status>(&ask(server, "STANDBY STATUS")).unwrap();
    let began = Instant::now();
    while status(primary).role.standby().is_none() {
        assert!(began.elapsed().as_secs() < 60);
        let (server, role) = match planned(&status(standby), &status(primary)).unwrap() {
            Step::AtStandby(role) => (standby, role),
            Step::AtPrimary(role) => (primary, role),
            _ => continue,
        };
        ask(server, &format!("STANDBY SET {}", serde_json::to_string(&role).unwrap()));
    }
    wait(primary, "SET k 1", "READONLY");
}

#[test]
fn switch_is_not_undone_once_the_old_primary_has_other_data() {
    for accepts_loss in [false, true] {
        let (site, primary, standby) = pair();
        let _other = archived(&site, "north", "--archive @n --shards 3");
        demote(&standby, &primary);
        wait(&standby, "STANDBY STATUS", "\"token\":{");
        site.run(&primary, "follow @n --yes", true);
        let undo = format!("follow --primary {}", primary.address());
        let said = site.run(&standby, &undo, false);
        assert!(said.contains("could lose data"), "{said}");
        assert!(ask(&primary, "INCR k").contains("READONLY"));
        if accepts_loss {
            // It goes on to wait for the standby, which cannot follow the other data.
            let mut command = std::process::Command::new(harness::server::ctl_binary().unwrap());
            let flags = format!("{undo} --yes --at {}", standby.address());
            let mut follow = command.args(flags.split(' ')).spawn().unwrap();
            wait(&primary, "SET k 1", "OK");
            follow.kill().and_then(|()| follow.wait()).unwrap();
        } else {
            switch(&site, &standby, &primary);
            assert_eq!(ask(&standby, "INCR k"), "2");
        }
    }
}

#[test]
fn interrupted_switch_is_undone_at_both() {
    let (site, primary, standby) = pair();
    let other = site.start("north", "--standby-of @a").unwrap();
    await_equal(&other, &primary);
    demote(&standby, &primary);
    for side in [&primary, &standby] {
        wait(side, "INFO standby", "standby_switch_unfinished:1");
        assert!(site.run(side, "status", false).contains("UNFINISHED"));
    }
    let stranger = Server::start(&site.path("stranger"), &["--cores", "1"]).unwrap();
    for (at, named) in [(&standby, &stranger), (&primary, &standby), (&standby, &standby)] {
        let said = site.run(at, &format!("follow --primary {}", named.address()), false);
        assert!(said.contains("nothing was changed"), "{said}");
    }
    assert!(site.run(&standby, "follow", false).contains("add --primary"));
    wait(&other, "INFO standby", "the source has become a standby");
    site.run(&standby, &format!("follow --primary {}", primary.address()), true);
    wait(&other, "INFO standby", "standby_status:following");
    assert_eq!(ask(&primary, "INCR k"), "2");
    wait(&standby, "GET k", "2");
    switch(&site, &standby, &primary);
    assert_eq!(ask(&standby, "INCR k"), "3");
}

#[test]
fn wrong_source_is_undone() {
    let (site, primary, standby) = pair();
    let other = archived(&site, "north", "--archive @n --standby-of @a");
    await_equal(&other, &primary);
    site.run(&other, "archive mark @n loaded", true);
    for source in ["@typo", "@b", "@n"] {
        assert!(site.run(&standby, &format!("follow {source}"), false).contains("source stays"));
        wait(&standby, "GET k", &ask(&primary, "INCR k"));
    }
    assert!(ask(&standby, "INFO standby").contains("standby_shard_loads:3"));
}

#[test]
fn lost_objects_need_a_base_or_a_forced_promotion() {
    let (site, primary, mut standby) = pair();
    let object = |number| site.path("a").join(log_name(number));
    let count = || std::fs::read_dir(site.path("a/log")).unwrap().count() as u64;
    let mut removed = 0;
    for takes_base in [true, false] {
        standby.stop().unwrap();
        let first = count() + removed;
        for _ in 0..8 {
            site.run(&primary, &format!("archive mark @a m{}", ask(&primary, "INCR k")), true);
        }
        // Otherwise it may notice the loss first, and take a base by itself.
        primary.signal(libc::SIGSTOP);
        (first + 1..first + 6).for_each(|number| std::fs::remove_file(object(number)).unwrap());
        removed += 5;
        standby = site.start("west", "").unwrap();
        wait(&standby, "INFO standby", "ARCHIVE BASE");
        if takes_base {
            primary.signal(libc::SIGCONT);
            ask(&primary, "ARCHIVE BASE");
            await_equal(&standby, &primary);
        }
    }
    primary.kill().unwrap();
    let last = ask(&standby, "GET k");
    site.run(&standby, "promote --force", true);
    assert_eq!(ask(&standby, "GETSET k 0"), last);
}

#[test]
fn switch_that_would_lose_data_or_the_standby_does_not_begin() {
    let _plain = harness::encryption::exempt("one side lacks the key");
    let (site, primary, standby) = pair();
    let refusal = |standby: &Server, primary: &Server| {
        let said = site.run(
            standby,
            &format!("promote --timeout 10s --primary {}", primary.address()),
            false,
        );
        let demotion = primary.await_line("a standby of", Duration::from_millis(100));
        assert_eq!(demotion, None, "writes stopped: {said}");
        said
    };
    ask(&standby, "CONFIG SET maxmemory 2mb maxmemory-policy allkeys-lru");
    ask(&primary, "SETRANGE long 9000000 end");
    let said = refusal(&standby, &primary);
    assert!(said.contains("would evict keys") && said.contains("\"allkeys-lru\" at the standby"));
    ask(&standby, "CONFIG SET maxmemory 0");

    std::fs::write(site.path("key"), "1".repeat(64)).unwrap();
    let encrypted = archived(&site, "north", &format!("--archive @n --standby-of @a {KEY}"));
    assert!(refusal(&encrypted, &primary).contains("has no key"));

    primary.stop().unwrap();
    let primary = site.start("east", "--archive @c").unwrap();
    let said = refusal(&standby, &primary);
    assert!(said.contains("lacks the newest cut") || said.contains("a sign that"), "{said}");
}

#[test]
fn ctrl_c_undoes_a_switch_that_has_stopped_writes() {
    let (site, primary, standby) = pair();
    wait(&standby, "INFO standby", "standby_status:following");
    let addresses = [&standby, &primary].map(|it| it.address().to_string());
    let mut command = std::process::Command::new(harness::server::ctl_binary().unwrap());
    command.args(["promote", "--timeout", "1h", "--at", &addresses[0], "--primary", &addresses[1]]);
    let promote = command.stderr(std::process::Stdio::piped()).spawn().unwrap();
    wait(&primary, "INFO standby", "standby_role:standby");
    let pid = rustix::process::Pid::from_child(&promote);
    rustix::process::kill_process(pid, rustix::process::Signal::INT).unwrap();
    let output = promote.wait_with_output().unwrap();
    // The signal may come too late to undo the switch. Either way, exactly one side takes writes.
    let (writer, reader) = match output.status.code() {
        Some(0) => (&standby, &primary),
        Some(2) => (&primary, &standby),
        _ => panic!("{output:?}"),
    };
    wait(writer, "SET k after", "OK");
    wait(reader, "GET k", "after");
    wait(reader, "INFO standby", "standby_switch_unfinished:0");
    site.run(reader, "status", true);
}

#[test]
fn replaced_primary_takes_no_write_after_a_restart_and_returns_as_a_standby() {
    let (site, primary, standby) = pair();
    ask(&primary, "CONFIG SET archive-every 1h");
    ask(&primary, "SET surplus 1");
    primary.kill().unwrap();
    site.run(&standby, "promote --force", true);
    ask(&standby, "SET k new");
    let port = harness::ports::Port::reserve().unwrap();
    let address = std::net::SocketAddr::from(([127, 0, 0, 1], port.number));
    let (primary, first_reply) = std::thread::scope(|scope| {
        let client = scope.spawn(|| {
            let began = Instant::now();
            loop {
                let reply =
                    harness::Client::connect(address).and_then(|mut it| it.run("SET k old"));
                match reply.map(|it| it.flat()) {
                    Ok(reply) if !reply.contains("LOADING") => break reply,
                    _ => assert!(began.elapsed().as_secs() < 60),
                }
            }
        });
        let flags = format!("--archive @a --port {}", port.number);
        (site.start("east", &flags).unwrap(), client.join().unwrap())
    });
    assert!(first_reply.contains("READONLY"), "{first_reply}");

    wait(&primary, "STANDBY STATUS", "\"mode\":\"sealed\"");
    for read in ["GET k", "MGET k x", "SCAN 0", "EVAL return(redis.call('get','k')) 0"] {
        assert!(ask(&primary, read).starts_with("MASTERDOWN"), "{read}");
    }
    assert!(site.run(&primary, "ready", false).contains("sealed"));
    assert!(site.run(&primary, "status", false).contains("SEALED"));
    site.run(&primary, "export @sealed.rdb", true);
    assert!(site.run(&primary, "follow @b", false).contains("--save-surplus"));
    let said = site.run(&primary, "follow @typo --save-surplus @first", false);
    assert!(said.contains("stays sealed"), "{said}");
    site.run(&primary, "follow @b --save-surplus @surplus", true);
    await_equal(&primary, &standby);
    let is_saved = std::fs::read_to_string(site.path("surplus")).unwrap().contains("\"surplus\"");
    assert_eq!(is_saved, ask(&standby, "EXISTS surplus") == "0");
}

#[test]
fn feed_stops_at_a_planned_switch_and_names_its_continuation() {
    let (site, primary, standby) = pair();
    // The standby's archive must reach back to the primary's last cut before the switch.
    site.run(&standby, "archive mark @b has-base", true);
    site.run(&primary, "archive mark @a later", true);
    site.ctl("changes @a --position @position", true);
    ask(&primary, "SET before 1");
    switch(&site, &standby, &primary);
    ask(&standby, "SET after 1");
    site.run(&standby, "archive mark @b end", true);
    let said = site.ctl("changes @a --position @position", false);
    assert!(said.contains("\"before\"") && said.contains("has become a standby"), "{said}");
    assert!(site.ctl("changes @a --position @position", false).contains("has become a standby"));
    let from = said.trim_end().rsplit(' ').next().unwrap();
    assert!(site.ctl(&format!("changes @b --from {from}"), true).contains("\"after\""));
}

#[test]
fn standby_stops_at_a_split_of_its_source_and_can_follow_or_be_promoted() {
    let (site, primary, standby) = pair();
    let other = site.start("north", "--standby-of @a").unwrap();
    await_equal(&other, &primary);
    other.stop().unwrap();
    ask(&primary, "SET k before");
    primary.stop().unwrap();
    let primary = archived(&site, "east", "--archive @a --shards 5");
    ask(&primary, "SET k after");
    wait(&standby, "INFO standby", "split from 3 into 5");
    standby.stop().unwrap();
    let standby = site.start("west", "--archive @b --standby-of @a --shards 5").unwrap();
    site.run(&standby, "follow @a", true);
    await_equal(&standby, &primary);

    primary.kill().unwrap();
    let other = site.start("north", "--standby-of @a").unwrap();
    wait(&other, "INFO standby", "split from 3 into 5");
    assert!(site.run(&other, "promote --force", false).contains("add --to"));
    let now_ms = std::time::UNIX_EPOCH.elapsed().unwrap().as_millis();
    site.run(&other, &format!("promote --force --to {now_ms}"), true);
    assert_eq!(ask(&other, "GETSET k 1"), "before");
    assert!(site.ctl("changes @a --surplus", true).contains("after"));
}

#[test]
fn standby_cluster_inherits_the_password_and_its_changes() {
    let site = Site::new().unwrap();
    let primary = archived(&site, "east", "--archive @a --shards 4");
    ask(&primary, "SET x 2");
    let flags = site.expand("--standby-of @a --archive-every 200ms --election-timeout-ms 3000");
    let mut cluster = Cluster::start_with(3, &Vec::from_iter(flags.split(' '))).unwrap();
    let leader = leader_of(&cluster);
    let mut admin = primary.client().unwrap();
    let mut change = |cluster: &Cluster, password: &str| {
        admin.run(&format!("CONFIG SET requirepass {password}")).unwrap();
        for node in cluster.servers.iter().flatten() {
            wait(node, &format!("AUTH {password}"), "OK");
            assert!(ask(node, "GET x").starts_with("NOAUTH"));
        }
    };
    change(&cluster, "old");
    cluster.kill(leader).unwrap();
    change(&cluster, "new");
    assert!(
        cluster.servers.iter().flatten().all(|it| ask(it, "AUTH old").starts_with("WRONGPASS"))
    );
}
