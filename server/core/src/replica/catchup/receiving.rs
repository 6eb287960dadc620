//! Receives a checkpoint (a shard's Raft snapshot) from another node. The chunks go to a temporary
//! file, which is read back and verified in full before it is renamed. A file corrupted on either
//! node is transferred again after a backoff.

use archive::values::UNKNOWN_SIZE;
use base::directory::orders::{Piece, StorageOperation, VerifyOrder};
use base::limits::{TRANSFER_SILENCE_NS, TRANSFER_YIELD_NS};
use base::machine::io::{OsError, Output};
use faults::Fault;
use replication::buggify::{Point, takes_rare_path};
use replication::checkpoint::FileOperation;
use replication::checkpoint::catalogue::{file_name, temporary_name};
use replication::checkpoint::encrypted::FileEncryptor;
use replication::group::NodeId;
use replication::ids::{Index, ShardId};

use super::CatchUp;
use super::conversion::{Conversion, Failure};
use super::{IncomingTransfer, Step};
use crate::checkpoint::Checkpoints;
use crate::context::Context;
use crate::links::Links;
use crate::mesh::kinds::{TRANSFER_CORRUPT, TRANSFER_DONE, TRANSFER_PROGRESS};
use crate::replica::Replication;
use crate::replica::shard::Replica;
use crate::store::Store;

impl Replication {
    pub(crate) fn on_checkpoint_chunk(
        &mut self,
        context: &mut Context,
        checkpoints: &Checkpoints,
        from: NodeId,
        shard: ShardId,
        (index, offset): (Index, u64),
        chunk: Piece,
    ) {
        let Piece { size, stamp, bytes: chunk } = chunk;
        let Some(applied) = self.replicas.get(shard.0).map(|replica| replica.applied) else {
            return;
        };
        // No file is needed if this node has the checkpoint or is past it. Reporting completion
        // makes the sender continue with the Raft snapshot message.
        let is_applied = applied >= index;
        let reports_done = is_applied && !Fault::FurtherUnsaid.is_injected();
        if checkpoints.has(shard.0, index) || reports_done {
            return send_progress(&mut self.links, from, shard, index, TRANSFER_DONE);
        }
        let is_aligned = size.is_multiple_of(4096) && chunk.len().is_multiple_of(4096);
        let end = offset.checked_add(chunk.len() as u64);
        let is_valid = is_aligned && !chunk.is_empty() && end.is_some_and(|end| end <= size);
        if !is_valid || is_applied || self.replicas.is_executing(shard.0) {
            return;
        }
        let now_ns = context.now.mono_ns;
        match &mut self.catch_up.receiving {
            // The directory is busy, or the backoff is running. The sender will retry.
            None if checkpoints.uses_directory() || self.catch_up.backoff.waits(now_ns) => {}
            None if offset == 0 => {
                let first_chunk = Piece { size, stamp, bytes: chunk };
                self.catch_up.begin_receiving(context, from, shard, index, first_chunk);
            }
            None if Fault::RestartUnsaid.is_injected() => {}
            // The earlier chunks were lost in a restart.
            None => send_progress(&mut self.links, from, shard, index, 0),
            Some(receiving)
                // Files from two nodes can match in shard and index and still differ in content.
                if (receiving.shard, receiving.index) == (shard, index)
                    && ((receiving.from, receiving.stamp) == (from, stamp)
                        && [size, UNKNOWN_SIZE].contains(&receiving.size)
                        || Fault::PiecesMixed.is_injected())
                    && receiving.step == Step::AwaitChunk =>
            {
                receiving.last_received_ns = now_ns;
                if offset != receiving.offset {
                    let offset = receiving.offset;
                    return send_progress(&mut self.links, from, shard, index, offset);
                }
                receiving.offset += chunk.len() as u64;
                receiving.chunk = chunk;
                receiving.size = receiving.size.min(size);
                receiving.step = receiving.step_for_chunk();
                self.catch_up.submit_receive_step(context, );
            }
            // A different checkpoint is arriving: remove the partial file first. An active transfer
            // never yields to another shard's, or neither would finish.
            Some(receiving)
                if receiving.step == Step::AwaitChunk
                    && !Fault::FirstReceivedKept.is_injected()
                    && (receiving.shard == shard
                        || now_ns > receiving.last_received_ns + TRANSFER_YIELD_NS) =>
            {
                receiving.step = Step::Remove;
                self.catch_up.submit_receive_step(context, );
            }
            Some(_) => {}
        }
    }

