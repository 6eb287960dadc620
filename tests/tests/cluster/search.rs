//! Tests search through followers, failovers, restarts and spread leaders, and at its limits.

use std::net::SocketAddr;

use harness::cases::converse;
use harness::{Client, Cluster, Server};
use tempfile::TempDir;

/// As the manual states.
const QUERIES_MAX: usize = 1024;
const QUERY: &str = "FT.SEARCH i run SORTBY n DESC LIMIT 0 2 NOCONTENT";

#[test]
fn every_node_answers_for_all_shards_and_only_to_users_of_the_prefix() {
    let mut cluster =
        Cluster::start_with(3, &["--election-timeout-ms", "2000", "--cluster-enabled", "yes"])
            .unwrap();
    let leader = cluster.leader().unwrap();
    let follower = (leader + 1) % 3;
    let schema = "t TEXT n NUMERIC n AS g TAG v VECTOR FLAT 6 TYPE UINT8 DIM 2 DISTANCE_METRIC L2";
    cluster
        .await_reply(follower, &format!("FT.CREATE i PREFIX 1 k SCHEMA {schema}"), "OK")
        .unwrap();
    for n in 0..20 {
        cluster.ask(&format!("HSET k{n} t running n {n} v {n:02}")).unwrap();
    }
    for command in
        ["FT.SYNUPDATE i g jog running", "FT.DICTADD d runnings", "FT.SUGADD s Running 2"]
    {
        cluster.ask(command).unwrap();
    }
    assert_eq!(cluster.ask(QUERY).unwrap().flat(), "20 k19 k18");
    cluster.reader(follower).unwrap().await_reply(QUERY, "20 k19 k18").unwrap();

    cluster.ask("ACL SETUSER narrow on nopass +@search ~k1* ~k").unwrap();
    cluster.ask("ACL SETUSER reader on nopass +@search %R~k*").unwrap();
    let mut client = cluster.reader(follower).unwrap();
    for (command, reply) in [
        ("AUTH narrow x", "OK"),
        (QUERY, "NOPERM"),
        ("FT.CREATE own SCHEMA t TEXT", "NOPERM"),
        ("FT.CREATE own PREFIX 2 k1 k2 SCHEMA t TEXT", "NOPERM"),
        ("FT.CREATE own PREFIX 1 k1 SCHEMA t TEXT", "OK"),
        ("FT.DROPINDEX own", "OK"),
        ("FT.SPELLCHECK i runing", "NOPERM"),
        ("FT.PROFILE i SEARCH QUERY *", "NOPERM"),
        ("FT.SYNDUMP i", "NOPERM"),
        ("FT.CONFIG SET DEFAULT_DIALECT 2", "NOPERM"),
        ("AUTH reader x", "OK"),
        (QUERY, "20 k19"),
        ("FT.DROPINDEX i DD", "NOPERM"),
    ] {
        client.await_reply(command, reply).unwrap();
    }

    cluster.kill(leader).unwrap();
    assert_eq!(cluster.ask(QUERY).unwrap().flat(), "20 k19 k18");
    assert_eq!(cluster.ask("FT.SUGGET s run").unwrap().flat(), "Running");
    cluster.start_node(leader).unwrap();
    cluster.await_reply(leader, "NODES SPREAD", "OK").unwrap();
    cluster
        .await_info(leader, |info| {
            info.contains("leaders:spread") && !info.contains("shards_led:0")
        })
        .unwrap();
    cluster.await_reply(leader, "FT.CREATE t TEMPORARY 9 SCHEMA t TAG", "not supported").unwrap();
    for place in 0..3 {
        cluster.await_reply(place, QUERY, "20 k19 k18").unwrap();
        cluster.await_reply(place, "FT.SEARCH i run LIMIT 0 1 NOCONTENT", "20 k0").unwrap();
        for (command, reply) in [
            ("FT.SEARCH i jog RETURN 1 t HIGHLIGHT LIMIT 0 1", "20 k0 t <b>running</b>"),
            ("FT.SEARCH i run,~@g:{7} LIMIT 0 1 NOCONTENT", "20 k7"),
            ("FT.SPELLCHECK i runningz TERMS INCLUDE d", "TERM runningz 1 running 0 runnings"),
            ("FT.AGGREGATE i * GROUPBY 1 @t REDUCE SUM 1 n AS s", "1 t running s 190"),
            ("FT.PROFILE i SEARCH QUERY run", "Number of reading operations 20"),
        ] {
            cluster.await_reply(place, command, reply).unwrap();
        }
        let hybrid = "FT.HYBRID i SEARCH run VSIM @v $q KNN 2 K 1 PARAMS 2 q 17";
        cluster.await_reply(place, hybrid, "total_results 20 results __key k17").unwrap();
        let first = cluster
            .ask_at(place, "FT.AGGREGATE i @n<2 LOAD 1 n WITHCURSOR COUNT 1")
            .unwrap()
            .flat();
        let cursor = first.strip_prefix("2 n 0 ").expect(&first);
        assert_eq!(
            cluster.ask_at(place, &format!("FT.CURSOR READ i {cursor}")).unwrap().flat(),
            "2 n 1 0"
        );
    }
    for (dialect, count) in [(2, "0"), (1, "20")] {
        let command = format!("FT.CONFIG SET DEFAULT_DIALECT {dialect}");
        cluster.await_reply(follower, &command, "OK").unwrap();
        for place in 0..3 {
            let query = "FT.SEARCH i -run,walk LIMIT 0 0";
            cluster.ask_until(place, query, |reply| reply == count).unwrap();
        }
    }
}

