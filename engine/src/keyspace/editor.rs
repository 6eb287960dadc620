//! Reads and changes extension values (JSON documents, Bloom filters) in the keyspace. An edit is a
//! change as bytes, which is both applied and logged.

use faults::Fault;

use crate::effect::Kind;
use crate::error::{CommandError, CommandResult, WRONG_TYPE};
use crate::keyspace::entry::ValueMut;
use crate::keyspace::update::Collection;
use crate::keyspace::{Entry, Missing, Space, Update, Value, ValueRef};
use crate::types::{Extension, ValueType, series};

/// A value being changed. Dereferences to the value, which is blank if the key is new. Nothing is
/// rolled back, so a command makes all its checks before its first edit.
pub(crate) struct Editor<'e, 'u> {
    update: &'e mut Update<'u, Extension>,
    kind: &'static ValueType,
    removed: &'e mut Vec<Extension>,
    /// The labels or rules of a time series may have changed.
    must_reindex: &'e mut bool,
}

impl Editor<'_, '_> {
    /// Applies and logs an edit that the command has checked.
    pub(crate) fn edit(&mut self, edit: &[u8]) {
        self.try_edit(edit).expect("a command's edit fits its value");
    }

    fn try_edit(&mut self, edit: &[u8]) -> Option<()> {
        let apply = self.kind.apply;
        *self.must_reindex |=
            self.kind.id == series::TYPE.id && series::changes_labels_or_rules(edit);
        self.edit_with(&[edit], |value, removed| apply(value, edit, removed))
    }

    /// Logs the concatenated parts as an edit, and lets `apply` make the same change more cheaply.
    pub(crate) fn edit_with<R>(
        &mut self,
        edit: &[&[u8]],
        apply: impl FnOnce(&mut Extension, &mut Vec<Extension>) -> R,
    ) -> R {
        self.log(edit);
        apply(self.update.value, self.removed)
    }

    /// Logs and returns the edit that `apply` has made. An empty one means that nothing changed.
    pub(crate) fn edit_then_log<E: AsRef<[u8]>>(
        &mut self,
        apply: impl FnOnce(&mut Extension) -> E,
    ) -> E {
        let edit = apply(self.update.value);
        if !edit.as_ref().is_empty() {
            self.log(&[edit.as_ref()]);
        }
        edit
    }

    fn log(&mut self, edit: &[&[u8]]) {
        let id = self.kind.id;
        if !is_unlogged_by_fault(self.kind.category) || self.is_blank() {
            self.update.emit(Kind::Extension, |arguments| arguments.byte(id).joined(edit));
        }
    }

    /// Logs an edit whose result is `new`. The key keeps its TTL.
    pub(crate) fn replace(&mut self, edit: &[&[u8]], new: Extension) {
        self.edit_with(edit, |value, removed| {
            let old = std::mem::replace(value, new);
            if !old.is_blank() && old.as_packed().is_none() {
                removed.push(old);
            }
        });
    }

    /// Fails if the log entry has no room for an edit of `bytes`. Call before editing.
    pub(crate) fn check_room(&self, bytes: usize) -> CommandResult {
        self.update.check_room(bytes)
    }
}

impl std::ops::Deref for Editor<'_, '_> {
    type Target = Extension;

    fn deref(&self) -> &Extension {
        self.update
    }
}

impl Space<'_> {
    /// The value of a key, for a command that reads it.
    pub fn extension(
        &mut self,
        key: &[u8],
        kind: &ValueType,
    ) -> Result<Option<&Extension>, CommandError> {
        self.read(key).map(|entry| of_kind(entry, kind)).transpose()
    }

    /// As [`Space::extension`], without recording an access, hit or miss.
    pub(crate) fn peek_extension(
        &mut self,
        key: &[u8],
        kind: &ValueType,
    ) -> Result<Option<&Extension>, CommandError> {
        self.peek(key).map(|entry| of_kind(entry, kind)).transpose()
    }

    /// Changes a value. `None` if the key is missing and `missing` is `Skip`. A key whose value is
    /// blank afterwards is removed.
    pub(crate) fn edit_extension<R>(
        &mut self,
        key: &[u8],
        kind: &'static ValueType,
        missing: Missing,
        change: impl FnOnce(&mut Editor<'_, '_>) -> Result<R, CommandError>,
    ) -> Result<Option<R>, CommandError> {
        if missing == Missing::Create {
            self.require_version(key, kind.cluster_version())?;
        }
        self.open_editor(key, kind, missing, change)
    }

    /// Replays a logged edit. `None` if it is inconsistent with the key's value.
    #[inline(never)]
    pub(crate) fn replay_extension(&mut self, key: &[u8], id: u8, edit: &[u8]) -> Option<()> {
        let kind = ValueType::by_id(id)?;
        self.open_editor(key, kind, Missing::Create, |editor| Ok(editor.try_edit(edit))).ok()??
    }

    fn open_editor<R>(
        &mut self,
        key: &[u8],
        kind: &'static ValueType,
        missing: Missing,
        change: impl FnOnce(&mut Editor<'_, '_>) -> Result<R, CommandError>,
    ) -> Result<Option<R>, CommandError> {
        let mut removed = Vec::new();
        let mut must_reindex = false;
        let db = self.db();
        let result = self.update(key, missing, |update: &mut Update<'_, Extension>| {
            if !update.is(kind) && !update.is_blank() {
                return Err(WRONG_TYPE);
            }
            if kind.id != series::TYPE.id {
                update.serve_nobody();
            }
            change(&mut Editor {
                update,
                kind,
                removed: &mut removed,
                must_reindex: &mut must_reindex,
            })
        });
        if must_reindex {
            self.shards.of_key(key).0.reindex_series(db, key);
        }
        for part in removed {
            self.shards.of_key(key).0.discard_snapshot(part);
        }
        result?.transpose()
    }
}

fn of_kind<'e>(entry: &'e Entry, kind: &ValueType) -> Result<&'e Extension, CommandError> {
    let ValueRef::Extension(value) = entry.try_value()? else { return Err(WRONG_TYPE) };
    if value.is(kind) { Ok(value) } else { Err(WRONG_TYPE) }
}

impl Collection for Extension {
    fn empty() -> Value {
        Value::Extension(Extension::default())
    }

    fn of(value: ValueMut<'_>) -> Option<&mut Extension> {
        if let ValueMut::Extension(value) = value { Some(value) } else { None }
    }

    fn len(&self) -> usize {
        usize::from(!self.is_blank())
    }

    fn memory_bytes(&self) -> usize {
        Extension::memory_bytes(self)
    }
}

/// Whether a deliberate bug keeps the edits of a type out of the log.
fn is_unlogged_by_fault(category: &str) -> bool {
    [
        (Fault::JsonEditUnlogged, "json"),
        (Fault::BloomEditUnlogged, "bloom"),
        (Fault::SuggestionEditUnlogged, "search"),
        (Fault::SketchEditUnlogged, "cms"),
        (Fault::SeriesEditUnlogged, "timeseries"),
        (Fault::ArrayEditUnlogged, "array"),
        (Fault::VectorSetEditUnlogged, "vectorset"),
    ]
    .into_iter()
    .any(|(fault, affected)| fault.is_injected() && affected == category)
}
