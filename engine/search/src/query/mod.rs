//! The query language of FT.SEARCH and FT.AGGREGATE, resolved against a schema.

mod dialect_1;
mod explain;
mod fields;
mod parser;
mod proximity;

use std::ops::Range;

use crate::Result;
use crate::limits::CLAUSES_MAX;
use crate::shape::ShapeQuery;
use crate::source::Point;
use crate::tokens::{Language, Token};
use crate::vector::VectorQuery;
use crate::words::quote;

#[derive(Debug, Default)]
pub struct Query {
    pub(crate) root: Node,
    /// The text terms. Nodes and statistics refer to them by position.
    pub(crate) terms: Vec<Term>,
    /// The tags, each with its field. In statistics they follow the terms.
    pub(crate) tags: Vec<(usize, Pattern)>,
    /// A tag that is not negated scores as a term that occurs once.
    pub(crate) has_scored_tags: bool,
    /// Applies to the matches of `root`.
    pub(crate) vector: Option<VectorQuery>,
    /// Further VECTOR_RANGE clauses that every match must satisfy. They are checked exactly.
    pub(crate) ranges: Vec<VectorQuery>,
    /// Those under `|`, `-` or `~`.
    pub(crate) nested_ranges: Vec<VectorQuery>,
}

/// Names and values from PARAMS.
pub(crate) type Parameters<'a> = [(&'a [u8], &'a [u8])];

/// The command options that change the meaning of a query.
pub(crate) struct Options<'a> {
    pub dialect: u8,
    /// The command has a DIALECT option.
    pub is_dialect_explicit: bool,
    pub parameters: Vec<(&'a [u8], &'a [u8])>,
    pub language: Language,
    pub expansions: Expansions,
    pub keeps_stopwords: bool,
    pub fields: u128,
    pub slop: Option<u32>,
    pub in_order: bool,
}

/// The other words that a word matches.
#[derive(Clone, Copy)]
pub(crate) struct Expansions {
    pub stems: bool,
    pub sounds: bool,
    pub synonyms: bool,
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
    /// Positions in `tags`, all of one field. Not empty.
    Tags(Range<usize>),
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
    Shape {
        field: usize,
        query: Box<ShapeQuery>,
    },
    /// A position in `nested_ranges`. During parsing, one in `ranges`.
    VectorRange(usize),
    /// A clause whose work FT.PROFILE counts, with its number.
    Counted(usize, Box<Node>),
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
    pub takes_synonyms: bool,
    pub synonyms: Vec<Token>,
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
    pub(crate) fn parameter(&self, name: &[u8]) -> Result<&'a [u8]> {
        let found = self.parameters.binary_search_by_key(&name, |it| it.0);
        Ok(self.parameters[found.map_err(|_| format!("No such parameter `{}`", quote(name)))?].1)
    }
}

impl Expansions {
    pub(crate) const ALL: Expansions = Expansions { stems: true, sounds: true, synonyms: true };
    pub(crate) const NONE: Expansions = Expansions { stems: false, sounds: false, synonyms: false };

    /// The choices of EXPANDER.
    pub(crate) const NAMED: &[(&str, Expansions)] = &[
        ("DEFAULT", Expansions::ALL),
        ("SBSTEM", Expansions { stems: true, ..Expansions::NONE }),
        ("PHONETIC", Expansions { sounds: true, ..Expansions::NONE }),
        ("SYNONYM", Expansions { synonyms: true, ..Expansions::NONE }),
    ];

    pub(crate) fn and(self, other: Expansions) -> Expansions {
        Expansions {
            stems: self.stems && other.stems,
            sounds: self.sounds && other.sounds,
            synonyms: self.synonyms && other.synonyms,
        }
    }
}

impl Query {
    /// All VECTOR_RANGE clauses except the one in `vector`.
    pub(crate) fn further_ranges(&self) -> impl Iterator<Item = &VectorQuery> {
        self.ranges.iter().chain(&self.nested_ranges)
    }

