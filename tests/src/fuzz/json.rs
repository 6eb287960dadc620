//! Fuzzes JSON text, paths, logged edits and images, and RedisJSON's RDB encodings.
//!
//! Rejected input changes nothing. Accepted input gives a document that prints as valid JSON, and
//! that survives its text and its image.

use engine::command::testing::Fixture;
use engine::rdb;
use engine::types::Extension;
use engine::types::json::{TYPE, root};
use json::{Budget, Draft, Path, Text, Value};
use serde_json::{Value as Model, json};

use super::damage::damaged;
use super::memory::within;
use crate::differential::random::Random;

const SEGMENTS: &str = r#".m0;.m1;.*;..*;..m0;[0];[-1];[1,0,1];[1:-1];[::-2];['m1',"m\u0030"];~;.sum()
    [?@>1];[?(@.m0&&!@.m1||@==[1,{"a":null}])];[?@=~'(?i)^é+\\w'];[?length(@) % 2 in [1.0]]
    [?match(@,@)];[?@ anyof $.m0];.index(-1).append(concat('a',$[0]));[?count(@..*) size 2]"#;
const COMMANDS: &str = "GET;RESP;OBJKEYS;DEL;CLEAR;TOGGLE;SET #;SET # FPHA FP16;MERGE #;MSET #;\
    NUMINCRBY 1.5;NUMPOWBY 9;STRAPPEND \"\\n\";ARRAPPEND # 1;ARRINSERT -1 #;ARRPOP 1;ARRTRIM 1 -2;\
    ARRINDEX #";

pub(crate) fn text_case(seed: u64) {
    let random = &mut Random::new(seed);
    let text = damaged(document(random).to_string().as_bytes(), random);
    let parsed = within(4096 + 64 * text.len(), || json::parse(&text, None));
    match (parsed, serde_json::from_slice::<Model>(&text)) {
        (Ok(parsed), Ok(model)) => {
            let printed = print(parsed.to_document().root());
            assert_eq!(serde_json::from_slice::<Model>(&printed).ok(), Some(model));
        }
        // The model allows one level less.
        (Ok(_), Err(error)) => assert!(error.to_string().starts_with("recursion limit")),
        (Err(error), model) => assert!(model.is_err() && error.to_string().contains(" at line ")),
    }
}

pub(crate) fn path_case(seed: u64) {
    let (random, mut fixture) = (&mut Random::new(seed), Fixture::new(1));
    fixture.run_words(&[b"JSON.SET", b"k", b"$", document(random).to_string().as_bytes()]);
    let segments: Vec<_> = SEGMENTS.split([';', '\n']).map(str::trim).collect();
    let commands: Vec<_> = COMMANDS.split(';').collect();
    for _ in 0..6 {
        let mut path = random.pick(&["$", "$", ""]).as_bytes().to_vec();
        (0..random.below(4)).for_each(|_| path.extend(random.pick(&segments).bytes()));
        if random.percent(40) {
            path = damaged(&path, random);
        }
        let line =
            format!("JSON.{}", random.pick(&commands)).replace('#', &value(random, 4).to_string());
        let mut args: Vec<_> = line.split(' ').map(str::as_bytes).collect();
        args.splice(1..1, [&b"k"[..], &path]);
        let ran = fixture.try_words(&args).expect("effects replay").expect("the engine runs it");
        assert!(!(ran.changed && ran.reply.starts_with(b"-")));
    }
}

pub(crate) fn edit_case(seed: u64) {
    let (random, mut stored) = (&mut Random::new(seed), Extension::default());
    let parse = |model: Model| json::parse(model.to_string().as_bytes(), None).expect("JSON");
    let (first, new) = (parse(document(random)), parse(json!([document(random)])));
    assert!(apply(&mut stored, &[json::SET_ROOT, first.as_bytes()].concat()));

    let (image, mut loaded) = ((TYPE.edits)(&stored).collect::<Vec<_>>(), Extension::default());
    if apply(&mut loaded, &damaged(&image.concat(), random)) {
        check(&loaded);
    }

    let budget = &mut Budget::new(usize::MAX);
    let all = Path::parse(b"$..*").and_then(|path| path.matches(first.value(), budget));
    let Some(all) = all.ok().filter(|all| !all.is_empty()) else { return };
    let (mut draft, at) = (Draft::new(first.value(), budget), &random.pick(&all).location);
    let drafted = match (random.below(4), new.value()) {
        (0, _) => draft.edits.remove(at),
        (1, _) => draft.edits.append(at, Text::new("é\n")),
        (2, Value::Array(items)) => draft.edits.splice(at, 0..random.below(3), items),
        (_, new) => draft.edits.set(at, new),
    };
    let edits = drafted.and_then(|()| draft.finish()).expect("no limit").expect("an edit");
    for edits in [damaged(&edits, random), edits] {
        apply(&mut stored, &edits);
        check(&stored);
    }
}

