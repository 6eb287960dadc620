//! Checks at the end of a run that the archive is current, and restores each of its restore points.
//!
//! A restored shard equals the nodes' state at that index. Keys that are written together are
//! equal. A write is present only with all writes acknowledged before it.

use std::collections::BTreeSet;

use archive::catalogue::{Catalogue, End};
use archive::limits::CUT_DISTANCE_MS_MAX;
use archive::node::Policy;
use archive::plan::{Plan, Target};
use archive::replay::Replay;
use base::config::archive::Archive;
use engine::hash::Hasher64;
use engine::keyspace::digest::{Digest, digest_of_value, try_digest_of_shard};
use engine::keyspace::{Shards, ValueRef};
use engine::rng::Rng;
use engine::settings::Settings;

use super::operation::{LISTS, PAIRS, REGISTERS};
use super::spread::with_tags;
use super::world::World;

const POLL_NS: u64 = 200_000_000;
/// A checkpoint that failed is tried again within ten seconds.
const POLLS_MAX: usize = 300;

pub fn settings(plan: &super::plan::Plan) -> Archive {
    let mut rng = Rng::new(plan.seed ^ 0xa5c1);
    let mut pick = |values: [u64; 3]| values[rng.below(3) as usize];
    let policy = Policy {
        window_ms: pick([2_000, u64::MAX, u64::MAX]),
        base_every_ms: pick([300, 2_000, u64::MAX]),
        object_bytes: pick([300, 3_000, 1 << 20]) as usize,
        parent: String::new(),
        copy_id: String::new(),
    };
    let (every_ms, log_bytes) = (pick([50, 150, 400]), pick([0, 1 << 30, 1 << 30]));
    Archive {
        location: "simulated".into(),
        policy,
        every_ms,
        log_bytes,
        // Cuts of spread leaders are exchanges of messages, which may overlap.
        cut_ms: if plan.spreads { pick([10, 10, 100]) } else { 100 },
        ..Archive::default()
    }
}

/// As a replica's, it covers all databases.
pub(super) fn digest_of(shard: &engine::keyspace::Shard) -> Digest {
    try_digest_of_shard(shard).expect("all values are readable")
}

impl World {
    pub(crate) fn audit_archive(&mut self) -> Result<(), String> {
        if !self.plan.archives {
            return Ok(());
        }
        self.await_archive()?;
        let store = &self.hosts.store().inner;
        let catalogue = Catalogue::fetch(store)?.unwrap_or_default();
        for range in &catalogue.ranges {
            self.outcome.gaps += usize::from(range.end == End::Gap);
            for number in range.first.number..=range.last.number {
                let plan = Plan::find(store, &catalogue, &Target::Cut(number))?
                    .ok_or("a cut is missing")?;
                self.restore_cut(&plan).map_err(|error| format!("{:?}: {error}", plan.cut))?;
                let time_ms = plan.cut.point.time_ms;
                let found =
                    Plan::find(store, &catalogue, &Target::TimeMs(time_ms))?.map(|it| it.cut.point);
                let plausible_ms = time_ms - CUT_DISTANCE_MS_MAX..=time_ms;
                if found.is_none_or(|it| it.number < number || !plausible_ms.contains(&it.time_ms))
                {
                    return Err(format!("the time of {:?} leads to {found:?}", plan.cut));
                }
                self.outcome.restored += 1;
            }
        }
        Ok(())
    }

    /// Runs until the latest cut (restore point) has all of the nodes' entries.
    pub(crate) fn await_archive(&mut self) -> Result<(), String> {
        let mut polls = 0..POLLS_MAX;
        while self.plan.archives && !self.is_archived()? {
            if polls.next().is_none() {
                let nodes = self.machines.iter().filter_map(|machine| machine.node());
                let stats: Vec<_> = nodes.map(|node| node.core(0).see().archive()).collect();
                return Err(format!("the archive stays behind: {stats:?}"));
            }
            self.run_for(POLL_NS)?;
        }
        Ok(())
    }

