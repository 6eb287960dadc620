//! The formulas of the scorers.

use super::segment::Segment;

/// The usual parameters of BM25.
const K1: f32 = 1.2;
const B: f32 = 0.75;

/// The factor for a document that has only other forms of a word, or its synonyms.
pub(crate) const OTHER_FORM_WEIGHT: f32 = 0.5;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Scorer {
    #[default]
    Bm25,
    /// BM25, over the best score of all matches.
    Bm25ByBest,
    Bm25Tanh,
    TfIdf,
    TfIdfByLength,
    Frequency,
    Document,
    /// By the bits in which the payloads of the query and the document differ.
    Hamming,
}

pub(crate) const SCORERS: &[(&str, Scorer)] = &[
    ("BM25STD", Scorer::Bm25),
    ("BM25", Scorer::Bm25),
    ("BM25STD.NORM", Scorer::Bm25ByBest),
    ("BM25STD.TANH", Scorer::Bm25Tanh),
    ("TFIDF", Scorer::TfIdf),
    ("TFIDF.DOCNORM", Scorer::TfIdfByLength),
    ("DISMAX", Scorer::Frequency),
    ("DOCSCORE", Scorer::Document),
    ("HAMMING", Scorer::Hamming),
];

/// A scorer, with the factors that depend on all shards.
#[derive(Clone, Default)]
pub(crate) struct Scoring {
    pub scorer: Scorer,
    /// The inverse document frequency of each term. Empty if terms do not score.
    pub idfs: Vec<f32>,
    mean_length: f32,
}

impl Scorer {
    pub(crate) fn is_bm25(self) -> bool {
        matches!(self, Scorer::Bm25 | Scorer::Bm25ByBest | Scorer::Bm25Tanh)
    }

    pub(crate) fn weighs_terms(self) -> bool {
        !matches!(self, Scorer::Document | Scorer::Hamming)
    }
}

impl Scoring {
    /// `statistics` counts the documents, their total length, and the documents of each term.
    pub(crate) fn new(scorer: Scorer, statistics: &[f64]) -> Scoring {
        let &[documents, length, ref counts @ ..] = statistics else {
            return Scoring { scorer, ..Scoring::default() };
        };
        let idf = |count: &f64| match scorer.is_bm25() {
            true => ((documents + 1.0) / (count + 0.5)).ln().max(0.0) as f32,
            false => (1.0 + (documents + 1.0) / count.max(1.0)).log2().floor() as f32,
        };
        Scoring {
            scorer,
            idfs: counts.iter().map(idf).collect(),
            mean_length: (length / documents).max(1e-9) as f32,
        }
    }

    /// Scores a term by its frequency, its document, and the length from an occurrence or 0.
    #[inline(always)]
    pub(crate) fn weigher<'a>(
        &self,
        term: usize,
        segment: &'a Segment,
    ) -> impl Fn(f32, u16, u16) -> f32 + use<'a> {
        let (scorer, mean_length) = (self.scorer, self.mean_length);
        let idf = self.idfs.get(term).copied();
        move |frequency, doc, length| {
            let Some(idf) = idf else { return 0.0 };
            let (doc, length) = (usize::from(doc), segment.length(doc, length));
            match scorer {
                Scorer::Bm25 | Scorer::Bm25ByBest | Scorer::Bm25Tanh => {
                    idf * frequency * (K1 + 1.0)
                        / (frequency + K1 * (1.0 - B + B * length / mean_length))
                }
                Scorer::TfIdf => idf * frequency / segment.norms[doc].top_frequency.max(1.0),
                Scorer::TfIdfByLength => idf * frequency / length.max(1.0),
                Scorer::Frequency | Scorer::Document | Scorer::Hamming => frequency,
            }
        }
    }

    /// The score of a query without terms, which TFIDF counts as one word.
    #[inline(always)]
    pub(crate) fn without_terms(&self, segment: &Segment, doc: u16) -> f32 {
        let norm = match self.scorer {
            Scorer::TfIdf => segment.norms[usize::from(doc)].top_frequency,
            Scorer::TfIdfByLength => segment.length(doc, 0),
            _ => return 1.0,
        };
        if norm > 0.0 { norm.recip() } else { 0.0 }
    }

    /// The formula of [`Scoring::weigher`] with its values, for EXPLAINSCORE.
    pub(crate) fn formula(
        &self,
        term: usize,
        frequency: f32,
        segment: &Segment,
        doc: u16,
    ) -> String {
        let idf = self.idfs[term];
        let length = segment.length(doc, 0);
        let mean = self.mean_length;
        let by_norm = |norm: f32| format!("TF {frequency} * IDF {idf:.2} / norm {}", norm.max(1.0));
        match self.scorer {
            Scorer::Bm25 | Scorer::Bm25ByBest | Scorer::Bm25Tanh => format!(
                "IDF {idf:.2} * (F {frequency:.2} * (k1 {K1} + 1)) / (F {frequency:.2} + k1 {K1} * \
                 (1 - b {B} + b {B} * Doc Len {length} / Average Doc Len {mean:.2}))"
            ),
            Scorer::TfIdf => by_norm(segment.norms[usize::from(doc)].top_frequency),
            Scorer::TfIdfByLength => by_norm(length),
            Scorer::Frequency | Scorer::Document | Scorer::Hamming => {
                format!("Frequency {frequency}")
            }
        }
    }
}

/// 1 for equal payloads, and 0 for empty ones or those of different lengths.
pub(crate) fn hamming_score(a: &[u8], b: &[u8]) -> f32 {
    let bits: usize = a.iter().zip(b).map(|(a, b)| (a ^ b).count_ones() as usize).sum();
    if a.len() == b.len() && !a.is_empty() { 1.0 / (bits + 1) as f32 } else { 0.0 }
}
