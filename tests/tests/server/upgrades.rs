//! Tests that data directories and archives of earlier releases open with all data and accept
//! writes.

use std::fs;
use std::process::Command;
use std::time::{Duration, Instant};

use base::directory::identity::Identity;
use harness::archive::{Archive, COMMITS};
use harness::cases::check;
use harness::encryption::{Exemption, exempt};
use harness::server::{binary, ctl};
use harness::site::Site;
use harness::{Server, Value};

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

const RELEASE_0_3: &str = "ea21a0a";
/// The first release with a journal, value files and online splits.
const RELEASE_0_4: &str = "bdab2cfc";
/// The first release with the series edits of cluster version 10.
const RELEASE_0_5: &str = "65366cce";
/// The first release with large removals, summaries of the logs, and the `loading` record.
const RELEASE_0_6: &str = "d9bc6168";
const RELEASES: [&str; 4] = [RELEASE_0_3, RELEASE_0_4, RELEASE_0_5, RELEASE_0_6];

/// The files of `tests/directories/features.py`, with one standalone server as `@data` and its
/// archive as `@archive`.
struct Features {
    commit: &'static str,
    name: &'static str,
    files: Archive,
    site: Site,
    _exemption: Exemption,
}

impl Features {
    fn unpack(commit: &'static str, name: &'static str) -> Features {
        println!("{name} of {commit}");
        let files = Archive::unpack(&format!("{commit}-features")).unwrap();
        let site = Site::new().unwrap();
        for (from, to) in [(name, "data"), (&format!("{name}-archive"), "archive"), ("key", "key")]
        {
            fs::rename(files.path(from), site.path(to)).unwrap();
        }
        assert_eq!(site.path("data/keys.toml").exists(), name == "encrypted");
        Features { commit, name, files, site, _exemption: exempt("the files decide on encryption") }
    }

    fn all() -> impl Iterator<Item = Features> {
        let of = |commit| ["plain", "encrypted"].map(|name| (commit, name));
        let cases = RELEASES.into_iter().flat_map(of);
        cases.map(|(commit, name)| Features::unpack(commit, name))
    }

    fn key_flag(&self) -> &str {
        if self.name == "encrypted" { " --encryption-key file:@key" } else { "" }
    }

    #[track_caller]
    fn ctl(&self, command: &str) -> String {
        self.site.ctl(&format!("{command}{}", self.key_flag()), true)
    }

    fn start(&self, directory: &str, flags: &str) -> Server {
        let flags = format!("--event-stream-classes l {flags}{}", self.key_flag());
        self.site.start(directory, &flags).unwrap()
    }

    #[track_caller]
    fn replay(&self, name: &str, server: &Server) {
        self.files.replay(name, server.address()).unwrap();
    }

    fn identity(&self, directory: &str) -> Identity {
        Identity::load(&self.site.path(directory)).unwrap()
    }

    /// The name of the transcript that reads the last writes before the crash.
    fn last_writes(&self) -> String {
        format!("{}-journal", self.name)
    }

    /// Restores a mark into a new directory, and starts a server on it.
    fn restore(&self, round: usize) -> Server {
        self.ctl(&format!("restore @archive --to-mark round-{round} --dir @restored-{round}"));
        self.start(&format!("restored-{round}"), "")
    }
}

#[test]
fn crashed_directory_with_features_opens_whole_and_takes_writes() {
    for old in Features::all() {
        let since_0_4 = old.commit != RELEASE_0_3;
        let identity = old.identity("data");
        assert_eq!(identity.shards, 4);
        assert_eq!(identity.online_splits.last.map(|it| it.counts()), since_0_4.then_some((2, 4)));
        old.ctl("verify @data");

        let flags = if since_0_4 { "--tiering always" } else { "" };
        let server = old.start("data", flags);
        old.replay("reads-3", &server);
        old.replay(&old.last_writes(), &server);
        old.replay("writes-4", &server);
        server.kill().unwrap();
        // Recover from files of both releases.
        let server = old.start("data", flags);
        old.replay("reads-4", &server);
        check(&mut server.client().unwrap(), "SAVE", Value::ok());
        server.stop().unwrap();
        // Recover from this release's checkpoints.
        let server = old.start("data", "");
        old.replay("reads-4", &server);
        old.replay(&old.last_writes(), &server);
    }
}

