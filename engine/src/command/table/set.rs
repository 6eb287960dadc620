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
        summary: "Removes members of a set.",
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
        summary: "Tells whether a set has a member.",
        group: "set", since: "1.0.0", cost: "O(1)",
        arity: 3, flags: [READONLY FAST], acl: [SET], keys: [one(1) [RO]],
        run: Engine(set::sismember), place: Read,
    }
    "smismember" "key member..." {
        summary: "Tells which of several members a set has.",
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
        summary: "Takes members out of a set by chance.",
        group: "set", since: "1.0.0", cost: "O(N), N the number of elements returned",
        arity: -2, flags: [WRITE FAST], acl: [SET], keys: [one(1) [RW ACCESS DELETE]],
        properties: [WorkByArgument],
        run: Engine(set::spop), place: Primary, frees: Something, tips: ["nondeterministic_output"],
    }
    "srandmember" "key [count:int]" {
        summary: "Returns members of a set by chance.",
        group: "set", since: "1.0.0", cost: "O(N), N the number of elements returned",
        arity: -2, flags: [READONLY], acl: [SET], keys: [one(1) [RO ACCESS]],
        properties: [UnboundedWork],
        run: Engine(set::srandmember), place: Read, tips: ["nondeterministic_output"],
    }
    "sscan" "key cursor:int [MATCH pattern] [COUNT count:int]" {
        summary: "Walks over the members of a set in slices.",
        group: "set", since: "2.8.0", cost: "O(1) a call, O(N) for a whole iteration",
        arity: -3, flags: [READONLY], acl: [SET], keys: [one(1) [RO ACCESS]],
        properties: [NodeCursor],
        run: Engine(set::sscan), place: Read, tips: ["nondeterministic_output"],
    }
    "sinter" "key..." {
        summary: "Returns the members common to sets.",
        group: "set", since: "1.0.0",
        cost: "O(N*M), N the smallest set's members, M the number of sets",
        arity: -2, flags: [READONLY], acl: [SET], keys: [rest(1) [RO ACCESS]],
        run: Engine(set_store::sinter), place: Read, tips: ["nondeterministic_output_order"],
    }
    "sintercard" "numkeys:int key... [LIMIT limit:int]" {
        summary: "Counts the members common to sets.",
        group: "set", since: "7.0.0",
        cost: "O(N*M), N the smallest set's members, M the number of sets",
        arity: -3, flags: [READONLY], acl: [SET], keys: [counted(1, 1) [RO ACCESS]],
        run: Engine(set_store::sintercard), place: Read,
    }
    "sinterstore" "destination:key key@1..." {
        summary: "Stores the members common to sets.",
        group: "set", since: "1.0.0",
        cost: "O(N*M), N the smallest set's members, M the number of sets",
        arity: -3, flags: [WRITE DENYOOM], acl: [SET],
        keys: [one(1) [OW UPDATE], rest(2) [RO ACCESS]],
        properties: [ReplacesFirstArgument],
        run: Engine(set_store::sinterstore), place: Primary,
    }
    "sunion" "key..." {
        summary: "Returns the members of any of the sets.",
        group: "set", since: "1.0.0", cost: "O(N), N the members of all sets",
        arity: -2, flags: [READONLY], acl: [SET], keys: [rest(1) [RO ACCESS]],
        run: Engine(set_store::sunion), place: Read, tips: ["nondeterministic_output_order"],
    }
    "sunioncard" "numkeys:int key... [APPROX] [LIMIT limit:int]" {
        summary: "Counts the members of any of the sets.",
        group: "set", since: "8.10.0",
        cost: "O(N), N the members of all sets",
        arity: -3, flags: [READONLY], acl: [SET], keys: [counted(1, 1) [RO ACCESS]],
        run: Engine(set_store::sunioncard), place: Read,
    }
    "sunionstore" "destination:key key@1..." {
        summary: "Stores the members of any of the sets.",
        group: "set", since: "1.0.0", cost: "O(N), N the members of all sets",
        arity: -3, flags: [WRITE DENYOOM], acl: [SET],
        keys: [one(1) [OW UPDATE], rest(2) [RO ACCESS]],
        properties: [ReplacesFirstArgument],
        run: Engine(set_store::sunionstore), place: Primary,
    }
    "sdiff" "key..." {
        summary: "Returns the members of a set that others lack.",
        group: "set", since: "1.0.0", cost: "O(N), N the members of all sets",
        arity: -2, flags: [READONLY], acl: [SET], keys: [rest(1) [RO ACCESS]],
        run: Engine(set_store::sdiff), place: Read, tips: ["nondeterministic_output_order"],
    }
    "sdiffcard" "numkeys:int key... [LIMIT limit:int]" {
        summary: "Counts the members that only the first set has.",
        group: "set", since: "8.10.0",
        cost: "O(N*M), N the first set's members, M the number of sets",
        arity: -3, flags: [READONLY], acl: [SET], keys: [counted(1, 1) [RO ACCESS]],
        run: Engine(set_store::sdiffcard), place: Read,
    }
    "sdiffstore" "destination:key key@1..." {
        summary: "Stores the members of a set that others lack.",
        group: "set", since: "1.0.0", cost: "O(N), N the members of all sets",
        arity: -3, flags: [WRITE DENYOOM], acl: [SET],
        keys: [one(1) [OW UPDATE], rest(2) [RO ACCESS]],
        properties: [ReplacesFirstArgument],
        run: Engine(set_store::sdiffstore), place: Primary,
    }
}
