//! Rows of the command table: ranges of sorted sets.

use super::row::commands;
use crate::command::zset_range;

commands! {
    "zcount" "key min:double max:double" {
        summary: "Counts the members within a range of scores.",
        group: "sorted-set", since: "2.0.0", cost: "O(log(N)), N the members of the set",
        arity: 4, flags: [READONLY FAST], acl: [SORTEDSET], keys: [one(1) [RO ACCESS]],
        run: Engine(zset_range::zcount), place: Read,
    }
    "zlexcount" "key min max" {
        summary: "Counts the members within a lexicographic range.",
        group: "sorted-set", since: "2.8.9", cost: "O(log(N)), N the members of the set",
        arity: 4, flags: [READONLY FAST], acl: [SORTEDSET], keys: [one(1) [RO ACCESS]],
        run: Engine(zset_range::zlexcount), place: Read,
    }
    "zrange" "key start stop [BYSCORE | BYLEX]:sortby [REV] [LIMIT (offset:int count:int):limit] \
              [WITHSCORES]" {
        summary: "Returns a range of a sorted set by rank, score or lexicographic order.",
        group: "sorted-set", since: "1.2.0",
        cost: "O(log(N)+M), N the members of the set, M those returned",
        arity: -4, flags: [READONLY], acl: [SORTEDSET], keys: [one(1) [RO ACCESS]],
        run: Engine(zset_range::zrange), place: Read,
    }
    "zrangebylex" "key min max [LIMIT (offset:int count:int):limit]" {
        summary: "Returns the members within a lexicographic range.",
        group: "sorted-set", since: "2.8.9",
        cost: "O(log(N)+M), N the members of the set, M those returned",
        arity: -4, flags: [READONLY], acl: [SORTEDSET], keys: [one(1) [RO ACCESS]],
        run: Engine(zset_range::zrangebylex), place: Read,
    }
    "zrangebyscore" "key min:double max:double [WITHSCORES] [LIMIT (offset:int count:int):limit]" {
        summary: "Returns a range of a sorted set by score.",
        group: "sorted-set", since: "1.0.5",
        cost: "O(log(N)+M), N the members of the set, M those returned",
        arity: -4, flags: [READONLY], acl: [SORTEDSET], keys: [one(1) [RO ACCESS]],
        run: Engine(zset_range::zrangebyscore), place: Read,
    }
    "zrangestore" "dst:key src:key@1 min max [BYSCORE | BYLEX]:sortby [REV] [LIMIT (offset:int \
                   count:int):limit]" {
        summary: "Stores a range of a sorted set.",
        group: "sorted-set", since: "6.2.0",
        cost: "O(log(N)+M), N the members of the set, M those moved or removed",
        arity: -5, flags: [WRITE DENYOOM], acl: [SORTEDSET],
        keys: [one(1) [OW UPDATE], one(2) [RO ACCESS]],
        properties: [ReplacesFirstArgument],
        run: Engine(zset_range::zrangestore), place: Primary,
    }
    "zremrangebylex" "key min max" {
        summary: "Removes the members within a lexicographic range.",
        group: "sorted-set", since: "2.8.9",
        cost: "O(log(N)+M), N the members of the set, M those moved or removed",
        arity: 4, flags: [WRITE], acl: [SORTEDSET], keys: [one(1) [RW DELETE]],
        run: Engine(zset_range::zremrangebylex), place: Primary, frees: Something,
    }
    "zremrangebyrank" "key start:int stop:int" {
        summary: "Removes a range of members by rank.",
        group: "sorted-set", since: "2.0.0",
        cost: "O(log(N)+M), N the members of the set, M those moved or removed",
        arity: 4, flags: [WRITE], acl: [SORTEDSET], keys: [one(1) [RW DELETE]],
        run: Engine(zset_range::zremrangebyrank), place: Primary, frees: Something,
    }
    "zremrangebyscore" "key min:double max:double" {
        summary: "Removes a range of members by score.",
        group: "sorted-set", since: "1.2.0",
        cost: "O(log(N)+M), N the members of the set, M those moved or removed",
        arity: 4, flags: [WRITE], acl: [SORTEDSET], keys: [one(1) [RW DELETE]],
        run: Engine(zset_range::zremrangebyscore), place: Primary, frees: Something,
    }
    "zrevrange" "key start:int stop:int [WITHSCORES]" {
        summary: "Returns a range of a sorted set by rank, highest score first.",
        group: "sorted-set", since: "1.2.0",
        cost: "O(log(N)+M), N the members of the set, M those returned",
        arity: -4, flags: [READONLY], acl: [SORTEDSET], keys: [one(1) [RO ACCESS]],
        run: Engine(zset_range::zrevrange), place: Read,
    }
    "zrevrangebylex" "key max min [LIMIT (offset:int count:int):limit]" {
        summary: "Returns the members within a lexicographic range, in descending order.",
        group: "sorted-set", since: "2.8.9",
        cost: "O(log(N)+M), N the members of the set, M those returned",
        arity: -4, flags: [READONLY], acl: [SORTEDSET], keys: [one(1) [RO ACCESS]],
        run: Engine(zset_range::zrevrangebylex), place: Read,
    }
    "zrevrangebyscore" "key max:double min:double [WITHSCORES] [LIMIT (offset:int \
                        count:int):limit]" {
        summary: "Returns a range of a sorted set by score, highest first.",
        group: "sorted-set", since: "2.2.0",
        cost: "O(log(N)+M), N the members of the set, M those returned",
        arity: -4, flags: [READONLY], acl: [SORTEDSET], keys: [one(1) [RO ACCESS]],
        run: Engine(zset_range::zrevrangebyscore), place: Read,
    }
}