#[test]
fn an_idle_temporary_index_goes_with_its_documents_at_all_nodes_also_after_a_failover() {
    let mut cluster = Cluster::start_with(3, &["--election-timeout-ms", "2000"]).unwrap();
    let fill = "EVAL for\tn=1,2500\tdo\tredis.call('HSET','t:'..n,'n',n)end 0";
    for fails_over in [false, true] {
        let leader = cluster.leader().unwrap();
        for command in ["FLUSHALL", fill, "HSET kept n 1"] {
            cluster.ask(command).unwrap();
        }
        cluster.ask("FT.CREATE long TEMPORARY 9000 PREFIX 1 kept SCHEMA n NUMERIC").unwrap();
        cluster.ask("FT.CREATE brief TEMPORARY 1 PREFIX 1 t: SCHEMA n NUMERIC").unwrap();
        if fails_over {
            cluster.kill(leader).unwrap();
            cluster.start_node(leader).unwrap();
        }
        for place in 0..3 {
            cluster.ask_until(place, "KEYS t:*", str::is_empty).unwrap();
            cluster.ask_until(place, "FT._LIST", |reply| reply == "long").unwrap();
        }
        cluster.await_equal().unwrap();
    }
    let leader = cluster.leader().unwrap();
    cluster.await_reply(leader, "NODES SPREAD", "TEMPORARY").unwrap();
    cluster.ask("ACL SETUSER reader on nopass +@search %R~*").unwrap();
    let mut client = cluster.reader(leader).unwrap();
    converse(&mut client, "AUTH reader x => OK");
    for command in ["FT.CREATE own TEMPORARY 1 SCHEMA n TAG", "FT.DROPINDEX long"] {
        assert!(client.run(command).unwrap().flat().starts_with("NOPERM"), "{command}");
    }
    // The alias names a temporary index when the command is queued, but not when it runs.
    let mut owner = cluster.reader(leader).unwrap();
    for command in [
        "FT.CREATE lasting PREFIX 1 kept SCHEMA n NUMERIC",
        "FT.ALIASADD a long",
        "MULTI",
        "FT.ALIASUPDATE a lasting",
        "FT.DROPINDEX a",
        "EXEC",
    ] {
        owner.run(command).unwrap();
    }
    assert_eq!(cluster.ask("FT._LIST").unwrap().flat(), "long");
    assert_eq!(cluster.ask("EXISTS kept").unwrap().flat(), "1");
    assert_eq!(cluster.ask("FT.DROPINDEX long").unwrap().flat(), "OK");
    assert_eq!(cluster.ask("EXISTS kept").unwrap().flat(), "0");
}

