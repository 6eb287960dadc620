//! The Redis modules whose commands are built in. Clients look for them by name and version.

use crate::command::spec::CommandSpec;
use crate::types::TYPES;
use crate::types::suggestions::MODULE;

#[derive(Clone, Copy)]
pub struct Module {
    pub name: &'static str,
    pub version: u32,
    /// The ACL category and the group of all its commands.
    pub category: &'static str,
    group: &'static str,
}

pub(crate) const SEARCH: Module =
    Module { name: MODULE.0, version: MODULE.1, category: "search", group: "search" };

impl Module {
    pub fn all() -> impl Iterator<Item = Module> {
        Module::distinct(|module| module.name)
    }

    /// The ACL categories of all modules. `bf` has one for each of its types.
    pub fn categories() -> impl Iterator<Item = &'static str> {
        Module::distinct(|module| module.category).map(|module| module.category)
    }

    fn distinct(key: fn(&Module) -> &'static str) -> impl Iterator<Item = Module> {
        Module::by_group().enumerate().filter_map(move |(at, module)| {
            Module::by_group().take(at).all(|it| key(&it) != key(&module)).then_some(module)
        })
    }

    /// A module may have several groups of commands.
    fn by_group() -> impl Iterator<Item = Module> {
        let of_types = TYPES.iter().filter_map(|kind| {
            let (name, version) = kind.module?;
            Some(Module { name, version, category: kind.category, group: kind.group })
        });
        of_types.chain([SEARCH])
    }

    pub fn of_command(spec: &CommandSpec) -> Option<Module> {
        Module::by_group().find(|module| module.group == spec.group)
    }
}
