//! COMMAND: the command table as clients read it.

use base::acl::commands::categories;
use engine::args::Args;
use engine::command::glob;
use engine::command::keys::{key_positions, keys_with_flags};
use engine::command::modules::Module;
use engine::command::spec::flag::{self, NO_MANDATORY_KEYS, PROTECTED};
use engine::command::spec::{Begin, CommandSpec, Find, KeySpec};
use engine::command::table::{self, find_command};
use engine::reply::Reply;

use super::docs::write_docs;
use crate::connection::Connection;

pub(crate) fn command_command(connection: &mut Connection, spec: &CommandSpec, args: Args<'_>) {
    connection.reply(|reply| match spec.name {
        "count" => reply.count(table::all().count()),
        "info" if args.len() > 2 => {
            reply.array(args.len() - 2);
            for name in args.iter_from(2) {
                match find_by_full_name(name) {
                    Some(spec) => write_info(reply, spec),
                    None => reply.null(),
                }
            }
        }
        "list" => write_list(reply, args),
        "getkeys" => write_keys(reply, args.tail(2), false),
        "getkeysandflags" => write_keys(reply, args.tail(2), true),
        "docs" => write_docs(reply, args),
        _ => {
            reply.array(table::all().count());
            table::all().for_each(|spec| write_info(reply, spec));
        }
    });
}

pub(crate) fn find_by_full_name(name: &[u8]) -> Option<&'static CommandSpec> {
    match name.iter().position(|b| *b == b'|') {
        None => table::find(name),
        Some(separator) => {
            let parent = table::find(&name[..separator])?;
            table::find_subcommand(parent, &name[separator + 1..])
        }
    }
}

/// The legacy (first key, last key, step) form of the key specs that have one. As in Redis, several
/// ranges merge into one. A negative last key counts from the end.
fn legacy_key_range(spec: &CommandSpec) -> (i64, i64, i64) {
    let ranges = spec.keys.iter().filter_map(|key| match (key.begin, key.find) {
        (Begin::Index(begin), Find::Range { last, step, .. }) => {
            let begin = begin as i64;
            let last = i64::from(last);
            Some((begin, if last >= 0 { begin + last } else { last }, step as i64))
        }
        _ => None,
    });
    let join = |a: (i64, i64, i64), b: (i64, i64, i64)| {
        let last = if a.1 < 0 || b.1 < 0 { a.1.min(b.1) } else { a.1.max(b.1) };
        (a.0.min(b.0), last, a.2)
    };
    ranges.reduce(join).unwrap_or((0, 0, 0))
}

/// Whether (first key, last key, step) cannot describe the keys, so clients need COMMAND GETKEYS.
fn has_movable_keys(spec: &CommandSpec) -> bool {
    !spec
        .keys
        .iter()
        .all(|key| matches!((key.begin, key.find), (Begin::Index(_), Find::Range { .. })))
}

fn write_info(reply: &mut Reply<'_>, spec: &CommandSpec) {
    reply.array(10);
    reply.bulk(spec.full_name.as_bytes());
    reply.integer(i64::from(spec.arity));
    let flags: Vec<&str> = flag::NAMES
        .iter()
        .filter(|(bit, _)| spec.has(*bit & !PROTECTED))
        .map(|(_, name)| *name)
        .chain(Module::of_command(spec).map(|_| "module"))
        .chain(has_movable_keys(spec).then_some("movablekeys"))
        .collect();
    reply.set(flags.len());
    flags.iter().for_each(|name| reply.simple(name));
    let (first, last, step) = legacy_key_range(spec);
    for n in [first, last, step] {
        reply.integer(n);
    }
    let categories = categories(spec);
    reply.set(categories.len());
    categories.iter().for_each(|name| reply.simple(&format!("@{name}")));
    reply.set(spec.tips.len());
    spec.tips.iter().for_each(|tip| reply.bulk(tip.as_bytes()));
    reply.set(spec.keys.len());
    spec.keys.iter().for_each(|key| write_key_spec(reply, key));
    let subcommands = shown_subcommands(spec);
    reply.set(subcommands.len());
    subcommands.iter().for_each(|sub| write_info(reply, sub));
}

/// The subcommands listed to clients. DEBUG's are hidden, being for developers.
pub(crate) fn shown_subcommands(spec: &CommandSpec) -> &'static [CommandSpec] {
    if spec.has(PROTECTED) { &[] } else { spec.subcommands }
}

/// RO, RW, OW and RM are shown in upper case, the other key flags in lower case.
fn display_flag(flag: &str) -> String {
    if flag.len() == 2 { flag.to_owned() } else { flag.to_lowercase() }
}

