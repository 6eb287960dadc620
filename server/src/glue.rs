//! Connects a core to the runtime: translates its storage requests and their results.

use base::directory::orders::StorageOperation;
use base::machine::io::{ConnId, Input, Machine, Now, Output};
use base::placement::ActiveCores;
use replication::checkpoint::FileOperation;
use replication::link::channel::Channel;
use replication::log::{BlockBuffer, LogOperation};
use runtime::Drives;
use runtime::exchange::carry_out;
use runtime::file::prepare::PrepareSegment;
use runtime::file::{Done, Operation, SideOperation, Write};
use runtime::growth::prepare_growth;
use runtime::names::look_up;
use server_core::completion::LogDone;
use server_core::core::Core;
use server_core::mesh::message::Message;
use storage::checkpoint_files::{read_piece, verify_checkpoint};
use storage::rebuild_files::rebuild_shard;
use storage::segments::read_log_piece;

mod values;

/// A core that uses the real disk. The core and runtime crates do not depend on each other.
pub(crate) struct DrivenCore(pub Core);

impl Machine for DrivenCore {
    type Message = Message;
    type LogDone = LogDone;
    type LogOperation = StorageOperation;

    fn begin_turn(&mut self, now: Now, mesh_waiting: &[u32]) {
        self.0.begin_turn(now, mesh_waiting);
    }

    fn on_end_ahead(&mut self, conn: ConnId) {
        self.0.on_end_ahead(conn);
    }

    fn on_client_moved(&mut self, conn: ConnId, client_id: u64) {
        self.0.on_client_moved(conn, client_id);
    }

    fn on_certified(&mut self, conn: ConnId, names: &[Vec<u8>]) {
        self.0.on_certified(conn, names);
    }

    fn on_secured(&mut self, conn: ConnId, channel: Channel) {
        self.0.on_secured(conn, channel);
    }

    fn awaits_long_word(&mut self, conn: ConnId) -> bool {
        self.0.awaits_long_word(conn)
    }

    fn lend_buffer(&mut self, conn: ConnId) -> Option<(Vec<u8>, usize)> {
        self.0.lend_buffer(conn)
    }

    fn on_input(&mut self, input: Input<'_, Message, LogDone>) {
        self.0.on_input(input);
    }

    #[inline]
    fn awaited_poll_ns(&self) -> u64 {
        self.0.awaited_poll_ns()
    }

    #[inline]
    fn next_request_due_ns(&self) -> Option<u64> {
        self.0.next_request_due_ns()
    }

    fn cores_for_clients(&self) -> Option<ActiveCores> {
        self.0.cores_for_clients()
    }

    #[inline]
    fn is_light(&self, message: &Message) -> bool {
        self.0.is_light(message)
    }

    fn on_thread_changed(&mut self, core: u16) {
        self.0.on_thread_changed(core);
    }

    #[inline]
    fn has_blocked_clients(&self) -> bool {
        self.0.has_blocked_clients()
    }

    fn end_turn(&mut self, outputs: &mut Vec<Output<Message, StorageOperation>>) -> Option<u64> {
        self.0.end_turn(outputs)
    }
}

impl Drives for DrivenCore {
    type Buffer = BlockBuffer;

    fn log_segment(&self) -> Option<u64> {
        self.0.see().log_segment()
    }

