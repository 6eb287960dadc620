//! Templates: the expiry of hash fields and set members. Deadlines are past or distant.
//! Conditions compare absolute ones only, because two relative ones may fall into the same
//! millisecond.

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
        (3, "hpexpireat <key> 9000000000002 fields 2 <member> <member> { nx | xx | gt | fields }"),
        (3, "hgetex <key> fields 1 <member> { exat 9000000002 | persist | px }"),
        (4, "hsetex <key> [ fxx ] fields 1 <member> <int> { exat 9000000003 | keepttl | fnx }"),
        (4, "hpersist <key> fields 4 <member> <member> <member> <member>"),
        (6, "hsetex <key> exat 9000000004 fields 3 <member> 1 <member> 2 <member> 3"),
        (4, "( hincrby | hincrbyfloat | hsetnx ) <key> <member> 1"),
        (3, "( hgetall | hlen | object encoding ) <key>"),
    ],
};

pub(crate) static SETS: Family = Family {
    name: "set-expiry",
    letter: 'e',
    templates: &[
        (8, "( sadd | sadd | srem ) <key> +( <member> )"),
        (4, "sexpire <key> ( 900 | 0 | -1 | a ) [ ( nx | xx ) ] members 2 <member> <member>"),
        (4, "spexpire <key> ( 800000 | 70368744177663 ) members ( 1 | <count> ) <member>"),
        (
            8,
            "( sexpireat | spexpireat ) <key> ( 1 | 9000000000 | 9000000000001 ) { nx | gt | lt } \
             members 3 <member> <member> <member> [ xx ]",
        ),
        (
            10,
            "( sttl | spttl | sexpiretime | spexpiretime ) <key> members ( 3 | 3 | <count> ) \
             <member> <member> <member>",
        ),
        (4, "spersist <key> members ( 2 | 2 | <count> ) <member> <member>"),
        (
            12,
            "saddex <key> { mnx | mxx | exat ( 9000000001 | 1 | a ) | keepttl } \
             members ( 2 | 2 | <count> ) <member> <member> [ pxat 9000000000002 ]",
        ),
        (5, "smove <key> <key> <member>"),
        (3, "( sunionstore | sinterstore | sdiffstore ) <key> <key> <key>"),
        (4, "( smembers | scard | type ) <key>"),
    ],
};
