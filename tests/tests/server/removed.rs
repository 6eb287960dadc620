//! Tests deleting or moving log files while the server runs.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use harness::{Client, Server, Value};

const WAIT_MAX: Duration = Duration::from_secs(30);
const CORES: [&str; 2] = ["1", "2"];

/// The logs' files.
fn logs(directory: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for core in std::fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path()) {
        if core.file_name().unwrap().to_str().unwrap().starts_with("core-") {
            found.extend(std::fs::read_dir(core).unwrap().map(|entry| entry.unwrap().path()));
        }
    }
    found
}

/// Sets batches of new keys until all replies satisfy `wanted`.
fn await_reply(client: &mut Client, keys: &mut usize, wanted: fn(&Value) -> bool) {
    let began = Instant::now();
    let mut in_row = 0;
    while in_row < 16 {
        assert!(began.elapsed() < WAIT_MAX, "{in_row} in a row");
        let reply = client.run(&format!("SET key:{keys} x")).unwrap();
        *keys += usize::from(reply == Value::ok());
        in_row = if wanted(&reply) { in_row + 1 } else { 0 };
        std::thread::sleep(Duration::from_millis(5));
    }
}

fn is_refused(reply: &Value) -> bool {
    matches!(reply, Value::Error(text) if text.starts_with("MISCONF The files of the log"))
}

#[test]
fn removed_files_of_the_log_are_noticed_and_nothing_is_lost() {
    for cores in CORES {
        let directory = tempfile::tempdir().unwrap();
        let server = Server::start(directory.path(), &["--cores", cores]).unwrap();
        let (mut client, mut keys) = (server.client().unwrap(), 0);
        await_reply(&mut client, &mut keys, |reply| *reply == Value::ok());
        logs(directory.path()).iter().for_each(|path| std::fs::remove_file(path).unwrap());
        server.await_line("are sound again", WAIT_MAX).unwrap();
        await_reply(&mut client, &mut keys, |reply| *reply == Value::ok());
        server.stop().unwrap();
        let server = Server::start(directory.path(), &["--cores", cores]).unwrap();
        let count = server.client().unwrap().run("DBSIZE").unwrap();
        assert_eq!(count, Value::Integer(keys as i64));
    }
}

/// No write happens in between, so the server does not notice the removal.
#[test]
fn a_directory_that_was_made_anew_takes_no_write() {
    for cores in CORES {
        let folder = tempfile::tempdir().unwrap();
        let directory = folder.path().join("data");
        let server = Server::start(&directory, &["--cores", cores]).unwrap();
        // Just after its start, the server may still create a file during the removal.
        assert!((0..100).any(|_| std::fs::remove_dir_all(&directory).is_ok()));
        std::fs::create_dir(&directory).unwrap();
        // The server checks the directory at most once a second.
        std::thread::sleep(Duration::from_secs(1));
        let mut client = server.client().unwrap();
        for key in 0..16 {
            let reply = client.run(&format!("SET key:{key} x")).unwrap();
            assert!(is_refused(&reply), "{reply:?}");
        }
        let said = server.stop().unwrap_err().to_string();
        assert!(!said.is_empty());
    }
}

#[test]
fn a_directory_that_is_moved_away_and_back_takes_writes_again() {
    for cores in CORES {
        let folder = tempfile::tempdir().unwrap();
        let (here, there) = (folder.path().join("data"), folder.path().join("elsewhere"));
        let server = Server::start(&here, &["--cores", cores]).unwrap();
        let (mut client, mut keys) = (server.client().unwrap(), 0);
        await_reply(&mut client, &mut keys, |reply| *reply == Value::ok());
        std::fs::rename(&here, &there).unwrap();
        await_reply(&mut client, &mut keys, is_refused);
        client.await_reply("INFO persistence", "writes_refused:log_removed").unwrap();
        client.await_reply("INFO server", "quoring_restart_obstacle:damaged_files").unwrap();
        std::fs::rename(&there, &here).unwrap();
        await_reply(&mut client, &mut keys, |reply| *reply == Value::ok());
        server.stop().unwrap();
        let server = Server::start(&here, &["--cores", cores]).unwrap();
        let count = server.client().unwrap().run("DBSIZE").unwrap();
        assert_eq!(count, Value::Integer(keys as i64));
    }
}

#[test]
fn export_saves_the_data_of_a_removed_directory() {
    let parent = tempfile::tempdir().unwrap();
    let (directory, file) = (parent.path().join("data"), parent.path().join("saved.rdb"));
    let transfer = |action: &str, server: &Server| {
        let at = format!("--at={}", server.address());
        let (is_done, said) =
            harness::server::ctl(&[action.as_ref(), file.as_ref(), at.as_ref()]).unwrap();
        assert!(is_done, "{said}");
    };
    let server = Server::start(&directory, &["--cores", "2"]).unwrap();
    let (mut client, mut keys) = (server.client().unwrap(), 0);
    await_reply(&mut client, &mut keys, |reply| *reply == Value::ok());
    std::fs::rename(&directory, parent.path().join("gone")).unwrap();
    await_reply(&mut client, &mut keys, is_refused);
    transfer("export", &server);
    server.kill().unwrap();
    let server = Server::start(&parent.path().join("new"), &[]).unwrap();
    transfer("import", &server);
    assert_eq!(server.client().unwrap().run("DBSIZE").unwrap(), Value::Integer(keys as i64));
}
