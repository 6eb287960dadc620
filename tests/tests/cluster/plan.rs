//! Tests `quoring-ctl plan`, `install` and `init`. `tests/platforms` has the case of the package.

use std::ffi::OsStr;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::time::{Duration, Instant};

use base::machine::tls::TlsSettings;
use harness::archive::Archive;
use harness::cases::converse;
use harness::certificates::Authority;
use harness::ports::Port;
use harness::server::ctl;
use harness::site::Site;
use harness::{Client, Server, encryption};
use runtime::tls::client::Connector;

pub(crate) const PROFILE: &str = "--profile @plan/profile.toml";

#[track_caller]
pub(crate) fn plan(site: &Site, flags: &str, succeeds: bool) -> String {
    site.ctl(&format!("plan --out @plan {flags}"), succeeds)
}

pub(crate) fn ports() -> (Vec<Port>, String) {
    let ports = Port::reserve_row(2).unwrap();
    let flags = format!("--set tls-port={} --set peer-port={}", ports[0].number, ports[1].number);
    (ports, flags)
}

#[track_caller]
pub(crate) fn install(site: &Site, node: u8) -> String {
    site.ctl(&format!("install @plan/127.0.0.{node}.bundle --prefix @{node}"), true)
}

pub(crate) fn start(site: &Site, node: u8) -> Server {
    install(site, node);
    let config = site.expand(&format!("@{node}/quoring.toml"));
    Server::start_waiting(&site.path(&format!("{node}/data")), &["--config", &config]).unwrap()
}

pub(crate) fn connector(site: &Site) -> Connector {
    let settings = TlsSettings { ca_file: site.expand("@plan/kit/ca.crt"), ..Default::default() };
    Connector::new(&settings, None, false).unwrap()
}

pub(crate) fn secret(site: &Site, name: &str) -> String {
    fs::read_to_string(site.path("plan/kit").join(name)).unwrap().trim().into()
}

pub(crate) fn log_in(site: &Site, server: &Server) -> Client {
    let mut client = Client::connect_with(server.address(), Some(&connector(site))).unwrap();
    assert!(client.run("GET k").unwrap().flat().starts_with("NOAUTH"));
    converse(&mut client, &format!("AUTH {} => OK", secret(site, "password")));
    client
}

/// Starts a member again. It becomes ready once a majority runs.
pub(crate) fn restart(site: &Site, node: u8) -> Server {
    let (config, data) = (site.expand(&format!("@{node}/quoring.toml")), format!("{node}/data"));
    Server::start_loading(&site.path(&data), &["--config", &config]).unwrap()
}

/// A formed cluster on 127.0.0.1 to 127.0.0.3, with the archive `first`.
pub(crate) fn formed(site: &Site, flags: &str) -> (Vec<Port>, [Server; 3]) {
    let (ports, port_flags) = ports();
    let small = "--set shards=2 --set cores=2 --set archive-every=200ms";
    let hosts = "127.0.0.1 127.0.0.2 127.0.0.3";
    plan(site, format!("{hosts} --archive @first {port_flags} {small} {flags}").trim(), true);
    let nodes = [1, 2, 3].map(|node| start(site, node));
    site.ctl(&format!("{PROFILE} init"), true);
    (ports, nodes)
}

/// Repeats a command of the profile until its output has this part.
#[track_caller]
pub(crate) fn await_output(site: &Site, command: &str, part: &str) -> String {
    let (line, began) = (site.expand(&format!("{PROFILE} {command}")), Instant::now());
    loop {
        let (_, output) = ctl(&Vec::from_iter(line.split(' ').map(OsStr::new))).unwrap();
        if output.contains(part) {
            return output;
        }
        assert!(began.elapsed() < Duration::from_secs(60), "{command}: no {part}: {output}");
        std::thread::sleep(Duration::from_millis(100));
    }
}

