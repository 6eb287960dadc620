//! Templates: HyperLogLog.

use super::Family;

pub(crate) static FAMILY: Family = Family {
    name: "hyperloglogs",
    letter: 'p',
    templates: &[
        (30, "pfadd <hll-key> [ +( <value> ) ]"),
        (1, "pfadd <hll-key> <crowd>"),
        (10, "pfcount +( <hll-key> )"),
        (6, "pfmerge <hll-key> [ <hll-key> ] [ <hll-key> ]"),
        (2, "pfdebug ( encoding | decode | todense | none ) <hll-key>"),
        (2, "( pfcount | pfmerge ) <hll-key> <hll-key> <any>"),
        (4, "get <hll-key>"),
        (9, "del <hll-key>"),
    ],
};
