//! Tests that fields of INFO follow what a standalone server does, and two forms of `redis.conf`.

use harness::cases::converse;
use harness::site::Site;
use harness::{Client, Server};
use replication::checkpoint::catalogue::temporary_name;
use replication::ids::{Index, ShardId};

/// A numeric field in the text of INFO.
fn number(info: &str, name: &str) -> i64 {
    let value = info.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
    value.unwrap_or_else(|| panic!("no {name} in {info}")).parse().unwrap()
}

fn start(site: &Site) -> (Server, Client) {
    let server = site.start("data", "--cores 2 --shards 2").unwrap();
    let client = server.client().unwrap();
    (server, client)
}

fn info(client: &mut Client) -> String {
    client.run("INFO").unwrap().flat()
}

#[test]
fn rewrite_is_in_progress_and_timed_until_its_checkpoints_end() {
    let site = Site::new().unwrap();
    let (_server, mut client) = start(&site);
    let [current, last] = [
        ["aof_current_rewrite_time_sec", "rdb_current_bgsave_time_sec"],
        ["aof_last_rewrite_time_sec", "rdb_last_bgsave_time_sec"],
    ];
    let text = info(&mut client);
    assert_eq!([current, last].map(|it| it.map(|name| number(&text, name))), [[-1; 2]; 2]);
    converse(&mut client, "DEBUG POPULATE 1000; CONFIG SET checkpoint-bytes-per-second 1 => OK");
    converse(&mut client, "BGREWRITEAOF");
    assert_eq!(number(&info(&mut client), "aof_rewrite_in_progress"), 1);
    while number(&info(&mut client), current[0]) == 0 {
        std::thread::sleep(std::time::Duration::from_millis(20));
    }
    assert!(current.iter().all(|name| number(&info(&mut client), name) >= 1));
    converse(&mut client, "CONFIG SET checkpoint-bytes-per-second 0 => OK");
    client.await_reply("INFO persistence", "aof_rewrite_in_progress:0").unwrap();
    let text = info(&mut client);
    assert_eq!(number(&text, "aof_rewrites"), 2);
    assert_eq!(current.map(|name| number(&text, name)), [-1; 2]);
    assert!(last.iter().all(|name| number(&text, name) >= 1), "{text}");
}

#[test]
fn failed_rewrites_are_counted_until_one_succeeds() {
    let site = Site::new().unwrap();
    let (_server, mut client) = start(&site);
    // Folders take the names that the checkpoint of shard 0 may need.
    let folders = [0, 1, 2, 3].map(|index| {
        site.path("data").join("checkpoints").join(temporary_name(ShardId(0), Index(index)))
    });
    folders.iter().for_each(|folder| std::fs::create_dir(folder).unwrap());
    converse(&mut client, "SET k v; SAVE");
    let text = info(&mut client);
    assert!(text.contains("aof_last_bgrewrite_status:err"), "{text}");
    assert!(number(&text, "aof_rewrites_consecutive_failures") >= 1);
    folders.iter().for_each(|folder| std::fs::remove_dir(folder).unwrap());
    client.await_reply("INFO persistence", "aof_last_bgrewrite_status:ok").unwrap();
    assert_eq!(number(&info(&mut client), "aof_rewrites_consecutive_failures"), 0);
}

#[test]
fn mass_expiry_fills_slices_and_takes_time() {
    let site = Site::new().unwrap();
    let (_server, mut client) = start(&site);
    assert_eq!(number(&info(&mut client), "expired_time_cap_reached_count"), 0);
    converse(&mut client, "DEBUG SET-ACTIVE-EXPIRE 0 => OK");
    crate::resident::pipeline(&mut client, (0..50_000).map(|n| format!("SET k{n} v PX 1")));
    converse(&mut client, "DEBUG SET-ACTIVE-EXPIRE 1 => OK");
    client.await_reply("INFO stats", "expired_keys:50000\r").unwrap();
    let text = info(&mut client);
    assert!(number(&text, "expired_time_cap_reached_count") > 0);
    assert!(number(&text, "expire_cycle_cpu_milliseconds") > 0);
    converse(&mut client, "CONFIG RESETSTAT => OK");
    assert_eq!(number(&info(&mut client), "expired_time_cap_reached_count"), 0);
}

