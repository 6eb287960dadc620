//! Tests what the log says about a series to followers.

use super::*;
use crate::replay::series::rewrite_elements;
use crate::types::series::chunk::CHUNK_ELEMENTS;

#[test]
fn a_raised_retention_keeps_the_expired_samples_of_a_closed_bucket() {
    // One of these counts ends a chunk with the last sample that expires.
    for count in 1..20 {
        let mut fixture = Fixture::new(4);
        run_all(&mut fixture, "TS.CREATE a RETENTION 30 UNCOMPRESSED;TS.CREATE b");
        run_all(&mut fixture, "TS.CREATERULE a b AGGREGATION count 100");
        (0..count).for_each(|time| run_all(&mut fixture, &format!("TS.ADD a {time} 1")));
        run_all(&mut fixture, "TS.ADD a 100 1");
        // Another shard gets the image.
        run_all(&mut fixture, "TS.ALTER a RETENTION 0;RENAME a c");
        run_all(&mut fixture, "TS.ADD c 50 1");
        for line in ["TS.ADD c 0 1", "TS.DEL c 50 50"] {
            assert!(fixture.run(line).contains("retention period"), "{line}");
        }
        assert_eq!(fixture.run_flat("TS.RANGE b - +"), format!(":0 +{}", count + 1));
        run_all(&mut fixture, "TS.DELETERULE c b;TS.CREATERULE c b AGGREGATION avg 9;TS.ADD c 0 1");
    }
}

#[test]
fn an_expiry_is_recorded_only_if_a_sample_has_expired() {
    let mut fixture = Fixture::new(1);
    run_all(&mut fixture, "TS.CREATE a RETENTION 30;TS.CREATE b");
    run_all(&mut fixture, "TS.CREATERULE a b AGGREGATION avg 50;TS.MADD a 90 1 a 100 1");
    run_all(&mut fixture, "TS.ALTER a RETENTION 0;TS.ADD a 60 1");
}

#[test]
fn a_restored_expiry_keeps_the_digest() {
    let mut fixture = Fixture::new(1);
    run_all(&mut fixture, "TS.CREATE a RETENTION 30;TS.CREATE b");
    run_all(&mut fixture, "TS.CREATERULE a b AGGREGATION avg 50;TS.MADD a 0 1 a 100 1");
    let digest = fixture.run("DEBUG DIGEST-VALUE a");
    dump_and_restore(&mut fixture, b"a");
    assert_eq!(fixture.run("DEBUG DIGEST-VALUE a"), digest);
}

#[test]
fn a_follower_foresees_the_chunks_that_an_entry_rewrites() {
    let (mut leader, mut follower) = (Fixture::new(1), Fixture::new(1));
    for (line, chunk_count) in [
        ("TS.ADD a 10 1", 0),
        ("TS.ADD b 90 1", 0),
        ("TS.MADD b 91 1 a 11 1", 0),
        ("TS.MADD b 50 1 a 5 1", 2),
        ("TS.MADD a 1 1 a 2 1 a 3 1", 1),
        ("TS.MADD a 30 1 a 20 1", 1),
        ("TS.DEL a 1 2", 1),
        ("COPY a c", 1),
    ] {
        let payload = &leader.entries_of(line)[0].1;
        let elements = rewrite_elements(follower.shards().get(0).unwrap(), payload);
        assert_eq!(elements, chunk_count * CHUNK_ELEMENTS, "{line}");
        follower.run(line);
    }
}
