//! Tests what a restart needs: no more memory than the server had, and no flushed data.

use std::time::{Duration, Instant};

use harness::cases::converse;
use harness::site::Site;
use harness::{Client, Server};

use crate::resident::pipeline;

fn peak_bytes(server: &Server) -> u64 {
    let status = std::fs::read_to_string(format!("/proc/{}/status", server.id())).unwrap();
    let field = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).unwrap();
    field.trim_end_matches("kB").trim().parse::<u64>().unwrap() * 1024
}

fn set_strings(client: &mut Client) {
    let value = "v".repeat(2_000);
    pipeline(client, (0..25_000).map(|n| format!("SET k{n} {value}")));
}

/// `write` runs twice, with a checkpoint and `between` in the middle.
#[track_caller]
fn assert_restart_fits(write: impl Fn(&mut Client), between: &str) {
    assert_restart_fits_with("--cores 1", write, between);
}

#[track_caller]
fn assert_restart_fits_with(flags: &str, write: impl Fn(&mut Client), between: &str) {
    let (running, restarted) = peaks(flags, write, between);
    assert!(restarted * 100 <= running * 115, "{restarted} bytes after {running}");
}

/// The peak memory of a server, and that of its restart after a crash.
fn peaks(flags: &str, write: impl Fn(&mut Client), between: &str) -> (u64, u64) {
    let site = Site::new().unwrap();
    let flags = &format!("{flags} --checkpoint-log-bytes 1gb");
    let server = site.start("data", flags).unwrap();
    let mut client = server.client().unwrap();
    write(&mut client);
    converse(&mut client, between);
    write(&mut client);
    let (size, running) = (client.run("DBSIZE").unwrap(), peak_bytes(&server));
    server.kill().unwrap();
    let server = site.start("data", flags).unwrap();
    assert_eq!(server.client().unwrap().run("DBSIZE").unwrap(), size);
    (running, peak_bytes(&server))
}

#[test]
fn replay_of_overwrites_reuses_the_memory_of_the_checkpoint() {
    assert_restart_fits(set_strings, "SAVE => OK");
}

#[test]
fn rare_entries_of_one_shard_keep_no_log_in_memory() {
    let write = |client: &mut Client| {
        let value = "v".repeat(2_000);
        let command = |n: u32| match n % 100 {
            0 => "INCR {a}".into(),
            _ => format!("SET {{b}} {value}"),
        };
        pipeline(client, (0..15_000).map(command));
    };
    assert_restart_fits_with("--cores 1 --shards 2", write, "PING");
}

#[test]
fn replay_frees_flushed_databases() {
    assert_restart_fits(set_strings, "SAVE => OK; SET kept 1; MOVE kept 1; FLUSHDB => OK");
}

#[test]
fn replay_frees_replaced_collections() {
    let copy = |client: &mut Client| {
        pipeline(client, (0..20_000).map(|n| format!("SADD a member{n}")));
        (0..60).for_each(|_| converse(client, "COPY a b REPLACE => 1"));
    };
    assert_restart_fits(copy, "CONFIG SET maxmemory 20mb => OK");
}

/// A client's large value is shared by its request, its log entry and its key. The value is large
/// beside the read buffers of two cores, which take up to 14 MB.
#[test]
fn replay_copies_no_large_string() {
    let command = format!("SET k {}", "v".repeat(48 << 20));
    let write = |client: &mut Client| (0..2).for_each(|_| _ = client.run(&command).unwrap());
    for flags in ["--cores 1", "--cores 2"] {
        assert_restart_fits_with(flags, write, "SAVE => OK");
    }
}

#[test]
fn single_large_string_restarts_from_the_log_or_a_checkpoint_in_its_own_size() {
    for last in ["PING", "SAVE"] {
        let site = Site::new().unwrap();
        let flags = "--cores 1 --checkpoint-log-bytes 1gb";
        let server = site.start("data", flags).unwrap();
        let mut client = server.client().unwrap();
        converse(&mut client, &format!("SET k {} => OK; {last}", "v".repeat(60 << 20)));
        let running = peak_bytes(&server);
        server.kill().unwrap();
        let server = site.start("data", flags).unwrap();
        converse(&mut server.client().unwrap(), &format!("STRLEN k => {}", 60 << 20));
        let restarted = peak_bytes(&server);
        assert!(restarted * 100 <= running * 115, "{last}: {restarted} bytes after {running}");
    }
}

