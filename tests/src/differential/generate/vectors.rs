//! Templates: vector sets. They stay so small that a search is exact, and have so few dimensions
//! that Redis adds the products in the same order.

use super::Family;
use crate::differential::random::Random;

pub(crate) static FAMILY: Family = Family {
    name: "vectors",
    letter: 'v',
    templates: &[
        (8, "vadd <bytes-key> values 3 <axis> <axis> <axis> <name> [ setattr <json> ]"),
        (6, "vadd <floats-key> fp32 <blob> <name> noquant m 4 { setattr <json> | ef <count> }"),
        (4, "vadd <signs-key> values 3 <axis> <axis> <axis> <name> bin [ setattr <json> ]"),
        (4, "vadd <reduced-key> reduce 3 values 5 <axis> <axis> <axis> <axis> <axis> <name>"),
        (
            3,
            "vadd <key> [ reduce <count> ] ( fp32 <blob> | values 2 <axis> <axis> ) <name> \
             { cas | q8 | noquant | bin | m ( 4 | 16 | 3 | 4097 ) | ef <count> }",
        ),
        (5, "vrem <key> <name>"),
        (5, "vsetattr <key> <name> <json>"),
        (4, "( vgetattr | vismember ) <key> <name>"),
        (4, "vemb <key> <name> [ raw ]"),
        (3, "( vcard | vdim | vinfo | type | object encoding ) <key>"),
        (1, "vlinks <key> <name> [ withscores ]"),
        (2, "vrandmember <key> [ ( 0 | 1 | 3 | 700 | -1 | -40 | x ) ]"),
        (4, "vrange <key> <lex> <lex> [ <count> ]"),
        (
            12,
            "vsim <key> ( ele <name> | fp32 <blob> | values 3 <axis> <axis> <axis> \
             | values 5 <axis> <axis> <axis> <axis> <axis> ) withscores count <count> \
             { withattribs | truth | nothread | ef ( 100 | 0 ) | epsilon ( 0.1 | 0.5 | 0 ) }",
        ),
        (20, "vsim <bytes-key> fp32 <blob> count 1000 filter <filter> [ withattribs ]"),
    ],
};

const OPERANDS: &str = r#".a .a .a .b .b .b .c-d 0 1 2 -3 2.5 1e1 null "x" 'xy' "" "2" "a\"b"
    [1,2] ["x",2.5,] [] (.a) !.b"#;
const OPERATORS: &str = "== == != < <= > >= in in and && or || + - * / % **";
const ODD_PARTS: &str = "( ) ! not . [ [1 [null] ' 1e 1.2.3 - -x = & true nullx ,";

const FIELDS: &str = r#"0 1 2 2 -3 2.5 1e1 true false null "x" "xy" "" "2" "a\"b" "\n" [1,2] []
    ["x",[3],null] {"a":1}"#;
const ODD_FIELDS: &str = r#"+2 1e 01 truex nul "open [1, [1,] [{}] {"}":[} 'x'"#;

pub(super) fn value(kind: &str, random: &mut Random) -> Option<Vec<u8>> {
    Some(match kind {
        "bytes-key" => b"v0".into(),
        "floats-key" => b"v1".into(),
        "signs-key" => b"v2".into(),
        "reduced-key" => b"v3".into(),
        "name" if random.percent(3) => Vec::new(),
        "name" => format!("{}{}", pick("a b c", random), pick("a b 1 22 A", random)).into(),
        "axis" if random.percent(1) => pick("x nan 1e999 0x10 1e-30", random).into(),
        "axis" => axis(random).to_string().into(),
        "blob" if random.percent(3) => vec![0; random.below(14)],
        "blob" => (0..3).flat_map(|_| axis(random).to_le_bytes()).collect(),
        "json" if random.percent(10) => pick("x {} [1] {\"a\"", random)[random.below(2)..].into(),
        "json" => attributes(random).into(),
        "filter" => filter(random).into(),
        _ => return None,
    })
}

fn pick(words: &'static str, random: &mut Random) -> &'static str {
    random.pick::<&str>(&Vec::from_iter(words.split_whitespace()))
}

fn axis(random: &mut Random) -> f32 {
    if random.percent(20) { 0.0 } else { random.between(-999, 999) as f32 / 70.0 }
}

fn attributes(random: &mut Random) -> String {
    let mut names = ["a", "b", "c-d"];
    random.shuffle(&mut names);
    let fields = names.map(|name| {
        let space = if random.percent(20) { " " } else { "" };
        let value = pick(if random.percent(4) { ODD_FIELDS } else { FIELDS }, random);
        format!("\"{name}\"{space}:{value}{space}")
    });
    format!("{{{}}}", fields[random.below(2)..].join(","))
}

fn filter(random: &mut Random) -> String {
    let part = |at: usize| {
        let usual = if at.is_multiple_of(2) { OPERANDS } else { OPERATORS };
        let word = pick(if random.percent(3) { ODD_PARTS } else { usual }, random);
        format!("{word}{}", if random.percent(80) { " " } else { "" })
    };
    (0..7).map(part).collect::<Vec<_>>()[..1 + 2 * random.below(4)].concat()
}
