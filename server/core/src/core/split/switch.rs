//! A core's switch to the new shards, and the messages that cross it.
//!
//! Each core splits its shards, and sends the children to their owners. Until one arrives it counts
//! as lent, so commands queue for it as usual.
//!
//! Invariant: a message that names shards is handled only by a core with the sender's shards.

use base::machine::online_split::OnlineSplit;
use base::placement::add_shard;
use engine::command::table::find_command;
use engine::keyspace::Shard;
use replication::group::NodeId;
use replication::ids::ShardId;
use replication::link::frame::Received;

use crate::backup::cuts;
use crate::connection::order::Seen;
use crate::context::COORDINATOR;
use crate::core::Core;
use crate::links::identity::SPLIT_TAG_MASK;
use crate::mesh::archive::ArchiveMessage;
use crate::mesh::cuts::DeclineReason;
use crate::mesh::kinds::names_shards;
use crate::mesh::lead::CoordinatorMessage;
use crate::mesh::message::{GroupMessages, Message};
use crate::mesh::split::{Parent, SplitMessage};
use crate::mesh::spread::SpreadMessage;
use crate::mesh::standby::StandbyMessage;
use crate::metrics::counters::Counter;
use crate::routes::follower_read::state::ReadPoints;
use crate::store::custody::Loan;

/// Beyond this, messages for the new shards are dropped until the switch. Raft repeats them.
const EARLY_BYTES_MAX: usize = 16 << 20;

pub(super) fn run(core: &mut Core, split: &OnlineSplit, parents: &[Parent]) {
    cuts::decline(core, DeclineReason::LeadEnds);
    cuts::abort(core, DeclineReason::LeadEnds);
    let Core { context, store, checkpoints, replication, .. } = core;
    let (count, cores) = (split.point.shards, context.config.cores);
    if context.is_coordinator() {
        tracing::info!(from = parents.len(), to = count, "serving the new shards");
    }
    context.set_shard_count(count);
    context.config.shards = Some(count);
    context.splits = context.splits.after(split.clone());
    context.take_local_updates();
    let mut children = store.split_shards(context, split);
    for owner in 0..cores as u16 {
        let shards = children.split_off(|it| context.owner_of(it.id()) == owner).into_message();
        context.outbox.send(owner, SplitMessage::Children { from: context.id, shards }.into());
    }
    replication.start_child_groups(context, store, split, parents);
    store.set_per_shard_leaders(context, checkpoints.incarnation.0, replication.is_spread());
    for shard in 0..count as u16 {
        if let Some(it) = replication.shard_state(shard) {
            store.set_access(shard, it);
        }
    }
    checkpoints.split(context, store, parents.iter().map(|it| it.files.clone()).collect());
    let state = &mut replication.split;
    state.target = None;
    state.is_bound = false;
    state.stale_cores = (0..cores as u16).collect();
    (state.goal, state.percents) = Default::default();
    let early_messages = std::mem::take(&mut state.early_messages);
    core.memory.split(count);
    core.waiting.set_shard_count(count);
    core.pubsub.forget_tracked_keys(context.id);
    core.standby.on_split();
    core.read_points =
        ReadPoints { last_read_ns: core.read_points.last_read_ns, ..ReadPoints::default() };
    renumber_clients(core);
    route(core, &early_messages, |_| true);
}

/// All earlier writes are durable, and every replica has applied them.
fn renumber_clients(Core { clients, store, .. }: &mut Core) {
    for connection in clients.connections.iter_mut() {
        let order = &mut connection.replies.order;
        order.written_shards.clear();
        if let Seen::Shard(_) = order.seen {
            order.seen = Seen::Nothing;
        }
        let Some(transaction) = &mut connection.transaction else { continue };
        let mut shards = Default::default();
        for args in transaction.commands().iter().map(|command| command.as_args()) {
            let needed = find_command(args).map(|spec| store.shards_needed(spec, args));
            needed.into_iter().flatten().for_each(|shard| add_shard(&mut shards, shard));
        }
        transaction.shards = shards;
    }
}

