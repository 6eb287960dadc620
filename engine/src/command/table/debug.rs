//! Rows of the command table: DEBUG, whose subcommands COMMAND does not show.

use super::row::commands;
use crate::command::call::ServerCommand::{Debug, Help};
use crate::command::debug;

commands! {
    "debug" "" {
        summary: "Provides diagnostic and testing subcommands for developers.",
        group: "server", since: "1.0.0", cost: "",
        arity: -2, flags: [ADMIN NOSCRIPT LOADING STALE PROTECTED], acl: [], keys: [],
        run: Container, place: Node,
        subcommands: {
            "active-cores" "" {
                summary: "Tries once to change the number of active cores.",
                group: "server", since: "1.0.0", cost: "",
                arity: 3, flags: [ADMIN NOSCRIPT LOADING STALE PROTECTED], acl: [], keys: [],
                run: Server(Debug), place: Node,
                help: [
                    "ACTIVE-CORES <count>",
                    "    Tries once to change the number of active cores. INFO shows the result.",
                ],
            }
            "digest" "" {
                summary: "Returns a digest of all data.",
                group: "server", since: "1.0.0", cost: "",
                arity: 2, flags: [ADMIN NOSCRIPT LOADING STALE PROTECTED ALL_SHARDS], acl: [],
                keys: [],
                run: Engine(debug::digest), place: Node,
                help: [
                    "DIGEST",
                    "    Returns a digest of all data. Identical data has the same digest.",
                ],
            }
            "digest-value" "" {
                summary: "Returns digests of values.",
                group: "server", since: "1.0.0", cost: "O(N), N the number of keys",
                arity: -2, flags: [ADMIN NOSCRIPT LOADING STALE PROTECTED], acl: [],
                keys: [rest(2) [RO]],
                run: Engine(debug::digest_value), place: Node,
                help: [
                    "DIGEST-VALUE <key> [<key> ...]",
                    "    Returns a digest of the value of each given key.",
                ],
            }
            "error" "" {
                summary: "Returns the given text as an error reply.",
                group: "server", since: "1.0.0", cost: "",
                arity: 3, flags: [ADMIN NOSCRIPT LOADING STALE PROTECTED], acl: [], keys: [],
                run: Server(Debug), place: Node,
                help: ["ERROR <text>", "    Returns the given text as an error reply."],
            }
            "help" "" {
                summary: "Lists the subcommands of DEBUG.",
                group: "server", since: "1.0.0", cost: "",
                arity: 2, flags: [ADMIN NOSCRIPT LOADING STALE PROTECTED], acl: [], keys: [],
                run: Server(Help), place: Session,
            }
            "listpack" "" {
                summary: "Describes a value that has the listpack encoding.",
                group: "server", since: "1.0.0", cost: "",
                arity: 3, flags: [ADMIN NOSCRIPT LOADING STALE PROTECTED], acl: [],
                keys: [one(2) [RO]],
                run: Engine(debug::listpack), place: Node,
                help: ["LISTPACK <key>", "    Describes a value that has the listpack encoding."],
            }
            "loadaof" "" {
                summary: "Serializes and reloads all data, as RELOAD does.",
                group: "server", since: "1.0.0", cost: "",
                arity: 2, flags: [ADMIN NOSCRIPT LOADING STALE PROTECTED ALL_SHARDS], acl: [],
                keys: [],
                properties: [ReloadsData],
                run: Engine(debug::reload), place: Node,
                help: ["LOADAOF", "    Serializes and reloads all data, as RELOAD does."],
            }
            "log" "" {
                summary: "Writes a line to the log.",
                group: "server", since: "1.0.0", cost: "",
                arity: 3, flags: [ADMIN NOSCRIPT LOADING STALE PROTECTED], acl: [], keys: [],
                run: Server(Debug), place: Node,
                help: ["LOG <text>", "    Writes a line to the server's log."],
            }
            "object" "" {
                summary: "Describes a key and its value.",
                group: "server", since: "1.0.0", cost: "",
                arity: -3, flags: [ADMIN NOSCRIPT LOADING STALE PROTECTED], acl: [],
                keys: [one(2) [RO]],
                run: Engine(debug::object), place: Node,
                help: ["OBJECT <key> [FAST]", "    Describes how a key is stored in memory."],
            }
            "populate" "" {
                summary: "Creates numbered keys for testing.",
                group: "server", since: "1.0.0", cost: "",
                arity: -3, flags: [WRITE DENYOOM ADMIN NOSCRIPT LOADING STALE PROTECTED ALL_SHARDS],
                acl: [], keys: [],
                run: Engine(debug::populate), place: Primary,
                help: [
                    "POPULATE <count> [<prefix>] [<size>]",
                    "    Creates <count> keys, named prefix:number.",
                ],
            }
            "protocol" "" {
                summary: "Returns a sample reply of the given RESP type.",
                group: "server", since: "1.0.0", cost: "",
                arity: 3, flags: [ADMIN NOSCRIPT LOADING STALE PROTECTED], acl: [], keys: [],
                run: Server(Debug), place: Node,
                help: [
                    "PROTOCOL <type>",
                    "    Returns a sample reply of the given type: string, integer, double,",
                    "    bignum, null, array, set, map, attrib, push, verbatim, true, false.",
                ],
            }
            "quicklist-packed-threshold" "" {
                summary: "Sets the size at which a list element is stored in its own node.",
                group: "server", since: "1.0.0", cost: "",
                arity: 3, flags: [ADMIN NOSCRIPT LOADING STALE PROTECTED], acl: [], keys: [],
                run: Server(Debug), place: Node,
                help: [
                    "QUICKLIST-PACKED-THRESHOLD <size>",
                    "    Sets the size at which a list element is stored in its own node.",
                    "    A size of 0 restores the default.",
                ],
            }
            "reload" "" {
                summary: "Serializes every value and loads it back.",
                group: "server", since: "1.0.0", cost: "",
                arity: -2, flags: [ADMIN NOSCRIPT LOADING STALE PROTECTED ALL_SHARDS], acl: [],
                keys: [],
                properties: [ReloadsData],
                run: Engine(debug::reload), place: Node,
                help: [
                    "RELOAD [NOSAVE] [NOFLUSH] [MERGE]",
                    "    Serializes every value and loads it back. The options have no effect.",
                ],
            }
            "set-active-expire" "" {
                summary: "Enables or disables the background deletion of expired keys.",
                group: "server", since: "1.0.0", cost: "",
                arity: 3, flags: [ADMIN NOSCRIPT LOADING STALE PROTECTED], acl: [], keys: [],
                run: Server(Debug), place: Node,
                help: [
                    "SET-ACTIVE-EXPIRE (0|1)",
                    "    Enables or disables the background deletion of expired keys.",
                ],
            }
            "set-disable-deny-scripts" "" {
                summary: "Controls whether scripts may call DEBUG.",
                group: "server", since: "7.0.0", cost: "",
                arity: 3, flags: [ADMIN NOSCRIPT LOADING STALE PROTECTED], acl: [], keys: [],
                run: Server(Debug), place: Node,
                help: [
                    "SET-DISABLE-DENY-SCRIPTS (0|1)",
                    "    Controls whether scripts may call DEBUG.",
                ],
            }
            "sleep" "" {
                summary: "Blocks this core for the given number of seconds.",
                group: "server", since: "1.0.0", cost: "",
                arity: 3, flags: [ADMIN NOSCRIPT LOADING STALE PROTECTED], acl: [], keys: [],
                run: Server(Debug), place: Node,
                help: [
                    "SLEEP <seconds>",
                    "    Blocks this core and its clients for the given number of seconds.",
                ],
            }
            "spin" "" {
                summary: "Runs a busy loop on this core for the given number of seconds.",
                group: "server", since: "1.0.0", cost: "",
                arity: 3, flags: [ADMIN NOSCRIPT LOADING STALE PROTECTED], acl: [], keys: [],
                run: Server(Debug), place: Node,
                help: [
                    "SPIN <seconds>",
                    "    Blocks this core as SLEEP does, but in a busy loop that uses CPU time.",
                ],
            }
            "stringmatch-len" "" {
                summary: "Tests whether a string matches a glob-style pattern.",
                group: "server", since: "1.0.0", cost: "",
                arity: 4, flags: [ADMIN NOSCRIPT LOADING STALE PROTECTED], acl: [], keys: [],
                run: Server(Debug), place: Node,
                help: [
                    "STRINGMATCH-LEN <pattern> <text>",
                    "    Tests whether a string matches a glob-style pattern.",
                ],
            }
        },
    }
}
