//! Tests `restore --keys` with a relative time, `--print` and `--add-prefix`.

use std::process::Command;

use harness::cases::converse;
use harness::encryption::give_key;
use harness::server::ctl_binary;
use harness::site::Site;
use harness::{Client, Server};
use serde_json::{Value as Json, json};

/// A server whose base backup has these writes.
fn with_base(commands: &str) -> (Site, Server, Client) {
    let site = Site::new().unwrap();
    let unarchived = site.start("data", "--shards 4").unwrap();
    converse(&mut unarchived.client().unwrap(), &format!("{commands}; SAVE => OK"));
    unarchived.stop().unwrap();
    let server = site.start("data", "--archive @archive").unwrap();
    let mut client = server.client().unwrap();
    client.await_reply("INFO archive", "archive_status:ok").unwrap();
    (site, server, client)
}

/// The lines of standard output, or the error. The time may have spaces.
fn print(site: &Site, moment: [&str; 2], flags: &str) -> Result<Vec<Json>, String> {
    let mut command = Command::new(ctl_binary().unwrap());
    command.args(site.expand(&format!("restore @archive --print {flags}")).split(' '));
    let output = give_key(command.args(moment)).output().unwrap();
    let lines = str::from_utf8(&output.stdout).unwrap().lines();
    let lines = lines.map(|line| serde_json::from_str(line).unwrap()).collect();
    if output.status.success() { Ok(lines) } else { Err(String::from_utf8(output.stderr).unwrap()) }
}

fn string(db: u16, key: &str, value: &str) -> Json {
    json!({"db": db, "key": key, "type": "string", "value": value})
}

#[test]
fn print_shows_values_of_any_origin_and_changes_nothing() {
    let (site, server, mut client) =
        with_base("MSET {r}a renamed b crossed c copied m moved; HSET h f v; SELECT 2; SET f 1");
    converse(
        &mut client,
        "APPEND {r}a 1; RENAME {r}a {r}b; APPEND {r}b 2; RENAME {r}b {r}c; SET {r}a other; \
         RENAME b k:b; COPY c k:c; MOVE m 1; SELECT 2; FLUSHDB; SWAPDB 1 2; SELECT 0; \
         MULTI; SET k:1 x; SET k:2 y; EXEC; PEXPIREAT h 4000000000000 => 1",
    );
    site.run(&server, "archive mark @archive then", true);
    converse(&mut client, "FLUSHALL => OK");
    let then = |flags| print(&site, ["--to-mark", "then"], flags);
    assert_eq!(then("--keys {r}c").unwrap(), [string(0, "{r}c", "renamed12")]);
    let all = [("k:1", "x"), ("k:2", "y"), ("k:b", "crossed"), ("k:c", "copied")];
    assert_eq!(then("--keys k:*").unwrap(), all.map(|(key, value)| string(0, key, value)));
    assert_eq!(then("--keys * --db 2").unwrap(), [string(2, "m", "moved")]);
    let hash = json!({"db": 0, "key": "h", "type": "hash", "expires_ms": 4_000_000_000_000_i64,
        "value": [{"field": "f", "value": "v"}]});
    assert_eq!(then("--keys h").unwrap(), [hash]);
    for absent in ["--keys f", "--keys {r}b", "--keys m --db 0"] {
        assert!(then(absent).unwrap_err().contains("No key of that moment matches"));
    }
    converse(&mut client, "DBSIZE => 0");
    assert!(site.files("archive/holds").is_empty());
}

#[test]
fn relative_time_counts_back_and_asks_an_idle_server_for_a_cut() {
    let (site, server, mut client) = with_base("SET k old");
    converse(&mut client, "SET k new => OK");
    let flags = format!("--keys k --at {}", server.address());
    let shown = print(&site, ["--to", "5 minutes ago"], &flags).unwrap_err();
    assert!(shown.contains("does not have this moment"), "{shown}");
    for (time, hint) in
        [("long ago", "5 minutes ago"), ("5m", "5 minutes ago"), ("2100-01-01 00:00", "future")]
    {
        assert!(print(&site, ["--to", time], &flags).unwrap_err().contains(hint), "{time}");
    }
    site.run(&server, "archive mark @archive new", true);
    let shown = print(&site, ["--to", "0 Seconds Ago"], &flags).unwrap();
    assert_eq!(shown, [string(0, "k", "new")]);
}

#[test]
fn prefixed_keys_are_restored_beside_todays() {
    let series =
        "TS.CREATE {t}raw; TS.CREATE {t}sum; TS.CREATERULE {t}raw {t}sum AGGREGATION sum 10";
    let (site, server, mut client) = with_base(&format!("SET k 1 EX 1000; RPUSH l a b; {series}"));
    site.run(&server, "archive mark @archive then", true);
    converse(&mut client, "SET k 2 => OK; DEL l => 1");
    let restore =
        "restore @archive --to-mark then --keys k --keys l --keys {t}raw --add-prefix old:";
    assert!(site.run(&server, &format!("{restore} --dry-run"), true).contains("db0 \"old:l\""));
    site.run(&server, &format!("{restore} --ttl shift"), true);
    converse(&mut client, "MGET k old:k => 2 1; EXISTS l => 0; LRANGE old:l 0 -1 => a b");
    assert!(client.run("TTL old:k").unwrap().flat().parse::<i64>().unwrap() > 900);
    converse(&mut client, "TS.ADD old:{t}raw 1 5 => 1; TS.ADD old:{t}raw 20 5 => 20");
    assert_eq!(client.run("TS.GET {t}sum").unwrap(), harness::Value::Array(Vec::new()));
    converse(&mut client, "SET old:k edited => OK");
    site.run(&server, &format!("{restore} --only-missing"), true);
    converse(&mut client, "GET old:k => edited; DBSIZE => 6");
    for refused in ["--all --add-prefix p", "--keys k --add-prefix=", "--dry-run --print"] {
        site.run(&server, &format!("restore @archive --latest {refused}"), false);
    }
    converse(&mut client, "GET k => 2");
}

#[test]
fn moment_within_an_import_is_shown_with_a_warning_and_not_restored() {
    // Shard 0 has the records of the import, and does not have this key.
    let (site, server, mut client) = with_base("SET a 1");
    converse(&mut client, "LOADING BEGIN moving 5 => OK");
    site.run(&server, "archive mark @archive mapped", true);
    converse(&mut client, "LOADING END 5 => OK; CLIENT SETNAME quoring-loader => OK");
    converse(&mut client, "LOADING BEGIN filling => OK");
    site.run(&server, "archive mark @archive whole", true);
    converse(&mut client, "LOADING END => OK");
    for (moment, flaw) in [
        ("mapped", "database 5 was incomplete: moving"),
        ("whole", "the database was incomplete: filling"),
    ] {
        let restore = format!("restore @archive --to-mark {moment} --keys a");
        assert!(site.ctl(&format!("{restore} --print"), true).contains(flaw));
        assert!(site.run(&server, &restore, false).contains(flaw));
    }
    site.run(&server, "restore @archive --to-mark mapped --keys a --db 0", true);
}

#[test]
fn restore_fails_if_all_matching_keys_have_expired_since() {
    let (site, server, mut client) = with_base("SET k 1");
    converse(&mut client, "PEXPIRE k 1500 => 1");
    site.run(&server, "archive mark @archive then", true);
    client.await_reply("EXISTS k", "0").unwrap();
    let said = site.run(&server, "restore @archive --to-mark then --keys k", false);
    // On a slow machine the key expires before the mark.
    assert!(said.contains("have expired since.") || said.contains("No key of that"), "{said}");
}
