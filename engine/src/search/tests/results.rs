//! Results that follow from arithmetic, or from the sources and tests of Redis 8's query engine.

use super::*;

fn with(lines: &str) -> Fixture {
    let mut fixture = Fixture::new(3);
    for line in lines.split(';') {
        let reply = fixture.run(line);
        assert!(!reply.starts_with('-'), "{line}: {reply}");
    }
    fixture
}

/// Runs the line of [`words_of`] with more arguments. The reply has no lengths.
fn ask(fixture: &mut Fixture, line: &str, more: &[&[u8]]) -> String {
    let words = words_of(line);
    let words = Vec::from_iter(words.as_args().iter_from(0).chain(more.iter().copied()));
    let reply = String::from_utf8(fixture.run_words(&words)).unwrap();
    Vec::from_iter(reply.lines().filter(|it| !it.starts_with(['*', '$']))).join(" ")
}

#[test]
fn a_tag_scores_as_a_term_that_occurs_once() {
    let fixture = &mut with(
        "FT.CREATE i SCHEMA t TEXT k TAG v VECTOR FLAT 6 TYPE UINT8 DIM 1 DISTANCE_METRIC L2;\
         HSET a t lamp k plain;HSET b t lamp k sale;HSET c t lamp k sale,salt;HSET d t desk k new",
    );
    // All lengths are equal, so BM25 is the IDF of a term in so many of four documents.
    let idf = |count: f64| (1.0 + (4.0 - count + 0.5) / (count + 0.5)).ln();
    for (query, key, score) in [
        ("lamp_@k:{sale}", "b", idf(3.0) + idf(2.0)),
        ("lamp_~(@k:{sale}=>{$weight:10})", "b", idf(3.0) + 10.0 * idf(2.0)),
        ("(@k:{new}=>{$weight:10})=>{$weight:3}", "d", 3.0 * idf(1.0)),
        ("@k:{sale|salt}", "c", idf(2.0) + idf(1.0)),
        ("@k:{ne*}", "d", idf(1.0)),
        ("lamp_-@k:{plain}", "b", idf(3.0)),
    ] {
        let line = format!("FT.SEARCH i {query} NOCONTENT LIMIT 0 1 DIALECT 2");
        assert!(ask(fixture, &line, &[]).ends_with(key), "{query}");
        let reply = ask(fixture, &line, &[b"WITHSCORES", b"EXPLAINSCORE"]);
        let found: f64 = reply.split(' ').nth(2).unwrap().parse().unwrap();
        assert!((found - score).abs() < 1e-5 && reply.contains("IDF"), "{query}: {reply}");
    }
    let [plain, tagged] = ["lamp", "lamp_~@k:{sale}"].map(|text| {
        ask(fixture, &format!("FT.HYBRID i SEARCH {text} VSIM @v $q PARAMS 2 q 0"), &[])
    });
    assert_eq!(plain, tagged);
    fixture.run("HSET b t long,lamp");
    fixture.check_flat(&[("FT.SEARCH i @k:{sale} NOCONTENT", ":2 c b")]);
}

#[test]
fn dismax_scores_the_best_alternative_and_adds_up_other_clauses() {
    let fixture = &mut with("FT.CREATE i SCHEMA t TEXT k TAG;HSET d t x,x,y,z k p,q");
    for (query, score) in [("x|y", 2), ("x_y", 3), ("z_(y|x)", 3), ("@k:{p|q}", 1), ("@k:{p}|x", 2)]
    {
        let line = format!("FT.SEARCH i {query} SCORER DISMAX WITHSCORES NOCONTENT DIALECT 2");
        assert_eq!(ask(fixture, &line, &[]), format!(":1 d {score}"), "{query}");
    }
}

