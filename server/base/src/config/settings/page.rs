//! Generates the tables in `docs/reference/configuration.md`. A test checks that they are current.

use std::fmt::Write;

use super::{Setting, TOPICS, rows};

const BEGIN: &str = "<!-- made from server/base/src/config/settings/rows.rs -->\n";
const END: &str = "<!-- end -->\n";

/// A bar would end the cell.
fn cell(text: &str) -> String {
    text.replace('|', "\\|")
}

fn names(setting: &Setting) -> String {
    let aliases = rows().filter(|other| other.second_name_of == Some(setting.name));
    let aliases = aliases.map(|other| format!(", `{}`", other.name)).collect::<String>();
    format!("`{}`{aliases}", setting.name)
}

fn tables() -> String {
    let mut page = String::new();
    for (topic, rows) in TOPICS {
        write!(
            page,
            "\n## {topic}\n\n| setting | value | default | CONFIG SET | scope | what it does |\n"
        )
        .and_then(|()| writeln!(page, "| --- | --- | --- | --- | --- | --- |"))
        .expect("writing to a String cannot fail");
        for setting in rows.iter().filter(|setting| setting.second_name_of.is_none()) {
            let (name, help) = (names(setting), cell(setting.help));
            let default = match (setting.default_text(), setting.is_told()) {
                (text, true) if text.is_empty() => "none".into(),
                (text, _) => cell(&text),
            };
            let changes = if setting.is_changeable() { "yes" } else { "no" };
            let scope = if setting.is_cluster_wide { "cluster" } else { "node" };
            let form = match setting.is_told() {
                true => format!("`{}`", cell(setting.form)),
                false => "fixed".into(),
            };
            let variable = setting.variable.map(|name| format!(" Also `{name}`."));
            let variable = variable.unwrap_or_default();
            writeln!(
                page,
                "| {name} | {form} | {default} | {changes} | {scope} | {help}.{variable} |"
            )
            .expect("writing to a String cannot fail");
        }
    }
    page + "\n"
}

/// `QUORING_WRITE_PAGES=1` regenerates the page.
#[test]
fn settings_page_is_up_to_date() {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/reference/configuration.md");
    let page = std::fs::read_to_string(path).unwrap();
    let (head, rest) = page.split_once(BEGIN).unwrap();
    let (_, tail) = rest.split_once(END).unwrap();
    let generated = format!("{head}{BEGIN}{}{END}{tail}", tables());
    if std::env::var_os("QUORING_WRITE_PAGES").is_some() {
        return std::fs::write(path, &generated).unwrap();
    }
    assert!(page == generated, "run QUORING_WRITE_PAGES=1 cargo test --workspace --lib page");
}
