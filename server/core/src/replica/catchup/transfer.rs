//! Sends a checkpoint to a lagging follower. Each piece is sent after the follower has written the
//! previous one ([`super::receiving`]). The Raft snapshot message comes last.

use base::directory::orders::{Piece, PieceOrder};
use base::limits::{RESIGN_AFTER_TIMEOUTS, TRANSFER_RETRY_NS, TRANSFER_SILENCE_NS};
use replication::buggify::{Point, is_taken};
use replication::checkpoint::catalogue::file_name;
use replication::fault::{Fault, is_planted};
use replication::group::fetch::CatchUpWay;
use replication::group::{Base, NodeId, Role};
use replication::ids::{Index, ShardId};

use super::CatchUp;
use super::Sending;
use crate::checkpoint::Checkpoints;
use crate::context::Context;
use crate::mesh::kinds::{
    ANNOUNCEMENT, CLIENTS, CORE_PORTS, CUT, DAMAGED, FITNESS, FLOOR, FULL, HAND_OVER, HEALTH, JOIN,
    MOVED, NAMED, OF_GROUP, PIECE, PROGRESS, REMOVED, REPLICA_PORT, REPORTS, ROSTER, SCRIPTS,
    SEARCH_REQUEST, SEARCH_RESULT, SETTINGS, SPLIT, STALL_WARNING, SYSTEM_PIECE, SYSTEM_REPORT,
    TLS_PORT,
};
use crate::replica::Replication;
use crate::replica::alignment::on_floor_message;
use crate::replica::replicas::Replicas;
use crate::replica::shard::Replica;
use crate::store::Store;

impl Replica {
    /// The lowest index of any checkpoint in transfer.
    pub(crate) fn least_sent(&self) -> Option<Index> {
        self.sending.iter().map(|sending| sending.index).min()
    }

    /// Whether a follower was sent a checkpoint and still needs the log after it.
    pub(crate) fn pins_log(&self) -> bool {
        !self.pins.is_empty()
    }
}

impl Replication {
    /// Dispatches a peer message that is not a Raft message.
    pub(crate) fn on_transfer_message(
        &mut self,
        context: &mut Context,
        store: &mut Store,
        checkpoints: &Checkpoints,
        from: NodeId,
        shard: ShardId,
        message: &[u8],
    ) {
        let Some((kind, body)) = message.split_last() else { return };
        if message == [REMOVED] {
            return self.membership.on_removed(context);
        }
        if matches!(*kind, FULL | FITNESS) {
            return self.membership.on_fitness(context, from, message);
        }
        if *kind == ROSTER {
            return self.on_gossip(context, body);
        }
        if *kind == JOIN {
            return self.on_join_passed_on(context, store, body);
        }
        if *kind == MOVED {
            return self.on_move_passed_on(context, store, body);
        }
        if *kind == CLIENTS {
            return self.on_endpoint(context, from, body);
        }
        if *kind == ANNOUNCEMENT {
            return self.on_announcement(context, from, body);
        }
        if *kind == FLOOR {
            let Replication { links, replicas, .. } = self;
            return on_floor_message(links, replicas, context, (from, shard), body);
        }
        if matches!(*kind, SYSTEM_REPORT..=SYSTEM_PIECE | SETTINGS | SCRIPTS) {
            return self.system.on_system_message(&mut self.settings, context, from, *kind, body);
        }
        if *kind == crate::mesh::kinds::EVENTS {
            return self.events.on_message(context, from, body);
        }
        if matches!(*kind, REPORTS..=CUT | SEARCH_REQUEST | SEARCH_RESULT) {
            return self.on_spread_message(context, (from, shard), *kind, body);
        }
        if *kind == SPLIT {
            return self.membership.on_split_answer(from, body);
        }
        if matches!(*kind, TLS_PORT | REPLICA_PORT) {
            return self.membership.on_port(context, from, *kind, body);
        }
        if *kind == CORE_PORTS {
            return self.membership.on_core_ports(context, from, body);
        }
        if *kind == HAND_OVER {
            return self.on_hand_over_asked(context, (body == [1]).then_some(from));
        }
        let number = |at: usize| body.get(at..at + 8)?.try_into().ok().map(u64::from_le_bytes);
        match (*kind, number(0), number(8), number(16).zip(number(24))) {
            (PIECE, Some(index), Some(size), Some((stamp, offset))) => {
                let piece = Piece { size, stamp, bytes: body[32..].to_vec() };
                self.on_piece(context, checkpoints, from, shard, (Index(index), offset), piece);
            }
            (HEALTH, ..) => self.membership.health.on_report(from, body),
            (STALL_WARNING, ..) => self.stall_warnings.on_received(context, from, shard),
            (PROGRESS, Some(index), Some(offset), _) => {
                self.on_progress(context, from, shard, Index(index), offset);
            }
            _ => context.stats.group_messages_unknown += 1,
        }
    }

