//! Templates: bitmaps.

use super::Family;

pub(crate) static FAMILY: Family = Family {
    name: "bitmaps",
    letter: 'b',
    templates: &[
        (10, "setbit <key> <bit> ( 0 | 1 | 1 | 1 | 2 )"),
        (4, "getbit <key> <bit>"),
        (8, "bitcount <key> [ <index> <index> [ ( bit | byte ) ] ]"),
        (8, "bitpos <key> ( 0 | 1 | 0 | 1 | 2 ) [ <index> [ <index> [ ( bit | byte ) ] ] ]"),
        (4, "bitpos <key> ( 0 | 1 ) <index> <bit> bit"),
        (6, "bitop ( and | or | xor | not | nand ) <key> +( <key> )"),
        (2, "bitop not <key> <key>"),
        (
            14,
            "bitfield <key> +( ( get <width> <bit> | set <width> <bit> <amount> | incrby <width> \
             <bit> <amount> | overflow ( wrap | sat | fail ) ) )",
        ),
        (3, "bitfield_ro <key> { get <width> <bit> | set <width> 0 1 | overflow ( sat | no ) }"),
        (3, "set <key> <value>"),
        (3, "get <key>"),
        (2, "del <key>"),
    ],
};

pub(crate) static NEWER: Family = Family {
    name: "bitmaps-8.2",
    letter: 'b',
    templates: &[
        (3, "bitop ( diff | diff1 | andor | one ) <key> +( <key> )"),
        (2, "set <key> <value>"),
        (2, "get <key>"),
    ],
};
