//! A selector's command permissions: ordered rules, and one bit per command and subcommand.

use std::sync::LazyLock;

use engine::args::Args;
use engine::command::modules::Module;
use engine::command::spec::flag::{ADMIN, BLOCKING, FAST, PROTECTED, PUBSUB, READONLY, WRITE};
use engine::command::spec::{CommandSpec, category};
use engine::command::table;

use super::error::{ARGUMENT_OF_SUBCOMMAND, SYNTAX, UNKNOWN_NAME, Why, check_word, push_bounded};

/// A category's name, and the table's categories and flags that put a command into it. In the
/// order in which Redis lists them.
pub const CATEGORIES: [(&str, u32, u32); 22] = [
    ("keyspace", category::KEYSPACE, 0),
    ("read", 0, READONLY),
    ("write", 0, WRITE),
    ("set", category::SET, 0),
    ("sortedset", category::SORTEDSET, 0),
    ("list", category::LIST, 0),
    ("hash", category::HASH, 0),
    ("string", category::STRING, 0),
    ("array", category::ARRAY, 0),
    ("bitmap", category::BITMAP, 0),
    ("hyperloglog", category::HYPERLOGLOG, 0),
    ("geo", category::GEO, 0),
    ("stream", category::STREAM, 0),
    ("pubsub", 0, PUBSUB),
    ("admin", category::ADMIN, ADMIN),
    ("fast", 0, FAST),
    ("slow", 0, 0),
    ("blocking", 0, BLOCKING),
    ("dangerous", category::DANGEROUS, ADMIN),
    ("connection", category::CONNECTION, 0),
    ("transaction", category::TRANSACTION, 0),
    ("scripting", category::SCRIPTING, 0),
];

/// [`CATEGORIES`], then those of the modules.
pub fn all_categories() -> impl Iterator<Item = (&'static str, u32, u32)> {
    CATEGORIES.into_iter().chain(Module::categories().map(|name| (name, 0, 0)))
}

pub fn categories(spec: &CommandSpec) -> Vec<&'static str> {
    all_categories()
        .filter(|category| is_in_category(spec, category))
        .map(|(name, ..)| name)
        .collect()
}

fn is_in_category(spec: &CommandSpec, (name, categories, flags): &(&str, u32, u32)) -> bool {
    match *name {
        "slow" => !spec.has(FAST),
        // `@read` excludes scripts, exports and slot listings.
        "read" if spec.has(ADMIN) || spec.group == "scripting" => false,
        "read" if spec.full_name.starts_with("cluster|") => false,
        name if categories | flags == 0 => {
            Module::of_command(spec).is_some_and(|kind| kind.category == name)
        }
        _ => spec.categories & categories != 0 || spec.has(*flags),
    }
}

/// Each command with its container (or itself), sorted by address. The index is its bit.
static SPECS: LazyLock<Vec<(&CommandSpec, &CommandSpec)>> = LazyLock::new(|| {
    let family =
        |top: &'static CommandSpec| top.subcommands.iter().chain([top]).map(move |row| (row, top));
    let mut rows: Vec<_> = table::all().flat_map(family).collect();
    assert!(rows.len() <= BIT_WORDS * 64, "BIT_WORDS has a bit for each command");
    rows.sort_unstable_by_key(|(row, _)| std::ptr::from_ref(*row));
    rows
});

const BIT_WORDS: usize = 16;

