//! Uploads a base (a snapshot of all shards), one part per step. A shard with few changes reuses
//! the last base's parts plus the entries since. Other shards upload a checkpoint.
//!
//! Invariant: each entry after a shard's image is in the base's first log object or a later one.
//!
//! An image is one shard's snapshot in a base. A cut is a restore point: one log index per shard.

use replication::fault::{Fault, is_injected};

use crate::Result;
use crate::catalogue::{Base, Catalogue, Cut, Image, Point, base_name};
use crate::image::ImageReader;
use crate::increments::{Increment, Increments};
use crate::node::{NodeFiles, StepInput};
use crate::object::{self, Record};
use crate::store::ObjectStore;

#[derive(Default)]
pub struct Bases {
    upload: Option<Upload>,
    is_requested: bool,
    /// The images of the last base of this archiver.
    last_images: Vec<Image>,
    increments: Increments,
}

/// What a base upload needs to make progress.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Need {
    #[default]
    Nothing,
    Step,
    Checkpoint(u16),
    /// The upload is complete, and awaits a cut (restore point) that covers it.
    Cut,
}

struct Upload {
    base: Base,
    /// By shard: the index that its image must reach, and its entries since the last base.
    targets: Vec<(u64, Option<Increment>)>,
    images: Vec<Image>,
    /// The checkpoint being uploaded.
    reader: Option<ImageReader>,
    part_count: usize,
    unsent: Option<(String, Vec<u8>)>,
    has_manifest: bool,
}

impl Bases {
    /// Requests a full base that reuses no earlier parts.
    pub fn begin_whole(&mut self) {
        *self = Bases { is_requested: true, ..Bases::default() };
    }

    /// Keeps an archived entry for the next incremental base.
    pub fn record_entry(&mut self, record: Record<'_>) {
        self.increments.add(record);
    }

    pub fn is_uploaded(&self) -> bool {
        self.upload.as_ref().is_some_and(|it| it.has_manifest && it.unsent.is_none())
    }

    /// Whether every image of the last finished base has this index.
    pub fn ends_at(&self, index: u64) -> bool {
        self.last_images.iter().all(|image| image.index == index)
    }

    /// Takes the base if it is fully stored and no image is newer than `cut`.
    pub fn take_finished(&mut self, cut: &Cut) -> Option<Base> {
        let upload = self.upload.take_if(|upload| {
            let reached =
                upload.images.iter().zip(&cut.indexes).all(|(image, index)| image.index <= *index);
            upload.has_manifest && upload.unsent.is_none() && reached
                || is_injected(Fault::BaseTooEarly)
        })?;
        self.last_images = upload.images;
        Some(upload.base)
    }

    /// `next` is the catalogue of the log object that is not written yet.
    pub fn step(
        &mut self,
        store: &dyn ObjectStore,
        files: &mut dyn NodeFiles,
        next: &Catalogue,
        input: &StepInput,
    ) -> Result<Need> {
        let is_due = next.is_base_due(input.policy.base_every_ms);
        if std::mem::take(&mut self.is_requested) || self.upload.is_none() && is_due {
            let last = std::mem::replace(&mut self.increments, Increments::new(input.shard_count));
            self.upload = Some(Upload::new(next, input.nonce, last.by_shard));
        }
        let images = self.upload.as_ref().map_or(&self.last_images[..], Upload::finished_images);
        self.increments.spill(store, images, next.object, input)?;
        let Some(upload) = &mut self.upload else { return Ok(Need::Nothing) };
        if upload.unsent.is_none()
            && !upload.has_manifest
            && let Some(shard) = upload.prepare(files, &self.last_images, input)?
        {
            return Ok(Need::Checkpoint(shard));
        }
        if let Some((name, bytes)) = &upload.unsent {
            if !object::create(store, name, bytes)? {
                let error = format!("object {name} has different content in the store");
                *self = Bases::default();
                return Err(error);
            }
            upload.base.bytes += bytes.len() as u64;
            upload.unsent = None;
        }
        Ok(if upload.has_manifest { Need::Cut } else { Need::Step })
    }
}

impl Upload {
    fn new(next: &Catalogue, nonce: u64, mut increments: Vec<Option<Increment>>) -> Upload {
        let name = base_name(next.object, nonce);
        increments.resize(next.shards.len(), None);
        Upload {
            base: Base { name, first_object: next.object, bytes: 0, from: Point::default() },
            targets: next.shards.iter().map(|position| position.index).zip(increments).collect(),
            images: Vec::new(),
            reader: None,
            part_count: 0,
            unsent: None,
            has_manifest: false,
        }
    }

    fn finished_images(&self) -> &[Image] {
        &self.images[..self.images.len() - usize::from(self.reader.is_some())]
    }

    /// Makes the next object, or names the shard that needs a newer checkpoint.
    fn prepare(
        &mut self,
        files: &mut dyn NodeFiles,
        last_images: &[Image],
        input: &StepInput,
    ) -> Result<Option<u16>> {
        let (shard, mut body) = (self.finished_images().len(), Vec::new());
        let Some((min_index, increment)) = self.targets.get_mut(shard) else {
            let name = self.base.manifest_name();
            let bytes = object::seal(&name, &self.images, &[]);
            (self.unsent, self.has_manifest) = (Some((name, bytes)), true);
            return Ok(None);
        };
        if let Some((last, increment)) = last_images
            .get(shard)
            .zip(increment.take())
            .filter(|(image, increment)| increment.is_worthwhile(image))
        {
            self.images.push(Image {
                parts: [&last.parts[..], &increment.parts].concat(),
                payload_bytes: last.payload_bytes,
                increment_bytes: last.increment_bytes + increment.bytes,
                index: *min_index,
            });
            self.base.bytes += increment.stored_bytes;
            body = increment.body;
        } else if !self
            .read_checkpoint(files, shard as u16, &mut body, input)
            .inspect_err(|_| self.images.truncate(shard))?
        {
            return Ok(Some(shard as u16));
        }
        if !body.is_empty() {
            let name = format!("{}/{:06}", self.base.name, self.part_count);
            self.part_count += 1;
            self.images[shard].parts.push(name.clone());
            self.unsent = Some((name.clone(), object::seal(&name, &(), &body)));
        }
        Ok(None)
    }

    /// Returns false if the shard has no recent enough checkpoint.
    fn read_checkpoint(
        &mut self,
        files: &mut dyn NodeFiles,
        shard: u16,
        body: &mut Vec<u8>,
        input: &StepInput,
    ) -> Result<bool> {
        let reader = match self.reader.take() {
            Some(reader) => reader,
            None => {
                let wanted = (shard, &mut self.targets[usize::from(shard)].0);
                let Some((reader, image)) = ImageReader::open(files, wanted, body, input)? else {
                    return Ok(false);
                };
                self.images.push(image);
                reader
            }
        };
        self.reader = reader.read(&mut self.images[usize::from(shard)], body, input)?;
        Ok(true)
    }
}
