//! The events that a core keeps for LATENCY.

use std::collections::{BTreeMap, VecDeque};

/// Samples kept per event, as in Redis.
pub(crate) const SAMPLES_MAX: usize = 160;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Sample {
    pub unix_s: i64,
    pub ms: u64,
}

/// The samples of one event type, oldest first.
#[derive(Clone, Debug, Default)]
pub struct Event {
    pub samples: VecDeque<Sample>,
    /// Longest since the last reset.
    pub ms_max: u64,
}

impl Event {
    /// Within a second only the longest counts.
    pub(crate) fn add(&mut self, sample: Sample) {
        self.ms_max = self.ms_max.max(sample.ms);
        match self.samples.back_mut() {
            Some(last) if last.unix_s == sample.unix_s => last.ms = last.ms.max(sample.ms),
            _ => self.samples.push_back(sample),
        }
        if self.samples.len() > SAMPLES_MAX {
            self.samples.pop_front();
        }
    }
}

#[derive(Default)]
pub struct Events(BTreeMap<&'static str, Event>);

impl Events {
    pub fn add(&mut self, name: &'static str, unix_s: i64, ms: u64) {
        self.0.entry(name).or_default().add(Sample { unix_s, ms });
    }

    pub fn all(&self) -> Vec<(&'static str, Event)> {
        self.0.iter().map(|(name, event)| (*name, event.clone())).collect()
    }

    /// Removes and returns the named events, or all if `names` is empty.
    pub fn reset(&mut self, names: &[String]) -> Vec<(&'static str, Event)> {
        let is_selected =
            |name: &str| names.is_empty() || names.iter().any(|wanted| wanted == name);
        let removed = self.0.iter().filter(|(name, _)| is_selected(name));
        let removed = removed.map(|(name, event)| (*name, event.clone())).collect();
        self.0.retain(|name, _| !is_selected(name));
        removed
    }
}
