//! FT.SPELLCHECK. Each word of the query becomes a fuzzy term, and shards report the words that it
//! matches. An item has the term's number, a word, its documents, and those in the term's fields.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::Result;
use crate::index::segment::{Occurrence, Segment, Snapshot};
use crate::limits::PATTERN_BYTES_MAX;
use crate::meter::Meter;
use crate::query::{Expansions, Node, Options, Pattern, Query, Term};
use crate::request::Request;
use crate::rows::{Cell, Cells, Partial};
use crate::words::Words;

/// The options of FT.SPELLCHECK.
#[derive(Debug, Default)]
pub struct Spelling {
    pub dictionaries: Vec<Dictionary>,
}

#[derive(Debug)]
pub struct Dictionary {
    pub name: Vec<u8>,
    /// The caller fills these in. Each has text cells: words in lower case, each followed by its
    /// spelling.
    pub parts: Vec<Arc<[u8]>>,
    /// Its words are suggested. Otherwise they count as correct.
    is_included: bool,
}

/// A word that the index lacks.
pub struct Correction<'a> {
    pub word: &'a [u8],
    /// Each with the share of the documents that have it, best first.
    pub suggestions: Vec<(&'a [u8], f64)>,
}

/// The first spelling of each word in lower case.
type Spellings<'a> = BTreeMap<&'a [u8], &'a [u8]>;

impl Spelling {
    pub(crate) fn parse(request: &mut Request, mut words: Words<'_>) -> Result<()> {
        let text = words.value("the query")?;
        let mut distance = 1;
        let mut others = Vec::new();
        while !words.0.is_empty() {
            if words.accept("DISTANCE") {
                let error = "bad distance given, distance must be a natural number between 1 to 4";
                distance = words.number_in("", 1, 4).map_err(|_| error)?;
            } else if words.accept("TERMS") {
                let choices = [("INCLUDE", true), ("EXCLUDE", false)];
                let is_included = words.choice("", &choices);
                let is_included = is_included
                    .map_err(|_| "bad format, exclude/include operation was not given")?;
                let (name, parts) = (words.value("TERMS")?.into(), Vec::new());
                request.spelling.dictionaries.push(Dictionary { name, parts, is_included });
            } else {
                others.extend(words.next());
            }
        }
        let (options, _) = request.parse_options(Words(&others))?;
        let options = Options { expansions: Expansions::NONE, keeps_stopwords: true, ..options };
        let terms = Query::parse(&request.schema, text, &options)?.terms.into_iter();
        let to_fuzzy = |term: Term| match term.pattern {
            Pattern::Exact(word) if (1..=PATTERN_BYTES_MAX).contains(&word.len()) => {
                Some(Term { pattern: Pattern::Fuzzy(word, distance), ..term })
            }
            _ => None,
        };
        let terms = terms.filter_map(to_fuzzy).collect();
        request.query = Query { root: Node::NOTHING, terms, ..Query::default() };
        Ok(())
    }

    /// The item for a word of a segment. `None` if no visible document has the word.
    pub(crate) fn item(
        (number, term): (usize, &Term),
        (word, occurrences): (&[u8], &[Occurrence]),
        (segment, at): (&Segment, Snapshot),
    ) -> Option<Vec<u8>> {
        let mut count = 0.0;
        let mut count_in_fields = 0.0;
        let mut item = Vec::new();
        for found in occurrences.chunk_by(|a, b| a.doc == b.doc) {
            let mut typed = found.iter().filter(|it| !it.is_derived()).peekable();
            if typed.peek().is_some() && segment.is_visible(found[0].doc.into(), at) {
                count += 1.0;
                count_in_fields += f64::from(typed.any(|it| term.fields >> it.field() & 1 == 1));
            }
        }
        Cell::Number(number as f64).put(&mut item);
        Cell::Text(word).put(&mut item);
        for it in [count, count_in_fields] {
            Cell::Number(it).put(&mut item);
        }
        (count > 0.0 && !word.is_empty()).then_some(item)
    }

    /// Merges the shards' items with the dictionaries.
    pub fn corrections<'a>(
        request: &'a Request,
        partial: &'a Partial,
        meter: &mut Meter<'_>,
    ) -> Result<Vec<Correction<'a>>> {
        meter.charge(0, 4 * partial.bytes())?;
        let mut found = vec![BTreeMap::<&[u8], [f64; 2]>::new(); request.query.terms.len()];
        for mut cells in partial.items().map(Cells) {
            let [term, word, all, in_fields] = [(); 4].map(|()| cells.next().unwrap_or(Cell::Null));
            let Some(words) = term.number().and_then(|it| found.get_mut(it as usize)) else {
                continue;
            };
            let sums = words.entry(word.text()).or_default();
            *sums =
                [(sums[0], all), (sums[1], in_fields)].map(|(a, b)| a + b.number().unwrap_or(0.0));
        }
        let mut corrections = Vec::new();
        for (Term { pattern, .. }, found) in request.query.terms.iter().zip(found) {
            let word = pattern.split().1;
            if found.contains_key(word) {
                continue;
            }
            let Some(mut listed) = request.spelling.listed_words(pattern, meter)? else { continue };
            listed.retain(|folded, _| !found.contains_key(folded));
            let in_fields = found.into_iter().filter(|(_, [_, in_fields])| *in_fields > 0.0);
            let shares =
                in_fields.map(|(word, [count, _])| (word, count / partial.count(0).max(1.0)));
            let mut suggestions =
                Vec::from_iter(shares.chain(listed.into_values().map(|it| (it, 0.0))));
            suggestions.sort_by(|a, b| b.1.total_cmp(&a.1));
            corrections.push(Correction { word, suggestions });
        }
        Ok(corrections)
    }

    /// The similar words of the included dictionaries. `None` if another one excludes the word.
    fn listed_words(
        &self,
        pattern: &Pattern,
        meter: &mut Meter<'_>,
    ) -> Result<Option<Spellings<'_>>> {
        let (word, mut similar) = (pattern.split().1, Spellings::new());
        for Dictionary { parts, is_included, .. } in &self.dictionaries {
            let mut cells = parts.iter().flat_map(|part| Cells(part)).map(Cell::text);
            while let Some((folded, spelling)) = cells.next().zip(cells.next()) {
                meter.charge(20 + usize::from(*is_included) * word.len() * folded.len(), 0)?;
                if !is_included && folded == word {
                    return Ok(None);
                }
                if *is_included && pattern.matches(folded) {
                    similar.entry(folded).or_insert(spelling);
                    meter.charge(0, 64 + spelling.len())?;
                }
            }
        }
        Ok(Some(similar))
    }
}
