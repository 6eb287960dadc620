//! Templates: arrays. Indexes are mostly low, so that ranges and rings meet their elements.

use super::Family;
use crate::differential::random::Random;

pub(crate) static FAMILY: Family = Family {
    name: "arrays",
    letter: 'r',
    templates: &[
        (10, "arset <key> <position> +( <element> )"),
        (5, "armset <key> +( <position> <element> )"),
        (6, "arinsert <key> +( <element> )"),
        (8, "arring <key> ( 1 | 3 | 8 | 8 | 8 | 40 | 900 | <count> ) +( <element> )"),
        (3, "arseek <key> ( <position> | 0 )"),
        (4, "ardel <key> +( <position> )"),
        (3, "ardelrange <key> <position> <position> [ <position> <position> ]"),
        (3, "arget <key> <position>"),
        (2, "armget <key> +( <position> )"),
        (4, "argetrange <key> ( 0 | 3 | 12 | 60 | 4090 ) ( 0 | 7 | 45 | 4100 | 2000000 | -1 )"),
        (4, "arscan <key> <position> <position> [ limit <count> ]"),
        (4, "arlastitems <key> <count> [ rev ]"),
        (4, "( arlen | arcount | arnext | type | object encoding ) <key>"),
        (2, "arinfo <key> [ full ]"),
        (
            12,
            "arop <key> ( 0 | <position> ) <position> \
             ( sum | sum | min | max | and | or | xor | used | match <element> )",
        ),
        (
            6,
            "argrep <key> ( - | + | <position> ) ( - | + | <position> ) \
             +( ( exact <element> | match <member> | glob <pattern> ) ) \
             { and | or | limit <count> | withvalues | nocase }",
        ),
        (10, "argrep <key> - + re <regex> { and re <regex> | withvalues | nocase }"),
    ],
};

const FAR_POSITIONS: &str = "4095 4096 8388607 8388608 9223372036854775807 9223372036854775808 \
                             18446744073709551613 18446744073709551614";
const ODD_POSITIONS: &str = "18446744073709551615 18446744073709551616 -1 -0 +2 007 -02 a 1.0";

const NUMBERS: &str = "0.1 0.7 0.35 5.6 1.0 -0.0 1.50 1e3 1e-7 1e30 1e4932 -1e4932 inf -inf 0x1f \
                       .5 5. 0.00001 123456789012345678 2305843009213693952 -9223372036854775808 \
                       9223372036854775807 9223372036854775807.5 0.10000000149011612";

const REGEX_PARTS: &str = r"a b A m 1 2 . . - * + ? | | ( ( ) ) ^ $ [a-c] [^a-m] [[:digit:]] \d \w
    \W \s \. \< \> \b {2} {1,3} {,2} {2,} []1] [[:upper:]_] \x31 (?i) (?:a|b) \Qa.\E *? ba fo";
const ODD_REGEX_PARTS: &str =
    r"[ { } \ \1 {3,1} {256} {} [b-a] [[:no:]] [[.a.]] [a-c-e] (?x) \x{32} \x{1 (?#c) (?-i:A)";

pub(super) fn value(kind: &str, random: &mut Random) -> Option<Vec<u8>> {
    let mut pick =
        |words: &str| random.pick(&Vec::from_iter(words.split_whitespace())).as_bytes().to_vec();
    let (far, odd, number) = (pick(FAR_POSITIONS), pick(ODD_POSITIONS), pick(NUMBERS));
    Some(match (kind, random.below(100)) {
        ("position", ..60) => random.below(16).to_string().into(),
        ("position", ..85) => random.below(300).to_string().into(),
        ("position", ..93) => random.below(20_000).to_string().into(),
        ("position", ..99) => far,
        ("position", _) => odd,
        ("element", ..10) => number,
        ("element", ..30) => (random.between(-99_999, 99_999) as f64 / 100.0).to_string().into(),
        // TRE takes a zero byte for the end of the text in `$` and `\b`.
        ("element", _) => super::values::value(random).into_iter().filter(|it| *it != 0).collect(),
        ("regex", _) => (0..random.between(1, 5)).flat_map(|_| regex_part(random)).collect(),
        _ => return None,
    })
}

fn regex_part(random: &mut Random) -> Vec<u8> {
    let parts = if random.percent(4) { ODD_REGEX_PARTS } else { REGEX_PARTS };
    random.pick(&Vec::from_iter(parts.split_whitespace())).as_bytes().to_vec()
}
