//! Suggestions in an immutable B-tree, ordered by their text in lower case.
//!
//! An edit copies the path to its suggestion, so a snapshot takes constant time. Each branch knows
//! its best score and the lengths of its texts, which let a search skip it. Branches split,
//! but are removed only when empty.

use std::sync::Arc;

use search::fold_characters;

use crate::defrag::{Defrag, Relocate};
use crate::table::alloc_size;
use crate::types::{Extension, Object};

const FANOUT: usize = 16;
const ARC_HEADER_BYTES: usize = 2 * size_of::<usize>();

/// The score, and the lengths of the folded text and the text.
const HEADER_BYTES: usize = 8;

/// As in Redis.
const TEXT_CHARACTERS_MAX: usize = 255;

/// The header, the folded text, the text and the payload.
#[derive(Clone)]
pub(crate) struct Suggestion(Arc<[u8]>);

#[derive(Clone, Default)]
pub(crate) struct Tree {
    roots: Arc<[Node]>,
    len: usize,
    /// The memory of all but `roots`.
    bytes: usize,
}

#[derive(Clone)]
pub(crate) enum Node {
    Leaf(Suggestion),
    /// Invariant: it has children, unless the tree is being freed.
    Branch {
        top_score: f32,
        lengths: (u8, u8),
        children: Arc<[Node]>,
    },
}

/// Iterates over a snapshot: the nodes of each level, with the position of the next one.
pub(crate) struct Suggestions(Vec<(Arc<[Node]>, usize)>);

pub(crate) type Key<'a> = (&'a [u8], &'a [u8]);

impl Suggestion {
    /// `None` for an empty or long text, or a score that is not a number.
    pub(crate) fn new(text: &[u8], score: f32, payload: &[u8]) -> Option<Suggestion> {
        let is_short =
            text.len() <= 4 * TEXT_CHARACTERS_MAX && character_count(text) <= TEXT_CHARACTERS_MAX;
        let folded =
            (is_short && !text.is_empty() && !score.is_nan()).then(|| fold_characters(text))?;
        let [folded_len, text_len] = [folded.len(), text.len()].map(|it| (it as u16).to_le_bytes());
        let parts = [&score.to_le_bytes()[..], &folded_len, &text_len, &folded, text, payload];
        Some(Suggestion(parts.concat().into()))
    }

    pub(crate) fn score(&self) -> f32 {
        f32::from_le_bytes([0, 1, 2, 3].map(|at| self.0[at]))
    }

    pub(crate) fn folded(&self) -> &[u8] {
        &self.0[HEADER_BYTES..][..self.length_at(4)]
    }

    pub(crate) fn text(&self) -> &[u8] {
        &self.0[HEADER_BYTES + self.length_at(4)..][..self.length_at(6)]
    }

    /// Empty if it has none.
    pub(crate) fn payload(&self) -> &[u8] {
        &self.0[HEADER_BYTES + self.length_at(4) + self.length_at(6)..]
    }

    fn length_at(&self, at: usize) -> usize {
        u16::from_le_bytes([self.0[at], self.0[at + 1]]).into()
    }

    pub(crate) fn key(&self) -> Key<'_> {
        (self.folded(), self.text())
    }
}

impl Tree {
    pub(crate) fn of(value: &Extension) -> &Tree {
        value.as_object().expect("the type was checked")
    }

    pub(crate) fn len(&self) -> usize {
        self.len
    }

    pub(crate) fn iter(&self) -> Suggestions {
        Suggestions(vec![(self.roots.clone(), 0)])
    }

    pub(crate) fn get(&self, text: &[u8]) -> Option<&Suggestion> {
        first_from(&self.roots, (&fold_characters(text), text)).filter(|it| it.text() == text)
    }

    /// The first suggestion whose folded text is not less than `folded`.
    pub(crate) fn first_from(&self, folded: &[u8]) -> Option<&Suggestion> {
        first_from(&self.roots, (folded, b""))
    }

    /// Adds, replaces or removes the suggestion with this text.
    pub(crate) fn set(&mut self, text: &[u8], new: Option<Suggestion>) {
        let mut roots = self.edited(&self.roots.clone(), (&fold_characters(text), text), new);
        if roots.len() > FANOUT {
            roots = self.branches(&roots);
        }
        self.roots = roots.into();
    }

    pub(crate) fn roots(&self) -> &[Node] {
        &self.roots
    }

    /// The nodes after an edit. There may be one too many for a branch.
    fn edited(&mut self, nodes: &[Node], key: Key<'_>, new: Option<Suggestion>) -> Vec<Node> {
        let at = start_of(nodes, key);
        let (replaced, replacement) = match nodes.get(at) {
            Some(Node::Branch { children, .. }) => {
                self.bytes -= arc_bytes(children);
                let children = self.edited(children, key, new);
                (at..at + 1, self.branches(&children))
            }
            Some(Node::Leaf(old)) if old.key() == key => {
                self.len -= 1;
                self.bytes -= arc_bytes(&old.0);
                (at..at + 1, self.leaves(new))
            }
            Some(Node::Leaf(old)) if old.key() < key => (at + 1..at + 1, self.leaves(new)),
            _ => (at..at, self.leaves(new)),
        };
        [&nodes[..replaced.start], &replacement, &nodes[replaced.end..]].concat()
    }