#[test]
fn planned_cluster_grows_and_is_restored_from_its_kit() {
    let _own_key = encryption::exempt("the plan has its own key");
    let site = Site::new().unwrap();
    let (_ports, ports) = ports();
    let small = "--set shards=2 --set cores=1 --set archive-every=200ms";
    plan(&site, &format!("127.0.0.1 127.0.0.2 --archive @first {ports} {small}"), true);
    let founders = [1, 2].map(|node| start(&site, node));
    let output = site.ctl(&format!("{PROFILE} init"), true);
    assert_eq!(output.matches("ok: the archive restores").count(), 2, "{output}");
    let mut client = log_in(&site, &founders[0]);
    converse(&mut client, "SET k confidential; ACL SETUSER app on >p; FT.CREATE i SCHEMA t TAG");

    plan(&site, "127.0.0.3", true);
    let third = start(&site, 3);
    client.await_reply("NODES", "node=3 ").unwrap();
    let config = site.files("1/quoring.toml");
    assert!(install(&site, 1).contains("has the bundle's certificate"));
    assert_eq!(site.files("1/quoring.toml"), config);

    site.ctl(&format!("archive mark @first last {PROFILE}"), true);
    assert!(plan(&site, "--recover --archive @drill", false).contains("still answers"));
    drop((founders, third));
    assert!(site.ctl("archive list @first", false).contains("is encrypted"));
    let new_site = Site::new().unwrap();
    fs::create_dir(new_site.path("plan")).unwrap();
    site.copy("plan/kit", &new_site.expand("@plan/kit"));
    let output = plan(&new_site, "127.0.0.4 --recover --archive @second", true);
    let successor = start(&new_site, 4);
    let restore = output.trim().rsplit_once("quoring-ctl ").unwrap().1;
    new_site.ctl(&format!("{restore} --fence"), true);
    let restored = "GET k => confidential; ACL USERS => app default; FT._LIST => i";
    converse(&mut log_in(&new_site, &successor), restored);

    let lost_plan = fs::read(site.path("plan/kit/plan.toml")).unwrap();
    plan(&site, "127.0.0.1 --recover --archive @third", true);
    assert!(site.files("plan/kit").values().any(|bytes| *bytes == lost_plan));
    assert!(!site.path("plan/127.0.0.2.bundle").exists());
    let repeated = plan(&site, "127.0.0.1 --recover --archive @third", false);
    assert!(repeated.contains(&site.expand("restore @first")), "{repeated}");
    let refusal = site.ctl("install @plan/127.0.0.1.bundle --prefix @1", false);
    assert!(refusal.contains("another archive"), "{refusal}");
}

/// The files are those of `tests/directories/features.py`.
#[test]
fn planned_read_replica_is_not_needed_to_form_the_cluster() {
    let _own_key = encryption::exempt("the plan has its own key");
    let site = Site::new().unwrap();
    let (_ports, _voters) = formed(&site, "--read-replica 127.0.0.4");
    let replica = start(&site, 4);
    await_output(&site, "status", "read replica");
    assert!(plan(&site, "--set read-replica=yes", false).contains("--read-replica"));
    await_output(&site, "promote-node 127.0.0.4", "OK");
    converse(&mut log_in(&site, &replica), "SET k v => OK");
}

#[test]
fn plan_of_an_earlier_release_reads_its_archive_and_forms_a_cluster() {
    ["65366cce-features", "d9bc6168-features"].into_iter().for_each(form_from_earlier_plan);
}

fn form_from_earlier_plan(name: &str) {
    let _own_key = encryption::exempt("the plan has its own key");
    let (site, files) = (Site::new().unwrap(), Archive::unpack(name).unwrap());
    for name in ["plan", "encrypted-archive"] {
        fs::rename(files.path(name), site.path(name)).unwrap();
    }
    let ports = Port::reserve_row(2).unwrap();
    for name in ["plan/kit/plan.toml", "plan/127.0.0.1.bundle", "plan/profile.toml"] {
        let mut text = fs::read_to_string(site.path(name)).unwrap();
        text = text.replace("/replaced/", &site.expand("@"));
        for (old, new) in [(1001, ports[0].number), (1002, ports[1].number)] {
            for before in ['"', ':'] {
                text = text.replace(&format!("{before}{old}\""), &format!("{before}{new}\""));
            }
        }
        fs::write(site.path(name), text).unwrap();
    }
    site.ctl(&format!("archive verify @encrypted-archive {PROFILE}"), true);
    install(&site, 1);

    // The old certificate lasts only two years. The renewal also rewrites the profile.
    site.copy("plan/profile.toml", "plan/old.toml");
    plan(&site, "--renew", true);
    let node = start(&site, 1);
    let output = site.ctl("--profile @plan/old.toml init", true);
    assert!(output.contains("ok: the archive restores"), "{output}");
    converse(&mut log_in(&site, &node), "SET k v => OK");
}

