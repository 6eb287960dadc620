//! A base (snapshot) with spread leaders. The catalogue requests it, each leader uploads the images
//! of its shards, and the first shard's leader joins them in a manifest.
//!
//! For an incremental base, the first shard's leader stores images before it makes the request.
//! The other leaders then upload only those that are still missing.
//!
//! An image is the backup of one shard. A cut is a restorable point in time.

use std::collections::{BTreeSet, VecDeque};

use crate::Result;
use crate::base::Need;
use crate::catalogue::{Base, Catalogue, Cut, Image, Point, Request};
use crate::image::ImageReader;
use crate::increments::Increments;
use crate::node::{NodeFiles, StepInput};
use crate::object::{self, fetch_head};
use crate::store::ObjectStore;

/// This node's part in one base.
pub(crate) struct JointBase {
    pub request: Request,
    /// By shard: the index that its checkpoint must reach.
    min_indexes: Vec<u64>,
    upload: Option<(ImageReader, Upload)>,
    unsent: VecDeque<(String, Vec<u8>)>,
    /// The base and its image indexes, once the manifest is stored.
    finished: Option<(Base, Vec<u64>)>,
}

struct Upload {
    image: Image,
    stored_bytes: u64,
    /// Two leaders of a shard may upload it at once.
    nonce: u64,
}

/// The incremental images of a base that is not requested yet.
pub(crate) struct Preparation {
    increments: Increments,
    next_shard: usize,
}

impl Preparation {
    pub(crate) fn new(
        store: &dyn ObjectStore,
        stored: &Catalogue,
        nonce: u64,
    ) -> Result<Preparation> {
        let next = Catalogue { object: stored.object + 1, ..stored.clone() };
        Ok(Preparation { increments: Increments::new(store, &next, nonce)?, next_shard: 0 })
    }

    /// False after a gap, a split or another base.
    pub(crate) fn extends(&self, catalogue: &Catalogue) -> bool {
        catalogue.extensible_base() == Some(&self.increments.previous)
    }

    /// The request to make, once all images are stored.
    pub(crate) fn finished(&self) -> Option<&Request> {
        Some(&self.increments.request).filter(|it| self.next_shard == it.indexes.len())
    }

    pub(crate) fn step(&mut self, store: &dyn ObjectStore, input: &StepInput) -> Result<()> {
        if self.finished().is_none() && self.increments.step(store, input)? {
            if let Some(image) = self.increments.image(self.next_shard) {
                let name = format!("{}{}", image_prefix(&self.increments.request), self.next_shard);
                store.create(&name, &object::seal(&name, &image, &[]))?;
            }
            self.next_shard += 1;
        }
        Ok(())
    }
}

impl JointBase {
    pub(crate) fn new(request: &Request) -> JointBase {
        let (request, min_indexes) = (request.clone(), request.indexes.clone());
        JointBase { request, min_indexes, upload: None, unsent: VecDeque::new(), finished: None }
    }

    /// The base, if it is fully stored and no image is newer than `cut`.
    pub(crate) fn finished_before(&self, cut: &Cut) -> Option<Base> {
        let (base, indexes) = self.finished.as_ref()?;
        indexes.iter().zip(&cut.indexes).all(|(image, cut)| image <= cut).then(|| base.clone())
    }

    /// Uploads at most one part.
    pub(crate) fn step(
        &mut self,
        store: &dyn ObjectStore,
        files: &mut dyn NodeFiles,
        input: &StepInput,
        leads_first_shard: bool,
    ) -> Result<Need> {
        if self.unsent.is_empty() {
            let mut body = Vec::new();
            let (reader, upload) = match self.upload.take() {
                Some(in_progress) => in_progress,
                None => {
                    let stored = self.stored_shards(store, input)?;
                    let mut led_shards = input.decided_indexes().map(|(shard, _)| shard);
                    let Some(next_shard) = led_shards.find(|shard| !stored.contains(shard)) else {
                        let can_finish = leads_first_shard && stored.len() == input.shard_count;
                        return if can_finish {
                            self.write_manifest(store, input)
                        } else {
                            Ok(Need::Nothing)
                        };
                    };
                    let wanted = (next_shard as u16, &mut self.min_indexes[next_shard]);
                    let Some((reader, image)) = ImageReader::open(files, wanted, &mut body, input)?
                    else {
                        return Ok(Need::Checkpoint(next_shard as u16));
                    };
                    (reader, Upload { image, stored_bytes: 0, nonce: input.nonce })
                }
            };
            self.prepare_part(reader, upload, body, input)?;
        }
        while let Some((name, bytes)) = self.unsent.front() {
            // If two leaders upload a shard, the first image wins.
            store.create(name, bytes)?;
            self.unsent.pop_front();
        }
        Ok(Need::Step)
    }

    fn prepare_part(
        &mut self,
        reader: ImageReader,
        mut upload: Upload,
        mut body: Vec<u8>,
        input: &StepInput,
    ) -> Result<()> {
        let shard = reader.shard;
        let rest = reader.read(&mut upload.image, &mut body, input)?;
        if !body.is_empty() {
            let (base, number) = (self.request.base_name(), upload.image.parts.len());
            let name = format!("{base}/{shard:05}-{:016x}-{number:06}", upload.nonce);
            let bytes = object::seal(&name, &(), &body);
            upload.stored_bytes += bytes.len() as u64;
            upload.image.parts.push(name.clone());
            self.unsent.push_back((name, bytes));
        }
        if rest.is_none() {
            let name = format!("{}{shard}", image_prefix(&self.request));
            let bytes = object::seal(&name, &(&upload.image, upload.stored_bytes), &[]);
            self.unsent.push_back((name, bytes));
        }
        self.upload = rest.map(|reader| (reader, upload));
        Ok(())
    }

    fn stored_shards(&self, store: &dyn ObjectStore, input: &StepInput) -> Result<BTreeSet<usize>> {
        let (folder, prefix) = (self.request.base_name() + "/", image_prefix(&self.request));
        let names = store.list(&folder, &prefix, usize::MAX)?;
        let shards = names.iter().filter_map(|name| name.strip_prefix(&prefix)?.parse().ok());
        Ok(shards.filter(|shard| *shard < input.shard_count).collect())
    }

    fn write_manifest(&mut self, store: &dyn ObjectStore, input: &StepInput) -> Result<Need> {
        if self.finished.is_none() {
            let fetch =
                |shard| fetch_head(store, &format!("{}{shard}", image_prefix(&self.request)));
            let all: Vec<(Image, u64)> =
                (0..input.shard_count).map(fetch).collect::<Result<_>>()?;
            let bytes = all.iter().fold(0, |sum, (_, bytes)| bytes.saturating_add(sum));
            let images: Vec<Image> = all.into_iter().map(|(image, _)| image).collect();
            let (name, first_object) = (self.request.base_name(), self.request.first_object);
            let base = Base { name, first_object, bytes, from: Point::default() };
            let name = base.manifest_name();
            // An earlier leader of the first shard may have written the same.
            store.create(&name, &object::seal(&name, &images, &[]))?;
            self.finished = Some((base, images.iter().map(|image| image.index).collect()));
        }
        Ok(Need::Cut)
    }
}

fn image_prefix(request: &Request) -> String {
    format!("{}/image-", request.base_name())
}
