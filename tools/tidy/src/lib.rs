//! Repository lints beyond the compiler's. Each finding names the file, line and rule.

mod floors;
mod imports;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};

const FILE_LINES_MAX: usize = 900;
/// Generous, since a tight limit rewards dense statements.
const FUNCTION_LINES_MAX: usize = 120;
const LINE_CHARS_MAX: usize = 100;

/// Files that may use `unsafe`; each says why.
const UNSAFE_FILES: &[&str] = &[
    "server/lua/src/stack.rs",
    "server/lua/src/state.rs",
    "server/lua/src/state/builtins.rs",
    "server/lua/src/state/callbacks.rs",
    "server/lua/src/state/fiber.rs",
    "engine/allocator/src/lib.rs",
    "engine/search/src/vector/kernels.rs",
    "engine/src/command/vector.rs",
    "replication/src/checksum.rs",
    "engine/src/defrag.rs",
    "engine/src/keyspace/entry.rs",
    "engine/src/keyspace/entry/slot.rs",
    "engine/src/table/prefetch.rs",
    "engine/src/value/compact.rs",
    "engine/src/value/element.rs",
    "engine/src/value/thin.rs",
    "engine/src/value/zset/member.rs",
    "engine/tests/allocator/mod.rs",
    "tests/src/fuzz/memory.rs",
    "tests/harness/src/server.rs",
];
const UNSAFE_FOLDERS: &[&str] = &["server/runtime/src/", "benches/", "tools/bench/src/net/"];

/// The dependencies that a crate must not have, outside its tests. Cargo forbids cycles.
const FORBIDDEN: &[(&str, &str)] = &[
    ("engine", "replication"),
    ("replication", "engine"),
    ("server/base", "io-uring libc rustix rustls ureq"),
    ("server/core", "io-uring libc runtime rustix rustls storage ureq"),
    ("server/runtime", "server_core"),
    ("server/storage", "server_core"),
    ("server", "harness tools"),
    ("tests/harness", "server server_core"),
    ("tools", "server server_core"),
];

/// Standard library items that the deterministic core must not use.
const IMPURE: &[&str] = &["std::fs", "std::thread", "TcpStream", "Instant::", "SystemTime"];

/// Calls that move a shard into or out of a core's store.
const SHARD_MOVES: &[&str] = &[".shards.put(", ".shards.take("];

const CHART: &str = "tools/package/helm/Chart.yaml";

/// Runs every check below `root`, the repository.
pub fn run(root: &Path) -> Result<Vec<String>> {
    let mut findings = Vec::new();
    for (krate, forbidden) in FORBIDDEN {
        check_dependencies(root, krate, forbidden, &mut findings)?;
    }
    let chart = std::fs::read_to_string(root.join(CHART)).context(CHART)?;
    check_chart_version(&chart, env!("CARGO_PKG_VERSION"), &mut findings);
    let mut crates = vec![BTreeMap::new(); imports::CRATES.len()];
    let mut engine = BTreeMap::new();
    for path in rust_files(root)? {
        let text = std::fs::read_to_string(root.join(&path))
            .with_context(|| format!("reading {}", path.display()))?;
        if text.starts_with("// @generated") {
            continue;
        }
        let path = path.to_string_lossy();
        check_file(&path, &text, &mut findings);
        engine.extend(path.strip_prefix(floors::FOLDER).map(|it| (it.to_owned(), text.clone())));
        for ((folder, _), files) in imports::CRATES.iter().zip(&mut crates) {
            if let Some(file) = path.strip_prefix(folder).filter(|_| !path.contains("tests")) {
                files.insert(file.to_owned(), text.clone());
            }
        }
    }
    for (krate, files) in imports::CRATES.iter().zip(&crates) {
        imports::check(*krate, files, &mut findings);
    }
    floors::check(&engine, &mut findings);
    Ok(findings)
}

fn rust_files(root: &Path) -> Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    let mut folders: Vec<PathBuf> =
        ["engine", "server", "replication", "tools", "benches", "tests"].map(PathBuf::from).into();
    while let Some(folder) = folders.pop() {
        for entry in std::fs::read_dir(root.join(&folder))? {
            let entry = entry?;
            let path = folder.join(entry.file_name());
            if entry.file_type()?.is_dir() {
                folders.push(path);
            } else if path.extension().is_some_and(|extension| extension == "rs") {
                files.push(path);
            }
        }
    }
    files.sort();
    Ok(files)
}

fn check_dependencies(
    root: &Path,
    krate: &str,
    forbidden: &str,
    out: &mut Vec<String>,
) -> Result<()> {
    let manifest = std::fs::read_to_string(root.join(krate).join("Cargo.toml"))?;
    let dependencies = manifest.split("[dev-dependencies]").next().unwrap_or_default();
    for other in forbidden.split(' ') {
        if dependencies.contains(&format!("\n{other}.workspace")) {
            out.push(format!("{krate}/Cargo.toml: {krate} must not depend on {other}"));
        }
    }
    Ok(())
}

