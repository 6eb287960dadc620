//! Tests that damage to a data directory never passes for soundness.

use std::fs;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use harness::cases::check;
use harness::cluster::run_when_led;
use harness::server::binary;
use harness::site::Site;
use harness::{Cluster, Server, Value};
use replication::log::segment::{SegmentHeader, file_name, number_of};
use runtime::newest::NewestFiles;

const WAIT_MAX: Duration = Duration::from_secs(60);
const FLAGS: &str = "--cores 1 --log-segment-bytes 262144";
const KEYS: i64 = 300;

fn await_true(what: &str, holds: impl Fn() -> bool) {
    let began = Instant::now();
    while !holds() {
        assert!(began.elapsed() < WAIT_MAX, "gave up waiting for {what}");
        std::thread::sleep(Duration::from_millis(10));
    }
}

fn files(folder: &Path, suffix: &str) -> Vec<PathBuf> {
    let paths = fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path());
    let mut paths = Vec::from_iter(paths.filter(|path| path.to_str().unwrap().ends_with(suffix)));
    paths.sort();
    paths
}

fn flip_bit(path: &Path, offset: u64) {
    let (file, mut byte) = (fs::File::options().read(true).write(true).open(path).unwrap(), [0]);
    file.read_exact_at(&mut byte, offset).unwrap();
    file.write_all_at(&[byte[0] ^ 1], offset).unwrap();
}

/// A server whose first segments are released, so that it needs its checkpoints and its log.
fn filled(site: &Site) -> Server {
    let server = site.start("data", FLAGS).unwrap();
    let mut client = server.client().unwrap();
    for key in 0..KEYS {
        check(&mut client, &format!("SET key:{key} value"), Value::ok());
        if key % 100 == 80 {
            check(&mut client, "SAVE", Value::ok());
        }
    }
    server
}

fn check_whole(site: &Site) {
    site.ctl("verify @data", true);
    let server = site.start("data", FLAGS).unwrap();
    check(&mut server.client().unwrap(), "DBSIZE", Value::Integer(KEYS));
}

/// Releases up to 0.6.0 could leave this state after a power cut.
#[test]
fn released_segment_with_the_header_of_the_next_one_is_removed_by_a_start() {
    let site = Site::new().unwrap();
    filled(&site).stop().unwrap();
    let logs = files(&site.path("data/core-0"), ".log");
    let number = |path: &PathBuf| number_of(path.file_name().unwrap().to_str().unwrap()).unwrap();
    let mut bytes = fs::read(&logs[0]).unwrap();
    let header = SegmentHeader::decode(&bytes).unwrap();
    let next = SegmentHeader { number: number(logs.last().unwrap()) + 1, ..header }.encode();
    bytes[..next.len()].copy_from_slice(next.bytes());
    let half_recycled = site.path("data/core-0").join(file_name(header.number - 1));
    fs::write(&half_recycled, bytes).unwrap();
    check_whole(&site);
    assert!(!half_recycled.exists());
}

#[test]
fn start_after_a_crash_refuses_a_log_that_has_lost_acknowledged_writes() {
    let site = Site::new().unwrap();
    let server = site.start("data", "--cores 1").unwrap();
    for key in 0..20 {
        check(&mut server.client().unwrap(), &format!("SET key:{key} value"), Value::ok());
    }
    let markers = || NewestFiles::load(&site.path("data")).unwrap().unwrap();
    await_true("the marker", || markers().reached.iter().any(|(_, record)| *record >= 20));
    server.kill().unwrap();
    // Each write has a block of its own, behind that of the header.
    for (name, first_block) in [("last", 20), ("half", 10)] {
        site.copy("data", name);
        let log =
            fs::File::options().write(true).open(site.path(name).join("core-0").join(file_name(1)));
        log.unwrap().write_all_at(&[0; 30 * 4096], first_block * 4096).unwrap();
        let said = site.refuses(name, "--cores 1").unwrap();
        assert!(said.contains("Acknowledged writes are missing"), "{said}");
        assert!(site.ctl(&format!("verify @{name}"), false).ends_with("DAMAGED\n"));
    }
}

const DAMAGES: [fn(&Path); 7] = [
    |data| files(&data.join("checkpoints"), ".ckpt").iter().for_each(|it| flip_bit(it, 4100)),
    |data| fs::remove_dir_all(data.join("checkpoints")).unwrap(),
    |data| files(&data.join("core-0"), ".log").iter().for_each(|it| _ = fs::remove_file(it)),
    |data| files(&data.join("core-0"), ".log").iter().for_each(|it| fs::write(it, "").unwrap()),
    |data| fs::remove_file(data.join("node.toml")).unwrap(),
    |data| fs::remove_dir_all(data.join("core-0")).unwrap(),
    |data| files(&data.join("core-0"), ".log").iter().for_each(|it| flip_bit(it, 4100)),
];

#[test]
fn stop_rewrites_what_was_just_removed_or_changed() {
    for damage in DAMAGES {
        let site = Site::new().unwrap();
        let server = filled(&site);
        damage(&site.path("data"));
        server.stop().unwrap();
        check_whole(&site);
    }
}