/// A server with 5,000 documents of 40 words that no other has.
fn filled(directory: &TempDir, cores: &str) -> (Server, Client) {
    let server = Server::start(directory.path(), &["--cores", cores, "--shards", "16"]).unwrap();
    let mut client = server.client().unwrap();
    fill(&mut client);
    (server, client)
}

fn fill(client: &mut Client) {
    for key in 0..5000 {
        let text: String = (0..40).map(|word| format!("w{key}x{word} ")).collect();
        client.send(&["HSET", &format!("k{key}"), "t", &text]).unwrap();
    }
    (0..5000).for_each(|_| assert_eq!(client.read().unwrap().flat(), "1"));
}

fn figure(client: &mut Client, name: &str) -> usize {
    let info = client.run("INFO everything").unwrap().flat();
    let mut words = info.split_whitespace();
    words.find_map(|it| it.strip_prefix(name)?.strip_prefix(':')).unwrap().parse().unwrap()
}

#[test]
fn backfills_and_cursors_stay_within_maxmemory() {
    let directory = tempfile::tempdir().unwrap();
    let (_server, mut client) = filled(&directory, "2");
    for (command, reply) in [
        ("CONFIG SET maxmemory 10000000", "OK"),
        ("FT.CREATE i SCHEMA t TEXT", "OK"),
        ("FT.SEARCH i *", "OOM the backfill"),
        ("EVAL return(redis.call('FT.SEARCH','i','*')) 0", "OOM the backfill"),
    ] {
        client.await_reply(command, reply).unwrap();
    }
    assert!(figure(&mut client, "search_used_memory_bytes") < 10_000_000);
    client.run("CONFIG SET maxmemory 30000000").unwrap();
    for (command, reply) in [
        ("INFO search", "NO_ACTIVITY"),
        ("FT.SEARCH i w7x7 NOCONTENT", "1 k7"),
        ("FT.AGGREGATE i * LOAD 1 t WITHCURSOR COUNT 1", "a core allows 1500000"),
        ("FT.AGGREGATE i * LOAD 1 t LIMIT 0 9 WITHCURSOR COUNT 1", "t w0x0"),
    ] {
        client.await_reply(command, reply).unwrap();
    }
}

#[test]
fn cursors_are_limited_for_each_index_and_end_with_it() {
    let directory = tempfile::tempdir().unwrap();
    let server = Server::start(directory.path(), &["--cores", "1"]).unwrap();
    let client = &mut server.client().unwrap();
    for _ in 0..2 {
        converse(client, "FLUSHALL; HSET a n 1; HSET b n 2");
        for index in ["i", "j"] {
            converse(client, &format!("FT.CREATE {index} SCHEMA n NUMERIC => OK"));
            let open = format!("FT.AGGREGATE {index} * WITHCURSOR COUNT 1");
            let refused =
                (0..200).position(|_| client.run(&open).unwrap().flat().contains("Too many"));
            assert_eq!(refused, Some(128));
        }
        let info = client.run("FT.INFO i").unwrap().flat();
        assert!(info.contains("global_total 256 index_capacity 128 index_total 128"), "{info}");
    }
}

#[test]
fn eviction_keeps_the_keys_that_fit_with_their_index() {
    let directory = tempfile::tempdir().unwrap();
    let (_server, mut client) = filled(&directory, "2");
    client.run("FT.CREATE i SCHEMA t TEXT").unwrap();
    client.await_reply("FT.SEARCH i * LIMIT 0 0", "5000").unwrap();
    let limit = figure(&mut client, "used_memory") / 2;
    client.run(&format!("CONFIG SET maxmemory-policy allkeys-random maxmemory {limit}")).unwrap();
    assert!((0..100_000).any(|_| figure(&mut client, "used_memory") < limit / 20 * 21));
    let kept: usize = client.run("FT.SEARCH i * LIMIT 0 0").unwrap().flat().parse().unwrap();
    assert!((1250..3000).contains(&kept), "{kept}");
}

