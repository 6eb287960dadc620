//! Compares indexes with a scan of their documents.

mod narrowing;
mod redis_8;
mod shapes;
mod slices;
mod spread;

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::aggregate::{Pipeline, Value};
use crate::index::{Cause, Index};
use crate::request::{Command, Request};
use crate::rows::{Partial, format_number};
use crate::scan::{Cutoff, Scan, View};
use crate::schema::{KeyType, Schema};
use crate::source::{Document, Scalar, Source};
use crate::vector::VectorField;
use crate::{Budget, Result};

pub(crate) struct Rng(pub u64);

impl Rng {
    pub(crate) fn below(&mut self, bound: usize) -> usize {
        self.0 = xxhash_rust::xxh3::xxh3_64(&self.0.to_le_bytes());
        self.0 as usize % bound
    }

    pub(crate) fn vector(&mut self, len: usize) -> Vec<f32> {
        (0..len).map(|_| self.below(2000) as f32 / 1000.0 - 1.0).collect()
    }
}

type Hash = BTreeMap<String, Vec<u8>>;

impl Source for BTreeMap<String, Hash> {
    fn read(&self, key: &[u8], _: KeyType, visit: &mut dyn FnMut(&dyn Document)) {
        if let Some(it) = self.get(str::from_utf8(key).unwrap()) {
            visit(it);
        }
    }
}

impl Document for Hash {
    fn expires_at_ms(&self) -> Option<i64> {
        self.get("expired").map(|_| -1)
    }

    fn values(&self, name: &str, visit: &mut dyn FnMut(Scalar<'_>)) {
        if let Some(it) = self.get(name) {
            visit(Scalar::Text(it));
        }
    }

    fn vectors(&self, name: &str, field: &VectorField, out: &mut Vec<f32>) -> bool {
        self.get(name).is_none_or(|it| field.decode(it, out))
    }

    fn render(&self, name: &str, _: bool, visit: &mut dyn FnMut(Option<&[u8]>)) {
        if let Some(it) = self.get(name) {
            visit(Some(it));
        }
    }

    fn render_all(&self, _: bool, visit: &mut dyn FnMut(&[u8], &[u8])) {
        self.iter().for_each(|(name, value)| visit(name.as_bytes(), value));
    }
}

struct Shard {
    keys: BTreeMap<String, Hash>,
    index: Index,
}

fn words(text: &str) -> Vec<&[u8]> {
    text.split_whitespace().map(str::as_bytes).collect()
}

/// Parses `a=1;b=2`.
fn hash(text: &str) -> Hash {
    text.split(';').filter_map(|it| it.split_once('=')).map(|(a, b)| (a.into(), b.into())).collect()
}

impl Shard {
    fn new(fields: &str) -> Shard {
        let schema = Schema::parse(b"i", &words(&format!("SCHEMA {fields}"))).unwrap();
        Shard { keys: BTreeMap::new(), index: Index::new(Arc::new(schema), 1) }
    }

    /// An empty hash deletes the key.
    fn set(&mut self, key: impl ToString, hash: Hash) {
        let key = key.to_string();
        if hash.is_empty() {
            self.keys.remove(&key)
        } else {
            self.keys.insert(key.clone(), hash)
        };
        self.index.update(&self.keys, key.as_bytes(), Cause::Write, &mut Budget(0));
        self.index.finish(&self.keys, &mut Budget(usize::MAX));
        self.index.maintain(&self.keys, true, &mut Budget(20_000));
        self.index.finish(&self.keys, &mut Budget(usize::MAX));
    }

    /// Calls `between` after each step.
    fn run(
        &mut self,
        command: Command,
        arguments: &[&[u8]],
        mut between: impl FnMut(&mut Shard),
    ) -> Result<(Request, Partial)> {
        let request = Request::parse(self.index.schema.clone(), command, arguments)?;
        let mut partial = Partial::default();
        for _ in 0..=u8::from(request.needs_statistics()) {
            let mut scan = Scan::new(self.view(&request), &partial.counts, 1, 0);
            partial = loop {
                match scan.run(self.view(&request), &mut Cutoff::default(), &mut Budget(1))? {
                    Some(partial) => break partial,
                    None => between(self),
                }
            };
        }
        Ok((request, partial))
    }

