//! The query language of FT.SEARCH and FT.AGGREGATE, resolved against a schema.

mod dialect_1;
mod explain;
mod fields;
mod parser;
mod proximity;

use crate::Result;
use crate::source::Point;
use crate::tokens::{Language, Token};
use crate::vector::VectorQuery;
use crate::words::quote;

#[derive(Debug, Default)]
pub struct Query {
    pub(crate) root: Node,
    /// The text terms. Nodes and statistics refer to them by position.
    pub(crate) terms: Vec<Term>,
    /// Applies to the matches of `root`.
    pub(crate) vector: Option<VectorQuery>,
    /// Further VECTOR_RANGE clauses, which are checked exactly.
    pub(crate) ranges: Vec<VectorQuery>,
}

/// Names and values from PARAMS.
pub(crate) type Parameters<'a> = [(&'a [u8], &'a [u8])];

/// The command options that change the meaning of a query.
pub(crate) struct Options<'a> {
    pub dialect: u8,
    pub parameters: Vec<(&'a [u8], &'a [u8])>,
    pub language: Language,
    pub is_verbatim: bool,
    pub keeps_stopwords: bool,
    pub fields: u128,
    pub slop: Option<u32>,
    pub in_order: bool,
}

#[derive(Debug, Default)]
pub(crate) enum Node {
    #[default]
    All,
    /// Not empty.
    And(Vec<Node>),
    Or(Vec<Node>),
    Not(Box<Node>),
    /// Matches everything, and adds its score.
    Optional(Box<Node>),
    Weight(f32, Box<Node>),
    Term(usize),
    /// `slop` is the number of other words that may lie between the slots. Any of its terms fills a
    /// slot, and the first gives its score.
    Phrase {
        slots: Vec<Vec<usize>>,
        slop: u32,
        in_order: bool,
    },
    Tags {
        field: usize,
        patterns: Vec<Pattern>,
    },
    /// Both bounds are inclusive.
    Numbers {
        field: usize,
        min: f64,
        max: f64,
    },
    Circle {
        field: usize,
        center: Point,
        meters: f64,
    },
    Missing(usize),
    /// Sorted.
    Keys(Vec<Vec<u8>>),
    /// A placeholder for a VECTOR_RANGE clause, during parsing.
    VectorRange,
}

#[derive(Debug)]
pub(crate) struct Term {
    pub pattern: Pattern,
    pub fields: u128,
    /// Words with this stem match too, in fields without NOSTEM.
    pub stem: Option<Token>,
    /// The stem's posting list includes the word's.
    pub is_stem_enough: bool,
    /// Words with this sound match too, in PHONETIC fields.
    pub sound: Option<Token>,
}

#[derive(Debug)]
pub(crate) enum Pattern {
    Exact(Token),
    /// Bytes, with [`ANY`] and [`ONE`] as wildcards.
    Glob(Token),
    /// With the greatest Levenshtein distance.
    Fuzzy(Token, usize),
}

/// These bytes never occur in UTF-8.
pub(crate) const ANY: u8 = 0xff;
const ONE: u8 = 0xfe;

impl<'a> Options<'a> {
    pub fn parameter(&self, name: &[u8]) -> Result<&'a [u8]> {
        let found = self.parameters.binary_search_by_key(&name, |it| it.0);
        Ok(self.parameters[found.map_err(|_| format!("No such parameter `{}`", quote(name)))?].1)
    }
}

impl Query {
    /// The K of a KNN clause.
    pub(crate) fn neighbors(&self) -> Option<usize> {
        self.vector.as_ref()?.neighbors
    }
}

impl Node {
    pub const NOTHING: Node = Node::Or(Vec::new());

    pub fn and(self, other: Node) -> Node {
        match (self, other) {
            (Node::All, node) | (node, Node::All) => node,
            (Node::And(mut all), node) => {
                all.push(node);
                Node::And(all)
            }
            (first, second) => Node::And(vec![first, second]),
        }
    }

    fn or(self, other: Node) -> Node {
        let mut all = if let Node::Or(all) = self { all } else { vec![self] };
        all.push(other);
        Node::Or(all)
    }

    fn depth(&self) -> usize {
        1 + match self {
            Node::And(all) | Node::Or(all) => all.iter().map(Node::depth).max().unwrap_or(0),
            Node::Not(node) | Node::Optional(node) | Node::Weight(_, node) => node.depth(),
            _ => 0,
        }
    }

    /// The length of the path that takes the first operand at each level.
    fn leftmost_depth(&self) -> usize {
        1 + match self {
            Node::And(all) | Node::Or(all) => all.first().map_or(0, Node::leftmost_depth),
            Node::Not(node) | Node::Optional(node) | Node::Weight(_, node) => node.leftmost_depth(),
            _ => 0,
        }
    }

    /// Removes the VECTOR_RANGE clauses that every match must satisfy, and counts them.
    fn remove_ranges(&mut self) -> usize {
        match self {
            Node::VectorRange => {
                *self = Node::All;
                1
            }
            Node::And(all) => all.iter_mut().map(Node::remove_ranges).sum(),
            _ => 0,
        }
    }
}

impl Pattern {
    /// The prefix that all matching words have, and the rest.
    pub fn split(&self) -> (&[u8], &[u8]) {
        match self {
            Pattern::Exact(word) => (word, b""),
            Pattern::Glob(glob) => glob.split_at(glob.iter().take_while(|it| **it < ONE).count()),
            Pattern::Fuzzy(word, _) => (b"", word),
        }
    }

    pub fn matches(&self, word: &[u8]) -> bool {
        match self {
            Pattern::Exact(expected) => **expected == *word,
            Pattern::Glob(glob) => matches_glob(glob, word),
            Pattern::Fuzzy(expected, distance) => {
                is_within_edit_distance(expected, word, *distance)
            }
        }
    }
}

fn is_within_edit_distance(a: &[u8], b: &[u8], distance: usize) -> bool {
    let (Ok(a), Ok(b)) = (str::from_utf8(a), str::from_utf8(b)) else { return a == b };
    a.chars().count().abs_diff(b.chars().count()) <= distance
        && strsim::levenshtein(a, b) <= distance
}

/// Backtracks only to the last [`ANY`].
fn matches_glob(mut glob: &[u8], mut word: &[u8]) -> bool {
    let mut retry = None;
    loop {
        (glob, word) = match (glob, word) {
            ([], []) | ([ANY], _) => return true,
            ([ANY, rest @ ..], _) => *retry.insert((rest, word)),
            ([ONE, rest @ ..], [_, tail @ ..]) => {
                (rest, &tail[tail.iter().take_while(|it| **it >> 6 == 2).count()..])
            }
            ([a, rest @ ..], [b, tail @ ..]) if a == b => (rest, tail),
            _ => match retry {
                Some((rest, [_, tail @ ..])) => *retry.insert((rest, tail)),
                _ => return false,
            },
        };
    }
}
