//! A sorted map whose copies share most of their memory, so that an edit copies one chunk.

use std::sync::Arc;

use super::Bytes;

/// The square root of the number of records that a section may have.
const CHUNK_LEN_MAX: usize = 128;

type Chunk = Arc<Vec<(Bytes, Bytes)>>;

/// Invariant: the chunks are sorted, and none is empty.
#[derive(Clone, Default, Eq)]
pub struct SharedMap {
    chunks: Vec<Chunk>,
    len: usize,
}

impl SharedMap {
    pub fn len(&self) -> usize {
        self.len
    }

    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    pub fn get(&self, name: &[u8]) -> Option<&Bytes> {
        let (chunk, at) = self.find(name);
        at.ok().map(|at| &self.chunks[chunk][at].1)
    }

    pub fn contains_key(&self, name: &[u8]) -> bool {
        self.get(name).is_some()
    }

    pub fn iter(&self) -> impl Iterator<Item = (&Bytes, &Bytes)> + Clone {
        self.chunks.iter().flat_map(pairs)
    }

    pub fn keys(&self) -> impl Iterator<Item = &Bytes> {
        self.iter().map(|(name, _)| name)
    }

    pub fn values(&self) -> impl Iterator<Item = &Bytes> {
        self.iter().map(|(_, value)| value)
    }

    /// The records that `other` lacks, or has with another value. Shared chunks are skipped.
    pub fn difference<'a>(
        &'a self,
        other: &'a SharedMap,
    ) -> impl Iterator<Item = (&'a Bytes, &'a Bytes)> {
        let is_shared = |(ours, theirs): &(&Chunk, &Chunk)| Arc::ptr_eq(ours, theirs);
        let first = self.chunks.iter().zip(&other.chunks).take_while(is_shared).count();
        let (ours, theirs) = (&self.chunks[first..], &other.chunks[first..]);
        let tail = ours.iter().rev().zip(theirs.iter().rev()).take_while(is_shared).count();
        let mut theirs = theirs.iter().flat_map(pairs).peekable();
        ours[..ours.len() - tail].iter().flat_map(pairs).filter(move |(name, value)| {
            while theirs.next_if(|it| !Arc::ptr_eq(it.0, name) && it.0 < *name).is_some() {}
            let same = |one: &Bytes, other: &Bytes| Arc::ptr_eq(one, other) || one == other;
            theirs.next_if(|it| same(it.0, name) && same(it.1, value)).is_none()
        })
    }

    /// Sets or removes a record.
    pub(super) fn set(&mut self, name: Bytes, value: Option<Bytes>) {
        let (chunk_index, at) = self.find(&name);
        if self.chunks.is_empty() {
            self.chunks.push(Chunk::default());
        }
        self.len = self.len + usize::from(value.is_some()) - usize::from(at.is_ok());
        let chunk = Arc::make_mut(&mut self.chunks[chunk_index]);
        chunk
            .splice(at.map_or_else(|at| at..at, |at| at..at + 1), value.map(|value| (name, value)));
        if chunk.len() > CHUNK_LEN_MAX {
            let upper = chunk.split_off(CHUNK_LEN_MAX / 2);
            self.chunks.insert(chunk_index + 1, Arc::new(upper));
        } else if chunk.is_empty() {
            self.chunks.remove(chunk_index);
        }
    }

    fn find(&self, name: &[u8]) -> (usize, Result<usize, usize>) {
        let chunk_index =
            self.chunks.partition_point(|chunk| *chunk[0].0 <= *name).saturating_sub(1);
        let search = |chunk: &Chunk| chunk.binary_search_by(|(key, _)| key[..].cmp(name));
        (chunk_index, self.chunks.get(chunk_index).map_or(Err(0), search))
    }
}

impl PartialEq for SharedMap {
    fn eq(&self, other: &SharedMap) -> bool {
        self.len == other.len && self.difference(other).next().is_none()
    }
}

fn pairs(chunk: &Chunk) -> impl Iterator<Item = (&Bytes, &Bytes)> + Clone {
    chunk.iter().map(|(name, value)| (name, value))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::rng::Rng;

    #[test]
    fn edit_matches_a_btree_and_leaves_the_other_chunks_shared() {
        let mut map = SharedMap::default();
        let mut model = BTreeMap::new();
        let mut rng = Rng::new(1);
        for step in 0..8000_u32 {
            let name = Bytes::from(rng.below(600).to_be_bytes());
            let before = map.clone();
            let value = (step < 2000).then(|| Bytes::from(step.to_be_bytes()));
            map.set(name.clone(), value.clone());
            let old = model.remove(&name);
            model.extend(value.clone().map(|value| (name, value)));
            assert!(map.iter().eq(&model) && map.len() == model.len());
            assert!(map.difference(&before).map(|it| it.1).eq(&value));
            assert!(before.difference(&map).map(|it| it.1).eq(&old));
            assert!(map.chunks.iter().filter(|it| Arc::strong_count(it) == 1).count() <= 2);
        }
    }
}