/// Sends a query that compares every word with 20 patterns.
fn start_slow_query(address: SocketAddr) -> Client {
    let (mut client, query) = (Client::connect(address).unwrap(), ["%%%abcdefgh%%%"; 20].join("|"));
    client.send(&["FT.SEARCH", "i", &query, "TIMEOUT", "600000"]).unwrap();
    client
}

#[test]
fn queries_past_the_limit_are_refused_and_those_of_departed_clients_end() {
    let directory = tempfile::tempdir().unwrap();
    let (server, mut client) = filled(&directory, "1");
    client.run("FT.CREATE i SCHEMA t TEXT").unwrap();
    let clients = Vec::from_iter((0..QUERIES_MAX).map(|_| start_slow_query(server.address())));
    client.await_reply("INFO search", &format!("shard_queries:{}", 16 * QUERIES_MAX)).unwrap();
    client.await_reply("FT.SEARCH i w7x7", "ERR too many search queries").unwrap();
    drop(clients);
    client.await_reply("INFO search", "shard_queries:0").unwrap();
    client.await_reply("FT.SEARCH i w7x7 NOCONTENT", "1 k7").unwrap();
}

#[test]
fn queries_of_departed_clients_end_on_other_nodes() {
    let flags = ["--election-timeout-ms", "2000", "--cluster-enabled", "yes"];
    let cluster = Cluster::start_with(3, &flags).unwrap();
    let leader = cluster.leader().unwrap();
    let (address, other) = (cluster.addresses()[leader], (leader + 1) % 3);
    cluster.await_reply(leader, "FT.CREATE i SCHEMA t TEXT", "OK").unwrap();
    fill(&mut Client::connect(address).unwrap());
    cluster.await_reply(leader, "NODES SPREAD", "OK").unwrap();
    let leads = |info: &str| info.contains("leaders:spread") && !info.contains("shards_led:0");
    cluster.await_info(other, leads).unwrap();
    let clients = Vec::from_iter((0..200).map(|_| start_slow_query(address)));
    let is_busy = |info: &str| !info.contains("shard_queries:0");
    cluster.ask_until(other, "INFO search", is_busy).unwrap();
    drop(clients);
    (0..3).for_each(|place| cluster.await_reply(place, "INFO search", "shard_queries:0").unwrap());
}

/// Among these sizes are merges that start on the core, and are repeated on a thread.
#[test]
fn profiles_of_all_sizes_keep_later_replies_in_place() {
    let directory = tempfile::tempdir().unwrap();
    let server = Server::start(directory.path(), &["--cores", "4"]).unwrap();
    let mut client = server.client().unwrap();
    converse(&mut client, "FT.CREATE i SCHEMA k TAG t TEXT => OK");
    for step in 0..12 {
        let write = format!("for n=1,1000 do redis.call('HSET','{step}:'..n,'k','x','t','y') end");
        client.send(&["EVAL", &write, "0"]).unwrap();
        client.read().unwrap();
        for query in [
            "AGGREGATE QUERY * GROUPBY 1 @k REDUCE COUNT 0",
            "SEARCH QUERY y HIGHLIGHT LIMIT 0 10000",
        ] {
            client
                .send_raw(format!("FT.PROFILE i {query}\r\nPING\r\nPING\r\n").as_bytes())
                .unwrap();
            let profile = client.read().unwrap().flat();
            assert!(profile.contains("Coordinator") && !profile.contains("PONG"), "{query}");
            (0..2).for_each(|_| assert_eq!(client.read().unwrap().flat(), "PONG"));
        }
    }
}
