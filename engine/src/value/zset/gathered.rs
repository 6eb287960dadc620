//! Bulk-loads a sorted set from unordered members: sorts once, then builds the tree bottom-up.

use std::ops::Deref;

use super::item::Item;
use super::large::Large;
use super::member::Member;
use super::{Repr, ZSet};
use crate::hash::Hasher64;
use crate::table::{Probe, Table};
use crate::value::compact::Form;
use crate::value::limits::EncodingLimits;
use crate::value::thin::ThinBox;

pub struct Gathered {
    table: Table<Member>,
    items: Vec<Item>,
    member_bytes: usize,
}

impl ZSet {
    /// Builds a sorted set from distinct members in any order. No score is NaN.
    pub(crate) fn from_distinct<M: Deref<Target = [u8]>>(
        members: impl ExactSizeIterator<Item = (M, f64)>,
        limits: &EncodingLimits,
        hasher: &Hasher64,
    ) -> ZSet {
        let mut gathered = Gathered::with_room(members.len(), hasher);
        for (member, score) in members {
            gathered.add(&member, score);
        }
        gathered.into_zset(limits, hasher)
    }
}

impl Gathered {
    pub(crate) fn with_room(len: usize, hasher: &Hasher64) -> Gathered {
        let table = Table::with_room(hasher.clone(), len);
        Gathered { table, items: Vec::with_capacity(len), member_bytes: 0 }
    }

    /// Adds a member; false if it is there already. The score is not NaN.
    pub fn add(&mut self, member: &[u8], score: f64) -> bool {
        match self.table.probe(self.table.hash(member), member) {
            Probe::Occupied(_) => false,
            Probe::Vacant(vacant) => {
                let member = Member::new(score, member);
                self.member_bytes += member.memory_bytes();
                self.items.push(Item::new(member.clone()));
                vacant.insert(member);
                true
            }
        }
    }

    /// Prefetches for adding this member.
    pub fn prefetch(&self, member: &[u8]) {
        self.table.prefetch_chunk(self.table.hash(member));
    }

    /// The sorted set, in the form that the limits ask for.
    pub(crate) fn into_zset(self, limits: &EncodingLimits, hasher: &Hasher64) -> ZSet {
        let fits_packed = self.items.len() <= limits.zset_max_listpack_entries
            && self.items.iter().all(|item| item.bytes().len() <= limits.zset_max_listpack_value);
        if fits_packed {
            let mut zset = ZSet::new();
            for item in &self.items {
                zset.set(item.bytes(), item.score(), limits, hasher);
            }
            return zset;
        }
        ZSet { repr: Repr::new(Form::B(ThinBox::new(self.into_large()))) }
    }

    pub(super) fn into_large(self) -> Large {
        Large::from_table(self.table, self.items, self.member_bytes)
    }
}
