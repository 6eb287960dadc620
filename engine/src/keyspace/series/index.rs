//! The series of one database in a shard, by label. It is derived from the keys, and never stored.
//!
//! A *term* is the hash of a label's name and value. Queries check the labels of what they find.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Excluded, Included, Unbounded};
use std::sync::Arc;

use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use crate::keyspace::shard::Database;
use crate::keyspace::{Entry, Shard};
use crate::table::alloc_size;
use crate::types::series::data::{Series, labels_in};

/// The memory of an element of each tree, whose nodes are a little over half full.
const KEY_BYTES: usize = 62;
const POSTING_BYTES: usize = 52;

#[derive(Default)]
pub(crate) struct LabelIndex {
    terms_by_key: BTreeMap<Arc<[u8]>, Box<[u64]>>,
    postings: BTreeSet<(u64, Arc<[u8]>)>,
    pub bytes: usize,
}

pub(super) fn term(name: &[u8], value: &[u8]) -> u64 {
    xxh3_64_with_seed(value, xxh3_64(name))
}

pub(crate) fn terms_of(entry: &Entry) -> Box<[u64]> {
    let Some(series) = entry.resident().and_then(Series::in_value) else { return Box::default() };
    labels_in(&series.details().labels).map(|(name, value)| term(name, value)).collect()
}

impl LabelIndex {
    /// The keys after `previous` that have a term or, without one, any label.
    pub(crate) fn keys(
        &self,
        term: Option<u64>,
        previous: Option<Arc<[u8]>>,
    ) -> Box<dyn Iterator<Item = &Arc<[u8]>> + '_> {
        let start = previous.map_or_else(|| Included(Arc::default()), Excluded);
        let Some(term) = term else {
            return Box::new(self.terms_by_key.range((start, Unbounded)).map(|it| it.0));
        };
        let postings = self.postings.range((start.map(|key| (term, key)), Unbounded));
        Box::new(postings.take_while(move |it| it.0 == term).map(|it| &it.1))
    }

    /// Frees up to `max` elements, and returns their number.
    pub(crate) fn drain_slice(&mut self, max: usize) -> usize {
        let mut pop =
            || self.postings.pop_last().is_some() || self.terms_by_key.pop_last().is_some();
        (0..max).take_while(|_| pop()).count()
    }
}

impl Database {
    pub(crate) fn set_terms(&mut self, key: &[u8], terms: &[u64]) {
        let bytes = |terms: &[u64]| {
            alloc_size(16 + key.len())
                + KEY_BYTES
                + size_of_val(terms)
                + POSTING_BYTES * terms.len()
        };
        let old = self.labels.as_ref().and_then(|index| index.terms_by_key.get(key));
        if old.map_or(&[][..], |old| old) == terms {
            return;
        }
        let index = self.labels.get_or_insert_default();
        if let Some((key, old)) = index.terms_by_key.remove_entry(key) {
            old.iter().for_each(|term| _ = index.postings.remove(&(*term, key.clone())));
            index.bytes -= bytes(&old);
        }
        if !terms.is_empty() {
            let key: Arc<[u8]> = key.into();
            index.postings.extend(terms.iter().map(|term| (*term, key.clone())));
            index.terms_by_key.insert(key, terms.into());
            index.bytes += bytes(terms);
        }
        self.labels.take_if(|index| index.terms_by_key.is_empty());
    }
}

impl Shard {
    /// Call for an entry that is about to be inserted.
    #[inline]
    pub(crate) fn index_new_series(&mut self, db: u16, entry: &Entry) {
        if let Some(series) = entry.resident().and_then(Series::in_value) {
            self.links.add(entry.key(), series);
            self.update_database(db, |database| database.set_terms(entry.key(), &terms_of(entry)));
        }
    }

    /// Call after a series was removed, or its labels or rules have changed.
    #[cold]
    pub(crate) fn reindex_series(&mut self, db: u16, key: &[u8]) {
        let table = &self.databases[db].table;
        let entry = table.get(table.hash(key), key);
        if let Some(series) = entry.and_then(Entry::resident).and_then(Series::in_value) {
            self.links.add(key, series);
        }
        let terms = entry.map(terms_of).unwrap_or_default();
        self.update_database(db, |database| database.set_terms(key, &terms));
    }
}
