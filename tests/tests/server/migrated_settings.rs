//! Tests which settings of its source a live migration gives to the target.

use harness::cases::converse;
use harness::site::Site;

#[test]
fn migration_copies_noticed_settings_only_into_an_empty_target_and_never_maxmemory() {
    let site = Site::new().unwrap();
    let flags = "--notify-keyspace-events EA --maxmemory 100mb --maxmemory-policy volatile-lru";
    let source = site.start("source", &format!("{flags} --timeout 500")).unwrap();
    converse(&mut source.client().unwrap(), "SET k v => OK");
    let migrate = format!("migrate --from {} --scan --no-pause --cut-over", source.address());
    let settings = "CONFIG GET maxmemory maxmemory-policy notify-keyspace-events timeout";

    let empty = site.start("empty", "--timeout 600").unwrap();
    let said = site.run(&empty, &migrate, true);
    assert!(
        ["maxmemory", "timeout"].iter().all(|it| said.contains(&format!("{it} is NOT"))),
        "{said}"
    );
    empty.kill().unwrap();
    let copied = "maxmemory 0 maxmemory-policy volatile-lru notify-keyspace-events AE timeout 600";
    let restarted = site.start("empty", "--timeout 600").unwrap();
    converse(&mut restarted.client().unwrap(), &format!("{settings} => {copied}"));

    let used = site.start("used", "").unwrap();
    converse(&mut used.client().unwrap(), "SET other v => OK");
    let said = site.run(&used, &format!("{migrate} --flush-target --yes-delete-live-data"), true);
    assert!(said.contains("maxmemory-policy is NOT COPIED"), "{said}");
    let unchanged = "maxmemory 0 maxmemory-policy noeviction notify-keyspace-events  timeout 0";
    converse(&mut used.client().unwrap(), &format!("{settings} => {unchanged}"));
}
