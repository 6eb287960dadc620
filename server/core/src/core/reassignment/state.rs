//! A core's share of a change of the active cores.

use std::collections::VecDeque;

use base::limits::CORE_LARGE_VALUE_BYTES;
use base::machine::io::Input;

use super::director::Director;
use crate::completion::LogDone;
use crate::mesh::message::Message;

#[derive(Default)]
pub(crate) struct Reassignment {
    /// When `drive` is due. It runs in every turn of a change.
    pub(super) due_ns: Option<u64>,
    /// The poll that this core has yet to answer, and whether it has worked since the last one.
    pub(super) poll: Option<u64>,
    pub(super) was_busy: bool,
    /// The trips of the long jobs that ran when the change began. One of them may never end.
    pub(super) earlier_jobs: Vec<u64>,
    pub(super) awaited_shards: usize,
    /// Messages that arrived while shards were awaited.
    pub(super) held_messages: VecDeque<Message>,
    /// Results of background work, and the signal to stop, that arrived while the core was frozen.
    pub(super) held_inputs: Vec<Input<'static, Message, LogDone>>,
    /// The number of active cores before the change.
    pub(super) earlier_count: usize,
    /// The time and the count of turns at the last sample of the load, and whether that was at the
    /// limit.
    pub(super) sampled: (u64, u64),
    pub(super) was_saturated: bool,
    /// This core has met a large value since that sample.
    pub(super) has_large_value: bool,
    /// At the coordinator: until when large values keep all cores active.
    pub(super) large_values_until_ns: u64,
    pub(super) director: Director,
}

impl Reassignment {
    /// Whether `drive` has work in this turn.
    #[inline]
    pub(crate) fn is_due(&self, now_ns: u64) -> bool {
        self.due_ns.is_some_and(|due_ns| now_ns >= due_ns)
    }

    /// Notes the length of a value that this core receives or logs.
    #[inline]
    pub(crate) fn note_value(&mut self, bytes: usize) {
        self.has_large_value |= bytes >= CORE_LARGE_VALUE_BYTES;
    }

    pub(crate) fn awaits_shards(&self) -> bool {
        self.awaited_shards > 0
    }

    pub(crate) fn wake_ns(&self) -> Option<u64> {
        self.director.deadline_ns().or(self.due_ns.filter(|due_ns| *due_ns > 0))
    }
}