fn check_chart_version(chart: &str, version: &str, out: &mut Vec<String>) {
    for field in ["version", "appVersion"] {
        if !chart.lines().any(|line| line == format!("{field}: {version}")) {
            out.push(format!("{CHART}: {field} must be {version}, as in Cargo.toml"));
        }
    }
}

/// Marks of unfinished work, and a test that is ignored without a reason;
/// spelt apart so that this file does not find itself.
fn forbidden_markers() -> [String; 5] {
    [("TO", "DO"), ("FIX", "ME"), ("dbg", "!("), ("todo", "!("), ("#[ig", "nore]")]
        .map(|(a, b)| format!("{a}{b}"))
}

fn check_file(path: &str, text: &str, out: &mut Vec<String>) {
    let lines: Vec<&str> = text.lines().collect();
    let is_test = path.contains("tests");
    if !text.starts_with("//!") && !is_test {
        out.push(format!("{path}:1: a file opens with //! and says what it is"));
    }
    // The command table's rows are data.
    let is_table = path.contains("command/table/");
    if lines.len() > FILE_LINES_MAX && !is_test && !is_table {
        out.push(format!("{path}: {} lines, more than {FILE_LINES_MAX}", lines.len()));
    }
    for (number, line) in lines.iter().enumerate() {
        // So is an expected reply.
        let data = is_table || is_test && line.contains('"');
        if line.chars().count() > LINE_CHARS_MAX && !data {
            out.push(format!("{path}:{}: longer than {LINE_CHARS_MAX} characters", number + 1));
        }
        if let Some(mark) = forbidden_markers().iter().find(|mark| line.contains(mark.as_str())) {
            out.push(format!("{path}:{}: {mark} does not land", number + 1));
        }
    }
    if path.starts_with("server/core/")
        && let Some(name) = IMPURE.iter().find(|name| text.contains(*name))
    {
        out.push(format!("{path}: the core is deterministic, and must not use {name}"));
    }
    let code = text.split("#[cfg(test)]").next().unwrap_or_default();
    if path.starts_with("server/core/")
        && !path.ends_with("store/custody.rs")
        && let Some(call) = SHARD_MOVES.iter().find(|call| code.contains(*call))
    {
        out.push(format!("{path}: only store/custody.rs moves shards, as with {call}"));
    }
    check_unsafe(path, text, out);
    if !is_test {
        check_functions(path, &lines, out);
    }
}

fn check_unsafe(path: &str, text: &str, out: &mut Vec<String>) {
    let used = ["unsafe {", "unsafe fn", "unsafe impl", "unsafe trait"]
        .iter()
        .any(|form| text.lines().any(|l| !l.trim_start().starts_with("//") && l.contains(form)));
    if !used || path.starts_with("tools/tidy/") {
        return;
    }
    let listed = UNSAFE_FILES.contains(&path)
        || UNSAFE_FOLDERS.iter().any(|folder| path.starts_with(folder));
    if !listed {
        out.push(format!("{path}: unsafe stands only in the files that the checks list"));
    }
}

/// A function's length, from its `fn` to the closing brace at the same indentation.
fn check_functions(path: &str, lines: &[&str], out: &mut Vec<String>) {
    for (start, line) in lines.iter().enumerate() {
        let trimmed = line.trim_start();
        let indent = line.len() - trimmed.len();
        let Some(name) = function_name(trimmed).filter(|_| !trimmed.ends_with(';')) else {
            continue;
        };
        let end = lines[start..].iter().position(|l| {
            let t = l.trim_start();
            l.len() - t.len() == indent
                && (t == "}" || t.ends_with(';') || t.ends_with("}") && l == line)
        });
        let length = end.map_or(0, |end| end + 1);
        if length > FUNCTION_LINES_MAX {
            out.push(format!(
                "{path}:{}: {name} has {length} lines, more than {FUNCTION_LINES_MAX}",
                start + 1
            ));
        }
    }
}

fn function_name(line: &str) -> Option<&str> {
    let rest = ["pub(crate) ", "pub(super) ", "pub "]
        .iter()
        .find_map(|prefix| line.strip_prefix(prefix))
        .unwrap_or(line);
    let qualifiers = ["const ", "unsafe ", "extern \"C\" ", "extern \"C-unwind\" "];
    let rest = qualifiers.iter().fold(rest, |rest, it| rest.trim_start_matches(it));
    let rest = rest.strip_prefix("fn ")?;
    rest.split(['(', '<']).next()
}

#[cfg(test)]
mod tests;
