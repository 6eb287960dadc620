//! The leaves of a JSON container's tree: splitting a packed container into leaves, and editing
//! one.
//!
//! A leaf is either a run (small values packed together) or one large value. Object members are
//! sorted by the hash of their name; a member's rank is its position in insertion order.

use std::sync::Arc;

use xxhash_rust::xxh3::xxh3_64;

use super::{Large, Node, Part, Replacement, Target, arc_bytes};
use crate::document::{Document, Garbage};
use crate::edit::{Edit, Operation, splice};
use crate::error::Result;
use crate::limits::RUN_BYTES_MAX;
use crate::location::Step;
use crate::numbers::{self, Numbers};
use crate::packed::{self, ARRAY, NUMBERS, OBJECT};
use crate::value::{Array, Container, Elements};

/// The sort key of a member. Images keep this order, so the hash must never change.
pub(crate) type Key<'a> = (u64, &'a [u8]);

pub(crate) fn key_of(name: &[u8]) -> Key<'_> {
    (xxh3_64(name), name)
}

/// The ranks at the end of an object's run.
pub(crate) fn ranks(mut run: &[u8]) -> impl Iterator<Item = usize> {
    packed::take(&mut run);
    std::iter::from_fn(move || packed::take_count(&mut run).ok())
}

pub(crate) fn run(bytes: &[u8], count: usize) -> Node {
    let hash = match packed::kind(bytes) {
        OBJECT => key_of(packed::body(packed::body(bytes))).0,
        _ => 0,
    };
    Node { count, bytes: arc_bytes(bytes.len()), hash, part: Part::Run(bytes.into()) }
}

pub(crate) fn large(large: Large) -> Node {
    let hash = key_of(large.name().bytes).0;
    Node { count: 1, bytes: large_bytes(&large), hash, part: Part::Large(Arc::new(large)) }
}

fn large_bytes(large: &Large) -> usize {
    let name_bytes = large.label.as_ref().map_or(0, |(name, _)| arc_bytes(name.len()));
    arc_bytes(size_of::<Large>()) + name_bytes + large.value.memory_bytes()
}

/// Splits a packed container into leaves. `ranks` are those of an object's members.
pub(crate) fn split(container: &[u8], ranks: impl Iterator<Item = usize>) -> Vec<Node> {
    let body = packed::body(container);
    let mut builder = LeafBuilder::new(packed::kind(container), body.len());
    match builder.kind {
        NUMBERS => {
            let width = Numbers(body).width();
            for elements in body[1..].chunks(builder.run_bytes / width * width) {
                builder.run.push(body[0]);
                builder.run.extend_from_slice(elements);
                builder.count = elements.len() / width;
                builder.end_run();
            }
        }
        ARRAY => packed::items(body).for_each(|value| builder.push(None, value)),
        _ => {
            let mut end = 0;
            let locate = |((name, value), rank): ((&[u8], &[u8]), usize)| {
                let start = end;
                end += name.len() + value.len();
                (key_of(packed::body(name)).0, start, rank)
            };
            let mut members: Vec<_> = packed::members(body).zip(ranks).map(locate).collect();
            let name = |at: usize| packed::body(&body[at..]);
            members.sort_unstable_by(|a, b| a.0.cmp(&b.0).then_with(|| name(a.1).cmp(name(b.1))));
            for (_, at, rank) in members {
                let mut rest = &body[at..];
                builder.push(Some((packed::take(&mut rest), rank)), packed::take(&mut rest));
            }
        }
    }
    builder.finish()
}

pub(crate) fn join(a: &[u8], b: &[u8]) -> Vec<Node> {
    let mut joined = Vec::new();
    if packed::kind(a) == OBJECT {
        packed::open(&mut joined, OBJECT);
        joined.extend(packed::body(a).iter().chain(packed::body(b)));
        packed::close(&mut joined, 0);
    } else {
        packed::open(&mut joined, ARRAY);
        Elements::new(a, 0).chain(Elements::new(b, 0)).for_each(|item| item.pack(&mut joined));
        numbers::close_array(&mut joined, 0);
    }
    split(&joined, ranks(a).chain(ranks(b)))
}

/// Inserts the elements of a packed array before `index`.
pub(super) fn insert(leaf: &Node, index: usize, inserted: &[u8]) -> Result<Replacement> {
    let Part::Run(old) = &leaf.part else {
        return Ok(Some(with_siblings(leaf, index == 0, split(inserted, 0..))));
    };
    let mut new = Vec::with_capacity(old.len() + inserted.len() + 16);
    // An array that grows at its end leaves full runs behind.
    if index == leaf.count && old.len() + inserted.len() > RUN_BYTES_MAX {
        return Ok(Some(with_siblings(leaf, false, split(inserted, 0..))));
    }
    splice(old, index, 0, inserted, &mut new)?;
    let count = leaf.count + Array(Container::Packed(inserted)).len();
    Ok(Some(if new.len() <= RUN_BYTES_MAX { vec![run(&new, count)] } else { split(&new, 0..) }))
}

