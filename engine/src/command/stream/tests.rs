//! Cases that need a set clock or a set limit. The differential run compares the rest with Redis.

use crate::command::keys::key_positions;
use crate::command::table;
use crate::command::testing::Fixture;
use crate::limits::REPLY_BYTES_MAX;

fn with_group(len: usize) -> Fixture {
    let mut fixture = Fixture::new(3);
    fixture.run("XGROUP CREATE s g 0 MKSTREAM");
    (1..=len).for_each(|ms| drop(fixture.run(&format!("XADD s {ms} f v"))));
    fixture
}

#[test]
fn automatic_ids_ascend_when_the_clock_steps_back() {
    let mut fixture = Fixture::new(1);
    fixture.check_flat(&[("XADD s * f v", "1767225600000-0")]);
    fixture.advance_ms(-5);
    fixture.check_flat(&[("XADD s * f v", "1767225600000-1")]);
    fixture.advance_ms(6);
    fixture.check_flat(&[("XADD s * f v", "1767225600001-0")]);
}

#[test]
fn claims_take_entries_once_they_are_idle() {
    let mut fixture = with_group(3);
    fixture.run("XREADGROUP GROUP g a COUNT 2 STREAMS s >");
    fixture.advance_ms(10);
    fixture.run("XREADGROUP GROUP g a STREAMS s >");
    fixture.advance_ms(5);
    fixture.check_flat(&[
        ("XPENDING s g IDLE 15 - + 9", "1-0 a :15 :1 2-0 a :15 :1"),
        ("XCLAIM s g b 16 1", ""),
        (
            "XINFO CONSUMERS s g",
            "name a pending :3 idle :5 inactive :5 \
                                 name b pending :0 idle :0 inactive :-1",
        ),
        ("XCLAIM s g b 15 1 1", "1-0 f v"),
        ("XAUTOCLAIM s g b 6 - JUSTID", "0-0 2-0"),
        ("XPENDING s g - + 9", "1-0 b :0 :2 2-0 b :0 :1 3-0 a :5 :1"),
    ]);
}

/// The replies are those of Redis 8.6.
#[test]
fn idempotent_ids_hold_within_their_bounds() {
    let mut fixture = Fixture::new(3);
    fixture.check_flat(&[
        ("XADD s IDMP p a * f 1", "1767225600000-0"),
        ("XADD s IDMP p a MAXLEN 0 * f 2", "1767225600000-0"),
        ("XADD s IDMP q a * f 1", "1767225600000-1"),
        ("XCFGSET s IDMP-DURATION 1 IDMP-MAXSIZE 2", "+OK"),
        ("XADD s IDMP p a * f 1", "1767225600000-2"),
        ("XADD s IDMPAUTO p * f 1 g 2", "1767225600000-3"),
        ("XADD s IDMPAUTO p * g 2 f 1", "1767225600000-3"),
        ("XADD s IDMPAUTO p * f 2 g 1", "1767225600000-4"),
        ("XADD s IDMP p a * f 1", "1767225600000-5"),
        ("RENAME s t", "+OK"),
    ]);
    fixture.advance_ms(1000);
    fixture.expire();
    fixture.check_flat(&[("XADD t IDMP p a * f 1", "1767225600000-5")]);
    fixture.advance_ms(1);
    fixture.check_flat(&[("XADD t IDMP p a * f 1", "1767225601001-0")]);
    fixture.advance_ms(1001);
    fixture.expire();
    let counters = "pids-tracked :0 iids-tracked :0 iids-added :7 iids-duplicates :3";
    assert!(fixture.run_flat("XINFO STREAM t").contains(counters));
    assert!(!fixture.shards().held().any(|shard| shard.has_volatile()));
}

#[test]
fn delivery_ends_early_when_the_log_entry_is_full() {
    let mut fixture = with_group(100);
    fixture.settings.entry.copied_bytes_max = 300;
    let delivered = fixture.run("XREADGROUP GROUP g c STREAMS s >").matches("-0").count();
    assert!((1..100).contains(&delivered));
    let summary = format!(":{delivered} 1-0 {delivered}-0 c {delivered}");
    fixture.check_flat(&[("XPENDING s g", &summary)]);
}

