//! The recent input of a leader's own client. If the leader is deposed, the commands whose entries
//! were lost run again from this input (ADR 113).
//!
//! Commands are numbered as in `Origin::count`.

use std::collections::VecDeque;

use engine::args::OwnedArgs;
use engine::table::alloc_size;

/// A position in the input between two commands, outside any transaction.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Boundary {
    pub offset: usize,
    /// The number of the last command before the boundary.
    pub count: u64,
    /// No command after the boundary has run before this time.
    pub reached_ns: u64,
    pub is_watching: bool,
    /// The replies of all earlier commands lie within this many reply segments.
    pub segment_count: u64,
    /// So much of the input after the boundary is a replay, which may have internal commands.
    pub replay_bytes: usize,
}

/// Something that happened to a command, and that cannot be derived from its input.
#[derive(Debug)]
pub(crate) enum Trace {
    /// The command selected another database. The value is the previous database.
    Selected(u16),
    /// The command was refused before it could run or be queued.
    Rejected,
    /// The command blocked. `resolved` has its arguments with `$` replaced by stream ids.
    Blocked { resolved: Option<OwnedArgs>, deadline_ns: Option<u64> },
    /// The command has published messages.
    Published,
}

#[derive(Debug, Default)]
pub(crate) struct KeptInput {
    /// Everything received since the first boundary.
    pub bytes: Vec<u8>,
    /// Empty while nothing is kept.
    pub boundaries: VecDeque<Boundary>,
    /// The traces, each with the number of its command.
    pub traces: Vec<(u64, Trace)>,
    /// When a blocked command last ran again, with no earlier reply outstanding.
    pub woken_ns: u64,
    /// Whether the client is waiting for the outcome of its commands. Nothing is sent meanwhile.
    pub is_frozen: bool,
}

impl KeptInput {
    pub(crate) fn stop(&mut self) {
        self.traces.clear();
        self.boundaries.clear();
        self.bytes = Vec::new();
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        alloc_size(self.bytes.capacity())
    }

    /// Adds input that has arrived, or stops keeping any.
    pub(crate) fn append(&mut self, input: &[u8], bytes_max: usize) {
        match self.boundaries.is_empty() || self.bytes.len() + input.len() > bytes_max {
            true => self.stop(),
            false => self.bytes.extend_from_slice(input),
        }
    }

    /// Drops the input before the last boundary whose earlier replies have all been sent. Waits
    /// until that is half of the input, so that a deep pipeline is not moved again and again.
    pub(crate) fn trim(&mut self, sent_segments: u64) {
        let passed = self.boundaries.partition_point(|it| it.segment_count <= sent_segments);
        let Some(last) = passed.checked_sub(1).filter(|last| *last > 0) else { return };
        let Boundary { offset, count, .. } = self.boundaries[last];
        if offset < self.bytes.len() / 2 {
            return;
        }
        self.boundaries.drain(..last);
        self.boundaries.iter_mut().for_each(|boundary| boundary.offset -= offset);
        self.bytes.drain(..offset);
        self.traces.retain(|(number, _)| *number > count);
    }
}
