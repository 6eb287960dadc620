//! Makes the images of an incremental base: the last base's parts, plus the entries since.
//!
//! The entries come from the archive's own log objects. So any node can do this after a restart or
//! failover, and nothing stays in memory between two bases.

use std::ops::Range;

use crate::Result;
use crate::catalogue::{Catalogue, Image, Request, log_name};
use crate::inspection::{fetch_images, lasting};
use crate::limits::{
    IMAGE_BYTES_PER_PART, INCREMENTS_BYTES_MAX, INCREMENTS_MAX, LOG_BYTES_PER_IMAGE_BYTE,
    OBJECT_BYTES, REQUESTS_PER_STEP_MAX,
};
use crate::node::StepInput;
use crate::object::{self, Kind, Record};
use crate::store::ObjectStore;

pub(crate) struct Increments {
    /// The new base.
    pub request: Request,
    /// The name of the base that it extends. Empty for a full base.
    pub previous: String,
    /// `None` for a shard that needs a checkpoint.
    by_shard: Vec<Option<Increment>>,
    unread_objects: Range<u64>,
    read_bytes: u64,
}

struct Increment {
    /// It counts the entries in `body` too.
    image: Image,
    /// The shard's last entry with changes.
    last_index: u64,
    body: Vec<u8>,
    stored_bytes: u64,
}

impl Catalogue {
    /// The name of the newest base, if it and the log objects since then restore all shards.
    pub(crate) fn extensible_base(&self) -> Option<&str> {
        let base = self.bases.last().filter(|_| self.is_whole())?;
        self.splits.last().is_none_or(|split| split.cut < base.from.number).then_some(&base.name)
    }
}

impl Increments {
    /// For a base that reuses nothing. `next` is the catalogue of the next log object, to which it
    /// adds no entry yet.
    pub(crate) fn none(next: &Catalogue, nonce: u64) -> Increments {
        let indexes = next.shards.iter().map(|position| position.index).collect();
        Increments {
            request: Request { first_object: next.object, nonce, indexes },
            previous: String::new(),
            by_shard: Vec::new(),
            unread_objects: 0..0,
            read_bytes: 0,
        }
    }

    /// For a base that extends the newest one, if that is possible.
    pub(crate) fn new(store: &dyn ObjectStore, next: &Catalogue, nonce: u64) -> Result<Increments> {
        let mut increments = Increments::none(next, nonce);
        let Some(base) = next.extensible_base().and(next.bases.last()) else {
            return Ok(increments);
        };
        let images = fetch_images(store, base)?.ok().filter(|it| it.len() == next.shards.len());
        let shards = images.into_iter().flatten().zip(&next.shards);
        increments.by_shard.extend(shards.map(|(image, position)| {
            let last_index = position.last.0;
            Some(Increment { image, last_index, body: Vec::new(), stored_bytes: 0 })
        }));
        increments.previous.clone_from(&base.name);
        increments.unread_objects = base.first_object..next.object;
        Ok(increments)
    }

    /// Reads log objects and stores parts, about one object's worth. Returns whether all is stored.
    pub(crate) fn step(&mut self, store: &dyn ObjectStore, input: &StepInput) -> Result<bool> {
        let (object_bytes, folder) = (input.policy.object_bytes, self.request.base_name());
        let mut moved_bytes = 0;
        for _ in 0..REQUESTS_PER_STEP_MAX {
            let is_reading = self.keeps_reading();
            let bytes_max = if is_reading { INCREMENTS_BYTES_MAX.min(2 * object_bytes) } else { 0 };
            let buffered_bytes: usize = self.by_shard.iter().map(buffered_bytes_of).sum();
            let buffers = self.by_shard.iter_mut().enumerate();
            moved_bytes += match buffers.max_by_key(|(_, it)| buffered_bytes_of(it)) {
                Some((shard, Some(largest)))
                    if buffered_bytes > bytes_max || largest.body.len() >= object_bytes =>
                {
                    largest.store_part(store, &folder, shard)?
                }
                _ if is_reading => self.read_object(store)?,
                _ => return Ok(true),
            };
            if moved_bytes >= object_bytes {
                break;
            }
        }
        Ok(false)
    }

