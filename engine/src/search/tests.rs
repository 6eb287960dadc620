use search::Budget;
use search::request::{Command, Request};
use search::scan::Cutoff;

use super::ShardQuery;
use crate::command::testing::Fixture;
use crate::reply::Protocol;

fn sample() -> Fixture {
    let mut fixture = Fixture::new(3);
    for line in [
        "HSET ka n 1",
        "FT.CREATE i PREFIX 1 k SCHEMA n NUMERIC",
        "HSET kb n 2",
        "HSET x n 3",
        "FT.INFO i",
    ] {
        fixture.run(line);
    }
    fixture
}

const CHANGES: [(&str, &str); 10] = [
    ("HINCRBY ka n 9", ":1 kb"),
    ("HDEL ka n", ":1 kb"),
    ("SET ka 1", ":1 kb"),
    ("RENAME ka y", ":1 kb"),
    ("RENAME x kc", ":3 ka kb kc"),
    ("COPY x kc", ":3 ka kb kc"),
    ("MOVE kb 1", ":1 ka"),
    ("PEXPIRE kb 1", ":1 ka"),
    ("SWAPDB 1 0", ":0"),
    ("FLUSHDB", "-i: no such index"),
];
const QUERY: &str = "FT.SEARCH i @n<5 NOCONTENT";

#[test]
fn indexes_follow_each_kind_of_change_and_its_undo() {
    for (change, wanted) in CHANGES {
        let mut fixture = sample();
        for whole_bytes_max in [0, 1000] {
            let commands = [change, QUERY].map(|line| line.split(' ').map(str::as_bytes).collect());
            fixture.try_undone(&commands, whole_bytes_max).unwrap();
            assert_eq!(fixture.run_flat(QUERY), ":2 ka kb", "{change}");
        }
        fixture.run(change);
        fixture.advance_ms(5);
        assert_eq!(fixture.run_flat(QUERY), wanted, "{change}");
    }
}

#[test]
fn definitions_can_be_altered_aliased_and_dropped() {
    let mut fixture = sample();
    for (line, wanted) in [
        ("FT.CREATE i SCHEMA n TAG", "-Index already exists"),
        ("FT.ALIASADD a i", "+OK"),
        ("FT.ALIASADD a i", "-Alias already exists"),
        ("FT.ALTER a SCHEMA ADD n AS g TAG", "+OK"),
        ("FT.TAGVALS a g", "1 2"),
        ("FT._LIST", "i"),
        ("FT.DROP a", "+OK"),
        ("KEYS *", "x"),
        ("FT.ALIASDEL a", "-Alias does not exist"),
        ("FT.INFO i", "-Unknown index name"),
    ] {
        assert_eq!(fixture.run_flat(line), wanted, "{line}");
    }
}

