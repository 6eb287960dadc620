//! Rows of the command table: monitoring and administration.

use super::row::commands;
use crate::command::call::ServerCommand::{
    Asking, Bgsave, Help, Lastsave, Latency, Lolwut, Memory, Role, Save, Slowlog, Wait, Waitaof,
};
use crate::command::memory;
use crate::command::spec::last_word;

commands! {
    "asking" "" {
        summary: "Allows the next command to access a slot that is being migrated.",
        group: "cluster", since: "3.0.0", cost: "O(1)",
        arity: 1, flags: [FAST], acl: [CONNECTION], keys: [],
        run: Server(Asking), place: SessionChange,
    }
    "bgsave" "[SCHEDULE | CANCEL]:operation" {
        summary: "Starts a checkpoint of every shard in the background.",
        group: "server", since: "1.0.0", cost: "O(1)",
        arity: -1, flags: [NO_ASYNC_LOADING ADMIN NOSCRIPT], acl: [], keys: [],
        run: Server(Bgsave), place: Node,
    }
    "save" "" {
        summary: "Writes a checkpoint of every shard.",
        group: "server", since: "1.0.0", cost: "O(N), N the number of keys in all databases",
        arity: 1, flags: [NO_ASYNC_LOADING ADMIN NOSCRIPT NO_MULTI], acl: [], keys: [],
        run: Server(Save), place: Node,
    }
    "lastsave" "" {
        summary: "Returns the Unix time of the last checkpoint.",
        group: "server", since: "1.0.0", cost: "O(1)",
        arity: 1, flags: [LOADING STALE FAST], acl: [ADMIN DANGEROUS], keys: [],
        run: Server(Lastsave), place: Node, tips: ["nondeterministic_output"],
    }
    "latency" "" {
        summary: "Reports latency spikes and command latency statistics.",
        group: "server", since: "2.8.13", cost: "",
        arity: -2, flags: [], acl: [], keys: [],
        run: Container, place: Node,
        subcommands: {
            "doctor" "" {
                summary: "Describes the recorded latency spikes in plain text.",
                group: "server", since: "2.8.13", cost: "O(1)",
                arity: 2, flags: [ADMIN NOSCRIPT LOADING STALE], acl: [], keys: [],
                run: Server(Latency), place: Node,
                tips: [
                    "nondeterministic_output",
                    "request_policy:all_nodes",
                    "response_policy:special",
                ],
                help: ["DOCTOR", "    Describes the recorded latency spikes in plain text."],
            }
            "graph" "event" {
                summary: "Draws a text chart of an event's latency history.",
                group: "server", since: "2.8.13", cost: "O(1)",
                arity: 3, flags: [ADMIN NOSCRIPT LOADING STALE], acl: [], keys: [],
                run: Server(Latency), place: Node,
                tips: [
                    "nondeterministic_output",
                    "request_policy:all_nodes",
                    "response_policy:special",
                ],
                help: ["GRAPH <event>", "    Draws a text chart of an event's latency history."],
            }
            "help" "" {
                summary: "Lists the subcommands of LATENCY.",
                group: "server", since: "2.8.13", cost: "O(1)",
                arity: 2, flags: [LOADING STALE], acl: [], keys: [],
                run: Server(Help), place: Session,
            }
            "histogram" "[command...]" {
                summary: "Returns a latency histogram for each command.",
                group: "server", since: "7.0.0", cost: "O(N), N the commands with a histogram",
                arity: -2, flags: [ADMIN NOSCRIPT LOADING STALE], acl: [], keys: [],
                run: Server(Latency), place: Node,
                tips: [
                    "nondeterministic_output",
                    "request_policy:all_nodes",
                    "response_policy:special",
                ],
                help: [
                    "HISTOGRAM [<command> ...]",
                    "    Returns a latency histogram per command (needs latency-tracking yes).",
                ],
            }
            "history" "event" {
                summary: "Returns the recorded latency samples of an event.",
                group: "server", since: "2.8.13", cost: "O(1)",
                arity: 3, flags: [ADMIN NOSCRIPT LOADING STALE], acl: [], keys: [],
                run: Server(Latency), place: Node,
                tips: [
                    "nondeterministic_output",
                    "request_policy:all_nodes",
                    "response_policy:special",
                ],
                help: ["HISTORY <event>", "    Returns the recorded latency samples of an event."],
            }
            "latest" "" {
                summary: "Returns the latest and the maximum latency of each event.",
                group: "server", since: "2.8.13", cost: "O(1)",
                arity: 2, flags: [ADMIN NOSCRIPT LOADING STALE], acl: [], keys: [],
                run: Server(Latency), place: Node,
                tips: [
                    "nondeterministic_output",
                    "request_policy:all_nodes",
                    "response_policy:special",
                ],
                help: ["LATEST", "    Returns the latest and the maximum latency of each event."],
            }
            "reset" "[event...]" {
                summary: "Clears the latency history of the given events, or of all events.",
                group: "server", since: "2.8.13", cost: "O(1)",
                arity: -2, flags: [ADMIN NOSCRIPT LOADING STALE], acl: [], keys: [],
                run: Server(Latency), place: Node,
                tips: ["request_policy:all_nodes", "response_policy:agg_sum"],
                help: [
                    "RESET [<event> ...]",
                    "    Clears the latency history of the given events, or of all events.",
                ],
            }
        },
    }
    "lolwut" "[VERSION version:int]" {
        summary: "Returns a generated picture and the server version.",
        group: "server", since: "5.0.0", cost: "O(1)",
        arity: -1, flags: [READONLY FAST], acl: [], keys: [],
        run: Server(Lolwut), place: Node,
    }
    "memory" "" {
        summary: "Reports on memory usage.",
        group: "server", since: "4.0.0", cost: "",
        arity: -2, flags: [], acl: [], keys: [],
        run: Container, place: Node,
        subcommands: {
            "doctor" "" {
                summary: "Describes possible memory problems in plain text.",
                group: "server", since: "4.0.0", cost: "O(1)",
                arity: 2, flags: [], acl: [], keys: [],
                run: Server(Memory), place: Node,
                tips: [
                    "nondeterministic_output",
                    "request_policy:all_shards",
                    "response_policy:special",
                ],
                help: ["DOCTOR", "    Describes possible memory problems in plain text."],
            }
            "help" "" {
                summary: "Lists the subcommands of MEMORY.",
                group: "server", since: "4.0.0", cost: "O(1)",
                arity: 2, flags: [LOADING STALE], acl: [], keys: [],
                run: Server(Help), place: Session,
            }
            "malloc-stats" "" {
                summary: "Returns the memory allocator's own statistics report.",
                group: "server", since: "4.0.0",
                cost: "O(1) and at most O(N), N the allocator's pages",
                arity: 2, flags: [], acl: [], keys: [],
                run: Server(Memory), place: Node,
                tips: [
                    "nondeterministic_output",
                    "request_policy:all_shards",
                    "response_policy:special",
                ],
                help: ["MALLOC-STATS", "    Returns the memory allocator's own statistics report."],
            }
            "purge" "" {
                summary: "Releases unused memory to the operating system.",
                group: "server", since: "4.0.0", cost: "O(1)",
                arity: 2, flags: [], acl: [], keys: [],
                run: Server(Memory), place: Node,
                tips: ["request_policy:all_shards", "response_policy:all_succeeded"],
                help: ["PURGE", "    Releases unused memory to the operating system."],
            }
            "stats" "" {
                summary: "Returns memory usage statistics.",
                group: "server", since: "4.0.0", cost: "O(1)",
                arity: 2, flags: [], acl: [], keys: [],
                run: Server(Memory), place: Node,
                tips: [
                    "nondeterministic_output",
                    "request_policy:all_shards",
                    "response_policy:special",
                ],
                help: ["STATS", "    Returns memory usage statistics."],
            }
            "usage" "key [SAMPLES count:int]" {
                summary: "Returns the number of bytes that a key and its value occupy.",
                group: "server", since: "4.0.0", cost: "O(N), N the parts of the value",
                arity: -3, flags: [READONLY], acl: [], keys: [one(2) [RO]],
                properties: [IgnoresValues],
                run: Engine(memory::usage), place: Read,
                help: [
                    "USAGE <key> [SAMPLES <count>]",
                    "    Returns the exact size of a key and its value in bytes, regardless",
                    "    of the SAMPLES count.",
                ],
            }
        },
    }
    "readonly" "" {
        summary: "Allows a follower to serve this connection's reads itself.",
        group: "cluster", since: "3.0.0", cost: "O(1)",
        arity: 1, flags: [LOADING STALE FAST], acl: [CONNECTION], keys: [],
        run: Server(Asking), place: SessionChange,
    }
    "readwrite" "" {
        summary: "Cancels the effect of READONLY on this connection.",
        group: "cluster", since: "3.0.0", cost: "O(1)",
        arity: 1, flags: [LOADING STALE FAST], acl: [CONNECTION], keys: [],
        run: Server(Asking), place: SessionChange,
    }
    "role" "" {
        summary: "Returns the replication role of this node.",
        group: "server", since: "2.8.12", cost: "O(1)",
        arity: 1, flags: [NOSCRIPT LOADING STALE FAST], acl: [ADMIN DANGEROUS], keys: [],
        run: Server(Role), place: Node,
    }
    "slowlog" "" {
        summary: "Reads or clears the log of slow commands.",
        group: "server", since: "2.2.12", cost: "",
        arity: -2, flags: [], acl: [], keys: [],
        run: Container, place: Node,
        subcommands: {
            "get" "[count:int]" {
                summary: "Returns the most recent slow log entries.",
                group: "server", since: "2.2.12", cost: "O(N), N the number of entries",
                arity: -2, flags: [ADMIN LOADING STALE], acl: [], keys: [],
                run: Server(Slowlog), place: Node,
                tips: ["request_policy:all_nodes", "nondeterministic_output"],
                help: [
                    "GET [<count>]",
                    "    Returns the most recent entries: 10 by default, or all for -1.",
                    "    Each has an ID, timestamp, duration in microseconds, arguments,",
                    "    client address and client name.",
                ],
            }
            "help" "" {
                summary: "Lists the subcommands of SLOWLOG.",
                group: "server", since: "6.2.0", cost: "",
                arity: 2, flags: [LOADING STALE], acl: [], keys: [],
                run: Server(Help), place: Session,
            }
            "len" "" {
                summary: "Counts the entries in the slow log.",
                group: "server", since: "2.2.12", cost: "O(1)",
                arity: 2, flags: [ADMIN LOADING STALE], acl: [], keys: [],
                run: Server(Slowlog), place: Node,
                tips: [
                    "request_policy:all_nodes",
                    "response_policy:agg_sum",
                    "nondeterministic_output",
                ],
                help: ["LEN", "    Counts the entries in the slow log."],
            }
            "reset" "" {
                summary: "Clears the slow log.",
                group: "server", since: "2.2.12", cost: "O(N), N the number of entries",
                arity: 2, flags: [ADMIN LOADING STALE], acl: [], keys: [],
                run: Server(Slowlog), place: Node,
                tips: ["request_policy:all_nodes", "response_policy:all_succeeded"],
                help: ["RESET", "    Clears the slow log."],
            }
            "stages" "[count:int]" {
                summary: "Returns recent slow writes, with the time spent in each stage.",
                group: "server", since: "7.2.4", cost: "O(N), N the number of entries",
                arity: -2, flags: [ADMIN LOADING STALE], acl: [], keys: [],
                run: Server(Slowlog), place: Node,
                tips: ["request_policy:all_nodes", "nondeterministic_output"],
                help: [
                    "STAGES [<count>]",
                    "    Returns recent slow writes, with the microseconds spent in each stage:",
                    "    queue, run, log, quorum and send. The count works as in GET.",
                ],
            }
        },
    }
    "wait" "numreplicas:int timeout:int" {
        summary: "Blocks until replicas have stored this connection's writes.",
        group: "generic", since: "3.0.0", cost: "O(1)",
        arity: 3, flags: [BLOCKING], acl: [CONNECTION], keys: [],
        run: Server(Wait), place: Primary, timeout: Millis(last_word),
        tips: ["request_policy:all_shards", "response_policy:agg_min"],
    }
    "waitaof" "numlocal:int numreplicas:int timeout:int" {
        summary: "Blocks until this connection's writes are on stable storage.",
        group: "generic", since: "7.2.0", cost: "O(1)",
        arity: 4, flags: [BLOCKING], acl: [CONNECTION], keys: [],
        run: Server(Waitaof), place: Primary, timeout: Millis(last_word),
        tips: ["request_policy:all_shards", "response_policy:agg_min"],
    }
}
