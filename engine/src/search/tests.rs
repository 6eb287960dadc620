mod results;

use search::Budget;
use search::request::{Command, Request};
use search::scan::Cutoff;

use super::{Catalog, IdleTimers, ShardQuery, write_result};
use crate::args::OwnedArgs;
use crate::command::search::{command_of, scan_all};
use crate::command::table::find_command;
use crate::command::testing::Fixture;
use crate::effect::EffectLog;
use crate::keyspace::Space;
use crate::replay::relay::is_readable;
use crate::reply::{Protocol, Reply};
use crate::system::Section;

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
        ("LIMIT 2 1 COMBINE LINEAR 4 ALPHA 0 BETA 2", "+results __key d __score 0.4 +warnings"),
        ("COMBINE RRF LIMIT 0 1 COMBINE RRF", "only once"),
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
        format!(
            "FT.AGGREGATE i * LOAD 250{} GROUPBY 0 REDUCE TOLIST 1 n",
            absent.collect::<String>()
        ),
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

fn prose() -> Fixture {
    let mut fixture = Fixture::new(3);
    fixture.run("FT.CREATE i SCHEMA t TEXT u TEXT NOSTEM g TAG");
    for line in ["HSET a t Red,shoes u shoes g red", "HSET b t blue,shoe,cap", "HSET c t red,hat"] {
        fixture.run(line);
    }
    fixture
}

#[test]
fn synonyms_apply_at_once_and_go_with_their_index() {
    prose().check_flat(&[
        ("FT.SYNUPDATE i g1 Hat cap", "+OK"),
        ("FT.SYNUPDATE i g2 SKIPINITIALSCAN cap beret", "+OK"),
        ("FT.SEARCH i hat NOCONTENT", ":2 c b"),
        ("FT.SEARCH i beret RETURN 1 t HIGHLIGHT", ":1 b t blue,shoe,<b>cap</b>"),
        ("FT.SEARCH i beret VERBATIM", ":0"),
        ("FT.SEARCH i beret EXPANDER SBSTEM", ":0"),
        ("FT.ALTER i SKIPINITIALSCAN SCHEMA ADD n NUMERIC", "+OK"),
        ("FT.SYNDUMP i", "beret g2 cap g1 g2 hat g1"),
        ("FT.DROPINDEX i", "+OK"),
        ("FT.CREATE i SKIPINITIALSCAN SCHEMA t TEXT", "+OK"),
        ("FT.SEARCH i hat NOCONTENT", ":1 c"),
    ]);
}

#[test]
fn index_with_skipinitialscan_never_deletes_documents() {
    let mut fixture = prose();
    fixture.run("FT.CREATE late SKIPINITIALSCAN SCHEMA t TEXT");
    fixture.run("FT.ALTER late SCHEMA ADD n NUMERIC");
    assert!(fixture.run("FT.DROP late").contains("SKIPINITIALSCAN"));
    fixture.check_flat(&[("FT.DROP late KEEPDOCS", "+OK"), ("EXISTS a b c", ":3")]);
}

#[test]
fn document_of_several_megabytes_is_indexed() {
    let mut fixture = prose();
    fixture.run(&format!("HSET large t {},needle", "x".repeat(3 << 20)));
    fixture.check_flat(&[("FT.SEARCH i needle NOCONTENT", ":1 large")]);
}

#[test]
fn spelling_counts_the_documents_of_all_shards_and_uses_dictionaries() {
    prose().check_flat(&[
        ("FT.DICTADD d Rod rid rid red", ":3"),
        ("FT.DICTADD d rid", ":0"),
        ("FT.DICTDEL d rid none", ":1"),
        ("FT.SPELLCHECK i rad,hat TERMS INCLUDE d", "+TERM rad 0.6666666666666666 red 0 Rod"),
        ("FT.SPELLCHECK i rod,@u:shoa TERMS EXCLUDE d", "+TERM shoa"),
        ("FT.SPELLCHECK i rad TERMS EXCLUDE e", "-Dict does not exist: e"),
        ("DEL a c", ":2"),
        ("FT.SPELLCHECK i red", "+TERM red"),
    ]);
}

#[test]
fn scores_are_explained_and_clauses_profiled() {
    let mut fixture = prose();
    for (line, wanted) in [
        ("FT.SEARCH i shoes|hat WITHSCORES EXPLAINSCORE NOCONTENT", "shoes: (0.22 = Weight 0.50 *"),
        ("FT.SEARCH i hat WITHSCORES EXPLAINSCORE SCORER DISMAX", "Weight 1.00 * Frequency 1) t"),
        ("FT.SEARCH i * WITHSCORES EXPLAINSCORE", "a 1 Document's score is 1.00"),
        ("FT.PROFILE i SEARCH QUERY red|hat NOCONTENT", ":2 c a +Shards"),
        ("FT.PROFILE i SEARCH QUERY red|hat", "operations :2 +Type TEXT +Term hat"),
        ("FT.PROFILE i AGGREGATE LIMITED QUERY * GROUPBY 1 @g", "Grouper +Results processed :2"),
    ] {
        let reply = fixture.run_flat(line);
        assert!(reply.contains(wanted), "{line}: {reply}");
    }
}

