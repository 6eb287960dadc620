//! The stored event history. Each kind has its own ring of records, so frequent flushes cannot
//! displace a failover. `engine/src/effect/FORMAT.md` has the format.

use std::collections::BTreeMap;

use base::config::shared::{ClusterSettings, RECORD, display_value};
use engine::error::CommandError;
use engine::keyspace::Shard;
use engine::system::{Edit, Records, Section};
use faults::Fault;
use serde::{Deserialize, Serialize};

use super::state::ClusterState;
use crate::context::Context;
use crate::mesh::events::{ClusterEvent, EventKind};

/// Five full rings take about 100 KB, and at most 300 KB.
pub(super) const EVENTS_PER_KIND_MAX: u64 = 200;
const MESSAGE_BYTES_MAX: usize = 240;
const HEADER_KEY: &[u8] = b"head";

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct HistoryHeader {
    /// All events ever recorded, by kind.
    counts: BTreeMap<String, u64>,
    /// By node: the start of its process, and how many events of that process are recorded.
    recorded: BTreeMap<u64, (i64, u64)>,
    state: ClusterState,
}

/// Consecutive events of one process.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct EventBatch {
    pub started_us: i64,
    /// The number of earlier events.
    first: u64,
    pub events: Vec<ClusterEvent>,
}

/// One atomic addition to the history.
pub(super) struct HistoryUpdate {
    header: HistoryHeader,
    edits: Vec<Edit>,
}

/// Whether events are recorded. None is until the cluster settings are stored, because a joining
/// node takes any system record as a sign that it has the cluster's password.
pub(crate) fn is_enabled(context: &Context) -> bool {
    !context.config.access.omits_events
        && context.config.has_port_for_nodes()
        && !context.system.settings.cluster.nodes.is_empty()
}

/// A line for each event, oldest first.
pub(crate) fn describe(records: &Records) -> String {
    let events = records.table(Section::Events).iter().filter(|(name, _)| ***name != *HEADER_KEY);
    let mut lines: Vec<_> = events.map(|(_, line)| String::from_utf8_lossy(line)).collect();
    lines.sort_by_cached_key(|line| line.split(' ').next()?.parse::<u64>().ok());
    lines.iter().flat_map(|line| [line, "\r\n"]).collect()
}

/// Records changed settings in the log entry that changes them.
pub(crate) fn record_settings(
    context: &Context,
    shard: &mut Shard,
    before: &Records,
    after: &ClusterSettings,
) {
    if !is_enabled(context) {
        return;
    }
    let record = before.get(Section::Settings, RECORD).map(|record| &record[..]);
    let before = ClusterSettings::decode(record, context.public_id());
    let mut update = HistoryUpdate::open(shard.system.records());
    for [name, old, new] in after.changes_since(&before) {
        // A URL may have credentials.
        let [old, new] = [old, new]
            .map(|it| if it.contains('@') { "(hidden)" } else { display_value(name, it) });
        let message = format!("{name} changed from {old:?} to {new:?}");
        update.add(context.now.unix_ms, EventKind::Setting, &message);
    }
    update.store(context, shard);
}

/// Records a flush in its own log entry, so that both survive or neither does.
pub(crate) fn record_flush(context: &Context, shard: &mut Shard, action: &str) {
    if is_enabled(context) {
        let mut update = HistoryUpdate::open(shard.system.records());
        let message = format!("node {} {action}", context.node.node);
        update.add(context.now.unix_ms, EventKind::Flush, &message);
        update.store(context, shard);
    }
}

impl HistoryUpdate {
    pub(super) fn open(records: &Records) -> HistoryUpdate {
        let header =
            records.get(Section::Events, HEADER_KEY).and_then(|it| serde_json::from_slice(it).ok());
        HistoryUpdate { header: header.unwrap_or_default(), edits: Vec::new() }
    }

    pub(crate) fn add_changes(&mut self, context: &Context, observed: ClusterState) {
        self.header.recorded.retain(|node, _| observed.nodes.contains_key(node));
        for (kind, message) in self.header.state.advance(observed) {
            self.add(context.now.unix_ms, kind, &message);
        }
    }

    pub(crate) fn add_batch(&mut self, node: u64, mut batch: EventBatch) {
        if !Fault::EventRepeated.is_injected() {
            self.remove_recorded(node, &mut batch);
        }
        if !batch.events.is_empty() && self.header.state.nodes.contains_key(&node) {
            let count = batch.first.saturating_add(batch.events.len() as u64);
            self.header.recorded.insert(node, (batch.started_us, count));
            batch.events.iter().for_each(|it| self.add(it.unix_ms, it.kind, &it.message));
        }
    }

    /// Removes from `batch` the events that the history already has.
    pub(crate) fn remove_recorded(&self, node: u64, batch: &mut EventBatch) {
        let recorded = self.header.recorded.get(&node).filter(|it| it.0 == batch.started_us);
        let count = recorded.map_or(0, |it| it.1).saturating_sub(batch.first);
        batch.first += batch.events.drain(..batch.events.len().min(count as usize)).len() as u64;
    }

    /// Writes nothing without an event, so an idle cluster's log stays idle.
    pub(super) fn store(mut self, context: &Context, shard: &mut Shard) {
        if self.edits.is_empty() {
            return;
        }
        let header =
            serde_json::to_vec(&self.header).expect("its maps have texts or numbers as keys");
        self.edits.push((HEADER_KEY.into(), Some(header.into())));
        if let Err(CommandError(error)) =
            shard.edit_system(&context.settings, Section::Events, self.edits)
        {
            tracing::warn!(
                "cannot store the event history: {}. Events may be missing",
                error.escape_ascii()
            );
        }
    }

    fn add(&mut self, unix_ms: i64, kind: EventKind, message: &str) {
        let (kind, number) = (kind.name(), self.header.counts.values().sum::<u64>() + 1);
        let count = self.header.counts.entry(kind.into()).or_default();
        let name = format!("{kind}:{}", *count % EVENTS_PER_KIND_MAX);
        *count += 1;
        let mut line = format!("{number} {unix_ms} {kind} ");
        let truncated =
            message.char_indices().take_while(|(offset, _)| *offset < MESSAGE_BYTES_MAX);
        line.extend(
            truncated.map(|(_, character)| if character.is_control() { ' ' } else { character }),
        );
        line.extend((message.len() > MESSAGE_BYTES_MAX).then_some('…'));
        self.edits.push((name.as_bytes().into(), Some(line.as_bytes().into())));
    }
}