fn write_key_spec(reply: &mut Reply<'_>, key: &KeySpec) {
    reply.map(3 + usize::from(key.note.is_some()));
    if let Some(note) = key.note {
        reply.bulk(b"notes");
        reply.bulk(note.as_bytes());
    }
    reply.bulk(b"flags");
    reply.set(key.flags.len());
    key.flags.iter().for_each(|name| reply.simple(&display_flag(name)));
    reply.bulk(b"begin_search");
    match key.begin {
        Begin::Index(index) => {
            write_search_spec(reply, "index", &[("index", index as i64)], None);
        }
        Begin::Keyword(keyword, from) => {
            write_search_spec(reply, "keyword", &[("startfrom", i64::from(from))], Some(keyword));
        }
        Begin::Unknown => write_search_spec(reply, "unknown", &[], None),
    }
    reply.bulk(b"find_keys");
    match key.find {
        Find::Range { last, step, limit } => {
            let numbers =
                [("lastkey", i64::from(last)), ("keystep", step as i64), ("limit", limit as i64)];
            write_search_spec(reply, "range", &numbers, None);
        }
        Find::KeyCount { count_index, first, step } => {
            let numbers = [
                ("keynumidx", count_index as i64),
                ("firstkey", first as i64),
                ("keystep", step as i64),
            ];
            write_search_spec(reply, "keynum", &numbers, None);
        }
        Find::SortTarget | Find::Unknown => write_search_spec(reply, "unknown", &[], None),
    }
}

fn write_search_spec(
    reply: &mut Reply<'_>,
    kind: &str,
    numbers: &[(&str, i64)],
    keyword: Option<&str>,
) {
    reply.map(2);
    reply.bulk(b"type");
    reply.bulk(kind.as_bytes());
    reply.bulk(b"spec");
    reply.map(numbers.len() + usize::from(keyword.is_some()));
    if let Some(keyword) = keyword {
        reply.bulk(b"keyword");
        reply.bulk(keyword.as_bytes());
    }
    for (name, number) in numbers {
        reply.bulk(name.as_bytes());
        reply.integer(*number);
    }
}

/// FILTERBY of COMMAND LIST.
enum ListFilter {
    Everything,
    Pattern(Vec<u8>),
    Category(String),
    Module(Vec<u8>),
}

impl ListFilter {
    fn parse(args: Args<'_>) -> Option<ListFilter> {
        match args.len() {
            2 => Some(ListFilter::Everything),
            5 if !args.is(2, "filterby") => None,
            5 if args.is(3, "pattern") => {
                Some(ListFilter::Pattern(args.at(4).to_ascii_lowercase()))
            }
            5 if args.is(3, "aclcat") => {
                Some(ListFilter::Category(String::from_utf8_lossy(args.at(4)).to_lowercase()))
            }
            5 if args.is(3, "module") => Some(ListFilter::Module(args.at(4).into())),
            _ => None,
        }
    }

    fn matches(&self, spec: &CommandSpec, name: &str) -> bool {
        match self {
            ListFilter::Everything => true,
            ListFilter::Pattern(pattern) => glob::matches(pattern, name.as_bytes()),
            ListFilter::Category(category) => categories(spec).contains(&category.as_str()),
            ListFilter::Module(module) => Module::of_command(spec)
                .is_some_and(|kind| kind.name.as_bytes().eq_ignore_ascii_case(module)),
        }
    }
}

fn write_list(reply: &mut Reply<'_>, args: Args<'_>) {
    let Some(filter) = ListFilter::parse(args) else {
        return reply.error("ERR syntax error");
    };
    let mut names: Vec<String> = Vec::new();
    for spec in table::all() {
        if filter.matches(spec, spec.name) {
            names.push(spec.name.to_owned());
        }
        for sub in shown_subcommands(spec) {
            let name = format!("{}|{}", spec.name, sub.name);
            if filter.matches(sub, &name) {
                names.push(name);
            }
        }
    }
    reply.set(names.len());
    names.iter().for_each(|name| reply.bulk(name.as_bytes()));
}

fn write_keys(reply: &mut Reply<'_>, args: Args<'_>, with_flags: bool) {
    let Ok(spec) = find_command(args) else {
        return reply.error("ERR Invalid command specified");
    };
    if !spec.names_keys() {
        return reply.error("ERR The command has no key arguments");
    }
    if !spec.arity_fits(args.len()) {
        return reply.error("ERR Invalid number of arguments specified for command");
    }
    let Some(positions) = key_positions(spec, args).filter(|p| !p.is_empty()) else {
        if spec.has(NO_MANDATORY_KEYS) {
            return reply.array(0);
        }
        return reply.error("ERR Invalid arguments specified for command");
    };
    reply.array(positions.len());
    if !with_flags {
        return positions.iter().for_each(|position| reply.bulk(args.at(*position as usize)));
    }
    for (position, flags) in keys_with_flags(spec, args) {
        reply.array(2);
        reply.bulk(args.at(position));
        reply.set(flags.len());
        flags.iter().for_each(|flag| reply.simple(&display_flag(flag)));
    }
}
