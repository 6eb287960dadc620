//! The entries since the last base began, from which the next base is made incrementally.
//!
//! Entries that do not fit in memory are stored early, as parts. They are named after the next log
//! object, so sweeps spare them until a later base exists.

use crate::Result;
use crate::catalogue::{Image, base_name};
use crate::limits::{IMAGE_BYTES_PER_PART, INCREMENTS_BYTES_MAX, INCREMENTS_MAX};
use crate::node::StepInput;
use crate::object::{self, Record};
use crate::store::ObjectStore;

/// Beyond this, parts cannot be stored or an entry is huge, and a shard's increment is given up.
const BUFFERED_BYTES_MAX: usize = 4 * INCREMENTS_BYTES_MAX;

#[derive(Default)]
pub struct Increments {
    /// `None` for a shard whose next image will be a checkpoint.
    pub by_shard: Vec<Option<Increment>>,
    buffered_bytes: usize,
}

#[derive(Clone, Default)]
pub struct Increment {
    /// The stored parts, their size in the store, and the entries after them.
    pub parts: Vec<String>,
    pub stored_bytes: u64,
    pub body: Vec<u8>,
    /// The size of all entries.
    pub bytes: u64,
}

impl Increments {
    pub fn new(shard_count: usize) -> Increments {
        Increments { by_shard: vec![Some(Increment::default()); shard_count], buffered_bytes: 0 }
    }

    pub fn add(&mut self, record: Record<'_>) {
        let shard = usize::from(record.shard);
        let Some(Some(increment)) = self.by_shard.get_mut(shard) else { return };
        if self.buffered_bytes + record.bytes.len() > BUFFERED_BYTES_MAX {
            return self.give_up(shard);
        }
        let before = increment.body.len();
        record.put(&mut increment.body);
        increment.bytes += (increment.body.len() - before) as u64;
        self.buffered_bytes += increment.body.len() - before;
    }

    /// Stores the largest buffers until the rest is within the limits. `images` are those that the
    /// entries follow, as far as they are known.
    pub fn spill(
        &mut self,
        store: &dyn ObjectStore,
        images: &[Image],
        next_object: u64,
        input: &StepInput,
    ) -> Result<()> {
        let len = |it: &Option<Increment>| it.as_ref().map(|it| it.body.len());
        while let Some((shard, Some(largest))) =
            self.by_shard.iter_mut().enumerate().max_by_key(|(_, it)| len(it))
            && (largest.body.len() > input.policy.object_bytes
                || self.buffered_bytes > INCREMENTS_BYTES_MAX)
        {
            if images.get(shard).is_some_and(|image| !largest.is_worthwhile(image)) {
                self.give_up(shard);
                continue;
            }
            let name = format!("{}/entries-{shard}", base_name(next_object, input.nonce));
            let bytes = object::seal(&name, &(), &largest.body);
            if !object::create(store, &name, &bytes)? {
                return Err(format!("object {name} has different content in the store"));
            }
            largest.parts.push(name);
            largest.stored_bytes += bytes.len() as u64;
            self.buffered_bytes -= std::mem::take(&mut largest.body).len();
        }
        Ok(())
    }

    fn give_up(&mut self, shard: usize) {
        self.buffered_bytes -= self.by_shard[shard].take().map_or(0, |it| it.body.len());
    }
}

impl Increment {
    /// Entries are slower to restore than a checkpoint, so they may add half of its size.
    pub fn is_worthwhile(&self, image: &Image) -> bool {
        let parts_max = (image.payload_bytes / IMAGE_BYTES_PER_PART) as usize + INCREMENTS_MAX;
        image.increment_bytes + self.bytes <= image.payload_bytes / 2
            && image.parts.len() + self.parts.len() <= parts_max
    }
}
