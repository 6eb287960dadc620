//! Receives a checkpoint from another node. The pieces go to a temporary file, which is read back
//! and verified in full before it is renamed. A file corrupted on either node is transferred again
//! after a backoff.

use base::directory::orders::{Piece, StorageOperation, VerifyOrder};
use base::limits::{TRANSFER_SILENCE_NS, TRANSFER_YIELD_NS};
use base::machine::io::{OsError, Output};
use replication::buggify::{Point, is_taken};
use replication::checkpoint::FileOperation;
use replication::checkpoint::catalogue::{file_name, temporary_name};
use replication::checkpoint::encrypted::FileEncryptor;
use replication::fault::{Fault, is_planted};
use replication::group::NodeId;
use replication::ids::{Index, ShardId};

use super::CatchUp;
use super::{Receiving, Step};
use crate::checkpoint::Checkpoints;
use crate::context::Context;
use crate::links::Links;
use crate::mesh::kinds::{DAMAGED, NAMED, PROGRESS};
use crate::replica::Replication;
use crate::replica::shard::Replica;
use crate::store::Store;

impl Replication {
    pub(crate) fn on_piece(
        &mut self,
        context: &mut Context,
        checkpoints: &Checkpoints,
        from: NodeId,
        shard: ShardId,
        (index, offset): (Index, u64),
        piece: Piece,
    ) {
        let Piece { size, stamp, bytes: piece } = piece;
        let Some(applied) = self.replicas.get(shard.0).map(|replica| replica.applied) else {
            return;
        };
        // If this node has the checkpoint or is past it, the Raft message will establish that.
        let further = applied >= index;
        let is_said = further && !is_planted(Fault::FurtherUnsaid);
        if checkpoints.has(shard.0, index) || is_said {
            return say_progress(&mut self.links, from, shard, index, NAMED);
        }
        let whole = size.is_multiple_of(4096) && piece.len().is_multiple_of(4096);
        let end = offset.checked_add(piece.len() as u64);
        let fits = whole && !piece.is_empty() && end.is_some_and(|end| end <= size);
        if !fits || further || self.replicas.executes(shard.0) {
            return;
        }
        let now_ns = context.now.mono_ns;
        match &mut self.catch_up.receiving {
            // The directory is busy, or the backoff is running. The sender will retry.
            None if checkpoints.uses_directory() || self.catch_up.backoff.waits(now_ns) => {}
            None if offset == 0 => {
                let first = Piece { size, stamp, bytes: piece };
                self.catch_up.begin_receiving(context, from, shard, index, first);
            }
            None if is_planted(Fault::RestartUnsaid) => {}
            // The earlier pieces were lost in a restart.
            None => say_progress(&mut self.links, from, shard, index, 0),
            Some(receiving)
                // Files from two nodes can match in shard and index and still differ in content.
                if (receiving.shard, receiving.index) == (shard, index)
                    && ((receiving.from, receiving.size, receiving.stamp) == (from, size, stamp)
                        || is_planted(Fault::PiecesMixed))
                    && receiving.step == Step::Between =>
            {
                receiving.heard_ns = now_ns;
                if offset != receiving.offset {
                    let offset = receiving.offset;
                    return say_progress(&mut self.links, from, shard, index, offset);
                }
                receiving.piece = piece;
                receiving.step = Step::Write;
                self.catch_up.push_receiving(context, );
            }
            // A different checkpoint is arriving: remove the partial file first. An active transfer
            // never yields to another shard's, or neither would finish.
            Some(receiving)
                if receiving.step == Step::Between
                    && !is_planted(Fault::FirstReceivedKept)
                    && (receiving.shard == shard
                        || now_ns > receiving.heard_ns + TRANSFER_YIELD_NS) =>
            {
                receiving.step = Step::Remove;
                self.catch_up.push_receiving(context, );
            }
            Some(_) => {}
        }
    }

    pub(crate) fn on_checkpoint_verified(
        &mut self,
        context: &mut Context,
        store: &mut Store,
        checkpoints: &mut Checkpoints,
        order: &VerifyOrder,
        result: Result<(), String>,
    ) {
        match order.is_received {
            true => self.on_received_verified(context, checkpoints, result),
            false
                if checkpoints.on_newest_read(
                    context,
                    store,
                    (order.shard, order.index),
                    &result,
                ) => {}
            false => self.replicas.on_sent_verified(
                context,
                checkpoints,
                order.shard,
                order.index,
                result,
            ),
        }
    }

    fn on_received_verified(
        &mut self,
        context: &mut Context,
        checkpoints: &mut Checkpoints,
        result: Result<(), String>,
    ) {
        let Err(error) = result else {
            return self.on_receiving_done(context, checkpoints, Ok(()));
        };
        let Some(receiving) = &mut self.catch_up.receiving else { return };
        receiving.step = Step::Remove;
        let Receiving { shard, from, index, .. } = *receiving;
        let retry_s = self.catch_up.lose_received(context, checkpoints);
        tracing::error!(
            core = context.id,
            shard = shard.0,
            node = from.0,
            "received a corrupt checkpoint: {error}; retrying in {retry_s} s"
        );
        self.catch_up.push_receiving(context);
        say_progress(&mut self.links, from, shard, index, DAMAGED);
    }

