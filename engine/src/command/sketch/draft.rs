//! A command's view of a sketch. Writes go to an overlay, which becomes one edit if the command
//! succeeds. So a command may fail, or turn out to be large, at any point.

use std::collections::BTreeMap;

use crate::command::call::{Call, WorkBound};
use crate::error::{CommandError, CommandResult};
use crate::keyspace::{Missing, Space};
use crate::limits::SKETCH_BYTES_MAX;
use crate::reply::Reply;
use crate::settings::Settings;
use crate::types::bitmap::Bitmap;
use crate::types::sketch::{Fields, Kind, PAGE_BYTES, Sketch, begin_edit, put_write};

/// The unit of the overlay.
const BLOCK_BYTES: usize = 32;
/// A step is one access to the cells, or a scan of `STEP_BYTES`.
const STEPS_PER_ELEMENT: usize = 4;
pub(super) const STEP_BYTES: usize = 64;

pub(super) struct Draft<'d> {
    pub fields: Fields,
    /// The sketch before the command.
    pub base: &'d Sketch,
    /// Changed blocks, by their offset.
    blocks: BTreeMap<usize, [u8; BLOCK_BYTES]>,
    /// Encoded writes.
    writes: Vec<u8>,
    steps: usize,
    checked_bytes: usize,
    bound: &'d mut WorkBound,
    settings: &'d Settings,
}

impl Kind {
    pub(super) fn existing<'s>(
        &self,
        space: &'s mut Space<'_>,
        key: &[u8],
    ) -> Result<&'s Sketch, CommandError> {
        let value = space.extension(key, self.value_type)?;
        value.map(Sketch::of).ok_or(CommandError::new(self.missing_error))
    }

    /// Whether the command's first key exists. Fails if it has another type.
    pub(super) fn exists(&self, call: &mut Call<'_, '_>) -> Result<bool, CommandError> {
        Ok(call.space.peek_extension(call.args.at(1), self.value_type)?.is_some())
    }

    /// Reads the sketch under the command's first key.
    pub(super) fn read(
        &self,
        call: &mut Call<'_, '_>,
        read: impl FnOnce(&mut Draft<'_>, &mut Reply<'_>) -> CommandResult,
    ) -> CommandResult {
        let settings = call.space.settings;
        let sketch = self.existing(&mut call.space, call.args.at(1))?;
        read(&mut Draft::new(sketch, &mut call.bound, settings), &mut call.reply)
    }

    /// Creates a sketch under the command's first key, which is missing, and replies OK.
    pub(super) fn create(&self, call: &mut Call<'_, '_>, fields: Fields) -> CommandResult {
        call.reply.ok();
        self.change(call, Some(fields), |_, _| Ok(()))
    }

    /// Changes the sketch under the command's first key. A missing one starts as `new`, if given.
    pub(super) fn change(
        &self,
        call: &mut Call<'_, '_>,
        new: Option<Fields>,
        change: impl FnOnce(&mut Draft<'_>, &mut Reply<'_>) -> CommandResult,
    ) -> CommandResult {
        let Call { args, space, reply, bound, .. } = call;
        let (settings, blank) = (space.settings, Sketch { fields: [0; 8], cells: Bitmap::new(1) });
        let missing = if new.is_some() { Missing::Create } else { Missing::Skip };
        let changed = space.edit_extension(args.at(1), self.value_type, missing, |editor| {
            let mut draft = Draft::new(editor.as_object().unwrap_or(&blank), bound, settings);
            draft.fields = new.filter(|_| editor.is_blank()).unwrap_or(draft.fields);
            change(&mut draft, reply)?;
            if let Some(edit) = draft.into_edit(self)? {
                editor.check_room(edit.len())?;
                editor.edit(&edit);
            }
            Ok(())
        });
        changed?.ok_or(CommandError::new(self.missing_error))
    }
}

