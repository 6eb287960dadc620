//! Templates: streams. No id comes from the clock, and no idle time is near the real ones.

use super::Family;
use crate::differential::random::Random;

pub(crate) static FAMILY: Family = Family {
    name: "streams",
    letter: 'x',
    templates: &[
        (40, "xadd <key> <new-id> ( f <member> | f <int> g <float> | <member> <member> )"),
        (
            6,
            "xadd <key> { nomkstream | maxlen [ ( = | ~ ) ] <count> | minid <id> | limit <count> } \
             <new-id> f <member>",
        ),
        (2, "xtrim <key> ( maxlen [ ( = | ~ ) ] <count> | minid [ = ] <id> ) { limit <count> }"),
        (3, "xdel <key> <id> [ <id> <id> ]"),
        (2, "xlen <key>"),
        (4, "xrange <key> ( - | <id-bound> ) ( + | <id-bound> ) [ count <count> ]"),
        (4, "xrevrange <key> ( + | <id-bound> ) ( - | <id-bound> ) [ count <count> ]"),
        (
            4,
            "xread { count <count> | block ( 1 | -1 | a ) } streams \
             ( <key> | <key> <key> <id> ) ( <id> | <id> | $ | > )",
        ),
        (8, "xgroup create <key> <group> ( 0 | $ | <id> ) { mkstream | entriesread <count> }"),
        (2, "xgroup setid <key> <group> ( 0 | $ | <id-bound> ) { entriesread <count> }"),
        (1, "xgroup ( destroy <key> <group> | delconsumer <key> <group> <consumer> )"),
        (
            14,
            "xreadgroup group <group> <consumer> { count <count> | noack | block 1 } streams \
             ( <key> > | <key> <id> | <key> <key> > ( > | 0 | $ ) )",
        ),
        (8, "xack <key> <group> [ 5-0 5-1 5-2 ] <id> [ <id> <id> ]"),
        (
            6,
            "xpending <key> <group> [ [ idle <idle> ] ( - | <id-bound> ) ( + | <id-bound> ) \
             <count> [ <consumer> ] ]",
        ),
        (
            6,
            "xclaim <key> <group> <consumer> <idle> <id> [ <id> <id> ] { idle 9000000 | \
             time ( 5 | -5 | a ) | retrycount <count> | force | justid | lastid <id> }",
        ),
        (
            4,
            "xautoclaim <key> <group> <consumer> <idle> ( - | <id-bound> ) \
             { count <count> | justid }",
        ),
        (2, "xinfo stream <key>"),
        (2, "( type | object encoding | sort | del ) <key>"),
        (1, "( copy <key> <key> replace | rename <key> <key> )"),
    ],
};

/// Newer commands, and replies that have changed since Redis 7.0.
pub(crate) static NEWER: Family = Family {
    name: "streams-8.2",
    letter: 'x',
    templates: &[
        (20, "xadd <key> <new-id> f <member>"),
        (3, "xgroup create <key> <group> ( 0 | $ ) mkstream"),
        (8, "xreadgroup group <group> <consumer> count <count> { noack } streams <key> >"),
        (2, "xadd <key> ( keepref | delref | acked ) maxlen <count> <new-id> f v"),
        (2, "xtrim <key> ( maxlen <count> | minid <id> ) { keepref | delref | acked }"),
        (4, "xdelex <key> { keepref | delref | acked } ids ( 2 | 2 | <count> ) <id> <id>"),
        (6, "xackdel <key> <group> { keepref | delref | acked } ids 3 ( 5-0 | 5-1 ) <id> <id>"),
        (1, "xsetid <key> <id> { entriesadded <count> | maxdeletedid <id> }"),
        (2, "xread streams <key> +"),
        (1, "xgroup createconsumer <key> <group> <consumer>"),
        (
            8,
            "xinfo ( groups <key> | consumers <key> <group> | stream <key> full [ count <count> ] )",
        ),
    ],
};

/// XCFGSET has keys of its own, because it adds fields to XINFO.
pub(crate) static IDEMPOTENT: Family = Family {
    name: "streams-8.6",
    letter: 'x',
    templates: &[
        (1, "xgroup create <marked-key> <group> 0 mkstream"),
        // Redis 8.2 trims nothing with these rules and `~`.
        (1, "xadd <key> ( delref | acked ) maxlen ~ <count> { limit <count> } <new-id> f v"),
        (1, "xcfgset <marked-key> { idmp-duration <count> | idmp-maxsize <int> }"),
        (1, "xadd <marked-key> { idmp <member> <member> | idmpauto <member> } <new-id> f v"),
    ],
};

/// The replies of CLAIM hold idle times, so here it finds nothing idle enough.
pub(crate) static RELEASED: Family = Family {
    name: "streams-8.8",
    letter: 'x',
    templates: &[
        (8, "xadd <key> <new-id> f <member>"),
        (2, "xgroup create <key> <group> 0 mkstream"),
        (3, "xreadgroup group <group> <consumer> claim 9000000000000 { noack } streams <key> >"),
        (
            6,
            "xnack <key> <group> ( silent | fail | fatal ) ids ( 2 | 2 | <count> ) <id> <id> \
             { force | retrycount <count> }",
        ),
    ],
};

/// A value of one of the kinds that only streams have.
pub(super) fn value(kind: &str, random: &mut Random) -> Option<Vec<u8>> {
    const ODD_IDS: &[&str] = &[
        "",
        "0",
        "0-0",
        "0-*",
        "4-7",
        "5",
        "5-",
        "-5",
        "5-1-1",
        "05-+3",
        " 5-2",
        "5-2 ",
        "a",
        "-",
        "5-18446744073709551616",
        "4-18446744073709551615",
    ];
    let text = match kind {
        "id" | "new-id" | "id-bound" if random.percent(6) => (*random.pick(ODD_IDS)).to_owned(),
        // Ids ascend within one millisecond, so most additions succeed and most ids are in use.
        "new-id" if random.percent(95) => "5-*".to_owned(),
        "id-bound" if random.percent(5) => (*random.pick(&["(0-0", "(5", "(-", "(", "6"])).into(),
        "id-bound" if random.percent(30) => format!("(5-{}", random.below(30)),
        "id" | "new-id" | "id-bound" => {
            let end = *random.pick(&[6, 20, 60]);
            format!("5-{}", random.below(end))
        }
        "group" => (*random.pick(&["g", "g", "streams"])).to_owned(),
        "consumer" => (*random.pick(&["c", "d", "", "streams"])).to_owned(),
        "idle" => (*random.pick(&["0", "0", "0", "-1", "8000000", "8000000", "a"])).to_owned(),
        "marked-key" => format!("marked{}", random.below(3)),
        _ => return None,
    };
    Some(text.into_bytes())
}
