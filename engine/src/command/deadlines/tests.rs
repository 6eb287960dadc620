//! Cases that need a set clock. The differential run compares the rest with Redis.

use crate::command::testing::Fixture;

/// In `h`, field `a` has expired, and `b` and `c` have not.
fn with_due_field() -> Fixture {
    let mut fixture = Fixture::new(3);
    fixture.run("HSET h a 1 b 2 c 3");
    fixture.run("HPEXPIRE h 10 FIELDS 1 a");
    fixture.run("HPEXPIRE h 1012 FIELDS 1 b");
    fixture.advance_ms(10);
    fixture.expire();
    fixture.check_flat(&[("HGET h a", "1")]);
    fixture.advance_ms(1);
    fixture
}

#[test]
fn due_field_is_absent_for_every_command() {
    for step in [
        ("HMGET h a b", "$-1 2"),
        ("HGETALL h", "b 2 c 3"),
        ("HSCAN h 0", "0 b 2 c 3"),
        ("HRANDFIELD h 9", "b c"),
        ("HLEN h", ":2"),
        ("HEXISTS h a", ":0"),
        ("HSTRLEN h a", ":0"),
        ("HPTTL h FIELDS 3 a b c", ":-2 :1001 :-1"),
        ("HTTL h FIELDS 1 b", ":2"),
        ("HPERSIST h FIELDS 3 a b b", ":-2 :1 :-1"),
        ("HEXPIRE h 9 FIELDS 1 a", ":-2"),
        ("HGETDEL h FIELDS 3 a b b", "$-1 2 $-1"),
        ("HSETEX h FXX FIELDS 1 a 5", ":0"),
        ("HDEL h a", ":0"),
    ] {
        with_due_field().check_flat(&[step]);
    }
    assert!(!with_due_field().run("HRANDFIELD h -99").contains('a'));
    for line in ["HSET h a 1", "HSETNX h a 1", "HINCRBY h a 1", "HSETEX h KEEPTTL FIELDS 1 a 1"] {
        with_due_field().check_flat(&[(line, ":1"), ("HTTL h FIELDS 1 a", ":-1")]);
    }
}

#[test]
fn hash_of_due_fields_is_replaced_by_a_write() {
    let mut fixture = Fixture::new(1);
    fixture.run("HSETEX h PX 1 FIELDS 1 a 1");
    fixture.run("EXPIRE h 100");
    fixture.advance_ms(2);
    fixture.check_flat(&[("HRANDFIELD h", "$-1"), ("HRANDFIELD h -2", ""), ("HLEN h", ":0")]);
    fixture.check_flat(&[("HINCRBY h a 5", ":5"), ("TTL h", ":-1")]);
}

#[test]
fn fields_expire_unread_wherever_their_key_has_gone() {
    for line in ["HLEN h", "RENAME h {h}2", "RENAME h b", "COPY h a", "MOVE h 1", "SWAPDB 0 1"] {
        let mut fixture = Fixture::new(3);
        (1..40).for_each(|n| drop(fixture.run(&format!("HSETEX h PX {} FIELDS 1 {n} v", 40 - n))));
        fixture.run(line);
        for db in [0, 1, 0, 1] {
            fixture.advance_ms(15);
            fixture.db = db;
            fixture.expire();
        }
        for shard in fixture.shards().held() {
            assert!(shard.database(0).is_empty() && shard.database(1).is_empty(), "{line}");
            assert!(!shard.has_volatile(), "{line}");
        }
    }
}

#[test]
fn removed_hash_leaves_no_timer() {
    for line in ["DEL h", "SET h v", "HDEL h a b c", "FLUSHDB"] {
        let mut fixture = with_due_field();
        fixture.run(line);
        assert!(!fixture.shards().held().any(|shard| shard.has_volatile()), "{line}");
    }
}

/// The replies are those of Valkey 9.1.
#[test]
fn hsetex_takes_conditions_on_the_key() {
    Fixture::new(1).check_flat(&[
        ("HSETEX h XX FIELDS 1 a 1", ":0"),
        ("HSETEX h NX FIELDS 1 a 1", ":1"),
        ("HSETEX h NX FIELDS 1 b 1", ":0"),
        ("HSETEX h XX FNX FIELDS 1 b 1", ":1"),
    ]);
}

/// In `s`, member `a` has expired, and `b` and `c` have not. The set `t` has all three.
fn with_due_member() -> Fixture {
    let mut fixture = Fixture::new(3);
    for line in ["SADD s a b c", "SADD t a b c", "SPEXPIRE s 10 MEMBERS 1 a"] {
        fixture.run(line);
    }
    fixture.run("SADDEX s MEMBERS 1 b PX 1012");
    fixture.advance_ms(10);
    fixture.expire();
    fixture.check_flat(&[("SISMEMBER s a", ":1")]);
    fixture.advance_ms(1);
    fixture
}

