//! Tests that a standalone server's archive misses no write, and that its bases stay incremental.

use std::fs;
use std::process::Command;
use std::time::{Duration, Instant};

use archive::catalogue::Catalogue;
use engine::rng::Rng;
use harness::site::Site;
use harness::{Server, Value};

pub(crate) fn ask(server: &Server, command: &str) -> String {
    server.client().unwrap().run(command).unwrap().flat()
}

/// Sets each key to `len` incompressible bytes.
pub(crate) fn write(server: &Server, keys: std::ops::Range<u64>, len: usize) {
    let (mut client, mut rng) = (server.client().unwrap(), Rng::new(keys.end));
    // Longer than the window of LZ4.
    let period = (0..len.min(70_000)).map(|_| char::from(b'0' + rng.below(64) as u8));
    let period = String::from_iter(period);
    let value = &period.repeat(len.div_ceil(period.len()))[..len];
    keys.clone().for_each(|key| client.send(&["SET", &format!("key:{key}"), value]).unwrap());
    keys.for_each(|_| assert_eq!(client.read().unwrap(), Value::ok()));
}

fn start_archiving(site: &Site, flags: &str) -> Server {
    let server = site.start("data", &format!("--archive @archive {flags}")).unwrap();
    server.client().unwrap().await_reply("INFO archive", "archive_status:ok").unwrap();
    server
}

#[test]
fn log_of_a_removed_core_stays_until_it_is_archived() {
    let site = Site::new().unwrap();
    let start = || site.start("data", "--archive @archive --cores 1").unwrap();
    let write_and_save = |server: &Server, len| {
        for _ in 0..4 {
            write(server, 0..10, len);
            ask(server, "SAVE");
        }
    };
    let server = start_archiving(&site, "");
    fs::rename(site.path("archive"), site.path("away")).unwrap();
    fs::write(site.path("archive"), "").unwrap();
    write(&server, 0..10, 10);
    server.kill().unwrap();
    write_and_save(&start(), 10);
    fs::remove_file(site.path("archive")).unwrap();
    fs::rename(site.path("away"), site.path("archive")).unwrap();

    let server = start();
    write_and_save(&server, 100_000);
    site.run(&server, "archive mark @archive end", true);
    assert!(ask(&server, "INFO archive").contains("archive_gaps:0"));
    server.stop().unwrap();
    start().kill().unwrap();
    assert!(site.files("data/core-1").is_empty());
}

#[test]
fn client_unpause_does_not_end_the_pause_of_a_final_cut() {
    let site = Site::new().unwrap();
    let server = start_archiving(&site, "--cores 1");
    // Each step reads this object, so the final cut hangs.
    assert!(Command::new("mkfifo").arg(site.path("archive/seal")).status().unwrap().success());
    let (mut writer, mut reader) = (server.client().unwrap(), server.client().unwrap());
    server.signal(libc::SIGTERM);
    server.await_line("pausing writes", Duration::from_secs(60)).unwrap();
    writer.send_raw(b"CLIENT UNPAUSE\r\nSET late 1\r\n").unwrap();
    assert_eq!(writer.read().unwrap(), Value::ok());
    assert_eq!(reader.run("EXISTS late").unwrap(), Value::Integer(0));
}

#[test]
fn base_of_cold_values_uploads_only_the_changes_also_after_a_restart() {
    let (site, flags) = (Site::new().unwrap(), "--cores 1 --tiering always");
    write(&site.start("data", flags).unwrap(), 0..50, 100_000);
    let server = start_archiving(&site, flags);
    let size = || site.files("archive/base").values().map(Vec::len).sum::<usize>();
    let first_bytes = size();
    write(&server, 0..1, 100_000);
    site.run(&server, "archive mark @archive changed", true);
    server.kill().unwrap();
    let server = start_archiving(&site, flags);
    ask(&server, "CONFIG SET archive-base-every 1s");
    while ask(&server, "INFO archive").contains("archive_bases:1\r") {
        ask(&server, "ARCHIVE MARK cut");
        std::thread::sleep(Duration::from_millis(100));
    }
    assert!(size() - first_bytes < first_bytes / 20, "{} after {first_bytes}", size());
    site.ctl("restore @archive --latest --dir @restored", true);
    let restored = site.start("restored", "").unwrap();
    assert_eq!(ask(&restored, "DEBUG DIGEST"), ask(&server, "DEBUG DIGEST"));
}

#[test]
fn objects_of_a_tiered_server_are_sized_by_its_memory() {
    let (site, flags) = (Site::new().unwrap(), "--cores 1 --tiering yes --maxmemory 8mb");
    write(&site.start("data", flags).unwrap(), 0..120, 70_000);
    let _server = start_archiving(&site, flags);
    let sizes = Vec::from_iter(site.files("archive").values().map(Vec::len));
    assert!(sizes.iter().sum::<usize>() > 7 << 20, "{sizes:?}");
    assert!(sizes.iter().all(|size| *size < 5 << 20), "{sizes:?}");
}

#[test]
fn checkpoints_and_a_crash_before_the_base_of_a_split_leave_no_gap() {
    let site = Site::new().unwrap();
    start_archiving(&site, "--shards 2").stop().unwrap();
    fs::rename(site.path("archive/base"), site.path("away")).unwrap();
    fs::write(site.path("archive/base"), "").unwrap();
    let server = site.start("data", "--archive @archive --shards 3").unwrap();
    for len in 1..4 {
        write(&server, 0..20, len);
        ask(&server, "SAVE");
    }
    assert_eq!(ask(&server, "ARCHIVE MARK early"), "OK");
    let digest = ask(&server, "DEBUG DIGEST");
    write(&server, 0..20, 4);
    ask(&server, "SAVE");
    server.kill().unwrap();
    fs::remove_file(site.path("archive/base")).unwrap();
    fs::rename(site.path("away"), site.path("archive/base")).unwrap();

    let server = site.start("data", "--archive @archive").unwrap();
    site.run(&server, "archive mark @archive end", true);
    assert!(ask(&server, "INFO archive").contains("archive_gaps:0"));
    site.ctl("restore @archive --to-mark early --dir @restored", true);
    assert_eq!(ask(&site.start("restored", "").unwrap(), "DEBUG DIGEST"), digest);
    let began = Instant::now();
    while fs::read_dir(site.path("data/checkpoints")).unwrap().count() > 2 * 3 {
        assert!(began.elapsed().as_secs() < 60, "the split's checkpoints stay");
        ask(&server, "PING");
    }
}

#[test]
fn node_that_is_behind_a_split_is_not_told_to_change_the_prefix() {
    let shards = vec![Default::default(); 4];
    let catalogue = Catalogue { cluster: format!("{:032x}", 7), shards, ..Catalogue::default() };
    let error = |cluster| {
        let owner = archive::node::Owner { cluster, shard_count: 2, copy_id: String::new() };
        catalogue.check_owner(&owner).unwrap_err().to_string()
    };
    assert!(!error(7).contains("new prefix") && error(8).contains("new prefix"));
}
