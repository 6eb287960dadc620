use super::decode::{Change, Decoder, Effect};
use super::log::EffectLog;
use super::*;
use crate::codec::DecodeError;
use crate::command::testing::Fixture;

/// The bytes of FORMAT.md for a few kinds, written out by hand.
#[test]
fn test_vectors() {
    let mut log = EffectLog::default();
    log.begin(Kind::SetString, 0, b"k").bytes(b"v");
    log.begin(Kind::HashSet, 3, b"hash").bytes(b"f").bytes(b"12");
    log.begin_same_key(Kind::HashDelete).bytes(b"g");
    log.begin(Kind::Expire, 300, b"e").i64(-2);
    let expected: &[&[u8]] = &[
        b"\x01",
        b"\x02\x00\x01k\x01v",
        b"\x10\x03\x04hash\x01f\x0212",
        b"\x91\x01g",
        b"\x07\xac\x02\x01e\xfe\xff\xff\xff\xff\xff\xff\xff",
    ];
    assert_eq!(log.payload(), expected.concat());
    let payload = log.payload();
    let effects: Vec<Effect<'_>> = Decoder::new(&payload).map(Result::unwrap).collect();
    assert_eq!(effects[2], Effect { db: 3, key: b"hash", change: Change::HashDelete(b"g") });
    assert_eq!(effects[3].change, Change::Expire { at_ms: -2 });
    assert_eq!(effects.len(), 4);
}

#[test]
fn deadlines_of_fields_have_the_documented_bytes() {
    let payload = b"\x01\x12\0\x01h\x02\0\0\0\0\0\0\0\x01f\x93\x01f";
    let changes: Vec<_> = Decoder::new(payload).map(|effect| effect.unwrap().change).collect();
    assert_eq!(changes, [Change::HashExpire { at_ms: 2, field: b"f" }, Change::HashPersist(b"f")]);
    let hasher = crate::hash::Hasher64::new([1, 2, 3, 4]);
    let read = |image: &[u8]| crate::image::read(image, &Default::default(), &hasher);
    let mut image = *b"\x07\x01\x01f\x01v\x01\0\0\0\0\0\0\0\x40\x01f";
    assert_eq!(read(&image).unwrap().view().part_deadline_ms(), Some(2));
    image[16] = b'g';
    assert!(read(&image).is_err(), "a deadline without its field");
}

#[test]
fn what_cannot_be_read_is_refused() {
    let read = |bytes: &[u8]| Decoder::new(bytes).collect::<Result<Vec<_>, _>>().map(|e| e.len());
    assert_eq!(read(b""), Ok(0));
    assert_eq!(read(b"\x03"), Err(DecodeError::NewerVersion { version: 3 }));
    assert_eq!(read(b"\x01\x3f\x00\x01k"), Err(DecodeError::UnknownKind { kind: 63, offset: 1 }));
    assert_eq!(read(b"\x01\x82\x01v"), Err(DecodeError::Malformed { offset: 1 }));
    assert_eq!(read(b"\x01\x02\x00\x09k"), Err(DecodeError::Malformed { offset: 4 }));
}

#[test]
fn random_bytes_never_panic() {
    let mut rng = crate::rng::Rng::new(3);
    for _ in 0..50_000 {
        let mut bytes = vec![1];
        bytes.extend((0..rng.below(40)).map(|_| rng.below(50) as u8));
        Decoder::new(&bytes).for_each(drop);
    }
}

/// Runs commands within one entry. Each that changes a key must count as a write.
fn run_open(fixture: &mut Fixture, lines: &[&str]) {
    for line in lines {
        let shard = fixture.shards_mut().get_mut(0).unwrap();
        shard.begin_observing();
        let changes = shard.stats.changes;
        fixture.call(&line.split(' ').map(str::as_bytes).collect::<Vec<_>>()).unwrap();
        let shard = fixture.shards().get(0).unwrap();
        assert_eq!(shard.wrote(), shard.stats.changes > changes, "{lines:?}");
    }
}

