//! Checks that no module of the engine uses a higher floor, except through a named seam.

use std::collections::{BTreeMap, BTreeSet};

use crate::imports::{is_within, module_of, used_paths};

pub(crate) const FOLDER: &str = "engine/src/";

/// The floors from the bottom up, with their top-level modules.
const FLOORS: &[(&str, &str)] = &[
    (
        "basics",
        "args classes codec defrag error hash limits number reply rng shared slot table words",
    ),
    ("collections", "value"),
    ("values", "effect image rdb types"),
    ("keyspace", "keyspace settings"),
    ("services", "checkpoint rdb_file replay search system tier"),
    ("commands", "command"),
];

/// The only file of the keyspace that may name higher floors. It also lists each method of theirs
/// that the keyspace calls.
const SEAM: &str = "keyspace::seam";
const KEYSPACE_TYPES: &[&str] = &["Database", "Entry", "KeyTable", "Shard", "Shards", "Space"];

/// A module, and what it may name above its floor.
const UPWARD_USES: &[(&str, &str)] = &[
    // The settings are how a shard reaches the state that all shards of a process share.
    ("settings", "search::catalog::Catalog"),
    ("settings", "tier::Blocking"),
    ("settings", "tier::Tiering"),
    // Queries for the labels of series run as search queries do.
    ("search", "command::series::query"),
];

/// Checks the engine's files, given by their paths below [`FOLDER`] and their texts.
pub(crate) fn check(files: &BTreeMap<String, String>, out: &mut Vec<String>) {
    let is_checked = |file: &&String| *file != "lib.rs" && !file.contains("test");
    let sources: BTreeMap<String, (&str, &str)> = (files.iter().filter(|it| is_checked(&it.0)))
        .map(|(file, text)| (module_of(file), (&**file, without_tests(text))))
        .collect();
    let modules: BTreeSet<String> = sources.keys().cloned().collect();
    let mut origins = BTreeMap::new();
    for (module, (_, text)) in sources.iter().filter(|it| it.0 != SEAM) {
        for path in used_paths(module, &split_exports(text).0, &modules) {
            origins.insert(format!("{module}::{}", path.rsplit("::").next().unwrap_or("")), path);
        }
    }
    for (module, (file, text)) in sources.iter().filter(|it| it.0 != SEAM) {
        let Some(floor) = floor_of(module) else {
            out.push(format!("{FOLDER}{file}: give this module a floor in {}", file!()));
            continue;
        };
        for path in used_paths(module, &split_exports(text).1, &modules) {
            let origin = origin_of(path, &origins);
            let is_allowed =
                |(from, to): &(&str, &str)| is_within(module, from) && is_within(&origin, to);
            if floor_of(&origin) > Some(floor) && !UPWARD_USES.iter().any(is_allowed) {
                let name = FLOORS[floor].0;
                out.push(format!("{FOLDER}{file}: the floor of {name} must not use {origin}"));
            }
        }
    }
    check_methods(&sources, out);
}

/// Higher floors add methods to the keyspace's types, whose calls need no import.
fn check_methods(sources: &BTreeMap<String, (&str, &str)>, out: &mut Vec<String>) {
    let keyspace = || sources.iter().filter(|(module, _)| is_within(module, "keyspace"));
    let own: BTreeSet<&str> = keyspace().flat_map(|(_, (_, text))| functions(text)).collect();
    let seam = sources.get(SEAM).map_or("", |(_, text)| text);
    let higher = sources.iter().filter(|(module, _)| floor_of(module) > floor_of("keyspace"));
    let blocks = higher.flat_map(|(_, (_, text))| text.split("\nimpl ").skip(1));
    let extensions = blocks.filter(|block| {
        KEYSPACE_TYPES.contains(&block.split(['<', ' ']).next().unwrap_or_default())
    });
    let methods = extensions.flat_map(|block| functions(block.split("\n}").next().unwrap_or("")));
    for method in methods.filter(|it| !own.contains(it) && !seam.contains(&format!("`{it}`"))) {
        for (_, (file, _)) in keyspace().filter(|(_, it)| it.1.contains(&format!(".{method}("))) {
            out.push(format!("{FOLDER}{file}: {method} is of a higher floor; list it in {SEAM}"));
        }
    }
}

fn functions(text: &str) -> impl Iterator<Item = &str> {
    text.split("fn ").skip(1).filter_map(|rest| rest.split(['(', '<']).next())
}

fn without_tests(text: &str) -> &str {
    text.split("#[cfg(test)]\nmod tests {").next().unwrap_or_default()
}

/// A file's re-exports, and the rest of it.
fn split_exports(text: &str) -> (String, String) {
    let mut exports = String::new();
    let mut rest = String::new();
    let mut is_export = false;
    for line in text.split_inclusive('\n') {
        is_export |= line.starts_with("pub") && line.split(' ').nth(1) == Some("use");
        if is_export { &mut exports } else { &mut rest }.push_str(line);
        is_export &= !line.contains(';');
    }
    (exports, rest)
}

/// Follows re-exports to the module that defines an item.
fn origin_of(path: String, origins: &BTreeMap<String, String>) -> String {
    match origins.iter().find(|(alias, origin)| is_within(&path, alias) && alias != origin) {
        Some((alias, origin)) => origin_of(path.replacen(alias, origin, 1), origins),
        None => path,
    }
}

fn floor_of(path: &str) -> Option<usize> {
    FLOORS.iter().position(|(_, modules)| modules.split(' ').any(|module| is_within(path, module)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn findings(files: &[(&str, &str)]) -> Vec<String> {
        let mut out = Vec::new();
        check(&files.iter().map(|(a, b)| (a.to_string(), b.to_string())).collect(), &mut out);
        out
    }

    #[test]
    fn use_of_a_higher_floor_is_found_through_reexports() {
        let json = ("types/json/mod.rs", "pub use crate::command::get;\npub use stored::root;\n");
        let files = [json, ("command/mod.rs", ""), ("types/json/stored.rs", "")];
        let with = |text| findings(&[&files[..], &[("keyspace/key.rs", text)]].concat());
        assert!(with("use crate::types::json::root;").is_empty());
        let expected =
            "engine/src/keyspace/key.rs: the floor of keyspace must not use command::get";
        assert_eq!(with("use crate::types::json::get;"), [expected]);
        assert_eq!(findings(&[("value/hash.rs", "use crate::effect::Kind;")]).len(), 1);
        assert_eq!(findings(&[("planted.rs", "")]).len(), 1);
    }

    #[test]
    fn keyspace_reaches_higher_floors_only_through_its_seam() {
        let tier = ("tier/mod.rs", "\nimpl Shard {\n    fn offload(&self) {}\n}\n");
        let caller = ("keyspace/key.rs", "use super::seam::Tier; shard.offload();");
        let with = |seam| findings(&[tier, caller, ("keyspace/seam.rs", seam)]).len();
        assert_eq!(with("//! `offload`\npub(crate) use crate::tier::Tier;\n"), 0);
        assert_eq!(with("pub(crate) use crate::tier::Tier;\n"), 1);
    }
}
