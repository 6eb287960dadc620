//! Seeded property tests, with `serde_json::Value` as the model. The limits are small in tests, so
//! modest documents become deep trees.

use serde_json::{Value as Model, json};

use crate::limits::{DEPTH_MAX, DOCUMENT_BYTES_MAX, PATH_NESTING_MAX};
use crate::*;

struct Random(u64);

impl Random {
    fn bits(&mut self) -> u64 {
        self.0 += 1;
        xxhash_rust::xxh3::xxh3_64(&self.0.to_le_bytes())
    }

    fn below(&mut self, bound: usize) -> usize {
        self.bits() as usize % bound
    }

    fn text(&mut self) -> String {
        let part = ["a", "é", "\"", "\n\u{1}", "😀", "xy"][self.below(6)];
        let times = if self.below(40) == 0 { self.below(900) } else { self.below(3) };
        format!("{}{}", self.below(300), part.repeat(times))
    }

    fn scalar(&mut self, kind: usize) -> Model {
        let float = self.bits() as i32 as f32 / 1e9;
        match kind {
            0 => json!(self.bits() as i8),
            1 => json!(self.bits() as i64 >> self.below(64)),
            2 => json!(self.bits()),
            3 => json!(f64::from(float)),
            4 => format!("{float:?}").parse().unwrap(),
            5 => json!(f64::from_bits(self.bits())),
            6 => [json!(0), json!(-0.0), json!(0.5), json!(7)][self.below(4)].clone(),
            7 => [json!(null), json!(true), json!(false)][self.below(3)].clone(),
            _ => json!(self.text()),
        }
    }

    fn value(&mut self, size: usize) -> Model {
        let (len, kind) = (self.below(size + 1) >> self.below(6), self.below(10));
        match self.below(4) {
            1 if size > 1 => (0..len).map(|_| self.scalar(kind)).collect(),
            2 if size > 1 => (0..len).map(|_| self.value(size / len)).collect(),
            3 if size > 1 => (0..len).map(|_| (self.text(), self.value(size / len))).collect(),
            _ => self.scalar(kind),
        }
    }
}

fn packed(text: impl ToString) -> Packed {
    parse(text.to_string().as_bytes(), None).unwrap()
}

fn text(value: Value<'_>) -> String {
    let mut out = Vec::new();
    value.print(&mut out);
    String::from_utf8(out).unwrap()
}

fn budget() -> Budget {
    Budget::for_command(usize::MAX, 0, |_| true)
}

fn location(path: &str) -> Location {
    Path::parse(path.as_bytes()).unwrap().as_location().unwrap().clone()
}

fn edit(
    document: &mut Document,
    plan: impl FnOnce(&mut Edits<'_>, Value<'_>) -> Result<(), Error>,
) -> Result<(), Error> {
    let budget = &mut budget();
    let mut draft = Draft::new(document.root(), budget);
    plan(&mut draft.edits, document.root())?;
    let (edits, mut garbage) = (draft.finish()?.unwrap(), Garbage::default());
    check_edits(&edits).unwrap();
    document.apply(&edits, &mut garbage).unwrap();
    while garbage.free(3) == 3 {}
    Ok(())
}

fn reloaded(document: &Document) -> Document {
    let (mut pieces, mut loader) = (Pieces::new(document.clone()), Loader::default());
    loop {
        let mut piece = Vec::new();
        pieces.write(&mut piece, 100);
        assert!(Loader::is_piece(&piece));
        if let Some(document) = loader.load(&piece).unwrap() {
            return document;
        }
    }
}

fn query(document: &str, path: &str) -> Result<String, Error> {
    let (document, path) = (packed(document).to_document(), Path::parse(path.as_bytes())?);
    if let Some(results) = path.compute(document.root(), &mut budget())? {
        return Ok(text(results.value()));
    }
    let matches = path.matches(document.root(), &mut budget())?;
    let texts: Vec<_> =
        matches.iter().map(|it| text(document.root().at(&it.location).unwrap())).collect();
    Ok(format!("[{}]", texts.join(",")))
}

