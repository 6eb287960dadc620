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
        summary: "Runs a read-only Lua script.",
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
        summary: "Runs a cached script in read-only mode.",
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
        summary: "Runs a read-only function.",
        group: "scripting", since: "7.0.0", cost: "The sum of what the function does",
        arity: -3, flags: [NOSCRIPT STALE SKIP_MONITOR NO_MANDATORY_KEYS READONLY],
        acl: [SCRIPTING], keys: [counted(2, 1) [RO ACCESS]],
        properties: [CallsFunction],
        run: Server(Eval), place: Read,
    }
    "function" "" {
        summary: "Manages function libraries.",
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
                summary: "Serializes all libraries into one payload.",
                group: "scripting", since: "7.0.0", cost: "O(N), N the length of the sources",
                arity: 2, flags: [NOSCRIPT], acl: [SCRIPTING], keys: [],
                properties: [LargeReply Repeatable],
                run: Server(Function), place: Read,
                help: ["DUMP", "    Serializes all libraries into a payload for FUNCTION RESTORE."],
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
                summary: "Lists the subcommands of FUNCTION.",
                group: "scripting", since: "7.0.0", cost: "",
                arity: 2, flags: [LOADING STALE], acl: [SCRIPTING], keys: [],
                run: Server(Help), place: Session,
            }
            "kill" "" {
                summary: "Terminates long-running functions and rolls back their writes.",
                group: "scripting", since: "7.0.0", cost: "O(N), N the changes of the functions",
                arity: 2, flags: [NOSCRIPT ALLOW_BUSY], acl: [SCRIPTING], keys: [],
                properties: [KillsScript],
                run: Server(Function), place: Read,
                tips: ["request_policy:all_shards", "response_policy:one_succeeded"],
                help: [
                    "KILL",
                    "    Terminates long-running functions and rolls back their writes.",
                ],
            }
            "list" "[LIBRARYNAME library-name-pattern] [WITHCODE]" {
                summary: "Describes the libraries.",
                group: "scripting", since: "7.0.0", cost: "O(N), N the number of functions",
                arity: -2, flags: [NOSCRIPT], acl: [SCRIPTING], keys: [],
                properties: [LargeReply Repeatable],
                run: Server(Function), place: Read,
                tips: ["nondeterministic_output_order"],
                help: [
                    "LIST [LIBRARYNAME <pattern>] [WITHCODE]",
                    "    Lists the libraries and their functions.",
                ],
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
                summary: "Restores libraries from a payload that FUNCTION DUMP returned.",
                group: "scripting", since: "7.0.0", cost: "O(N), N the length of the sources",
                arity: -3, flags: [WRITE DENYOOM NOSCRIPT SYSTEM], acl: [SCRIPTING], keys: [],
                run: Server(Function), place: Primary,
                tips: ["request_policy:all_shards", "response_policy:all_succeeded"],
                help: [
                    "RESTORE <payload> [FLUSH|APPEND|REPLACE]",
                    "    Restores the libraries in a payload atomically.",
                ],
            }
            "stats" "" {
                summary: "Reports the longest-running call and library statistics.",
                group: "scripting", since: "7.0.0", cost: "O(1)",
                arity: 2, flags: [NOSCRIPT ALLOW_BUSY], acl: [SCRIPTING], keys: [],
                properties: [Repeatable],
                run: Server(Function), place: Read,
                tips: [
                    "nondeterministic_output", "request_policy:all_shards",
                    "response_policy:special",
                ],
                help: [
                    "STATS",
                    "    Reports the longest-running call, and library and function counts.",
                ],
            }
        },
    }
    "script" "" {
        summary: "Manages the script cache and running scripts.",
        group: "scripting", since: "2.6.0", cost: "",
        arity: -2, flags: [], acl: [], keys: [],
        run: Container, place: Primary,
        subcommands: {
            "debug" "YES|SYNC|NO" {
                summary: "Accepts only NO, because Quoring has no script debugger.",
                group: "scripting", since: "3.2.0", cost: "O(1)",
                arity: 3, flags: [NOSCRIPT], acl: [SCRIPTING], keys: [],
                run: Server(Script), place: Session,
                help: ["DEBUG NO", "    Does nothing: there is no debugger."],
            }
            "exists" "sha1..." {
                summary: "Checks which of the given scripts are cached.",
                group: "scripting", since: "2.6.0", cost: "O(N), N the number of names",
                arity: -3, flags: [NOSCRIPT STALE], acl: [SCRIPTING], keys: [],
                properties: [Repeatable],
                run: Server(Script), place: Primary,
                tips: ["request_policy:all_shards", "response_policy:agg_logical_and"],
                help: [
                    "EXISTS <sha1> [<sha1> ...]",
                    "    Returns 1 for each script that is cached, and 0 for each that is not.",
                ],
            }
            "flush" "[ASYNC | SYNC]:flush-type" {
                summary: "Clears the script cache.",
                group: "scripting", since: "2.6.0", cost: "O(N), N the number of scripts",
                arity: -2, flags: [NOSCRIPT STALE], acl: [SCRIPTING], keys: [],
                run: Server(Script), place: Primary,
                tips: ["request_policy:all_nodes", "response_policy:all_succeeded"],
                help: ["FLUSH [ASYNC|SYNC]", "    Empties the cache."],
            }
            "help" "" {
                summary: "Lists the subcommands of SCRIPT.",
                group: "scripting", since: "5.0.0", cost: "",
                arity: 2, flags: [LOADING STALE], acl: [SCRIPTING], keys: [],
                run: Server(Help), place: Session,
            }
            "kill" "" {
                summary: "Terminates long-running scripts and rolls back their writes.",
                group: "scripting", since: "2.6.0", cost: "O(N), N the changes of the scripts",
                arity: 2, flags: [NOSCRIPT ALLOW_BUSY], acl: [SCRIPTING], keys: [],
                properties: [KillsScript],
                run: Server(Script), place: Read,
                tips: ["request_policy:all_shards", "response_policy:one_succeeded"],
                help: ["KILL", "    Terminates long-running scripts and rolls back their writes."],
            }
            "load" "script" {
                summary: "Adds a script to the cache and returns its SHA-1 digest.",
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
                help: ["SHOW <sha1>", "    Returns the source of a cached script."],
            }
        },
    }
}
