//! EXPLAINSCORE: matches each clause against one document again, and describes its score.

use super::View;
use super::ranking::Hit;
use crate::index::matching::{Matcher, Progress};
use crate::index::scoring::{Scorer, Scoring};
use crate::query::Node;
use crate::rows::Cell;
use crate::{Budget, Result};

/// A line, and the lines that explain its operands.
struct Line(String, Vec<Line>);

struct Explainer<'a> {
    view: View<'a>,
    scoring: &'a Scoring,
    hit: &'a Hit,
    /// Shared by all clauses, so that one limit bounds their time.
    allowance: Budget,
}

/// The time for one row. It is one step.
const ROW_NS_MAX: usize = crate::limits::SEGMENT_NS_MAX;

/// The cells of [`crate::request::Origin::Explanation`].
pub(super) fn explain(
    view: View<'_>,
    scoring: &Scoring,
    hit: &Hit,
    budget: &mut Budget,
) -> Result<Vec<u8>> {
    let mut explainer = Explainer { view, scoring, hit, allowance: Budget(ROW_NS_MAX) };
    let (line, mut cells) = (explainer.total()?, Vec::new());
    budget.spend(ROW_NS_MAX - explainer.allowance.0);
    line.put(&mut cells);
    Ok(cells)
}

impl Explainer<'_> {
    fn total(&mut self) -> Result<Line> {
        let View { request, index, .. } = self.view;
        let id = self.hit.id;
        let score = self.hit.score();
        let own_score = index.segments[id.slot()].norms[id.local()].score;
        let clause = match self.scoring.scorer {
            Scorer::Hamming => {
                return Ok(Line(
                    format!("Result is 1 / (differing bits + 1) = {score:.2}"),
                    vec![],
                ));
            }
            _ if self.scoring.idfs.is_empty() => None,
            _ => self.clause(&request.query.root)?,
        };
        let Some((words, line)) = clause else {
            return Ok(Line(format!("Document's score is {score:.2}"), vec![]));
        };
        let name = self.name();
        let text =
            format!("Final {name} : words {name} {words:.2} * document score {own_score:.2}");
        let normalization = match self.scoring.scorer {
            Scorer::Bm25Tanh => {
                format!("tanh(stretch factor 1/{} * Final BM25 {score:.2})", request.tanh_factor)
            }
            Scorer::Bm25ByBest => format!("Final BM25 {score:.2} / the best score"),
            _ => return Ok(Line(text, vec![line])),
        };
        Ok(Line(format!("Final Normalized BM25 : {normalization}"), vec![Line(text, vec![line])]))
    }

    /// The score of a clause, and its line. `None` if it does not match.
    fn clause(&mut self, node: &Node) -> Result<Option<(f32, Line)>> {
        let (node, scoring) = (node.uncounted(), self.scoring);
        let Some(score) = self.score(scoring, node)? else { return Ok(None) };
        let (weight, lines) = match node {
            Node::Term(term) => return Ok(Some((score, self.term(*term, Some(score))?))),
            Node::Phrase { slots, .. } => {
                (1.0, slots.iter().map(|slot| self.term(slot[0], None)).collect::<Result<_>>()?)
            }
            Node::Tags(tags) if self.view.request.query.has_scored_tags => {
                if tags.len() == 1 {
                    return Ok(Some((score, self.tag(tags.start, score))));
                }
                let each = tags.clone().map(|at| self.clause(&Node::Tags(at..at + 1)));
                (
                    1.0,
                    each.filter_map(Result::transpose)
                        .map(|it| Ok(it?.1))
                        .collect::<Result<_>>()?,
                )
            }
            Node::Not(_) => (1.0, Vec::new()),
            _ => {
                let children = node.children().iter().map(|it| self.clause(it));
                let lines = children.filter_map(Result::transpose).map(|it| Ok(it?.1));
                let weight = if let Node::Weight(weight, _) = node { *weight } else { 1.0 };
                (weight, lines.collect::<Result<Vec<_>>>()?)
            }
        };
        let (name, sum) = (self.name(), if weight > 0.0 { score / weight } else { 0.0 });
        let text = match lines.is_empty() {
            true => "Irrelevant token -> score is 0".into(),
            false => format!("(Weight {weight:.2} * children {name} {sum:.2})"),
        };
        Ok(Some((score, Line(text, lines))))
    }

    /// `score` is given unless the term is part of a phrase, where it has the full weight.
    fn term(&mut self, term: usize, score: Option<f32>) -> Result<Line> {
        let mut counting = self.scoring.clone();
        counting.scorer = Scorer::Frequency;
        let frequency = self.score(&counting, &Node::Term(term))?.unwrap_or(0.0);
        let (segment, doc) = (&self.view.index.segments[self.hit.id.slot()], self.doc());
        let full = self.scoring.weigher(term, segment)(frequency, doc, 0);
        let score = score.unwrap_or(full);
        let weight = if full > 0.0 { score / full } else { 1.0 };
        let word = self.view.request.query.terms[term].pattern.text();
        let formula = self.scoring.formula(term, frequency, segment, doc);
        Ok(Line(format!("{word}: ({score:.2} = Weight {weight:.2} * {formula})"), vec![]))
    }

    fn tag(&self, tag: usize, score: f32) -> Line {
        let query = &self.view.request.query;
        let segment = &self.view.index.segments[self.hit.id.slot()];
        let formula = self.scoring.formula(query.terms.len() + tag, 1.0, segment, self.doc());
        Line(
            format!("{}: ({score:.2} = Weight 1.00 * {formula})", query.tags[tag].1.text()),
            vec![],
        )
    }

    fn score(&mut self, scoring: &Scoring, node: &Node) -> Result<Option<f32>> {
        let (mut progress, doc) = (Progress::default(), self.doc());
        let matcher = Matcher::new(self.view, self.hit.id.slot(), scoring, &mut progress);
        let score = matcher.run(&mut self.allowance, |it| it.score_of(node, doc))?;
        let score = score.filter(|_| !self.allowance.is_spent());
        score.ok_or_else(|| "The query is too complex for EXPLAINSCORE".into())
    }

    fn doc(&self) -> u16 {
        self.hit.id.local() as u16
    }

    fn name(&self) -> &'static str {
        match self.scoring.scorer {
            scorer if scorer.is_bm25() => "BM25",
            Scorer::Frequency => "DISMAX",
            _ => "TFIDF",
        }
    }
}

impl Line {
    fn put(&self, out: &mut Vec<u8>) {
        Cell::Text(self.0.as_bytes()).put(out);
        Cell::Number(self.1.len() as f64).put(out);
        self.1.iter().for_each(|line| line.put(out));
    }
}
