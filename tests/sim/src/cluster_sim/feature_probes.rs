//! Clients for the features that the main workload does not reach: eviction and event streams.

use base::config::Config;
use engine::rng::Rng;
use engine::settings::Policy;

use super::client::Client;
use super::plan::Plan;
use super::rights::{Actor, first_error};
use super::world::{Event, World};
use crate::features::Feature;
use crate::sim::client::Reply;
use crate::sim::events;

/// Less than a run needs. The operator raises it whenever nothing is left to evict.
pub(crate) const FIRST_LIMIT_BYTES: u64 = 128 << 10;
const THINK_NS_MAX: u64 = 60_000_000;
/// Keys stay in memory with tiering too.
const FILLER_KEY_BYTES: usize = 1_000;
const FILLER_KEYS: u64 = 400;
/// The `event-stream-max-length` in a deviating node's file.
const DEVIATING_LEN_MAX: usize = 7;
/// The slot of the first shard's event stream.
const TAG: &str = "{3560}";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FeatureProbe {
    /// Writes keys with a distant expiry, which alone may be evicted.
    FillsMemory,
    /// Sets `maxmemory` whenever it is not what the operator wants.
    SetsLimit,
    /// Creates and deletes a key, and reads its events in the same transaction.
    ReadsEvents,
}

pub(crate) fn configure(config: &mut Config, plan: &Plan) {
    if plan.features.has(Feature::Eviction) {
        let policies = [Policy::VolatileLru, Policy::VolatileTtl, Policy::VolatileRandom];
        config.eviction.policy = policies[Rng::new(plan.seed ^ 0xE71C).below(3) as usize];
        config.maxmemory_bytes = FIRST_LIMIT_BYTES;
    }
    if streams_all_events(plan) {
        events::configure(config, plan.seed);
    }
}

/// The workload of `documents` has its own class, and counts the entries of its stream.
fn streams_all_events(plan: &Plan) -> bool {
    plan.features.has(Feature::EventStreams) && !plan.documents
}

impl World {
    pub(super) fn add_feature_probes(&mut self) {
        let probes = [
            self.plan.features.has(Feature::Eviction).then_some(FeatureProbe::FillsMemory),
            self.plan.features.has(Feature::Eviction).then_some(FeatureProbe::SetsLimit),
            streams_all_events(&self.plan).then_some(FeatureProbe::ReadsEvents),
        ];
        for probe in probes.into_iter().flatten() {
            let mut client = Client::listener();
            client.actor = Some(Actor::with_feature_probe(probe));
            self.clients.push(client);
        }
    }

    /// A split needs more memory for each shard than a run can fill.
    fn wanted_limit_bytes(&self) -> u64 {
        if self.splits_into.is_some() { 0 } else { self.memory_limit_bytes }
    }

    pub(super) fn has_wrong_limit(&self) -> bool {
        let leader = self.inspect(self.newest_leader().unwrap_or(0), 0);
        leader.is_some_and(|it| it.config().maxmemory_bytes != self.wanted_limit_bytes())
    }

    /// The operator's answer to an OOM error, unless the last one has yet to take effect.
    pub(super) fn raise_limit(&mut self) {
        if !self.has_wrong_limit() {
            self.memory_limit_bytes += self.memory_limit_bytes / 4;
        }
        self.review_limit();
    }

    /// Lets [`FeatureProbe::SetsLimit`] look at the limit, also while other clients rest.
    pub(super) fn review_limit(&mut self) {
        let sets_limit = |client: &Client| {
            client
                .actor
                .as_ref()
                .is_some_and(|it| it.feature_probe == Some(FeatureProbe::SetsLimit))
        };
        if let Some(client) = self.clients.iter().position(sets_limit) {
            self.after(0, Event::Step { client });
        }
    }

    /// A number for the check, and the next commands.
    pub(super) fn feature_probe_commands(&mut self, probe: FeatureProbe) -> (u64, Vec<String>) {
        self.last_value += 1;
        let number = self.last_value;
        let commands = match probe {
            FeatureProbe::FillsMemory => {
                let key = |_| format!("{:0FILLER_KEY_BYTES$}", self.rng.below(FILLER_KEYS));
                (0..3)
                    .map(key)
                    .map(|key| format!("SET {key} {number}:filler EX 900000000"))
                    .collect()
            }
            FeatureProbe::SetsLimit => {
                vec![format!("CONFIG SET maxmemory {}", self.wanted_limit_bytes())]
            }
            FeatureProbe::ReadsEvents => vec![
                "MULTI".into(),
                format!("SET {TAG}{number} 1"),
                format!("DEL {TAG}{number}"),
                format!("XINFO STREAM __events__:{TAG}"),
                format!("XREVRANGE __events__:{TAG} + - COUNT 2"),
                "EXEC".into(),
            ],
        };
        (number, commands)
    }

    pub(super) fn on_feature_probe_replies(
        &mut self,
        client: usize,
        probe: FeatureProbe,
        number: u64,
        replies: &[Reply],
    ) -> Result<(), String> {
        if probe == FeatureProbe::FillsMemory {
            self.review_limit();
        }
        match (probe, first_error(replies)) {
            (_, Some(error)) if error.starts_with("OOM ") => self.raise_limit(),
            (_, Some(_)) => {
                self.drop_client(client);
                return Ok(());
            }
            (FeatureProbe::ReadsEvents, None) => {
                // A deviating node may lead before its file is outvoted.
                let deviation = if self.plan.features.has(Feature::MixedSettings) {
                    DEVIATING_LEN_MAX
                } else {
                    usize::MAX
                };
                let len_max = events::len_max(self.plan.seed).min(self.inherited_events_len_max);
                check_events(number, replies, len_max.min(deviation))?;
            }
            (_, None) => {}
        }
        let think_ns = self.rng.below(THINK_NS_MAX);
        self.after(think_ns, Event::Step { client });
        Ok(())
    }
}

fn check_events(number: u64, replies: &[Reply], len_max: usize) -> Result<(), String> {
    let key = format!("{TAG}{number}");
    let is_event = |entry: &Reply, name: &str| {
        let fields = ["event", name, "key", &key].map(|text| Reply::Bulk(text.into()));
        matches!(entry, Reply::Array(parts) if parts.last() == Some(&Reply::Array(fields.into())))
    };
    if let Some(Reply::Array(results)) = replies.last()
        && let [.., Reply::Array(info), Reply::Array(entries)] = &results[..]
        && let [Some(added), Some(len)] = ["entries-added", "length"].map(|name| field(info, name))
        && let [newest, before] = &entries[..]
        && is_event(newest, "del")
        && is_event(before, "set")
    {
        Feature::EventStreams.mark_active();
        return events::check_trimming(added as u64, len as usize, len_max);
    }
    Err(format!("the event stream lacks the changes of {key}: {:?}", replies.last()))
}

fn field(map: &[Reply], name: &str) -> Option<i64> {
    map.chunks(2).find_map(|pair| match pair {
        [Reply::Bulk(key), Reply::Integer(value)] if key == name.as_bytes() => Some(*value),
        _ => None,
    })
}
