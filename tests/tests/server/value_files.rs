//! Tests the guards of value files: against replacement, truncation, a shared folder, a lack of
//! descriptors, and old keys.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use harness::server::binary;
use harness::site::Site;
use harness::{Client, Server};

use crate::archive_continuity::{ask, write};

const TIERED: &str = "--cores 1 --tiering always";
const ENCRYPTED: &str = "--cores 1 --tiering always --encryption-key file:@key";

/// Returns the only value file too.
fn filled(flags: &str) -> (Site, Server, PathBuf) {
    let site = Site::new().unwrap();
    fs::write(site.path("key"), "5a".repeat(32)).unwrap();
    let server = site.start("data", flags).unwrap();
    write_and_save(&server, 0..20);
    let [file] = value_files(&site).try_into().unwrap();
    (site, server, file)
}

fn write_and_save(server: &Server, keys: std::ops::Range<u64>) {
    write(server, keys, 4000);
    assert_eq!(ask(server, "SAVE"), "OK");
}

fn value_files(site: &Site) -> Vec<PathBuf> {
    site.files("data/values").into_keys().collect()
}

#[track_caller]
fn check_values(server: &Server, keys: std::ops::Range<u64>) {
    let mut client = server.client().unwrap();
    for key in keys {
        let value = client.run(&format!("GET key:{key}")).unwrap().flat();
        assert_eq!(value.len(), 4000, "key {key}: {value}");
    }
}

fn set_len(file: &Path, len: u64) {
    fs::File::options().write(true).open(file).unwrap().set_len(len).unwrap();
}

fn info_field(server: &Server, name: &str) -> String {
    let (info, start) = (ask(server, "INFO"), format!("{name}:"));
    info.lines().find_map(|line| line.strip_prefix(&start)).unwrap().into()
}

#[test]
fn replaced_file_loses_no_later_write() {
    let (site, server, file) = filled(TIERED);
    fs::copy(&file, site.path("copy")).unwrap();
    fs::rename(site.path("copy"), &file).unwrap();
    write_and_save(&server, 20..40);
    server.kill().unwrap();
    site.ctl("verify @data", true);
    check_values(&site.start("data", TIERED).unwrap(), 0..40);
}

#[test]
fn truncated_file_is_reported_and_its_values_return_from_the_log() {
    let (site, server, file) = filled(TIERED);
    server.kill().unwrap();
    let intact = fs::read(&file).unwrap();
    set_len(&file, 8192);
    site.copy("data", "copy");
    check_values(&site.start("copy", TIERED).unwrap(), 0..20);
    let advice = site.ctl("verify @data", false);
    assert!(advice.contains(&format!("truncate -s {}", intact.len())), "{advice}");

    fs::write(&file, intact).unwrap();
    let server = site.start("data", TIERED).unwrap();
    set_len(&file, 8192);
    server.client().unwrap().await_reply("INFO tiering", "tiered_missing_files:1").unwrap();
}

#[test]
fn encrypted_file_that_is_put_back_replaces_its_empty_stand_in() {
    let (site, server, file) = filled(ENCRYPTED);
    server.kill().unwrap();
    let id = &file.file_name().unwrap().to_str().unwrap()[..16];
    fs::rename(&file, site.path("away")).unwrap();
    let advice = site.ctl("verify @data --encryption-key file:@key", false);
    fs::write(site.path(&format!("data/values/{id}.values")), "").unwrap();
    fs::rename(site.path("away"), &file).unwrap();
    check_values(&site.start("data", ENCRYPTED).unwrap(), 0..20);
    assert!(advice.contains(&format!("{id}-*.values")), "{advice}");
}

