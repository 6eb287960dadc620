//! Uploads a base (a snapshot of all shards), one part per step. A shard with few changes reuses
//! the last base's parts plus the entries since. Other shards upload a checkpoint.
//!
//! Invariant: each entry after a shard's image is in the base's first log object or a later one.
//!
//! An image is one shard's snapshot in a base. A cut is a restore point: one log index per shard.

use faults::Fault;

use crate::Result;
use crate::catalogue::{Base, Catalogue, Cut, Image, Point};
use crate::image::ImageReader;
use crate::increments::Increments;
use crate::node::{NodeFiles, StepInput};
use crate::object;
use crate::store::ObjectStore;

#[derive(Default)]
pub(crate) struct Bases {
    upload: Option<Upload>,
    is_requested: bool,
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
    increments: Increments,
    /// By shard: the index that its checkpoint must reach.
    min_indexes: Vec<u64>,
    images: Vec<Image>,
    /// The checkpoint being uploaded.
    reader: Option<ImageReader>,
    part_count: usize,
    unsent: Option<(String, Vec<u8>)>,
    has_manifest: bool,
}

impl Bases {
    /// Requests a full base that reuses no earlier parts.
    pub(crate) fn begin_whole(&mut self) {
        *self = Bases { is_requested: true, ..Bases::default() };
    }

    pub(crate) fn is_uploaded(&self) -> bool {
        self.upload.as_ref().is_some_and(|it| it.has_manifest && it.unsent.is_none())
    }

    /// Whether every image of the uploaded base has this index.
    pub(crate) fn ends_at(&self, index: u64) -> bool {
        self.upload.iter().flat_map(|it| &it.images).all(|image| image.index == index)
    }

    /// Takes the base if it is fully stored and no image is newer than `cut`.
    pub(crate) fn take_finished(&mut self, cut: &Cut) -> Option<Base> {
        let upload = self.upload.take_if(|upload| {
            let reached =
                upload.images.iter().zip(&cut.indexes).all(|(image, index)| image.index <= *index);
            upload.has_manifest && upload.unsent.is_none() && reached
                || Fault::BaseTooEarly.is_injected()
        })?;
        Some(upload.base)
    }

    /// `next` is the catalogue of the log object that is not written yet.
    pub(crate) fn step(
        &mut self,
        store: &dyn ObjectStore,
        files: &mut dyn NodeFiles,
        next: &Catalogue,
        input: &StepInput,
    ) -> Result<Need> {
        if std::mem::take(&mut self.is_requested) {
            self.upload = Some(Upload::new(Increments::none(next, input.nonce)));
        } else if self.upload.is_none() && next.is_base_due(input.policy.base_every_ms) {
            self.upload = Some(Upload::new(Increments::new(store, next, input.nonce)?));
        }
        let Some(upload) = &mut self.upload else { return Ok(Need::Nothing) };
        if !upload.increments.step(store, input)? {
            return Ok(Need::Step);
        }
        if upload.unsent.is_none()
            && !upload.has_manifest
            && let Some(shard) = upload.prepare(files, input)?
        {
            return Ok(Need::Checkpoint(shard));
        }
        if let Some((name, bytes)) = &upload.unsent {
            if !object::create(store, name, bytes)? {
                let error = format!("object {name} has different content in the store");
                *self = Bases::default();
                return Err(error.into());
            }
            upload.base.bytes += bytes.len() as u64;
            upload.unsent = None;
        }
        Ok(if upload.has_manifest { Need::Cut } else { Need::Step })
    }
}

impl Upload {
    fn new(increments: Increments) -> Upload {
        let request = &increments.request;
        let (name, first_object) = (request.base_name(), request.first_object);
        Upload {
            base: Base { name, first_object, bytes: 0, from: Point::default() },
            min_indexes: request.indexes.clone(),
            increments,
            images: Vec::new(),
            reader: None,
            part_count: 0,
            unsent: None,
            has_manifest: false,
        }
    }

    /// Makes the next object, or names the shard that needs a newer checkpoint.
    fn prepare(&mut self, files: &mut dyn NodeFiles, input: &StepInput) -> Result<Option<u16>> {
        let shard = self.images.len() - usize::from(self.reader.is_some());
        let mut body = Vec::new();
        if shard == self.min_indexes.len() {
            let name = self.base.manifest_name();
            let bytes = object::seal(&name, &self.images, &[]);
            self.unsent = Some((name, bytes));
            self.has_manifest = true;
            return Ok(None);
        }
        if let Some((image, stored_bytes)) = self.increments.image(shard) {
            self.images.push(image);
            self.base.bytes += stored_bytes;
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
                let wanted = (shard, &mut self.min_indexes[usize::from(shard)]);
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
