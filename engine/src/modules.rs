//! The Redis modules whose commands are built in. Clients look for them by name and version.

use crate::command::spec::CommandSpec;
use crate::types::TYPES;

#[derive(Clone, Copy)]
pub struct Module {
    pub name: &'static str,
    pub version: u32,
    /// The ACL category and the group of all its commands.
    pub category: &'static str,
    group: &'static str,
}

pub(crate) const SEARCH: Module =
    Module { name: "search", version: 21005, category: "search", group: "search" };

impl Module {
    pub fn all() -> impl Iterator<Item = Module> {
        Module::by_group().filter(|it| it.name != SEARCH.name || it.group == SEARCH.group)
    }

    /// Search has a second group of commands, for suggestions.
    fn by_group() -> impl Iterator<Item = Module> {
        let of_types = TYPES.iter().map(|kind| Module {
            name: kind.module.0,
            version: kind.module.1,
            category: kind.category,
            group: kind.commands[0].group,
        });
        of_types.chain([SEARCH])
    }

    pub fn of_command(spec: &CommandSpec) -> Option<Module> {
        Module::by_group().find(|module| module.group == spec.group)
    }
}