pub(super) fn on_children(core: &mut Core, from: u16, mut shards: Vec<Box<Shard>>) {
    core.replication.split.stale_cores.retain(|other| *other != from);
    for shard in &mut shards {
        // A new leader has logged entries of its own meanwhile.
        shard.resume_after(core.store.released[usize::from(shard.id())]);
        if let Some(replica) =
            core.replication.replicas.get(shard.id()).filter(|it| it.is_executing())
        {
            shard.continue_at(replica.group.last().0 + 1);
        }
    }
    core.on_returned(Loan::from_message(shards), from, None, None);
    core.memory.update_all_usage(&core.context, &core.store, core.clients.connections.bytes());
}

/// Handles a message during a split, when its sender may not have switched yet.
#[cold]
pub(in crate::core) fn on_message_during_switch(core: &mut Core, from: u16, message: Message) {
    let owner_of =
        |core: &Core, key: &[u8]| core.context.owner_of(core.store.shards.shard_of(key) as u16);
    match message {
        Message::Parcel(all) => {
            all.into_iter().for_each(|it| on_message_during_switch(core, from, it))
        }
        _ if !core.replication.split.stale_cores.contains(&from) => core.on_message(message),
        Message::Forget { ref keys, .. } => {
            core.deliver(owner_of(core, keys.as_args().at(0)), message)
        }
        Message::Unwatch(keys) => keys
            .into_iter()
            .for_each(|it| core.deliver(owner_of(core, &it.key), Message::Unwatch(vec![it]))),
        Message::GroupMessages(messages) => route(core, &messages, |it| !names_shards(it)),
        _ if is_about_old_shards(&message) => {}
        _ => core.on_message(message),
    }
}

/// An idle core may still send these. The switch resets their state on both sides.
fn is_about_old_shards(message: &Message) -> bool {
    match message {
        Message::CoreStatus(_)
        | Message::Memory { .. }
        | Message::PlanProgress(_)
        | Message::Reports(_)
        | Message::ReadPoint(_) => true,
        Message::Coordinator(it) => {
            matches!(**it, CoordinatorMessage::Plan(_) | CoordinatorMessage::Around(_))
        }
        Message::Archive(it) => matches!(
            **it,
            ArchiveMessage::Poll | ArchiveMessage::Polled(_) | ArchiveMessage::CheckpointWanted(_)
        ),
        Message::Standby(it) => !matches!(**it, StandbyMessage::Sealed(_)),
        Message::Spread(it) => !matches!(
            **it,
            SpreadMessage::MessagesLost
                | SpreadMessage::Moved { .. }
                | SpreadMessage::InDoubt { .. }
        ),
        _ => false,
    }
}

/// Removes the split tag from a peer's message. Returns whether this core can handle it now.
#[inline]
pub(in crate::core) fn untag(
    core: &mut Core,
    own_tag: u16,
    from: NodeId,
    message: &mut Received<'_>,
) -> bool {
    let tag = message.shard.0 & SPLIT_TAG_MASK;
    message.shard = ShardId(message.shard.0 ^ tag);
    if tag > own_tag {
        keep_early_message(core, from, message);
    }
    tag == own_tag || tag < own_tag && !names_shards(message.payload)
}

#[cold]
fn keep_early_message(
    Core { context, replication, .. }: &mut Core,
    from: NodeId,
    message: &Received<'_>,
) {
    let state = &mut replication.split;
    if state.early_messages.bytes() == 0 && !state.is_decided() {
        let Some(split) = context.host.acquaintances().split_history().promised else {
            return context.counters.add(Counter::UnknownPeerMessages, 1);
        };
        context.outbox.send(COORDINATOR, SplitMessage::Decided(split.point.shards as u16).into());
    }
    if state.early_messages.bytes() + message.payload.len() <= EARLY_BYTES_MAX {
        state.early_messages.push(from, message.shard, message.payload);
    }
}

fn route(core: &mut Core, messages: &GroupMessages, is_valid: impl Fn(&[u8]) -> bool) {
    let Core { context, store, checkpoints, replication, .. } = core;
    for (from, shard, payload) in messages.iter().filter(|(.., payload)| is_valid(payload)) {
        replication.route_group_message(
            context,
            store,
            checkpoints,
            from,
            Received { shard, payload, block: None },
        );
    }
}
