//! Tests the journal, in which cores share their log writes: crashes, damage and orderly stops.

use std::fs;
use std::os::unix::fs::FileExt;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use harness::cases::converse;
use harness::encryption::exempt;
use harness::files::holders_of;
use harness::site::Site;
use harness::volume::ThinVolume;
use harness::{Client, Server, Value};
use replication::log::journal::{JOURNAL_SEGMENT, read_journal};
use replication::log::segment::file_name;

const FLAGS: &str = "--cores 16 --log-segment-bytes 1048576";
const CLIENTS: usize = 32;
const CANARY: &str = "canary-51c7e0d2";

fn journal_name(directory: &str) -> String {
    format!("{directory}/core-0/{}", file_name(JOURNAL_SEGMENT))
}

fn journal_writes(client: &mut Client) -> u64 {
    let info = client.run("INFO persistence").unwrap().flat();
    let rest = info.split_once("log_journal_writes:").unwrap().1;
    rest.split(|it: char| !it.is_ascii_digit()).next().unwrap().parse().unwrap()
}

/// Kills the server while its cores share writes. Returns each client's last acknowledged number.
fn crash_under_load(server: Server) -> Vec<u64> {
    let acknowledged: Vec<AtomicU64> = (0..CLIENTS).map(|_| AtomicU64::new(0)).collect();
    std::thread::scope(|scope| {
        for (id, last) in acknowledged.iter().enumerate() {
            let mut client = server.client().unwrap();
            scope.spawn(move || {
                for n in 1.. {
                    match client.run(&format!("MSET a{id} {n} b{id} {n} c{id} {CANARY}")) {
                        Ok(reply) => assert_eq!(reply, Value::ok()),
                        Err(_) => return,
                    }
                    last.store(n, Ordering::Relaxed);
                }
            });
        }
        let (mut client, began) = (server.client().unwrap(), Instant::now());
        let all_began = || acknowledged.iter().all(|last| last.load(Ordering::Relaxed) > 0);
        while journal_writes(&mut client) < 20 || !all_began() {
            assert!(began.elapsed() < Duration::from_secs(60), "the cores never share a write");
            // A stall makes even a fast device count as limited for a while.
            server.signal(libc::SIGSTOP);
            std::thread::sleep(Duration::from_millis(20));
            server.signal(libc::SIGCONT);
            std::thread::sleep(Duration::from_millis(20));
        }
        server.kill().unwrap();
    });
    acknowledged.into_iter().map(AtomicU64::into_inner).collect()
}

/// Crashes servers until one leaves records that only its journal has. Returns its directory.
fn crash_with_unflushed_records(site: &Site, flags: &str) -> (String, Vec<u64>) {
    let crash = |attempt| {
        let name = format!("data{attempt}");
        let acknowledged = crash_under_load(site.start(&name, flags).unwrap());
        let file = fs::read(site.path(&journal_name(&name))).unwrap();
        let is_needed = read_journal(&file).unwrap().pieces.iter().any(|piece| {
            let path = format!("{name}/core-{}/{}", piece.core, file_name(piece.segment));
            let segment = fs::read(site.path(&path));
            segment.is_ok_and(|it| !it[piece.offset as usize..].starts_with(piece.bytes))
        });
        is_needed.then_some((name, acknowledged))
    };
    (0..10).find_map(crash).expect("a crash leaves records in the journal")
}

/// The number that each client's two keys agree on.
fn stored_numbers(server: &Server) -> Vec<u64> {
    let mut client = server.client().unwrap();
    let mut get = |key| client.run(&format!("GET {key}")).unwrap().flat().parse().unwrap_or(0);
    let number_of = |id| {
        let number = get(format!("a{id}"));
        assert_eq!(number, get(format!("b{id}")), "half of an MSET of client {id}");
        number
    };
    (0..CLIENTS).map(number_of).collect()
}

fn assert_has_acknowledged(server: &Server, acknowledged: &[u64]) {
    for (stored, last) in stored_numbers(server).into_iter().zip(acknowledged) {
        assert!((*last..=last + 1).contains(&stored), "{stored} stored, {last} acknowledged");
    }
}