/// Applies `edit` to the child at `target`. A new member gets `rank`.
pub(super) fn edit(
    leaf: &mut Node,
    target: Target<'_>,
    edit: Edit<'_>,
    rank: usize,
    garbage: &mut Garbage,
) -> Result<Replacement> {
    let Part::Large(large) = &mut leaf.part else { return edit_run(leaf, target, edit, rank) };
    if let Target::Name(key) = target
        && key.1 != large.name().bytes
    {
        let (is_first, mut added) = (key < (leaf.hash, large.name().bytes), Vec::new());
        edit.rewrite_child(&[OBJECT, 0], Step::Name(key.1), &mut added)?;
        return Ok(Some(with_siblings(leaf, is_first, split(&added, rank..))));
    }
    if let Some(Operation::Remove) = edit.arrived() {
        garbage.0.push(leaf.part.clone());
        return Ok(Some(Vec::new()));
    }
    let large = Arc::make_mut(large);
    large.value.edit(edit, garbage)?;
    leaf.bytes = large_bytes(large);
    let label = large.label.as_ref().map(|(name, rank)| (&name[..], *rank));
    Ok(large.value.as_packed().filter(|value| fits_run(label, value)).map(|value| {
        let mut builder = LeafBuilder::new(if label.is_some() { OBJECT } else { ARRAY }, 0);
        builder.push(label, value);
        builder.finish()
    }))
}

#[inline(never)]
fn edit_run(
    leaf: &mut Node,
    target: Target<'_>,
    edit: Edit<'_>,
    rank: usize,
) -> Result<Replacement> {
    let Part::Run(old) = &mut leaf.part else { unreachable!("a leaf is large or a run") };
    let step = match target {
        Target::Index(index) => Step::Index(index),
        Target::Name((_, name)) => Step::Name(name),
    };
    let mut new = Vec::with_capacity(old.len() + 64);
    let count_delta = edit.rewrite_child(old, step, &mut new)?;
    let (container, old_ranks) = old.split_at(packed::extent(old).1);
    if count_delta == 0 && new.len() == container.len() && packed::kind(&new) == packed::kind(old) {
        Arc::make_mut(old)[..new.len()].copy_from_slice(&new);
        return Ok(None);
    }
    if count_delta == 0 && new.len() <= RUN_BYTES_MAX {
        new.extend_from_slice(old_ranks);
        return Ok(Some(vec![run(&new, leaf.count)]));
    }
    // An array has no ranks, so its body is never read as members.
    let kept = ranks(old).zip(packed::members(packed::body(old)));
    let kept =
        kept.filter(|(_, (name, _))| count_delta >= 0 || step != Step::Name(packed::body(name)));
    Ok(Some(split(&new, kept.map(|(rank, _)| rank).chain([rank]))))
}

fn with_siblings(leaf: &Node, prepend: bool, mut added: Vec<Node>) -> Vec<Node> {
    added.insert(if prepend { added.len() } else { 0 }, leaf.clone());
    added
}

fn fits_run(label: Option<(&[u8], usize)>, value: &[u8]) -> bool {
    packed::is_small(value) && label.is_none_or(|(name, _)| packed::is_small(name))
}

/// Collects items into leaves.
struct LeafBuilder {
    kind: u8,
    /// The size at which the body of a run ends.
    run_bytes: usize,
    leaves: Vec<Node>,
    /// The open run, with its ranks and the number of its items.
    run: Vec<u8>,
    ranks: Vec<u8>,
    count: usize,
}

impl LeafBuilder {
    fn new(kind: u8, total_bytes: usize) -> LeafBuilder {
        // A run that overflows is split near its middle, and new runs have room to grow.
        let run_bytes = match total_bytes.div_ceil(RUN_BYTES_MAX) {
            ..=1 => RUN_BYTES_MAX,
            2 => RUN_BYTES_MAX * 5 / 8,
            _ => RUN_BYTES_MAX * 7 / 8,
        };
        let mut run = Vec::with_capacity(2 * RUN_BYTES_MAX);
        packed::open(&mut run, kind);
        let ranks = Vec::with_capacity(if kind == OBJECT { RUN_BYTES_MAX / 2 } else { 0 });
        LeafBuilder { kind, run_bytes, leaves: Vec::new(), run, ranks, count: 0 }
    }

    fn push(&mut self, label: Option<(&[u8], usize)>, value: &[u8]) {
        let bytes = label.map_or(0, |(name, _)| name.len()) + value.len();
        if self.run.len() + bytes > packed::LONG_HEAD_BYTES + self.run_bytes {
            self.end_run();
        }
        if !fits_run(label, value) {
            let label = label.map(|(name, rank)| (name.into(), rank));
            return self.leaves.push(large(Large { label, value: Document::from_packed(value) }));
        }
        if let Some((name, rank)) = label {
            self.run.extend_from_slice(name);
            packed::put_count(&mut self.ranks, rank);
        }
        self.run.extend_from_slice(value);
        self.count += 1;
    }

    fn end_run(&mut self) {
        if self.count == 0 {
            return;
        }
        match self.kind {
            ARRAY => numbers::close_array(&mut self.run, 0),
            _ => packed::close(&mut self.run, 0),
        }
        self.run.append(&mut self.ranks);
        self.leaves.push(run(&self.run, std::mem::take(&mut self.count)));
        self.run.clear();
        packed::open(&mut self.run, self.kind);
    }

    fn finish(mut self) -> Vec<Node> {
        self.end_run();
        self.leaves
    }
}