    pub(crate) fn on_piece_read(
        &mut self,
        context: &mut Context,
        order: &PieceOrder,
        piece: Result<Piece, String>,
    ) {
        let PieceOrder { shard, index, to, offset, .. } = *order;
        let Some(replica) = self.replicas.get_mut(shard.0) else { return };
        let current = |s: &&mut Sending| (s.to, s.index, s.offset) == (to, index, offset);
        if replica.sending.iter_mut().find(current).is_none() {
            return;
        }
        match piece {
            Ok(Piece { size, stamp, mut bytes }) => {
                if is_taken(Point::PieceRotten)
                    && let Some(byte) = bytes.last_mut()
                {
                    *byte ^= 1;
                }
                let mut message = Vec::with_capacity(bytes.len() + 33);
                for number in [index.0, size, stamp, offset] {
                    message.extend_from_slice(&number.to_le_bytes());
                }
                message.extend_from_slice(&bytes);
                message.push(PIECE);
                self.catch_up.note_checkpoint_bytes(to, bytes.len() as u64);
                if !is_taken(Point::PieceLost) {
                    self.links.send(to, shard, &message);
                }
            }
            // The read is retried later, unless verification finds the file corrupt.
            Err(error) => {
                let (core, shard_number, node) = (context.id, shard.0, to.0);
                tracing::error!(
                    core,
                    shard = shard_number,
                    node,
                    "cannot read a checkpoint for a follower: {error}"
                );
                context.verify_checkpoint(shard, index, false);
            }
        }
    }

    fn on_progress(
        &mut self,
        context: &mut Context,
        from: NodeId,
        shard: ShardId,
        index: Index,
        offset: u64,
    ) {
        let now_ns = context.now.mono_ns;
        let Some(replica) = self.replicas.get_mut(shard.0) else { return };
        let current = |sending: &Sending| sending.to == from && sending.index == index;
        let Some(place) = replica.sending.iter().position(current) else { return };
        if offset == NAMED {
            let mut sending = replica.sending.swap_remove(place);
            replica.group.on_checkpoint_sent(from, true);
            sending.envelope.push(OF_GROUP);
            self.links.send(from, shard, &sending.envelope);
            return;
        }
        if offset == DAMAGED {
            // The checkpoint is resent, unless verification finds the local file corrupt.
            replica.sending.swap_remove(place);
            replica.group.on_checkpoint_sent(from, false);
            return context.verify_checkpoint(shard, index, false);
        }
        // The offset advances, or returns to zero if the receiver had to start over.
        if offset == replica.sending[place].offset {
            return;
        }
        let mut sending = replica.sending.swap_remove(place);
        (sending.offset, sending.asked_ns, sending.progressed_ns) = (offset, now_ns, now_ns);
        self.catch_up.read_piece(context, shard, &sending);
        if let Some(replica) = self.replicas.get_mut(shard.0) {
            replica.sending.push(sending);
        }
    }

    /// On each tick, resends lost pieces and aborts stalled transfers.
    pub(crate) fn tend_transfers(
        &mut self,
        context: &mut Context,
        store: &Store,
        checkpoints: &Checkpoints,
        shard: ShardId,
        replica: &mut Replica,
    ) {
        let now_ns = context.now.mono_ns;
        resign_if_stuck(context, store, checkpoints, shard, replica);
        // A group that has lost leadership no longer tracks which followers need a checkpoint.
        let unserved = is_planted(Fault::SendsOnlyServing) && !replica.executes();
        if replica.group.role() != Role::Leader || unserved {
            replica.sending.clear();
        }
        let mut kept = Vec::new();
        for mut sending in std::mem::take(&mut replica.sending) {
            let silent = now_ns > sending.progressed_ns + TRANSFER_SILENCE_NS;
            if silent || is_taken(Point::SendingGivenUp) {
                replica.group.on_checkpoint_sent(sending.to, false);
                continue;
            }
            if now_ns > sending.asked_ns + TRANSFER_RETRY_NS {
                sending.asked_ns = now_ns;
                self.catch_up.read_piece(context, shard, &sending);
            }
            kept.push(sending);
        }
        replica.sending = kept;
        let (group, links) = (&replica.group, &self.links);
        replica.pins.retain(|node| {
            let lacks_much = group.catch_up_way(*node) >= CatchUpWay::Log;
            group.role() == Role::Leader && links.is_linked(*node) && lacks_much
        });
        self.catch_up.tend_receiving(context, shard, replica);
    }
}

