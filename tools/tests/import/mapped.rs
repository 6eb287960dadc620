//! Tests imports and migrations into single databases of a server that is in use.

use harness::cases::converse;
use harness::client::encode;
use harness::site::Site;
use harness::{Client, Cluster, Server};

use crate::migrate::Migration;
use crate::redis::{Redis, WRITES, contents, contents_of};
use crate::{Target, file_of};

const CLOSED: &str = "is closed until an import or a migration has filled it";

fn load(library: &str, function: &str) -> String {
    let body = format!("redis.register_function('{function}',function()return('{library}')end)");
    format!("FUNCTION LOAD #!lua\tname={library}\n{body}")
}

/// Gives the target the data of another tenant, in databases that the sources use too.
fn occupy(client: &mut Client) {
    converse(client, "SET own 0 => OK; COPY own own DB 1; COPY own own DB 2; COPY own own DB 3");
    converse(client, &format!("{} => theirs; ACL SETUSER theirs on", load("theirs", "f")));
}

#[track_caller]
fn check_untouched(server: &Server) {
    let mut client = server.client().unwrap();
    for db in 0..4 {
        converse(&mut client, &format!("SELECT {db}; KEYS * => own; FCALL f 0 => theirs"));
    }
}

fn aof_of(script: &str) -> Vec<u8> {
    script.split("; ").flat_map(|line| encode(&Vec::from_iter(line.split(' ')))).collect()
}

#[test]
#[ignore = "needs redis-server"]
fn two_sources_move_into_one_cluster_beside_its_data() {
    let cluster = Cluster::start_steady(3).unwrap();
    let server = cluster.servers[(cluster.leader().unwrap() + 1) % 3].as_ref().unwrap();
    let mut application = server.client().unwrap();
    occupy(&mut application);
    converse(&mut application, "DEL leader:probe => 1");
    converse(&mut application, "CONFIG SET databases 400 => OK");
    let ways = [("", [8, 7, 6, 5]), ("--scan", [300, 301, 302, 303])].map(|(way, databases)| {
        let mut redis = Redis::start("--notify-keyspace-events EA");
        let user = format!("ACL SETUSER app{} on >secret ~* &* +@all", databases[0]);
        redis
            .run(&format!("SET gone 1; {user}; ACL SETUSER default >unused; {}", load("old", "g")));
        let pairs = Vec::from_iter((0..).zip(databases).map(|(from, to)| format!("{from}={to}")));
        let flags = format!("{way} --from-password unused --map-db {}", pairs.join(","));
        (Migration::following(redis.address, server.address(), &flags), redis, databases)
    });
    assert!(application.run("INFO server").unwrap().flat().contains("quoring_ready:1"));
    for (command, db) in
        [("MOVE own 5", 5), ("SWAPDB 0 300", 300), ("FLUSHALL", 5), ("SELECT 8 => OK; GET a", 8)]
    {
        converse(&mut application, &format!("{command} => ERR Database {db} {CLOSED}"));
    }
    let script = "SELECT 0; EVAL redis.call('SELECT',8)return(redis.pcall('GET','a').err) 1 own";
    converse(&mut application, &format!("{script} => ERR Database 8 {CLOSED}"));
    for (migration, mut redis, databases) in ways {
        redis.run(&format!("FLUSHALL; FUNCTION FLUSH; {WRITES}"));
        migration.ask_for_cut_over();
        migration.ends(0, "move the clients");
        assert_eq!(contents_of(&mut application, databases), contents(&mut redis.client));
    }
    check_untouched(server);
    converse(&mut application, "CONFIG GET notify-keyspace-events => notify-keyspace-events ");
    let denied = "NOPERM No permissions to access database";
    converse(
        &mut server.client().unwrap(),
        &format!(
            "AUTH app8 secret => OK; GET own => {denied}; SELECT 300 => {denied}; \
             SELECT 8 => OK; FCALL one 0 => 1; FLUSHALL => {denied}; \
             CONFIG GET dir => NOPERM User app8 has no permissions \
             to run the 'config|get' command; \
             FUNCTION FLUSH => NOPERM User app8 has no permissions \
             to run the 'function|flush' command"
        ),
    );
}

