//! The graph's invariants and quality, its encodings, and limits.
//! `tests/transcripts/vector-sets.txt` has Redis's replies.

use search::Budget;

use super::plan::{self, Insertion};
use super::search::{Hit, Search};
use super::shape::Shape;
use super::{TYPE, VectorSet};
use crate::command::testing::Fixture;
use crate::keyspace::ValueRef;
use crate::rdb;
use crate::rng::Rng;
use crate::types::{Extension, image};

const DIMENSIONS: usize = 12;

/// A leader's value, and a follower's that gets only its edits.
#[derive(Default)]
struct Replicas {
    leader: Extension,
    follower: Extension,
}

impl Replicas {
    fn add(&mut self, shape: Shape, name: u64, values: Vec<f32>) {
        let (name, row) = (name.to_string(), &shape.row_of(values));
        let insertion =
            Insertion { shape, name: name.as_bytes(), attributes: None, row, effort: 30 };
        let edit = insertion.apply(&mut self.leader);
        (TYPE.apply)(&mut self.follower, &edit, &mut Vec::new()).unwrap();
    }

    fn remove(&mut self, name: u64) {
        let edit = plan::remove(&mut self.leader, name.to_string().as_bytes());
        (TYPE.apply)(&mut self.follower, &edit, &mut Vec::new()).unwrap();
    }

    /// Checks the invariants, that all elements are reachable, and that all copies are equal.
    fn check(&self) -> &VectorSet {
        let set = VectorSet::of(&self.leader);
        for id in 0..set.count() as u32 {
            assert_eq!(set.find(set.name(id)), Some(id));
            for level in 0..=set.level(id) {
                let links = set.links(id, level);
                assert!(links.is_sorted_by(|a, b| a < b) && !links.contains(&id));
                assert!(links.iter().all(|other| set.are_linked(level, [*other, id])));
            }
        }
        assert_eq!(nearest(set, set.row(0), set.count()).len(), set.count());
        let (mut loaded, mut fixture) = (Extension::default(), Fixture::new(1));
        image::apply(&mut loaded, &image_of(&self.leader)).unwrap();
        fixture.run_words(&[b"RESTORE", b"k", b"0", &dump(&self.leader)]);
        let Ok(ValueRef::Extension(restored)) =
            fixture.shards().entry(0, b"k").unwrap().try_value()
        else {
            panic!("the key has another type")
        };
        for copy in [&self.follower, &loaded, restored] {
            assert!(dump(copy) == dump(&self.leader));
            assert_eq!(VectorSet::of(copy).entrance(), set.entrance());
        }
        set
    }
}

fn shape(quantization: u64, m: u64) -> Shape {
    Shape::from_numbers([quantization, m, DIMENSIONS as u64, 0]).unwrap()
}

fn vector(rng: &mut Rng) -> Vec<f32> {
    (0..DIMENSIONS).map(|_| rng.below(2001) as f32 - 1000.0).collect()
}

fn dump(value: &Extension) -> Vec<u8> {
    rdb::dump(ValueRef::Extension(value))
}

fn image_of(value: &Extension) -> Vec<u8> {
    let mut bytes = Vec::new();
    image::write(value, &mut bytes);
    bytes
}

fn nearest(set: &VectorSet, query: &[u32], effort: usize) -> Vec<Hit> {
    let mut search = Search { set, query, budget: Budget(usize::MAX) };
    let start = search.descend(0);
    search.explore((0, start), effort, usize::MAX, |_, _: &mut _| true)
}

/// Of the five nearest elements of 20 queries, the number that a short search finds.
fn recall_percent(set: &VectorSet, rng: &mut Rng) -> usize {
    let found = |_| {
        let query = &set.shape.row_of(vector(rng));
        let mut search = Search { set, query, budget: Budget(usize::MAX) };
        let farthest = search.compare_all(5, |_, _: &mut _| true)[4].distance();
        nearest(set, query, 20)[..5].iter().filter(|hit| hit.distance() <= farthest).count()
    };
    (0..20).map(found).sum()
}

#[test]
fn graph_stays_connected_and_accurate_through_additions_updates_and_removals() {
    for quantization in 0..3 {
        let (shape, mut replicas) = (shape(quantization, 6), Replicas::default());
        let rng = &mut Rng::new(quantization);
        (0..800).for_each(|name| replicas.add(shape, name, vector(rng)));
        assert!(recall_percent(replicas.check(), rng) >= 90);
        let (snapshot, before) = (replicas.leader.snapshot(), dump(&replicas.leader));
        (0..200).for_each(|name| replicas.add(shape, name, vector(rng)));
        (100..600).for_each(|name| replicas.remove(name));
        assert!(recall_percent(replicas.check(), rng) >= 90);
        assert!(dump(&snapshot) == before);
        (1..100).chain(600..800).for_each(|name| replicas.remove(name));
        assert_eq!(replicas.check().count(), 1);
        assert!(replicas.leader.memory_bytes() < snapshot.memory_bytes() / 2);
        replicas.remove(0);
        assert!(replicas.leader.is_blank() && replicas.follower.is_blank());
    }
}

