//! Tests databases above 15 at a standalone server, and in its copies.

use harness::Server;
use harness::cases::{converse, hear};
use harness::site::Site;

const OUT_OF_RANGE: &str = "ERR DB index is out of range";

#[track_caller]
fn talk(server: &Server, script: &str) {
    converse(&mut server.client().unwrap(), script);
}

#[test]
fn the_count_only_rises_and_outlasts_a_lower_setting() {
    let site = Site::new().unwrap();
    let server = site.start("data", "--databases 40").unwrap();
    let failed = "ERR CONFIG SET failed (possibly related to argument 'databases') -";
    talk(
        &server,
        &format!(
            "SELECT 39 => OK; SET saved 1; SELECT 40 => {OUT_OF_RANGE}; SAVE => OK; \
             CONFIG SET databases 39 => {failed} there are 40 databases, \
             and that cannot be lowered; \
             CONFIG SET databases 65537 => {failed} argument must be \
             between 1 and 65536 inclusive; \
             CONFIG SET databases 65536 => OK; CONFIG RESET databases => OK; \
             SELECT 65535 => OK; SET logged 1; SCAN 0 COUNT 100 => 0 logged"
        ),
    );
    server.kill().unwrap();
    let server = site.start("data", "--databases 1").unwrap();
    talk(&server, "CONFIG GET databases => databases 65536; SELECT 39; KEYS * => saved");
    let keyspace = server.client().unwrap().run("INFO keyspace").unwrap().flat();
    let names = Vec::from_iter(keyspace.lines().filter_map(|line| Some(line.split_once(':')?.0)));
    assert_eq!(names, ["db39", "db65535"]);
}

#[test]
fn watches_waits_events_scripts_and_rights_know_high_databases() {
    let site = Site::new().unwrap();
    let server = site.start("data", "--databases 300 --notify-keyspace-events Ex").unwrap();
    let [mut watcher, mut waiter, mut listener] = [(); 3].map(|()| server.client().unwrap());
    converse(&mut watcher, "SELECT 256; WATCH k");
    talk(&server, "SET k 1");
    converse(&mut watcher, "MULTI; PING; EXEC => PONG; WATCH k");
    converse(&mut waiter, "SELECT 299");
    waiter.send(&["BLPOP", "list", "0"]).unwrap();
    converse(&mut listener, "SUBSCRIBE __keyevent@257__:expired");
    talk(&server, "MOVE k 256 => 1; RPUSH list x; SWAPDB 0 299; SELECT 257; SET brief 1 PX 1");
    hear(&mut waiter, "list x");
    hear(&mut listener, "message __keyevent@257__:expired brief");
    converse(&mut watcher, "MULTI; DEL k; EXEC; EXISTS k => 1");
    talk(&server, "EVAL redis.call('SELECT',256)return(redis.call('GET','k')) 0 => 1");
    // A list of the first 16 databases is not all of them.
    let first = Vec::from_iter((0..16).map(|db| db.to_string())).join(",");
    let denied = "NOPERM No permissions to access database";
    talk(
        &server,
        &format!(
            "ACL SETUSER u on >p ~* +@all db={first},257; AUTH u p => OK; SELECT 257 => OK; \
             SELECT 256 => {denied}; MOVE k 256 => {denied}; FLUSHALL => {denied}"
        ),
    );
}

#[test]
fn exports_restores_standbys_and_undone_flushes_keep_high_databases() {
    let site = Site::new().unwrap();
    let server = site.start("data", "--databases 1025 --archive @a").unwrap();
    talk(&server, "SET low 1; SELECT 16; SET k 16; SELECT 1000; SET k 1000");
    site.run(&server, "archive mark @a full", true);
    let check = |server: &Server, count: usize| {
        talk(server, &format!("CONFIG GET databases => databases {count}; GET low => 1"));
        talk(server, "SELECT 16; GET k => 16; SELECT 1000; GET k => 1000");
    };
    let standby = site.start("standby", "--standby-of @a").unwrap();
    standby.client().unwrap().await_reply("GET low", "1").unwrap();
    standby.client().unwrap().await_reply("CONFIG GET databases", "1025").unwrap();
    check(&standby, 1025);

    site.run(&server, "export @dump.rdb", true);
    site.ctl("import @dump.rdb --dir @built", true);
    check(&site.start("built", "").unwrap(), 1001);
    let imported = site.start("imported", "").unwrap();
    site.run(&imported, "import @dump.rdb", true);
    check(&imported, 1001);
    site.ctl("restore @a --to-mark full --dir @restored", true);
    check(&site.start("restored", "").unwrap(), 1025);

    talk(&server, "SELECT 1000; FLUSHDB => OK");
    site.run(&server, "archive mark @a flushed", true);
    talk(&server, "SELECT 16; FLUSHDB => OK; SET k 16");
    assert!(site.run(&server, "undo-flush @a --db 1000", true).contains(" db1000\n"));
    check(&server, 1025);
}
