//! Tests the syntax parser, and that each command's syntax agrees with its other columns.

use super::*;
use crate::command::spec::flag::PROTECTED;
use crate::command::table;

fn string(name: &'static str) -> Argument {
    Argument::new(name, ArgumentKind::String)
}

#[test]
fn arguments_are_read_as_they_are_written() {
    let number = |name| Argument::new(name, ArgumentKind::Integer);
    let key =
        |index| Argument { key_spec_index: Some(index), ..Argument::new("key", ArgumentKind::Key) };
    let group =
        |name, kind, arguments| Argument { display: None, arguments, ..Argument::new(name, kind) };
    let oneof = group(
        "when",
        ArgumentKind::OneOf,
        vec![
            pure_token("NX", "nx"),
            Argument { token: Some("EX"), ..number("seconds") },
            pure_token("normal", "usual"),
        ],
    );
    let block = group("pair", ArgumentKind::Block, vec![string("a"), string("b")]);
    let shown = Argument { display: Some("ip:port".into()), ..string("addr") };
    let cases = [
        ("a b:int", vec![string("a"), number("b")]),
        ("key key@2...", vec![key(0), Argument { multiple: true, ..key(2) }]),
        ("[GET]", vec![Argument { optional: true, ..pure_token("GET", "get") }]),
        ("CH=change", vec![pure_token("CH", "change")]),
        ("addr\"ip:port\"", vec![shown]),
        (
            "[ID n:int...]",
            vec![Argument { token: Some("ID"), optional: true, multiple: true, ..number("n") }],
        ),
        (
            "[(ID n:int)...]",
            vec![Argument {
                token: Some("ID"),
                optional: true,
                multiple: true,
                multiple_token: true,
                ..number("n")
            }],
        ),
        ("(NX | EX seconds:int | normal=usual):when", vec![oneof.clone()]),
        ("[NX | EX seconds:int | normal=usual]:when", vec![Argument { optional: true, ..oneof }]),
        ("LIMIT (a b):pair", vec![Argument { token: Some("LIMIT"), ..block.clone() }]),
        ("(a b):pair...", vec![Argument { multiple: true, ..block }]),
    ];
    for (line, arguments) in cases {
        assert_eq!(parse(line), Ok(arguments), "{line}");
    }
}

#[test]
fn what_is_no_syntax_is_refused() {
    for line in [
        "(a b)",
        "(a):one",
        "(a",
        "a)",
        "[]",
        "...",
        "a:nosuchtype",
        "a:",
        "a@b",
        "a_b",
        "(NX XX | b):c",
        "ID TYPE a",
    ] {
        assert!(parse(line).is_err(), "{line}");
    }
}

#[test]
fn every_command_s_syntax_agrees_with_its_arity_and_keys() {
    let mut wrong: Vec<String> = Vec::new();
    let mut check = |spec: &'static CommandSpec, words_of_name: usize| {
        let name = spec.full_name;
        let arguments = &arguments_of(spec);
        let (least, most) = word_counts(arguments);
        let least = (least + words_of_name) as i32;
        let fixed = most.map(|most| (most + words_of_name) as i32) == Some(least);
        // QUIT accepts any arguments, which Redis does not document.
        // HOTKEYS START reports missing arguments itself, as in Redis.
        if !["quit", "hotkeys|start"].contains(&name)
            && spec.arity != if fixed { least } else { -least }
        {
            wrong.push(format!("{name}: {} {least}", spec.arity));
        }
        let mut specs = Vec::new();
        note_key_specs(arguments, &mut specs);
        // Channels hash to slots like keys, but are not keys.
        let keys = if spec.names_keys() { spec.keys } else { &[] };
        let known = specs.iter().all(|index| *index < keys.len());
        if !known || specs.is_empty() != keys.is_empty() {
            wrong.push(format!("{name}: key specifications {specs:?}"));
        }
    };
    for spec in table::all().filter(|spec| !spec.has(PROTECTED)) {
        if spec.subcommands.is_empty() {
            check(spec, 1);
        }
        spec.subcommands.iter().for_each(|sub| check(sub, 2));
    }
    assert_eq!(wrong, Vec::<String>::new());
}

fn note_key_specs(arguments: &[Argument], specs: &mut Vec<usize>) {
    for argument in arguments {
        specs.extend(argument.key_spec_index);
        note_key_specs(&argument.arguments, specs);
    }
}