    /// Lets each word match its synonyms too.
    pub(crate) fn add_synonyms<'a>(&mut self, of: &dyn Fn(&[u8]) -> Vec<&'a [u8]>) -> Result<()> {
        let mut count = 0;
        for term in self.terms.iter_mut().filter(|it| it.takes_synonyms) {
            let Pattern::Exact(word) = &term.pattern else { continue };
            term.synonyms.extend(of(word).into_iter().filter(|it| **it != **word).map(Token::from));
            term.is_stem_enough &= term.synonyms.is_empty();
            count += term.synonyms.len();
            if count > CLAUSES_MAX {
                return Err(format!("A query is limited to {CLAUSES_MAX} synonyms"));
            }
        }
        Ok(())
    }

    /// Separates the VECTOR_RANGE clauses that every match must satisfy from the nested ones.
    fn sort_ranges(&mut self) {
        let mut parsed = Vec::from_iter(self.ranges.drain(..).map(Some));
        let mut nodes = vec![(&mut self.root, true)];
        while let Some((node, is_required)) = nodes.pop() {
            match node {
                Node::VectorRange(at) if is_required => {
                    self.ranges.extend(parsed[*at].take());
                    *node = Node::All;
                }
                Node::VectorRange(at) => {
                    self.nested_ranges.extend(parsed[*at].take());
                    *at = self.nested_ranges.len() - 1;
                }
                node => {
                    let is_required = is_required && matches!(node, Node::And(_));
                    nodes.extend(node.children_mut().iter_mut().rev().map(|it| (it, is_required)));
                }
            }
        }
    }

    /// The number of terms and tags whose documents the statistics count.
    pub(crate) fn scored_count(&self) -> usize {
        self.terms.len() + if self.has_scored_tags { self.tags.len() } else { 0 }
    }

    /// The K of a KNN clause.
    pub(crate) fn neighbors(&self) -> Option<usize> {
        self.vector.as_ref()?.neighbors
    }
}

impl Node {
    pub(crate) const NOTHING: Node = Node::Or(Vec::new());

    pub(crate) fn and(self, other: Node) -> Node {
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

    pub(crate) fn children(&self) -> &[Node] {
        match self {
            Node::And(all) | Node::Or(all) => all,
            Node::Not(node)
            | Node::Optional(node)
            | Node::Weight(_, node)
            | Node::Counted(_, node) => std::slice::from_ref(node),
            _ => &[],
        }
    }

    pub(crate) fn children_mut(&mut self) -> &mut [Node] {
        match self {
            Node::And(all) | Node::Or(all) => all,
            Node::Not(node)
            | Node::Optional(node)
            | Node::Weight(_, node)
            | Node::Counted(_, node) => std::slice::from_mut(node),
            _ => &mut [],
        }
    }

    pub(crate) fn uncounted(&self) -> &Node {
        if let Node::Counted(_, node) = self { node } else { self }
    }

    fn has_positive_tags(&self) -> bool {
        match self {
            Node::Tags(_) => true,
            Node::Not(_) => false,
            _ => self.children().iter().any(Node::has_positive_tags),
        }
    }

    fn depth(&self) -> usize {
        1 + self.children().iter().map(Node::depth).max().unwrap_or(0)
    }

    /// The length of the path that takes the first operand at each level.
    fn leftmost_depth(&self) -> usize {
        1 + self.children().first().map_or(0, Node::leftmost_depth)
    }
}

impl Pattern {
    /// The only word that matches, if there is just one.
    pub(crate) fn word(&self) -> Option<&Token> {
        if let Pattern::Exact(word) = self { Some(word) } else { None }
    }

    /// The prefix that all matching words have, and the rest.
    pub(crate) fn split(&self) -> (&[u8], &[u8]) {
        match self {
            Pattern::Exact(word) => (word, b""),
            Pattern::Glob(glob) => glob.split_at(glob.iter().take_while(|it| **it < ONE).count()),
            Pattern::Fuzzy(word, _) => (b"", word),
        }
    }

    /// With `*` and `?` for the wildcards.
    pub(crate) fn text(&self) -> String {
        let (Pattern::Exact(word) | Pattern::Glob(word) | Pattern::Fuzzy(word, _)) = self;
        let shown = word.iter().map(|byte| match *byte {
            ANY => b'*',
            ONE => b'?',
            byte => byte,
        });
        String::from_utf8_lossy(&shown.collect::<Vec<_>>()).into_owned()
    }

    pub(crate) fn matches(&self, word: &[u8]) -> bool {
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