    pub(crate) fn is_archived(&self) -> Result<bool, String> {
        self.is_all_restored_by(World::restore_cut)
    }

    pub(super) fn is_all_restored_by(
        &self,
        restore: fn(&World, &Plan) -> Result<Shards, String>,
    ) -> Result<bool, String> {
        let store = &self.hosts.store().inner;
        let catalogue = Catalogue::fetch(store)?.unwrap_or_default();
        let Some(plan) = Plan::find(store, &catalogue, &Target::Latest)? else { return Ok(false) };
        if plan.cut.indexes.len() != usize::from(self.plan.shards) {
            return Ok(false);
        }
        Ok(restore(self, &plan)?.held().all(|shard| {
            let newest = self.digests.range((shard.id(), 0)..(shard.id() + 1, 0)).next_back();
            newest.is_some_and(|(_, digest)| *digest == digest_of(shard))
        }))
    }

    /// Restores a cut, and checks each shard by itself.
    pub(super) fn restore_shards(&self, plan: &Plan) -> Result<Shards, String> {
        let (settings, hasher) = (Settings::default(), Hasher64::new([1, 2, 3, 4]));
        let mut shards = Shards::new(plan.cut.indexes.len(), hasher.clone());
        let is_current = plan.cut.indexes.len() == usize::from(self.plan.shards);
        let digests = if is_current { &self.digests } else { &self.digests_before_split };
        let restore = |id| {
            Replay::new(plan, id, &settings, hasher.clone()).run_split(&self.hosts.store().inner)
        };
        let restored: Vec<_> =
            (0..plan.images.len() as u16).map(restore).collect::<Result<_, _>>()?;
        for (shard, index) in restored.into_iter().flatten().zip(&plan.cut.indexes) {
            let id = shard.id();
            if digests.get(&(id, *index)).is_some_and(|expected| *expected != digest_of(&shard)) {
                return Err(format!("shard {id} is restored with other data than it had"));
            }
            shards.put(shard);
        }
        Ok(shards)
    }

    /// Restores a cut, and also checks that its shards are consistent with each other.
    pub(crate) fn restore_cut(&self, plan: &Plan) -> Result<Shards, String> {
        let shards = self.restore_shards(plan)?;
        self.history.check_causes(&values_of(&shards))?;
        self.check_restored_chains(&shards)?;
        let half = |name: String| {
            let key = if self.plan.spreads { with_tags(&name) } else { name };
            value_of(&shards, &key).map(digest_of_value)
        };
        match (0..PAIRS).find(|n| half(format!("a{n}")) != half(format!("b{n}"))) {
            Some(pair) => Err(format!("half of a transaction on pair {pair} is restored")),
            None => Ok(shards),
        }
    }
}

pub(super) fn value_of<'s>(shards: &'s Shards, key: &str) -> Option<ValueRef<'s>> {
    let key = key.as_bytes();
    shards.get(shards.shard_of(key))?.live_value(0, shards.hash(key), key, 0)
}

/// The numbers in all registers and lists.
fn values_of(shards: &Shards) -> BTreeSet<u64> {
    let number = |text: &[u8]| {
        let digits = text.split(|byte| *byte == b':').next()?;
        std::str::from_utf8(digits).ok()?.parse::<u64>().ok()
    };
    let registers = (0..REGISTERS).map(|key| format!("r{key}"));
    let mut values = BTreeSet::new();
    for key in registers.chain((0..LISTS).map(|key| format!("l{key}"))) {
        match value_of(shards, &key) {
            Some(ValueRef::List(list)) => values.extend(list.iter().filter_map(|it| number(&it))),
            Some(ValueRef::Embedded(text)) => values.extend(number(text)),
            Some(ValueRef::Raw(text)) => values.extend(number(text)),
            _ => {}
        }
    }
    values
}
