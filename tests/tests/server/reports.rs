//! Cases from public bug reports on Redis and its clients, in which Quoring once differed.

use harness::cases::{converse, hear};
use harness::site::Site;
use harness::{Client, Cluster, Server, Value};

use crate::resident::pipeline;

fn start(site: &Site) -> (Server, Client) {
    let server = site.start("data", "--cores 4").unwrap();
    let client = server.client().unwrap();
    (server, client)
}

#[test]
fn full_server_runs_transactions_that_read_or_delete() {
    let site = Site::new().unwrap();
    let (_server, mut client) = start(&site);
    converse(&mut client, "XADD jobs 1 f v; SET k v; XGROUP CREATE jobs g 0");
    converse(&mut client, "XREADGROUP GROUP g c STREAMS jobs >; CONFIG SET maxmemory 1 => OK");
    client.await_reply("SET other 1", "OOM").unwrap();
    converse(&mut client, "MULTI; XACK jobs g 1; XDEL jobs 1; GET k; DEL k; EXEC => 1 1 v 1");
    converse(&mut client, "MULTI; DEL jobs => QUEUED");
    assert!(client.run("SET k v").unwrap().flat().starts_with("OOM"));
    assert!(client.run("EXEC").unwrap().flat().starts_with("EXECABORT"));
}

#[test]
fn small_database_fits_one_scan_beside_a_large_one() {
    let site = Site::new().unwrap();
    let (_server, mut client) = start(&site);
    pipeline(&mut client, (0..8_000).map(|n| format!("SET k{n} 1")));
    converse(&mut client, "SELECT 1");
    pipeline(&mut client, (0..40).map(|n| format!("SET k{n} 1")));
    let reply = client.run("SCAN 0 COUNT 1000").unwrap().flat();
    assert!(reply.starts_with("0 ") && reply.split(' ').count() == 41, "{reply}");
}

#[test]
fn cjson_encodes_large_numeric_keys_as_an_object() {
    let site = Site::new().unwrap();
    let (_server, mut client) = start(&site);
    let script = "EVAL return(cjson.encode({[1790000000123]=1})) 0";
    assert_eq!(client.run(script).unwrap().flat(), r#"{"1790000000123":1}"#);
}

#[test]
fn equal_deadline_of_a_field_has_an_event() {
    let site = Site::new().unwrap();
    let (server, mut client) = start(&site);
    converse(&mut client, "CONFIG SET notify-keyspace-events Kh");
    converse(&mut client, "HSETEX h EXAT 4000000000 FIELDS 1 f 1 => 1");
    let mut subscriber = server.client().unwrap();
    converse(&mut subscriber, "SUBSCRIBE __keyspace@0__:h");
    converse(&mut client, "HEXPIREAT h 4000000000 FIELDS 1 f => 1; HDEL h f");
    hear(&mut subscriber, "message __keyspace@0__:h hexpire");
}

#[test]
fn client_info_has_no_field_that_an_older_go_redis_rejects() {
    let site = Site::new().unwrap();
    let (_server, mut client) = start(&site);
    converse(&mut client, "CLIENT SETINFO lib-name go-redis(,go1.24)");
    for (version, has_totals) in [("9.7.3", false), ("9.11.0", false), ("9.12.0", true)] {
        converse(&mut client, &format!("CLIENT SETINFO lib-ver {version}"));
        assert_eq!(client.run("CLIENT INFO").unwrap().flat().contains("tot-cmds"), has_totals);
    }
}

#[test]
fn slowlog_ids_count_the_commands_of_all_cores() {
    let site = Site::new().unwrap();
    let (server, mut client) = start(&site);
    converse(&mut client, "CONFIG SET slowlog-log-slower-than 0");
    (0..20).for_each(|n| converse(&mut server.client().unwrap(), &format!("SET k{n} 1")));
    let Value::Array(entries) = client.run("SLOWLOG GET 20").unwrap() else { panic!("no array") };
    let id = |entry: &Value| entry.flat().split(' ').next().unwrap().parse::<u64>().unwrap();
    let ids = Vec::from_iter(entries.iter().map(id));
    assert!(ids.len() == 20 && ids.windows(2).all(|pair| pair[0] == pair[1] + 1), "{ids:?}");
}

#[test]
fn oversized_write_is_refused_before_its_value_arrives() {
    let cluster = Cluster::start_steady(3).unwrap();
    cluster.leader().unwrap();
    for server in cluster.servers.iter().flatten() {
        let mut client = server.client().unwrap();
        converse(&mut client, "CONFIG SET proto-max-bulk-len 1073741823");
        client.await_reply("CONFIG GET proto-max-bulk-len", "1073741823").unwrap();
        client.send_raw(b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$1073741823\r\nv").unwrap();
        assert!(client.read().unwrap().flat().starts_with("ERR too much to change"));
    }
}
