//! Sends a checkpoint (a shard's Raft snapshot) to a lagging follower. Each chunk is sent after the
//! follower has written the previous one ([`super::receiving`]). The Raft snapshot message comes
//! last.

use archive::values::UNKNOWN_SIZE;
use base::directory::orders::{Piece, PieceOrder};
use base::limits::{RESIGN_AFTER_TIMEOUTS, TRANSFER_RETRY_NS, TRANSFER_SILENCE_NS};
use faults::Fault;
use replication::buggify::{Point, takes_rare_path};
use replication::checkpoint::catalogue::file_name;
use replication::group::{NodeId, Role, SnapshotMeta};
use replication::ids::{Index, ShardId};

use super::CatchUp;
use super::OutgoingTransfer;
use super::pin::LogPin;
use crate::checkpoint::Checkpoints;
use crate::context::Context;
use crate::mesh::kinds::{
    CHECKPOINT_CHUNK, OF_GROUP, TRANSFER_CORRUPT, TRANSFER_DONE, TRANSFER_PROGRESS, VALUE_BYTES,
};
use crate::metrics::counters::Counter;
use crate::replica::Replication;
use crate::replica::replicas::Replicas;
use crate::replica::shard::Replica;
use crate::store::Store;

impl Replica {
    /// The index after which followers need all entries, during their transfers and just after.
    pub(crate) fn needed_after_transfers(&self) -> Option<Index> {
        let transferred = self.log_pins.iter().filter_map(|pin| pin.needed_after(&self.group));
        self.transfers.iter().map(|transfer| transfer.index).chain(transferred).min()
    }

    /// Whether a follower was sent a checkpoint and still needs the log after it.
    pub(crate) fn pins_log(&self) -> bool {
        !self.log_pins.is_empty()
    }

    fn pin_log(&mut self, pin: LogPin) {
        self.log_pins.retain(|other| other.node != pin.node);
        self.log_pins.push(pin);
    }
}

impl Replication {
    /// Decodes a chunk of a checkpoint, or its acknowledgement.
    pub(crate) fn on_transfer_message(
        &mut self,
        context: &mut Context,
        checkpoints: &Checkpoints,
        from: NodeId,
        shard: ShardId,
        kind: u8,
        body: &[u8],
    ) {
        let number = |at: usize| body.get(at..at + 8)?.try_into().ok().map(u64::from_le_bytes);
        match (kind, number(0), number(8), number(16).zip(number(24))) {
            (CHECKPOINT_CHUNK, Some(index), Some(size), Some((stamp, offset))) => {
                let chunk = Piece { size, stamp, bytes: body[32..].to_vec() };
                self.on_checkpoint_chunk(
                    context,
                    checkpoints,
                    from,
                    shard,
                    (Index(index), offset),
                    chunk,
                );
            }
            (TRANSFER_PROGRESS, Some(index), Some(offset), _) => {
                self.on_transfer_progress(context, from, shard, Index(index), offset);
            }
            (VALUE_BYTES, Some(bytes), ..) => self.catch_up.announced_values = Some((shard, bytes)),
            _ => context.counters.add(Counter::UnknownPeerMessages, 1),
        }
    }

    pub(crate) fn on_chunk_read(
        &mut self,
        context: &mut Context,
        store: &Store,
        request: &PieceOrder,
        chunk: Result<Piece, String>,
    ) {
        let PieceOrder { shard, index, to, offset, .. } = *request;
        let Some(replica) = self.replicas.get_mut(shard.0) else { return };
        let is_current =
            |s: &&mut OutgoingTransfer| (s.to, s.index, s.offset) == (to, index, offset);
        if replica.transfers.iter_mut().find(is_current).is_none() {
            return;
        }
        match chunk {
            Ok(Piece { size, stamp, mut bytes }) => {
                if takes_rare_path(Point::PieceRotten)
                    && let Some(byte) = bytes.last_mut()
                {
                    *byte ^= 1;
                }
                if (offset, size) == (0, UNKNOWN_SIZE)
                    && let Some(data) = store.shards.get(shard.0.into())
                {
                    // Too high an estimate would refuse a catch-up that fits.
                    let mean_bytes =
                        context.settings.tiering.usage().live_bytes / context.shard_count() as u64;
                    let value_bytes = data.live_value_bytes().min(mean_bytes).to_le_bytes();
                    self.links.send(to, shard, &[&value_bytes[..], &[VALUE_BYTES]].concat());
                }
                let mut message = Vec::with_capacity(bytes.len() + 33);
                for number in [index.0, size, stamp, offset] {
                    message.extend_from_slice(&number.to_le_bytes());
                }
                message.extend_from_slice(&bytes);
                message.push(CHECKPOINT_CHUNK);
                self.catch_up.record_checkpoint_bytes(to, bytes.len() as u64);
                if !takes_rare_path(Point::PieceLost) {
                    self.links.send(to, shard, &message);
                }
            }
            // The read is retried later, unless verification finds the file corrupt.
            Err(error) => {
                let core = context.id;
                let shard_number = shard.0;
                let node = to.0;
                tracing::error!(
                    core,
                    shard = shard_number,
                    node,
                    "cannot read a checkpoint for a follower: {error}. Check the disk"
                );
                context.verify_checkpoint(shard, index, false);
            }
        }
    }