    fn into_operation(operation: StorageOperation) -> Operation<BlockBuffer> {
        match operation {
            StorageOperation::Log(operation) => log_operation(operation),
            StorageOperation::HurrySegment => Operation::HurrySegment,
            StorageOperation::RenewFolder => Operation::RenewFolder,
            StorageOperation::Values(work) => values::operation(work),
            StorageOperation::Checkpoint(operation) => Operation::Side(side_operation(operation)),
            StorageOperation::Rebuild(request) => Operation::Job(Box::new(move || {
                let result = rebuild_shard(&request).map_err(|error| error.to_string());
                let shard = request.shard.0;
                let through = request.through;
                Box::new(LogDone::Rebuilt { shard, through, result })
            })),
            StorageOperation::ReadPiece(request) => Operation::Job(Box::new(move || {
                let piece = read_piece(&request).map_err(|error| error.to_string());
                Box::new(LogDone::Piece { order: request, piece })
            })),
            StorageOperation::VerifyCheckpoint(request) => Operation::Job(Box::new(move || {
                let result = verify_checkpoint(&request).map_err(|error| error.to_string());
                Box::new(LogDone::Verified { order: request, result })
            })),
            StorageOperation::ReadLog(request) => Operation::Job(Box::new(move || {
                let bytes = read_log_piece(&request).map_err(|error| error.to_string());
                Box::new(LogDone::LogPiece { order: request, bytes })
            })),
            StorageOperation::Exchange(mut exchange) => Operation::Job(Box::new(move || {
                carry_out(&mut exchange);
                Box::new(LogDone::Exchanged(exchange))
            })),
            StorageOperation::RunLarge(mut work) => Operation::Job(Box::new(move || {
                work.run();
                Box::new(LogDone::RanLarge(work))
            })),
            StorageOperation::PrepareGrowth(request) => Operation::Job(Box::new(move || {
                Box::new(LogDone::GrowthPrepared(Box::new(prepare_growth(&request))))
            })),
            StorageOperation::Archive(mut step) => Operation::Job(Box::new(move || {
                storage::archive::run(&mut step);
                Box::new(LogDone::Archived(step))
            })),
            StorageOperation::Standby(mut step) => Operation::Job(Box::new(move || {
                storage::archive::source::run(&mut step);
                Box::new(LogDone::StandbyStepDone(step))
            })),
            StorageOperation::Rehearse(min_indexes, archive) => {
                Operation::Job(Box::new(move || {
                    let result = storage::archive::rehearsal::spawn(&min_indexes, &archive);
                    Box::new(LogDone::Rehearsed(result))
                }))
            }
            StorageOperation::Keys(request) => Operation::Job(Box::new(move || {
                let result = storage::keys::obey(&request);
                Box::new(LogDone::Keys { asker: request.asker, result })
            })),
            StorageOperation::InspectKeys(settings, requester) => {
                Operation::Job(Box::new(move || {
                    Box::new(LogDone::KeysInspected {
                        asker: requester,
                        result: storage::keys::inspect(&settings),
                    })
                }))
            }
            StorageOperation::LookUp(request) => Operation::Job(Box::new(move || {
                let (found, unknown) = look_up(&request.names, &request.own);
                Box::new(LogDone::LookedUp { found, unknown })
            })),
        }
    }

    fn from_done(done: Done<BlockBuffer>) -> LogDone {
        match done {
            Done::Write(done) => {
                LogDone::Written { id: done.id, buffer: done.buffer, result: done.result }
            }
            Done::SegmentReady { number, result } => LogDone::SegmentReady { number, result },
            Done::SegmentRemoved { number, result } => LogDone::SegmentRemoved { number, result },
            Done::Side { result } => LogDone::Checkpoint { result },
            Done::Job(done) => match done.downcast::<LogDone>() {
                Ok(done) => *done,
                Err(_) => unreachable!("every job returns a LogDone"),
            },
            Done::Synced { .. } => unreachable!("the log never asks for a separate sync"),
        }
    }
}

fn log_operation(operation: LogOperation) -> Operation<BlockBuffer> {
    match operation {
        LogOperation::RemoveSegment { number } => Operation::RemoveSegment { number },
        LogOperation::Write { id, segment, offset, buffer } => {
            let len = buffer.len() as u32;
            Operation::Write(Write { id, segment, offset, buffer, len })
        }
        LogOperation::PrepareSegment { number, header, size_bytes, recycle, within_bytes } => {
            let header = header.bytes().to_vec();
            let request = PrepareSegment { number, header, size_bytes, recycle, within_bytes };
            Operation::PrepareSegment(request)
        }
    }
}

fn side_operation(operation: FileOperation) -> SideOperation<BlockBuffer> {
    match operation {
        FileOperation::Create { name } => SideOperation::Create { name },
        FileOperation::Write { offset, buffer } => {
            let len = buffer.len() as u32;
            SideOperation::Write { offset, buffer, len }
        }
        FileOperation::Sync => SideOperation::Sync,
        FileOperation::Rename { from, to } => SideOperation::Rename { from, to },
        FileOperation::SyncDirectory => SideOperation::SyncDirectory,
        FileOperation::Remove { name } => SideOperation::Remove { name },
    }
}

#[cfg(test)]
mod tests;
