//! Restores one shard from the objects of a plan. Shards are independent.
//!
//! It loads the shard's image (snapshot), then applies log entries up to the cut (restore point).

use engine::checkpoint::{Contents, Loader};
use engine::effect::decode::Decoder;
use engine::hash::Hasher64;
use engine::keyspace::{Shard, Shards};
use engine::replay::apply::{apply_effects, replay_batch};
use engine::settings::Settings;
use engine::shared::SharedBytes;

use crate::object::{self, Kind, Record};
use crate::online_split::ArchivedSplit;
use crate::plan::Plan;
use crate::selection::Selection;
use crate::store::ObjectStore;
use crate::{Error, Result};

pub struct Replay<'a> {
    plan: &'a Plan,
    settings: &'a Settings,
    shard: u16,
    /// The last entry to apply: the cut's, unless the caller changes it.
    pub through: u64,
    /// The last entry applied to the shard or, after a split, to each of its children.
    indexes: Vec<u64>,
    /// The splits that lie ahead.
    splits: &'a [ArchivedSplit],
    selection: Option<&'a Selection>,
    loader: Option<Loader>,
    shards: Shards,
}

impl<'a> Replay<'a> {
    pub fn new(plan: &'a Plan, shard: u16, settings: &'a Settings, hasher: Hasher64) -> Replay<'a> {
        let through = plan.cut.indexes[usize::from(shard)];
        let shards = Shards::new(plan.images.len(), hasher);
        Replay {
            plan,
            settings,
            shard,
            through,
            indexes: vec![0],
            splits: &plan.splits,
            selection: None,
            loader: None,
            shards,
        }
    }

    /// With a selection, it restores only those keys, and the shard's system records.
    pub fn only(self, selection: Option<&'a Selection>) -> Replay<'a> {
        Replay { selection, ..self }
    }

    /// Fetches and applies the objects in order.
    pub fn run(self, store: &dyn ObjectStore) -> Result<Box<Shard>> {
        only_shard(self.run_split(store)?)
    }

    /// As [`Replay::run`], for a plan that may have splits. Returns the shard's children.
    pub fn run_split(mut self, store: &dyn ObjectStore) -> Result<Vec<Box<Shard>>> {
        let parts = self.plan.images[usize::from(self.shard)].parts.iter().cloned();
        for name in parts.chain(self.plan.log_objects()) {
            let body = object::body(&name, &store.require(&name)?)?;
            self.take_shared(&body.into()).map_err(|error| error.prefixed(format!("{name}: ")))?;
        }
        self.finish_split()
    }

    /// As [`Replay::take`]. A string that fills most of the body keeps it instead of a copy.
    pub fn take_shared(&mut self, body: &SharedBytes) -> Result<()> {
        self.shards.received = Some(body.clone());
        let result = self.take(body);
        self.shards.received = None;
        result
    }

    /// Applies the body of the next object: the shard's parts, then the log objects.
    pub fn take(&mut self, mut body: &[u8]) -> Result<()> {
        let (shard_id, mut entries) = (usize::from(self.shard), Vec::new());
        while !body.is_empty() {
            let Record { kind, shard, index, bytes } =
                Record::take(&mut body).ok_or("a record is malformed")?;
            if self.splits.first().is_some_and(|split| index > split.index) {
                self.apply(&std::mem::take(&mut entries))?;
                self.split_before(index)?;
            }
            let child = usize::from(shard).wrapping_sub(shard_id * self.indexes.len());
            let Some(&applied) = self.indexes.get(child) else { continue };
            let through = self.last_wanted(shard.into());
            match (kind, &mut self.loader) {
                (Kind::Entry, _) if index <= applied || index > through => {}
                (Kind::Entry, _) => {
                    self.end_checkpoint()?;
                    self.indexes[child] = index;
                    match self.selection {
                        Some(selection) => {
                            self.apply_only(selection, shard.into(), index, bytes)?
                        }
                        None => entries.push((shard.into(), bytes)),
                    }
                }
                (Kind::Block, Some(loader)) => match self.selection {
                    Some(it) => {
                        loader.load_only(bytes, |head| it.follows(head.db, head.key, (0, 0)))
                    }
                    None => loader.load(bytes),
                }
                .map_err(Error::other)?,
                (Kind::Contents, None) if index <= through && !self.shards.holds(shard.into()) => {
                    let contents = Contents::decode(bytes).map_err(Error::other)?;
                    let (hasher, limits) = (self.shards.hasher(), self.settings.encoding);
                    let (count, image) = (self.shards.count(), &self.plan.images[shard_id]);
                    // Tables are presized from this value, so bound it by the parts' size.
                    let bytes = image.payload_bytes.min((body.len() * image.parts.len()) as u64);
                    let bytes = if self.selection.is_some() { 0 } else { bytes };
                    let loader = Loader::new(shard, count, hasher, limits, contents, bytes);
                    self.loader = Some(loader.with_value_files(self.settings));
                    self.indexes[child] = index;
                }
                _ => return Err("a checkpoint is out of place".into()),
            }
        }
        self.apply(&entries)
    }

    /// At the cut, the shard must have as many keys as the leader counted.
    pub fn finish(self) -> Result<Box<Shard>> {
        only_shard(self.finish_split()?)
    }

    /// As [`Replay::finish`], for a plan that may have splits. Returns the shard's children.
    pub fn finish_split(mut self) -> Result<Vec<Box<Shard>>> {
        self.split_before(u64::MAX)?;
        let (shards, cut) = (self.take_shards(), &self.plan.cut);
        for (id, actual) in shards.iter().map(|it| (usize::from(it.id()), it.key_count())) {
            let is_whole = self.selection.is_none() && self.last_wanted(id) == cut.indexes[id];
            if actual != cut.keys[id] && is_whole {
                return Err(format!(
                    "shard {id} has {actual} keys, and the leader had {}",
                    cut.keys[id]
                )
                .into());
            }
        }
        Ok(shards)
    }

    fn last_wanted(&self, shard: usize) -> u64 {
        let indexes = &self.plan.cut.indexes;
        if self.through == indexes[usize::from(self.shard)] { indexes[shard] } else { self.through }
    }

    fn apply(&mut self, entries: &[(usize, &[u8])]) -> Result<()> {
        replay_batch(&mut self.shards, self.settings, entries)
            .map_err(|(_, error)| Error::other(error))
    }

    fn apply_only(
        &mut self,
        selection: &Selection,
        shard: usize,
        index: u64,
        payload: &[u8],
    ) -> Result<()> {
        let mut effects = Vec::new();
        for (number, effect) in Decoder::new(payload).enumerate() {
            effects.extend(selection.narrow(effect.map_err(Error::other)?, (index, number))?);
        }
        apply_effects(&mut self.shards, shard, self.settings, &effects).map_err(Error::other)?;
        self.shards.get_mut(shard).map(|shard| shard.free_slice(usize::MAX));
        Ok(())
    }

    /// Carries out the splits that precede an entry.
    fn split_before(&mut self, index: u64) -> Result<()> {
        self.end_checkpoint()?;
        while let Some((split, later)) = self.splits.split_first().filter(|it| it.0.index < index) {
            let (parents, counts) = (self.take_shards(), (split.from.into(), split.shards.into()));
            self.shards.set_count(counts.1);
            parents
                .into_iter()
                .flat_map(|it| it.split(counts, 0))
                .for_each(|it| self.shards.put(it));
            self.indexes = vec![split.index; self.shards.held().count()];
            self.splits = later;
        }
        Ok(())
    }

    fn take_shards(&mut self) -> Vec<Box<Shard>> {
        (0..self.shards.count()).filter_map(|id| self.shards.take(id)).collect()
    }

    fn end_checkpoint(&mut self) -> Result<()> {
        if !self.shards.holds(usize::from(self.shard) * self.indexes.len()) {
            let loader = self.loader.take().ok_or("a shard has no checkpoint")?;
            self.shards.put(loader.finish(0).map_err(Error::other)?);
        }
        Ok(())
    }
}

fn only_shard(mut shards: Vec<Box<Shard>>) -> Result<Box<Shard>> {
    shards
        .pop()
        .filter(|_| shards.is_empty())
        .ok_or("the shard was split after its base backup".into())
}
