//! Long documents and heavy queries take many slices, with the results of a single one.

use super::*;

#[test]
fn a_long_document_is_indexed_in_pieces_that_split_no_word_or_tag() {
    let mut shard = Shard::new("t TEXT g TAG INDEXEMPTY u TEXT INDEXMISSING n NUMERIC");
    let text: String = (0..500).map(|n| format!("word\\-{n} long\\\\ ")).collect();
    let tags: Vec<_> = (0..500).map(|n| format!("some tag{n}")).collect();
    shard.keys.insert("1".into(), hash(&format!("t={text};g={};n=7", tags.join(","))));
    shard.index.update(&shard.keys, b"1", Cause::Write, &mut Budget(1));
    let mut slices = 0;
    while !shard.index.is_finished() {
        shard.index.finish(&shard.keys, &mut Budget(1));
        slices += 1;
    }
    assert!(slices >= 1500 && shard.index.total_length == 1000.0, "{slices}");
    for n in 0..499 {
        let phrase = format!("\"word\\-{n} long\\\\ word\\-{}\"", n + 1);
        let query = format!("{phrase} @g:{{some\\ tag{n}}} -@g:{{\"\"}} ismissing(@u) @n==7");
        assert_eq!(shard.search(&query, "", &[]).unwrap().0, 1, "{query}");
    }
}

#[test]
fn heavy_queries_pause_within_a_segment_while_it_grows() {
    let all = Vec::from_iter((0..100).map(|n| format!("aa{n}"))).join("|");
    for (query, wanted) in [
        (all.clone(), 100),
        (format!("@g:{{{all}}}"), 100),
        ("aa1*".into(), 11),
        ("*a7".into(), 1),
        ("-(bb1*|@g:{*9})".into(), 80),
        ("%ccx55%".into(), 1),
        ("(aa2*)(cc*) SLOP 1 INORDER".into(), 11),
        ("(aa2*)(cc*) SLOP 0".into(), 0),
    ] {
        let (mut shard, mut pauses) = (Shard::new("t TEXT g TAG"), 0);
        let document = |n| hash(&format!("t=aa{n} bb{n} cc{n};g=aa{n}"));
        (0..100).for_each(|n| shard.set(n, document(n)));
        let grow = |shard: &mut Shard| {
            shard.set(100 + pauses, document(100 + pauses));
            pauses += 1;
        };
        let query = format!("{query} LIMIT 0 0 DIALECT 2");
        let (_, partial) = shard.run(Command::Search, &words(&query), grow).unwrap();
        assert_eq!((partial.count(0) as usize, pauses >= 9), (wanted, true), "{query}");
    }
}

#[test]
fn rewrites_of_a_large_document_among_small_ones_are_compacted() {
    let sizes = [0, 59].map(|first_rewrite| {
        let mut shard = Shard::new("t TEXT");
        for round in 0..60 {
            let large = (0..300).map(|n| format!("w{round}x{n} ")).collect();
            let small = (0..10).map(|n| (format!("{round}:{n}"), String::from("small")));
            for (key, text) in small.chain((round >= first_rewrite).then(|| ("0".into(), large))) {
                shard.keys.insert(key.clone(), hash(&format!("t={text}")));
                let budget = &mut Budget(usize::MAX);
                shard.index.update(&shard.keys, key.as_bytes(), Cause::Write, budget);
            }
        }
        shard.index.memory_bytes()
    });
    assert!(sizes[0] < 2 * sizes[1], "{sizes:?}");
}

#[test]
fn the_recheck_of_a_changed_document_pauses_and_ends_while_it_keeps_changing() {
    let query = Vec::from_iter((0..50).map(|n| format!("w{n}"))).join("|") + " DIALECT 2";
    let pauses_with = |last_change: usize, word: &str| {
        let (mut shard, mut pauses) = (Shard::new("t TEXT n NUMERIC"), 0);
        shard.set(1, hash("t=w7"));
        let change = |shard: &mut Shard| {
            pauses += 1;
            if pauses <= last_change {
                shard.set(1, hash(&format!("t={word};n={pauses}")));
            }
        };
        let query = format!("{query} SCORER DOCSCORE");
        let (_, partial) = shard.run(Command::Search, &words(&query), change).unwrap();
        (partial.items().count(), pauses / 50)
    };
    assert_eq!(pauses_with(0, ""), (1, 1));
    assert_eq!([pauses_with(1, "w8"), pauses_with(1, "other")], [(1, 2), (0, 2)]);
    assert_eq!(pauses_with(usize::MAX, "w8"), (1, 1));
}