pub(crate) fn rdb_case(seed: u64) {
    let (random, mut fixture) = (&mut Random::new(seed), Fixture::new(1));
    let (model, version) = (value(random, 30), *random.pick(&[0, 2, 3, 4, 4]));
    let mut content = Vec::new();
    match version {
        0 => put_node(&model, &mut content),
        4 => put_cbor(&model, &mut content),
        _ => content = model.to_string().into(),
    }
    for (content, is_intact) in [(damaged(&content, random), false), (content, true)] {
        let mut payload = [&b"\x07\x81\x45\xe2\x52\x38\xdf\x91\x2c"[..], &[version]].concat();
        if version == 0 {
            payload.extend(content)
        } else {
            put_string(&content, &mut payload)
        }
        payload.extend(if version == 2 { &[2, 0, 0][..] } else { &[0] });
        rdb::seal(&mut payload, 9);
        let restore = || fixture.run_words(&[b"RESTORE", b"k", b"0", &payload, b"REPLACE"]);
        let is_restored = within((1 << 20) + 1024 * payload.len(), restore) == b"+OK\r\n";
        let reply = fixture.run("JSON.GET k");
        let text = reply.split("\r\n").nth(1).unwrap_or_default();
        assert_eq!(json::parse(text.as_bytes(), None).is_ok(), is_restored);
        assert!(!is_intact || text.parse::<Model>().is_ok_and(|it| it == model));
    }
}

fn apply(stored: &mut Extension, bytes: &[u8]) -> bool {
    let apply = || (TYPE.apply)(stored, bytes, &mut Vec::new()).is_some();
    within((1 << 20) + 256 * bytes.len(), apply)
}

fn check(stored: &Extension) {
    let (text, mut loaded) = (print(root(stored)), Extension::default());
    assert!(print(json::parse(&text, None).expect("valid JSON").value()) == text);
    assert!((TYPE.edits)(stored).all(|piece| apply(&mut loaded, &piece)));
    assert!(print(root(&loaded)) == text);
}

fn print(value: Value<'_>) -> Vec<u8> {
    let mut text = Vec::new();
    value.print(&mut text);
    text
}

fn document(random: &mut Random) -> Model {
    let size = *random.pick(&[4, 30, 30, 2000]);
    value(random, size)
}

fn value(random: &mut Random, size: usize) -> Model {
    let len = random.below(size + 1) >> random.below(size.ilog2() as usize + 1);
    match random.below(if size > 1 { 16 } else { 5 }) {
        0 => random.pick(&[Model::Null, json!(true), json!(false)]).clone(),
        1 | 2 => json!(random.next_u64() as i64 >> random.below(64)),
        3 => json!(f64::from_bits(random.next_u64())),
        4 => json!(random.pick(&["a", "é", "\"\u{1}😀0123"]).repeat(size)),
        5 | 6 => (0..len).map(|_| json!(random.below(99) as f64 / 10.0)).collect(),
        7..11 => (0..len).map(|_| value(random, size / len)).collect(),
        _ => (0..len).map(|at| (format!("m{at}"), value(random, size / len))).collect(),
    }
}

fn put_cbor(model: &Model, out: &mut Vec<u8>) {
    let mut head = |major: u8, argument: u64| match argument {
        ..24 if major < 7 => out.push(major << 5 | argument as u8),
        _ => out.extend([major << 5 | 27].into_iter().chain(argument.to_be_bytes())),
    };
    match (model, model.as_i64()) {
        (_, Some(integer)) => head((integer < 0).into(), integer.max(!integer) as u64),
        (Model::Number(float), _) => head(7, float.as_f64().unwrap_or_default().to_bits()),
        (Model::Null, _) => out.push(0xf6),
        (Model::Bool(flag), _) => out.push(0xf4 + u8::from(*flag)),
        (Model::String(text), _) => {
            head(3, text.len() as u64);
            out.extend(text.bytes());
        }
        (Model::Array(items), _) if items.iter().all(Model::is_f64) => {
            head(6, 86);
            head(2, 8 * items.len() as u64);
            out.extend(items.iter().filter_map(Model::as_f64).flat_map(f64::to_le_bytes));
        }
        (Model::Array(items), _) => {
            head(4, items.len() as u64);
            items.iter().for_each(|item| put_cbor(item, out));
        }
        (Model::Object(members), _) => {
            head(5, members.len() as u64);
            for (name, value) in members {
                put_cbor(&json!(name), out);
                put_cbor(value, out);
            }
        }
    }
}

/// Encoding 0.
fn put_node(model: &Model, out: &mut Vec<u8>) {
    match (model, model.as_i64()) {
        (_, Some(integer)) => out.extend([2, 8, 2, 0x81].into_iter().chain(integer.to_be_bytes())),
        (Model::Number(float), _) => {
            out.extend(
                [2, 4, 4].into_iter().chain(float.as_f64().unwrap_or_default().to_le_bytes()),
            );
        }
        (Model::Null, _) => out.extend([2, 1]),
        (Model::Bool(flag), _) => out.extend([2, 16, 5, 1, b'0' + u8::from(*flag)]),
        (Model::String(text), _) => {
            out.extend([2, 2]);
            put_string(text.as_bytes(), out);
        }
        (Model::Array(items), _) => {
            out.extend([2, 0x40, 64, 2, items.len() as u8]);
            items.iter().for_each(|item| put_node(item, out));
        }
        (Model::Object(members), _) => {
            out.extend([2, 32, 2, members.len() as u8]);
            for (name, value) in members {
                out.extend([2, 0x40, 128]);
                put_string(name.as_bytes(), out);
                put_node(value, out);
            }
        }
    }
}

fn put_string(bytes: &[u8], out: &mut Vec<u8>) {
    out.extend([&[5, 0x80], &(bytes.len() as u32).to_be_bytes()[..], bytes].concat());
}
