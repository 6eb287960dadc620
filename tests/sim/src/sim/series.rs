//! Tests time series whose rules and queries span cores (ADR 97).

use super::manual_node::{ManualDriver, config};
use super::routes::{run, send};

fn start(source: &str, destination: &str) -> ManualDriver {
    let mut driver = ManualDriver::start(config(2), 2);
    let setup = format!(
        "TS.CREATE {source} LABELS m raw; TS.CREATE {destination} LABELS m sum; \
         TS.CREATERULE {source} {destination} AGGREGATION sum 10; TS.ADD {source} 1 2"
    );
    assert_eq!(run(&mut driver, 0, &setup), "+OK +OK +OK :1 ");
    driver
}

#[test]
fn a_rule_reaches_another_core_on_every_route_and_waits_for_its_log() {
    for (source, destination, core) in [("NEAR", "FAR", 1), ("FAR", "NEAR", 0)] {
        for commands in [
            "TS.ADD SOURCE 77 3",
            "TS.MADD SOURCE 77 3",
            "TS.INCRBY SOURCE 1 TIMESTAMP 77",
            "MGET {NEAR}a {FAR}a; TS.ADD SOURCE 77 3; MGET {NEAR}a {FAR}a",
            "MULTI; TS.ADD SOURCE 77 3; EXEC",
            "EVAL return(redis.call('TS.ADD',KEYS[1],77,3)) 1 SOURCE",
            "RENAME SOURCE {SOURCE}new; TS.ADD {SOURCE}new 77 3",
        ] {
            let driver = &mut start(source, destination);
            send(driver, 0, &commands.replace("SOURCE", source));
            (0..60).for_each(|turn| _ = driver.turn(turn % 2));
            let held = Vec::from_iter(driver.disk.extract_if(.., |it| it.0 == core));
            driver.settle();
            assert!(!driver.text(0).contains(":77"), "{commands}");
            driver.disk = held;
            let replies = run(driver, 0, &format!("TS.RANGE {destination} - + LATEST"));
            assert!(replies.ends_with("*2 *2 :0 +2 *2 :70 +3 "), "{commands}: {replies}");
            assert!(run(driver, 0, "TS.MGET LATEST FILTER m=sum").ends_with(":70 +3 "));
        }
    }
}

#[test]
fn denials_by_an_index_or_a_pattern_are_logged_and_foreseen() {
    let driver = &mut start("NEAR", "FAR");
    run(driver, 0, "FT.CREATE i SCHEMA k TAG; ACL SETUSER u on nopass +@all ~NEAR; AUTH u any");
    for (command, object) in
        [("FT.SEARCH i *", "i"), ("SORT NEAR BY w*", "NEAR"), ("TS.MGET FILTER m=sum", "FAR")]
    {
        assert!(run(driver, 0, command).starts_with('-'), "{command}");
        let entry = run(driver, 0, "ACL LOG 1");
        let object = run(driver, 0, &format!("ECHO {object}"));
        assert!(entry.contains(&format!("object {object}")), "{entry}");
    }
    for command in ["FT.SEARCH i *", "SORT NEAR BY w*"] {
        assert!(run(driver, 0, &format!("ACL DRYRUN u {command}")).contains("permissions"));
    }
}

#[test]
fn a_label_query_shows_only_keys_that_its_user_may_read() {
    let driver = &mut start("NEAR", "FAR");
    run(driver, 0, "ACL SETUSER u on nopass +@all ~NEAR; AUTH u any");
    assert!(run(driver, 0, "TS.MGET FILTER m=raw").ends_with(":1 +2 "));
    assert_eq!(run(driver, 0, "TS.QUERYINDEX m=sum; TS.QUERYLABELS VALUES m"), "*0 *1 $3 raw ");
    for commands in [
        "TS.MRANGE - + FILTER m=(raw,sum) GROUPBY m REDUCE sum",
        "MULTI; TS.QUERYINDEX m=sum; EXEC",
        "EVAL return(redis.call('TS.MGET','FILTER','m=sum')) 0",
    ] {
        assert!(run(driver, 0, commands).contains("-NOPERM"), "{commands}");
    }
    assert!(run(driver, 0, "TS.MGET LATEST FILTER m=sum").starts_with('-'));
}

