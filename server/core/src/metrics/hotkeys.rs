//! A core's share of HOTKEYS: time and traffic by key, in bounded memory.
//!
//! Pairs of values are for the two metrics: nanoseconds, then bytes.

use std::collections::BTreeMap;
use std::sync::Arc;

use base::machine::io::Now;
use engine::args::Args;
use engine::command::keys::key_positions;
use engine::command::spec::CommandSpec;
use engine::rng::Rng;
use engine::slot::slot_of;

/// Keys per metric and core. A key with over 1/512 of the total is always among them.
const KEYS_MAX: usize = 1024;

/// Longer keys are truncated, which bounds a core's tracker to about 2 MiB.
const KEY_BYTES_MAX: usize = 1024;

#[derive(Clone, Debug)]
pub enum HotkeysRequest {
    Start(Arc<Session>),
    Stop,
    Reset,
}

/// The options of HOTKEYS START, and the clocks at that time.
#[derive(Debug, Default)]
pub struct Session {
    pub metrics: [bool; 2],
    pub count: usize,
    pub duration_s: Option<u64>,
    pub sample_ratio: u64,
    /// Sorted. Empty: all.
    pub slots: Vec<u16>,
    pub began: Now,
    pub cpu_seconds: (f64, f64),
}

#[derive(Clone, Debug)]
pub struct Tracker {
    pub session: Arc<Session>,
    pub is_active: bool,
    pub deadline_ns: u64,
    /// Sums over all commands with keys, over those in the selected slots, and over the samples.
    pub totals: [[u64; 2]; 3],
    pub keys: [HeavyKeys; 2],
    rng: Rng,
}

impl Tracker {
    pub fn new(session: Arc<Session>, seed: u64) -> Tracker {
        let deadline_ns =
            session.duration_s.map_or(u64::MAX, |s| session.began.mono_ns + s * 1_000_000_000);
        let (totals, keys) = Default::default();
        Tracker { session, is_active: true, deadline_ns, totals, keys, rng: Rng::new(seed) }
    }

    pub fn stop(&mut self, now_ns: u64) {
        self.is_active = false;
        self.deadline_ns = self.deadline_ns.min(now_ns);
    }

    /// Divides a command's cost evenly among its keys.
    pub fn add(&mut self, spec: &CommandSpec, args: Args<'_>, cost: [u64; 2]) {
        let positions = key_positions(spec, args).unwrap_or_default();
        let keys = positions.iter().map(|at| args.at(*at as usize));
        let Some(first) = keys.clone().next() else { return };
        let Session { metrics, slots, sample_ratio, .. } = &*self.session;
        let is_selected = slots.is_empty() || slots.binary_search(&slot_of(first)).is_ok();
        let is_sampled = is_selected && self.rng.below(*sample_ratio) == 0;
        for (metric, cost) in cost.into_iter().enumerate() {
            for (total, is_counted) in self.totals.iter_mut().zip([true, is_selected, is_sampled]) {
                total[metric] += cost * u64::from(is_counted);
            }
            if is_sampled && metrics[metric] {
                keys.clone()
                    .for_each(|key| self.keys[metric].add(key, cost / positions.len() as u64));
            }
        }
    }
}

/// A weighted Misra-Gries summary. Each key has a credit, and its sum since it was admitted.
#[derive(Clone, Debug, Default)]
pub struct HeavyKeys(BTreeMap<Box<[u8]>, (u64, u64)>);

impl HeavyKeys {
    pub fn sums(&self) -> impl Iterator<Item = (&[u8], u64)> {
        self.0.iter().map(|(key, (_, sum))| (&**key, *sum))
    }

    fn add(&mut self, key: &[u8], weight: u64) {
        let key = &key[..key.len().min(KEY_BYTES_MAX)];
        if let Some((credit, sum)) = self.0.get_mut(key) {
            *credit += weight;
            *sum += weight;
            return;
        }
        self.0.insert(key.into(), (weight, weight));
        if self.0.len() > KEYS_MAX {
            let mut credits: Vec<u64> = self.0.values().map(|(credit, _)| *credit).collect();
            let median = *credits.select_nth_unstable(KEYS_MAX / 2).1;
            self.0.retain(|_, (credit, _)| {
                *credit = credit.saturating_sub(median);
                *credit > 0
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_that_becomes_hot_late_is_found_among_many() {
        let mut keys = HeavyKeys::default();
        for step in 0..100_000_u32 {
            keys.add(&step.to_be_bytes(), 1);
            if step >= 50_000 && step % 100 == 0 {
                keys.add(b"hot", 1);
            }
        }
        let (key, sum) = keys.sums().max_by_key(|(_, sum)| *sum).unwrap();
        assert!(key == b"hot" && (499..=500).contains(&sum) && keys.0.len() <= KEYS_MAX);
    }
}