#[test]
fn an_unknown_name_becomes_neither_a_code_nor_a_control() {
    let names = [("MOVED 1 x", "ERR MOVED 1 x"), ("ASK\n1", "ERR ASK 1"), ("a\x1bb", "a b")];
    for (name, start) in names.into_iter().chain([("USERS", "USERS")]) {
        let reply = Fixture::new(1).run_words(&[b"FT.SEARCH", name.as_bytes(), b"*"]);
        assert_eq!(reply, format!("-{start}: no such index\r\n").as_bytes());
    }
}

#[test]
fn float64_vectors_keep_their_precision_and_range() {
    let blob = |x: f64| [x, 0.0].map(f64::to_le_bytes).concat();
    for (index, algorithm) in [("SCHEMA v", "FLAT"), ("ON JSON SCHEMA $ AS v", "HNSW")] {
        let fixture = &mut with(&format!(
            "FT.CREATE i {index} VECTOR {algorithm} 6 TYPE FLOAT64 DIM 2 DISTANCE_METRIC L2"
        ));
        for (key, x) in [("a", 100_000_001.0), ("b", 100_000_003.0), ("c", 1e60)] {
            match index.contains("JSON") {
                true => fixture.run(&format!("JSON.SET {key} $ [{x:e},0]")),
                false => ask(fixture, &format!("HSET {key} v"), &[&blob(x)]),
            };
        }
        for (query, x, wanted) in [
            ("*=>[KNN_3_@v_$q_AS_d] RETURN 1 d", 100_000_003.0, ":3 b d 0 a d 4 c d 1e+120"),
            ("*=>[KNN_1_@v_$q_AS_d] RETURN 1 d", 1e60, ":1 c d 0"),
            ("@v:[VECTOR_RANGE_3.999999999_$q] NOCONTENT", 100_000_003.0, ":1 b"),
            ("-@v:[VECTOR_RANGE_4_$q] NOCONTENT", 100_000_003.0, ":1 c"),
        ] {
            let line = format!("FT.SEARCH i {query} PARAMS 2 q");
            assert_eq!(ask(fixture, &line, &[&blob(x)]), wanted, "{index} {query}");
        }
    }
}

#[test]
fn expired_hash_fields_match_as_deleted_ones_do() {
    let setup = "FT.CREATE i SCHEMA k TAG INDEXMISSING t TEXT n NUMERIC p GEO;\
                 HSET a k x t word n 1 p 1,1 other 1;HSET b k x t word n 2 p 1,1;FT.INFO i";
    let (expiring, deleting) = (&mut with(setup), &mut with(setup));
    let fields = ["k", "t", "n", "p", "other"];
    for (at, field) in fields.iter().enumerate() {
        expiring.run(&format!("HPEXPIRE a {} FIELDS 1 {field}", 10 * at + 5));
    }
    for line in ["HPEXPIRE b 5 FIELDS 1 k", "FT.INFO i", "HPERSIST b FIELDS 1 k"] {
        expiring.run(line);
    }
    for field in fields {
        expiring.advance_ms(10);
        deleting.run(&format!("HDEL a {field}"));
        for query in
            ["@k:{x}", "-@k:{x}", "ismissing(@k)", "word", "@n<9", "@p:[1_1_9_m]", "* SORTBY n"]
        {
            let line = format!("FT.SEARCH i {query} NOCONTENT WITHSCORES DIALECT 2");
            assert_eq!(ask(expiring, &line, &[]), ask(deleting, &line, &[]), "{field} {query}");
        }
    }
    expiring.check_flat(&[("FT.SEARCH i * NOCONTENT", ":1 b"), ("DBSIZE", ":2")]);
}

#[test]
fn the_first_word_after_schema_add_is_a_name() {
    let fixture = &mut with("FT.CREATE i SCHEMA k TAG;HSET a sortable x separator y noindex z");
    for (name, value) in [("sortable", "x"), ("separator", "y"), ("noindex", "z")] {
        let alter = format!("FT.ALTER i SCHEMA ADD {name} TAG");
        fixture.check_flat(&[(&alter, "+OK"), (&format!("FT.TAGVALS i {name}"), value)]);
    }
    assert!(!fixture.run("FT.INFO i").contains("SORTABLE"));
}