    fn view<'a>(&'a self, request: &'a Request) -> View<'a> {
        View { request, index: &self.index, source: &self.keys }
    }

    fn search(
        &mut self,
        query: &str,
        options: &str,
        vector: &[f32],
    ) -> Result<(usize, Vec<String>)> {
        let arguments = [
            vec![query.as_bytes()],
            words("DIALECT 2 PARAMS 2 q"),
            vec![bytemuck::cast_slice(vector)],
            words(options),
        ]
        .concat();
        let (request, partial) = self.run(Command::Search, &arguments, |_| ())?;
        let (total, rows) = partial.best(&request);
        Ok((total, rows.iter().map(|it| it.key.escape_ascii().to_string()).collect()))
    }
}

fn sample() -> Shard {
    let mut shard = Shard::new(
        "t TEXT u TEXT WEIGHT 3 NOSTEM g TAG INDEXMISSING INDEXEMPTY n NUMERIC p GEO v VECTOR FLAT 6 TYPE FLOAT32 DIM 1 DISTANCE_METRIC L2",
    );
    shard.set(1, hash("t=Running in the big Wörld;g=Red, dark-blue;n=1.5;p=13.4,52.5"));
    shard.set(2, hash("t=big dogs run and run;u=cats;g=red;n=-2;p=2.35,48.85"));
    shard.set(3, hash("t=cat;u=big runs;g=;n=10"));
    shard.set(4, hash("t=covid-19"));
    shard.set(5, hash("t=big;n=many"));
    shard.set(6, hash("t=big;expired=1"));
    shard
}

#[test]
fn queries_match_and_rank() {
    for (query, options, keys) in [
        ("*", "", "1234"),
        ("run", "", "21"),
        ("run", "VERBATIM", "2"),
        ("cats", "", "23"),
        ("the", "", ""),
        ("@t:'dogs big'", "", ""),
        ("dogs' big'", "", "2"),
        ("WÖRLD", "", "1"),
        ("\"running big\"", "", "1"),
        ("\"big running\"", "", ""),
        ("\"cat big\"", "", "3"),
        ("dogs cats", "SLOP 2 INORDER", "2"),
        ("big run", "SLOP 0", "1"),
        ("big run", "SLOP 1 INORDER", "2"),
        ("@t:ca*|*ogs", "SORTBY n", "23"),
        ("w'w?rl*'", "", "1"),
        ("%digs%", "", "2"),
        ("covid-19", "", ""),
        ("\"covid-19\"", "DIALECT 2", "4"),
        ("big -information", "SORTBY n", "213"),
        ("big ~dogs", "LIMIT 0 1", "2"),
        ("-big dogs", "", ""),
        ("-big dogs", "DIALECT 1", "134"),
        ("@g:{red} dogs|cat", "DIALECT 1", "2"),
        ("@g:{red} dogs|covid", "DIALECT 2 SORTBY n", "24"),
        ("dogs|covid @g:{red}", "DIALECT 1", "2"),
        ("@n:[10 10] @g:{red}|@n:[-2 -2]", "DIALECT 1", ""),
        ("big dogs | covid 19", "DIALECT 1 SORTBY n", "24"),
        ("do* big|covid", "DIALECT 1", "2"),
        ("@g:{dark\\-blue}", "", "1"),
        // The rarer tag comes first, and then the shorter document.
        ("@g:{ RED | \"\" }", "", "312"),
        ("@g:{*blu*}", "", "1"),
        ("ismissing(@g)", "", "4"),
        ("@n:[(-2 +inf]", "", "13"),
        ("@n<=1.5", "", "12"),
        ("@p:[13 52 100 km]", "", "1"),
        ("*", "SORTBY n DESC", "3124"),
        ("*", "SORTBY u DESC", "2314"),
        ("*", "FILTER n 0 20 INKEYS 2 3 4", "3"),
    ] {
        assert_eq!(
            sample().search(query, options, &[]).unwrap().1.concat(),
            keys,
            "{query} {options}"
        );
    }
}

#[test]
fn vector_clauses_intersect_and_take_any_finite_values() {
    let mut shard = sample();
    for (key, value) in [1.0f32, 2.0, 3.0, 1e30].iter().enumerate() {
        shard.set(key, [("v".into(), value.to_le_bytes().into())].into());
    }
    let both = "@v:[VECTOR_RANGE 1 $q]=>{$yield_distance_as:d} @v:[VECTOR_RANGE 9 $q]";
    assert_eq!(shard.search(both, "SORTBY d DESC", &[1.0]).unwrap().1, ["1", "0"]);
    for (query, keys) in [
        ("-@v:[VECTOR_RANGE 1 $q]", "234"),
        ("@v:[VECTOR_RANGE 0 $q] | covid", "40"),
        ("@v:[VECTOR_RANGE 4 $q] -@v:[VECTOR_RANGE 0 $q]", "12"),
        ("(-@v:[VECTOR_RANGE 1 $q])=>[KNN 1 @v $q]", "2"),
    ] {
        assert_eq!(shard.search(query, "", &[1.0]).unwrap().1.concat(), keys, "{query}");
    }
    let optional = "~@v:[VECTOR_RANGE 1 $q]=>{$yield_distance_as:d}";
    assert_eq!(shard.search(optional, "SORTBY d DESC", &[1.0]).unwrap().1.concat(), "10234");
    assert_eq!(shard.search("*=>[KNN 2 @v $q]", "", &[1e30]).unwrap().1, ["3", "0"]);
}

#[test]
fn bad_queries_name_their_cause() {
    for (query, options, error) in [
        ("x (y", "", "Syntax error at offset 4 near y"),
        ("@z:x", "", "Unknown field"),
        ("@t:{x}", "", "Expected a TAG"),
        ("@n:[nan 1]", "", "Invalid numeric"),
        (&"(x ".repeat(99), "", "nested"),
        (&("(".repeat(99) + "x" + &" x) | x)".repeat(49)), "", "nested"),
        (&"-x|".repeat(999), "DIALECT 1", "nested"),
        (&"x ".repeat(9000), "", "clauses"),
        ("*", "LIMIT 0 9999999", "exceeds"),
        ("*", "HIGHLIGHT FIELDS 1 z", "No such property `z`"),
        ("*", "EXPLAINSCORE", "accompanied with WITHSCORES"),
        ("*=>[KNN 1 @v $q]", "", "NaN"),
        ("*=>[KNN 1 @v $r]", "PARAMS 2 r x", "size (1)"),
    ] {
        let found = sample().search(query, options, &[f32::NAN]).unwrap_err();
        assert!(found.contains(error), "{found}");
    }
}

#[test]
fn pipelines_transform_rows() {
    for (steps, wanted) in [
        ("GROUPBY 0 REDUCE COUNT 0 REDUCE AVG 1 @n REDUCE QUANTILE 2 n 0.5", "4 3.16666666667 1.5"),
        (
            "APPLY split(lower(@g)) AS g GROUPBY 1 @g REDUCE SUM 1 n AS s SORTBY 2 @s ASC MAX 2",
            "red -0.5 dark-blue 1.5",
        ),
        (
            "FILTER @n>0&&!exists(@u) APPLY 1+2*@n^2 AS x APPLY timefmt(86400) AS y",
            "1.5 5.5 1970-01-02T00:00:00Z",
        ),
        ("LIMIT 0 1 SORTBY 2 @n DESC", "10"),
        ("GROUPBY 0 REDUCE FIRST_VALUE 4 __key BY n DESC", "3"),
    ] {
        let (request, partial) =
            sample().run(Command::Aggregate, &words(&format!("* {steps}")), |_| ()).unwrap();
        let (_, records) = Pipeline::run(&request, &partial, &mut Budget(usize::MAX)).unwrap();
        let texts: Vec<_> =
            records.iter().flat_map(|it| &it.values).filter_map(Value::text).collect();
        assert_eq!(texts.join(&b' ').escape_ascii().to_string(), wanted);
    }
    assert_eq!([0.1f32.into(), 1.5e-7, -0.0].map(format_number), ["0.10000000149", "1.5e-07", "0"]);
}

#[test]
fn expressions_stop_at_the_first_operand_over_the_limit() {
    let mut shard = Shard::new("n NUMERIC");
    shard.set(1, [("x".into(), vec![b'x'; 1 << 20])].into());
    let query = format!("* LOAD 1 x APPLY format({}1)", "@x,".repeat(30));
    let (request, partial) = shard.run(Command::Aggregate, &words(&query), |_| ()).unwrap();
    assert!(
        Pipeline::run(&request, &partial, &mut Budget(5 << 20))
            .is_err_and(|why| why.contains("operands"))
    );
}

#[test]
fn a_cancelled_pipeline_stops_without_a_time_limit() {
    let mut shard = Shard::new("n NUMERIC");
    shard.set(1, hash(&format!("g={}", "x,".repeat(1000))));
    let query = words("* LOAD 1 g APPLY split(@g) AS a GROUPBY 5 @a @a @a @a @a REDUCE COUNT 0");
    let (request, partial) = shard.run(Command::Aggregate, &query, |_| ()).unwrap();
    std::thread::scope(|scope| {
        let merge = scope.spawn(|| Pipeline::run(&request, &partial, &mut Budget(1 << 40)).err());
        request.cancel();
        assert_eq!(merge.join().unwrap().as_deref(), Some(crate::meter::CANCELLED));
    });
}

/// Two words, a tag and a number.
type Model = [usize; 4];
type Test = Box<dyn Fn(&Model) -> bool>;

fn random_query(rng: &mut Rng, depth: usize) -> (String, Test) {
    let (a, b) = (rng.below(9), rng.below(9));
    match rng.below(if depth == 0 { 4 } else { 9 }) {
        0 => (format!("w{a}"), Box::new(move |it| it[..2].contains(&a))),
        // One word can fill both places.
        1 if a == b => (format!("\"w{a} w{a}\""), Box::new(move |it| it[..2].contains(&a))),
        1 => (format!("\"w{a} w{b}\""), Box::new(move |it| it[..2] == [a, b])),
        2 => (format!("@g:{{{a}|{b}}}"), Box::new(move |it| [a, b].contains(&it[2]))),
        3 => (format!("@n:[{a} ({b}]"), Box::new(move |it| (a..b).contains(&it[3]))),
        kind => {
            let [(a, left), (b, right)] = [(); 2].map(|()| random_query(rng, depth - 1));
            match kind {
                4 => (format!("-{a}"), Box::new(move |it| !left(it))),
                5 | 6 => (format!("({a} {b})"), Box::new(move |it| left(it) && right(it))),
                _ => (format!("({a}|{b})"), Box::new(move |it| left(it) || right(it))),
            }
        }
    }
}

#[test]
fn random_queries_equal_a_scan_through_updates_and_compaction() {
    let mut shard = Shard::new("t TEXT g TAG n NUMERIC");
    let mut rng = Rng(3);
    let mut model = BTreeMap::new();
    for round in 0..20_000 {
        let key = rng.below(600).to_string();
        let new @ [a, b, g, n] = [9; 4].map(|it| rng.below(it));
        shard.set(
            &key,
            if a == b { Hash::new() } else { hash(&format!("t=w{a} w{b};g={g};n={n}")) },
        );
        if a == b {
            model.remove(&key)
        } else {
            model.insert(key, new)
        };
        if round % 20 == 0 {
            let (query, test) = random_query(&mut rng, 3);
            let mut wanted: Vec<_> =
                model.keys().filter(|key| test(&model[*key])).cloned().collect();
            wanted.sort_by_key(|key| !model[key][3]);
            let page = wanted[..wanted.len().min(10)].to_vec();
            assert_eq!(
                shard.search(&query, "SORTBY n DESC", &[]),
                Ok((wanted.len(), page)),
                "{query}"
            );
        }
    }
    assert!(shard.index.segments.len() < 12);
}

/// Applications put a tenant's filter before whatever a user has typed.
#[test]
fn in_dialect_1_a_leading_filter_holds_for_any_clauses_after_it() {
    let (mut shard, mut rng) = (Shard::new("t TEXT g TAG n NUMERIC tenant TAG"), Rng(6));
    for key in 0..200 {
        let [a, b, g, n] = [9; 4].map(|it| rng.below(it));
        shard.set(key, hash(&format!("t=w{a} w{b};g={g};n={n};tenant={}", key % 2)));
    }
    let mut match_count = 0;
    for _ in 0..500 {
        let mut query = "@tenant:{0}".to_string();
        for at in 0..=rng.below(4) {
            query += if at > 0 && rng.below(2) == 0 { "|" } else { " " };
            query += ["", "", "", "~", "@t:"][rng.below(5)];
            query += &random_query(&mut rng, 1).0;
        }
        let result = shard.search(&query, "DIALECT 1 LIMIT 0 200", &[]);
        if query.contains("}|w") {
            assert!(result.is_err_and(|it| it.ends_with("`}|` is not supported")), "{query}");
            continue;
        }
        let (_, keys) = result.unwrap();
        assert!(keys.iter().all(|key| key.parse::<u8>().unwrap() % 2 == 0), "{query}");
        match_count += keys.len();
    }
    assert!(match_count > 1000, "{match_count}");
}

#[test]
fn a_sliced_scan_returns_each_document_once_and_only_while_it_matches() {
    let (mut shard, mut rng) = (Shard::new("g TAG n NUMERIC"), Rng(4));
    (0..500).for_each(|key| shard.set(key, hash("g=x")));
    let rewrite = |shard: &mut Shard| {
        shard.set(0, hash("g=y"));
        (0..5)
            .for_each(|_| shard.set(1 + rng.below(499), hash(&format!("g=x;n={}", rng.below(99)))));
    };
    let (request, partial) =
        shard.run(Command::Search, &words("@g:{x} LIMIT 0 999"), rewrite).unwrap();
    let (total, rows) = partial.best(&request);
    assert_eq!((total, rows.len()), (499, 499));
    assert!(rows.iter().map(|it| it.key).eq(shard.keys.keys().skip(1).map(String::as_bytes)));
}

#[test]
fn approximate_search_keeps_its_recall_with_filters_and_after_the_data_has_moved() {
    for (metric, offset) in [("L2", 1e4), ("COSINE", 0.0), ("IP", 0.0)] {
        let mut shard = Shard::new(&format!(
            "n NUMERIC v VECTOR HNSW 6 TYPE FLOAT32 DIM 48 DISTANCE_METRIC {metric}"
        ));
        let mut rng = Rng(5);
        let mut draw = |era: usize| {
            let center = Rng((era * 100 + rng.below(50)) as u64).vector(48);
            Vec::from_iter(center.iter().zip(rng.vector(48)).map(|(a, b)| a + b + offset))
        };
        for n in 0..8000 {
            let mut fields = hash(&format!("n={}", n % 100));
            fields.insert("v".into(), bytemuck::cast_slice(&draw(n / 4000)).into());
            shard.set(n % 4000, fields);
        }
        let radius = if metric == "L2" { 30.0 } else { 0.5 };
        for query in [
            "*=>[KNN 10 @v $q",
            "@n<10=>[KNN 10 @v $q",
            "@n==1=>[KNN 10 @v $q",
            &format!("@v:[VECTOR_RANGE {radius} $q"),
        ] {
            let (mut found, mut wanted) = (0, 0);
            for vector in (0..20).map(|_| draw(1)) {
                let [some, all] = ["BATCHES", "ADHOC_BF"].map(|it| {
                    shard
                        .search(&format!("{query} HYBRID_POLICY {it}]"), "LIMIT 0 99", &vector)
                        .unwrap()
                        .1
                });
                found += all.iter().filter(|it| some.contains(it)).count();
                wanted += all.len();
            }
            assert!(
                wanted >= 100 && found * 100 >= wanted * 95,
                "{metric} {query}: {found} of {wanted}"
            );
        }
        let full_bytes = shard.index.memory_bytes();
        (0..4000).for_each(|key| shard.set(key, Hash::new()));
        assert!(shard.index.memory_bytes() < full_bytes / 20);
    }
}

/// The rules look ahead and behind, which must not fail at the ends of a word.
#[test]
fn every_short_word_has_a_bounded_sound() {
    for number in 0..27_u32.pow(4) {
        let word = [0, 1, 2, 3].map(|at| b'a' + (number / 27_u32.pow(at) % 27) as u8);
        assert!(crate::tokens::phonetic_code(&word).is_none_or(|it| (2..=5).contains(&it.len())));
    }
}