#[test]
fn stop_of_a_single_voter_rewrites_a_damaged_log() {
    let mut cluster = Cluster::start(2).unwrap();
    cluster.stop(0).unwrap();
    let data = cluster.directory(0);
    storage::offline::detach(data).unwrap();
    let server = Server::start(data, &["--cores", "1"]).unwrap();
    assert_eq!(run_when_led(&mut server.client().unwrap(), "SET a 1").unwrap(), Value::ok());
    flip_bit(&files(&data.join("core-0"), ".log")[0], 4100);
    server.stop().unwrap();
    let server = Server::start(data, &["--cores", "1"]).unwrap();
    assert_eq!(run_when_led(&mut server.client().unwrap(), "GET a").unwrap(), Value::bulk("1"));
}

#[test]
fn idle_server_rewrites_removed_files_and_survives_a_crash() {
    let site = Site::new().unwrap();
    let server = filled(&site);
    DAMAGES[1](&site.path("data"));
    DAMAGES[2](&site.path("data"));
    server.await_line("are sound again", WAIT_MAX).unwrap();
    site.run(&server, "status", true);
    server.kill().unwrap();
    check_whole(&site);
}

#[test]
fn removed_folder_of_a_core_is_rebuilt_and_survives_a_crash() {
    for folder in ["data/core-0", "data/core-1"] {
        let site = Site::new().unwrap();
        let server = with_keys(site.start("data", &format!("{FLAGS} --cores 2")).unwrap());
        fs::remove_dir_all(site.path(folder)).unwrap();
        server.await_line("are sound again", WAIT_MAX).unwrap();
        server.client().unwrap().await_reply("MSET key:0 a key:1 a key:2 a key:4 a", "OK").unwrap();
        server.kill().unwrap();
        check_whole(&site);
    }
}

fn with_keys(server: Server) -> Server {
    let mut client = server.client().unwrap();
    (0..KEYS).for_each(|key| check(&mut client, &format!("SET key:{key} value"), Value::ok()));
    server
}

/// A server with one core, whose other shards are only in the logs of two retired cores.
fn with_retired_logs(site: &Site, flags: &str) -> Server {
    with_keys(site.start("data", &format!("{FLAGS} --cores 3 {flags}")).unwrap()).kill().unwrap();
    site.start("data", &format!("{FLAGS} {flags}")).unwrap()
}

#[test]
fn stop_replaces_a_damaged_log_of_a_retired_core() {
    let damages: [fn(&Path); 4] = [
        |folder| flip_bit(&files(folder, ".log")[0], 4100),
        |folder| fs::remove_dir_all(folder).unwrap(),
        |folder| fs::remove_file(&files(folder, ".log")[0]).unwrap(),
        |folder| fs::write(&files(folder, ".log")[0], "").unwrap(),
    ];
    for damage in damages {
        let site = Site::new().unwrap();
        let server = with_retired_logs(&site, "");
        damage(&site.path("data/core-1"));
        server.stop().unwrap();
        check_whole(&site);
    }
}

#[test]
fn scrubber_finds_a_flipped_bit_in_the_log_of_a_retired_core() {
    let site = Site::new().unwrap();
    let server = with_retired_logs(&site, "--archive @archive");
    let sound = files(&site.path("data/core-1"), ".log");
    flip_bit(&files(&site.path("data/core-2"), ".log")[0], 4100);
    server.await_line("are sound again", WAIT_MAX).unwrap();
    assert_eq!(files(&site.path("data/core-1"), ".log"), sound);
    site.run(&server, "archive mark @archive later", true);
    server.kill().unwrap();
    check_whole(&site);
}

/// The files keep their sizes and times, as they do when a disk decays.
#[test]
fn scrubber_finds_flipped_bits_in_checkpoints_and_in_the_log() {
    let site = Site::new().unwrap();
    let server = filled(&site);
    let logs = files(&site.path("data/core-0"), ".log");
    let checkpoints = files(&site.path("data/checkpoints"), ".ckpt");
    for path in [&logs[logs.len() - 2], checkpoints.last().unwrap()] {
        let modified = path.metadata().unwrap().modified().unwrap();
        flip_bit(path, 4100);
        fs::File::open(path).unwrap().set_modified(modified).unwrap();
    }
    for _ in 0..2 {
        server.await_line("It is rewritten from memory", WAIT_MAX).unwrap();
    }
    server.stop().unwrap();
    check_whole(&site);
}

#[test]
fn start_refuses_a_missing_volume_until_its_marker_is_deleted() {
    let site = Site::new().unwrap();
    fs::write(site.path("quoring.toml"), "").unwrap();
    let flags = "--config @quoring.toml";
    site.start("volume/data", flags).unwrap().stop().unwrap();
    fs::rename(site.path("volume"), site.path("unmounted")).unwrap();
    let said = site.refuses("volume/data", flags).unwrap();
    assert!(said.contains("held a database") && !site.path("volume").exists(), "{said}");
    files(&site.path(""), ".database").iter().for_each(|path| fs::remove_file(path).unwrap());
    site.start("volume/data", flags).unwrap();
}