/// RFC 7396, section 2.
fn merge(target: &mut Model, patch: &Model) {
    let Some(members) = patch.as_object() else { return target.clone_from(patch) };
    if !target.is_object() {
        *target = json!({});
    }
    for (name, value) in members {
        match value {
            Model::Null => drop(target.as_object_mut().unwrap().remove(name)),
            _ => merge(&mut target[name], value),
        }
    }
}

fn change(random: &mut Random, model: &mut Model, mut at: Location, document: &mut Document) {
    let size = [1, 1, 20, 400][random.below(4)];
    let new = random.value(size);
    let result = match (random.below(12), model) {
        (choice @ ..7, Model::Array(array)) if !array.is_empty() => {
            let index = random.below(array.len());
            at.push(Step::Index(index));
            if choice > 0 {
                return change(random, &mut array[index], at, document);
            }
            array.remove(index);
            edit(document, |edits, _| edits.remove(&at))
        }
        (choice @ ..8, Model::Object(object)) if !object.is_empty() => {
            let name = object.keys().nth(random.below(object.len())).unwrap().clone();
            at.push(Step::Name(name.as_bytes()));
            if choice > 1 {
                return change(random, &mut object[&name], at, document);
            }
            object.remove(&name);
            edit(document, |edits, _| edits.remove(&at))
        }
        (..11, Model::Array(array)) => {
            let start = random.below(array.len() + 1);
            let range = start..start + (random.below(array.len() - start + 1) >> random.below(5));
            let items = new.as_array().cloned().unwrap_or(vec![new]);
            let inserted = packed(json!(items));
            let Value::Array(inserted) = inserted.value() else { unreachable!() };
            array.splice(range.clone(), items);
            edit(document, |edits, _| edits.splice(&at, range, inserted))
        }
        (..11, model @ Model::Object(_)) => {
            let patch = json!({ random.text(): new, random.text(): null });
            merge(model, &patch);
            edit(document, |edits, root| {
                edits.merge(&mut at.clone(), root.at(&at).unwrap(), packed(patch).value())
            })
        }
        (..8, Model::String(string)) => {
            let tail = random.text();
            string.push_str(&tail);
            edit(document, |edits, _| edits.append(&at, Text::new(&tail)))
        }
        (_, model) => {
            *model = new;
            edit(document, |edits, _| edits.set(&at, packed(&*model).value()))
        }
    };
    result.unwrap();
}

#[test]
fn text_round_trips_in_both_styles() {
    let style = Style { indent: b"  ", newline: b"\n", space: b" " };
    for seed in 0..400 {
        let model = Random(seed << 32).value(600);
        let (document, mut pretty) = (packed(format!("{model:#}")).to_document(), Vec::new());
        Printer::new(&mut pretty, Some(&style), &mut budget()).value(document.root()).unwrap();
        // Unlike Redis, newer versions of serde_json print the sign of a positive exponent.
        assert_eq!(pretty, format!("{model:#}").replace("e+", "e").as_bytes(), "seed {seed}");
        assert_eq!(text(document.root()), model.to_string().replace("e+", "e"), "seed {seed}");
    }
}

#[test]
fn edits_agree_with_the_model_and_leave_snapshots_alone() {
    for seed in 0..120 {
        let random = &mut Random(seed << 32);
        let mut model = random.value(1500);
        let mut document = packed(&model).to_document();
        for _ in 0..8 {
            let (snapshot, before) = (document.clone(), text(document.root()));
            if random.below(3) == 0 {
                document = reloaded(&document);
                assert_eq!(text(document.root()), before, "seed {seed}");
            }
            (0..8).for_each(|_| change(random, &mut model, Location::default(), &mut document));
            assert_eq!(text(document.root()).parse::<Model>().unwrap(), model, "seed {seed}");
            let is_equal = document.root().equals(packed(&model).value(), true, &mut budget());
            assert_eq!((is_equal, text(snapshot.root())), (Ok(true), before), "seed {seed}");
        }
    }
}