#[test]
fn the_last_indexing_error_is_the_latest_of_all_shards() {
    let fixture = &mut with("FT.CREATE i SCHEMA n NUMERIC");
    for key in [5, 1, 9, 3, 7, 2] {
        fixture.advance_ms(1);
        fixture.run(&format!("HSET e{key} n x{key}"));
        assert!(fixture.run_flat("FT.INFO i").contains(&format!("error key e{key}")), "{key}");
    }
}

#[test]
fn suggestions_and_sort_keys_are_case_folded() {
    with(
        "FT.SUGADD s İzmir 1;FT.SUGADD s Straße 1;FT.SUGADD s ırmak 1;\
         FT.CREATE i SCHEMA t TEXT SORTABLE;HSET a t Straße;HSET b t STRASSE;HSET c t Strato",
    )
    .check_flat(&[
        ("FT.SUGGET s izm", "İzmir"),
        ("FT.SUGGET s stras", "Straße"),
        ("FT.SUGGET s STRAẞE", "Straße"),
        ("FT.SUGGET s irm", ""),
        ("FT.AGGREGATE i * GROUPBY 1 @t", ":2 t strasse t strato"),
        ("FT.SEARCH i * SORTBY t NOCONTENT", ":3 a b c"),
        ("FT.SEARCH i straße NOCONTENT", ":1 a"),
    ]);
}

#[test]
fn sorting_leaves_no_value_out_of_a_reply() {
    with(
        r#"FT.CREATE j ON JSON SCHEMA $.c[*] AS c TAG SORTABLE;JSON.SET j $ {"c":["red","blue"]};
           FT.CREATE h SCHEMA p AS price NUMERIC;HSET a price ask;HSET b p 1"#,
    )
    .check_flat(&[
        ("FT.AGGREGATE j * GROUPBY 1 @c DIALECT 3", r#":1 c ["red","blue"]"#),
        ("FT.SEARCH h * SORTBY price", ":2 b price 1 p 1 a price ask"),
    ]);
}

#[test]
fn empty_and_signed_parameters_are_valid() {
    let fixture = &mut with("FT.CREATE i SCHEMA k TAG n NUMERIC;HSET a k x n -3;HSET b k , n -4");
    for (query, value, wanted) in
        [("@k:{x|$p}", "", ":1 a"), ("@k:{$p}", "", ":0"), ("@n:[-$p_9]", "+3", ":1 a")]
    {
        let line = format!("FT.SEARCH i {query} NOCONTENT DIALECT 2 PARAMS 2 p");
        assert_eq!(ask(fixture, &line, &[value.as_bytes()]), wanted, "{query}");
    }
}

#[test]
fn elements_of_an_array_are_99_words_apart() {
    with(r#"FT.CREATE i ON JSON SCHEMA $ AS t TEXT;JSON.SET j $ ["red","hat"]"#).check_flat(&[
        ("FT.SEARCH i red,hat SLOP 98", ":0"),
        ("FT.SEARCH i red,hat SLOP 99 NOCONTENT", ":1 j"),
    ]);
}

#[test]
fn a_dictionary_equals_a_set_through_random_edits() {
    let (mut fixture, mut rng) = (Fixture::new(1), crate::rng::Rng::new(1));
    let mut model = std::collections::BTreeSet::new();
    for command in ["ADD", "ADD", "DEL"].repeat(5) {
        let words = Vec::from_iter((0..200).map(|_| rng.below(500).to_string()));
        let changed = words.iter().filter(|word| match command {
            "ADD" => model.insert(word.to_string()),
            _ => model.remove(*word),
        });
        let count = format!(":{}", changed.count());
        fixture.check_flat(&[
            (&format!("FT.DICT{command} d {}", words.join(" ")), &count),
            ("FT.DICTDUMP d", &Vec::from_iter(model.iter().cloned()).join(" ")),
        ]);
    }
}
