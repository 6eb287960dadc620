//! Fuzzes search queries, pipelines and index definitions. Each gets one well-formed reply.

use engine::command::testing::Fixture;
use engine::reply::Protocol;

use super::damage::damaged;
use super::memory::within;
use crate::differential::random::Random;

const SCHEMA: &str = "PREFIX 1 k FILTER @n>-5 STOPWORDS 1 of SCHEMA t TEXT WEIGHT 2 INDEXEMPTY \
    PHONETIC dm:en g TAG SEPARATOR , INDEXMISSING n NUMERIC SORTABLE p GEO \
    v VECTOR HNSW 6 TYPE FLOAT16 DIM 2 DISTANCE_METRIC COSINE";
const CLAUSES: &str = r#"*;runs;-of;~é*;*un*;%%rum%%;w'r?n*';"big run";(a|big run);@t|g:(a $q);|a
    @g:{a\ b|"c"|*d|$q};@n:[(1 +inf];@n!=-$k;@p:[1 2 $k km];ismissing(@g);@t:""
    (big run)=>{$slop:1};a=>{$weight:$k};@v:[VECTOR_RANGE 1 $q]=>{$yield_distance_as:d}
    =>[KNN $k @v $q EF_RUNTIME 3 AS d]"#;
const OPTIONS: &str = "LIMIT 1 2;SORTBY t DESC;SORTBY n;RETURN 4 d t AS u;WITHSCORES SCORER TFIDF
    WITHSORTKEYS WITHPAYLOADS;NOCONTENT;SLOP 1 INORDER;INKEYS 1 k1;INFIELDS 1 t;DIALECT 1
    FILTER n 0 9;GEOFILTER p 1 2 3 m;LANGUAGE german";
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
                &format!("HSET k{key} t big,running,é g a,d n {key} p 1,2 v 123{key}"),
                5,
                random,
            ),
        );
    }
    for _ in 0..20 {
        let (command, options) =
            random.pick(&[("SEARCH", OPTIONS), ("EXPLAIN", OPTIONS), ("AGGREGATE", STEPS)]);
        let (query, options) = (some_of(CLAUSES, random), some_of(options, random));
        let mut args = damaged_args(
            &format!("FT.{command} i DIALECT 2 PARAMS 4 k 2 q 4321 {options}"),
            3,
            random,
        );
        args.insert(
            2,
            if random.percent(40) { damaged(query.as_bytes(), random) } else { query.into() },
        );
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

fn some_of(choices: &str, random: &mut Random) -> String {
    let all: Vec<_> = choices.split([';', '\n']).collect();
    (0..=random.below(3)).map(|_| *random.pick(&all)).collect::<Vec<_>>().join(" ")
}

/// Damages `percent` of the words after the first two.
fn damaged_args(line: &str, percent: usize, random: &mut Random) -> Vec<Vec<u8>> {
    let word = |(at, word): (usize, &str)| {
        if at > 1 && random.percent(percent) {
            damaged(word.as_bytes(), random)
        } else {
            word.into()
        }
    };
    line.split_whitespace().enumerate().map(word).collect()
}

fn run(fixture: &mut Fixture, args: Vec<Vec<u8>>) {
    let args: Vec<_> = args.iter().map(Vec::as_slice).collect();
    let reply = within(8 << 20, || fixture.run_words(&args));
    assert_eq!(count_values(&reply), 1, "{}", reply.escape_ascii());
}

/// Aggregate types count as one, less the elements that they announce.
fn count_values(mut reply: &[u8]) -> i64 {
    let mut count = 0;
    while let Some(end) = reply.iter().position(|byte| *byte == b'\r') {
        let (kind, len) = (reply[0], engine::number::parse_i64(&reply[1..end]).unwrap_or(-1));
        count += 1 - match kind {
            b'*' | b'~' => len.max(0),
            b'%' => 2 * len,
            _ => 0,
        };
        reply = &reply[end + 2 + if kind == b'$' && len >= 0 { len as usize + 2 } else { 0 }..];
    }
    count
}
