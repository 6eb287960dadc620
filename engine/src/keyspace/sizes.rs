//! The sizes of a shard's values, for INFO keysizes. They are counted on request by a scan, so that
//! writes pay nothing for them.

use std::collections::BTreeMap;
use std::fmt::Write;

use super::entry::ValueRef;
use super::shard::Shard;
use super::space::string_of;

/// The fields of INFO, in their order.
const NAMES: [&str; 5] =
    ["strings_sizes", "lists_items", "sets_items", "zsets_items", "hashes_items"];

/// The number of keys by database, type and bin. Bin `n` has the sizes with `n` binary digits.
#[derive(Clone, Debug, Default)]
pub struct KeySizes(BTreeMap<(u16, u8, u8), u64>);

/// A count in progress. It has each key once that exists from its start to its end.
#[derive(Default)]
pub struct SizeCount {
    pub sizes: KeySizes,
    db: u16,
    cursor: u64,
}

impl SizeCount {
    /// Visits about `budget` keys, and subtracts them from it. Returns whether the count is done.
    pub fn advance(&mut self, shard: &Shard, budget: &mut usize) -> bool {
        while *budget > 0 {
            // A slice ends only between steps of the table, and each step costs something.
            let at_least = std::mem::replace(budget, *budget - 1);
            self.cursor = shard.database(self.db).table.scan(self.cursor, at_least, |entry| {
                *budget = budget.saturating_sub(1);
                if let Some((kind, size)) = entry.resident().and_then(size_of_value) {
                    let bin = size.bit_width() as u8;
                    *self.sizes.0.entry((self.db, kind, bin)).or_default() += 1;
                }
            });
            if self.cursor == 0 {
                let Some(next) = shard.databases.next_used(self.db) else { return true };
                self.db = next;
            }
        }
        false
    }
}

impl KeySizes {
    pub fn add(&mut self, other: &KeySizes) {
        other.0.iter().for_each(|(place, count)| *self.0.entry(*place).or_default() += count);
    }

    pub fn key_count(&self) -> u64 {
        self.0.values().sum()
    }

    /// The section of INFO, in the form of Redis 8.
    pub fn info(&self) -> String {
        let (mut text, mut line) = (String::from("# Keysizes"), None);
        for (&(db, kind, bin), count) in &self.0 {
            let _ = match line.replace((db, kind)) == Some((db, kind)) {
                true => write!(text, ","),
                false => write!(text, "\r\ndb{db}_distrib_{}:", NAMES[usize::from(kind)]),
            };
            let _ = match usize::from(bin).checked_sub(1) {
                None => write!(text, "0={count}"),
                Some(power) => {
                    let unit = ["", "K", "M", "G", "T", "P", "E"][power / 10];
                    write!(text, "{}{unit}={count}", 1 << (power % 10))
                }
            };
        }
        text + "\r\n"
    }
}

/// The index in [`NAMES`], and the bytes of a string or the elements of a collection.
fn size_of_value(value: ValueRef<'_>) -> Option<(u8, usize)> {
    Some(match value.plain() {
        ValueRef::List(list) => (1, list.len()),
        ValueRef::Set(set) => (2, set.len()),
        ValueRef::ZSet(zset) => (3, zset.len()),
        ValueRef::Hash(hash) => (4, hash.len()),
        other => (0, string_of(other).ok()?.bytes().len()),
    })
}
