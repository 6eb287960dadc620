//! Rules of Redis 8 that no transcript of an earlier version can show.

use super::*;

fn aggregated(shard: &mut Shard, steps: &str) -> (usize, String) {
    let (request, partial) = shard.run(Command::Aggregate, &words(steps), |_| ()).unwrap();
    let (total, records) = Pipeline::run(&request, &partial, &mut Budget(usize::MAX)).unwrap();
    let texts: Vec<_> = records.iter().flat_map(|it| &it.values).filter_map(Value::text).collect();
    (total, texts.join(&b' ').escape_ascii().to_string())
}

#[test]
fn reducers_without_values_give_no_plausible_number() {
    let reducers = "MIN 1 n;MAX 1 n;SUM 1 n;AVG 1 n;QUANTILE 2 n 0.5;STDDEV 1 n";
    let steps = format!("covid GROUPBY 0 REDUCE {}", reducers.replace(';', " REDUCE "));
    assert_eq!(aggregated(&mut sample(), &steps).1, "inf -inf nan nan nan 0");
}

#[test]
fn short_words_find_their_other_forms_and_case_folds_by_character() {
    let mut shard = Shard::new("t TEXT");
    for (key, text) in ["t=flying", "t=fly", "t=ΚΟΣΜΟΣ", "t=κοσμος"].into_iter().enumerate()
    {
        shard.set(key, hash(text));
    }
    for (query, keys) in [("fly", "01"), ("ΚΟΣ*", "23"), ("κοσμος", "23")] {
        let mut found = shard.search(query, "", &[]).unwrap().1;
        found.sort();
        assert_eq!(found.concat(), keys, "{query}");
    }
}

#[test]
fn an_index_filter_rejects_comparisons_with_a_missing_field() {
    for (filter, count) in [("@n!=1", 1), ("@x==@y", 0), ("@n>1||!exists(@n)", 2)] {
        let definition = format!("FILTER {filter} SCHEMA t TEXT");
        let schema = Schema::parse(b"i", &words(&definition)).unwrap();
        let mut shard = Shard { keys: BTreeMap::new(), index: Index::new(Arc::new(schema), 1) };
        for it in ["t=a;n=1", "t=a;n=2", "t=a"] {
            shard.set(it, hash(it));
        }
        assert_eq!(shard.search("*", "", &[]).unwrap().0, count, "{filter}");
    }
}

#[test]
fn a_filter_may_nest_a_thousand_alternatives() {
    let query = "(".repeat(999) + "@g:{red}" + &" | @g:{other})".repeat(999);
    assert_eq!(sample().search(&query, "", &[]).unwrap().0, 2);
}

#[test]
fn shards_send_only_the_rows_of_a_first_limit_or_numeric_sort() {
    let mut shard = Shard::new("n NUMERIC");
    (0..500).for_each(|key| shard.set(key, hash(&format!("n={}", key * 7 % 500))));
    for (steps, values) in
        [("* LOAD 1 n LIMIT 0 1", "0"), ("* SORTBY 2 @n DESC LIMIT 1 2", "498 497")]
    {
        let (_, partial) = shard.run(Command::Aggregate, &words(steps), |_| ()).unwrap();
        assert!(partial.items().count() <= 3, "{steps}");
        assert_eq!(aggregated(&mut shard, steps), (500, values.into()));
    }
}

#[test]
fn chains_of_parentheses_stay_bounded() {
    let chain = |inner: &str| "(".repeat(20) + "x " + inner + &" y | z)".repeat(20);
    let nested = (0..15).fold(String::new(), |inner, _| chain(&inner));
    let with_slop =
        |count| "(".repeat(count) + "(big|cat) run" + &" dogs)=>{$slop:9}".repeat(count);
    for query in [nested, with_slop(99)] {
        assert!(sample().search(&query, "", &[]).unwrap_err().contains("nested"));
    }
    assert!(sample().search(&with_slop(50), "", &[]).is_ok());
}

fn scores(shard: &mut Shard, query: &str) -> Vec<(String, f64)> {
    let (request, partial) = shard.run(Command::Search, &words(query), |_| ()).unwrap();
    let rows = partial.best(&request).1.into_iter();
    rows.map(|it| (it.key.escape_ascii().to_string(), it.score)).collect()
}

#[test]
fn the_typed_form_of_a_word_ranks_first() {
    let mut shard = Shard::new("t TEXT");
    for (key, word) in ["hats", "hat", "city", "cities"].into_iter().enumerate() {
        shard.set(key, hash(&format!("t={word}")));
    }
    for (query, keys) in [("hat", "10"), ("hats", "01"), ("city", "23"), ("cities", "32")] {
        assert_eq!(shard.search(query, "", &[]).unwrap().1.concat(), keys, "{query}");
    }
}

#[test]
fn normalized_scores_follow_from_bm25() {
    let plain = scores(&mut sample(), "big WITHSCORES SORTBY n");
    let best = plain.iter().map(|it| it.1).fold(0.0, f64::max);
    let formulas: [(&str, &dyn Fn(f64) -> f64); 3] = [
        ("NORM", &|score| score / best),
        ("TANH", &|score| (score / 4.0).tanh()),
        ("TANH BM25STD_TANH_FACTOR 9", &|score| (score / 9.0).tanh()),
    ];
    for (scorer, formula) in formulas {
        // The best document is not on the page.
        let query = format!("big WITHSCORES SORTBY n LIMIT 0 2 SCORER BM25STD.{scorer}");
        let wanted = plain[..2].iter().map(|(key, score)| (key.clone(), formula(*score)));
        assert_eq!(scores(&mut sample(), &query), Vec::from_iter(wanted));
    }
    assert!(plain[2].1 == best);
    assert_eq!(aggregated(&mut sample(), "big ADDSCORES SCORER BM25STD.NORM LIMIT 0 1").1, "1");
}

#[test]
fn hamming_scores_count_the_differing_bits_of_payloads() {
    let schema = Schema::parse(b"i", &words("PAYLOAD_FIELD p SCHEMA t TEXT")).unwrap();
    let mut shard = Shard { keys: BTreeMap::new(), index: Index::new(Arc::new(schema), 1) };
    for (key, payload) in ["aaab", "aaaa", "aaa", "aaac"].into_iter().enumerate() {
        shard.set(key, hash(&format!("t=x;p={payload}")));
    }
    let found = scores(&mut shard, "x SCORER HAMMING PAYLOAD aaaa").into_iter();
    let found = found.map(|(key, score)| format!("{key}={score:.2}"));
    assert_eq!(Vec::from_iter(found), ["1=1.00", "3=0.50", "0=0.33", "2=0.00"]);
}

#[test]
fn text_fields_may_follow_a_thousand_others() {
    let others: String = (0..896).map(|n| format!("n{n} NUMERIC ")).collect();
    let texts = |count| (0..count).map(|n| format!("t{n} TEXT ")).collect::<String>();
    let mut shard = Shard::new(&(others.clone() + &texts(128)));
    shard.set(1, hash("t127=x;t0=y;n895=1"));
    shard.set(2, hash("t0=x;n895=1"));
    assert_eq!(shard.search("@t127:x @n895==1", "", &[]).unwrap().1, ["1"]);
    assert_eq!(shard.search("x", "INFIELDS 1 t0", &[]).unwrap().1, ["2"]);
    for (fields, limit) in [(others + &texts(129), "1024 fields"), (texts(129), "128 TEXT fields")]
    {
        let error = Schema::parse(b"i", &words(&format!("SCHEMA {fields}"))).unwrap_err();
        assert!(error.ends_with(limit), "{error}");
    }
}
