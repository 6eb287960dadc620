//! The recent input of a leader's own client, from which its commands run again if the leader is
//! deposed and their entries are lost (ADR 113).
//!
//! Commands are numbered as in `Origin::count`.

use std::collections::VecDeque;

use engine::args::OwnedArgs;
use engine::table::alloc_size;

/// A position in the input between two commands, outside any transaction.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Boundary {
    pub offset: usize,
    /// The number of the command before it.
    pub count: u64,
    /// No command after it has run before this time.
    pub reached_ns: u64,
    pub is_watching: bool,
    /// The replies before it end within this many segments.
    pub segment_count: u64,
}

/// What a command has done that its bytes do not show.
#[derive(Debug)]
pub(crate) enum Trace {
    /// It has left this database.
    Selected(u16),
    /// It was refused before it ran or was queued.
    Rejected,
    /// It has blocked. `resolved` has the stream ids that `$` stood for.
    Blocked { resolved: Option<OwnedArgs>, deadline_ns: Option<u64> },
    /// The messages of its transaction or script have left.
    Published,
}

#[derive(Debug, Default)]
pub(crate) struct KeptInput {
    /// Everything received since the first boundary.
    pub bytes: Vec<u8>,
    /// Empty while nothing is kept.
    pub boundaries: VecDeque<Boundary>,
    /// In order, each with the number of its command.
    pub traces: Vec<(u64, Trace)>,
    /// When a blocked command last ran again, with no earlier reply outstanding.
    pub woken_ns: u64,
    /// The client waits for the outcome of its commands, and is sent nothing.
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

    /// Drops the input before the last boundary whose replies have left.
    pub(crate) fn trim(&mut self, sent_segments: u64) {
        let passed = self.boundaries.iter().take_while(|it| it.segment_count <= sent_segments);
        let Some(last) = passed.count().checked_sub(1).filter(|last| *last > 0) else { return };
        let Boundary { offset, count, .. } = self.boundaries[last];
        self.boundaries.drain(..last);
        self.boundaries.iter_mut().for_each(|boundary| boundary.offset -= offset);
        self.bytes.drain(..offset);
        self.traces.retain(|(number, _)| *number > count);
    }
}