    fn on_transfer_progress(
        &mut self,
        context: &mut Context,
        from: NodeId,
        shard: ShardId,
        index: Index,
        offset: u64,
    ) {
        let now_ns = context.now.mono_ns;
        let Some(replica) = self.replicas.get_mut(shard.0) else { return };
        let is_current =
            |transfer: &OutgoingTransfer| transfer.to == from && transfer.index == index;
        let Some(position) = replica.transfers.iter().position(is_current) else { return };
        if offset == TRANSFER_DONE {
            let mut transfer = replica.transfers.swap_remove(position);
            replica.group.on_checkpoint_sent(from, true);
            // A transfer outlasts a broken link, and its first pin does not.
            replica.pin_log(LogPin::new(from, index).until(replica.group.last(), now_ns));
            transfer.snapshot_message.push(OF_GROUP);
            self.links.send(from, shard, &transfer.snapshot_message);
            return self.membership.request_upload(context);
        }
        if offset == TRANSFER_CORRUPT {
            // The checkpoint is resent, unless verification finds the local file corrupt.
            replica.transfers.swap_remove(position);
            replica.group.on_checkpoint_sent(from, false);
            return context.verify_checkpoint(shard, index, false);
        }
        // The offset advances, or returns to zero if the receiver had to start over.
        let transfer = &replica.transfers[position];
        if offset == transfer.offset || transfer.last_attempt_ns.is_none() {
            return;
        }
        let mut transfer = replica.transfers.swap_remove(position);
        transfer.offset = offset;
        transfer.last_attempt_ns = Some(now_ns);
        transfer.last_progress_ns = now_ns;
        self.catch_up.read_chunk(context, shard, &transfer);
        if let Some(replica) = self.replicas.get_mut(shard.0) {
            replica.transfers.push(transfer);
        }
    }

    /// On each tick, resends lost chunks and aborts stalled transfers.
    pub(crate) fn check_transfers(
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
        let unserved = Fault::SendsOnlyServing.is_injected() && !replica.is_executing();
        if replica.group.role() != Role::Leader || unserved {
            replica.transfers.clear();
        }
        let mut active = Vec::new();
        for mut transfer in std::mem::take(&mut replica.transfers) {
            self.catch_up.start_if_next(context, shard, &mut transfer);
            let has_timed_out = now_ns > transfer.last_progress_ns + TRANSFER_SILENCE_NS;
            if has_timed_out || takes_rare_path(Point::SendingGivenUp) {
                replica.group.on_checkpoint_sent(transfer.to, false);
                continue;
            }
            if transfer.last_attempt_ns.is_some_and(|at_ns| now_ns > at_ns + TRANSFER_RETRY_NS) {
                transfer.last_attempt_ns = Some(now_ns);
                self.catch_up.read_chunk(context, shard, &transfer);
            }
            active.push(transfer);
        }
        replica.transfers = active;
        let (group, links) = (&replica.group, &self.links);
        replica.log_pins.retain_mut(|pin| {
            group.role() == Role::Leader && links.is_linked(pin.node) && pin.on_tick(group, now_ns)
        });
        self.catch_up.check_incoming_transfer(context, shard, replica);
    }
}

impl CatchUp {
    /// Starts a checkpoint transfer. `envelope` is the Raft message to send afterwards.
    pub(crate) fn send_checkpoint(
        &mut self,
        context: &Context,
        shard: ShardId,
        replica: &mut Replica,
        to: NodeId,
        index: Index,
        envelope: Vec<u8>,
    ) {
        let now_ns = context.now.mono_ns;
        replica.transfers.retain(|transfer| transfer.to != to);
        let mut transfer = OutgoingTransfer {
            to,
            index,
            snapshot_message: envelope,
            offset: 0,
            last_attempt_ns: None,
            last_progress_ns: now_ns,
            stream: Default::default(),
        };
        self.queues.entry(to).or_default().push(&transfer.stream);
        self.start_if_next(context, shard, &mut transfer);
        replica.transfers.push(transfer);
        replica.pin_log(LogPin::new(to, index));
        self.record_checkpoint_sent(to);
        tracing::info!(
            core = context.id,
            shard = shard.0,
            node = to.0,
            "sending a checkpoint to a follower"
        );
    }