#[test]
fn shared_writes_survive_a_crash_and_an_orderly_stop_removes_the_journal() {
    for (flags, restart_flags) in [("", "--cores 1"), ("--io epoll", "--cores 3")] {
        let site = Site::new().unwrap();
        let (name, acknowledged) = crash_with_unflushed_records(&site, &format!("{FLAGS} {flags}"));
        let before = site.files(&name);
        site.ctl(&format!("verify @{name}"), true);
        assert!(site.files(&name) == before, "verify has changed the directory");

        let server = site.start(&name, restart_flags).unwrap();
        assert_has_acknowledged(&server, &acknowledged);
        server.stop().unwrap();
        assert!(!site.path(&journal_name(&name)).exists());
    }
}

#[test]
fn journal_of_an_encrypted_directory_has_no_plain_text() {
    let _own_key = exempt("it has its own key");
    let site = Site::new().unwrap();
    fs::write(site.path("key"), "7".repeat(64)).unwrap();
    let flags = format!("{FLAGS} --encryption-key file:@key");
    let (name, acknowledged) = crash_with_unflushed_records(&site, &flags);
    assert!(holders_of(&site.path(&name), CANARY).unwrap().is_empty());
    assert_has_acknowledged(&site.start(&name, &flags).unwrap(), &acknowledged);
}

#[test]
fn corrupt_journal_is_refused_until_a_repair_accepts_the_loss() {
    let site = Site::new().unwrap();
    let (name, _) = crash_with_unflushed_records(&site, FLAGS);
    let path = site.path(&journal_name(&name));
    let mut file = fs::read(&path).unwrap();
    file[20] ^= 1;
    fs::write(&path, file).unwrap();

    let logs = || site.files(&format!("{name}/core-0"));
    let before = logs();
    assert!(site.refuses(&name, FLAGS).unwrap().contains("It is the journal"));
    assert!(site.ctl(&format!("verify @{name}"), false).contains("It is the journal"));
    assert!(site.ctl(&format!("repair @{name}"), false).contains("missing journal had"));
    assert!(logs() == before, "a refusal has changed the files");
    site.ctl(&format!("repair @{name} --yes-i-accept-losing-acknowledged-writes"), true);
    stored_numbers(&site.start(&name, FLAGS).unwrap());
}

#[test]
fn failed_start_leaves_no_journal() {
    let (site, taken) = (Site::new().unwrap(), std::net::TcpListener::bind("127.0.0.1:0").unwrap());
    let flags = format!("--cores 2 --sentinel-port {}", taken.local_addr().unwrap().port());
    assert!(site.refuses("data", &flags).unwrap().contains("in use"));
    assert!(site.path("data/core-1").exists(), "the start has failed too early");
    assert!(!site.path(&journal_name("data")).exists());
}

#[test]
fn missing_and_stale_journals_are_refused() {
    let site = Site::new().unwrap();
    let crash = |name| site.start(name, "--cores 2").unwrap().kill().unwrap();
    let own = site.path(&journal_name("own"));
    crash("own");
    let stale = fs::read(&own).unwrap();
    crash("own");
    fs::rename(&own, site.path("right")).unwrap();
    assert!(site.refuses("own", "").unwrap().contains("is missing. It is the journal"));
    assert!(site.ctl("verify @own", false).contains("is missing. It is the journal"));
    fs::write(&own, stale).unwrap();
    assert!(site.refuses("own", "").unwrap().contains("last start. It is the journal"));
    fs::rename(site.path("right"), &own).unwrap();
    site.start("own", "").unwrap().stop().unwrap();
}

#[test]
fn removed_journal_is_no_longer_used_and_an_orderly_stop_loses_nothing() {
    let site = Site::new().unwrap();
    let server = site.start("data", "--cores 2").unwrap();
    fs::remove_file(site.path(&journal_name("data"))).unwrap();
    let (mut client, mut count) = (server.client().unwrap(), 0);
    while count == 0
        || server.await_line("journal was removed", Duration::from_millis(50)).is_none()
    {
        count += 1;
        assert_eq!(client.run("INCR n").unwrap().flat(), count.to_string());
        assert!(count < 1_000, "the removal goes unnoticed");
    }
    server.stop().unwrap();
    let server = site.start("data", "").unwrap();
    assert_eq!(server.client().unwrap().run("GET n").unwrap().flat(), count.to_string());
}