#[test]
fn variables_give_settings_except_those_of_kubernetes_services() {
    let site = Site::new().unwrap();
    let command = |maxclients: &str| {
        let mut command = Command::new(binary().unwrap());
        command.env("QUORING_MAXCLIENTS", maxclients).env("QUORING_USER", "operator");
        command.env("QUORING_METRICS_PORT", "tcp://127.0.0.1:9121");
        command
    };
    let server = Server::start_by(command("77"), &site.path("data"), &[]).unwrap();
    let reply = server.client().unwrap().run("CONFIG GET maxclients").unwrap();
    assert!(reply.flat().contains("77"), "{reply:?}");
    let said = Server::refuses_by(command("many"), &site.path("other"), &[]).unwrap();
    assert!(said.contains("maxclients"), "{said}");
}

#[test]
fn status_of_a_directory_on_tmpfs_is_not_healthy() {
    let (site, folder) = (Site::new().unwrap(), tempfile::tempdir_in("/dev/shm").unwrap());
    let server = Server::start(folder.path(), &FLAGS.split(' ').collect::<Vec<_>>()).unwrap();
    let said = site.run(&server, "status", true);
    assert!(said.contains("tmpfs") && !said.contains("Healthy"), "{said}");
}

#[test]
fn truncated_log_object_is_noticed_and_a_new_base_heals_the_backup() {
    let site = Site::new().unwrap();
    let server = site.start("data", "--archive @archive").unwrap();
    for round in 0..3 {
        check(&mut server.client().unwrap(), &format!("SET key {round}"), Value::ok());
        site.run(&server, &format!("archive mark @archive round-{round}"), true);
    }
    let object = &files(&site.path("archive/log"), "")[1];
    let file = fs::File::options().write(true).open(object).unwrap();
    file.set_len(file.metadata().unwrap().len() / 2).unwrap();
    server.await_line("missing or corrupt", WAIT_MAX).unwrap();
    site.run(&server, "archive mark @archive healed", true);
    site.ctl("restore @archive --latest --dir @restored", true);
    check(&mut site.start("restored", "").unwrap().client().unwrap(), "GET key", Value::bulk("2"));
}

#[test]
fn restore_asks_an_idle_server_for_a_recent_second() {
    let site = Site::new().unwrap();
    let server = site.start("data", "--archive @archive").unwrap();
    check(&mut server.client().unwrap(), "SET key value", Value::ok());
    site.run(&server, "archive mark @archive written", true);
    let now_s = || std::time::UNIX_EPOCH.elapsed().unwrap().as_secs();
    // Two further cuts follow a mark.
    let idle_s = now_s() + 4;
    await_true("an idle second", || now_s() >= idle_s);
    let to = format!("--to=@{idle_s}");
    let at = format!("--at={}", server.address());
    let archive = site.path("archive");
    let arguments =
        ["restore".as_ref(), archive.as_os_str(), to.as_ref(), "--keys=key".as_ref(), at.as_ref()];
    let (is_done, said) = harness::server::ctl(&arguments).unwrap();
    assert!(is_done, "{said}");
}

#[test]
fn rehearsal_fails_for_a_value_that_a_restore_could_not_send() {
    let site = Site::new().unwrap();
    let server = site.start("data", "--archive @archive --proto-max-bulk-len 1mb").unwrap();
    check(&mut server.client().unwrap(), "CMS.INITBYDIM large 100000 4", Value::ok());
    site.run(&server, "archive mark @archive written", true);
    let said = site.run(&server, "archive rehearse", false);
    assert!(said.contains("could restore the key \"large\""), "{said}");
    let target = site.start("target", "--proto-max-bulk-len 1mb").unwrap();
    let said = site.run(&target, "restore @archive --to-mark written --all", false);
    assert!(said.contains("unsupported: the key \"large\""), "{said}");
}

#[test]
fn export_of_a_stream_that_would_abort_some_servers_needs_a_format() {
    let site = Site::new().unwrap();
    let server = site.start("data", "").unwrap();
    server.client().unwrap().run(&format!("XADD stream * field {}", "x".repeat(16_378))).unwrap();
    assert!(site.run(&server, "export @file.rdb", false).contains("--format"));
    assert!(!site.path("file.rdb").exists());
    site.run(&server, "export @file.rdb --format redis-8.8", true);
}

#[test]
fn stop_fails_if_it_cannot_rewrite_the_checkpoints() {
    let site = Site::new().unwrap();
    let server = filled(&site);
    let folder = site.path("data/checkpoints");
    fs::remove_dir_all(&folder).unwrap();
    std::os::unix::fs::symlink(site.path("absent"), &folder).unwrap();
    server.await_line("a checkpoint failed", WAIT_MAX).unwrap();
    assert!(site.run(&server, "status", false).contains("do not restart"));
    server.signal(libc::SIGTERM);
    assert_eq!(server.await_status().unwrap().code(), Some(1));
}