/// The command's name in rules and errors. A subcommand of DEBUG goes by `debug`, because Redis
/// treats it as a plain first argument.
pub fn name_of(spec: &CommandSpec) -> &'static str {
    match spec.full_name.split_once('|') {
        Some((container, _)) if spec.has(PROTECTED) => container,
        _ => spec.full_name,
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Commands {
    /// The rules begin with `+@all`.
    begins_with_all: bool,
    /// Lower-case rules with their `+` or `-`. A later rule removes those that it supersedes.
    rules: Vec<Vec<u8>>,
    allowed: [u64; BIT_WORDS],
    /// Commands that are allowed with this first argument, as by `+select|0`.
    first_arguments: Vec<(&'static str, Vec<u8>)>,
}

impl Commands {
    pub fn all() -> Commands {
        Commands { begins_with_all: true, allowed: [u64::MAX; BIT_WORDS], ..Commands::default() }
    }

    pub fn has_all(&self) -> bool {
        self.allowed == [u64::MAX; BIT_WORDS]
    }

    pub fn allow(&self, spec: &'static CommandSpec, args: Args<'_>) -> bool {
        let address = std::ptr::from_ref(spec);
        let bit = SPECS.binary_search_by_key(&address, |(command, _)| std::ptr::from_ref(*command));
        bit.is_ok_and(|bit| self.allowed[bit / 64] >> (bit % 64) & 1 == 1)
            || self.first_arguments.iter().any(|(name, first)| {
                *name == name_of(spec)
                    && args.get(1).is_some_and(|it| it.eq_ignore_ascii_case(first))
            })
    }

    /// Applies a rule in lower case that begins with `+` or `-`. A stored rule may name a command
    /// of a newer version: it is kept, and does nothing.
    pub fn apply(&mut self, rule: &[u8], is_stored: bool) -> Result<(), Why> {
        let (allows, name) = (rule[0] == b'+', &rule[1..]);
        match self.update_bits(name, allows) {
            Err(UNKNOWN_NAME) if is_stored => {}
            Err(_) if is_foreign(name) => check_word(name)?,
            applied => applied?,
        }
        let is_replaced = |old: &[u8]| matches!(old.strip_prefix(name), Some([] | [b'|', ..]));
        self.rules.retain(|old| !is_replaced(&old[1..]));
        push_bounded(&mut self.rules, rule.to_vec())
    }

    pub fn describe(&self) -> Vec<u8> {
        let mut words = vec![if self.begins_with_all { &b"+@all"[..] } else { b"-@all" }];
        words.extend(self.rules.iter().map(Vec::as_slice));
        words.join(&b' ')
    }

    fn update_bits(&mut self, name: &[u8], allows: bool) -> Result<(), Why> {
        if let Some(name) = name.strip_prefix(b"@") {
            let category =
                all_categories().find(|it| it.0.as_bytes() == name).ok_or(UNKNOWN_NAME)?;
            self.set(allows, |command| is_in_category(command, &category));
        } else if let Some(spec) = find(name) {
            self.set(allows, |command| std::ptr::eq(command, spec));
        } else {
            let bar = name
                .iter()
                .rposition(|byte| *byte == b'|')
                .filter(|_| allows)
                .ok_or(UNKNOWN_NAME)?;
            self.allow_first_argument(find(&name[..bar]).ok_or(UNKNOWN_NAME)?, &name[bar + 1..])?;
        }
        Ok(())
    }

    fn allow_first_argument(&mut self, spec: &CommandSpec, first: &[u8]) -> Result<(), Why> {
        match () {
            () if spec.name != spec.full_name => return Err(ARGUMENT_OF_SUBCOMMAND),
            () if first.is_empty() => return Err(SYNTAX),
            () if !spec.subcommands.is_empty() && !spec.has(PROTECTED) => return Err(UNKNOWN_NAME),
            () => check_word(first)?,
        }
        let pair = (spec.name, first.to_vec());
        self.first_arguments.retain(|old| *old != pair);
        self.first_arguments.push(pair);
        Ok(())
    }

    /// A container command includes its subcommands.
    fn set(&mut self, allows: bool, is_selected: impl Fn(&CommandSpec) -> bool) {
        for (bit, (command, container)) in SPECS.iter().enumerate() {
            if is_selected(container) || !command.has(PROTECTED) && is_selected(command) {
                self.allowed[bit / 64] &= !(1 << (bit % 64));
                self.allowed[bit / 64] |= u64::from(allows) << (bit % 64);
                self.first_arguments.retain(|(name, _)| *name != command.full_name);
            }
        }
    }
}

/// Whether other servers may have this command or category, so that their ACL files name it.
fn is_foreign(name: &[u8]) -> bool {
    const NAMES: &str = "host: post stralgo";
    const MODULES: &str = "bf. cf. cms. ft. json. tdigest. topk. ts.";
    table::is_absent(name)
        || NAMES.split(' ').any(|known| name == known.as_bytes())
        || MODULES.split(' ').any(|prefix| name.starts_with(prefix.as_bytes()))
}

fn find(name: &[u8]) -> Option<&'static CommandSpec> {
    let mut words = name.splitn(2, |byte| *byte == b'|');
    let top = table::find(words.next()?)?;
    match words.next() {
        Some(sub) => table::find_subcommand(top, sub).filter(|_| !top.has(PROTECTED)),
        None => Some(top),
    }
}
