//! Queries over several shards, and over vectors of very different lengths.

use super::*;

/// The keys of the result, and the number of rows that the shards have returned.
fn search_all(shards: &[Shard], query: &[&[u8]], shares_cutoff: bool) -> (Vec<Vec<u8>>, usize) {
    let request = Request::parse(shards[0].index.schema.clone(), Command::Search, query).unwrap();
    let (mut all, mut shared) = (Partial::default(), Cutoff::default());
    for view in shards.iter().map(|it| it.view(&request)) {
        let cutoff = if shares_cutoff { &mut shared } else { &mut Cutoff::default() };
        let mut scan = Scan::new(view, &[900.0, 2000.0, 300.0], shards.len(), 0);
        all.merge(scan.run(view, cutoff, &mut Budget(usize::MAX)).unwrap().unwrap());
    }
    (all.best(&request).1.iter().map(|it| it.key.into()).collect(), all.items().count())
}

#[test]
fn a_cutoff_saves_rows_and_changes_no_exact_result() {
    let schema = "t TEXT n NUMERIC v VECTOR FLAT 6 TYPE UINT8 DIM 2 DISTANCE_METRIC L2";
    let (mut shards, mut rng) = ([schema; 6].map(Shard::new), Rng(6));
    for key in 0..900 {
        let [a, b, n] = [9; 3].map(|it| rng.below(it));
        shards[rng.below(6)].set(key, hash(&format!("t=w{a} w{b};n={n};v={a}{b}")));
    }
    for query in ["*", "w1", "*=>[KNN 9 @v $q]", "@v:[VECTOR_RANGE 9 $q]"] {
        for options in ["", "SORTBY n DESC", "SORTBY t", "LIMIT 5 3"] {
            let all = [vec![query.as_bytes()], words("PARAMS 2 q 44"), words(options)].concat();
            let [with, without] = [true, false].map(|it| search_all(&shards, &all, it));
            assert!(with.0 == without.0 && with.1 < without.1, "{query} {options}");
        }
    }
}

#[test]
fn approximate_search_keeps_its_recall_when_lengths_differ_by_orders_of_magnitude() {
    type Exponent = fn(usize, &mut Rng) -> f32;
    let cases: [(&str, Exponent); 5] = [
        ("mixed", |_, rng| rng.below(600) as f32 / 100.0),
        ("falling", |n, _| 6.0 - n as f32 / 1000.0),
        ("rising", |n, _| n as f32 / 1000.0),
        ("outliers", |n, _| if n % 100 == 95 { 4.0 } else { 0.0 }),
        ("two sizes", |_, rng| 3.0 * rng.below(2) as f32),
    ];
    let mut recalls = Vec::new();
    for (metric, count) in [("L2", 1), ("L2", 4), ("IP", 2)] {
        for (name, exponent) in cases {
            let schema = format!("v VECTOR HNSW 6 TYPE FLOAT32 DIM 48 DISTANCE_METRIC {metric}");
            let (mut shards, mut rng) =
                (Vec::from_iter((0..count).map(|_| Shard::new(&schema))), Rng(7));
            let mut draw = |n| -> Vec<u8> {
                let scale = 10f32.powf(exponent(n, &mut rng));
                let pairs = Rng(rng.below(50) as u64).vector(48).into_iter().zip(rng.vector(48));
                pairs.flat_map(|(a, b)| (scale * (a + b)).to_le_bytes()).collect()
            };
            for n in 0..6000 {
                shards[Rng(n as u64).below(count)].set(n, [("v".into(), draw(n))].into());
            }
            let mut found = 0;
            for vector in (0..40).map(|n| draw(n * 145)) {
                let [some, all] = ["BATCHES", "ADHOC_BF"].map(|it| {
                    let query = format!("*=>[KNN 10 @v $q HYBRID_POLICY {it}]");
                    search_all(&shards, &[query.as_bytes(), b"PARAMS", b"2", b"q", &vector], true).0
                });
                found += all.iter().filter(|it| some.contains(it)).count();
            }
            recalls.push((metric, count, name, found as f32 / 400.0));
        }
    }
    assert!(recalls.iter().all(|it| it.3 >= 0.95), "{recalls:?}");
}
