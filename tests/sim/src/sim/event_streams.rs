//! Tests the streams of keyspace events (ADR 98).

use engine::keyspace::event_stream::key_of;

use super::manual_node::{ManualDriver, config};
use super::routes::run;

fn start(classes: &str) -> (ManualDriver, String) {
    let (mut driver, stream) = (ManualDriver::start(config(2), 2), key_of(1, 2));
    assert!(run(&mut driver, 0, "EVENTSTREAMS").ends_with(&format!(" {stream} ")));
    let setup =
        format!("CONFIG SET event-stream-classes {classes}; XGROUP CREATE {stream} g 0 MKSTREAM");
    assert_eq!(run(&mut driver, 0, &setup), "+OK +OK ");
    (driver, stream)
}

fn events_in(reply: &str) -> Vec<&str> {
    reply.split(" event ").skip(1).filter_map(|rest| rest.split(' ').nth(1)).collect()
}

#[test]
fn every_route_appends_each_event_once() {
    let (driver, stream) = &mut start("A");
    let many = " a".repeat(60_000);
    let commands = format!(
        "SET FAR 1; MSET NEAR 1 FAR 2; RENAME FAR NEAR; MULTI; HSET FAR f 1; DEL FAR NEAR; EXEC; \
         EVAL redis.call('INCR','FAR')redis.call('GET','NEAR') 1 FAR; DEL FAR; RPUSH FAR{many}; \
         SADD FAR wrong; XADD {stream} * no entry"
    );
    run(driver, 0, &commands);
    let expected = ["set", "set", "rename_from", "hset", "del", "incrby", "del", "rpush"];
    assert_eq!(events_in(&run(driver, 0, &format!("XRANGE {stream} - +"))), expected);
}

#[test]
fn expiry_wakes_a_consumer_once_it_is_durable() {
    let (driver, stream) = &mut start("x");
    run(driver, 0, "SET FAR 1 PX 500");
    assert_eq!(run(driver, 1, &format!("XREADGROUP GROUP g c BLOCK 0 STREAMS {stream} >")), "");
    driver.now_ns += 2_000_000_000;
    (0..40).for_each(|turn| _ = driver.turn(turn % 2));
    assert_eq!(driver.text(1), "");
    assert_eq!(events_in(&run(driver, 1, "PING")), ["expired"]);
}

#[test]
fn a_stream_is_trimmed_but_never_evicted() {
    let (driver, stream) = &mut start("e$");
    run(driver, 0, "CONFIG SET event-stream-max-length 2; SET FAR 1; INCR FAR; APPEND FAR 1");
    run(driver, 0, "CONFIG SET maxmemory-policy allkeys-random maxmemory 1");
    for _ in 0..10 {
        driver.now_ns += 100_000_000;
        driver.settle();
    }
    assert!(run(driver, 0, "SET FAR 1").starts_with("-OOM"));
    assert_eq!(events_in(&run(driver, 0, &format!("XRANGE {stream} - +"))), ["append", "evicted"]);
}

#[test]
fn an_older_value_under_the_key_of_a_stream_is_kept_and_its_events_are_counted() {
    let (driver, stream) = (&mut ManualDriver::start(config(2), 1), key_of(1, 2));
    run(driver, 0, &format!("SET {stream} 1; CONFIG SET event-stream-classes A"));
    assert_eq!(run(driver, 0, &format!("SET FAR 1; INCR {stream}")), "+OK :2 ");
    assert!(run(driver, 0, "INFO stats").contains("event_stream_lost_events:1 "));
}

#[test]
fn only_keys_count_for_events_in_the_limit_of_an_entry() {
    let mut config = config(2);
    config.entry.words_bytes_max = 100_000;
    let (driver, long) = (&mut ManualDriver::start(config, 1), "x".repeat(45_000));
    run(driver, 0, "CONFIG SET event-stream-classes An");
    let ways =
        ["SET #", "MULTI; SET #; EXEC", "EVAL return(redis.call('SET',KEYS[1],ARGV[1])) 1 #"];
    for way in ways {
        assert!(
            run(driver, 0, &way.replace('#', &format!("FAR {long}"))).ends_with("+OK "),
            "{way}"
        );
        assert!(
            run(driver, 0, &way.replace('#', &format!("{long} 1"))).contains("too much"),
            "{way}"
        );
    }
    let set = format!("SET {} 1", &long[..4000]);
    assert!(run(driver, 0, &format!("MULTI; {set}; {set}; EXEC")).contains("event-stream-classes"));
    assert_eq!(run(driver, 0, "KEYS x*"), "*0 ");
}