/// The log is kept back to the older checkpoint, but is read only if the newer one is damaged.
#[test]
fn start_reads_the_covered_log_only_without_a_usable_summary() {
    const DATA_BYTES: u64 = 50_000_000;
    let site = Site::new().unwrap();
    let start = || {
        let server = site.start("data", "--cores 1").unwrap();
        let io = std::fs::read_to_string(format!("/proc/{}/io", server.id())).unwrap();
        let read = io.lines().find_map(|line| line.strip_prefix("rchar: ")?.parse::<u64>().ok());
        (server, read.unwrap())
    };
    let (server, _) = start();
    let mut client = server.client().unwrap();
    set_strings(&mut client);
    converse(&mut client, "SAVE => OK; SET last 1 => OK");
    server.kill().unwrap();
    let restart = || {
        let (server, read_bytes) = start();
        converse(&mut server.client().unwrap(), "DBSIZE => 25001; GET last => 1");
        server.stop().unwrap();
        read_bytes
    };
    restart();
    assert!(restart() < DATA_BYTES / 3);
    let files = std::fs::read_dir(site.path("data/checkpoints")).unwrap();
    let paths = Vec::from_iter(files.map(|file| file.unwrap().path()));
    assert_eq!(paths.len(), 2, "a checkpoint and a summary: {paths:?}");
    for path in paths {
        let whole = std::fs::read(&path).unwrap();
        let mut damaged = whole.clone();
        damaged[40] ^= 1;
        std::fs::write(&path, damaged).unwrap();
        assert!(restart() > DATA_BYTES, "{path:?}");
        std::fs::write(&path, whole).unwrap();
    }
}

#[test]
fn flush_makes_the_checkpoints_and_the_log_of_its_data_obsolete() {
    let site = Site::new().unwrap();
    let server = site.start("data", "--cores 2 --log-segment-bytes 1mb").unwrap();
    let (mut client, mut rng) = (server.client().unwrap(), engine::rng::Rng::new(1));
    let mut noise = || String::from_iter((0..125).map(|_| format!("{:016x}", rng.next_u64())));
    pipeline(&mut client, (0..15_000).map(|n| format!("SET k{n} {}", noise())));
    converse(&mut client, "SAVE => OK; FLUSHALL => OK");
    let stored_bytes = || -> u64 {
        let folders = ["checkpoints", "core-0", "core-1"].map(|name| site.path("data").join(name));
        let files = folders.iter().flat_map(|folder| std::fs::read_dir(folder).unwrap().flatten());
        let is_journal = |file: &std::fs::DirEntry| file.file_name() == "0000000000000000.log";
        files.filter(|it| !is_journal(it)).filter_map(|it| Some(it.metadata().ok()?.len())).sum()
    };
    let began = Instant::now();
    while stored_bytes() > 10 << 20 {
        assert!(began.elapsed().as_secs() < 60, "{} bytes", stored_bytes());
        std::thread::sleep(Duration::from_millis(50));
    }
}

#[test]
fn replay_does_not_reload_a_tiered_list_for_each_element() {
    const ELEMENTS: u64 = 6_000;
    let (site, flags) = (Site::new().unwrap(), "--cores 1 --tiering always --maxmemory 200mb");
    let server = site.start("data", flags).unwrap();
    let elements = String::from_iter((0..ELEMENTS).map(|number| format!(" element{number}")));
    converse(&mut server.client().unwrap(), &format!("RPUSH list{elements} => {ELEMENTS}"));
    server.kill().unwrap();
    let server = site.start("data", flags).unwrap();
    let io = std::fs::read_to_string(format!("/proc/{}/io", server.id())).unwrap();
    let reads = io.lines().find_map(|line| line.strip_prefix("syscr: ")?.parse::<u64>().ok());
    assert!(reads.unwrap() < ELEMENTS / 4, "{reads:?} reads");
    converse(&mut server.client().unwrap(), &format!("LLEN list => {ELEMENTS}"));
}