#[test]
#[ignore = "needs redis-server"]
fn clashes_are_refused_beforehand_and_an_interrupted_migration_is_undone_or_repeated() {
    let (mut redis, mut target, site) = (Redis::start(""), Target::start(), Site::new().unwrap());
    occupy(&mut target.client);
    let (from, to) = (redis.address, target.server.address());
    let refused = |flags: &str, says: &str| Migration::start(from, to, flags).ends(2, says);
    redis.run("SET k 1; COPY k k DB 1; ACL SETUSER theirs on >p; ACL SETUSER open on nopass");
    redis.run(&load("mine", "F"));
    refused("--map-db 0=5", "database 1 has keys, and --map-db lacks it");
    refused("--map-db 0=5,1=5", "names the target's database 5 twice");
    refused("--map-db 0=5,1=16", "CONFIG SET databases 17");
    refused("--map-db 0=5,1=2 --flush-target", "database 2 of the target has keys");
    let flags = "--map-db 0=5 --map-db 1=6";
    refused(flags, "function \"f\"); the user \"theirs\" (the target has another of that name)");
    site.run(&target.server, "discard --db 2", false);
    site.run(&target.server, "status", true);

    let flags = format!("{flags} --skip-unsupported");
    let migration = Migration::following(from, to, &flags);
    redis.run("MOVE k 2");
    migration.ends(2, "a write to database 2, which --map-db does not name");
    let status = site.run(&target.server, "status", false);
    assert!(status.contains("database 5 is incomplete") && status.contains("--map-db 0=5"));
    assert!(!status.contains("--flush-target"), "without the map, it would empty all databases");
    refused("--map-db 0=5,1=9,2=10", "database 5 of the target is closed for another command");
    site.run(&target.server, "discard --db 5", true);
    converse(&mut target.server.client().unwrap(), "SELECT 5; DBSIZE => 0");
    redis.run("SELECT 2; MOVE k 0");
    refused(&flags, "--flush-target");
    let flags = format!("{flags} --flush-target --cut-over");
    Migration::start(from, to, &flags).ends(0, "user: open is copied, and CANNOT LOG IN");
    converse(&mut target.server.client().unwrap(), "SELECT 5; KEYS * => k; SELECT 6; KEYS * => k");
    converse(&mut target.client, "ACL USERS => default open theirs");
    check_untouched(&target.server);
}

#[test]
fn files_fill_only_their_mapped_databases() {
    let mut target = Target::start();
    occupy(&mut target.client);
    let rdb = file_of(b"\0\x01a\x01x\xfe\x01\0\x01b\x01y");
    target.import(&rdb, &["--map-db", "0=5"], 1, "of database 1 (--map-db does not name its");
    target.import(&rdb, &["--map-db", "0=5,1=3", "--replace"], 2, "database 3 of the server has");
    converse(&mut target.client, "LOADING BEGIN another 6 => OK");
    target.import(&rdb, &["--map-db", "0=5,1=6"], 2, "Database 6 is closed for another");
    converse(&mut target.client, "LOADING END 6 => OK");
    target.import(&rdb, &["--map-db", "0=5,1=6"], 0, "imported 2 keys");

    let map = ["--map-db", "0=8,1=7"];
    target.import(&aof_of(&load("theirs", "g")), &map, 1, "the library \"theirs\"");
    target.import(&aof_of("FT.CREATE i SCHEMA t TAG"), &map, 1, "only with --map-db 0=0");
    target.import(&aof_of("SET a 1; SWAPDB 0 2"), &map, 1, "SWAPDB in database 2");
    let aof = aof_of(&format!(
        "SET gone 1; {}; SELECT 3; FLUSHALL; FLUSHDB; FUNCTION FLUSH; {}; SELECT 0; MULTI; \
         SET c 1 EX 99; SELECT 1; SET d 1; COPY d e DB 0; MOVE d 0; EXEC; SWAPDB 0 1",
        load("old", "f"),
        load("new", "g"),
    ));
    target.import(&aof, &map, 0, "imported");
    converse(
        &mut target.server.client().unwrap(),
        "SELECT 5; KEYS * => a; SELECT 6; KEYS * => b; SELECT 8; DBSIZE => 0; \
         SELECT 7; DBSIZE => 3; EXISTS c d e => 3; EXPIRE c 100 GT => 1; FCALL g 0 => new",
    );
    check_untouched(&target.server);
}