    fn leaves(&mut self, new: Option<Suggestion>) -> Vec<Node> {
        self.len += usize::from(new.is_some());
        self.bytes += new.as_ref().map_or(0, |it| arc_bytes(&it.0));
        Vec::from_iter(new.map(Node::Leaf))
    }

    /// Puts nodes into as few branches as they need.
    fn branches(&mut self, nodes: &[Node]) -> Vec<Node> {
        let len = if nodes.len() > FANOUT { nodes.len().div_ceil(2) } else { FANOUT };
        let branch = |children: &[Node]| {
            self.bytes += arc_bytes(children);
            let top_score = children.iter().map(Node::top_score).fold(f32::NEG_INFINITY, f32::max);
            let lengths = children.iter().map(Node::lengths);
            let lengths = lengths.fold((u8::MAX, 0), |a, b| (a.0.min(b.0), a.1.max(b.1)));
            Node::Branch { top_score, lengths, children: children.into() }
        };
        nodes.chunks(len).map(branch).collect()
    }
}

impl Node {
    pub(crate) fn first(&self) -> &Suggestion {
        match self {
            Node::Leaf(suggestion) => suggestion,
            Node::Branch { children, .. } => children[0].first(),
        }
    }

    /// The characters of its shortest and its longest text.
    pub(crate) fn lengths(&self) -> (u8, u8) {
        const { assert!(TEXT_CHARACTERS_MAX <= u8::MAX as usize) };
        match self {
            Node::Leaf(suggestion) => [character_count(suggestion.text()) as u8; 2].into(),
            Node::Branch { lengths, .. } => *lengths,
        }
    }

    pub(crate) fn top_score(&self) -> f32 {
        match self {
            Node::Leaf(suggestion) => suggestion.score(),
            Node::Branch { top_score, .. } => *top_score,
        }
    }
}

impl Iterator for Suggestions {
    type Item = Suggestion;

    fn next(&mut self) -> Option<Suggestion> {
        loop {
            let (nodes, next) = self.0.last_mut()?;
            *next += 1;
            match nodes.get(*next - 1).cloned() {
                None => drop(self.0.pop()),
                Some(Node::Leaf(suggestion)) => return Some(suggestion),
                Some(Node::Branch { children, .. }) => self.0.push((children, 0)),
            }
        }
    }
}

/// Counts the bytes that do not continue a character of UTF-8.
pub(crate) fn character_count(text: &[u8]) -> usize {
    text.iter().filter(|byte| **byte >> 6 != 2).count()
}

/// The leaves that have a folded prefix, and the branches that may contain such leaves.
pub(crate) fn with_prefix<'a>(nodes: &'a [Node], prefix: &[u8]) -> &'a [Node] {
    let nodes = match &nodes[start_of(nodes, (prefix, b""))..] {
        [Node::Leaf(first), rest @ ..] if first.folded() < prefix => rest,
        all => all,
    };
    let is_in_range = |text: &[u8]| text < prefix || text.starts_with(prefix);
    &nodes[..nodes.partition_point(|it| is_in_range(it.first().folded()))]
}

/// The position of the last node that does not begin after `key`, or 0.
fn start_of(nodes: &[Node], key: Key<'_>) -> usize {
    nodes.partition_point(|it| it.first().key() <= key).saturating_sub(1)
}

fn first_from<'a>(nodes: &'a [Node], key: Key<'_>) -> Option<&'a Suggestion> {
    let at = start_of(nodes, key);
    let found = match nodes.get(at)? {
        Node::Leaf(suggestion) => Some(suggestion).filter(|it| it.key() >= key),
        Node::Branch { children, .. } => first_from(children, key),
    };
    found.or_else(|| nodes.get(at + 1).map(Node::first))
}

fn arc_bytes<T>(items: &[T]) -> usize {
    alloc_size(ARC_HEADER_BYTES + size_of_val(items))
}

/// Frees the unshared branches, from the bottom up. False if `budget` ends first.
fn drain(nodes: &mut Arc<[Node]>, budget: &mut usize) -> bool {
    for node in Arc::get_mut(nodes).into_iter().flatten() {
        if let Node::Branch { children, .. } = node
            && !children.is_empty()
            && (*budget == 0 || !drain(children, budget))
        {
            return false;
        }
    }
    *budget = budget.saturating_sub(std::mem::take(nodes).len());
    true
}

impl Object for Tree {
    fn snapshot(&self) -> Box<dyn Object> {
        Box::new(self.clone())
    }

    fn memory_bytes(&self) -> usize {
        self.bytes + arc_bytes(&self.roots)
    }

    fn drain_slice(&mut self, mut max: usize) -> bool {
        drain(&mut self.roots, &mut max)
    }
}

impl Relocate for Tree {
    fn relocate(&mut self, defrag: &mut Defrag) -> bool {
        relocate(&mut self.roots, defrag)
    }
}

/// Leaves shared parts where they are, since a copy would double them.
fn relocate(nodes: &mut Arc<[Node]>, defrag: &mut Defrag) -> bool {
    if Arc::strong_count(nodes) == 1 && defrag.selects_arc(nodes) {
        *nodes = Arc::from(&**nodes);
    }
    let Some(nodes) = Arc::get_mut(nodes) else { return true };
    defrag.each(nodes.len(), |defrag, at| match &mut nodes[at] {
        Node::Leaf(Suggestion(bytes)) => Arc::strong_count(bytes) > 1 || bytes.relocate(defrag),
        Node::Branch { children, .. } => relocate(children, defrag),
    })
}