#[test]
fn copy_that_shares_the_folder_is_refused_until_it_is_declared_moved() {
    let (site, server, _) = filled(TIERED);
    server.stop().unwrap();
    fs::rename(site.path("data/values"), site.path("disk")).unwrap();
    std::os::unix::fs::symlink(site.path("disk"), site.path("data/values")).unwrap();
    site.copy("data", "copy");
    let check_refused = |name: &str| {
        assert!(site.ctl(&format!("verify @{name}"), false).contains("another data directory"));
        assert!(site.refuses(name, TIERED).unwrap().contains("another data directory"));
    };
    // Before and after the original has claimed the folder.
    check_refused("copy");
    check_values(&site.start("data", TIERED).unwrap(), 0..20);
    check_refused("copy");
    site.ctl("moved @copy --yes-the-original-is-stopped-for-good", true);
    fs::rename(site.path("copy"), site.path("renamed")).unwrap();
    check_values(&site.start("renamed", TIERED).unwrap(), 0..20);
    check_refused("data");

    site.copy("disk", "other-disk");
    fs::remove_file(site.path("data/values")).unwrap();
    std::os::unix::fs::symlink(site.path("other-disk"), site.path("data/values")).unwrap();
    check_values(&site.start("data", TIERED).unwrap(), 0..20);
}

#[test]
fn tiering_at_run_time_leaves_descriptors_for_checkpoints() {
    for is_crowded_first in [false, true] {
        let (site, mut limited) = (Site::new().unwrap(), Command::new("sh"));
        limited.args(["-c", "ulimit -n 320; exec \"$0\" \"$@\""]).arg(binary().unwrap());
        let flags = ["--cores", "1", "--shards", "56"];
        let server = Server::start_by(limited, &site.path("data"), &flags).unwrap();
        write(&server, 0..400, 400);
        let mut admin = server.client().unwrap();
        let is_served = |it: &mut Client| it.run("EXISTS k").is_ok_and(|it| it.flat() == "0");
        let connect = || server.client().ok().take_if(is_served);
        let mut crowd =
            Vec::from_iter(std::iter::from_fn(connect).take_while(|_| is_crowded_first));
        assert_eq!(admin.run("CONFIG SET tiering yes").unwrap().flat(), "OK");
        crowd.extend(std::iter::from_fn(connect));
        assert_eq!(admin.run("SAVE").unwrap().flat(), "OK");
        assert!(is_crowded_first || value_files(&site).len() > 50);
    }
}

#[test]
fn old_key_takes_no_new_values_and_is_retired_from_all_files() {
    let (site, server, file) = filled(ENCRYPTED);
    let old_key = info_field(&server, "encryption_data_key");
    let old_bytes = fs::read(&file).unwrap();
    assert_eq!(ask(&server, "ENCRYPTION ROTATE"), "OK");
    write_and_save(&server, 20..40);
    assert!(fs::read(&file).unwrap() == old_bytes);
    assert_eq!(info_field(&server, "encryption_oldest_data_key"), old_key);
    write(&server, 40..50, 4000);
    server.kill().unwrap();

    // A label begins with the ID of its key.
    let id = u64::from_str_radix(&old_key, 16).unwrap();
    let has_old_key = |(path, bytes): &(PathBuf, Vec<u8>)| {
        path.to_str().unwrap().contains(&format!("{:016x}", id.swap_bytes()))
            || bytes.windows(8).any(|it| it == id.to_le_bytes())
    };
    let old_file_count = || site.files("data").into_iter().filter(has_old_key).count();
    assert_eq!(old_file_count(), 3, "a value file, a checkpoint and a segment");
    // The first attempt fails after the log, and a start completes it.
    let checkpoint = site.files("data/checkpoints").into_keys().next_back().unwrap();
    let obstacle = format!("{}.new", checkpoint.display());
    fs::create_dir(&obstacle).unwrap();
    site.ctl("encryption retire @data --encryption-key file:@key", false);
    fs::remove_dir(obstacle).unwrap();
    check_values(&site.start("data", ENCRYPTED).unwrap(), 0..50);
    assert_eq!(old_file_count(), 0);

    site.ctl("encryption retire @data --encryption-key file:@key", true);
    site.ctl("verify @data --encryption-key file:@key", true);
    let server = site.start("data", ENCRYPTED).unwrap();
    check_values(&server, 0..50);
    let newest = info_field(&server, "encryption_data_key");
    assert_eq!(info_field(&server, "encryption_oldest_data_key"), newest);
}