#[test]
fn json_fields_are_indexed_by_path_and_count_as_memory() {
    let mut fixture = Fixture::new(1);
    let bytes = |fixture: &Fixture| fixture.shards().get(0).unwrap().data_bytes();
    fixture.run(r#"JSON.SET a $ {"g":["x",true],"v":[[9,9],[1,2]]}"#);
    fixture.run(r#"JSON.SET b $ {"g":"x","v":[[1]]}"#);
    fixture.run("FT.CREATE i ON JSON SCHEMA $.g AS g TAG $.v[*] AS v VECTOR FLAT 6 TYPE UINT8 DIM 2 DISTANCE_METRIC L2");
    let before = bytes(&fixture);
    assert!(
        fixture.run_flat("FT.INFO i").contains("is not a vector of 2 finite UINT8 values")
            && bytes(&fixture) > before
    );
    fixture.protocol = Protocol::Resp3;
    let query = "FT.SEARCH;i;@g:{true}=>[KNN 1 @v $q AS d];PARAMS;2;q;\0\0;RETURN;1;d";
    let reply = fixture.run_words(&query.split(';').map(str::as_bytes).collect::<Vec<_>>());
    assert!(
        String::from_utf8(reply)
            .unwrap()
            .contains("a\r\n+extra_attributes\r\n%1\r\n$1\r\nd\r\n$1\r\n5\r\n")
    );
}

#[test]
fn a_query_fails_if_its_snapshot_retains_more_than_the_free_memory() {
    let mut fixture = Fixture::new(1);
    fixture.run("FT.CREATE i SCHEMA t TEXT");
    for key in 0..40 {
        let text: String = (0..8_000).map(|word| format!("w{key}x{word},")).collect();
        fixture.run(&format!("HSET {key} t {text}"));
    }
    fixture.run("FT.INFO i");
    let catalog = fixture.settings.catalog.clone();
    let schema = catalog.schemas().next().unwrap().clone();
    let request = Request::parse(schema, Command::Search, &[b"*"]).unwrap();
    let mut query = ShardQuery::default();
    let mut step = |fixture: &mut Fixture, mut free_bytes: usize| {
        let shard = (fixture.shards_mut().get_mut(0).unwrap(), 1);
        let request = (&request, &[][..], &mut Cutoff::default());
        let result = query.run(shard, &catalog, request, 0, (&mut Budget(1), &mut free_bytes));
        result.map(|partial| partial.is_some())
    };
    assert_eq!([0, 0].map(|free_bytes| step(&mut fixture, free_bytes)), [Ok(false), Ok(false)]);
    (0..40).for_each(|key| drop(fixture.run(&format!("HSET {key} t new"))));
    fixture.run("FT.INFO i");
    assert_eq!(step(&mut fixture, 1 << 30), Ok(false));
    assert!(step(&mut fixture, 0).unwrap_err().starts_with("OOM too many documents changed"));
}

#[test]
fn hybrid_queries_fuse_the_rankings_of_all_shards() {
    let mut fixture = Fixture::new(3);
    fixture.run("FT.CREATE i SCHEMA t TEXT v VECTOR FLAT 6 TYPE UINT8 DIM 1 DISTANCE_METRIC L2");
    // By text the order is a, b. By distance it is c, b, d, a.
    for fields in ["a t red,red v 9", "b t red,blue v 1", "c t blue v 0", "d t green v 2"] {
        fixture.run(&format!("HSET {fields}"));
    }
    for (options, wanted) in [
        ("LOAD 1 @v", ":4 +results v 1 v 9 v 0 v 2 +warnings"),
        ("KNN 2 K 1 COMBINE RRF 2 CONSTANT 0", "__key c __score 1 __key b __score 0.5 +warnings"),
        ("FILTER green COMBINE RRF 2 WINDOW 1 LOAD 1 @v", ":2 +results v 9 v 2 +warnings"),
        ("RANGE 2 RADIUS 1 YIELD_SCORE_AS s LOAD 1 @v", "+results s 0.5 v 1 v 9 s 1 v 0 +warnings"),
        ("COMBINE LINEAR 2 ALPHA 1", "Missing value for BETA"),
        ("COMBINE LINEAR 4 ALPHA 0 BETA 2 LIMIT 2 1", "+results __key d __score 0.4 +warnings"),
        ("GROUPBY 0 REDUCE SUM 1 @v AS sum", "+results sum 12 +warnings"),
        ("LIMIT 5 0", "-The `offset` of the LIMIT must be 0"),
        ("RANGE 2 K 1", "-Unknown argument `K` in RANGE"),
        ("YIELD_SCORE_AS t", "-Property `t` already exists"),
    ] {
        let query = format!("FT.HYBRID i SEARCH red VSIM @v $q {options} PARAMS 2 q 0");
        let reply = fixture.run_flat(&query);
        assert!(reply.contains(wanted), "{options}: {reply}");
    }
}

#[test]
fn phonetic_fields_match_words_that_sound_alike() {
    let mut fixture = Fixture::new(2);
    fixture.run("FT.CREATE i SCHEMA p TEXT NOSTEM PHONETIC dm:en t TEXT");
    for line in ["HSET a p John", "HSET b p Jon", "HSET c t John p Mary"] {
        fixture.run(line);
    }
    for (query, wanted) in [
        ("jon", ":2 a b"),
        ("jon VERBATIM", ":1 b"),
        ("@p:jon=>{$phonetic:false}", ":1 b"),
        ("@t:jon=>{$phonetic:true}", "-field does not support phonetics"),
    ] {
        assert_eq!(fixture.run_flat(&format!("FT.SEARCH i {query} NOCONTENT SORTBY p")), wanted);
    }
}

#[test]
fn a_query_that_outgrows_free_memory_is_refused_in_each_of_its_stages() {
    let mut fixture = Fixture::new(3);
    fixture.run("FT.CREATE i SCHEMA n NUMERIC");
    let tags = (0..300).map(|tag| tag.to_string()).collect::<Vec<_>>().join(",");
    fixture.run(&format!("HSET tagged n -1 g {tags}"));
    (0..300).for_each(|key| drop(fixture.run(&format!("HSET k{key} n {key}"))));
    fixture.run(&format!("HSET k0 long {}", "v".repeat(3_000_000)));
    let (absent, name) = ((0..250).map(|at| format!(" @a{at}")), "n".repeat(8000));
    for query in [
        "FT.SEARCH i * LIMIT 0 3000".to_string(),
        format!("FT.SEARCH i * RETURN 3 n AS {name} LIMIT 0 3000"),
        format!("FT.AGGREGATE i * LOAD 250{} GROUPBY 0 REDUCE COUNT 0", absent.collect::<String>()),
        format!("FT.AGGREGATE i * APPLY 1 AS {name}"),
        "FT.AGGREGATE i @n<0 LOAD 1 g APPLY split(@g) AS a GROUPBY 2 @a @a LIMIT 0 1".into(),
    ] {
        fixture.settings.can_spare = |_| false;
        assert!(fixture.run_flat(&query).starts_with("-OOM "), "{query}");
        assert_eq!(fixture.run_flat("FT.SEARCH i @n<0 NOCONTENT"), ":1 tagged");
        fixture.settings.can_spare = |_| true;
        assert!(fixture.run_flat(&query).starts_with(':'), "{query}");
    }
}