#[test]
fn equal_and_degenerate_vectors_stay_reachable() {
    for value in [1.0, 0.0, 1e-42, f32::MAX, f32::INFINITY, f32::NAN] {
        for quantization in 0..3 {
            let (shape, mut replicas) = (shape(quantization, 4), Replicas::default());
            (0..120).for_each(|name| replicas.add(shape, name, vec![-value; DIMENSIONS]));
            (0..40).for_each(|name| replicas.remove(3 * name));
            assert_eq!(replicas.check().count(), 80);
        }
    }
}

#[test]
fn hits_keep_their_distances_and_are_ordered_by_them() {
    let distances = [-1e-7, 0.0, 1e-7, 2.0, f32::INFINITY];
    assert_eq!(distances.map(|it| Hit::new(it, 7).distance()), distances);
    let hits = distances.into_iter().chain([-f32::NAN]).map(|it| Hit::new(it, 7));
    assert!(hits.is_sorted_by(|a, b| a < b));
}

#[test]
fn chunks_rebuild_the_same_graph_and_an_unfit_one_changes_nothing() {
    let (mut replicas, mut fixture, rng) = (Replicas::default(), Fixture::new(1), &mut Rng::new(1));
    (0..40).for_each(|name| replicas.add(shape(1, 4), name, vector(rng)));
    let chunks = Vec::from_iter(image::edits(&replicas.leader));
    for (at, chunk) in chunks.iter().enumerate() {
        let refused = b"-ERR invalid chunk of a vector set\r\n";
        let mut load = |chunk: &[u8]| fixture.run_words(&[b"VLOADCHUNK", b"k", chunk]);
        assert_eq!(load(&chunk[..chunk.len() - 1]), refused);
        assert!(at > 0 || load(&chunks[39]) == refused, "it has links to missing elements");
        assert_eq!((load(chunk), load(chunk)), (b"+OK\r\n".to_vec(), refused.to_vec()));
    }
    assert!(
        fixture
            .run_words(&[b"DUMP", b"k"])
            .ends_with(&[dump(&replicas.leader), b"\r\n".into()].concat())
    );
}

#[test]
fn update_of_the_only_element_keeps_the_expiry_time_and_the_attributes() {
    Fixture::new(1).check_flat(&[
        ("VADD k VALUES 2 1 0 a SETATTR x", ":1"),
        ("EXPIRE k 99", ":1"),
        ("VADD k VALUES 2 0 2 a", ":0"),
        ("VEMB k a", "0 2"),
        ("VGETATTR k a", "x"),
        ("TTL k", ":99"),
    ]);
}

#[test]
fn large_commands_ask_for_a_thread_before_they_change_anything() {
    let mut fixture = Fixture::new(1);
    for number in 0..150 {
        fixture.run(&format!(
            "VADD k VALUES 2 {number} 99 e{number} NOQUANT EF 16 SETATTR {{\"n\":{number}}}"
        ));
    }
    let digest = fixture.run("DEBUG DIGEST");
    fixture.bound.elements_max = 5;
    for line in [
        "VADD k VALUES 2 1 1 new NOQUANT",
        "VADD k VALUES 2 1 1 e7 NOQUANT",
        &format!("VADD other REDUCE 99 VALUES 99{} a", " 1".repeat(99)),
        "VSIM k ELE e7 COUNT 1",
        "VSIM k ELE e7 COUNT 1 TRUTH",
        "VSIM k ELE e7 COUNT 1 EF 1 FILTER .n>999",
        "VRANGE k - +",
        "VRANDMEMBER k -99",
    ] {
        assert_eq!(fixture.run(line), "-ERR the command is large\r\n", "{line}");
    }
    fixture.check_flat(&[("VSIM k ELE e70 COUNT 1 EF 1", "e70"), ("VRANGE k - + 2", "e0 e1")]);
    fixture.bound.elements_max = usize::MAX;
    assert_eq!(fixture.run("DEBUG DIGEST"), digest);
    fixture.check_flat(&[("VSIM k ELE e7 COUNT 1 FILTER .n>60", "e61")]);
}

#[test]
fn input_beyond_the_limits_is_refused() {
    let mut fixture = Fixture::new(1);
    let reply =
        fixture.run_words(&[b"VADD", b"k", b"REDUCE", b"257", b"FP32", &[0; 1 << 18], b"a"]);
    assert_eq!(reply, b"-ERR the projection has more than 16777216 entries\r\n");
    let nested = |depth| format!("{{\"a\":{}{}}}", "[".repeat(depth), "]".repeat(depth));
    fixture.check_flat(&[
        (&format!("VADD k VALUES 1 1 deep SETATTR {}", nested(100_000)), ":1"),
        (&format!("VADD k VALUES 1 1 shallow SETATTR {}", nested(64)), ":1"),
        ("VSIM k ELE deep FILTER .a", "shallow"),
        (
            &format!("VSIM k ELE deep FILTER {}.a{}", "(".repeat(50_000), ")".repeat(50_000)),
            "shallow",
        ),
        (
            &format!("VSIM k ELE deep FILTER {}", "1".repeat(2 << 20)),
            "-ERR the FILTER expression is longer than 1048576 bytes",
        ),
    ]);
}
