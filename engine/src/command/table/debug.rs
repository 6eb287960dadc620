//! Rows of the command table: DEBUG, whose subcommands COMMAND does not show.

use super::row::commands;
use crate::command::call::ServerCommand::{Debug, Help};
use crate::command::debug;

commands! {
    "debug" "" {
        summary: "Inspects internals, for developers.",
        group: "server", since: "1.0.0", cost: "",
        arity: -2, flags: [ADMIN NOSCRIPT LOADING STALE PROTECTED], acl: [], keys: [],
        run: Container, place: Node,
        subcommands: {
            "digest" "" {
                summary: "Returns a digest of all data.",
                group: "server", since: "1.0.0", cost: "",
                arity: 2, flags: [ADMIN NOSCRIPT LOADING STALE PROTECTED ALL_SHARDS], acl: [],
                keys: [],
                run: Engine(debug::digest), place: Node,
                help: ["DIGEST", "    A digest of all data, equal for equal data."],
            }
            "digest-value" "" {
                summary: "Returns digests of values.",
                group: "server", since: "1.0.0", cost: "O(N), N the number of keys",
                arity: -2, flags: [ADMIN NOSCRIPT LOADING STALE PROTECTED], acl: [],
                keys: [rest(2) [RO]],
                run: Engine(debug::digest_value), place: Node,
                help: ["DIGEST-VALUE <key> [<key> ...]", "    Digests of these keys' values."],
            }
            "error" "" {
                summary: "Answers with an error.",
                group: "server", since: "1.0.0", cost: "",
                arity: 3, flags: [ADMIN NOSCRIPT LOADING STALE PROTECTED], acl: [], keys: [],
                run: Server(Debug), place: Node,
                help: ["ERROR <text>", "    Answers with this error."],
            }
            "help" "" {
                summary: "Shows the forms of DEBUG.",
                group: "server", since: "1.0.0", cost: "",
                arity: 2, flags: [ADMIN NOSCRIPT LOADING STALE PROTECTED], acl: [], keys: [],
                run: Server(Help), place: Session,
            }
            "listpack" "" {
                summary: "Describes the packed form of a value.",
                group: "server", since: "1.0.0", cost: "",
                arity: 3, flags: [ADMIN NOSCRIPT LOADING STALE PROTECTED], acl: [],
                keys: [one(2) [RO]],
                run: Engine(debug::listpack), place: Node,
                help: ["LISTPACK <key>", "    What the packed form of a value holds."],
            }
            "loadaof" "" {
                summary: "As RELOAD.",
                group: "server", since: "1.0.0", cost: "",
                arity: 2, flags: [ADMIN NOSCRIPT LOADING STALE PROTECTED ALL_SHARDS], acl: [],
                keys: [],
                properties: [ReloadsData],
                run: Engine(debug::reload), place: Node,
                help: ["LOADAOF", "    The same as RELOAD."],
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
                help: ["OBJECT <key> [FAST]", "    How a key lies in memory."],
            }
            "populate" "" {
                summary: "Makes keys.",
                group: "server", since: "1.0.0", cost: "",
                arity: -3, flags: [WRITE DENYOOM ADMIN NOSCRIPT LOADING STALE PROTECTED ALL_SHARDS],
                acl: [], keys: [],
                run: Engine(debug::populate), place: Primary,
                help: [
                    "POPULATE <count> [<prefix>] [<size>]",
                    "    Makes so many keys, named prefix:number.",
                ],
            }
            "protocol" "" {
                summary: "Answers with a value of a type.",
                group: "server", since: "1.0.0", cost: "",
                arity: 3, flags: [ADMIN NOSCRIPT LOADING STALE PROTECTED], acl: [], keys: [],
                run: Server(Debug), place: Node,
                help: [
                    "PROTOCOL <type>",
                    "    Answers with a value of a type: string, integer, double, bignum, null, array,",
                    "    set, map, attrib, push, verbatim, true, false.",
                ],
            }
            "quicklist-packed-threshold" "" {
                summary: "Sets from which size on an element has a node of its own.",
                group: "server", since: "1.0.0", cost: "",
                arity: 3, flags: [ADMIN NOSCRIPT LOADING STALE PROTECTED], acl: [], keys: [],
                run: Server(Debug), place: Node,
                help: [
                    "QUICKLIST-PACKED-THRESHOLD <size>",
                    "    From which size on an item of a list has a node of its own; 0 for the default.",
                ],
            }
            "reload" "" {
                summary: "Rebuilds all data from their images.",
                group: "server", since: "1.0.0", cost: "",
                arity: -2, flags: [ADMIN NOSCRIPT LOADING STALE PROTECTED ALL_SHARDS], acl: [],
                keys: [],
                properties: [ReloadsData],
                run: Engine(debug::reload), place: Node,
                help: [
                    "RELOAD [NOSAVE] [NOFLUSH] [MERGE]",
                    "    Writes every value as its image and reads it back. The options change nothing.",
                ],
            }
            "set-active-expire" "" {
                summary: "Turns the deletion of expired keys off or on.",
                group: "server", since: "1.0.0", cost: "",
                arity: 3, flags: [ADMIN NOSCRIPT LOADING STALE PROTECTED], acl: [], keys: [],
                run: Server(Debug), place: Node,
                help: [
                    "SET-ACTIVE-EXPIRE (0|1)",
                    "    Whether keys whose time is over are deleted without being asked for.",
                ],
            }
            "set-disable-deny-scripts" "" {
                summary: "Lets scripts call DEBUG, or not.",
                group: "server", since: "7.0.0", cost: "",
                arity: 3, flags: [ADMIN NOSCRIPT LOADING STALE PROTECTED], acl: [], keys: [],
                run: Server(Debug), place: Node,
                help: ["SET-DISABLE-DENY-SCRIPTS (0|1)", "    Whether scripts may call DEBUG."],
            }
            "sleep" "" {
                summary: "Lets this core do nothing.",
                group: "server", since: "1.0.0", cost: "",
                arity: 3, flags: [ADMIN NOSCRIPT LOADING STALE PROTECTED], acl: [], keys: [],
                run: Server(Debug), place: Node,
                help: ["SLEEP <seconds>", "    Holds up this core and its clients."],
            }
            "spin" "" {
                summary: "Keeps this core busy with one long turn.",
                group: "server", since: "1.0.0", cost: "",
                arity: 3, flags: [ADMIN NOSCRIPT LOADING STALE PROTECTED], acl: [], keys: [],
                run: Server(Debug), place: Node,
                help: ["SPIN <seconds>", "    Like SLEEP, but the core uses its processor."],
            }
            "stringmatch-len" "" {
                summary: "Matches a pattern.",
                group: "server", since: "1.0.0", cost: "",
                arity: 4, flags: [ADMIN NOSCRIPT LOADING STALE PROTECTED], acl: [], keys: [],
                run: Server(Debug), place: Node,
                help: ["STRINGMATCH-LEN <pattern> <text>", "    Whether a text matches a pattern."],
            }
        },
    }
}
