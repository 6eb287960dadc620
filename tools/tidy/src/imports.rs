//! Checks imports within the server's crates for layering violations and cycles.

use std::collections::{BTreeMap, BTreeSet};

const CYCLE_FILES_MAX: usize = 3;

/// Each module of a crate, from the bottom up, and the paths of that crate that it may use.
pub(crate) type Layers = &'static [(&'static str, &'static str)];

/// The source folders that are checked. Without layers, only cycles are.
pub(crate) const CRATES: &[(&str, Layers)] = &[
    ("server/base/src/", BASE),
    ("server/core/src/", CORE),
    ("server/runtime/src/", &[]),
    ("server/storage/src/", &[]),
    ("server/src/", &[]),
];

const BASE: Layers = &[
    ("limits", "machine::limits"),
    ("placement", "limits"),
    ("proxy", ""),
    ("refusal", ""),
    ("resp", "limits proxy"),
    ("text", ""),
    ("acl", "limits machine text"),
    ("machine", "acl limits placement proxy"),
    ("config", "acl limits machine placement proxy text"),
    ("directory", "config limits machine"),
];

/// The parts of a core never use `core`.
const CORE: Layers = &[
    ("connection", ""),
    ("metrics", "connection"),
    ("completion", "metrics::probe"),
    ("mesh", "connection metrics"),
    ("links", "mesh"),
    ("context", "connection mesh metrics"),
    ("store", "connection context mesh metrics::counters metrics::stages"),
    ("eviction", "context mesh metrics::defrag store"),
    ("checkpoint", "context mesh metrics store"),
    ("replica", "checkpoint connection context links mesh metrics store"),
    ("clients", "connection context mesh metrics store"),
    ("fan_outs", "clients connection context mesh"),
    ("long_jobs", "connection context mesh"),
    ("pubsub", "clients connection context mesh metrics::redact fan_outs store"),
    ("script", "connection context mesh metrics fan_outs long_jobs"),
    ("standby", "context mesh metrics"),
    (
        "admin",
        "checkpoint clients connection context mesh metrics pubsub replica script fan_outs \
         store",
    ),
    (
        "core",
        "admin backup checkpoint clients completion connection context eviction failover links \
         mesh metrics pubsub replica routes script standby fan_outs long_jobs store",
    ),
    ("backup", FLOWS),
    ("failover", FLOWS),
    ("dispatch", FLOWS),
    ("routes", FLOWS),
];

const FLOWS: &str = "admin backup checkpoint clients connection context core dispatch eviction \
                     failover mesh metrics pubsub replica routes script standby fan_outs \
                     long_jobs store";

/// Checks the files of a crate, given by their paths below its source folder and their texts.
pub(crate) fn check(
    (folder, layers): (&str, Layers),
    files: &BTreeMap<String, String>,
    out: &mut Vec<String>,
) {
    let modules: BTreeSet<String> = files.keys().map(|file| module_of(file)).collect();
    let mut imports = BTreeMap::new();
    for (file, text) in files {
        let module = module_of(file);
        let paths = used_paths(&module, text, &modules);
        let layer = module.split("::").next().unwrap_or_default();
        let allowed = layers.iter().find(|(name, _)| *name == layer).map_or("", |(_, to)| to);
        for path in &paths {
            let mut allowed = allowed.split(' ').chain([layer]);
            if !layers.is_empty() && !allowed.any(|outer| is_within(path, outer)) {
                out.push(format!("{folder}{file}: {layer} must not use {path}"));
            }
        }
        // A module sorts after its parent.
        let owner = |path: &String| modules.iter().rfind(|module| is_within(path, module)).cloned();
        let owners = paths.iter().filter_map(owner);
        imports.insert(module, owners.collect());
    }
    for cycle in find_cycles(&imports).iter().filter(|cycle| cycle.len() > CYCLE_FILES_MAX) {
        let (count, names) = (cycle.len(), cycle.join(", "));
        out.push(format!("{folder}: {count} files import each other in a circle: {names}"));
    }
}

pub(crate) fn module_of(file: &str) -> String {
    file.trim_end_matches(".rs").trim_end_matches("/mod").replace('/', "::")
}

