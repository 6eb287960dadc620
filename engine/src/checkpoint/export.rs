//! Exports a shard as checkpoint blocks that a client fetches (`docs/adr/0040`). A shard has only
//! one walker, so exports and checkpoints exclude each other.

use super::{Contents, Progress, Walker};
use crate::keyspace::Shard;
use crate::limits::{
    EXPORT_IDLE_MS_MAX, EXPORT_REPLY_BYTES_MAX, EXPORT_RESERVED_MS, EXPORT_SLICE_BYTES,
    EXPORT_WAITING_BYTES_MAX,
};
use crate::value::limits::EncodingLimits;

#[derive(Default)]
pub struct Export {
    /// `None` for a reservation, which only blocks new checkpoints.
    id: Option<i64>,
    used_at_ms: i64,
    read_count: i64,
    /// The block being fetched, and the length of its fetched part.
    block: Vec<u8>,
    sent_bytes: usize,
}

pub enum Fetched<'a> {
    /// A part of a block, possibly empty. The next read continues it.
    Part(&'a [u8]),
    /// The last part of a block.
    Block(&'a [u8]),
    End,
}

impl Shard {
    /// Whether an export is running or reserved.
    pub fn has_export(&self) -> bool {
        self.export.is_some()
    }

    pub(crate) fn is_exporting(&self) -> bool {
        self.export_id().is_some()
    }

    /// Briefly blocks new checkpoints, so that the export can begin once those in progress on any
    /// shard have finished.
    pub(crate) fn reserve_export(&mut self, now_ms: i64) {
        self.export = Some(Box::new(Export { used_at_ms: now_ms, ..Export::default() }));
    }

    /// The export includes the open log entry, so the reply waits until that entry is durable.
    pub(crate) fn begin_export(&mut self, id: i64, now_ms: i64) -> Contents {
        assert!(self.walker.is_none(), "a shard has one walk at a time");
        self.observe_all();
        let export = Export { id: Some(id), used_at_ms: now_ms, ..Export::default() };
        self.export = Some(Box::new(export));
        let walker = Walker::begin(self.open_index(), &mut self.databases, &self.system.records);
        self.walker.insert(Box::new(walker)).contents().clone()
    }

    /// Does a slice of work. `None` if the export is gone, or the client has missed a reply.
    pub(crate) fn read_export(
        &mut self,
        id: i64,
        read_count: i64,
        now_ms: i64,
        limits: &EncodingLimits,
    ) -> Option<Fetched<'_>> {
        let mut export =
            self.export.take_if(|it| (it.id, it.read_count) == (Some(id), read_count))?;
        export.used_at_ms = now_ms;
        export.read_count = read_count + 1;
        if export.sent_bytes == export.block.len() {
            let progress = self.walk_checkpoint(limits, EXPORT_SLICE_BYTES);
            export.block = self.take_checkpoint_block().unwrap_or_default();
            export.sent_bytes = 0;
            if progress == Progress::Done && export.block.is_empty() {
                return self.finish_checkpoint(limits).then_some(Fetched::End);
            }
        }
        let Export { block, sent_bytes, .. } = &mut **self.export.insert(export);
        let part = &block[*sent_bytes..block.len().min(*sent_bytes + EXPORT_REPLY_BYTES_MAX)];
        *sent_bytes += part.len();
        let is_last = !part.is_empty() && *sent_bytes == block.len();
        Some(if is_last { Fetched::Block(part) } else { Fetched::Part(part) })
    }

    /// Aborts an export whose client is gone, or is much slower than the writers.
    pub fn end_stalled_export(&mut self, now_ms: i64, limits: &EncodingLimits) {
        let Some(export) = &self.export else { return };
        let idle_ms = now_ms.abs_diff(export.used_at_ms);
        let is_stalled = match export.id {
            None => idle_ms > EXPORT_RESERVED_MS,
            Some(_) => {
                let forced_bytes = self.take_checkpoint_forced_bytes();
                idle_ms > EXPORT_IDLE_MS_MAX
                    || forced_bytes > 0
                        && self.checkpoint_waiting_bytes() > EXPORT_WAITING_BYTES_MAX
            }
        };
        if is_stalled {
            self.end_export(limits);
        }
    }

    pub fn export_id(&self) -> Option<i64> {
        self.export.as_ref()?.id
    }

    pub fn end_export(&mut self, limits: &EncodingLimits) {
        if self.export.take().is_some_and(|export| export.id.is_some()) {
            self.finish_checkpoint(limits);
        }
    }
}
