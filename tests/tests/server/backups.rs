//! Tests copies of a standalone server's directory: which ones start, the errors for the others,
//! and how the server continues without missing files.

use std::path::PathBuf;

use harness::files::copy;
use harness::server::repair;
use harness::{Server, Value};

const CORES: [&str; 2] = ["1", "2"];

/// Sets 12 keys.
fn write(server: &Server, value: &str) {
    let mut client = server.client().unwrap();
    for key in 0..12 {
        assert_eq!(client.run(&format!("SET key:{key} {value}")).unwrap(), Value::ok());
    }
}

/// The keys' distinct values.
fn read(server: &Server) -> Vec<String> {
    let mut client = server.client().unwrap();
    let value = |key| match client.run(&format!("GET key:{key}")).unwrap() {
        Value::Bulk(value) => String::from_utf8_lossy(&value).into_owned(),
        other => format!("{other:?}"),
    };
    let mut values: Vec<_> = (0..12).map(value).collect();
    values.sort();
    values.dedup();
    values
}

struct Backup {
    folder: tempfile::TempDir,
    cores: &'static str,
}

impl Backup {
    /// A server's directory with "today", and a backup with "yesterday".
    fn new(cores: &'static str) -> Backup {
        let backup = Backup { folder: tempfile::tempdir().unwrap(), cores };
        let server = backup.start("data");
        write(&server, "yesterday");
        server.stop().unwrap();
        copy(&backup.path("data"), &backup.path("backup")).unwrap();
        let server = backup.start("data");
        write(&server, "today");
        server.stop().unwrap();
        backup
    }

    fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    fn start(&self, name: &str) -> Server {
        Server::start(&self.path(name), &["--cores", self.cores]).unwrap()
    }

    fn refuses(&self, name: &str) -> String {
        Server::refuses(&self.path(name), &["--cores", self.cores]).unwrap()
    }
}

#[test]
fn a_backup_copied_over_the_directory_is_refused_and_into_an_empty_one_served() {
    for cores in CORES {
        let backup = Backup::new(cores);
        copy(&backup.path("backup"), &backup.path("data")).unwrap();
        let said = backup.refuses("data");
        assert!(said.contains("Copy the backup into an empty directory"), "{said}");
        assert!(repair(&backup.path("data"), false).is_err());
        let costs = repair(&backup.path("data"), true).unwrap();
        assert!(costs.iter().any(|cost| cost.contains("different times")));
        backup.start("data").stop().unwrap();
        copy(&backup.path("backup"), &backup.path("empty")).unwrap();
        assert_eq!(read(&backup.start("empty")), ["yesterday"]);
    }
}

#[test]
fn a_copy_without_its_logs_is_refused_and_served_from_checkpoints_after_a_repair() {
    for cores in CORES {
        let backup = Backup::new(cores);
        let server = backup.start("data");
        assert_eq!(server.client().unwrap().run("SAVE").unwrap(), Value::ok());
        write(&server, "tonight");
        server.stop().unwrap();
        for entry in std::fs::read_dir(backup.path("data")).unwrap() {
            let (path, name) = (entry.as_ref().unwrap().path(), entry.unwrap().file_name());
            let name = name.to_str().unwrap();
            if name.starts_with("core-") || name.starts_with("newest-") {
                std::fs::remove_dir_all(path).unwrap();
            }
        }
        let said = backup.refuses("data");
        assert!(said.contains("has checkpoints, and no log"), "{said}");
        assert!(repair(&backup.path("data"), false).is_err());
        assert_eq!(repair(&backup.path("data"), true).unwrap().len(), 1);
        assert_eq!(read(&backup.start("data")), ["today"]);
    }
}

#[test]
fn a_copy_of_a_running_server_is_warned_of_once() {
    const WARNING: &str = "shards may be inconsistent";
    let backup = Backup::new("2");
    let server = backup.start("data");
    write(&server, "tonight");
    copy(&backup.path("data"), &backup.path("copy")).unwrap();
    drop(server);
    // No warning for the original, for a copy of a stopped server, or at a second start.
    for (name, warns) in [("data", false), ("backup", false), ("copy", true), ("copy", false)] {
        let server = backup.start(name);
        assert_eq!(server.said_at_start().contains(WARNING), warns, "{name}");
        server.kill().unwrap();
    }
}

/// Files left by an earlier run must not look like an unclean shutdown.
#[test]
fn a_copy_of_a_stopped_server_that_has_had_more_cores_is_sound() {
    let folder = tempfile::tempdir().unwrap();
    let (data, backup) = (folder.path().join("data"), folder.path().join("copy"));
    let server = Server::start(&data, &["--cores", "2"]).unwrap();
    write(&server, "today");
    server.kill().unwrap();
    Server::start(&data, &["--cores", "1"]).unwrap().stop().unwrap();
    copy(&data, &backup).unwrap();
    let server = Server::start(&backup, &["--cores", "1"]).unwrap();
    assert!(
        !server.said_at_start().contains("shards may be inconsistent"),
        "{}",
        server.said_at_start()
    );
    assert_eq!(read(&server), ["today"]);
}

#[test]
fn data_that_a_server_without_durability_leaves_unread_are_named() {
    let backup = Backup::new("1");
    let server = Server::start(&backup.path("data"), &["--durability", "none"]).unwrap();
    let said = server.said_at_start();
    assert!(said.contains("ignores the existing data"), "{said}");
    assert_eq!(server.client().unwrap().run("DBSIZE").unwrap(), Value::Integer(0));
    server.stop().unwrap();
    assert_eq!(read(&backup.start("data")), ["today"]);
}
