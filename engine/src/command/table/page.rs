//! Generates `docs/reference/commands.md` from the rows and `support.txt`; a test keeps it current.

use std::collections::BTreeMap;
use std::fmt::Write;

const HEAD: &str = "# Commands

<!-- made from the rows and support.txt in engine/src/command/table -->

This page lists every command of Redis 8.8 and Valkey 9.1, except those of Sentinel and of modules other than vector sets, JSON, search, time series, Bloom filters and sketches.
[Compatibility](compatibility.md) explains the differences and lists those common to all commands.

| state | meaning |
| --- | --- |
| works | behaves as in Redis, or as in Valkey if only Valkey has the command |
| differs | works, with the difference that the note describes |
| refused | returns an error by design |
| not yet | returns an error; the note gives an alternative |
";

fn page() -> String {
    let rows = super::all().flat_map(|spec| spec.subcommands.iter().chain([spec]));
    let mut commands: BTreeMap<_, _> =
        rows.map(|spec| (spec.full_name, (spec.group, "works", spec.summary))).collect();
    for block in include_str!("support.txt").split("\n\n").skip(1) {
        let (head, names) = block.split_once('\n').unwrap();
        let (head, note) = head.split_once(": ").unwrap();
        let (state, group) = head.split_once(", ").unzip();
        for name in names.split_whitespace() {
            let row = commands.get(name);
            assert!(row.is_some() != group.is_some(), "support.txt is out of date on {name}");
            let group = group.unwrap_or_else(|| row.unwrap().0);
            commands.insert(name, (group, state.unwrap_or(head), note));
        }
    }
    let mut groups: BTreeMap<_, String> = BTreeMap::new();
    for (name, (group, state, note)) in commands {
        let name = name.replace('|', " ").to_uppercase();
        writeln!(groups.entry(group).or_default(), "| {name} | {state} | {note} |").unwrap();
    }
    groups.into_iter().fold(HEAD.into(), |page, (group, lines)| {
        format!("{page}\n## {group}\n\n| command | state | note |\n| --- | --- | --- |\n{lines}")
    })
}

#[test]
fn the_page_of_commands_follows_the_table() {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/reference/commands.md");
    if std::env::var_os("QUORING_WRITE_PAGES").is_some() {
        return std::fs::write(path, page()).unwrap();
    }
    let is_current = std::fs::read_to_string(path).unwrap() == page();
    assert!(is_current, "regenerate it: QUORING_WRITE_PAGES=1 cargo test -p engine page");
}
