//! Rows of the command table: sets.

use super::row::commands;
use crate::command::{set, set_store};

commands! {
    "sadd" "key member..." {
        summary: "Adds members to a set.",
        group: "set", since: "1.0.0", cost: "O(1)",
        arity: -3, flags: [WRITE DENYOOM FAST BRIEF], acl: [SET], keys: [one(1) [RW INSERT]],
        run: Engine(set::sadd), place: Primary,
    }
    "srem" "key member..." {
        summary: "Removes members from a set.",
        group: "set", since: "1.0.0", cost: "O(N), N the number of members named",
        arity: -3, flags: [WRITE FAST BRIEF], acl: [SET], keys: [one(1) [RW DELETE]],
        run: Engine(set::srem), place: Primary, frees: Something,
    }
    "scard" "key" {
        summary: "Counts the members of a set.",
        group: "set", since: "1.0.0", cost: "O(1)",
        arity: 2, flags: [READONLY FAST], acl: [SET], keys: [one(1) [RO]],
        run: Engine(set::scard), place: Read,
    }
    "sismember" "key member" {
        summary: "Checks whether a set contains a member.",
        group: "set", since: "1.0.0", cost: "O(1)",
        arity: 3, flags: [READONLY FAST], acl: [SET], keys: [one(1) [RO]],
        run: Engine(set::sismember), place: Read,
    }
    "smismember" "key member..." {
        summary: "Checks which of the given members a set contains.",
        group: "set", since: "6.2.0", cost: "O(N), N the number of members named",
        arity: -3, flags: [READONLY FAST], acl: [SET], keys: [one(1) [RO ACCESS]],
        run: Engine(set::smismember), place: Read,
    }
    "smembers" "key" {
        summary: "Returns all members of a set.",
        group: "set", since: "1.0.0", cost: "O(N), N the number of members of the set",
        arity: 2, flags: [READONLY], acl: [SET], keys: [one(1) [RO ACCESS]],
        run: Engine(set::smembers), place: Read, tips: ["nondeterministic_output_order"],
    }
    "smove" "source:key destination:key@1 member" {
        summary: "Moves a member from one set to another.",
        group: "set", since: "1.0.0", cost: "O(1)",
        arity: 4, flags: [WRITE FAST], acl: [SET],
        keys: [one(1) [RW ACCESS DELETE], one(2) [RW INSERT]],
        run: Engine(set::smove), place: Primary, frees: Something,
    }
    "spop" "key [count:int]" {
        summary: "Removes and returns randomly chosen members of a set.",
        group: "set", since: "1.0.0", cost: "O(N), N the number of elements returned",
        arity: -2, flags: [WRITE FAST], acl: [SET], keys: [one(1) [RW ACCESS DELETE]],
        properties: [WorkByArgument],
        run: Engine(set::spop), place: Primary, frees: Something, tips: ["nondeterministic_output"],
    }
    "srandmember" "key [count:int]" {
        summary: "Returns randomly chosen members of a set.",
        group: "set", since: "1.0.0", cost: "O(N), N the number of elements returned",
        arity: -2, flags: [READONLY], acl: [SET], keys: [one(1) [RO ACCESS]],
        properties: [UnboundedWork],
        run: Engine(set::srandmember), place: Read, tips: ["nondeterministic_output"],
    }
    "sscan" "key cursor:int [MATCH pattern] [COUNT count:int]" {
        summary: "Iterates over the members of a set with a cursor.",
        group: "set", since: "2.8.0", cost: "O(1) a call, O(N) for a whole iteration",
        arity: -3, flags: [READONLY], acl: [SET], keys: [one(1) [RO ACCESS]],
        properties: [NodeCursor],
        run: Engine(set::sscan), place: Read, tips: ["nondeterministic_output"],
    }
    "sinter" "key..." {
        summary: "Computes the intersection of sets and returns its members.",
        group: "set", since: "1.0.0",
        cost: "O(N*M), N the smallest set's members, M the number of sets",
        arity: -2, flags: [READONLY], acl: [SET], keys: [rest(1) [RO ACCESS]],
        run: Engine(set_store::sinter), place: Read, tips: ["nondeterministic_output_order"],
    }
    "sintercard" "numkeys:int key... [LIMIT limit:int]" {
        summary: "Counts the members in the intersection of sets.",
        group: "set", since: "7.0.0",
        cost: "O(N*M), N the smallest set's members, M the number of sets",
        arity: -3, flags: [READONLY], acl: [SET], keys: [counted(1, 1) [RO ACCESS]],
        run: Engine(set_store::sintercard), place: Read,
    }
    "sinterstore" "destination:key key@1..." {
        summary: "Computes the intersection of sets and stores it at a key.",
        group: "set", since: "1.0.0",
        cost: "O(N*M), N the smallest set's members, M the number of sets",
        arity: -3, flags: [WRITE DENYOOM], acl: [SET],
        keys: [one(1) [OW UPDATE], rest(2) [RO ACCESS]],
        properties: [ReplacesFirstArgument],
        run: Engine(set_store::sinterstore), place: Primary,
    }
    "sunion" "key..." {
        summary: "Computes the union of sets and returns its members.",
        group: "set", since: "1.0.0", cost: "O(N), N the members of all sets",
        arity: -2, flags: [READONLY], acl: [SET], keys: [rest(1) [RO ACCESS]],
        run: Engine(set_store::sunion), place: Read, tips: ["nondeterministic_output_order"],
    }
    "sunioncard" "numkeys:int key... [APPROX] [LIMIT limit:int]" {
        summary: "Counts the members in the union of sets.",
        group: "set", since: "8.10.0",
        cost: "O(N), N the members of all sets",
        arity: -3, flags: [READONLY], acl: [SET], keys: [counted(1, 1) [RO ACCESS]],
        run: Engine(set_store::sunioncard), place: Read,
    }
    "sunionstore" "destination:key key@1..." {
        summary: "Computes the union of sets and stores it at a key.",
        group: "set", since: "1.0.0", cost: "O(N), N the members of all sets",
        arity: -3, flags: [WRITE DENYOOM], acl: [SET],
        keys: [one(1) [OW UPDATE], rest(2) [RO ACCESS]],
        properties: [ReplacesFirstArgument],
        run: Engine(set_store::sunionstore), place: Primary,
    }
    "sdiff" "key..." {
        summary: "Returns the members of the first set that are in none of the others.",
        group: "set", since: "1.0.0", cost: "O(N), N the members of all sets",
        arity: -2, flags: [READONLY], acl: [SET], keys: [rest(1) [RO ACCESS]],
        run: Engine(set_store::sdiff), place: Read, tips: ["nondeterministic_output_order"],
    }
    "sdiffcard" "numkeys:int key... [LIMIT limit:int]" {
        summary: "Counts the members of the first set that are in none of the others.",
        group: "set", since: "8.10.0",
        cost: "O(N*M), N the first set's members, M the number of sets",
        arity: -3, flags: [READONLY], acl: [SET], keys: [counted(1, 1) [RO ACCESS]],
        run: Engine(set_store::sdiffcard), place: Read,
    }
    "sdiffstore" "destination:key key@1..." {
        summary: "Stores the members of the first set that are in none of the others.",
        group: "set", since: "1.0.0", cost: "O(N), N the members of all sets",
        arity: -3, flags: [WRITE DENYOOM], acl: [SET],
        keys: [one(1) [OW UPDATE], rest(2) [RO ACCESS]],
        properties: [ReplacesFirstArgument],
        run: Engine(set_store::sdiffstore), place: Primary,
    }
}
