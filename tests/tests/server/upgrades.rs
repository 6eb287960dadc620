//! Tests that data directories of earlier releases open with all data and accept writes.

use tests::harness::archive::{Archive, COMMITS};
use tests::harness::cases::check;
use tests::harness::server::ctl;
use tests::harness::{Server, Value};

/// Two cores wrote the directory.
fn open_and_write(name: &str) {
    for (commit, cores) in COMMITS.iter().flat_map(|commit| [(commit, "1"), (commit, "2")]) {
        let archive = Archive::unpack(commit).unwrap();
        let directory = archive.path(name);
        let start = || {
            let (is_whole, said) = ctl(&["verify".as_ref(), directory.as_ref()]).unwrap();
            assert!(is_whole, "{said}");
            Server::start(&directory, &["--cores", cores]).unwrap()
        };
        let server = start();
        check(&mut server.client().unwrap(), "GET expired", Value::Null);
        archive.replay("before", server.address()).unwrap();
        archive.replay("writes", server.address()).unwrap();
        server.kill().unwrap();
        // Recover from files of both releases.
        let server = start();
        archive.replay("after", server.address()).unwrap();
        check(&mut server.client().unwrap(), "SAVE", Value::ok());
        server.stop().unwrap();
        // Recover from this release's checkpoints.
        let server = start();
        archive.replay("after", server.address()).unwrap();
    }
}

#[test]
fn an_earlier_directory_after_kill_9_opens_whole_and_takes_writes() {
    open_and_write("killed");
}

#[test]
fn an_earlier_directory_after_an_orderly_stop_opens_whole_and_takes_writes() {
    open_and_write("stopped");
}
