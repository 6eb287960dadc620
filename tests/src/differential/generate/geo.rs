//! Templates: geospatial indexes.

use super::Family;

pub(crate) static FAMILY: Family = Family {
    name: "geo",
    letter: 'd',
    templates: &[
        (14, "geoadd <geo-key> { nx | xx | ch } +( <point> <member> )"),
        (4, "geodist <geo-key> <member> <member> [ ( km | mi | ft | m | yd ) ]"),
        (5, "( geopos | geohash ) <geo-key> +( <member> )"),
        (
            14,
            "geosearch <geo-key> ( frommember <member> | fromlonlat <point> | fromlonlat <point> \
             ) ( byradius <length> | bybox <length> <length> ) ( km | km | km | mi | m | ft ) { \
             withdist | withhash | withcoord | asc | desc | count <count> [ any ] }",
        ),
        (
            2,
            "geosearch <geo-key> asc { frommember a | fromlonlat <point> | byradius 1 m | bybox \
             1 1 m | any | storedist } desc",
        ),
        (
            4,
            "geosearchstore <key> <geo-key> ( frommember <member> | fromlonlat <point> | \
             fromlonlat <point> ) ( byradius <length> | bybox <length> <length> ) ( km | km | km \
             | mi | m | ft ) { storedist | desc | count <count> | withhash }",
        ),
        (
            5,
            "( georadius | georadius_ro ) <geo-key> <point> <length> ( km | km | km | mi | m | \
             ft ) { withdist | withhash | withcoord | asc | desc | count <count> [ any ] | store \
             <key> }",
        ),
        (
            5,
            "( georadiusbymember | georadiusbymember_ro ) <geo-key> <member> <length> ( km | km \
             | km | mi | m | ft ) { withdist | withhash | withcoord | asc | desc | count <count> \
             [ any ] | storedist <key> }",
        ),
        (2, "georadius <geo-key> <point> <length> km +( ( store | storedist ) <key> )"),
        (1, "geopos <key> none"),
    ],
};
