//! Templates: strings.

use super::Family;

pub(crate) static FAMILY: Family = Family {
    name: "strings",
    letter: 's',
    templates: &[
        (8, "set <key> <value>"),
        (
            12,
            "set <key> <value> { nx | xx | get | keepttl | ex <seconds> | px <millis> | exat <at> | pxat <at-millis> }",
        ),
        (8, "get <key>"),
        (
            8,
            "getex <key> [ ( persist | ex <seconds> | px <millis> | exat <at> | pxat <at-millis> ) ]",
        ),
        (1, "getex <key> { persist | ex <seconds> | pxat <at-millis> }"),
        (3, "getdel <key>"),
        (3, "getset <key> <value>"),
        (6, "setrange <key> <offset> <value>"),
        (6, "getrange <key> <index> <index>"),
        (2, "substr <key> <index> <index>"),
        (5, "append <key> <value>"),
        (3, "strlen <key>"),
        (4, "incr <key>"),
        (4, "decr <key>"),
        (5, "incrby <key> <int>"),
        (5, "decrby <key> <int>"),
        (9, "incrbyfloat <key> <float>"),
        (3, "mset +( <key> <value> )"),
        (3, "msetnx +( <key> <value> )"),
        (4, "mget +( <key> )"),
        (6, "lcs <key> <key> { len | idx | minmatchlen <index> | withmatchlen }"),
        (3, "setex <key> <seconds> <value>"),
        (3, "psetex <key> <millis> <value>"),
        (3, "setnx <key> <value>"),
        (4, "object encoding <key>"),
        (2, "del <key>"),
    ],
};

/// The digest is that of `2`.
pub(crate) static COMPARE: Family = Family {
    name: "compare",
    letter: 's',
    templates: &[
        (4, "set <key> ( 1 | 2 | <value> )"),
        (
            8,
            "set <key> ( 1 | 2 | <value> ) ( ( ifeq | ifne ) ( 1 | 2 | <value> ) | ( ifdeq | \
             ifdne ) fb95a7322f5da314 ) { get | keepttl | ex <seconds> }",
        ),
        (
            4,
            "delex <key> [ ( ( ifeq | ifne ) ( 1 | 2 | <value> ) | ( ifdeq | ifdne ) \
             fb95a7322f5da314 ) ]",
        ),
        (3, "digest <key>"),
        (4, "increx <key> [ byint ( 1 | 7 | -3 ) ] { ubound 5 | saturate | ex <seconds> }"),
        (
            5,
            "msetex ( 1 | 2 <key> <value> | <count> ) <key> <value> { nx | xx | keepttl | ex \
             <seconds> | px <millis> }",
        ),
    ],
};

/// Only Valkey has it.
pub(crate) static DELIFEQ: Family = Family {
    name: "delifeq",
    letter: 's',
    templates: &[(1, "set <key> ( 1 | 2 | <value> )"), (1, "delifeq <key> ( 1 | 2 | <value> )")],
};
