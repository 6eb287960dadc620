//! Templates: hash field expiry. Deadlines are past or distant. Conditions compare absolute ones
//! only, because two relative ones may fall into the same millisecond.

use super::Family;

pub(crate) static FAMILY: Family = Family {
    name: "hash-expiry",
    letter: 'h',
    templates: &[
        (8, "hset <key> +( <member> <value> )"),
        (4, "hexpire <key> ( 900 | 0 | -1 | a ) [ ( nx | xx ) ] fields 2 <member> <member>"),
        (4, "hpexpire <key> ( 800000 | 70368744177663 ) fields ( 1 | <count> ) <member>"),
        (
            8,
            "( hexpireat | hpexpireat ) <key> ( 1 | 9000000000 | 9000000000001 | 70368744177663 ) \
             { nx | xx | gt | lt } fields 3 <member> <member> <member>",
        ),
        (
            10,
            "( httl | hpttl | hexpiretime | hpexpiretime ) <key> fields ( 3 | 3 | <count> ) \
             <member> <member> <member>",
        ),
        (4, "( hpersist | hgetdel ) <key> fields ( 2 | 2 | <count> ) <member> <member>"),
        (
            6,
            "hgetex <key> { ex ( 700 | 0 | -1 ) | pxat ( 1 | 9000000000000 ) | persist } \
             fields ( 2 | 2 | <count> ) <member> <member>",
        ),
        (
            12,
            "hsetex <key> { fnx | fxx | px ( 600000 | 0 | a ) | exat 9000000001 | keepttl } \
             fields ( 2 | 2 | <count> ) <member> <value> <member> <int>",
        ),
        (4, "( hincrby | hincrbyfloat | hsetnx ) <key> <member> 1"),
        (3, "( hgetall | hlen | object encoding ) <key>"),
    ],
};