#[test]
fn a_blocked_read_gets_a_full_batch_or_the_rest_at_its_timeout() {
    let driver = &mut start("NEAR", "FAR");
    assert_eq!(run(driver, 1, "TS.READ FAR $ BLOCK 0 2; TS.READ FAR + BLOCK 500 9"), "");
    run(driver, 0, "TS.ADD NEAR 10 3");
    assert_eq!(driver.text(1), "");
    run(driver, 0, "TS.ADD NEAR 20 4");
    assert_eq!(driver.text(1).replace("\r\n", " "), "*2 *2 :0 +2 *2 :10 +3 ");
    driver.now_ns += 1_000_000_000;
    assert_eq!(run(driver, 1, "PING"), "*1 *2 :10 +3 +PONG ");
}

#[test]
fn a_deletion_needs_the_rights_to_its_destinations_on_every_route() {
    for (source, destination) in [("NEAR", "FAR"), ("FAR", "NEAR"), ("FAR", "{FAR}sum")] {
        for (commands, context) in [
            ("TS.DEL SOURCE - +", "toplevel"),
            ("MSET {NEAR}a 1 {FAR}a 1; TS.DEL SOURCE - +; MSET {NEAR}a 1 {FAR}a 1", "toplevel"),
            ("MULTI; TS.DEL SOURCE - +; EXEC", "multi"),
            ("EVAL return(redis.call('TS.DEL',KEYS[1],0,99)) 1 SOURCE", "lua"),
        ] {
            let driver = &mut start(source, destination);
            let commands = commands.replace("SOURCE", source);
            let key = run(driver, 0, &format!("ECHO {destination}"));
            run(
                driver,
                0,
                &format!("ACL SETUSER u on nopass +@all %R~* ~*}}a ~{source}; AUTH u any"),
            );
            assert_eq!(run(driver, 0, &format!("TS.ADD {source} 10 1")), ":10 ");
            assert!(run(driver, 0, &commands).contains("-NOPERM TSDB"), "{commands}");
            assert!(run(driver, 0, "ACL LOG 1").contains(&format!("{context} $6 object {key}")));
            assert_eq!(run(driver, 0, &format!("TS.GET {destination}")), "*2 :0 +2 ");
            let dry_run = format!("ACL DRYRUN u TS.DEL {source} - +");
            for line in [&dry_run, &format!("MULTI; {dry_run}; EXEC")] {
                assert!(run(driver, 0, line).contains("no write permission"), "{line}");
            }
            let remedy = if context == "multi" { "DEL " } else { "ACL SETUSER u ~" };
            run(driver, 1, &format!("{remedy}{destination}"));
            assert_eq!(run(driver, 0, &dry_run), "+OK ");
            assert!(run(driver, 0, &commands).contains(":2 "), "{commands}");
        }
    }
}

#[test]
fn blocked_reads_end_with_the_removal_of_their_key() {
    for removal in ["DEL FAR", "RENAME FAR NEAR", "MOVE FAR 1", "PEXPIRE FAR 1", "FLUSHALL"] {
        for created_before in [0, 1, 4] {
            let driver = &mut ManualDriver::start(config(2), 5);
            for client in 0..5 {
                if client == created_before {
                    run(driver, 4, "SET {FAR}other 1; FLUSHALL; TS.ADD FAR 1 1");
                }
                if client < 4 {
                    assert_eq!(run(driver, client, "TS.READ FAR 0 BLOCK 0 2"), "");
                }
            }
            assert!((0..4).all(|client| driver.text(client).is_empty()));
            run(driver, 4, removal);
            driver.now_ns += 1_000_000_000;
            run(driver, 4, "EXISTS FAR");
            for client in 0..4 {
                assert_eq!(driver.text(client), "*0\r\n", "{removal} {created_before} {client}");
            }
        }
    }
}