impl<'d> Draft<'d> {
    pub(super) fn new(
        base: &'d Sketch,
        bound: &'d mut WorkBound,
        settings: &'d Settings,
    ) -> Draft<'d> {
        let fields = base.fields;
        let blocks = BTreeMap::new();
        let writes = Vec::new();
        Draft { fields, base, blocks, writes, steps: 0, checked_bytes: 0, bound, settings }
    }

    /// Declares work that is about to be done. Also fails if the overlay outgrows the free memory.
    pub(super) fn spend(&mut self, steps: usize) -> CommandResult {
        self.steps = self.steps.saturating_add(steps);
        self.bound.admit(self.steps / STEPS_PER_ELEMENT)?;
        // Changed bytes are in the overlay, in the edit and in the log.
        let bytes = 3 * (self.blocks.len() * BLOCK_BYTES + self.writes.len());
        self.settings.check_growth(std::mem::replace(&mut self.checked_bytes, bytes), bytes)
    }

    /// As [`Draft::spend`], for writing a long range.
    pub(crate) fn spend_bytes(&mut self, bytes: usize) -> CommandResult {
        self.spend(bytes / BLOCK_BYTES)?;
        self.settings.check_growth(0, 4 * bytes)
    }

    /// The length of the cells for the current fields. Fails if they cannot grow that far.
    pub(crate) fn checked_len(&self, kind: &Kind) -> Result<usize, CommandError> {
        let len = (kind.cell_bytes)(&self.fields).ok_or(CommandError::new(kind.limit_error))?;
        kind.check_limit("the size in bytes", len, SKETCH_BYTES_MAX)?;
        if len as usize > self.base.cells.len() {
            self.settings.check_reservation(len as usize)?;
        }
        Ok(len as usize)
    }

    pub(super) fn get<const N: usize>(&self, offset: usize) -> [u8; N] {
        let mut bytes = [0; N];
        self.copy_to(offset, &mut bytes);
        bytes
    }

    pub(super) fn bytes(&self, offset: usize, len: usize) -> Vec<u8> {
        let mut bytes = vec![0; len];
        self.copy_to(offset, &mut bytes);
        bytes
    }

    pub(crate) fn copy_to(&self, offset: usize, out: &mut [u8]) {
        self.base.cells.copy_to(offset, out);
        let end = offset + out.len();
        for (&start, block) in self.blocks.range(offset - offset % BLOCK_BYTES..end) {
            let (from, to) = (start.max(offset), end.min(start + BLOCK_BYTES));
            out[from - offset..to - offset].copy_from_slice(&block[from - start..to - start]);
        }
    }

    pub(super) fn set(&mut self, offset: usize, bytes: &[u8]) {
        let end = offset + bytes.len();
        for start in (offset - offset % BLOCK_BYTES..end).step_by(BLOCK_BYTES) {
            let block = self.blocks.entry(start).or_insert_with(|| block_of(self.base, start));
            let (from, to) = (start.max(offset), end.min(start + BLOCK_BYTES));
            block[from - start..to - start].copy_from_slice(&bytes[from - offset..to - offset]);
        }
    }

    /// A faster [`Draft::set`] for a range that the command does not access again.
    pub(crate) fn set_final(&mut self, offset: usize, bytes: &[u8]) {
        put_write(&mut self.writes, offset, bytes);
    }

    /// `None` if nothing has changed.
    fn into_edit(mut self, kind: &Kind) -> Result<Option<Vec<u8>>, CommandError> {
        let len = self.checked_len(kind)?;
        // Each block may have a page to allocate or copy.
        self.spend(STEPS_PER_ELEMENT * self.blocks.len().min(len / PAGE_BYTES))?;
        let mut edit = begin_edit(len, &self.base.fields, &self.fields);
        let head_len = edit.len();
        edit.append(&mut self.writes);
        for (&start, new) in self.blocks.range(..len) {
            let old = block_of(self.base, start);
            let mut changed = (0..BLOCK_BYTES.min(len - start)).filter(|at| old[*at] != new[*at]);
            if let Some(first) = changed.next() {
                let last = changed.next_back().unwrap_or(first);
                put_write(&mut edit, start + first, &new[first..=last]);
            }
        }
        Ok((edit.len() > head_len || self.fields != self.base.fields).then_some(edit))
    }
}

fn block_of(sketch: &Sketch, start: usize) -> [u8; BLOCK_BYTES] {
    let mut block = [0; BLOCK_BYTES];
    sketch.cells.copy_to(start, &mut block);
    block
}