#[test]
fn repeated_keys_and_ids_leave_the_reply_bounded() {
    let (mut fixture, value_bytes) = (with_group(0), 100_000);
    let times = 2 * REPLY_BYTES_MAX / value_bytes;
    fixture.run(&format!("XADD s 1 f {}", "v".repeat(value_bytes)));
    let streams = format!("STREAMS{}{}", " s".repeat(times), " 0".repeat(times));
    assert!(fixture.run(&format!("XREAD {streams}")).starts_with("-ERR a reply has"));
    let claim = format!("XCLAIM s g c 0{} FORCE", " 1".repeat(times));
    for line in [claim, format!("XREADGROUP GROUP g c {streams}")] {
        assert!(fixture.run(&line).len().abs_diff(REPLY_BYTES_MAX) < 2 * value_bytes);
    }
}

#[test]
fn keys_are_found_behind_a_consumer_named_streams() {
    let words = "xreadgroup count 1 group g streams streams a b > >".split(' ');
    let args = crate::args::OwnedArgs::from_words(words.map(str::as_bytes));
    let positions = key_positions(table::find(b"xreadgroup").unwrap(), args.as_args());
    assert_eq!(positions.unwrap()[..], [7, 8]);
}

#[test]
fn claim_takes_the_longest_idle_entries_before_new_ones() {
    let mut fixture = Fixture::new(1);
    (1..=5).for_each(|id| drop(fixture.run(&format!("XADD s {id} f v"))));
    fixture.run("XGROUP CREATE s g 0");
    fixture.run("XREADGROUP GROUP g a COUNT 4 CLAIM 0 STREAMS s >");
    fixture.advance_ms(10);
    let claim = "XREADGROUP GROUP g b COUNT 2 CLAIM 10 STREAMS s >";
    fixture.check_flat(&[
        ("XCLAIM s g c 0 4 IDLE 50 JUSTID", "4-0"),
        ("XDEL s 1", ":1"),
        (claim, "s 4-0 f v :50 :1 2-0 f v :10 :1"),
        (claim, "s 3-0 f v :10 :1 5-0 f v :0 :0"),
    ]);
    assert_eq!(fixture.run(claim), "*-1\r\n");
}

#[test]
fn maxcount_and_maxsize_bound_a_read_over_all_streams() {
    // The long values make XREAD measure its reply first.
    for len in [1000, crate::limits::REPLY_UNMEASURED_BYTES_MAX] {
        let (mut fixture, value) = (Fixture::new(2), "v".repeat(len));
        for entry in ["k 1", "k 2", "x 3", "x 4"] {
            fixture.run(&format!("XADD {entry} f {value}"));
        }
        let size = format!("MAXSIZE {}", len * 5 / 2);
        for (group, (options, ids)) in [
            ("MAXCOUNT 3", "k 1-0 2-0 x 3-0"),
            ("COUNT 1 MAXCOUNT 3", "k 1-0 x 3-0"),
            ("MAXSIZE 1", "k 1-0"),
            (&size, "k 1-0 2-0 x 3-0"),
            ("MAXSIZE 0", "-ERR MAXSIZE must be a positive integer"),
            ("MAXCOUNT 1 COUNT 2", "-ERR MAXCOUNT must be greater than or equal to COUNT"),
        ]
        .into_iter()
        .enumerate()
        {
            let mut run =
                |line: String| fixture.run_flat(&line).replace(&format!(" f {value}"), "");
            assert_eq!(run(format!("XREAD {options} STREAMS k x 0 0")), ids);
            _ = ["k", "x"].map(|key| run(format!("XGROUP CREATE {key} {group} 0")));
            let read = format!("XREADGROUP GROUP {group} c");
            assert_eq!(run(format!("{read} {options} STREAMS k x > >")), ids);
            let rest = run(format!("{read} STREAMS k x > >"));
            assert_eq!(rest.matches("-0").count(), 4 - ids.matches("-0").count());
            assert_eq!(run(format!("{read} {options} STREAMS k x 0 0")), ids);
            let claimed = run(format!("{read} CLAIM 0 {options} STREAMS k x > >"));
            assert_eq!(claimed.matches("-0").count(), ids.matches("-0").count());
        }
    }
}

#[test]
fn stream_takes_the_bounds_of_the_settings_with_its_first_idempotent_id() {
    let mut fixture = Fixture::new(1);
    fixture.settings.idempotence = crate::settings::IdempotenceBounds { duration_s: 5, len_max: 1 };
    let mut add = |name: &str, later_ms| {
        fixture.advance_ms(later_ms);
        fixture.run(&format!("XADD s IDMP p {name} * f v"))
    };
    let (first, second) = (add("a", 0), add("b", 0));
    assert_eq!(add("b", 5_000), second);
    assert_ne!(add("b", 1), second, "its time has passed");
    assert_ne!(add("a", 0), first, "a later id has displaced it");
}