#[test]
fn a_standby_can_read_known_effects_and_no_newer_record() {
    let mut fixture = Fixture::new(1);
    for line in [
        "HSET k t a",
        "JSON.SET j $ 1",
        "FT.CREATE i SCHEMA t TEXT",
        "FT.ALIASADD a i",
        "FT.ALTER i SCHEMA ADD s GEOSHAPE",
        "FT.ALTER i SCHEMA ADD sortable GEOSHAPE",
        "FT.SYNUPDATE i g a b",
        "FT.DICTADD d a",
        "FT.SUGADD s a 1",
        "COPY s copy",
        "FLUSHALL",
    ] {
        assert!(is_readable(&fixture.entries_of(line)[0].1), "{line}");
    }
    let mut newer = EffectLog::default();
    newer.edit_system(Section::Indexes, b"?", Some(b""));
    assert!(!is_readable(&newer.payload()));
}

#[test]
fn each_use_restarts_the_idle_time_of_a_temporary_index() {
    let create = "FT.CREATE i TEMPORARY 10 PREFIX 1 k SCHEMA n NUMERIC";
    let again = format!("FT.DROP i KEEPDOCS;{create}");
    for (uses, idle_ms) in [
        ("HSET x n 2;FT.SEARCH other *", 1000),
        ("FT.SEARCH i *", 10_000),
        ("HSET k1 n 2", 10_000),
        ("HSET k2 n 2", 10_000),
        ("FT.ALTER i SCHEMA ADD t TEXT", 10_000),
        (&again, 10_000),
    ] {
        let (mut fixture, timers) = (Fixture::new(3), &mut IdleTimers::default());
        for line in [create, "FT.CREATE other SCHEMA n NUMERIC", "FT.ALIASADD a i", "HSET x n 1"] {
            fixture.run(line);
        }
        (0..10).for_each(|n| drop(fixture.run(&format!("HSET k{n} n 1"))));
        fixture.expire_indexes(timers);
        fixture.advance_ms(9000);
        uses.split(';').for_each(|line| drop(fixture.run(line)));
        fixture.expire_indexes(timers);
        fixture.advance_ms(idle_ms - 1);
        fixture.expire_indexes(timers);
        // A step deletes four documents, and a late query saves nothing.
        for (keys, names) in
            [(":11", "i other"), (":7", "i other"), (":3", "i other"), (":1", "other")]
        {
            fixture.check_flat(&[("DBSIZE", keys), ("FT._LIST", names)]);
            fixture.run(if keys == ":7" { "FT.SEARCH i *" } else { "DBSIZE" });
            fixture.advance_ms(1);
            fixture.expire_indexes(timers);
        }
        fixture.check_flat(&[("FT.ALIASDEL a", "-Alias does not exist")]);
    }
}

#[test]
fn a_cursor_read_restarts_the_idle_time_of_a_temporary_index() {
    let (mut fixture, timers) = (Fixture::new(3), &mut IdleTimers::default());
    fixture.run("FT.CREATE i TEMPORARY 10 SCHEMA n NUMERIC");
    fixture.expire_indexes(timers);
    let due_ms = timers.due_ms().unwrap();
    timers.note_use(b"other", due_ms);
    timers.note_use(b"i", due_ms - 1);
    assert_eq!(timers.due_ms(), Some(due_ms + 9999));
}

#[test]
fn short_paths_are_read() {
    prose().check_flat(&[
        ("FT.CREATE j ON JSON SCHEMA $p AS p NUMERIC", "+OK"),
        ("JSON.SET j $ {\"p\":1}", "+OK"),
        ("FT.SEARCH j @p==1 NOCONTENT", ":1 j"),
    ]);
}

