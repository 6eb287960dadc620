//! The encoding of a large sorted set: a hash table from member to score, and a B+tree ordered by
//! score and member.

use super::super::walk::{Piece, TableWalk};
use super::Gathered;
use super::item::Item;
use super::member::Member;
use super::tree::Tree;
use crate::codec::put_bytes;
use crate::defrag::{Defrag, Relocate};
use crate::hash::Hasher64;
use crate::table::{Probe, Table};

pub(super) struct Large {
    table: Table<Member>,
    tree: Tree,
    /// Memory used by the members. Excludes removed members still held as tree separators: at most
    /// one per leaf, so under 2 %.
    member_bytes: usize,
    /// Iterates over the table, since the tree cannot track visited members.
    walk: Option<Box<TableWalk>>,
}

fn put_member(member: &Member, out: &mut Vec<u8>) {
    out.extend_from_slice(&member.score().to_bits().to_le_bytes());
    put_bytes(out, member.bytes());
}

impl Large {
    pub(super) fn new(hasher: &Hasher64) -> Self {
        Self { table: Table::new(hasher.clone()), tree: Tree::new(), member_bytes: 0, walk: None }
    }

    /// Builds the tree for members that are already in `table`.
    pub(super) fn from_table(
        table: Table<Member>,
        mut items: Vec<Item>,
        member_bytes: usize,
    ) -> Self {
        items.sort_unstable_by(Item::compare_to);
        Self { table, tree: Tree::from_sorted(items), member_bytes, walk: None }
    }

    pub(super) fn len(&self) -> usize {
        self.table.len()
    }

    pub(super) fn tree(&self) -> &Tree {
        &self.tree
    }

    pub(super) fn score(&self, member: &[u8]) -> Option<f64> {
        self.table.get(self.table.hash(member), member).map(Member::score)
    }

    pub(super) fn prefetch_all<'k>(&self, members: impl Iterator<Item = &'k [u8]>) {
        self.table.prefetch(members);
    }

    pub(super) fn rank(&self, member: &[u8]) -> Option<usize> {
        self.score(member).map(|score| self.tree.rank(score, member))
    }

    pub(super) fn set(&mut self, member: &[u8], score: f64) -> Option<f64> {
        let hash = self.table.hash(member);
        self.before_change(hash, member);
        match self.table.probe(hash, member) {
            Probe::Occupied(mut entry) => {
                let old = entry.get().score();
                if old != score {
                    drop(self.tree.remove(old, member));
                    entry.get_mut().set_score(score);
                    self.tree.insert(entry.get().clone());
                }
                Some(old)
            }
            Probe::Vacant(vacant) => {
                let member = Member::new(score, member);
                self.member_bytes += member.memory_bytes();
                self.tree.insert(member.clone());
                vacant.insert(member);
                None
            }
        }
    }

    pub(super) fn remove(&mut self, member: &[u8]) -> Option<f64> {
        let hash = self.table.hash(member);
        self.before_change(hash, member);
        let removed = self.table.remove(hash, member)?;
        self.tree.remove(removed.score(), member);
        self.member_bytes -= removed.memory_bytes();
        Some(removed.score())
    }

    /// Removes the member at `rank`, which must exist.
    pub(super) fn remove_at(&mut self, rank: usize, removed: &mut impl FnMut(&[u8], f64)) {
        let item = self.tree.remove_at(rank).expect("the caller has clamped the range");
        let hash = self.table.hash(item.bytes());
        self.before_change(hash, item.bytes());
        let member = self.table.remove(hash, item.bytes()).expect("a tree member is in the table");
        self.member_bytes -= member.memory_bytes();
        removed(member.bytes(), member.score());
    }

    pub(super) fn scan(
        &self,
        cursor: u64,
        at_least: usize,
        mut visit: impl FnMut(&[u8], f64),
    ) -> u64 {
        self.table.scan(cursor, at_least, |member| visit(member.bytes(), member.score()))
    }

    pub(super) fn memory_bytes(&self) -> usize {
        let walk = self.walk.as_ref().map_or(0, |walk| walk.memory_bytes());
        self.table.memory_bytes() + self.tree.memory_bytes() + self.member_bytes + walk
    }

    pub(super) fn drain_slice(&mut self, max: usize) -> bool {
        // Drain the tree first. That drops references; draining the table frees the members.
        let Self { table, tree, member_bytes, .. } = self;
        if tree.len > 0 {
            tree.drain_slice(max);
            return false;
        }
        table.drain_slice(max, |member| *member_bytes -= member.memory_bytes())
    }

    /// References that [`Self::drain_slice`] has yet to free: each member is in the tree and in the
    /// table.
    pub(super) fn undrained(&self) -> usize {
        self.tree.len + self.table.len()
    }

    pub(super) fn begin_walk(&mut self) {
        self.walk = Some(TableWalk::begin(&mut self.table));
    }

    pub(super) fn next_piece(&mut self) -> Option<Piece> {
        self.walk.as_mut()?.next_piece(&mut self.table, put_member)
    }

    pub(super) fn end_walk(&mut self) {
        self.walk = None;
        self.table.end_walk();
    }

    #[inline]
    fn before_change(&mut self, hash: u64, member: &[u8]) {
        if let Some(walk) = &mut self.walk {
            walk.copy_before(&mut self.table, hash, member, put_member);
        }
    }

    /// Inserts in ascending order, which fills the tree's leaves.
    pub(super) fn copy(&self) -> Self {
        let mut copy = Gathered::with_room(self.len(), self.table.hasher());
        for item in self.tree.range(0..usize::MAX) {
            copy.add(item.bytes(), item.score());
        }
        copy.into_large()
    }

    #[cfg(test)]
    pub(super) fn check(&self) {
        self.tree.check();
        let bytes: usize = self.table.iter().map(Member::memory_bytes).sum();
        assert_eq!(bytes, self.member_bytes);
        assert_eq!(self.tree.range(0..usize::MAX).count(), self.table.len());
        for member in self.table.iter() {
            let rank = self.tree.rank(member.score(), member.bytes());
            let found = self.tree.range(rank..rank + 1).next().map(|item| item.bytes());
            assert_eq!(found, Some(member.bytes()));
        }
    }
}

impl Relocate for Large {
    fn relocate(&mut self, defrag: &mut Defrag) -> bool {
        let Large { table, tree, .. } = self;
        defrag.each(2, |defrag, part| match part {
            0 => table.relocate(defrag),
            _ => tree.relocate(defrag, &mut |moved| {
                let handle = table.get_mut(table.hash(moved.bytes()), moved.bytes());
                let handle = handle.expect("a tree member is in the table");
                let old = std::mem::replace(handle, moved.clone());
                handle.set_tag(old.tag());
            }),
        })
    }
}
