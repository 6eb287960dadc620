//! The recent input of a leader's own client, from which its commands run again if the leader is
//! deposed and their entries are lost (ADR 113).
//!
//! Commands are numbered as in `Origin::count`.

use std::collections::VecDeque;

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

#[derive(Debug, Default)]
pub(crate) struct KeptInput {
    /// Everything received since the first boundary.
    pub bytes: Vec<u8>,
    /// Empty while nothing is kept.
    pub boundaries: VecDeque<Boundary>,
    /// The commands that have selected a database, each with the database before it.
    pub selections: Vec<(u64, u16)>,
    /// The last command that was refused before it ran or was queued.
    pub last_rejected: u64,
    /// When a blocked command last ran again, with no earlier reply outstanding.
    pub woken_ns: u64,
    /// The client waits for the outcome of its commands, and is sent nothing.
    pub is_frozen: bool,
}

impl KeptInput {
    pub fn stop(&mut self) {
        self.boundaries.clear();
        self.bytes = Vec::new();
    }

    pub fn memory_bytes(&self) -> usize {
        alloc_size(self.bytes.capacity())
    }

    /// Drops the input before the last boundary whose replies have left.
    pub fn trim(&mut self, sent_segments: u64) {
        let passed = self.boundaries.iter().take_while(|it| it.segment_count <= sent_segments);
        let Some(last) = passed.count().checked_sub(1).filter(|last| *last > 0) else { return };
        let Boundary { offset, count, .. } = self.boundaries[last];
        self.boundaries.drain(..last);
        self.boundaries.iter_mut().for_each(|boundary| boundary.offset -= offset);
        self.bytes.drain(..offset);
        self.selections.retain(|(number, _)| *number > count);
    }
}
