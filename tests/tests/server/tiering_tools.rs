//! Tests `quoring-ctl` with `--maxmemory`, and on directories with value files.

use std::fs;
use std::path::PathBuf;

use harness::site::Site;
use harness::{Server, Value};

const LIMIT: &str = "--maxmemory 1mb --spool @spool";
const TIERING: &str = "--tiering yes --maxmemory 64mb";

/// Adds 1.8 MB to two databases. A second run edits the same values.
const FILL: &str = "for n = 1, 60 do
    local text = string.rep(redis.sha1hex(n), 250)
    redis.call('SELECT', n % 2)
    redis.call('APPEND', 'string' .. n, text)
    redis.call('EXPIRE', 'string' .. n, 1000)
    redis.call('RPUSH', 'list' .. n, text, text)
    redis.call('INCR', 'small' .. n)
end";

/// Half of the data is in the base, and half in the log. Returns its digest too.
fn filled(flags: &str) -> (Site, Server, String) {
    let site = Site::new().unwrap();
    fs::create_dir(site.path("spool")).unwrap();
    let fill = |server: &Server| {
        let mut client = server.client().unwrap();
        client.send(&["EVAL", FILL, "0"]).unwrap();
        assert!(!matches!(client.read().unwrap(), Value::Error(_)));
        assert_eq!(ask(server, "SAVE"), "OK");
    };
    fill(&site.start("data", flags).unwrap());
    let server = site.start("data", &format!("--archive @archive {flags}")).unwrap();
    server.client().unwrap().await_reply("INFO archive", "archive_status:ok").unwrap();
    fill(&server);
    site.run(&server, "archive mark @archive full", true);
    let digest = ask(&server, "DEBUG DIGEST");
    (site, server, digest)
}

fn ask(server: &Server, command: &str) -> String {
    server.client().unwrap().run(command).unwrap().flat()
}

fn files(site: &Site, folder: &str) -> Vec<PathBuf> {
    fs::read_dir(site.path(folder)).unwrap().map(|it| it.unwrap().path()).collect()
}

#[test]
fn new_directories_with_maxmemory_have_value_files_and_the_same_data() {
    let (site, server, digest) = filled("");
    site.run(&server, "export @all.rdb --format redis-8.8", true);
    let rdb = fs::read(site.path("all.rdb")).unwrap();
    fs::write(site.path("cut.rdb"), &rdb[..rdb.len() - 20]).unwrap();
    site.ctl("import @cut.rdb --dir @imported --maxmemory 1mb", false);
    assert!(!site.path("imported/values").exists());
    for (name, command) in
        [("restored", "restore @archive --latest"), ("imported", "import @all.rdb")]
    {
        let output = site.ctl(&format!("{command} --dir @{name} --shards 3 --maxmemory 1mb"), true);
        assert!(output.contains("--tiering yes"), "{output}");
        site.ctl(&format!("verify @{name}"), true);
        assert_eq!(ask(&site.start(name, TIERING).unwrap(), "DEBUG DIGEST"), digest, "{name}");
    }
    let [plain, tiered] = [("plain", ""), ("tiered", LIMIT)].map(|(name, limit)| {
        let command = format!("restore @archive --latest --ttl drop --dir @{name} {limit}");
        site.ctl(command.trim_end(), true);
        assert_eq!(site.path(name).join("values").exists(), name == "tiered");
        ask(&site.start(name, TIERING).unwrap(), "DEBUG DIGEST")
    });
    assert_eq!(plain, tiered);
}

#[test]
fn online_restores_with_maxmemory_give_the_same_data_and_leave_no_files() {
    let (site, server, digest) = filled("");
    site.ctl(&format!("archive verify @archive {LIMIT}"), true);
    site.ctl("archive verify @archive --maxmemory 1mb --spool @absent", false);
    for (loss, command) in [
        ("FLUSHALL", "undo-flush @archive"),
        ("FLUSHALL", "restore @archive --to-mark full --all"),
        ("DEL list2 list20", "restore @archive --to-mark full --keys list2*"),
    ] {
        ask(&server, loss);
        site.run(&server, &format!("{command} {LIMIT}"), true);
        assert_eq!(ask(&server, "DEBUG DIGEST"), digest, "{command}");
    }
    assert!(files(&site, "spool").is_empty());
}

#[test]
fn rehearsal_reads_checkpoints_with_references() {
    let (site, server, _) = filled("--tiering always");
    assert!(!files(&site, "data/values").is_empty());
    site.run(&server, "archive rehearse", true);
}

#[test]
fn damaged_and_missing_value_files_are_named_and_cost_no_checkpoint() {
    let (site, server, _) = filled("");
    site.run(&server, "export @all.rdb --format redis-8.8", true);
    site.ctl("import @all.rdb --dir @new --maxmemory 1mb", true);
    let (path, checkpoints) = (&files(&site, "new/values")[0], files(&site, "new/checkpoints"));
    // References lack the label that follows in the name of an encrypted file.
    let id = &path.file_name().unwrap().to_str().unwrap()[..16];
    let names_file = |command| {
        let output = site.ctl(command, false);
        assert!(output.contains(id), "{output}");
    };
    let mut bytes = fs::read(path).unwrap();
    bytes[20] ^= 1;
    fs::write(path, bytes).unwrap();
    names_file("verify @new");
    fs::remove_file(path).unwrap();
    names_file("verify @new");
    names_file("repair @new --yes-i-accept-losing-acknowledged-writes");
    fs::write(path, "").unwrap();
    names_file("verify @new");
    names_file("repair @new --yes-i-accept-losing-acknowledged-writes");
    assert_eq!(files(&site, "new/checkpoints"), checkpoints);
    let server = site.start("new", TIERING).unwrap();
    assert_eq!(ask(&server, "GET small2"), "2");
    assert!(ask(&server, "GET string2").contains("IOERR"));
}
