//! Rows of the command table: geospatial indexes.

use super::row::commands;
use crate::command::geo::{self, search};

commands! {
    "geoadd" "key [NX | XX]:condition [CH=change] (longitude:double latitude:double \
              member):data..." {
        summary: "Adds members with their coordinates to a geospatial index.",
        group: "geo", since: "3.2.0", cost: "O(log(N)), N the members, for each one named",
        arity: -5, flags: [WRITE DENYOOM BRIEF], acl: [GEO], keys: [one(1) [RW UPDATE]],
        run: Engine(geo::geoadd), place: Primary,
    }
    "geodist" "key member1 member2 [M | KM | FT | MI]:unit" {
        summary: "Returns the distance between two members.",
        group: "geo", since: "3.2.0", cost: "O(1)",
        arity: -4, flags: [READONLY], acl: [GEO], keys: [one(1) [RO ACCESS]],
        run: Engine(geo::geodist), place: Read,
    }
    "geohash" "key [member...]" {
        summary: "Returns the geohashes of members.",
        group: "geo", since: "3.2.0", cost: "O(1) for each member named",
        arity: -2, flags: [READONLY], acl: [GEO], keys: [one(1) [RO ACCESS]],
        run: Engine(geo::geohash), place: Read,
    }
    "geopos" "key [member...]" {
        summary: "Returns the coordinates of members.",
        group: "geo", since: "3.2.0", cost: "O(1) for each member named",
        arity: -2, flags: [READONLY], acl: [GEO], keys: [one(1) [RO ACCESS]],
        run: Engine(geo::geopos), place: Read,
    }
    "georadius" "key longitude:double latitude:double radius:double (M | KM | FT | MI):unit \
                 [WITHCOORD] [WITHDIST] [WITHHASH] [COUNT count:int [ANY]]:count-block [ASC | \
                 DESC]:order [STORE storekey:key\"key\"@1 | STOREDIST \
                 storedistkey:key\"key\"@2]:store" {
        summary: "Returns or stores the members within a radius of a point.",
        group: "geo", since: "3.2.0",
        cost: "O(log(N)+M), N the members, M those in or near the area",
        arity: -6, flags: [WRITE DENYOOM], acl: [GEO],
        keys: [
            one(1) [RO ACCESS],
            geo_target("STORE", 6) [OW UPDATE],
            geo_target("STOREDIST", 6) [OW UPDATE],
        ],
        run: Engine(search::georadius), place: Primary,
    }
    "georadius_ro" "key longitude:double latitude:double radius:double (M | KM | FT | MI):unit \
                    [WITHCOORD] [WITHDIST] [WITHHASH] [COUNT count:int [ANY]]:count-block [ASC | \
                    DESC]:order" {
        summary: "Returns the members within a radius of a point.",
        group: "geo", since: "3.2.10",
        cost: "O(log(N)+M), N the members, M those in or near the area",
        arity: -6, flags: [READONLY], acl: [GEO], keys: [one(1) [RO ACCESS]],
        run: Engine(search::georadius_ro), place: Read,
    }
    "georadiusbymember" "key member radius:double (M | KM | FT | MI):unit [WITHCOORD] [WITHDIST] \
                         [WITHHASH] [COUNT count:int [ANY]]:count-block [ASC | DESC]:order \
                         [STORE storekey:key\"key\"@1 | STOREDIST \
                         storedistkey:key\"key\"@2]:store" {
        summary: "Returns or stores the members within a radius of another member.",
        group: "geo", since: "3.2.0",
        cost: "O(log(N)+M), N the members, M those in or near the area",
        arity: -5, flags: [WRITE DENYOOM], acl: [GEO],
        keys: [
            one(1) [RO ACCESS],
            geo_target("STORE", 5) [OW UPDATE],
            geo_target("STOREDIST", 5) [OW UPDATE],
        ],
        run: Engine(search::georadiusbymember), place: Primary,
    }
    "georadiusbymember_ro" "key member radius:double (M | KM | FT | MI):unit [WITHCOORD] \
                            [WITHDIST] [WITHHASH] [COUNT count:int [ANY]]:count-block [ASC | \
                            DESC]:order" {
        summary: "Returns the members within a radius of another member.",
        group: "geo", since: "3.2.10",
        cost: "O(log(N)+M), N the members, M those in or near the area",
        arity: -5, flags: [READONLY], acl: [GEO], keys: [one(1) [RO ACCESS]],
        run: Engine(search::georadiusbymember_ro), place: Read,
    }
    "geosearch" "key (FROMMEMBER member | FROMLONLAT (longitude:double \
                 latitude:double):fromlonlat):from ((BYRADIUS radius:double (M | KM | FT | \
                 MI):unit):circle | (BYBOX width:double height:double (M | KM | FT | \
                 MI):unit):box | (BYPOLYGON num-vertices:int (longitude:double \
                 latitude:double):vertices...):polygon):by [ASC | DESC]:order [COUNT count:int \
                 [ANY]]:count-block [WITHCOORD] [WITHDIST] [WITHHASH]" {
        summary: "Returns the members in a circle, box or polygon.",
        group: "geo", since: "6.2.0",
        cost: "O(log(N)+M), N the members, M those in or near the area",
        arity: -7, flags: [READONLY], acl: [GEO], keys: [one(1) [RO ACCESS]],
        run: Engine(search::geosearch), place: Read,
    }
    "geosearchstore" "destination:key source:key@1 (FROMMEMBER member | FROMLONLAT \
                      (longitude:double latitude:double):fromlonlat):from ((BYRADIUS \
                      radius:double (M | KM | FT | MI):unit):circle | (BYBOX width:double \
                      height:double (M | KM | FT | MI):unit):box | (BYPOLYGON num-vertices:int \
                      (longitude:double latitude:double):vertices...):polygon):by [ASC | \
                      DESC]:order [COUNT count:int [ANY]]:count-block [STOREDIST]" {
        summary: "Stores the members in a circle, box or polygon.",
        group: "geo", since: "6.2.0",
        cost: "O(log(N)+M), N the members, M those in or near the area",
        arity: -8, flags: [WRITE DENYOOM], acl: [GEO],
        keys: [one(1) [OW UPDATE], one(2) [RO ACCESS]],
        properties: [ReplacesFirstArgument],
        run: Engine(search::geosearchstore), place: Primary,
    }
}