#[test]
fn secrets_are_private_and_survive_every_later_plan() {
    let site = Site::new().unwrap();
    plan(&site, "db1 db2 ::1 --archive @archive", true);
    let before = site.files("plan");
    plan(&site, "db1 db2 ::1 --archive @archive/", true);
    for (flags, why) in [
        ("db4 --archive @other", "--recover"),
        ("--recover --archive @archive", "unused --archive"),
        ("--recover --archive s3://bucket/x", "--archive-credentials"),
        ("--recover --archive relative", "absolute path"),
        ("../db4", "not a host name"),
        ("db4:6379", "tls-port"),
        ("--set maxmemroy=1gb", "did you mean 'maxmemory'"),
        ("--set maxmemory=much", "maxmemory 'much'"),
        ("--set requirepass=", "the plan decides"),
        ("--set tls-port=0", "other than 0"),
    ] {
        let refusal = plan(&site, flags, false);
        assert!(refusal.contains(why), "{flags}: {refusal}");
    }
    assert_eq!(site.files("plan"), before);

    plan(&site, "--renew", true);
    for (path, bytes) in site.files("plan") {
        assert_eq!(path.metadata().unwrap().permissions().mode() & 0o077, 0, "{path:?}");
        let has_certificate = path.extension().is_some_and(|it| it == "crt" || it == "bundle");
        let is_renewed = has_certificate && !path.ends_with("ca.crt");
        assert_eq!(before[&path] != bytes, is_renewed, "{path:?}");
    }
    fs::remove_file(site.path("plan/kit/data.key")).unwrap();
    assert!(plan(&site, "db4", false).contains("copy of the kit"));
}

#[test]
fn install_refuses_a_machine_that_is_in_use() {
    let site = Site::new().unwrap();
    let (_ports, ports) = ports();
    plan(&site, &format!("127.0.0.1 127.0.0.2 --archive @archive {ports}"), true);
    site.ctl(&format!("plan 127.0.0.1 --archive @archive --out @other {ports}"), true);
    fs::copy(site.path("plan/127.0.0.1.bundle"), site.path("stale")).unwrap();
    // A certificate's times are in whole seconds.
    std::thread::sleep(Duration::from_secs(1));
    plan(&site, "--renew", true);
    install(&site, 1);
    site.start("used/data", "").unwrap().stop().unwrap();
    let bundle = fs::read(site.path("plan/127.0.0.1.bundle")).unwrap();
    fs::write(site.path("short"), &bundle[..bundle.len() - 10]).unwrap();
    let before = site.files("");
    for (flags, why) in [
        ("@other/127.0.0.1.bundle --prefix @1", "a key that the bundle lacks"),
        ("@plan/127.0.0.2.bundle --prefix @1", "set up as 127.0.0.1"),
        ("@stale --prefix @1", "certificate is older"),
        ("@plan/127.0.0.2.bundle --prefix @used", "data of another server"),
        ("@short --prefix @new", "whole HOST.bundle"),
    ] {
        let refusal = site.ctl(&format!("install {flags}"), false);
        assert!(refusal.contains(why), "{flags}: {refusal}");
    }
    assert!(site.files("") == before);
}

#[test]
#[ignore = "needs openssl"]
fn certificates_of_another_authority_are_checked_first() {
    let site = Site::new().unwrap();
    let authority = Authority::create().unwrap();
    authority.issue("db1", "-addext subjectAltName=DNS:db1").unwrap();
    authority.issue("db2", "-addext subjectAltName=DNS:db1").unwrap();
    let flags = format!("--archive @archive --certificates {}", authority.path(""));
    assert!(plan(&site, &format!("db1 db2 {flags}"), false).contains("db2.crt"));
    assert!(!site.path("plan").exists());
    plan(&site, &format!("db1 {flags}"), true);
    for flags in ["db3", "--renew"] {
        assert!(plan(&site, flags, false).contains("--certificates"));
    }
    let old_key = fs::read(site.path("plan/kit/nodes/db1.key")).unwrap();
    authority.issue("db1", "-addext subjectAltName=DNS:db1").unwrap();
    plan(&site, &flags, true);
    assert_eq!(fs::read(site.path("plan/kit/nodes/db1.key.old-1")).unwrap(), old_key);
}
