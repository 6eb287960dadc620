//! A large array or object: a copy-on-write B-tree whose leaves are short packed runs.
//!
//! An array is searched by the counts of its nodes. An object is ordered by the hash of each name,
//! then by the name, so colliding names cannot make a lookup linear. Each member has a rank, which
//! gives the order of insertion.
//!
//! Invariant: all leaves have the same depth, and no node is empty.

pub(crate) mod leaves;

use std::ops::Range;
use std::sync::Arc;

use leaves::{Key, key_of};

use crate::document::{Document, Garbage};
use crate::edit::{Edit, Operation, splice};
use crate::error::{Error, Result};
use crate::limits::{BRANCH_LEN_MAX, RUN_BYTES_MAX};
use crate::location::Step;
use crate::packed::{self, ARRAY, OBJECT, require};
use crate::value::{Elements, Text, Value};

/// The allocation of an `Arc`. The allocator has four size classes for each power of two.
pub(crate) fn arc_bytes(contents: usize) -> usize {
    let bytes = 2 * size_of::<usize>() + contents;
    bytes.next_multiple_of((bytes.next_power_of_two() / 8).max(16))
}

#[derive(Clone, Debug)]
pub(crate) struct Tree {
    pub root: Node,
    pub is_object: bool,
    next_rank: usize,
}

#[derive(Clone, Debug)]
pub(crate) struct Node {
    /// Elements or members.
    pub count: usize,
    /// Heap memory.
    pub bytes: usize,
    /// Of the first name, in an object.
    hash: u64,
    pub part: Part,
}

#[derive(Clone, Debug)]
pub(crate) enum Part {
    Branch(Arc<[Node]>),
    /// A packed array, or a packed object followed by the ranks of its members.
    Run(Arc<[u8]>),
    Large(Arc<Large>),
}

/// An element or member that is too large to be packed.
#[derive(Clone, Debug)]
pub(crate) struct Large {
    /// The packed name and the rank of a member.
    pub label: Option<(Arc<[u8]>, usize)>,
    pub value: Document,
}

pub(crate) enum Member<'a> {
    /// Begins with the name and the value.
    Packed(&'a [u8]),
    Large(&'a Large),
}

#[derive(Clone, Copy)]
enum Target<'a> {
    Index(usize),
    Name(Key<'a>),
}

/// The nodes that replace an edited node, unless it changed in place.
type Replacement = Option<Vec<Node>>;

impl Tree {
    pub(crate) fn from_packed(container: &[u8]) -> Tree {
        let is_object = packed::kind(container) == OBJECT;
        let leaves = leaves::split(container, 0..);
        let next_rank = leaves.iter().map(|leaf| leaf.count).sum();
        Tree::from_leaves(leaves, is_object, next_rank)
    }

    pub(crate) fn from_leaves(leaves: Vec<Node>, is_object: bool, next_rank: usize) -> Tree {
        Tree { root: root_of(leaves), is_object, next_rank }
    }

    /// The elements from `index` to the end of its leaf.
    pub(crate) fn elements_from(&self, index: usize) -> Option<Elements<'_>> {
        if index >= self.root.count {
            return None;
        }
        match self.leaf(Target::Index(index)) {
            (Part::Run(run), Target::Index(index)) => Some(Elements::new(run, index)),
            (Part::Large(large), _) => Some(Elements::One(Some(large.value.root()))),
            _ => unreachable!("the search ends at a leaf"),
        }
    }

    pub(crate) fn member(&self, name: &[u8]) -> Option<Value<'_>> {
        match self.leaf(Target::Name(key_of(name))).0 {
            Part::Run(run) => Value::from_packed(run).child(Step::Name(name)),
            Part::Large(large) => (large.name().bytes == name).then(|| large.value.root()),
            Part::Branch(_) => unreachable!("the search ends at a leaf"),
        }
    }

    /// All members with their ranks, in the order of insertion.
    pub(crate) fn members(&self) -> Vec<(usize, Member<'_>)> {
        let mut members = Vec::with_capacity(self.root.count);
        self.root.collect_members(&mut members);
        members.sort_unstable_by_key(|(rank, _)| *rank);
        members
    }

    /// The caller replaces a tree that has become empty.
    pub(crate) fn edit(&mut self, mut edit: Edit<'_>, garbage: &mut Garbage) -> Result {
        let (count, rank) = (self.root.count, self.next_rank);
        let target = match (edit.steps.next(), edit.operation, self.is_object) {
            (Some(Step::Name(name)), _, true) => Target::Name(key_of(name)),
            (Some(Step::Index(index)), _, false) if index < count => Target::Index(index),
            (None, Operation::Splice { index, removed, inserted }, false) => {
                require(index + removed <= count)?;
                return self.splice(index..index + removed, inserted, garbage);
            }
            _ => return Err(Error::Damaged),
        };
        self.update(target, &mut |leaf, target| leaves::edit(leaf, target, edit, rank, garbage))?;
        self.next_rank += usize::from(self.root.count > count);
        Ok(())
    }

    fn splice(&mut self, range: Range<usize>, inserted: &[u8], garbage: &mut Garbage) -> Result {
        if Elements::new(inserted, 0).next().is_some() {
            self.update(Target::Index(range.end), &mut |leaf, target| {
                let Target::Index(index) = target else { unreachable!("the target is an index") };
                leaves::insert(leaf, index, inserted)
            })?;
        }
        if !range.is_empty() {
            self.root = root_of(self.root.without(range, garbage)?);
        }
        Ok(())
    }

    fn leaf<'a>(&self, mut target: Target<'a>) -> (&Part, Target<'a>) {
        let mut part = &self.root.part;
        while let Part::Branch(children) = part {
            part = &children[descend(children, &mut target)].part;
        }
        (part, target)
    }

    fn update(
        &mut self,
        target: Target<'_>,
        change: &mut impl FnMut(&mut Node, Target<'_>) -> Result<Replacement>,
    ) -> Result {
        if let Some(nodes) = self.root.update(target, change)? {
            self.root = root_of(nodes);
        }
        Ok(())
    }
}