#[test]
fn a_value_that_ends_within_its_entry_is_not_logged() {
    for len in [12_000, crate::limits::SHARED_BYTES_MIN] {
        let mut fixture = Fixture::new(1);
        fixture.run(&format!("SETRANGE a {len} x"));
        run_open(&mut fixture, &["COPY a t", "SETBIT t 0 1", "EXPIRE t 9", "DEL t", "COPY a t"]);
        assert!(fixture.logged_bytes("DEL t") < 32);
        run_open(&mut fixture, &["COPY a t", "BITOP NOT t t"]);
        assert!((len..len + 32).contains(&fixture.logged_bytes("SETBIT t 0 0")));
        fixture.settings.has_log = false;
        run_open(&mut fixture, &["COPY a u"]);
        assert!(fixture.shards().get(0).unwrap().effects.len() < 32);
    }
}

#[test]
fn replacing_a_pinned_value_makes_the_entry_longer() {
    let mut fixture = Fixture::new(1);
    run_open(&mut fixture, &["SET a x", "SET b y", "COPY a t"]);
    let pinned = fixture.shards_mut().get_mut(0).unwrap().effects.pin();
    run_open(&mut fixture, &["COPY b t REPLACE"]);
    assert!(fixture.shards().get(0).unwrap().effects.len() > pinned);
}

/// The fixture compares the replayed entry with the data.
#[test]
fn entries_with_retracted_values_replay_also_after_a_rollback() {
    let lines = "COPY a t REPLACE,COPY l t REPLACE,COPY t u REPLACE,COPY a t DB 1,DEL t,DEL u,\
                 SETBIT t 0 1,SETBIT a 0 1,RENAME t u,SWAPDB 0 1,SET u shared,EXPIRE t 9";
    let lines: Vec<_> = lines.split(',').collect();
    let (mut fixture, mut rng) = (Fixture::new(1), crate::rng::Rng::new(1));
    fixture.settings.shared_bytes_min = 1;
    for _ in 0..5000 {
        run_open(&mut fixture, &["FLUSHALL", "SET a x", "RPUSH l x"]);
        for is_undone in [false, true, false] {
            let count = rng.below(5);
            let drawn = (0..count).map(|_| lines[rng.below(lines.len() as u64) as usize]);
            if is_undone {
                fixture.shards_mut().get_mut(0).unwrap().begin_undo_log(0);
            }
            run_open(&mut fixture, &drawn.collect::<Vec<_>>());
            fixture.shards_mut().undo(0, &Default::default());
        }
        fixture.run("DBSIZE");
    }
}

#[test]
fn relayed_values_are_equal_whole_and_in_steps() {
    use crate::keyspace::digest::digest_of_database;

    let mut source = Fixture::new(1);
    let commands = "SET i 7 EX 9;SETRANGE s 300 x;SET e \"\";RPUSH l a b a;SADD t 1 b;ZADD z 1 a 2 b;\
        HSET h f v g w;HSET d f v g w;HEXPIRE d 9 FIELDS 1 f;XADD x 1 f v;XADD x 2 f v;\
        XADD x 3 f v;XGROUP CREATE x g 0;XREADGROUP GROUP g c STREAMS x >;XDEL x 3;\
        XADD n MAXLEN 0 5 f v;JSON.SET j $ [1,{\"a\":2}];BF.ADD b a;EXPIRE l 9";
    commands.split(';').for_each(|line| assert!(!source.run(line).starts_with('-'), "{line}"));
    let shard = source.shards().get(0).unwrap();
    for whole_bytes_max in [1, 1 << 20] {
        let mut copy = Fixture::new(1);
        for (db, entry) in shard.entries() {
            let (key, expires_at_ms) = (entry.key(), entry.expires_at_ms());
            let head = crate::checkpoint::record::Head { db, key, expires_at_ms };
            EffectLog::default().create(head, entry.try_value().unwrap(), whole_bytes_max, |log| {
                crate::replay::relay::relay(
                    copy.shards_mut(),
                    0,
                    &source.settings,
                    &log.take().buffer,
                )
                .unwrap()
            });
        }
        assert!(
            digest_of_database(copy.shards().get(0).unwrap(), 0) == digest_of_database(shard, 0)
        );
    }
}
