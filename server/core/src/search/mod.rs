//! Runs search queries on all cores and nodes, and keeps the indexes current (ADR 82).
//!
//! The client's core sends a query to the owners of all shards, and merges their results. No shard
//! leaves its core, and other commands run between the slices of a query.
//!
//! - `origin`: the client's core. `tasks`: a shard's core. `remote`: shards of other nodes.
//! - `cursors`: results that are read in parts. `definitions`: FT.CREATE and related commands.

mod cursors;
mod definitions;
mod origin;
mod remote;
mod tasks;

use std::collections::{BTreeMap, VecDeque};

use replication::buggify::{self, Point};
use replication::fault::{Fault, is_planted};
use search::Budget;

pub(crate) use definitions::define;
pub(crate) use origin::{on_merged, start, start_cursor};

use crate::core::Core;
use crate::mesh::message::Message;
use crate::mesh::search::SearchMessage;

/// The estimated time that a turn gives to changed keys, and again to queries.
const SLICE_NS: usize = 1_000_000;

/// The period of timeouts and retries.
const TICK_NS: u64 = 10_000_000;

#[derive(Default)]
pub(crate) struct Searches {
    /// An index has existed. Until then, turns skip all of this.
    pub is_active: bool,
    /// Writes come faster than they are indexed.
    pub is_behind: bool,
    /// The last turn's budget was not enough.
    has_more: bool,
    pending: BTreeMap<u64, origin::Pending>,
    tasks: VecDeque<tasks::Task>,
    cursors: cursors::Cursors,
    /// Messages from this core to itself.
    own: VecDeque<SearchMessage>,
    next_tick_ns: u64,
    /// The shard that gets the budget first.
    first_shard: usize,
}

impl Searches {
    #[inline]
    pub fn wake_ns(&self) -> u64 {
        match () {
            () if !self.is_active => u64::MAX,
            () if self.has_more || !self.own.is_empty() => 0,
            () if !self.pending.is_empty() || !self.tasks.is_empty() => self.next_tick_ns,
            () => self.cursors.next_expiry_ns().unwrap_or(u64::MAX),
        }
    }
}

#[inline(never)]
pub(crate) fn drive(core: &mut Core) {
    let slice_ns = buggify::limit(Point::TurnShort, SLICE_NS, 2000);
    // Backfills and compaction can take long, so they leave most of a turn to clients.
    let [mut changes, mut queries, mut upkeep] = [slice_ns, slice_ns, slice_ns / 4].map(Budget);
    let Core { context, store, searches, memory, .. } = core;
    let (own, catalog) = (context.own_shards(), &context.settings.catalog);
    searches.is_behind = false;
    searches.first_shard = (searches.first_shard + 1) % own.len().max(1);
    for shard in own.clone().cycle().skip(searches.first_shard).take(own.len()) {
        let Some(held) = store.shards.get_mut(shard.into()) else { continue };
        let before = held.data_bytes();
        if is_planted(Fault::FollowerUnindexed) && core.replication.leadership.has_left_lead() {
            held.forget_index_changes();
        }
        searches.is_behind |= held.index_changes(catalog, &mut changes);
        held.maintain_indexes(catalog, &mut upkeep);
        if held.data_bytes() != before {
            memory.note_memory(context, store, &[shard]);
        }
    }
    remote::receive(core);
    // A query on this core's shards alone ends in the turn in which it began.
    for _ in 0..2 {
        take_own_messages(core);
        tasks::run(core, &mut queries);
    }
    take_own_messages(core);
    core.searches.has_more |= changes.is_spent() || queries.is_spent() || upkeep.is_spent();
    let now_ns = core.context.now.mono_ns;
    if now_ns >= core.searches.next_tick_ns {
        core.searches.next_tick_ns = now_ns + TICK_NS;
        core.searches.cursors.expire(now_ns);
        origin::end_overdue(core);
    }
}

pub(crate) fn on_message(core: &mut Core, message: SearchMessage) {
    core.searches.is_active = true;
    match message {
        SearchMessage::Run { origin, id, query } => {
            let task =
                |shard| tasks::Task::new(tasks::Requester::Core(origin), id, shard, query.clone());
            core.searches.tasks.extend(core.context.own_shards().map(task));
            core.searches.has_more = true;
        }
        SearchMessage::Result { id, result } => origin::on_result(core, id, result),
        SearchMessage::Cursor { origin, id, order } => {
            let result = core.searches.cursors.obey(&order, core.context.now.mono_ns);
            send(core, origin, SearchMessage::Reply { id, result });
        }
        SearchMessage::Reply { id, result } => origin::finish(core, id, result),
    }
}

fn take_own_messages(core: &mut Core) {
    while let Some(message) = core.searches.own.pop_front() {
        on_message(core, message);
    }
}

fn send(core: &mut Core, to: u16, message: SearchMessage) {
    core.searches.is_active = true;
    match to == core.context.id {
        true => core.searches.own.push_back(message),
        false => core.context.outbox.send(to, Message::Search(Box::new(message))),
    }
}
