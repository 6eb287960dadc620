//! Gets entries that a leader's log lacks from other nodes, through the store (ADR 101).
//!
//! The leader stores a request. Each other node answers with parts from its own log (`donor`), and
//! then with a marker. The leader records a gap only if nobody supplies the next entry.
//!
//! Invariant: a part has consecutive, decided entries of one shard, including the empty ones.

mod donor;

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

pub(crate) use donor::Donor;
use serde::{Deserialize, Serialize};

use crate::Result;
use crate::catalogue::Catalogue;
use crate::limits::{BACKFILL_ENTRIES_MAX, BACKFILL_WAIT_MS_MIN, BACKFILL_WAIT_PERIODS};
use crate::node::{CoreView, StepInput};
use crate::object::{self, Record};
use crate::store::ObjectStore;

pub const PREFIX: &str = "backfill/";
const REQUEST: &str = "request";

/// The node's place in its cluster. The caller updates it before each step.
#[derive(Default)]
pub struct Peers {
    pub local_node: u64,
    pub other_nodes: Vec<u64>,
    /// The monotonic clock, and the interval between a leader's steps.
    pub now_ms: u64,
    pub period_ms: u64,
    /// Set by a step that has found a request. The caller then provides `logs`.
    pub wants_logs: bool,
    /// By core, with the decided indexes of all its shards, whether it leads them or not.
    pub logs: Vec<CoreView>,
}

#[derive(Serialize, Deserialize)]
struct Request {
    /// The shard whose first wanted entry the leader lacks.
    shard: u16,
    /// All that the leader has yet to archive, since it finds only one hole at a time.
    wanted: BTreeMap<u16, RangeInclusive<u64>>,
}

/// A leader's stored request.
pub(crate) struct Backfill {
    folder: String,
    request: Request,
    /// The number of the folder's objects, and how long that has not changed.
    object_count: usize,
    waited_ms: u64,
    checked_ms: u64,
}

pub(crate) enum Answer {
    /// Indexes and effects.
    Entries(Vec<(u64, Vec<u8>)>),
    Pending,
    Unavailable,
    /// The request was deleted, or was made for another entry.
    Obsolete,
}

impl Peers {
    /// `None` if there is nobody to ask, or if the archive needs a new base anyway.
    pub(crate) fn to_ask(&self, stored: Option<&Catalogue>, input: &StepInput) -> Option<&Peers> {
        let can_continue = |it: &&Catalogue| it.is_whole() || it.is_after_split();
        let stored = stored.filter(can_continue).filter(|_| !self.other_nodes.is_empty())?;
        let is_near =
            |(shard, last): (usize, u64)| last <= stored.shards[shard].index + BACKFILL_ENTRIES_MAX;
        input.decided_indexes().all(is_near).then_some(self)
    }
}

impl Backfill {
    /// Asks for the entries after the positions of `next`.
    pub(crate) fn request(
        store: &dyn ObjectStore,
        next: &Catalogue,
        shard: u16,
        input: &StepInput,
        peers: &Peers,
    ) -> Result<Backfill> {
        let wanted = input
            .decided_indexes()
            .map(|(shard, last)| (shard as u16, next.shards[shard].index + 1..=last));
        let request = Request { shard, wanted: wanted.collect() };
        let folder = format!("{PREFIX}{:016x}-{:016x}/", next.object, input.nonce);
        store.create(&marker_name(&folder, peers.local_node), b"")?;
        let name = format!("{folder}{REQUEST}");
        store.create(&name, &object::seal(&name, &request, &[]))?;
        Ok(Backfill { folder, request, object_count: 0, waited_ms: 0, checked_ms: peers.now_ms })
    }

    /// Looks for a part with this entry.
    pub(crate) fn poll(
        &mut self,
        store: &dyn ObjectStore,
        (shard, index): (u16, u64),
        peers: &Peers,
    ) -> Result<Answer> {
        // Markers sort before parts, so a listing with a node's marker has all its parts.
        let names = store.list(&self.folder, "", usize::MAX)?;
        let has_entry = |name: &&String| {
            parse_part(name).is_some_and(|(id, indexes)| id == shard && indexes.contains(&index))
        };
        if let Some(name) = names.iter().find(has_entry) {
            return read_part(store, name, index).map(Answer::Entries);
        }
        // An outage of the store, during which nobody can answer, counts as one period.
        self.waited_ms += peers.now_ms.saturating_sub(self.checked_ms).min(peers.period_ms);
        self.checked_ms = peers.now_ms;
        if std::mem::replace(&mut self.object_count, names.len()) != names.len() {
            self.waited_ms = 0;
        }
        let has_answered = |node: &u64| names.contains(&marker_name(&self.folder, *node));
        let is_over = peers.other_nodes.iter().all(has_answered)
            || self.waited_ms >= BACKFILL_WAIT_MS_MIN.max(BACKFILL_WAIT_PERIODS * peers.period_ms);
        let is_stored = names.iter().any(|name| name.ends_with(REQUEST));
        Ok(match self.request.wanted.get(&shard).filter(|_| is_stored) {
            Some(wanted) if !is_over && index <= *wanted.end() => Answer::Pending,
            Some(wanted) if (self.request.shard, *wanted.start()) == (shard, index) => {
                Answer::Unavailable
            }
            _ => Answer::Obsolete,
        })
    }
}

/// The entries from `first` on. There is at least one.
fn read_part(store: &dyn ObjectStore, name: &str, first: u64) -> Result<Vec<(u64, Vec<u8>)>> {
    let body = object::body(name, &store.require(name)?)?;
    let mut rest = &body[..];
    let records = std::iter::from_fn(|| Record::take(&mut rest)).skip_while(|it| it.index != first);
    let entries = Vec::from_iter(records.map(|it| (it.index, it.bytes.to_vec())));
    match entries.is_empty() {
        true => Err(format!("the object {name} lacks entry {first}").into()),
        false => Ok(entries),
    }
}

fn marker_name(folder: &str, node: u64) -> String {
    format!("{folder}done-{node}")
}

fn part_name(folder: &str, shard: u16, first: u64, last: u64) -> String {
    format!("{folder}part-{shard}-{first}-{last}")
}

fn parse_part(name: &str) -> Option<(u16, RangeInclusive<u64>)> {
    let (shard, indexes) = name.rsplit_once("/part-")?.1.split_once('-')?;
    let (first, last) = indexes.split_once('-')?;
    Some((shard.parse().ok()?, first.parse().ok()?..=last.parse().ok()?))
}