    /// Once all is stored: a shard's image, and the size of its new parts.
    pub(crate) fn image(&self, shard: usize) -> Option<(Image, u64)> {
        let Increment { image, stored_bytes, .. } = self.by_shard.get(shard)?.as_ref()?;
        let index = image.index.max(self.request.indexes[shard]);
        Some((Image { index, ..image.clone() }, *stored_bytes))
    }

    /// Gives up the incomplete shards if their entries are missing, or not worth the search.
    fn keeps_reading(&mut self) -> bool {
        let incomplete = || self.by_shard.iter().flatten().filter(|it| it.is_incomplete());
        let image_bytes =
            incomplete().fold(0, |sum, it| it.image.payload_bytes.saturating_add(sum));
        let bytes_max = image_bytes.saturating_mul(LOG_BYTES_PER_IMAGE_BYTE);
        if self.unread_objects.is_empty() || self.read_bytes > bytes_max.max(OBJECT_BYTES as u64) {
            self.by_shard.iter_mut().for_each(|slot| _ = slot.take_if(|it| it.is_incomplete()));
        }
        self.by_shard.iter().flatten().any(Increment::is_incomplete)
    }

    /// Returns the size of the object's body.
    fn read_object(&mut self, store: &dyn ObjectStore) -> Result<usize> {
        let name = log_name(self.unread_objects.start);
        let body = store.require(&name).and_then(|bytes| object::body(&name, &bytes));
        let Ok(body) = lasting(body)? else {
            self.unread_objects = 0..0;
            return Ok(0);
        };
        let mut rest = &body[..];
        while let Some(record) = Record::take(&mut rest) {
            if let Some(slot) = self.by_shard.get_mut(usize::from(record.shard)) {
                slot.take_if(|increment| !increment.add(record));
            }
        }
        self.unread_objects.start += 1;
        if !rest.is_empty() {
            self.by_shard.clear();
        }
        self.read_bytes += body.len() as u64;
        Ok(body.len())
    }
}

impl Increment {
    fn is_incomplete(&self) -> bool {
        self.image.index < self.last_index
    }

    /// Returns whether the increment is still worthwhile. Entries are slower to restore than a
    /// checkpoint, so they may add half of its size.
    fn add(&mut self, record: Record<'_>) -> bool {
        let image = &mut self.image;
        // The checkpoint may have the entry, and spread leaders may repeat it.
        if record.kind != Kind::Entry || record.index <= image.index {
            return true;
        }
        let before = self.body.len();
        record.put(&mut self.body);
        let added_bytes = (self.body.len() - before) as u64;
        image.increment_bytes = image.increment_bytes.saturating_add(added_bytes);
        image.index = record.index;
        let parts_max = (image.payload_bytes / IMAGE_BYTES_PER_PART) as usize + INCREMENTS_MAX;
        image.increment_bytes <= image.payload_bytes / 2 && image.parts.len() <= parts_max
    }

    /// Returns the size of the part's body. A repeated call stores the same object.
    fn store_part(&mut self, store: &dyn ObjectStore, folder: &str, shard: usize) -> Result<usize> {
        let name = format!("{folder}/entries-{shard}-{}", self.image.index);
        let bytes = object::seal(&name, &(), &self.body);
        if !object::create(store, &name, &bytes)? {
            return Err(format!("object {name} has different content in the store").into());
        }
        self.image.parts.push(name);
        self.stored_bytes += bytes.len() as u64;
        Ok(std::mem::take(&mut self.body).len())
    }
}

fn buffered_bytes_of(increment: &Option<Increment>) -> usize {
    increment.as_ref().map_or(0, |it| it.body.len())
}
