//! Queries whose words differ in frequency, so that the rare ones narrow the work of the others.

use super::*;

/// Each word is a third as frequent as the one before, and each has two forms.
const WORDS: [&str; 5] = ["walk", "jump", "climb", "crawl", "float"];

/// Also returns the words of each document.
fn skewed() -> (Shard, Vec<Vec<String>>) {
    let (mut shard, mut rng) = (Shard::new("t TEXT g TAG"), Rng(5));
    let word = |rng: &mut Rng| {
        let rarity = (1..WORDS.len()).take_while(|_| rng.below(3) == 0).count();
        format!("{}{}", WORDS[rarity], ["", "ing"][rng.below(2)])
    };
    let documents = Vec::from_iter((0..3000).map(|key| {
        let text = Vec::from_iter((0..1 + rng.below(6)).map(|_| word(&mut rng)));
        shard.set(key, hash(&format!("t={};g={}", text.join(" "), word(&mut rng))));
        text
    }));
    (shard, documents)
}

/// The keys and scores of the best matches.
fn ranking(shard: &mut Shard, query: &str, count: usize) -> Vec<(usize, f32)> {
    let options = format!("DIALECT 2 WITHSCORES LIMIT 0 {count}");
    let arguments = [vec![query.as_bytes()], words(&options)].concat();
    let (request, partial) = shard.run(Command::Search, &arguments, |_| ()).unwrap();
    let rows = partial.best(&request).1.into_iter();
    rows.map(|it| (str::from_utf8(it.key).unwrap().parse().unwrap(), it.score as f32)).collect()
}

#[test]
fn intersection_in_any_order_adds_up_the_scores_of_its_clauses() {
    let (mut shard, mut rng) = (skewed().0, Rng(6));
    for _ in 0..60 {
        let [a, b, c] = [(); 3].map(|()| WORDS[rng.below(WORDS.len())]);
        let clauses = [a.into(), format!("{b}ing"), format!("@g:{{{c}}}")];
        let clauses = &clauses[rng.below(2)..2 + rng.below(2)];
        let mut wanted = BTreeMap::from_iter(ranking(&mut shard, &clauses[0], 3000));
        for clause in &clauses[1..] {
            let scores = BTreeMap::from_iter(ranking(&mut shard, clause, 3000));
            wanted.retain(|key, sum| scores.get(key).map(|score| *sum += score).is_some());
        }
        let query = clauses.join(" ");
        let all = ranking(&mut shard, &query, 3000);
        assert_eq!(BTreeMap::from_iter(all.iter().copied()), wanted, "{query}");
        assert_eq!(ranking(&mut shard, &query, 5), all[..all.len().min(5)], "{query}");
    }
}

#[test]
fn phrase_of_frequent_or_rare_words_finds_each_document_once() {
    let (mut shard, documents) = skewed();
    for (first, second) in WORDS.iter().flat_map(|first| WORDS.map(|second| (first, second))) {
        let phrase = [first.to_string(), format!("{second}ing")];
        let has_phrase = |key: &usize| documents[*key].windows(2).any(|it| it == phrase);
        let found = ranking(&mut shard, &format!("\"{}\"", phrase.join(" ")), 3000);
        let mut found = Vec::from_iter(found.iter().map(|it| it.0));
        found.sort_unstable();
        assert_eq!(found, Vec::from_iter((0..documents.len()).filter(has_phrase)), "{phrase:?}");
    }
}