/// Otherwise the other tests could pass without reading these files.
#[test]
fn crashed_directory_since_0_4_needs_its_journal_and_its_value_files() {
    for old in Features::all().filter(|old| old.commit != RELEASE_0_3) {
        old.site.copy("data", "without-values");
        fs::remove_dir_all(old.site.path("without-values/values")).unwrap();
        let said = old.site.refuses("without-values", old.key_flag()).unwrap();
        assert!(said.contains("value file"), "{said}");

        for file in ["0000000000000000.log", "journal.id"] {
            fs::remove_file(old.site.path("data/core-0").join(file)).unwrap();
        }
        let server = old.start("data", "");
        old.replay("reads-3", &server);
        let lost = old.files.replay(&old.last_writes(), server.address());
        assert!(lost.is_err(), "the logs have all writes; run features.py again");
    }
}

#[test]
fn earlier_archive_is_continued_and_restores_every_mark() {
    for old in Features::all() {
        old.ctl("archive verify @archive");
        old.replay("reads-3", &old.restore(3));

        old.site.ctl("moved @data --yes-the-original-is-stopped-for-good", true);
        let server = old.start("data", "--archive @archive");
        old.replay("writes-4", &server);
        old.ctl(&format!("archive mark @archive round-4 --at {}", server.address()));
        let info = server.client().unwrap().run("INFO archive").unwrap().flat();
        assert!(info.contains("archive_gaps:0"), "{info}");
        server.stop().unwrap();

        old.ctl("archive verify @archive");
        old.replay("reads-1", &old.restore(1));
        old.replay("reads-2", &old.restore(2));
        // Since 0.4.0 the archive begins before the split.
        let shards = ["restored-1", "restored-2"].map(|name| old.identity(name).shards);
        assert_eq!(shards, [if old.commit == RELEASE_0_3 { 4 } else { 2 }, 4]);
        let restored = old.restore(4);
        old.replay("reads-4", &restored);
        old.replay(&old.last_writes(), &restored);
    }
}

#[test]
fn large_removals_summaries_and_the_loading_record_of_0_6_are_read() {
    let old = Features::unpack(RELEASE_0_6, "plain");
    let summary = fs::read(old.site.path("data/checkpoints/core-3.summary")).unwrap();
    assert!(replication::log::summary::LogSummary::decode(&summary).is_some());
    old.replay("reads-removals", &old.start("data", ""));
    old.replay("reads-removals", &old.restore(3));

    let closed = Server::start(&old.files.path("loading"), &["--cores", "1"]).unwrap();
    let mut client = closed.client().unwrap();
    assert!(client.run("GET first").unwrap().flat().starts_with("LOADING"));
    check(&mut client, "LOADING END", Value::ok());
    check(&mut client, "GET first", Value::bulk("value"));
}

#[test]
fn earlier_standby_keeps_its_role_and_catches_up() {
    for commit in RELEASES {
        let _plain = exempt("its source is not encrypted");
        let files = Archive::unpack(&format!("{commit}-features")).unwrap();
        // The directory names its source by a relative path.
        let mut command = Command::new(binary().unwrap());
        command.current_dir(files.path(""));
        let standby = Server::start_by(command, &files.path("standby"), &["--cores", "2"]).unwrap();
        let mut client = standby.client().unwrap();
        client.await_reply("INFO standby", "standby_status:following").unwrap();
        let began = Instant::now();
        while let Err(error) = files.replay("reads-3", standby.address()) {
            assert!(began.elapsed() < Duration::from_secs(60), "{commit}: {error}");
            std::thread::sleep(Duration::from_millis(50));
        }
        // It has continued from its stored position, without a base backup.
        let info = client.run("INFO standby").unwrap().flat();
        assert!(info.contains("standby_shard_loads:0"), "{info}");
    }
}