#[test]
fn crash_after_the_removal_of_the_journal_needs_no_operator() {
    let site = Site::new().unwrap();
    let server = site.start("data", "--cores 2").unwrap();
    converse(&mut server.client().unwrap(), "MSET a 1 b 2 c 3 => OK");
    fs::remove_file(site.path(&journal_name("data"))).unwrap();
    let marker = site.path("data/core-0/journal.id");
    let is_released = |_| {
        server.await_line("are sound again", Duration::from_millis(100));
        fs::read(&marker).unwrap().is_empty()
    };
    assert!((0..600).any(is_released), "a restart still needs the journal");
    server.kill().unwrap();
    let server = site.start("data", "").unwrap();
    converse(&mut server.client().unwrap(), "MGET a b c => 1 2 3");
}

#[test]
fn neither_a_start_nor_a_repair_copies_an_earlier_journal_over_later_records() {
    let site = Site::new().unwrap();
    let (name, _) = crash_with_unflushed_records(&site, FLAGS);
    let path = site.path(&journal_name(&name));
    let marker = site.path(&format!("{name}/core-0/journal.id"));
    let earlier = fs::read(&path).unwrap();
    // The logs lack its pieces, so that a copy would show.
    let logs =
        || (0..16).map(|core| site.files(&format!("{name}/core-{core}"))).collect::<Vec<_>>();
    let right_marker = fs::read(&marker).unwrap();
    for other_marker in [Some("0000000000000001\n"), None] {
        match other_marker {
            Some(text) => fs::write(&marker, text).unwrap(),
            None => fs::remove_file(&marker).unwrap(),
        }
        let before = logs();
        assert!(site.refuses(&name, FLAGS).unwrap().contains("journal"));
        site.ctl(&format!("repair @{name}"), false);
        assert!(logs() == before, "the logs have changed");
    }
    assert!(fs::read(&path).unwrap() == earlier);
    fs::write(&marker, right_marker).unwrap();
    stored_numbers(&site.start(&name, FLAGS).unwrap());
}

/// Starts the server and writes to all shards. Returns the next server, after a reboot.
fn write_and_reboot(site: &Site, thin: &ThinVolume, data: &str, flags: &str) -> Server {
    let server = site.start(data, flags).unwrap();
    let mut client = server.client().unwrap();
    (0..200).for_each(|n| converse(&mut client, &format!("SET later{n} 1 => OK")));
    server.kill().unwrap();
    thin.remount().unwrap();
    let server = site.start(data, flags).unwrap();
    let mut client = server.client().unwrap();
    (0..200).for_each(|n| converse(&mut client, &format!("GET later{n} => 1")));
    server
}

#[test]
#[ignore = "needs root"]
fn replay_that_failed_to_write_is_repeated_by_a_start_and_by_a_repair() {
    let site = Site::new().unwrap();
    let (name, acknowledged) = crash_with_unflushed_records(&site, FLAGS);
    for repairs in [false, true] {
        let thin = ThinVolume::mount(200).unwrap();
        let data = thin.volume.mounted.join("data").display().to_string();
        site.copy(&name, &data);
        let said = thin.while_exhausted(|| site.refuses(&data, FLAGS).unwrap()).unwrap();
        assert!(said.contains("cannot write") && said.contains(".log"), "{said}");
        if repairs {
            site.ctl(&format!("repair {data}"), true);
        }
        assert_has_acknowledged(&write_and_reboot(&site, &thin, &data, FLAGS), &acknowledged);
    }
}

/// Without O_DIRECT, a failed log write leaves its record in the page cache.
#[test]
#[ignore = "needs root"]
fn log_does_not_continue_after_a_record_that_only_the_page_cache_has() {
    let (site, thin) = (Site::new().unwrap(), ThinVolume::mount(64).unwrap());
    let data = thin.volume.mounted.join("data").display().to_string();
    let (flags, path) = ("--cores 1", format!("{data}/core-0/{}", file_name(1)));
    let server = site.start(&data, flags).unwrap();
    let [durable, cached] = ["SET durable 1 => OK", "SET cached 1 => OK"].map(|step| {
        converse(&mut server.client().unwrap(), step);
        fs::read(&path).unwrap()
    });
    server.kill().unwrap();
    let overwrite = |bytes: &[u8]| {
        let file = fs::File::options().write(true).open(&path)?;
        file.write_all_at(bytes, 0).and_then(|()| file.sync_data())
    };
    overwrite(&durable).unwrap();
    thin.while_exhausted(|| overwrite(&cached)).unwrap().unwrap_err();
    let server = write_and_reboot(&site, &thin, &data, flags);
    converse(&mut server.client().unwrap(), "GET durable => 1; EXISTS cached => 0");
}