    fn start_if_next(
        &mut self,
        context: &Context,
        shard: ShardId,
        transfer: &mut OutgoingTransfer,
    ) {
        if transfer.last_attempt_ns.is_none()
            && self.queues.get(&transfer.to).is_none_or(|queue| queue.may_run(&transfer.stream))
        {
            let now_ns = context.now.mono_ns;
            transfer.last_attempt_ns = Some(now_ns);
            transfer.last_progress_ns = now_ns;
            self.read_chunk(context, shard, transfer);
        }
    }

    /// Queues the read of the next chunk, subject to the rate limit.
    fn read_chunk(&mut self, context: &Context, shard: ShardId, transfer: &OutgoingTransfer) {
        let OutgoingTransfer { to, index, offset, .. } = *transfer;
        let (name, directory) = (file_name(shard, index), context.config.dir.clone());
        let keyring = context.config.encryption.keyring.clone();
        let (values, stream) = (context.settings.tiering.store.clone(), transfer.stream.clone());
        let request = Box::new(PieceOrder {
            shard,
            index,
            to,
            offset,
            name,
            directory,
            keyring,
            values,
            stream,
        });
        self.queue_chunk_read(request);
    }
}

impl Replicas {
    /// Offers a completed checkpoint to the shard's Raft group.
    pub(crate) fn on_checkpoint_written(&mut self, shard: u16, checkpoint: SnapshotMeta) {
        if let Some(replica) = self.get_mut(shard) {
            replica.group.offer(checkpoint.clone());
            replica.offered_checkpoint = Some(checkpoint);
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
                "transfer of the checkpoint at entry {entry} failed, but the local file is valid. \
                 Check the follower's log"
            );
        };
        tracing::error!(
            core,
            shard = shard.0,
            "the checkpoint at entry {entry} is corrupt: {error}; writing a new one"
        );
        if let Some(replica) = self.get_mut(shard.0) {
            replica.group.withdraw(index);
            replica.offered_checkpoint.take_if(|checkpoint| checkpoint.index == entry);
            for transfer in replica.transfers.extract_if(.., |transfer| transfer.index == index) {
                replica.group.on_checkpoint_sent(transfer.to, false);
            }
        }
        checkpoints.distrust(shard, index);
    }
}

/// Requests a new checkpoint if a follower needs one and the newest is unsuitable.
pub(crate) fn ensure_checkpoint(
    context: &Context,
    checkpoints: &mut Checkpoints,
    shard: ShardId,
    replica: &mut Replica,
) {
    let followers: Vec<NodeId> = replica.group.wanting_checkpoint().collect();
    let first_index = replica.group.first();
    // A new node cannot use a checkpoint that does not list it as a member.
    let is_usable = |checkpoint: &SnapshotMeta| {
        checkpoint.index + 1 >= first_index.0
            && checkpoint.index >= replica.group.checkpoint_index_min().0
            && followers.iter().all(|node| checkpoint.members.contains(*node))
    };
    if !followers.is_empty() && !replica.offered_checkpoint.as_ref().is_some_and(is_usable) {
        replica.checkpoint_needed_ns.get_or_insert(context.now.mono_ns);
        checkpoints.request_checkpoint(shard.0);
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
    let Some(needed_since_ns) = replica.checkpoint_needed_ns else { return };
    let group = &replica.group;
    let has_uncommitted = replica.is_executing() && group.committed() < group.last();
    let is_usable = |checkpoint: &SnapshotMeta| checkpoint.index + 1 >= group.first().0;
    let is_available =
        replica.offered_checkpoint.as_ref().is_some_and(is_usable) || !replica.transfers.is_empty();
    let is_pending = checkpoints.is_in_progress_by(shard, store.release.point(shard));
    if !has_uncommitted || is_available || is_pending || group.would_commit(&group.members().voters)
    {
        replica.checkpoint_needed_ns = None;
        return;
    }
    let wait_ns_max = RESIGN_AFTER_TIMEOUTS * context.config.election_timeout_ns();
    if context.now.mono_ns > needed_since_ns + wait_ns_max && !Fault::RemovesAnyway.is_injected() {
        tracing::warn!(
            core = context.id,
            shard = shard.0,
            "stepping down to checkpoint committed state: a follower needs a checkpoint to \
             restore the quorum"
        );
        replica.checkpoint_needed_ns = None;
        replica.group.resign();
    }
}
