//! Rows of the command table: scripts and functions.

use super::row::commands;
use crate::command::call::ServerCommand::{Eval, Function, Help, Script};

commands! {
    "eval" "script numkeys:int [key...] [arg...]" {
        summary: "Runs a Lua script.",
        group: "scripting", since: "2.6.0", cost: "The sum of what the script does",
        arity: -3, flags: [NOSCRIPT STALE SKIP_MONITOR NO_MANDATORY_KEYS MAY_REPLICATE],
        acl: [SCRIPTING], keys: [counted(2, 1) [RW ACCESS UPDATE]],
        run: Server(Eval), place: Primary,
    }
    "eval_ro" "script numkeys:int [key...] [arg...]" {
        summary: "Runs a Lua script that only reads.",
        group: "scripting", since: "7.0.0", cost: "The sum of what the script does",
        arity: -3, flags: [NOSCRIPT STALE SKIP_MONITOR NO_MANDATORY_KEYS READONLY],
        acl: [SCRIPTING], keys: [counted(2, 1) [RO ACCESS]],
        run: Server(Eval), place: Read,
    }
    "evalsha" "sha1 numkeys:int [key...] [arg...]" {
        summary: "Runs a cached script.",
        group: "scripting", since: "2.6.0", cost: "The sum of what the script does",
        arity: -3, flags: [NOSCRIPT STALE SKIP_MONITOR NO_MANDATORY_KEYS MAY_REPLICATE],
        acl: [SCRIPTING], keys: [counted(2, 1) [RW ACCESS UPDATE]],
        properties: [CallsBySha],
        run: Server(Eval), place: Primary,
    }
    "evalsha_ro" "sha1 numkeys:int [key...] [arg...]" {
        summary: "Runs a cached script that only reads.",
        group: "scripting", since: "7.0.0", cost: "The sum of what the script does",
        arity: -3, flags: [NOSCRIPT STALE SKIP_MONITOR NO_MANDATORY_KEYS READONLY],
        acl: [SCRIPTING], keys: [counted(2, 1) [RO ACCESS]],
        properties: [CallsBySha],
        run: Server(Eval), place: Read,
    }
    "fcall" "function numkeys:int [key...] [arg...]" {
        summary: "Runs a function.",
        group: "scripting", since: "7.0.0", cost: "The sum of what the function does",
        arity: -3, flags: [NOSCRIPT STALE SKIP_MONITOR NO_MANDATORY_KEYS MAY_REPLICATE],
        acl: [SCRIPTING], keys: [counted(2, 1) [RW ACCESS UPDATE]],
        properties: [CallsFunction],
        run: Server(Eval), place: Primary,
    }
    "fcall_ro" "function numkeys:int [key...] [arg...]" {
        summary: "Runs a function that only reads.",
        group: "scripting", since: "7.0.0", cost: "The sum of what the function does",
        arity: -3, flags: [NOSCRIPT STALE SKIP_MONITOR NO_MANDATORY_KEYS READONLY],
        acl: [SCRIPTING], keys: [counted(2, 1) [RO ACCESS]],
        properties: [CallsFunction],
        run: Server(Eval), place: Read,
    }
    "function" "" {
        summary: "Manages the libraries of functions.",
        group: "scripting", since: "7.0.0", cost: "",
        arity: -2, flags: [], acl: [], keys: [],
        run: Container, place: Primary,
        subcommands: {
            "delete" "library-name" {
                summary: "Removes a library.",
                group: "scripting", since: "7.0.0", cost: "O(N), N the number of libraries",
                arity: 3, flags: [WRITE NOSCRIPT SYSTEM], acl: [SCRIPTING], keys: [],
                run: Server(Function), place: Primary, frees: Something,
                tips: ["request_policy:all_shards", "response_policy:all_succeeded"],
                help: ["DELETE <library>", "    Removes a library and its functions."],
            }
            "dump" "" {
                summary: "Returns all libraries as one payload.",
                group: "scripting", since: "7.0.0", cost: "O(N), N the length of the sources",
                arity: 2, flags: [NOSCRIPT], acl: [SCRIPTING], keys: [],
                properties: [LargeReply Repeatable],
                run: Server(Function), place: Read,
                help: ["DUMP", "    A payload for FUNCTION RESTORE."],
            }
            "flush" "[ASYNC | SYNC]:flush-type" {
                summary: "Removes all libraries.",
                group: "scripting", since: "7.0.0", cost: "O(N), N the number of functions",
                arity: -2, flags: [WRITE NOSCRIPT SYSTEM], acl: [SCRIPTING], keys: [],
                run: Server(Function), place: Primary, frees: Something,
                tips: ["request_policy:all_shards", "response_policy:all_succeeded"],
                help: ["FLUSH [ASYNC|SYNC]", "    Removes all libraries."],
            }
            "help" "" {
                summary: "Shows the forms of FUNCTION.",
                group: "scripting", since: "7.0.0", cost: "",
                arity: 2, flags: [LOADING STALE], acl: [SCRIPTING], keys: [],
                run: Server(Help), place: Session,
            }
            "kill" "" {
                summary: "Ends and undoes long functions.",
                group: "scripting", since: "7.0.0", cost: "O(N), N the changes of the functions",
                arity: 2, flags: [NOSCRIPT ALLOW_BUSY], acl: [SCRIPTING], keys: [],
                properties: [KillsScript],
                run: Server(Function), place: Read,
                tips: ["request_policy:all_shards", "response_policy:one_succeeded"],
                help: ["KILL", "    Ends the calls that have run for long, and undoes them."],
            }
            "list" "[LIBRARYNAME library-name-pattern] [WITHCODE]" {
                summary: "Describes the libraries.",
                group: "scripting", since: "7.0.0", cost: "O(N), N the number of functions",
                arity: -2, flags: [NOSCRIPT], acl: [SCRIPTING], keys: [],
                properties: [LargeReply Repeatable],
                run: Server(Function), place: Read,
                tips: ["nondeterministic_output_order"],
                help: ["LIST [LIBRARYNAME <pattern>] [WITHCODE]", "    Libraries and functions."],
            }
            "load" "[REPLACE] function-code" {
                summary: "Adds or replaces a library.",
                group: "scripting", since: "7.0.0", cost: "O(N), N the length of the source",
                arity: -3, flags: [WRITE DENYOOM NOSCRIPT SYSTEM], acl: [SCRIPTING], keys: [],
                run: Server(Function), place: Primary,
                tips: ["request_policy:all_shards", "response_policy:all_succeeded"],
                help: ["LOAD [REPLACE] <source>", "    Stores a library and returns its name."],
            }
            "restore" "serialized-value [FLUSH | APPEND | REPLACE]:policy" {
                summary: "Loads the libraries of a payload.",
                group: "scripting", since: "7.0.0", cost: "O(N), N the length of the sources",
                arity: -3, flags: [WRITE DENYOOM NOSCRIPT SYSTEM], acl: [SCRIPTING], keys: [],
                run: Server(Function), place: Primary,
                tips: ["request_policy:all_shards", "response_policy:all_succeeded"],
                help: ["RESTORE <payload> [FLUSH|APPEND|REPLACE]", "    Loads all or nothing."],
            }
            "stats" "" {
                summary: "Tells of the function that has run longest.",
                group: "scripting", since: "7.0.0", cost: "O(1)",
                arity: 2, flags: [NOSCRIPT ALLOW_BUSY], acl: [SCRIPTING], keys: [],
                properties: [Repeatable],
                run: Server(Function), place: Read,
                tips: [
                    "nondeterministic_output", "request_policy:all_shards",
                    "response_policy:special",
                ],
                help: ["STATS", "    A call that runs, and the counts of libraries and functions."],
            }
        },
    }
    "script" "" {
        summary: "Manages the cache of scripts, and scripts that run.",
        group: "scripting", since: "2.6.0", cost: "",
        arity: -2, flags: [], acl: [], keys: [],
        run: Container, place: Primary,
        subcommands: {
            "debug" "YES|SYNC|NO" {
                summary: "Says that there is no debugger.",
                group: "scripting", since: "3.2.0", cost: "O(1)",
                arity: 3, flags: [NOSCRIPT], acl: [SCRIPTING], keys: [],
                run: Server(Script), place: Session,
                help: ["DEBUG NO", "    Does nothing: there is no debugger."],
            }
            "exists" "sha1..." {
                summary: "Tells which scripts are cached.",
                group: "scripting", since: "2.6.0", cost: "O(N), N the number of names",
                arity: -3, flags: [NOSCRIPT STALE], acl: [SCRIPTING], keys: [],
                properties: [Repeatable],
                run: Server(Script), place: Primary,
                tips: ["request_policy:all_shards", "response_policy:agg_logical_and"],
                help: ["EXISTS <sha1> [<sha1> ...]", "    1 for each script in the cache, else 0."],
            }
            "flush" "[ASYNC | SYNC]:flush-type" {
                summary: "Empties the cache of scripts.",
                group: "scripting", since: "2.6.0", cost: "O(N), N the number of scripts",
                arity: -2, flags: [NOSCRIPT STALE], acl: [SCRIPTING], keys: [],
                run: Server(Script), place: Primary,
                tips: ["request_policy:all_nodes", "response_policy:all_succeeded"],
                help: ["FLUSH [ASYNC|SYNC]", "    Empties the cache."],
            }
            "help" "" {
                summary: "Shows the forms of SCRIPT.",
                group: "scripting", since: "5.0.0", cost: "",
                arity: 2, flags: [LOADING STALE], acl: [SCRIPTING], keys: [],
                run: Server(Help), place: Session,
            }
            "kill" "" {
                summary: "Ends and undoes long scripts.",
                group: "scripting", since: "2.6.0", cost: "O(N), N the changes of the scripts",
                arity: 2, flags: [NOSCRIPT ALLOW_BUSY], acl: [SCRIPTING], keys: [],
                properties: [KillsScript],
                run: Server(Script), place: Read,
                tips: ["request_policy:all_shards", "response_policy:one_succeeded"],
                help: ["KILL", "    Ends the scripts that have run for long, and undoes them."],
            }
            "load" "script" {
                summary: "Puts a script into the cache.",
                group: "scripting", since: "2.6.0", cost: "O(N), N the length of the script",
                arity: 3, flags: [NOSCRIPT STALE], acl: [SCRIPTING], keys: [],
                properties: [Repeatable],
                run: Server(Script), place: Primary,
                tips: ["request_policy:all_nodes", "response_policy:all_succeeded"],
                help: ["LOAD <script>", "    Caches a script and returns its SHA-1."],
            }
            "show" "sha1" {
                summary: "Returns a cached script.",
                group: "scripting", since: "8.0.0", cost: "O(1)",
                arity: 3, flags: [NOSCRIPT STALE], acl: [SCRIPTING], keys: [],
                run: Server(Script), place: Primary,
                help: ["SHOW <sha1>", "    The source of a cached script."],
            }
        },
    }
}