impl CatchUp {
    /// Starts a checkpoint transfer. `envelope` is the Raft message to send afterwards.
    pub(crate) fn send_checkpoint(
        &mut self,
        context: &Context,
        shard: ShardId,
        replica: &mut Replica,
        (to, index): (NodeId, Index),
        envelope: Vec<u8>,
    ) {
        let now_ns = context.now.mono_ns;
        replica.sending.retain(|sending| sending.to != to);
        let sending =
            Sending { to, index, envelope, offset: 0, asked_ns: now_ns, progressed_ns: now_ns };
        self.read_piece(context, shard, &sending);
        replica.sending.push(sending);
        replica.pins.retain(|node| *node != to);
        replica.pins.push(to);
        self.note_checkpoint_sent(to);
        tracing::info!(
            core = context.id,
            shard = shard.0,
            node = to.0,
            "sending a checkpoint to a follower"
        );
    }

    /// Queues the read of the next piece, subject to the rate limit.
    fn read_piece(&mut self, context: &Context, shard: ShardId, sending: &Sending) {
        let Sending { to, index, offset, .. } = *sending;
        let (name, directory) = (file_name(shard, index), context.config.dir.clone());
        let keyring = context.config.encryption.keyring.clone();
        let order = Box::new(PieceOrder { shard, index, to, offset, name, directory, keyring });
        self.add_piece(order);
    }
}

impl Replicas {
    /// Offers a completed checkpoint to the shard's Raft group.
    pub(crate) fn note_checkpoint(&mut self, shard: u16, base: Base) {
        if let Some(replica) = self.get_mut(shard) {
            replica.group.offer(base.clone());
            replica.offered = Some(base);
        }
    }

    /// Handles the verification of a local checkpoint that was unreadable or arrived corrupt.
    pub(crate) fn on_sent_verified(
        &mut self,
        context: &Context,
        checkpoints: &mut Checkpoints,
        shard: ShardId,
        index: Index,
        result: Result<(), String>,
    ) {
        if !checkpoints.has(shard.0, index) {
            // A newer checkpoint replaced the file during verification.
            return;
        }
        let (core, entry) = (context.id, index.0);
        let Err(error) = result else {
            return tracing::error!(
                core,
                shard = shard.0,
                "transfer of the checkpoint at entry {entry} failed, but the local file is valid"
            );
        };
        tracing::error!(
            core,
            shard = shard.0,
            "the checkpoint at entry {entry} is corrupt: {error}; writing a new one"
        );
        if let Some(replica) = self.get_mut(shard.0) {
            replica.group.withdraw(index);
            replica.offered.take_if(|base| base.index == entry);
            for sending in replica.sending.extract_if(.., |sending| sending.index == index) {
                replica.group.on_checkpoint_sent(sending.to, false);
            }
        }
        checkpoints.distrust(shard, index);
    }
}

/// Requests a new checkpoint if a follower needs one and the newest is unsuitable.
pub(crate) fn offer_checkpoint(
    context: &Context,
    checkpoints: &mut Checkpoints,
    shard: ShardId,
    replica: &mut Replica,
) {
    let wanting: Vec<NodeId> = replica.group.wanting_checkpoint().collect();
    let first = replica.group.first();
    // A new node cannot use a checkpoint that does not list it as a member.
    let fits = |base: &Base| {
        base.index + 1 >= first.0
            && base.index >= replica.group.checkpoint_index_min().0
            && wanting.iter().all(|node| base.members.contains(*node))
    };
    if !wanting.is_empty() && !replica.offered.as_ref().is_some_and(fits) {
        replica.checkpoint_lacked_ns.get_or_insert(context.now.mono_ns);
        checkpoints.ask_checkpoint_of(shard.0);
    }
}

/// Breaks a deadlock: a checkpoint with uncommitted entries is usable only once they commit, but
/// they cannot commit while followers needed for a quorum wait for a checkpoint. The leader resigns
/// and reloads the committed state. If re-elected, it checkpoints that before serving.
fn resign_if_stuck(
    context: &Context,
    store: &Store,
    checkpoints: &Checkpoints,
    shard: ShardId,
    replica: &mut Replica,
) {
    let Some(lacked_ns) = replica.checkpoint_lacked_ns else { return };
    let group = &replica.group;
    let waits = replica.executes() && group.committed() < group.last();
    let fits = |base: &Base| base.index + 1 >= group.first().0;
    let is_there = replica.offered.as_ref().is_some_and(fits) || !replica.sending.is_empty();
    let comes = checkpoints.will_have(shard, store.release.point(shard));
    if !waits || is_there || comes || group.would_commit(&group.members().voters) {
        replica.checkpoint_lacked_ns = None;
        return;
    }
    let wait_ns_max = RESIGN_AFTER_TIMEOUTS * context.config.election_timeout_ns();
    if context.now.mono_ns > lacked_ns + wait_ns_max && !is_planted(Fault::RemovesAnyway) {
        tracing::warn!(
            core = context.id,
            shard = shard.0,
            "stepping down to checkpoint committed state: a follower needs a checkpoint to \
             restore the quorum"
        );
        replica.checkpoint_lacked_ns = None;
        replica.group.resign();
    }
}