#[test]
fn memory_stats_has_the_caches_of_scripts_and_functions() {
    let site = Site::new().unwrap();
    let (_server, mut client) = start(&site);
    converse(&mut client, "SCRIPT LOAD return(1)");
    let source = "#!lua name=lib\nredis.register_function('f', function() return 1 end)";
    client.send(&["FUNCTION", "LOAD", source]).unwrap();
    assert_eq!(client.read().unwrap().flat(), "lib");
    let text = info(&mut client);
    let [scripts, functions] =
        ["used_memory_scripts_eval", "used_memory_functions"].map(|name| number(&text, name));
    assert!(scripts > 0 && functions > 0, "{text}");
    let stats = client.run("MEMORY STATS").unwrap().flat();
    assert!(stats.contains(&format!("lua.caches {scripts} functions.caches {functions} ")));
}

#[test]
fn redis_conf_may_quote_its_first_name_and_cancel_replicaof() {
    let site = Site::new().unwrap();
    let flags = |text: &str| {
        std::fs::write(site.path("redis.conf"), text).unwrap();
        format!("--config {}", site.path("redis.conf").display())
    };
    let include = format!("include {}", site.path("replica.conf").display());
    std::fs::write(site.path("replica.conf"), "replicaof 127.0.0.1 21999").unwrap();
    for text in [
        "\"maxmemory\" 1gb\nreplicaof 127.0.0.1 21999\nslaveof NO ONE",
        &format!("'maxmemory' 1gb\n{include}\nreplicaof no one"),
        "\"maxmemory\" = \"1gb\"",
    ] {
        let server = site.start("data", &flags(text)).unwrap();
        converse(&mut server.client().unwrap(), "CONFIG GET maxmemory => maxmemory 1073741824");
        server.stop().unwrap();
    }
    for (text, says) in [
        (&*format!("replicaof no one\n{include}"), "replica.conf: line 1, 'replicaof "),
        ("\"requirepass\" hidden words", "line 1, 'requirepass': one value"),
    ] {
        let said = site.refuses("data", &flags(text)).unwrap();
        assert!(said.contains(says), "{said}");
    }
}

/// The lines are those of Redis 8.8 for the same keys.
#[test]
fn keysizes_counts_the_keys_of_all_shards_by_type_and_size() {
    harness::cases::with_cores(&["--shards", "4"], |server| {
        let client = &mut server.client().unwrap();
        let fill = "for i = 1, 9000 do redis.call('SET', 'k' .. i, 'sixteen letters.') end";
        client.send(&["EVAL", fill, "0"]).and_then(|()| client.read()).unwrap();
        harness::cases::converse(
            client,
            "SET b 12345; SETRANGE c 3000 x; RPUSH l 1 2 3; SADDEX s EX 99 MEMBERS 1 a; \
             XADD x * a b; SELECT 7; ZADD z 1 a; HSET h a b c d",
        );
        client.send(&["SET", "empty", ""]).and_then(|()| client.read()).unwrap();
        let expected = "# Keysizes\r\ndb0_distrib_strings_sizes:4=1,16=9000,2K=1\r\n\
                        db0_distrib_lists_items:2=1\r\ndb0_distrib_sets_items:1=1\r\n\
                        db7_distrib_strings_sizes:0=1\r\ndb7_distrib_zsets_items:1=1\r\n\
                        db7_distrib_hashes_items:2=1\r\n";
        assert_eq!(client.run("INFO keysizes").unwrap().flat(), expected);
        assert!(client.run("INFO all").unwrap().flat().ends_with(expected));
        client.run("FLUSHDB").unwrap();
        assert!(!client.run("INFO keysizes").unwrap().flat().contains("db7"));
        client.run("RPUSH l 1").unwrap();
        client.await_reply("INFO all", "db7_distrib_lists_items:1=1").unwrap();
    });
}
