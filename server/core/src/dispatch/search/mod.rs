//! Runs search queries on all cores and nodes, and keeps the indexes current (ADR 82).
//!
//! The client's core sends a query to the owners of all shards, and merges their results. No shard
//! leaves its core, and other commands run between the slices of a query.
//!
//! - `origin`: the client's core. `tasks`: a shard's core. `remote`: shards of other nodes.

mod origin;
mod remote;
mod tasks;

use std::rc::Rc;

use engine::args::Args;
use engine::command::spec::{CommandSpec, flag};
use engine::search::definition_edits;
use engine::system::{SYSTEM_SHARD, Section};
use replication::buggify::{self, Point};
use replication::fault::{Fault, is_planted};
use search::Budget;

pub(crate) use origin::{on_merged, start};

use crate::connection::Connection;
use crate::core::{Core, system};
use crate::mesh::search::SearchMessage;
use crate::searches::{OVERSHOOT_PARTS, Requester, SLICE_NS, TICK_NS, Task};

impl Core {
    #[inline(never)]
    pub(crate) fn drive_searches(&mut self) {
        let slice_ns = buggify::limit(Point::TurnShort, SLICE_NS, 2000);
        // Backfills and compaction can take long, so they leave most of a turn to clients.
        let [mut changes, mut queries, mut upkeep] = [slice_ns, slice_ns, slice_ns / 4].map(Budget);
        let Core { context, store, searches, memory, .. } = self;
        let (own, catalog) = (context.own_shards(), &context.settings.catalog);
        let account = &memory.account;
        let free_bytes =
            account.free_bytes().saturating_add(account.limit_bytes() / OVERSHOOT_PARTS);
        let mut room_bytes = free_bytes.saturating_sub(account.excess_bytes()) as usize;
        (searches.is_behind, searches.lacks_room) = (false, false);
        searches.first_shard = (searches.first_shard + 1) % own.len().max(1);
        for shard in own.clone().cycle().skip(searches.first_shard).take(own.len()) {
            let Some(held) = store.shards.get_mut(shard.into()) else { continue };
            let before = held.data_bytes();
            if is_planted(Fault::FollowerUnindexed) && self.replication.leadership.has_left_lead() {
                held.forget_index_changes();
            }
            searches.is_behind |= held.index_changes(catalog, &mut changes);
            held.maintain_indexes(catalog, &mut upkeep, &mut room_bytes);
            searches.lacks_room |= room_bytes == 0 && held.is_backfilling();
            if held.data_bytes() != before {
                memory.note_memory(context, store, &[shard]);
            }
        }
        context.settings.backfill_room_bytes = room_bytes;
        remote::receive(self);
        // A query on this core's shards alone ends in the turn in which it began.
        for _ in 0..2 {
            take_own_messages(self);
            tasks::run(self, &mut queries);
        }
        take_own_messages(self);
        self.searches.has_more |= changes.is_spent() || queries.is_spent() || upkeep.is_spent();
        let now_ns = self.context.now.mono_ns;
        if now_ns >= self.searches.next_tick_ns {
            self.searches.next_tick_ns = now_ns + TICK_NS;
            self.searches.cursors.expire(now_ns);
            origin::end_overdue(self);
        }
    }

    pub(crate) fn on_search_message(&mut self, message: SearchMessage) {
        self.searches.is_active = true;
        match message {
            SearchMessage::Run { origin, id, query } => {
                let cutoff = Rc::default();
                let task = |shard| {
                    Task::new(Requester::Core(origin), id, shard, query.clone(), Rc::clone(&cutoff))
                };
                self.searches.tasks.extend(self.context.own_shards().map(task));
                self.searches.has_more = true;
            }
            SearchMessage::Result { id, result } => origin::on_result(self, id, result),
            SearchMessage::Cancel { origin, id } => self.searches.tasks.retain(|task| {
                let is_other = (task.requester, task.id) != (Requester::Core(origin), id);
                if !is_other {
                    remote::cancel(&mut self.replication, task);
                }
                is_other
            }),
            SearchMessage::Cursor { origin, id, order } => {
                let result = self.searches.cursors.obey(&order, self.context.now.mono_ns);
                self.searches.send(&mut self.context, origin, SearchMessage::Reply { id, result });
            }
            SearchMessage::Reply { id, result } => origin::finish(self, id, result),
        }
    }
}

/// FT.CURSOR, or a command that edits the definitions.
pub(super) fn command(
    core: &mut Core,
    connection: &mut Connection,
    spec: &'static CommandSpec,
    args: Args<'_>,
) {
    if !spec.has(flag::SYSTEM) {
        return origin::start_cursor(core, connection, spec, args);
    }
    let first = core.store.shards.get(SYSTEM_SHARD.into()).expect("the flag has brought the shard");
    match definition_edits(first, connection.db, spec.name, args)
        .and_then(|edits| system::edit(core, Section::Indexes, edits))
    {
        Ok(()) => connection.reply_ok(),
        Err(error) => connection.reply(|reply| reply.error(error.0)),
    }
}

fn take_own_messages(core: &mut Core) {
    while let Some(message) = core.searches.own.pop_front() {
        core.on_search_message(message);
    }
}
