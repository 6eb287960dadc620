//! A core's function libraries, mirrored from the replicated system keyspace.
//!
//! A library's top-level code runs on a core when one of its functions is first called there.

use std::collections::BTreeMap;
use std::sync::Arc;

use engine::error::CommandError;
use engine::system::library::Library;
use engine::system::{Bytes, Records, Section, Table};
use lua::{Function, Sandbox};
use smallvec::SmallVec;

use super::cache::RunHints;
use super::top_level::TopLevelHost;
use crate::mesh::scripts::Flags;

pub(super) const NOT_FOUND: CommandError = CommandError::new("ERR Function not found");

#[derive(Default)]
pub(super) struct Libraries {
    pub(super) records: Table,
    /// Keyed by lowercase name.
    functions: BTreeMap<Vec<u8>, Callable>,
    /// Removed functions, for the sandbox to free.
    pub(super) retired: Vec<Function>,
}

pub(super) struct Callable {
    pub name: Bytes,
    pub library: Bytes,
    pub flags: Flags,
    pub habits: RunHints,
    pub(super) function: Option<Function>,
}

impl Libraries {
    /// The text of a function's library.
    pub(super) fn source(&self, function: &[u8]) -> Option<&[u8]> {
        Some(Library::decode(self.records.get(&self.get(function)?.library)?)?.source)
    }

    pub(crate) fn function_count(&self) -> usize {
        self.functions.len()
    }

    pub(super) fn get(&self, name: &[u8]) -> Option<&Callable> {
        self.functions.get(&lower_case(name)[..])
    }

    pub(super) fn get_mut(&mut self, name: &[u8]) -> Option<&mut Callable> {
        self.functions.get_mut(&lower_case(name)[..])
    }

    /// Synchronizes with `records`. Unchanged libraries keep their state.
    pub(super) fn follow(&mut self, records: &Records) {
        let new = records.table(Section::Libraries);
        if Arc::ptr_eq(new, &self.records) {
            return;
        }
        let old = std::mem::replace(&mut self.records, Arc::clone(new));
        for declared in libraries_only_in(&old, new).flat_map(|(_, library)| library.functions) {
            let removed = self.functions.remove(&declared.name.to_ascii_lowercase());
            self.retired.extend(removed.and_then(|callable| callable.function));
        }
        for (library, Library { functions, .. }) in libraries_only_in(new, &old) {
            for declared in functions {
                let mut flags = Flags { has_shebang: true, ..Flags::default() };
                declared.flag_names().for_each(|name| _ = flags.set(name.as_bytes()));
                let (name, library) = (declared.name[..].into(), Arc::clone(library));
                let callable =
                    Callable { name, library, flags, habits: RunHints::default(), function: None };
                self.functions.insert(declared.name.to_ascii_lowercase(), callable);
            }
        }
    }

    /// Runs the top level of a function's library.
    #[cold]
    pub(super) fn instantiate(
        &mut self,
        name: &[u8],
        sandbox: &mut Sandbox,
        mut host: TopLevelHost<'_>,
    ) -> Result<&Callable, CommandError> {
        let library = Arc::clone(&self.get(name).ok_or(NOT_FOUND)?.library);
        let record = self.records.get(&library).and_then(|record| Library::decode(record));
        for (declared, function) in host.run(sandbox, record.ok_or(NOT_FOUND)?.source)? {
            match self.get_mut(&declared.name) {
                Some(callable) if callable.library == library && callable.function.is_none() => {
                    callable.function = Some(function)
                }
                _ => sandbox.unload(function),
            }
        }
        self.get(name).ok_or(NOT_FOUND)
    }
}

fn libraries_only_in<'a>(
    table: &'a Table,
    other: &'a Table,
) -> impl Iterator<Item = (&'a Bytes, Library<'a>)> {
    table.difference(other).filter_map(|(name, record)| Some((name, Library::decode(record)?)))
}

fn lower_case(name: &[u8]) -> SmallVec<u8, 64> {
    let mut name = SmallVec::from(name);
    name.make_ascii_lowercase();
    name
}