    /// Handles the completion of a file operation on the incoming checkpoint.
    pub(crate) fn on_receiving_done(
        &mut self,
        context: &mut Context,
        checkpoints: &mut Checkpoints,
        result: Result<(), OsError>,
    ) {
        let Some(receiving) = &mut self.catch_up.receiving else { return };
        if let Err(error) = result
            && receiving.step != Step::Remove
        {
            receiving.step = Step::Remove;
            let (shard, node) = (receiving.shard.0, receiving.from.0);
            let (core, retry_s) = (context.id, self.catch_up.lose_received(context, checkpoints));
            tracing::error!(
                core,
                shard,
                node,
                "cannot write a received checkpoint: {error:?}; retrying in {retry_s} s"
            );
            return self.catch_up.push_receiving(context);
        }
        let Receiving { shard, from, index, size, .. } = *receiving;
        receiving.step = match receiving.step {
            Step::Create => Step::Write,
            Step::Write => {
                receiving.offset += std::mem::take(&mut receiving.piece).len() as u64;
                if receiving.offset == size { Step::Sync } else { Step::Between }
            }
            Step::Sync
                if is_planted(Fault::ReceivedUnchecked) || is_planted(Fault::PiecesMixed) =>
            {
                Step::Rename
            }
            Step::Sync => Step::Verify,
            Step::Verify => Step::Rename,
            Step::Rename => Step::SyncDirectory,
            Step::Between => Step::Between,
            Step::SyncDirectory => {
                checkpoints.add_received(shard.0, index, receiving.encryptor.written_bytes());
                self.catch_up.receiving = None;
                self.catch_up.backoff.on_received();
                return say_progress(&mut self.links, from, shard, index, NAMED);
            }
            Step::Remove => {
                self.catch_up.receiving = None;
                return;
            }
        };
        let (step, offset) = (receiving.step, receiving.offset);
        if step == Step::Between {
            return say_progress(&mut self.links, from, shard, index, offset);
        }
        self.catch_up.push_receiving(context);
    }
}

impl CatchUp {
    /// On each tick, aborts an incoming transfer that has stalled.
    pub(crate) fn tend_receiving(
        &mut self,
        context: &mut Context,
        shard: ShardId,
        replica: &Replica,
    ) {
        let (leader, now_ns) = (replica.group.leader(), context.now.mono_ns);
        if let Some(receiving) = &mut self.receiving
            && receiving.step == Step::Between
        {
            // A former leader stops sending, and the group may be waiting for this node.
            let abandoned = receiving.shard == shard
                && receiving.from.0 != context.node.node
                && leader.is_some_and(|leader| leader != receiving.from)
                && !is_planted(Fault::AbandonedAwaited);
            let silent = now_ns > receiving.heard_ns + TRANSFER_SILENCE_NS;
            if abandoned || silent || is_taken(Point::ReceivingGivenUp) {
                receiving.step = Step::Remove;
                self.push_receiving(context);
            }
        }
    }

    fn begin_receiving(
        &mut self,
        context: &mut Context,
        from: NodeId,
        shard: ShardId,
        index: Index,
        first: Piece,
    ) {
        let Piece { size, stamp, bytes: piece } = first;
        self.receiving = Some(Receiving {
            shard,
            from,
            index,
            size,
            stamp,
            offset: 0,
            piece,
            encryptor: FileEncryptor::new(&context.config.encryption.keyring),
            step: Step::Create,
            heard_ns: context.now.mono_ns,
        });
        self.push_receiving(context);
    }

    /// Begins the operation of the present step.
    fn push_receiving(&mut self, context: &mut Context) {
        let Some(receiving) = &mut self.receiving else { return };
        let Receiving { shard, index, offset, .. } = *receiving;
        let operation = match receiving.step {
            Step::Between => return,
            Step::Create => FileOperation::Create { name: temporary_name(shard, index) },
            Step::Write => {
                let ends = offset + receiving.piece.len() as u64 == receiving.size;
                let (offset, buffer) = receiving.encryptor.write(&receiving.piece, ends);
                FileOperation::Write { offset, buffer }
            }
            Step::Sync => FileOperation::Sync,
            Step::Verify => return context.verify_checkpoint(shard, index, true),
            Step::Rename => FileOperation::Rename {
                from: temporary_name(shard, index),
                to: file_name(shard, index),
            },
            Step::SyncDirectory => FileOperation::SyncDirectory,
            Step::Remove => FileOperation::Remove { name: temporary_name(shard, index) },
        };
        context.outputs.push(Output::Log(StorageOperation::Checkpoint(operation)));
    }

    /// Records a failed transfer. Returns the backoff in seconds.
    fn lose_received(&mut self, context: &Context, checkpoints: &mut Checkpoints) -> u64 {
        checkpoints.stats.failed += 1;
        self.backoff.on_failed(context.now.mono_ns) / 1_000_000_000
    }
}

fn say_progress(links: &mut Links, to: NodeId, shard: ShardId, index: Index, offset: u64) {
    let mut message = index.0.to_le_bytes().to_vec();
    message.extend_from_slice(&offset.to_le_bytes());
    message.push(PROGRESS);
    links.send(to, shard, &message);
}
