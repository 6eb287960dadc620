//! Tests that no tool passes over keys in silence, be they hidden from its user or too large.

use harness::cases::converse;
use harness::site::Site;

const HIDDEN: &str = "key patterns may hide keys";

#[test]
fn delete_keys_refuses_a_pattern_beyond_those_of_its_user() {
    for flags in ["", "--cluster-enabled yes"] {
        let site = Site::new().unwrap();
        let server = site.start("data", flags).unwrap();
        let client = &mut server.client().unwrap();
        converse(client, "ACL SETUSER u on >p ~a:* ~[bc]:? +info +scan +clusterscan +unlink => OK");
        converse(client, "SET a:1 1; SET a:2 1; SET b:1 1; SET b:22 1; SET ab 1 => OK");
        for (pattern, succeeds, left) in [
            ("* --yes-delete-all-keys", false, 5),
            ("* --dry-run", false, 5),
            ("a*", false, 5),
            ("b:*", false, 5),
            ("a:[1]*", true, 4),
            ("[bc]:?", true, 3),
            ("a:*", true, 2),
        ] {
            let command = format!("delete-keys {pattern} --user u --password p");
            let said = site.run(&server, &command, succeeds);
            assert_eq!(said.contains(HIDDEN), !succeeds, "{said}");
            converse(client, &format!("DBSIZE => {left}"));
        }
    }
}

#[test]
fn migration_refuses_a_source_user_who_cannot_see_a_key_with_a_deadline() {
    let site = Site::new().unwrap();
    let source = site.start("source", "--notify-keyspace-events EA").unwrap();
    let script = "ACL SETUSER u on >p ~a:* &* +@all; SET a:1 1; SET hidden 1 EX 9000 => OK";
    converse(&mut source.client().unwrap(), script);
    let target = site.start("target", "").unwrap();
    let flags = "--scan --no-pause --cut-over --from-user u --from-password p";
    let migrate = format!("migrate --from {} {flags}", source.address());
    let said = site.run(&target, &migrate, false);
    assert!(said.contains(HIDDEN), "{said}");
    converse(&mut target.client().unwrap(), "DBSIZE => 0");
    converse(&mut source.client().unwrap(), "ACL SETUSER u %R~* => OK");
    site.run(&target, &migrate, true);
    converse(&mut target.client().unwrap(), "DBSIZE => 2");
}

#[test]
fn migration_names_keys_that_are_too_large_beforehand_or_skips_them() {
    let site = Site::new().unwrap();
    let source = site.start("source", "--notify-keyspace-events EA").unwrap();
    let large = "x".repeat(1_100_000);
    let client = &mut source.client().unwrap();
    converse(client, &format!("RPUSH list small {large}; SADD brief {large}; EXPIRE brief 9000"));
    converse(client, &format!("SET text {large}; SET small 1 => OK"));
    let target = site.start("target", "--proto-max-bulk-len 1mb").unwrap();
    converse(&mut target.client().unwrap(), "SET own 1 => OK");
    let flags = "--scan --no-pause --cut-over --flush-target --yes-delete-live-data";
    let migrate = format!("migrate --from {} {flags}", source.address());
    let names_all = |said: String, label: &str| {
        for key in ["list", "brief", "text"] {
            assert!(said.contains(&format!("{label}: the key \"{key}\"")), "{said}");
        }
    };
    names_all(site.run(&target, &migrate, false), "unsupported");
    converse(&mut target.client().unwrap(), "KEYS * => own");
    names_all(site.run(&target, &format!("{migrate} --skip-unsupported"), true), "NOT COPIED");
    converse(&mut target.client().unwrap(), "KEYS * => small");
}