#[test]
fn a_key_reaches_the_indexes_of_all_its_prefixes_as_they_come_and_go() {
    let (mut fixture, mut rng) = (Fixture::new(2), crate::rng::Rng::new(1));
    let prefixes = ["a", "ab", "abc", "b", "ba"];
    let mut lagging = Catalog::default();
    for round in 0..2000 {
        let [first, second, key] = [(); 3].map(|()| prefixes[rng.below(5) as usize]);
        fixture.run(&match rng.below(5) {
            0 => format!("FT.CREATE {first}-{second} PREFIX 2 {first} {second} SCHEMA n NUMERIC"),
            1 => format!("FT.DROPINDEX {first}-{second}"),
            2 => format!("FT.ALTER {first}-{second} SCHEMA ADD g{round} TAG"),
            _ => format!("HSET {key} n {round}"),
        });
        // Catalogs and shards also take many changes at once.
        if round >= 400 && round % 20 != 0 {
            continue;
        }
        let records = fixture.shards().get(0).unwrap().system.records();
        lagging = lagging.updated(records).unwrap_or(lagging);
        for key in prefixes.map(str::as_bytes) {
            let covering = lagging.schemas().enumerate().filter(|(_, it)| it.covers(key));
            assert!(covering.map(|it| it.0).eq(lagging.prefixes.covering(key)));
        }
        let keys = fixture.run_flat("KEYS *");
        for name in fixture.run_flat("FT._LIST").split_whitespace() {
            let is_covered = |key: &&str| name.split('-').any(|prefix| key.starts_with(prefix));
            let count = keys.split_whitespace().filter(is_covered).count();
            assert_eq!(
                fixture.run_flat(&format!("FT.SEARCH {name} * LIMIT 0 0")),
                format!(":{count}")
            );
        }
    }
}

/// The records are Redis 7.4's: dictionaries before the keys, indexes, and dictionaries after them.
#[test]
fn dictionaries_are_read_from_the_files_of_redis() {
    use crate::rdb_file::reader::{Record, record};
    let bytes = b"\xf7\x81\xb1\xc7m\xca\x97\xb4\xd0\x01\x02\x01\0\
        \xf7\x81~\xdf\xe2\x9d\xd7\xb1\xd0\x17\x02\x01\x02\0\0\
        \xf7\x81\xb1\xc7m\xca\x97\xb4\xd0\x01\x02\x02\x02\x01\x05\x02d\0\x02\x02\
        \x05\x04Rod\0\x04\0\0\0\0\0\0\xf0?\x05\x04hut\0\x04\0\0\0\0\0\0\xf0?\0";
    let read = record(&mut crate::rdb::input::Input::new(bytes, 1 << 20), 12);
    let words = vec![b"Rod".to_vec(), b"hut".to_vec()];
    assert_eq!(read, Ok(Record::Dictionaries(vec![(b"d".to_vec(), words)])));
}

/// Underscores stand for the blanks within a word.
fn words_of(line: &str) -> OwnedArgs {
    let words = line.split(' ').map(|word| word.replace('_', " ").replace("R RANGE", "R_RANGE"));
    OwnedArgs::from_words(Vec::from_iter(words).iter().map(String::as_bytes))
}

fn tenants() -> Fixture {
    let mut fixture = Fixture::new(3);
    fixture.run(
        "FT.CREATE i SCHEMA v VECTOR FLAT 6 TYPE UINT8 DIM 1 DISTANCE_METRIC L2 state TAG \
         tenant TAG t TEXT",
    );
    fixture.run("HSET mine v A state live tenant a t hello");
    fixture.run("HSET theirs v A state live tenant b t hello");
    fixture
}

#[test]
fn vector_queries_without_dialect_have_at_least_dialect_2() {
    // In dialect 1, the negation covers the tenant too.
    const FILTER: &str = "-@state:{gone}_@tenant:{a}";
    let run = |fixture: &mut Fixture, line: &str| {
        let words = words_of(line);
        let reply = fixture.run_words(&Vec::from_iter(words.as_args().iter_from(0)));
        String::from_utf8(reply).unwrap()
    };
    let (mut fixture, range) = (tenants(), "@v:[VECTOR_RANGE_9_$q]");
    let commands = [
        "FT.SEARCH i ?",
        "FT.AGGREGATE i ? LOAD 1 tenant",
        "FT.PROFILE i SEARCH QUERY ?",
        "FT.PROFILE i AGGREGATE QUERY ? LOAD 1 tenant",
        "FT.EXPLAIN i ?",
        "FT.EXPLAINCLI i ?",
    ];
    let mut cases = vec![
        (format!("FT.HYBRID i SEARCH {FILTER} VSIM @v $q FILTER @tenant:{{a}}"), 2),
        (format!("FT.HYBRID i SEARCH @tenant:{{a}} VSIM @v $q FILTER {FILTER}"), 2),
    ];
    for (query, dialect_min) in [
        (format!("({FILTER})=>[KNN_9_@v_$q]"), 2),
        (format!("{range}_{FILTER}"), 2),
        (format!("({range}|absent)_({FILTER})"), 2),
        (FILTER.into(), 1),
        (format!("{FILTER}_-\"[KNN]\""), 1),
    ] {
        cases.extend(commands.map(|it| (it.replace('?', &query), dialect_min)));
    }
    for (line, dialect_min) in cases {
        let line = line + " PARAMS 2 q A";
        for default in 1..=4 {
            fixture.settings.search.dialect = default;
            let explicit = [1, 2, default.max(dialect_min)]
                .map(|dialect| run(&mut fixture, &format!("{line} DIALECT {dialect}")));
            assert!(explicit[0] != explicit[1] && !explicit[1].contains("theirs"), "{line}");
            assert_eq!(run(&mut fixture, &line), explicit[2], "{line}, default {default}");
        }
    }
    fixture.settings.search.dialect = 1;
    for (filter, expected) in [("@tenant:{a}|absent", "mine"), ("@typo:{a}", "Unknown field")] {
        let line = format!("FT.SEARCH i ({filter})=>[KNN_9_@v_$q] PARAMS 2 q A");
        assert!(run(&mut fixture, &line).contains(expected), "{filter}");
    }
    // Nodes of earlier releases may serve a query only if it means the same to them.
    for (filter, is_shared) in [("@tenant:{a}", true), (FILTER, false)] {
        let [implicit, earlier] = ["", " DIALECT 1"].map(|option| {
            let words = words_of(&format!("_ i ({filter})=>[KNN_9_@v_$q] PARAMS 2 q A{option}"));
            fixture.settings.search_request(Command::Search, 0, words.as_args()).unwrap()
        });
        assert_eq!(implicit.parser_id() == earlier.parser_id(), is_shared, "{filter}");
    }
}

