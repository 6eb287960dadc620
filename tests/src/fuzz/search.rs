//! Fuzzes search queries, pipelines, definitions, shapes and suggestions. Each command gets one
//! well-formed reply.

use engine::command::testing::Fixture;
use engine::rdb;
use engine::reply::Protocol;

use super::damage::damaged;
use super::memory::within;
use super::rdb::damage;
use crate::differential::random::Random;

const SCHEMA: &str = "PREFIX 1 k FILTER @n>-5 STOPWORDS 1 of SCHEMA t TEXT WEIGHT 2 INDEXEMPTY \
    PHONETIC dm:en g TAG SEPARATOR , INDEXMISSING n NUMERIC SORTABLE p GEO s GEOSHAPE \
    v VECTOR HNSW 6 TYPE FLOAT16 DIM 2 DISTANCE_METRIC COSINE";
const CLAUSES: &str = r#"*;runs;-of;~é*;*un*;%%rum%%;w'r?n*';"big run";(a|big run);@t|g:(a $q);|a
    @g:{a\ b|"c"|*d|$q};@n:[(1 +inf];@n!=-$k;@p:[1 2 $k km];ismissing(@g);@t:""
    (big run)=>{$slop:1};a=>{$weight:$k};@v:[VECTOR_RANGE 1 $q]=>{$yield_distance_as:d}
    @s:[WITHIN $s];-@s:[intersects $s];-@v:[VECTOR_RANGE 1 $q]
    =>[KNN $k @v $q EF_RUNTIME 3 AS d]"#;
const OPTIONS: &str = "LIMIT 1 2;SORTBY t DESC;SORTBY n;RETURN 4 d t AS u;WITHSCORES SCORER TFIDF
    WITHSORTKEYS WITHPAYLOADS;NOCONTENT;SLOP 1 INORDER;INKEYS 1 k1;INFIELDS 1 t;DIALECT 1
    FILTER n 0 9;GEOFILTER p 1 2 3 m;LANGUAGE german;EXPANDER SYNONYM;HIGHLIGHT FIELDS 1 t TAGS a b
    SUMMARIZE LEN 2 FRAGS 1;HIGHLIGHT;WITHSCORES EXPLAINSCORE;SCORER BM25STD.NORM
    SCORER HAMMING PAYLOAD a";
const SPELLINGS: &str = "DISTANCE 4;TERMS INCLUDE d;TERMS EXCLUDE d;DISTANCE 1";
const LEXICON: &str = "FT.SYNUPDATE i g a runs é big;FT.DICTADD d Run é ru;FT.DICTDEL d ru;\
    FT.SYNDUMP i;FT.DICTDUMP d;FT.MGET i k1 k9";
const SUGGESTIONS: &str = "ADD s Runs 2 PAYLOAD p;ADD s run 1e38 INCR;ADD s rén -1;DEL s run;\
    GET s ré FUZZY WITHSCORES MAX 2;GET s r TRIM WITHPAYLOADS;LEN s";
const SHAPES: [&str; 3] = [
    "POINT\t(2\t2)",
    "POLYGON((0\t0,0\t4,4\t4,4\t0,0\t0),(1\t1,1\t3,3\t2,1\t1))",
    "POLYGON((1\t1,4\t4,4\t1,1\t1))",
];
const STEPS: &str = "LOAD *;LOAD 2 @t __key;ADDSCORES;LIMIT 1 2;SORTBY 3 @n DESC @t MAX 2
    FILTER @n%2==1||!exists(@g);APPLY split(@g) AS g;APPLY format('%s',substr(@t,-1,9)) AS t
    APPLY parsetime(timefmt(@n^9),'%FT%TZ')/month(1e9);APPLY geodistance(@p,1,$k)
    GROUPBY 2 @g @t REDUCE QUANTILE 2 n 0.5 AS n;GROUPBY 0 REDUCE FIRST_VALUE 3 t BY n AS g
    GROUPBY 1 @n REDUCE RANDOM_SAMPLE 2 g 2 AS g REDUCE STDDEV 1 n";
const FUSIONS: &str = "KNN 2 K 2;RANGE 4 RADIUS 1 YIELD_SCORE_AS s;FILTER 3 @n>1 POLICY ADHOC
    COMBINE RRF 4 WINDOW 2 CONSTANT 0;COMBINE LINEAR 4 ALPHA 1 BETA 0 YIELD_SCORE_AS c;\
    SORTBY 1 @__score";

pub fn case(seed: u64) {
    let (random, mut fixture) = (&mut Random::new(seed), Fixture::new(2));
    fixture.protocol = *random.pick(&[Protocol::Resp2, Protocol::Resp3]);
    run(&mut fixture, damaged_args(&format!("FT.CREATE i {SCHEMA}"), 1, random));
    for key in 0..4 {
        run(
            &mut fixture,
            damaged_args(
                &format!(
                    "HSET k{key} t big,running,é g a,d n {key} p 1,2 v 123{key} s {}",
                    SHAPES[key % 3]
                ),
                5,
                random,
            ),
        );
    }
    LEXICON.split(';').for_each(|line| run(&mut fixture, damaged_args(line, 10, random)));
    fuzz_suggestions(&mut fixture, random);
    for _ in 0..20 {
        let (command, options) = random.pick(&[
            ("SEARCH", OPTIONS),
            ("SEARCH", OPTIONS),
            ("EXPLAIN", OPTIONS),
            ("AGGREGATE", STEPS),
            ("SPELLCHECK", SPELLINGS),
        ]);
        let shape = random.pick(&SHAPES);
        let (query, options) = (some_of(CLAUSES, random), some_of(options, random));
        let mut args = damaged_args(
            &format!("FT.{command} i DIALECT 2 PARAMS 6 k 2 q 4321 s {shape} {options}"),
            3,
            random,
        );
        args.insert(
            2,
            if random.percent(40) { damaged(query.as_bytes(), random) } else { query.into() },
        );
        if random.percent(20) {
            args[0] = b"FT.PROFILE".into();
            args.splice(2..2, [command, "QUERY"].map(Vec::from));
        }
        run(&mut fixture, args);
    }
    for _ in 0..5 {
        let (fusion, steps) = (some_of(FUSIONS, random), some_of(STEPS, random));
        let line = format!("FT.HYBRID i SEARCH VSIM @v $q {fusion} {steps} PARAMS 4 k 2 q 4321");
        let mut args = damaged_args(&line, 2, random);
        args.insert(3, some_of(CLAUSES, random).into());
        run(&mut fixture, args);
    }
}

/// Runs commands before and after a damaged dump has replaced the value.
fn fuzz_suggestions(fixture: &mut Fixture, random: &mut Random) {
    let commands = Vec::from_iter(SUGGESTIONS.split(';').map(|it| format!("FT.SUG{it}")));
    commands.iter().for_each(|line| run(fixture, damaged_args(line, 20, random)));
    let stored = fixture.shards().held().flat_map(|it| it.entries()).find(|it| it.1.key() == b"s");
    let Some(dump) =
        stored.map(|(_, entry)| rdb::dump(entry.resident().expect("nothing is cold here")))
    else {
        return;
    };
    let (encoding, value) = rdb::unseal(&dump).expect("it was just dumped");
    let mut payload = [&[encoding.kind], value].concat();
    damage(&mut payload, random);
    rdb::seal(&mut payload, encoding.version);
    run(fixture, [&b"RESTORE"[..], b"s", b"0", &payload, b"REPLACE"].map(Vec::from).into());
    commands.iter().for_each(|line| run(fixture, damaged_args(line, 20, random)));
}

fn some_of(choices: &str, random: &mut Random) -> String {
    let all: Vec<_> = choices.split([';', '\n']).collect();
    (0..=random.below(3)).map(|_| *random.pick(&all)).collect::<Vec<_>>().join(" ")
}

/// Damages `percent` of the words after the first two. A tab is part of its word.
fn damaged_args(line: &str, percent: usize, random: &mut Random) -> Vec<Vec<u8>> {
    let word = |(at, word): (usize, &str)| {
        if at > 1 && random.percent(percent) {
            damaged(word.as_bytes(), random)
        } else {
            word.into()
        }
    };
    line.split([' ', '\n']).filter(|it| !it.is_empty()).enumerate().map(word).collect()
}

fn run(fixture: &mut Fixture, args: Vec<Vec<u8>>) {
    let args: Vec<_> = args.iter().map(Vec::as_slice).collect();
    let reply = within(8 << 20, || fixture.run_words(&args));
    let mut rest = &reply[..];
    let is_whole = matches!(harness::resp::Node::read(&mut rest), Ok(Some(_)));
    assert!(is_whole && rest.is_empty(), "{}", reply.escape_ascii());
}