    pub(crate) fn on_checkpoint_verified(
        &mut self,
        context: &mut Context,
        store: &mut Store,
        checkpoints: &mut Checkpoints,
        request: &VerifyOrder,
        result: Result<(), String>,
    ) {
        match request.is_received {
            true => self.on_received_verified(context, checkpoints, result),
            false
                if checkpoints.on_newest_verified(
                    context,
                    store,
                    (request.shard, request.index),
                    &result,
                ) => {}
            false => self.replicas.on_sent_verified(
                context,
                checkpoints,
                request.shard,
                request.index,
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
            return self.on_receive_io_done(context, checkpoints, Ok(()));
        };
        let Some(receiving) = &mut self.catch_up.receiving else { return };
        receiving.step = Step::Remove;
        let IncomingTransfer { shard, from, index, .. } = *receiving;
        let retry_s = self.catch_up.record_receive_failure(context, checkpoints);
        tracing::error!(
            core = context.id,
            shard = shard.0,
            node = from.0,
            "received a corrupt checkpoint: {error}; retrying in {retry_s} s"
        );
        self.catch_up.submit_receive_step(context);
        send_progress(&mut self.links, from, shard, index, TRANSFER_CORRUPT);
    }

    pub(crate) fn on_chunk_converted(
        &mut self,
        context: &mut Context,
        checkpoints: &mut Checkpoints,
    ) {
        let Some(receiving) = &mut self.catch_up.receiving else { return };
        let Some(conversion) = &receiving.conversion else { return };
        receiving.step = Step::Write;
        match conversion.take_result() {
            Ok(pages) if pages.is_empty() => self.on_receive_io_done(context, checkpoints, Ok(())),
            Ok(pages) => {
                receiving.chunk = pages;
                self.catch_up.submit_receive_step(context);
            }
            Err(Failure::Corrupt(error)) => {
                self.on_received_verified(context, checkpoints, Err(error.to_string()))
            }
            Err(Failure::Write(error)) => {
                self.catch_up.on_write_failed(context, checkpoints, &error)
            }
        }
    }

    /// Handles the completion of a file operation on the incoming checkpoint.
    pub(crate) fn on_receive_io_done(
        &mut self,
        context: &mut Context,
        checkpoints: &mut Checkpoints,
        result: Result<(), OsError>,
    ) {
        let Some(receiving) = &mut self.catch_up.receiving else { return };
        if let Err(error) = result
            && receiving.step != Step::Remove
        {
            return self.catch_up.on_write_failed(context, checkpoints, &format!("{error:?}"));
        }
        let IncomingTransfer { shard, from, index, size, .. } = *receiving;
        receiving.step = match receiving.step {
            Step::Create => receiving.step_for_chunk(),
            Step::Convert => unreachable!("no file operation runs beside a conversion"),
            Step::Write if receiving.offset == size => Step::Sync,
            Step::Write => Step::AwaitChunk,
            Step::Sync
                if Fault::ReceivedUnchecked.is_injected() || Fault::PiecesMixed.is_injected() =>
            {
                Step::Rename
            }
            Step::Sync => Step::Verify,
            Step::Verify => Step::Rename,
            Step::Rename => Step::SyncDirectory,
            Step::AwaitChunk => Step::AwaitChunk,
            Step::SyncDirectory => {
                checkpoints.add_received(shard.0, index, receiving.encryptor.written_bytes());
                self.catch_up.receiving = None;
                self.catch_up.backoff.on_received();
                return send_progress(&mut self.links, from, shard, index, TRANSFER_DONE);
            }
            Step::Remove => {
                self.catch_up.receiving = None;
                return;
            }
        };
        let (step, offset) = (receiving.step, receiving.offset);
        if step == Step::AwaitChunk {
            return send_progress(&mut self.links, from, shard, index, offset);
        }
        self.catch_up.submit_receive_step(context);
    }
}

impl CatchUp {
    /// On each tick, aborts an incoming transfer that has stalled.
    pub(crate) fn check_incoming_transfer(
        &mut self,
        context: &mut Context,
        shard: ShardId,
        replica: &Replica,
    ) {
        let (leader, now_ns) = (replica.group.leader(), context.now.mono_ns);
        if let Some(receiving) = &mut self.receiving
            && receiving.step == Step::AwaitChunk
        {
            // No further chunk comes from a former leader, or once the replica has caught up from
            // the log instead. The group may be waiting for this node.
            let is_abandoned = receiving.shard == shard
                && receiving.from.0 != context.node.node
                && (leader.is_some_and(|leader| leader != receiving.from)
                    || replica.applied >= receiving.index)
                && !Fault::AbandonedAwaited.is_injected();
            let has_timed_out = now_ns > receiving.last_received_ns + TRANSFER_SILENCE_NS;
            if is_abandoned || has_timed_out || takes_rare_path(Point::ReceivingGivenUp) {
                receiving.step = Step::Remove;
                self.submit_receive_step(context);
            }
        }
    }

