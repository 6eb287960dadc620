use super::*;

fn findings(path: &str, text: &str) -> Vec<String> {
    let mut out = Vec::new();
    check_file(path, text, &mut out);
    out
}

#[test]
fn each_rule_finds_what_it_is_for() {
    let long_function = format!("//! x\nfn f() {{\n{}}}\n", "    a();\n".repeat(120));
    let long_line = format!("//! x\n{}\n", "a".repeat(101));
    let long_file = format!("//! x\n{}", "a\n".repeat(900));
    let mark = format!("//! x\n// {}\n", forbidden_markers()[0]);
    for (text, rule) in [
        ("fn f() {}\n", "opens with"),
        (&long_function, "122 lines"),
        (&long_line, "characters"),
        (&long_file, "901 lines"),
        (&mark, "does not land"),
        ("//! x\nfn f() { unsafe { g() } }\n", "unsafe stands only"),
    ] {
        let found = findings("engine/src/x.rs", text);
        assert_eq!(found.len(), 1, "{rule}: {found:?}");
        assert!(found[0].contains(rule), "{found:?}");
    }
    assert_eq!(findings("server/core/src/x.rs", "//! x\nuse std::fs;\n").len(), 1);
    assert!(findings("engine/src/x.rs", "//! x\nfn f() {\n    a();\n}\n").is_empty());
}

#[test]
fn chart_with_another_version_is_reported() {
    let mut out = Vec::new();
    check_chart_version("version: 1.2.0\nappVersion: 1.2.0-dev\n", "1.2.0", &mut out);
    assert_eq!(out, [format!("{CHART}: appVersion must be 1.2.0, as in Cargo.toml")]);
}

#[test]
fn arrows_point_one_way() {
    let root = tempfile::tempdir().unwrap();
    std::fs::create_dir(root.path().join("engine")).unwrap();
    let manifest = "[dependencies]\nreplication.workspace = true\n";
    std::fs::write(root.path().join("engine/Cargo.toml"), manifest).unwrap();
    let mut out = Vec::new();
    check_dependencies(root.path(), "engine", "replication", &mut out).unwrap();
    assert_eq!(out.len(), 1);
}