#[test]
fn members_keep_their_order_while_an_object_grows_and_shrinks() {
    assert_eq!(text(packed(r#"{"b":1,"a":2,"\u0062":3}"#).value()), r#"{"b":3,"a":2}"#);
    let mut document = packed("{}").to_document();
    let mut names = Vec::new();
    let mut random = Random(1);
    for step in 0..4000 {
        let name = format!("n{}", random.below(2000));
        if !names.is_empty() && random.below(10) < if step < 1500 { 2 } else { 8 } {
            let name: String = names.remove(random.below(names.len()));
            edit(&mut document, |edits, _| edits.remove(&location(&name))).unwrap();
        } else {
            edit(&mut document, |edits, _| edits.set(&location(&name), Value::Null)).unwrap();
            names.extend((!names.contains(&name)).then_some(name));
        }
        if step % 500 == 0 {
            document = reloaded(&document);
        }
        let Value::Object(object) = document.root() else { unreachable!() };
        assert!(object.iter().map(|it| it.0.as_bytes()).eq(names.iter().map(String::as_bytes)));
        assert!(document.memory_bytes() < 500 + 80 * names.len(), "step {step}");
    }
    assert!(document.as_packed().is_some());
}

#[test]
fn floats_of_32_bits_take_four_bytes_in_both_spellings() {
    let mut random = Random(7);
    for _ in 0..100 {
        let floats = (0..384).map(|_| f32::from_bits(random.bits() as u32));
        let floats: Vec<_> = floats.filter(|it| it.is_finite()).collect();
        let short: Vec<_> =
            floats.iter().map(|it| ryu::Buffer::new().format(*it).to_owned()).collect();
        let exact: Vec<_> = floats.iter().map(|it| format!("{:?}", f64::from(*it))).collect();
        for source in [short, exact].map(|texts| format!("[{}]", texts.join(","))) {
            let (array, mut read) = (packed(&source), Vec::new());
            assert_eq!(array.as_bytes().len(), 6 + 4 * floats.len());
            assert_eq!(
                text(array.value()).parse::<Model>().unwrap(),
                source.parse::<Model>().unwrap()
            );
            assert!(matches!(array.value(), Value::Array(it) if it.read_floats(&mut read)));
            assert_eq!(read, floats);
        }
    }
}

#[test]
fn precision_rounds_to_the_nearest_even() {
    let rounded = |source: &str, to| parse(source.as_bytes(), Some(to)).map(|it| text(it.value()));
    let halves = rounded("[0.1,2049,2051,65519,6e-8,-1e-9]", Precision::F16);
    assert_eq!(halves.unwrap(), "[0.1,2048.0,2052.0,65500.0,6e-8,-0.0]");
    assert_eq!(rounded("[3.14159,257]", Precision::Bf16).unwrap(), "[3.14,256.0]");
    assert_eq!(rounded("[[1,2],0.1]", Precision::F16).unwrap(), "[[1,2],0.1]");
    assert!(rounded("[65520.0]", Precision::F16).is_err());
    assert!(rounded("[1e39]", Precision::F32).is_err());
}

#[test]
fn every_half_float_keeps_two_bytes_through_its_text() {
    for precision in [Precision::F16, Precision::Bf16] {
        let all = (0..=u16::MAX).map(|bits| precision.decode(&bits.to_le_bytes()).as_f64());
        let finite: Vec<_> = all.filter(|it| it.is_finite()).collect();
        assert!(finite.is_sorted_by(|a, b| a.abs() < b.abs() || *b == 0.0));
        assert_eq!(packed(json!(finite)).as_bytes().len(), 6 + 2 * finite.len());
    }
}

/// From RFC 8949, appendix A, and with the tags of RFC 8746.
#[test]
fn cbor_is_read() {
    for (bytes, expected) in [
        (&b"\xa2\x61a\x01\x61b\x82\x02\x03"[..], r#"{"a":1,"b":[2,3]}"#),
        (
            b"\x85\x39\x03\xe7\xf9\x3e\x00\xfa\x47\xc3\x50\x00\xf5\xf6",
            "[-1000,1.5,100000.0,true,null]",
        ),
        (b"\xd8\x4d\x44\xff\xff\x00\x01", "[-1,256]"),
        (b"\xd8\x45\x44\xff\xff\x00\x01", "[65535,256]"),
        (b"\xd8\x55\x44\xcd\xcc\xcc\x3d", "[0.1]"),
        (b"\xda\x00\x01\x00\x00\x42\x49\x40", "[3.14]"),
    ] {
        assert_eq!(text(parse_cbor(bytes).unwrap().value()), expected);
        assert!((0..bytes.len()).all(|len| parse_cbor(&bytes[..len]).is_err()));
    }
}

#[test]
fn paths_select_and_compute() {
    let document = r#"{"a":[3,5,1,{"b":"kilo"},{"b":"j"}],"o":{"p":1,"q r":2.5},"n":[1,2,6]}"#;
    for (path, expected) in [
        ("a[3].b", r#"["kilo"]"#),
        ("['o'][\"q\\u0020r\"]", "[2.5]"),
        ("$..b", r#"["kilo","j"]"#),
        ("$.n[-1,0,::-2,1:]", "[6,1,6,1,2,6]"),
        ("$.a[?@<2 || @.b=='j']", r#"[1,{"b":"j"}]"#),
        ("$.a[?(!@.b && @ != $.o.p)]", "[3,5]"),
        ("$.a[?@.b =~ '(?i)IL'].b", r#"["kilo"]"#),
        ("$.a[?match(@.b, '[jk]')].b", r#"["j"]"#),
        ("$.a[?search(@.b, '(')]", "[]"),
        ("$[?length(@) == 2 && count(@.*) > 1].p", "[1]"),
        ("$.a[?@ + 1 in $.n]", "[5,1]"),
        ("$[?@ subsetof [6,2,1.0] && @ size 3]", "[[1,2,6]]"),
        ("$.n.avg() * -($.n.last() - 4)", "[-6.0]"),
        ("$.o~", r#"["p","q r"]"#),
        ("$.n.append(concat($.a[4].b, 'x'))", r#"[1,2,6,"jx"]"#),
    ] {
        assert_eq!(query(document, path).unwrap(), expected, "{path}");
    }
    let error = query(document, "$.a[1 2]").unwrap_err();
    assert_eq!(error.to_string(), "Error occurred at position 6, expected ']'");
}

#[test]
fn exploding_paths_are_refused() {
    let deep = format!("{}\"{}\"{}", "[".repeat(128), "a".repeat(99_999), "]".repeat(128));
    let restarts = format!("${}[?", "[0]".repeat(120)).repeat(60) + "@" + &"]".repeat(60);
    for path in [
        format!("${}.x", "..*".repeat(20)),
        format!("${}", "[0,0]".repeat(60)),
        "$..[?$..[?$..[?$..[?$..x]]]]".into(),
        "$..[?@ =~ '(a?){999}b']".into(),
        restarts,
    ] {
        assert_eq!(query(&deep, &path), Err(Error::TooMuchWork), "{path}");
    }
    assert_eq!(query(&deep, "$..[?@ =~ '(a{999}){999}']"), Err(Error::PatternTooLarge));
    for nested in ["(", "!", "@[?", "[", "abs(", "1 + ", "@.abs() * "] {
        let error = query("1", &format!("$[?{}", nested.repeat(2 * PATH_NESTING_MAX)));
        assert!(error.unwrap_err().to_string().contains("nesting"), "{nested}");
    }
}

#[test]
fn edits_cannot_exceed_depth_or_size() {
    let nested = |depth| "[".repeat(depth) + &"]".repeat(depth);
    let error = parse(nested(DEPTH_MAX + 1).as_bytes(), None).unwrap_err().to_string();
    assert!(error.starts_with("recursion limit exceeded at line 1"), "{error}");
    let (mut document, at) = (packed(nested(DEPTH_MAX)).to_document(), location("$[0][0]"));
    let mut set = |new| edit(&mut document, |edits, _| edits.set(&at, packed(new).value()));
    assert_eq!(set(nested(DEPTH_MAX - 1)), Err(Error::TooDeep));
    assert_eq!((set(nested(DEPTH_MAX - 2)), set("\"\"".into())), (Ok(()), Ok(())));
    let half = "x".repeat(DOCUMENT_BYTES_MAX / 2);
    let mut append = || edit(&mut document, |edits, _| edits.append(&at, Text::new(&half)));
    assert_eq!((append(), append()), (Ok(()), Err(Error::TooLarge)));
}
