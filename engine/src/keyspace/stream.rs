//! The mutator of streams.

use super::entry::{Value, ValueMut};
use super::update::{Collection, Update};
use crate::effect::Kind;
use crate::value::Stream;
use crate::value::stream::Edit;

impl Collection for Stream {
    const WATCHED_WHOLE: bool = false;

    fn empty() -> Value {
        Value::Stream(Box::default())
    }

    fn of(value: ValueMut<'_>) -> Option<&mut Stream> {
        match value {
            ValueMut::Stream(stream) => Some(stream),
            _ => None,
        }
    }

    fn len(&self) -> usize {
        Stream::len(self)
    }

    fn memory_bytes(&self) -> usize {
        Stream::memory_bytes(self)
    }

    /// A stream without entries keeps its key.
    fn is_empty(&self) -> bool {
        false
    }

    fn part_deadline_ms(&self) -> Option<i64> {
        self.idempotence()?.deadlines_ms().next()
    }
}

impl Update<'_, Stream> {
    /// Lets [`Stream::claimable`] find the oldest deliveries first. No data changes.
    pub(crate) fn index_by_time(&mut self, group: &[u8]) {
        self.value.index_by_time(group);
    }

    /// Makes a change that the command has checked.
    pub fn edit(&mut self, edit: Edit<'_>) {
        assert!(self.try_edit(edit), "a command's edit fits its stream");
    }

    /// Applies and logs an edit. Returns false if it is invalid for this stream.
    pub(crate) fn try_edit(&mut self, edit: Edit<'_>) -> bool {
        if self.value.apply(edit, self.limits).is_none() {
            return false;
        }
        // As in Redis, WATCH sees the entries and not the groups.
        if matches!(edit, Edit::Add { .. } | Edit::Trim { .. } | Edit::Remove { .. }) {
            self.touch();
        }
        self.emit(Kind::Stream, |arguments| arguments.edit(edit));
        true
    }
}
