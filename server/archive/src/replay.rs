//! Restores one shard from the objects of a plan. Shards are independent.
//!
//! It loads the shard's image (snapshot), then applies log entries up to the cut (restore point).

use engine::checkpoint::{Contents, Loader};
use engine::effect::apply::apply_batch;
use engine::hash::Hasher64;
use engine::keyspace::{Shard, Shards};
use engine::settings::Settings;

use crate::Result;
use crate::object::{self, Kind, Record};
use crate::plan::Plan;
use crate::store::ObjectStore;

pub struct Replay<'a> {
    plan: &'a Plan,
    settings: &'a Settings,
    shard: u16,
    /// The last entry to apply: the cut's, unless the caller lowers it.
    pub through: u64,
    index: u64,
    loader: Option<Loader>,
    shards: Shards,
}

impl<'a> Replay<'a> {
    pub fn new(plan: &'a Plan, shard: u16, settings: &'a Settings, hasher: Hasher64) -> Replay<'a> {
        let (through, shards) =
            (plan.cut.indexes[usize::from(shard)], Shards::new(plan.images.len(), hasher));
        Replay { plan, settings, shard, through, index: 0, loader: None, shards }
    }

    /// Fetches and applies the objects in order.
    pub fn run(mut self, store: &dyn ObjectStore) -> Result<Box<Shard>> {
        let parts = self.plan.images[usize::from(self.shard)].parts.iter().cloned();
        for name in parts.chain(self.plan.log_objects()) {
            let body = object::body(&name, &store.require(&name)?)?;
            self.take(&body).map_err(|error| format!("{name}: {error}"))?;
        }
        self.finish()
    }

    /// Applies the body of the next object: the shard's parts, then the log objects.
    pub fn take(&mut self, mut body: &[u8]) -> Result<()> {
        let (shard_id, mut entries) = (usize::from(self.shard), Vec::new());
        while !body.is_empty() {
            let Record { kind, shard, index, bytes } =
                Record::take(&mut body).ok_or("a record is malformed")?;
            match (kind, &mut self.loader) {
                _ if shard != self.shard => {}
                (Kind::Entry, _) if index <= self.index || index > self.through => {}
                (Kind::Entry, _) => {
                    self.end_checkpoint()?;
                    self.index = index;
                    entries.push((shard_id, bytes));
                }
                (Kind::Block, Some(loader)) => {
                    loader.load(bytes).map_err(|error| error.to_string())?
                }
                (Kind::Contents, None) if index <= self.through && !self.shards.holds(shard_id) => {
                    let contents = Contents::decode(bytes).map_err(|error| error.to_string())?;
                    let (hasher, limits) = (self.shards.hasher(), self.settings.encoding);
                    let (count, image) = (self.shards.count(), &self.plan.images[shard_id]);
                    // Tables are presized from this value, so bound it by the parts' size.
                    let bytes = image.payload_bytes.min((body.len() * image.parts.len()) as u64);
                    self.loader = Some(Loader::new(shard, count, hasher, limits, contents, bytes));
                    self.index = index;
                }
                _ => return Err("a checkpoint is out of place".into()),
            }
        }
        apply_batch(&mut self.shards, self.settings, &entries)
            .map_err(|(_, error)| error.to_string())
    }

    /// At the cut, the shard must have as many keys as the leader counted.
    pub fn finish(mut self) -> Result<Box<Shard>> {
        self.end_checkpoint()?;
        let (shard_id, cut) = (usize::from(self.shard), &self.plan.cut);
        let shard = self.shards.take(shard_id).expect("its checkpoint is loaded");
        let (actual, expected) = (shard.key_count(), cut.keys[shard_id]);
        match actual == expected || self.through != cut.indexes[shard_id] {
            true => Ok(shard),
            false => {
                Err(format!("shard {shard_id} has {actual} keys, and the leader had {expected}"))
            }
        }
    }

    fn end_checkpoint(&mut self) -> Result<()> {
        if !self.shards.holds(self.shard.into()) {
            let loader = self.loader.take().ok_or("a shard has no checkpoint")?;
            self.shards.put(loader.finish(0).map_err(|error| error.to_string())?);
        }
        Ok(())
    }
}
