//! Rows of the command table: hashes.

use super::row::commands;
use crate::command::hash;

commands! {
    "hset" "key (field value):data..." {
        summary: "Sets fields of a hash.",
        group: "hash", since: "2.0.0", cost: "O(N), N the number of fields named",
        arity: -4, flags: [WRITE DENYOOM FAST BRIEF], acl: [HASH], keys: [one(1) [RW UPDATE]],
        run: Engine(hash::hset), place: Primary,
    }
    "hsetnx" "key field value" {
        summary: "Sets a field of a hash unless the field already exists.",
        group: "hash", since: "2.0.0", cost: "O(1)",
        arity: 4, flags: [WRITE DENYOOM FAST BRIEF], acl: [HASH], keys: [one(1) [RW INSERT]],
        run: Engine(hash::hsetnx), place: Primary,
    }
    "hmset" "key (field value):data..." {
        summary: "Sets several fields of a hash.",
        group: "hash", since: "2.0.0", cost: "O(N), N the number of fields named",
        arity: -4, flags: [WRITE DENYOOM FAST BRIEF], acl: [HASH], keys: [one(1) [RW UPDATE]],
        run: Engine(hash::hmset), place: Primary,
    }
    "hget" "key field" {
        summary: "Returns a field of a hash.",
        group: "hash", since: "2.0.0", cost: "O(1)",
        arity: 3, flags: [READONLY FAST], acl: [HASH], keys: [one(1) [RO ACCESS]],
        run: Engine(hash::hget), place: Read,
    }
    "hmget" "key field..." {
        summary: "Returns several fields of a hash.",
        group: "hash", since: "2.0.0", cost: "O(N), N the number of fields named",
        arity: -3, flags: [READONLY FAST], acl: [HASH], keys: [one(1) [RO ACCESS]],
        run: Engine(hash::hmget), place: Read,
    }
    "hgetall" "key" {
        summary: "Returns all fields and values of a hash.",
        group: "hash", since: "2.0.0", cost: "O(N), N the number of fields of the hash",
        arity: 2, flags: [READONLY], acl: [HASH], keys: [one(1) [RO ACCESS]],
        run: Engine(hash::hgetall), place: Read, tips: ["nondeterministic_output_order"],
    }
    "hdel" "key field..." {
        summary: "Deletes fields of a hash.",
        group: "hash", since: "2.0.0", cost: "O(N), N the number of fields named",
        arity: -3, flags: [WRITE FAST BRIEF], acl: [HASH], keys: [one(1) [RW DELETE]],
        run: Engine(hash::hdel), place: Primary, frees: Something,
    }
    "hexists" "key field" {
        summary: "Checks whether a hash contains a field.",
        group: "hash", since: "2.0.0", cost: "O(1)",
        arity: 3, flags: [READONLY FAST], acl: [HASH], keys: [one(1) [RO]],
        run: Engine(hash::hexists), place: Read,
    }
    "hlen" "key" {
        summary: "Counts the fields of a hash.",
        group: "hash", since: "2.0.0", cost: "O(1)",
        arity: 2, flags: [READONLY FAST], acl: [HASH], keys: [one(1) [RO]],
        run: Engine(hash::hlen), place: Read,
    }
    "hstrlen" "key field" {
        summary: "Returns the length of a field's value.",
        group: "hash", since: "3.2.0", cost: "O(1)",
        arity: 3, flags: [READONLY FAST], acl: [HASH], keys: [one(1) [RO]],
        run: Engine(hash::hstrlen), place: Read,
    }
    "hkeys" "key" {
        summary: "Returns all fields of a hash.",
        group: "hash", since: "2.0.0", cost: "O(N), N the number of fields of the hash",
        arity: 2, flags: [READONLY], acl: [HASH], keys: [one(1) [RO ACCESS]],
        run: Engine(hash::hkeys), place: Read, tips: ["nondeterministic_output_order"],
    }
    "hvals" "key" {
        summary: "Returns all values of a hash.",
        group: "hash", since: "2.0.0", cost: "O(N), N the number of fields of the hash",
        arity: 2, flags: [READONLY], acl: [HASH], keys: [one(1) [RO ACCESS]],
        run: Engine(hash::hvals), place: Read, tips: ["nondeterministic_output_order"],
    }
    "hincrby" "key field increment:int" {
        summary: "Increments a hash field by an integer.",
        group: "hash", since: "2.0.0", cost: "O(1)",
        arity: 4, flags: [WRITE DENYOOM FAST BRIEF], acl: [HASH], keys: [one(1) [RW ACCESS UPDATE]],
        run: Engine(hash::hincrby), place: Primary,
    }
    "hincrbyfloat" "key field increment:double" {
        summary: "Increments a hash field by a floating-point number.",
        group: "hash", since: "2.6.0", cost: "O(1)",
        arity: 4, flags: [WRITE DENYOOM FAST], acl: [HASH], keys: [one(1) [RW ACCESS UPDATE]],
        run: Engine(hash::hincrbyfloat), place: Primary,
    }
    "hrandfield" "key [count:int [WITHVALUES]]:options" {
        summary: "Returns randomly chosen fields of a hash.",
        group: "hash", since: "6.2.0", cost: "O(N), N the number of elements returned",
        arity: -2, flags: [READONLY], acl: [HASH], keys: [one(1) [RO ACCESS]],
        properties: [UnboundedWork],
        run: Engine(hash::hrandfield), place: Read, tips: ["nondeterministic_output"],
    }
    "hscan" "key cursor:int [MATCH pattern] [COUNT count:int] [NOVALUES]" {
        summary: "Iterates over the fields of a hash with a cursor.",
        group: "hash", since: "2.8.0", cost: "O(1) a call, O(N) for a whole iteration",
        arity: -3, flags: [READONLY], acl: [HASH], keys: [one(1) [RO ACCESS]],
        properties: [NodeCursor],
        run: Engine(hash::hscan), place: Read, tips: ["nondeterministic_output"],
    }
}
