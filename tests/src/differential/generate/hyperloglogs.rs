//! Templates: HyperLogLog.

use super::Family;

pub static FAMILY: Family = Family {
    name: "hyperloglogs",
    letter: 'p',
    templates: &[
        (30, "pfadd <key> [ +( <value> ) ]"),
        (1, "pfadd <key> <crowd>"),
        (10, "pfcount +( <key> )"),
        (6, "pfmerge <key> [ <key> ] [ <key> ]"),
        (2, "pfdebug ( encoding | decode | todense | none ) <key>"),
        (4, "get <key>"),
        (9, "del <key>"),
    ],
};