#[test]
fn merge_that_exceeds_its_budget_writes_nothing_and_can_be_repeated() {
    let mut fixture = tenants();
    fixture.run("TS.ADD series 1 1 LABELS l x");
    for (line, has_budget) in [
        ("FT.SEARCH i hello", false),
        ("FT.SEARCH i hello HIGHLIGHT SUMMARIZE", true),
        ("FT.AGGREGATE i * GROUPBY 1 @state REDUCE COUNT 0", true),
        ("FT.AGGREGATE i * LOAD 1 t SORTBY 1 @t WITHCURSOR", true),
        ("FT.HYBRID i SEARCH hello VSIM @v $q PARAMS 2 q A", true),
        ("FT.PROFILE i SEARCH QUERY hello HIGHLIGHT", true),
        ("FT.PROFILE i AGGREGATE QUERY * GROUPBY 1 @state REDUCE COUNT 0", true),
        ("FT.SPELLCHECK i hallo", true),
        ("FT.TAGVALS i tenant", false),
        ("FT.INFO i", false),
        ("TS.MRANGE - + FILTER l=x GROUPBY l REDUCE sum", true),
    ] {
        let (words, settings) = (words_of(line), fixture.settings.clone());
        let command = command_of(find_command(words.as_args()).unwrap()).unwrap();
        let request = settings.search_request(command, 0, words.as_args()).unwrap();
        let mut scan = |statistics: &[f64]| {
            let space = &mut Space::new(fixture.shards_mut(), &settings, 0, 0);
            scan_all(space, &request, statistics, &mut Budget(1 << 40)).unwrap()
        };
        let statistics = if request.needs_statistics() { scan(&[]).counts } else { Vec::new() };
        let partial = scan(&statistics);
        for protocol in [Protocol::Resp2, Protocol::Resp3] {
            let merge = |out: &mut Vec<u8>, ns| {
                let reply = &mut Reply::new(out, protocol);
                write_result(reply, &request, &partial, 0, &mut Budget(ns)).is_ok()
            };
            let [mut expected, mut out] = [0; 2].map(|_| b"+earlier\r\n".to_vec());
            assert!(merge(&mut expected, 1 << 40), "{line}");
            let failures = (0..40).position(|bits| merge(&mut out, 1 << bits)).unwrap();
            assert!(failures > 0 || !has_budget, "{line} never exceeds its budget");
            assert_eq!(String::from_utf8(out), String::from_utf8(expected), "{line}");
        }
    }
}

#[test]
fn dropping_documents_is_bounded_by_each_shard_s_entry_and_not_by_the_arguments() {
    let mut fixture = Fixture::new(3);
    fixture.run("FT.CREATE i PREFIX 1 doc: SCHEMA g TAG");
    (0..300).for_each(|n| drop(fixture.run(&format!("HSET doc:{n:0100} g x"))));
    fixture.run("HSET other g x");
    fixture.settings.entry.words_bytes_max = 1_000;
    fixture.settings.entry.copied_bytes_max = 5_000;
    assert!(fixture.run("FT.DROP i").contains("too much to change at once"));
    fixture.check_flat(&[("DBSIZE", ":301")]);
    fixture.settings.entry.copied_bytes_max = 20_000;
    fixture.check_flat(&[("FT.DROP i", "+OK"), ("KEYS *", "other")]);
}