#[test]
fn due_member_is_absent_for_every_command() {
    for step in [
        ("SMISMEMBER s a b", ":0 :1"),
        ("SMEMBERS s", "b c"),
        ("SSCAN s 0", "0 b c"),
        ("SRANDMEMBER s 9", "b c"),
        ("SPOP s 2", "b c"),
        ("SCARD s", ":2"),
        ("SINTER t s", "b c"),
        ("SINTERCARD 2 s t", ":2"),
        ("SUNION s none", "b c"),
        ("SDIFF t s", "a"),
        ("ZINTER 2 t s", "b c"),
        ("ZDIFF 2 t s", "a"),
        ("ZINTERCARD 2 s t", ":2"),
        ("SORT s ALPHA", "b c"),
        ("SMOVE s t a", ":0"),
        ("SREM s a", ":0"),
        ("SPTTL s MEMBERS 3 a b c", ":-2 :1001 :-1"),
        ("STTL s MEMBERS 1 b", ":2"),
        ("SPERSIST s MEMBERS 3 a b b", ":-2 :1 :-1"),
        ("SEXPIRE s 9 MEMBERS 1 a", ":-2"),
        ("SADDEX s MXX MEMBERS 1 a", ":0"),
    ] {
        with_due_member().check_flat(&[step]);
    }
    assert!(!with_due_member().run("SRANDMEMBER s -99").contains('a'));
    let mut fixture = with_due_member();
    assert!((0..3).all(|_| !fixture.run("SPOP s").contains('a')));
    for line in ["SADD s a", "SADDEX s KEEPTTL MEMBERS 1 a", "SMOVE t s a"] {
        with_due_member().check_flat(&[(line, ":1"), ("STTL s MEMBERS 1 a", ":-1")]);
    }
}

#[test]
fn member_takes_its_deadline_along_in_a_move() {
    with_due_member().check_flat(&[
        ("SADD s b", ":0"),
        ("SADD u b", ":1"),
        ("SMOVE s t b", ":1"),
        ("SPTTL t MEMBERS 1 b", ":1001"),
        ("SMOVE u t b", ":1"),
        ("SPTTL t MEMBERS 1 b", ":-1"),
    ]);
}

#[test]
fn stored_member_has_the_latest_deadline_in_a_union_and_otherwise_the_earliest() {
    for (store, times) in [
        ("SUNIONSTORE u t s later", ":-1 :5000 :-1"),
        ("SINTERSTORE u t later s", ":-2 :1001 :-2"),
        ("SDIFFSTORE u s none", ":-2 :1001 :-1"),
        ("SDIFFSTORE u t s", ":-1 :-2 :-2"),
    ] {
        let mut fixture = with_due_member();
        fixture.run("SADDEX later PX 5000 MEMBERS 1 b");
        fixture.run(store);
        fixture.check_flat(&[("SPTTL u MEMBERS 3 a b c", times)]);
    }
}

#[test]
fn members_expire_unread_and_take_their_key_with_them() {
    let mut fixture = with_due_member();
    fixture.check_flat(&[("SREM s c", ":1"), ("DEL t", ":1")]);
    fixture.advance_ms(2_000);
    fixture.expire();
    assert!(fixture.shards().held().all(|it| it.database(0).is_empty() && !it.has_volatile()));
}

#[test]
fn members_get_no_deadline_before_the_cluster_version_is_raised() {
    let mut fixture = Fixture::new(1);
    fixture.run("SADDEX s EX 9 MEMBERS 1 a");
    let payload = crate::rdb::dump(
        fixture.shards().held().flat_map(|it| it.entries()).next().unwrap().1.resident().unwrap(),
    );
    fixture.run("DEL s");
    fixture.shards_mut().held_mut().for_each(|shard| shard.cluster_version = 11);
    fixture.check_flat(&[("SADDEX s MEMBERS 2 a b", ":1"), ("SEXPIRE s 0 MEMBERS 1 b", ":2")]);
    for line in ["SEXPIRE s 9 MEMBERS 1 a", "SADDEX t EX 9 MEMBERS 1 a"] {
        assert!(fixture.run(line).contains("version 12"), "{line}");
    }
    let restored = fixture.run_words(&[b"RESTORE", b"t", b"0", &payload]);
    assert!(String::from_utf8_lossy(&restored).contains("version 12"));
    fixture.check_flat(&[("KEYS *", "s"), ("STTL s MEMBERS 1 a", ":-1")]);
}