pub(crate) fn is_within(path: &str, outer: &str) -> bool {
    path.strip_prefix(outer).is_some_and(|rest| rest.is_empty() || rest.starts_with("::"))
}

/// The paths into this crate that a file names outside comments and tests, from the crate's root.
pub(crate) fn used_paths(module: &str, text: &str, modules: &BTreeSet<String>) -> BTreeSet<String> {
    let text = text.split("#[cfg(test)]\nmod tests {").next().unwrap_or_default();
    let lines: Vec<&str> = text.lines().filter_map(|line| line.split("//").next()).collect();
    let code = lines.join(" ");
    let mut written = Vec::new();
    // The prefixes of the open `a::{b, c}` groups.
    let mut groups: Vec<String> = Vec::new();
    let ends_path = |c: char| !c.is_alphanumeric() && c != '_' && c != ':';
    for piece in code.split_inclusive(ends_path) {
        let word = piece.trim_end_matches(ends_path);
        let path = format!("{}{word}", groups.last().map_or("", String::as_str));
        if piece.ends_with("::{") {
            groups.push(path);
        } else if !word.is_empty() {
            written.push(path);
        }
        if piece.ends_with('}') {
            groups.pop();
        }
    }
    written.iter().filter_map(|path| resolve(module, path, modules)).collect()
}

fn resolve(module: &str, path: &str, modules: &BTreeSet<String>) -> Option<String> {
    let below = |module: &str, path: &str| format!("{module}::{path}").trim_matches(':').to_owned();
    let parent = module.rsplit_once("::").map_or("", |(parent, _)| parent);
    match path.split_once("::")? {
        ("crate", rest) => Some(rest.to_owned()),
        ("super", rest) if rest.starts_with("super::") => resolve(parent, rest, modules),
        ("super", rest) => Some(below(parent, rest)),
        (child, _) => modules.contains(&below(module, child)).then(|| below(module, path)),
    }
}

/// The import graph's cycles, as strongly connected components.
fn find_cycles(imports: &BTreeMap<String, Vec<String>>) -> BTreeSet<Vec<&str>> {
    let mut reached: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    for start in imports.keys() {
        let (seen, mut next) = (reached.entry(start).or_default(), vec![start]);
        while let Some(module) = next.pop() {
            next.extend(imports[module].iter().filter(|import| seen.insert(import)));
        }
    }
    let cycles = reached.iter().map(|(module, others)| {
        others.iter().copied().filter(|other| reached[other].contains(module)).collect()
    });
    cycles.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn findings(files: &[(&str, &str)]) -> Vec<String> {
        let mut out = Vec::new();
        check(
            CRATES[1],
            &files.iter().map(|(a, b)| (a.to_string(), b.to_string())).collect(),
            &mut out,
        );
        out
    }

    #[test]
    fn part_that_names_core_is_found_in_any_spelling() {
        for text in [
            "use crate::core::Core;",
            "use crate::{context::Context, core::{Core}};",
            "fn f(_: &super::super::core::Core) {}",
        ] {
            let expected = "server/core/src/store/gate.rs: store must not use core::Core";
            assert_eq!(findings(&[("store/gate.rs", text)]), [expected]);
        }
        assert!(findings(&[("store/gate.rs", "use crate::mesh::M; // crate::core")]).is_empty());
    }

    #[test]
    fn lower_folders_use_nothing_of_a_route() {
        let count = |file| findings(&[(file, "use crate::routes::trip::state::Trips;")]).len();
        assert_eq!(["core/turn.rs", "mesh/message.rs", "replica/mod.rs"].map(count), [0, 1, 1]);
    }

    #[test]
    fn circle_of_four_files_is_found_and_one_of_three_is_not() {
        let circles_with = |third| {
            let first = [("store/mod.rs", "use a::A;"), ("store/a.rs", "use super::b::B;")];
            let rest = [("store/b.rs", third), ("store/c.rs", "use super::Store;")];
            findings(&[first, rest].concat()).len()
        };
        assert_eq!((circles_with("use super::Store;"), circles_with("use super::{c};")), (0, 1));
    }
}