impl Node {
    fn branch(children: Arc<[Node]>) -> Node {
        Node {
            count: children.iter().map(|child| child.count).sum(),
            bytes: arc_bytes(size_of_val(&*children))
                + children.iter().map(|child| child.bytes).sum::<usize>(),
            hash: children.first().map_or(0, |child| child.hash),
            part: Part::Branch(children),
        }
    }

    fn first_name(&self) -> &[u8] {
        match &self.part {
            Part::Branch(children) => children[0].first_name(),
            Part::Run(run) => packed::body(packed::body(run)),
            Part::Large(large) => large.name().bytes,
        }
    }

    fn collect_members<'a>(&'a self, out: &mut Vec<(usize, Member<'a>)>) {
        match &self.part {
            Part::Branch(children) => children.iter().for_each(|child| child.collect_members(out)),
            Part::Run(run) => {
                let mut rest = packed::body(run);
                for rank in leaves::ranks(run) {
                    out.push((rank, Member::Packed(rest)));
                    packed::take(&mut rest);
                    packed::take(&mut rest);
                }
            }
            Part::Large(large) => {
                out.extend(large.label.as_ref().map(|(_, rank)| (*rank, Member::Large(large))));
            }
        }
    }

    /// Calls `change` on the leaf of `target`, then repairs the branches above it.
    fn update(
        &mut self,
        mut target: Target<'_>,
        change: &mut impl FnMut(&mut Node, Target<'_>) -> Result<Replacement>,
    ) -> Result<Replacement> {
        let Part::Branch(children) = &mut self.part else { return change(self, target) };
        if Arc::strong_count(children) > 1 {
            // The copy increments these counts one by one. Plain loads overlap their cache misses.
            std::hint::black_box(children.iter().filter(|it| it.part.is_shared()).count());
        }
        let children = Arc::make_mut(children);
        let at = descend(children, &mut target);
        let child = &mut children[at];
        let (count, bytes) = (child.count, child.bytes);
        if let Some(mut nodes) = child.update(target, change)? {
            if nodes.len() != 1 || nodes[0].bytes < bytes && nodes[0].is_sparse() {
                let after = children[at + 1..].iter().cloned();
                let all = children[..at].iter().cloned().chain(nodes).chain(after);
                return Ok(Some(group(merge_neighbours(all))));
            }
            *child = nodes.swap_remove(0);
        }
        self.count = self.count - count + child.count;
        self.bytes = self.bytes - bytes + child.bytes;
        self.hash = children[0].hash;
        Ok(None)
    }

    /// What remains of an array's node without the elements in `range`.
    fn without(&self, range: Range<usize>, garbage: &mut Garbage) -> Result<Vec<Node>> {
        match &self.part {
            _ if range.is_empty() => Ok(vec![self.clone()]),
            Part::Run(run) if range.len() < self.count => {
                let mut rest = Vec::new();
                splice(run, range.start, range.len(), &[ARRAY, 0], &mut rest)?;
                Ok(leaves::split(&rest, 0..))
            }
            Part::Branch(children) if range.len() < self.count => {
                let (mut kept, mut first) = (Vec::new(), 0);
                for child in children.iter() {
                    let inside = |index: usize| index.saturating_sub(first).min(child.count);
                    kept.extend(child.without(inside(range.start)..inside(range.end), garbage)?);
                    first += child.count;
                }
                Ok(group(merge_neighbours(kept.into_iter())))
            }
            part => {
                garbage.0.push(part.clone());
                Ok(Vec::new())
            }
        }
    }

    fn is_sparse(&self) -> bool {
        match &self.part {
            Part::Branch(children) => children.len() <= BRANCH_LEN_MAX / 3,
            Part::Run(run) => run.len() <= RUN_BYTES_MAX / 3,
            Part::Large(_) => false,
        }
    }
}

impl Part {
    pub(crate) fn is_shared(&self) -> bool {
        match self {
            Part::Branch(children) => Arc::strong_count(children) > 1,
            Part::Run(run) => Arc::strong_count(run) > 1,
            Part::Large(large) => Arc::strong_count(large) > 1,
        }
    }
}

impl Large {
    fn name(&self) -> Text<'_> {
        self.label.as_ref().map_or(Text::new(""), |(name, _)| packed::text(name))
    }
}

