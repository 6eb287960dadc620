//! Rows of the command table: keys of any type.

use super::row::commands;
use crate::command::{dump, expiry, generic, scan, sort};

const BY_OR_GET: &str = "For the optional BY/GET keyword. It is marked 'unknown' because the key \
                         names derive from the content of the key we sort";
const STORE: &str = "For the optional STORE keyword. It is marked 'unknown' because the keyword \
                     can appear anywhere in the argument array";

commands! {
    "copy" "source:key destination:key@1 [DB destination-db:int] [REPLACE]" {
        summary: "Copies a value to another key.",
        group: "generic", since: "6.2.0", cost: "O(N), N the number of elements copied",
        arity: -3, flags: [WRITE DENYOOM], acl: [KEYSPACE],
        keys: [one(1) [RO ACCESS], one(2) [OW UPDATE]],
        properties: [ReplacesSecondArgument],
        run: Engine(generic::copy), place: Primary,
    }
    "del" "key..." {
        summary: "Deletes keys.",
        group: "generic", since: "1.0.0", cost: "O(N), N the number of keys",
        arity: -2, flags: [WRITE BRIEF], acl: [KEYSPACE], keys: [rest(1) [RM DELETE]],
        properties: [ConstantWork IgnoresValues SplitsIntoSum],
        run: Engine(generic::del), place: Primary, frees: Something,
        tips: ["request_policy:multi_shard", "response_policy:agg_sum"],
    }
    "dump" "key" {
        summary: "Returns a value in Redis's serialized form.",
        group: "generic", since: "2.6.0", cost: "O(N), N the size of the value",
        arity: 2, flags: [READONLY], acl: [KEYSPACE], keys: [one(1) [RO ACCESS]],
        run: Engine(dump::dump), place: Read, tips: ["nondeterministic_output"],
    }
    "exists" "key..." {
        summary: "Counts how many of the given keys exist.",
        group: "generic", since: "1.0.0", cost: "O(N), N the number of keys",
        arity: -2, flags: [READONLY FAST], acl: [KEYSPACE], keys: [rest(1) [RO]],
        properties: [IgnoresValues SplitsIntoSum],
        run: Engine(generic::exists), place: Read,
        tips: ["request_policy:multi_shard", "response_policy:agg_sum"],
    }
    "expire" "key seconds:int [NX | XX | GT | LT]:condition" {
        summary: "Sets the expiry of a key in seconds from now.",
        group: "generic", since: "1.0.0", cost: "O(1)",
        arity: -3, flags: [WRITE FAST BRIEF], acl: [KEYSPACE], keys: [one(1) [RW UPDATE]],
        properties: [IgnoresValues],
        run: Engine(expiry::expire), place: Primary, frees: Nothing,
    }
    "expireat" "key unix-time-seconds:unix-time [NX | XX | GT | LT]:condition" {
        summary: "Sets the expiry of a key to a Unix time in seconds.",
        group: "generic", since: "1.2.0", cost: "O(1)",
        arity: -3, flags: [WRITE FAST], acl: [KEYSPACE], keys: [one(1) [RW UPDATE]],
        properties: [IgnoresValues],
        run: Engine(expiry::expireat), place: Primary, frees: Nothing,
    }
    "expiretime" "key" {
        summary: "Returns the expiry of a key as a Unix time in seconds.",
        group: "generic", since: "7.0.0", cost: "O(1)",
        arity: 2, flags: [READONLY FAST], acl: [KEYSPACE], keys: [one(1) [RO ACCESS]],
        properties: [IgnoresValues],
        run: Engine(expiry::expiretime), place: Read,
    }
    "keys" "pattern" {
        summary: "Returns all keys that match a pattern.",
        group: "generic", since: "1.0.0", cost: "O(N), N the number of keys of the database",
        arity: 2, flags: [READONLY ALL_SHARDS], acl: [KEYSPACE DANGEROUS], keys: [],
        properties: [ShowsKeyNames ListsKeys MatchesKeys],
        run: Engine(scan::keys), place: Read,
        tips: ["request_policy:all_shards", "nondeterministic_output_order"],
    }
    "move" "key db:int" {
        summary: "Moves a key to another database.",
        group: "generic", since: "1.0.0", cost: "O(1)",
        arity: 3, flags: [WRITE FAST], acl: [KEYSPACE], keys: [one(1) [RW ACCESS UPDATE]],
        properties: [UnboundedWork],
        run: Engine(generic::move_), place: Primary, frees: Nothing,
    }
    "object" "" {
        summary: "Inspects the encoding and access statistics of a key.",
        group: "generic", since: "2.2.3", cost: "",
        arity: -2, flags: [], acl: [], keys: [],
        run: Container, place: Node,
        subcommands: {
            "encoding" "key" {
                summary: "Returns the encoding of a value.",
                group: "generic", since: "2.2.3", cost: "O(1)",
                arity: 3, flags: [READONLY], acl: [KEYSPACE], keys: [one(2) [RO]],
                run: Engine(generic::object_encoding), place: Read,
                tips: ["nondeterministic_output"],
                help: [
                    "ENCODING <key>",
                    "    Return the kind of internal representation used in order to store the value",
                    "    associated with a <key>.",
                ],
            }
            "freq" "key" {
                summary: "Returns the access frequency counter of a key.",
                group: "generic", since: "4.0.0", cost: "O(1)",
                arity: 3, flags: [READONLY], acl: [KEYSPACE], keys: [one(2) [RO]],
                properties: [IgnoresValues],
                run: Engine(generic::object_freq), place: Read, tips: ["nondeterministic_output"],
                help: [
                    "FREQ <key>",
                    "    Return the access frequency index of the <key>. The returned integer is",
                    "    proportional to the logarithm of the recent access frequency of the key.",
                ],
            }
            "help" "" {
                summary: "Lists the subcommands.",
                group: "generic", since: "6.2.0", cost: "",
                arity: 2, flags: [LOADING STALE], acl: [KEYSPACE], keys: [],
                run: Engine(generic::help), place: Node,
            }
            "idletime" "key" {
                summary: "Returns the seconds since a key was last used.",
                group: "generic", since: "2.2.3", cost: "O(1)",
                arity: 3, flags: [READONLY], acl: [KEYSPACE], keys: [one(2) [RO]],
                properties: [IgnoresValues],
                run: Engine(generic::object_idletime), place: Read,
                tips: ["nondeterministic_output"],
                help: [
                    "IDLETIME <key>",
                    "    Return the idle time of the <key>, that is the approximated number of",
                    "    seconds elapsed since the last access to the key.",
                ],
            }
            "refcount" "key" {
                summary: "Returns the number of references to a value.",
                group: "generic", since: "2.2.3", cost: "O(1)",
                arity: 3, flags: [READONLY], acl: [KEYSPACE], keys: [one(2) [RO]],
                run: Engine(generic::object_refcount), place: Read,
                tips: ["nondeterministic_output"],
                help: [
                    "REFCOUNT <key>",
                    "    Return the number of references of the value associated with the specified",
                    "    <key>.",
                ],
            }
        },
    }
    "persist" "key" {
        summary: "Removes the expiry of a key.",
        group: "generic", since: "2.2.0", cost: "O(1)",
        arity: 2, flags: [WRITE FAST], acl: [KEYSPACE], keys: [one(1) [RW UPDATE]],
        properties: [IgnoresValues],
        run: Engine(expiry::persist), place: Primary, frees: Nothing,
    }
    "pexpire" "key milliseconds:int [NX | XX | GT | LT]:condition" {
        summary: "Sets the expiry of a key in milliseconds from now.",
        group: "generic", since: "2.6.0", cost: "O(1)",
        arity: -3, flags: [WRITE FAST BRIEF], acl: [KEYSPACE], keys: [one(1) [RW UPDATE]],
        properties: [IgnoresValues],
        run: Engine(expiry::pexpire), place: Primary, frees: Nothing,
    }
    "pexpireat" "key unix-time-milliseconds:unix-time [NX | XX | GT | LT]:condition" {
        summary: "Sets the expiry of a key to a Unix time in milliseconds.",
        group: "generic", since: "2.6.0", cost: "O(1)",
        arity: -3, flags: [WRITE FAST], acl: [KEYSPACE], keys: [one(1) [RW UPDATE]],
        properties: [IgnoresValues],
        run: Engine(expiry::pexpireat), place: Primary, frees: Nothing,
    }
    "pexpiretime" "key" {
        summary: "Returns the expiry of a key as a Unix time in milliseconds.",
        group: "generic", since: "7.0.0", cost: "O(1)",
        arity: 2, flags: [READONLY FAST], acl: [KEYSPACE], keys: [one(1) [RO ACCESS]],
        properties: [IgnoresValues],
        run: Engine(expiry::pexpiretime), place: Read,
    }
    "pttl" "key" {
        summary: "Returns the remaining time to live of a key in milliseconds.",
        group: "generic", since: "2.6.0", cost: "O(1)",
        arity: 2, flags: [READONLY FAST], acl: [KEYSPACE], keys: [one(1) [RO ACCESS]],
        properties: [IgnoresValues],
        run: Engine(expiry::pttl), place: Read, tips: ["nondeterministic_output"],
    }
    "randomkey" "" {
        summary: "Returns the name of a randomly chosen key.",
        group: "generic", since: "1.0.0", cost: "O(1)",
        arity: 1, flags: [READONLY ALL_SHARDS], acl: [KEYSPACE], keys: [],
        properties: [ShowsKeyNames Approximate],
        run: Engine(scan::randomkey), place: Read,
        tips: ["request_policy:all_shards", "response_policy:special", "nondeterministic_output"],
    }
    "rename" "key newkey:key@1" {
        summary: "Renames a key, replacing any key that has the new name.",
        group: "generic", since: "1.0.0", cost: "O(1)",
        arity: 3, flags: [WRITE LINKED_KEYS], acl: [KEYSPACE],
        keys: [one(1) [RW ACCESS DELETE], one(2) [OW UPDATE]],
        properties: [ReplacesSecondArgument],
        run: Engine(generic::rename), place: Primary, frees: Nothing,
    }
    "renamenx" "key newkey:key@1" {
        summary: "Renames a key unless the new name is already in use.",
        group: "generic", since: "1.0.0", cost: "O(1)",
        arity: 3, flags: [WRITE FAST LINKED_KEYS], acl: [KEYSPACE],
        keys: [one(1) [RW ACCESS DELETE], one(2) [OW INSERT]],
        properties: [ReplacesSecondArgument],
        run: Engine(generic::renamenx), place: Primary, frees: Nothing,
    }
    "restore" "key ttl:int serialized-value [REPLACE] [ABSTTL] [IDLETIME seconds:int] [FREQ \
               frequency:int]" {
        summary: "Creates a key from a payload that DUMP returned.",
        group: "generic", since: "2.6.0", cost: "O(N), N the size of the value",
        arity: -4, flags: [WRITE DENYOOM BRIEF], acl: [KEYSPACE DANGEROUS],
        keys: [one(1) [OW UPDATE]],
        properties: [UnboundedWork IgnoresValues],
        run: Engine(dump::restore), place: Primary,
    }
    "scan" "cursor:int [MATCH pattern] [COUNT count:int] [TYPE type]" {
        summary: "Iterates over the keys of the database with a cursor.",
        group: "generic", since: "2.8.0", cost: "O(1) a call, O(N) for a whole iteration",
        arity: -2, flags: [READONLY SHARD_CURSOR], acl: [KEYSPACE], keys: [],
        properties: [ShowsKeyNames NodeCursor MatchesKeys],
        run: Engine(scan::scan), place: Read,
        tips: ["nondeterministic_output", "request_policy:special", "response_policy:special"],
    }
    "sort" "key [BY by-pattern:pattern\"pattern\"@1] [LIMIT (offset:int count:int):limit] [(GET \
            get-pattern:pattern\"pattern\"@1)...] [ASC | DESC]:order [ALPHA=sorting] [STORE \
            destination:key@2]" {
        summary: "Sorts a list, set or sorted set, and optionally stores the result.",
        group: "generic", since: "1.0.0", cost: "",
        arity: -2, flags: [WRITE DENYOOM PATTERN_KEYS], acl: [SET SORTEDSET LIST DANGEROUS],
        keys: [
            one(1) [RO ACCESS],
            unknown() [RO ACCESS].note(BY_OR_GET),
            sort_target() [OW UPDATE].note(STORE),
        ],
        run: Engine(sort::sort), place: Primary,
    }
    "sort_ro" "key [BY by-pattern:pattern\"pattern\"@1] [LIMIT (offset:int count:int):limit] \
               [(GET get-pattern:pattern\"pattern\"@1)...] [ASC | DESC]:order [ALPHA=sorting]" {
        summary: "Sorts a list, set or sorted set.",
        group: "generic", since: "7.0.0", cost: "",
        arity: -2, flags: [READONLY PATTERN_KEYS], acl: [SET SORTEDSET LIST DANGEROUS],
        keys: [one(1) [RO ACCESS], unknown() [RO ACCESS].note(BY_OR_GET)],
        run: Engine(sort::sort_ro), place: Read,
    }
    "touch" "key..." {
        summary: "Marks keys as accessed and returns how many of them exist.",
        group: "generic", since: "3.2.1", cost: "O(N), N the number of keys",
        arity: -2, flags: [READONLY FAST TOUCHES], acl: [KEYSPACE], keys: [rest(1) [RO]],
        properties: [IgnoresValues SplitsIntoSum],
        run: Engine(generic::touch), place: Read,
        tips: ["request_policy:multi_shard", "response_policy:agg_sum"],
    }
    "ttl" "key" {
        summary: "Returns the remaining time to live of a key in seconds.",
        group: "generic", since: "1.0.0", cost: "O(1)",
        arity: 2, flags: [READONLY FAST], acl: [KEYSPACE], keys: [one(1) [RO ACCESS]],
        properties: [IgnoresValues],
        run: Engine(expiry::ttl), place: Read, tips: ["nondeterministic_output"],
    }
    "type" "key" {
        summary: "Returns the type of a value.",
        group: "generic", since: "1.0.0", cost: "O(1)",
        arity: 2, flags: [READONLY FAST], acl: [KEYSPACE], keys: [one(1) [RO]],
        properties: [IgnoresValues],
        run: Engine(generic::type_), place: Read,
    }
    "unlink" "key..." {
        summary: "Deletes keys, freeing them in the background.",
        group: "generic", since: "4.0.0", cost: "O(N), N the number of keys",
        arity: -2, flags: [WRITE FAST BRIEF], acl: [KEYSPACE], keys: [rest(1) [RM DELETE]],
        properties: [IgnoresValues SplitsIntoSum],
        run: Engine(generic::unlink), place: Primary, frees: Something,
        tips: ["request_policy:multi_shard", "response_policy:agg_sum"],
    }
    "dbsize" "" {
        summary: "Counts the keys in the selected database.",
        group: "server", since: "1.0.0", cost: "O(1)",
        arity: 1, flags: [READONLY FAST ALL_SHARDS], acl: [KEYSPACE], keys: [],
        properties: [Approximate],
        run: Engine(generic::dbsize), place: Read,
        tips: ["request_policy:all_shards", "response_policy:agg_sum"],
    }
    "flushall" "[ASYNC | SYNC]:flush-type" {
        summary: "Deletes all keys in all databases.",
        group: "server", since: "1.0.0", cost: "O(N), N the number of keys of all databases",
        arity: -1, flags: [WRITE ALL_SHARDS], acl: [KEYSPACE DANGEROUS], keys: [],
        properties: [WritesAllKeys],
        run: Engine(generic::flushall), place: Primary, frees: Everything,
        tips: ["request_policy:all_shards", "response_policy:all_succeeded"],
    }
    "flushdb" "[ASYNC | SYNC]:flush-type" {
        summary: "Deletes all keys in the selected database.",
        group: "server", since: "1.0.0", cost: "O(N), N the number of keys of the database",
        arity: -1, flags: [WRITE ALL_SHARDS], acl: [KEYSPACE DANGEROUS], keys: [],
        properties: [WritesAllKeys],
        run: Engine(generic::flushdb), place: Primary, frees: Everything,
        tips: ["request_policy:all_shards", "response_policy:all_succeeded"],
    }
    "swapdb" "index1:int index2:int" {
        summary: "Swaps the contents of two databases.",
        group: "server", since: "4.0.0", cost: "O(1)",
        arity: 3, flags: [WRITE FAST ALL_SHARDS], acl: [KEYSPACE DANGEROUS], keys: [],
        properties: [ReadsAllKeys WritesAllKeys],
        run: Engine(generic::swapdb), place: Primary, frees: Nothing,
    }
}
