//! Rows of the command table: expensive commands and keys.

use super::row::commands;
use crate::command::call::ServerCommand::{Help, Hotkeys, Slowlog};

commands! {
    "commandlog" "" {
        summary: "Shows slow commands, large requests and large replies.",
        group: "server", since: "8.1.0", cost: "",
        arity: -2, flags: [], acl: [], keys: [],
        run: Container, place: Node,
        subcommands: {
            "get" "count:int (SLOW | LARGE-REQUEST | LARGE-REPLY):type" {
                summary: "Returns the newest entries of a log.",
                group: "server", since: "8.1.0", cost: "O(N), N the number of entries",
                arity: 4, flags: [ADMIN LOADING STALE], acl: [], keys: [],
                run: Server(Slowlog), place: Read,
                tips: ["request_policy:all_nodes", "nondeterministic_output"],
                help: [
                    "GET <count> (SLOW|LARGE-REQUEST|LARGE-REPLY)",
                    "    Returns the newest entries of a log.",
                ],
            }
            "help" "" {
                summary: "Lists the subcommands of COMMANDLOG.",
                group: "server", since: "8.1.0", cost: "O(1)",
                arity: 2, flags: [LOADING STALE], acl: [], keys: [],
                run: Server(Help), place: Session,
            }
            "len" "(SLOW | LARGE-REQUEST | LARGE-REPLY):type" {
                summary: "Counts the entries of a log.",
                group: "server", since: "8.1.0", cost: "O(1)",
                arity: 3, flags: [ADMIN LOADING STALE], acl: [], keys: [],
                run: Server(Slowlog), place: Read,
                tips: [
                    "request_policy:all_nodes",
                    "response_policy:agg_sum",
                    "nondeterministic_output",
                ],
                help: ["LEN (SLOW|LARGE-REQUEST|LARGE-REPLY)", "    Counts the entries of a log."],
            }
            "reset" "(SLOW | LARGE-REQUEST | LARGE-REPLY):type" {
                summary: "Empties a log.",
                group: "server", since: "8.1.0", cost: "O(N), N the number of entries",
                arity: 3, flags: [ADMIN LOADING STALE], acl: [], keys: [],
                run: Server(Slowlog), place: Read,
                tips: ["request_policy:all_nodes", "response_policy:all_succeeded"],
                help: ["RESET (SLOW|LARGE-REQUEST|LARGE-REPLY)", "    Empties a log."],
            }
        },
    }
    "hotkeys" "" {
        summary: "Finds the keys that cause the most work or traffic.",
        group: "server", since: "8.6.0", cost: "",
        arity: -2, flags: [], acl: [], keys: [],
        run: Container, place: Node,
        subcommands: {
            "get" "" {
                summary: "Returns the results of hot key tracking.",
                group: "server", since: "8.6.0", cost: "O(N), N the number of entries",
                arity: 2, flags: [ADMIN NOSCRIPT], acl: [], keys: [],
                run: Server(Hotkeys), place: Read,
                tips: [
                    "nondeterministic_output",
                    "request_policy:special",
                    "response_policy:special",
                ],
                help: ["GET", "    Returns the results of hot key tracking."],
            }
            "help" "" {
                summary: "Lists the subcommands of HOTKEYS.",
                group: "server", since: "8.6.0", cost: "O(1)",
                arity: 2, flags: [LOADING STALE], acl: [], keys: [],
                run: Server(Help), place: Session,
            }
            "reset" "" {
                summary: "Discards the results after tracking has stopped.",
                group: "server", since: "8.6.0", cost: "O(N), N the number of entries",
                arity: 2, flags: [ADMIN NOSCRIPT], acl: [], keys: [],
                run: Server(Hotkeys), place: Read,
                tips: ["request_policy:special"],
                help: ["RESET", "    Discards the results after tracking has stopped."],
            }
            "start" "METRICS (count:int [CPU] [NET]):metrics [COUNT k:int] [DURATION \
                     seconds:int] [SAMPLE ratio:int] [SLOTS (count:int slot:int...):slots]" {
                summary: "Starts tracking hot keys by CPU time or network traffic.",
                group: "server", since: "8.6.0", cost: "O(1)",
                arity: -2, flags: [ADMIN NOSCRIPT], acl: [], keys: [],
                run: Server(Hotkeys), place: Read,
                tips: ["request_policy:special"],
                help: [
                    "START METRICS <count> [CPU] [NET] [<option> <value> ...]",
                    "    Starts tracking. The options are COUNT, DURATION, SAMPLE and SLOTS.",
                ],
            }
            "stop" "" {
                summary: "Stops tracking, and keeps the results.",
                group: "server", since: "8.6.0", cost: "O(1)",
                arity: 2, flags: [ADMIN NOSCRIPT], acl: [], keys: [],
                run: Server(Hotkeys), place: Read,
                tips: ["request_policy:special"],
                help: ["STOP", "    Stops tracking, and keeps the results."],
            }
        },
    }
}