impl<'a> Member<'a> {
    pub(crate) fn view(self) -> (Text<'a>, Value<'a>) {
        match self {
            Member::Packed(mut rest) => {
                (packed::text(packed::take(&mut rest)), Value::from_packed(rest))
            }
            Member::Large(large) => (large.name(), large.value.root()),
        }
    }
}

/// Chooses the child for `target`, and makes an index relative to it.
#[inline]
fn descend(children: &[Node], target: &mut Target<'_>) -> usize {
    match target {
        Target::Index(index) => {
            let mut at = 0;
            while at + 1 < children.len() && *index >= children[at].count {
                *index -= children[at].count;
                at += 1;
            }
            at
        }
        Target::Name((hash, name)) => {
            let is_before =
                |it: &&Node| it.hash < *hash || it.hash == *hash && it.first_name() <= *name;
            children[1..].iter().take_while(is_before).count()
        }
    }
}

/// Joins neighbours that leave room to spare, so that the next insertion does not split them again.
fn merge_neighbours(nodes: impl Iterator<Item = Node>) -> Vec<Node> {
    let mut merged: Vec<Node> = Vec::with_capacity(BRANCH_LEN_MAX + 1);
    for node in nodes {
        let joined = match (merged.last().map(|last| &last.part), &node.part) {
            (Some(Part::Branch(a)), Part::Branch(b))
                if a.len() + b.len() <= BRANCH_LEN_MAX * 3 / 4 =>
            {
                group(merge_neighbours(a.iter().chain(b.iter()).cloned()))
            }
            (Some(Part::Run(a)), Part::Run(b)) if a.len() + b.len() <= RUN_BYTES_MAX * 3 / 4 => {
                leaves::join(a, b)
            }
            _ => {
                merged.push(node);
                continue;
            }
        };
        merged.pop();
        merged.extend(joined);
    }
    merged
}

/// Spreads nodes evenly over as few branches as possible.
fn group(nodes: Vec<Node>) -> Vec<Node> {
    let mut nodes = nodes.into_iter();
    let branches_left = (1..=nodes.len().div_ceil(BRANCH_LEN_MAX)).rev();
    let branch = |left| {
        let len = nodes.len().div_ceil(left);
        Node::branch(nodes.by_ref().take(len).collect())
    };
    branches_left.map(branch).collect()
}

fn root_of(mut nodes: Vec<Node>) -> Node {
    while nodes.len() > 1 {
        nodes = group(nodes);
    }
    let mut root = nodes.pop().unwrap_or_else(|| Node::branch(Arc::new([])));
    while let Part::Branch(children) = &root.part
        && let [only] = &children[..]
    {
        root = only.clone();
    }
    root
}
