//! Finds the posting lists of a query's term, and the occurrences in them that count.

use std::borrow::Cow;

use smallvec::SmallVec;

use super::dictionary::Dictionary;
use super::matching::Matcher;
use super::occurrences::by_document;
use super::segment::{Occurrence, Postings, Segment};
use crate::query::{Node, Pattern, Query, Term};
use crate::schema::Flag;
use crate::tokens::is_phonetic_code;

/// The lists of more words could displace each other from the cache.
const PREFETCHED_WORDS_MAX: usize = 8;

/// How a posting list matches a term.
#[derive(Clone, Copy, PartialEq)]
enum Relation {
    Word,
    Stem,
    /// Only as a sound, or as a stem that a pattern matches.
    Derived,
}

type Lists<'a> = SmallVec<(&'a Postings, Relation), 4>;

/// Prefetches the posting lists of a query's first words and tags. Each segment has its own
/// dictionaries, and one lookup after another would wait for four cache misses in each.
pub(crate) fn prefetch_postings<'a>(
    query: &'a Query,
    segments: impl Iterator<Item = &'a Segment> + Clone,
) {
    let words = query.terms.iter().flat_map(|term| {
        let stem = term.stem.as_ref();
        stem.into_iter().chain(term.pattern.word().filter(|word| Some(*word) != stem))
    });
    let dictionaries = segments.clone().map(|it| &it.terms);
    Dictionary::prefetch(dictionaries, words.take(PREFETCHED_WORDS_MAX), |it| &it.occurrences);
    for (field, pattern) in query.tags.iter().take(PREFETCHED_WORDS_MAX) {
        let dictionaries = segments.clone().map(|it| &it.columns[*field].tags);
        Dictionary::prefetch(dictionaries, pattern.word().into_iter(), |docs| docs);
    }
}

impl<'a> Matcher<'a> {
    /// The length of the posting lists of a clause, if it is one word or one tag.
    pub(super) fn posting_count(&mut self, node: &Node) -> Option<usize> {
        let query = &self.view.request.query;
        match node {
            Node::Term(term) if self.is_word(*term) => {
                let lists = self.posting_lists(&query.terms[*term], 0);
                Some(lists.iter().map(|it| it.0.occurrences.len()).sum())
            }
            Node::Tags(tags) if tags.len() == 1 => {
                let (field, pattern) = &query.tags[tags.start];
                Some(
                    self.segment.columns[*field].tags.get(pattern.word()?).map_or(0, |it| it.len()),
                )
            }
            _ => None,
        }
    }

    /// The occurrences of a term in its fields. Also the number of their documents, if that is
    /// known without counting. For a pattern, they are those of one page, and not sorted.
    ///
    /// As in Redis, a phrase needs each word in its fields, but takes the positions from all.
    pub(super) fn occurrences(
        &mut self,
        term: usize,
        page: usize,
        is_for_phrase: bool,
    ) -> (Cow<'a, [Occurrence]>, Option<u16>) {
        let (is_word, request) = (self.is_word(term), self.view.request);
        let (term, schema) = (&request.query.terms[term], &request.schema);
        let lists = self.posting_lists(term, page);
        let count: usize = lists.iter().map(|it| it.0.occurrences.len()).sum();
        self.allowance.spend(100 * term.synonyms.len());
        self.allowance.spend(300 + count * if lists.len() > 1 { 20 } else { 2 });
        match lists[..] {
            _ if self.allowance.is_spent() => return Default::default(),
            [(list, relation)]
                if term.fields == u128::MAX
                    && (term.is_stem_enough || relation == Relation::Word && !list.has_derived) =>
            {
                return (list.occurrences[..].into(), Some(list.documents));
            }
            _ => {}
        }
        let mut all = Vec::with_capacity(count);
        for (list, relation) in &lists {
            let counts = |it: &&Occurrence| match relation {
                Relation::Word => !it.is_derived(),
                // Without a field name, the stem is also sought as a word in all fields.
                Relation::Stem => {
                    term.fields == u128::MAX || !schema.text_field(it.field()).has(Flag::NoStem)
                }
                Relation::Derived => it.is_derived(),
            };
            let is_in_fields = |it: &&Occurrence| term.fields >> it.field() & 1 == 1;
            if is_for_phrase && term.fields != u128::MAX {
                let documents = by_document(&list.occurrences).map(|it| it.iter().filter(counts));
                all.extend(documents.filter(|it| it.clone().any(|it| is_in_fields(&it))).flatten());
            } else {
                all.extend(list.occurrences.iter().filter(is_in_fields).filter(counts));
            }
        }
        if is_word && lists.len() > 1 {
            all.sort_by_key(|it: &Occurrence| (it.doc, it.position()));
            all.dedup_by_key(|it| (it.doc, it.position()));
        }
        (all.into(), None)
    }

    fn posting_lists(&mut self, term: &Term, page: usize) -> Lists<'a> {
        let terms = &self.segment.terms;
        let pattern = &term.pattern;
        let mut lists = Lists::new();
        for (word, relation) in [(&term.stem, Relation::Stem), (&term.sound, Relation::Derived)] {
            lists.extend(word.as_ref().and_then(|it| terms.get(it)).map(|list| (list, relation)));
        }
        let synonyms = term.synonyms.iter().filter_map(|word| terms.get(word));
        lists.extend(synonyms.map(|list| (list, Relation::Word)));
        if term.is_stem_enough {
            return lists;
        }
        // Redis keeps a stem among the words, after a `+`. Its suffix trie has only words.
        let matches_stems = match pattern {
            Pattern::Exact(_) => false,
            Pattern::Fuzzy(..) => true,
            Pattern::Glob(_) => {
                pattern.split().0.is_empty()
                    && self.view.request.schema.mask(|it| it.has(Flag::SuffixTrie)) == 0
            }
        };
        let mut marked = Vec::from_iter(matches_stems.then_some(b'+'));
        terms.visit_candidates(pattern, page, &mut self.allowance, |word, list| {
            let before = lists.len();
            lists.extend(pattern.matches(word).then_some((list, Relation::Word)));
            if matches_stems && list.has_derived && !is_phonetic_code(word) {
                marked.splice(1.., word.iter().copied());
                lists.extend(pattern.matches(&marked).then_some((list, Relation::Derived)));
            }
            lists.len() > before
        });
        lists
    }
}