    /// Refuses a checkpoint that would fill the disk, and so stop the node's other shards. The old
    /// replica cannot make room, since a majority may need its entries.
    fn check_disk_space(&mut self, context: &Context, shard: ShardId, file_bytes: u64) -> bool {
        let has_tiering = context.settings.tiering.writable_store().is_some();
        let needed_bytes = match (file_bytes, self.announced_values.take()) {
            (UNKNOWN_SIZE, Some((announced, bytes))) if announced == shard && has_tiering => bytes,
            (UNKNOWN_SIZE, _) => 0,
            _ => file_bytes,
        };
        let free_bytes = context.host.available_bytes(&context.config.dir).unwrap_or(u64::MAX);
        if needed_bytes <= free_bytes || !context.config.join_checks_capacity {
            return true;
        }
        let retry_s = self.backoff.on_failed(context.now.mono_ns) / 1_000_000_000;
        tracing::error!(
            core = context.id,
            shard = shard.0,
            "cannot catch up: the shard needs {needed_bytes} bytes, and the disk has {free_bytes} \
             free; retrying in {retry_s} s. Enlarge the disk, or replace this node"
        );
        false
    }

    fn begin_receiving(
        &mut self,
        context: &mut Context,
        from: NodeId,
        shard: ShardId,
        index: Index,
        first_chunk: Piece,
    ) {
        let Piece { size, stamp, bytes: chunk } = first_chunk;
        if !self.check_disk_space(context, shard, size) {
            return;
        }
        self.receiving = Some(IncomingTransfer {
            shard,
            from,
            index,
            size,
            stamp,
            offset: chunk.len() as u64,
            chunk,
            conversion: Conversion::new(context),
            encryptor: FileEncryptor::new(&context.config.encryption.keyring),
            step: Step::Create,
            last_received_ns: context.now.mono_ns,
        });
        self.submit_receive_step(context);
    }

    /// Submits the file operation of the current step.
    fn submit_receive_step(&mut self, context: &mut Context) {
        let Some(receiving) = &mut self.receiving else { return };
        let IncomingTransfer { shard, index, offset, .. } = *receiving;
        let is_last = offset == receiving.size;
        let operation = match receiving.step {
            Step::Convert => {
                let conversion = receiving.conversion.as_ref().expect("the step was chosen for it");
                return conversion.start(
                    context,
                    shard,
                    std::mem::take(&mut receiving.chunk),
                    is_last,
                );
            }
            Step::AwaitChunk => return,
            Step::Create => FileOperation::Create { name: temporary_name(shard, index) },
            Step::Write => {
                let pages = std::mem::take(&mut receiving.chunk);
                let (offset, buffer) = receiving.encryptor.write(&pages, is_last);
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

    fn on_write_failed(
        &mut self,
        context: &mut Context,
        checkpoints: &mut Checkpoints,
        error: &str,
    ) {
        let retry_s = self.record_receive_failure(context, checkpoints);
        let Some(receiving) = &mut self.receiving else { return };
        receiving.step = Step::Remove;
        tracing::error!(
            core = context.id,
            shard = receiving.shard.0,
            node = receiving.from.0,
            "cannot write a received checkpoint: {error}; retrying in {retry_s} s. Check the disk"
        );
        self.submit_receive_step(context);
    }

    /// Records a failed transfer. Returns the backoff in seconds.
    fn record_receive_failure(&mut self, context: &Context, checkpoints: &mut Checkpoints) -> u64 {
        checkpoints.stats.failed += 1;
        self.backoff.on_failed(context.now.mono_ns) / 1_000_000_000
    }
}

impl IncomingTransfer {
    fn step_for_chunk(&self) -> Step {
        if self.conversion.is_some() { Step::Convert } else { Step::Write }
    }
}

fn send_progress(links: &mut Links, to: NodeId, shard: ShardId, index: Index, offset: u64) {
    let mut message = index.0.to_le_bytes().to_vec();
    message.extend_from_slice(&offset.to_le_bytes());
    message.push(TRANSFER_PROGRESS);
    links.send(to, shard, &message);
}
