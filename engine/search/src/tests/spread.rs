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
            let mut shards = Vec::from_iter((0..count).map(|_| Shard::new(&schema)));
            let mut rng = Rng(7);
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

/// Vectors without clusters are guests of a second list, which must follow splits and deletions.
#[test]
fn approximate_search_with_full_effort_returns_each_live_vector_once() {
    let mut shard = Shard::new("n NUMERIC v VECTOR HNSW 6 TYPE FLOAT32 DIM 24 DISTANCE_METRIC L2");
    let mut rng = Rng(9);
    for round in 1..=9000 {
        let mut fields = hash(&format!("n={}", rng.below(4)));
        fields.insert("v".into(), bytemuck::cast_slice(&rng.vector(24)).into());
        let is_deletion = rng.below(9000) < round;
        shard.set(rng.below(2000), if is_deletion { Hash::new() } else { fields });
        for filter in ["*", "@n==1"].into_iter().filter(|_| round % 1000 == 0) {
            let vector = rng.vector(24);
            let [some, all] = ["EF_RUNTIME 1000", "HYBRID_POLICY ADHOC_BF"].map(|option| {
                let query = format!("{filter}=>[KNN 2000 @v $q {option}]");
                shard.search(&query, "LIMIT 0 2000", &vector).unwrap()
            });
            assert_eq!(some, all, "{filter} after {round}");
        }
    }
}

/// The total and the records of a pipeline, and the number of items that the shards have sent.
fn aggregate_all(
    shards: &[Shard],
    steps: &str,
    is_pushed: impl Fn(usize) -> bool,
) -> (String, usize) {
    let schema = shards[0].index.schema.clone();
    let request = Request::parse(schema, Command::Aggregate, &words(steps)).unwrap();
    let (mut all, budget) = (Partial::default(), &mut Budget(usize::MAX));
    for (at, view) in shards.iter().map(|it| it.view(&request)).enumerate() {
        let mut scan = Scan::new(view, &[], shards.len(), 0);
        if is_pushed(at) {
            scan.run_first_steps(&request);
        }
        all.merge(scan.run(view, &mut Cutoff::default(), budget).unwrap().unwrap());
    }
    let result = Pipeline::run(&request, &all, budget)
        .map(|(total, records)| (total, Vec::from_iter(records.into_iter().map(|it| it.values))));
    (format!("{result:?}"), all.items().count())
}

#[test]
fn first_steps_in_the_shards_save_rows_and_change_no_result() {
    let (mut shards, mut rng) = (["g TAG SORTABLE n NUMERIC"; 3].map(Shard::new), Rng(8));
    for key in 0..3000 {
        let [a, b, n] = [9, 3, 400].map(|it| rng.below(it));
        let number = if n % 7 == 0 { String::new() } else { format!(";n={n}") };
        shards[rng.below(3)].set(key, hash(&format!("g=G{a},x{b}{number}")));
    }
    let reducers = "REDUCE COUNT 0 REDUCE SUM 1 n REDUCE MIN 1 n REDUCE MAX 1 n REDUCE AVG 1 n";
    for (steps, items_max) in [
        (format!("GROUPBY 1 @g {reducers}"), 100),
        (format!("LOAD * FILTER @n<3 GROUPBY 1 @n {reducers} SORTBY 2 @n DESC MAX 1"), 9),
        (format!("APPLY split(@g) AS p GROUPBY 1 @p {reducers}"), 36),
        (format!("GROUPBY 1 @n {reducers}"), 2999),
        (format!("FILTER @n<0 GROUPBY 0 {reducers}"), 0),
        ("LOAD 1 __key SORTBY 2 @g DESC MAX 7".into(), 21),
        ("LOAD 1 __key APPLY @n%9 AS m FILTER @m>2 SORTBY 3 @m DESC @g LIMIT 3 4".into(), 21),
        ("LOAD 1 __key FILTER @n>300 LIMIT 2 3 APPLY 1 AS a".into(), 15),
        ("APPLY @g+1 AS failure GROUPBY 0 REDUCE COUNT 0".into(), 3000),
    ] {
        let steps = format!("* {steps}");
        let [none, some, all] =
            [0, 1, 3].map(|count| aggregate_all(&shards, &steps, |at| at < count));
        assert!(none.0 == some.0 && none.0 == all.0, "{steps}: {} {}", none.0, all.0);
        assert!(all.1 <= items_max, "{steps}: {}", all.1);
    }
}
