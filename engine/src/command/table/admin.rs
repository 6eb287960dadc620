//! Rows of the command table: monitoring and administration.

use super::row::commands;
use crate::command::call::ServerCommand::{
    Asking, Bgsave, Help, Lastsave, Latency, Lolwut, Memory, Role, Save, Slowlog, Wait, Waitaof,
};
use crate::command::memory;
use crate::command::spec::last_word;

commands! {
    "asking" "" {
        summary: "Lets the next command reach a slot that is being moved.",
        group: "cluster", since: "3.0.0", cost: "O(1)",
        arity: 1, flags: [FAST], acl: [CONNECTION], keys: [],
        run: Server(Asking), place: SessionChange,
    }
    "bgsave" "[SCHEDULE | CANCEL]:operation" {
        summary: "Begins checkpoints of all shards.",
        group: "server", since: "1.0.0", cost: "O(1)",
        arity: -1, flags: [NO_ASYNC_LOADING ADMIN NOSCRIPT], acl: [], keys: [],
        run: Server(Bgsave), place: Node,
    }
    "save" "" {
        summary: "Makes checkpoints of all shards.",
        group: "server", since: "1.0.0", cost: "O(N), N the number of keys in all databases",
        arity: 1, flags: [NO_ASYNC_LOADING ADMIN NOSCRIPT NO_MULTI], acl: [], keys: [],
        run: Server(Save), place: Node,
    }
    "lastsave" "" {
        summary: "Returns when the last checkpoint was made.",
        group: "server", since: "1.0.0", cost: "O(1)",
        arity: 1, flags: [LOADING STALE FAST], acl: [ADMIN DANGEROUS], keys: [],
        run: Server(Lastsave), place: Node, tips: ["nondeterministic_output"],
    }
    "latency" "" {
        summary: "Shows what took long.",
        group: "server", since: "2.8.13", cost: "",
        arity: -2, flags: [], acl: [], keys: [],
        run: Container, place: Node,
        subcommands: {
            "doctor" "" {
                summary: "Says in words what took long.",
                group: "server", since: "2.8.13", cost: "O(1)",
                arity: 2, flags: [ADMIN NOSCRIPT LOADING STALE], acl: [], keys: [],
                run: Server(Latency), place: Node,
                tips: [
                    "nondeterministic_output",
                    "request_policy:all_nodes",
                    "response_policy:special",
                ],
                help: ["DOCTOR", "    What took long, in words."],
            }
            "graph" "event" {
                summary: "Draws the history of an event.",
                group: "server", since: "2.8.13", cost: "O(1)",
                arity: 3, flags: [ADMIN NOSCRIPT LOADING STALE], acl: [], keys: [],
                run: Server(Latency), place: Node,
                tips: [
                    "nondeterministic_output",
                    "request_policy:all_nodes",
                    "response_policy:special",
                ],
                help: ["GRAPH <event>", "    The history of an event as a picture."],
            }
            "help" "" {
                summary: "Shows the forms of LATENCY.",
                group: "server", since: "2.8.13", cost: "O(1)",
                arity: 2, flags: [LOADING STALE], acl: [], keys: [],
                run: Server(Help), place: Session,
            }
            "histogram" "[command...]" {
                summary: "Counts calls of commands by the time they took.",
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
                    "    How often commands took how long (with latency-tracking yes).",
                ],
            }
            "history" "event" {
                summary: "Returns the recorded moments of an event.",
                group: "server", since: "2.8.13", cost: "O(1)",
                arity: 3, flags: [ADMIN NOSCRIPT LOADING STALE], acl: [], keys: [],
                run: Server(Latency), place: Node,
                tips: [
                    "nondeterministic_output",
                    "request_policy:all_nodes",
                    "response_policy:special",
                ],
                help: ["HISTORY <event>", "    The moments of an event and how long it took."],
            }
            "latest" "" {
                summary: "Returns the last and the longest time of every event.",
                group: "server", since: "2.8.13", cost: "O(1)",
                arity: 2, flags: [ADMIN NOSCRIPT LOADING STALE], acl: [], keys: [],
                run: Server(Latency), place: Node,
                tips: [
                    "nondeterministic_output",
                    "request_policy:all_nodes",
                    "response_policy:special",
                ],
                help: ["LATEST", "    The last and the longest time of each event."],
            }
            "reset" "[event...]" {
                summary: "Forgets what was recorded of events.",
                group: "server", since: "2.8.13", cost: "O(1)",
                arity: -2, flags: [ADMIN NOSCRIPT LOADING STALE], acl: [], keys: [],
                run: Server(Latency), place: Node,
                tips: ["request_policy:all_nodes", "response_policy:agg_sum"],
                help: ["RESET [<event> ...]", "    Forgets these events, or all."],
            }
        },
    }
    "lolwut" "[VERSION version:int]" {
        summary: "Draws something and shows the version.",
        group: "server", since: "5.0.0", cost: "O(1)",
        arity: -1, flags: [READONLY FAST], acl: [], keys: [],
        run: Server(Lolwut), place: Node,
    }
    "memory" "" {
        summary: "Shows how memory is used.",
        group: "server", since: "4.0.0", cost: "",
        arity: -2, flags: [], acl: [], keys: [],
        run: Container, place: Node,
        subcommands: {
            "doctor" "" {
                summary: "Says in words how memory is used.",
                group: "server", since: "4.0.0", cost: "O(1)",
                arity: 2, flags: [], acl: [], keys: [],
                run: Server(Memory), place: Node,
                tips: [
                    "nondeterministic_output",
                    "request_policy:all_shards",
                    "response_policy:special",
                ],
                help: ["DOCTOR", "    What is unusual about the memory used, in words."],
            }
            "help" "" {
                summary: "Shows the forms of MEMORY.",
                group: "server", since: "4.0.0", cost: "O(1)",
                arity: 2, flags: [LOADING STALE], acl: [], keys: [],
                run: Server(Help), place: Session,
            }
            "malloc-stats" "" {
                summary: "Returns what the allocator tells of itself.",
                group: "server", since: "4.0.0",
                cost: "O(1) and at most O(N), N the allocator's pages",
                arity: 2, flags: [], acl: [], keys: [],
                run: Server(Memory), place: Node,
                tips: [
                    "nondeterministic_output",
                    "request_policy:all_shards",
                    "response_policy:special",
                ],
                help: ["MALLOC-STATS", "    The allocator's own report."],
            }
            "purge" "" {
                summary: "Gives unused memory back to the system.",
                group: "server", since: "4.0.0", cost: "O(1)",
                arity: 2, flags: [], acl: [], keys: [],
                run: Server(Memory), place: Node,
                tips: ["request_policy:all_shards", "response_policy:all_succeeded"],
                help: ["PURGE", "    Gives free memory back to the system."],
            }
            "stats" "" {
                summary: "Returns figures of memory use.",
                group: "server", since: "4.0.0", cost: "O(1)",
                arity: 2, flags: [], acl: [], keys: [],
                run: Server(Memory), place: Node,
                tips: [
                    "nondeterministic_output",
                    "request_policy:all_shards",
                    "response_policy:special",
                ],
                help: ["STATS", "    Figures of the memory used."],
            }
            "usage" "key [SAMPLES count:int]" {
                summary: "Returns how many bytes a key and its value take.",
                group: "server", since: "4.0.0", cost: "O(N), N the parts of the value",
                arity: -3, flags: [READONLY], acl: [], keys: [one(2) [RO]],
                properties: [IgnoresValues],
                run: Engine(memory::usage), place: Read,
                help: [
                    "USAGE <key> [SAMPLES <count>]",
                    "    Bytes that a key and its value take. The figure is exact, whatever the count.",
                ],
            }
        },
    }
    "readonly" "" {
        summary: "Lets a replica of a cluster answer reads.",
        group: "cluster", since: "3.0.0", cost: "O(1)",
        arity: 1, flags: [LOADING STALE FAST], acl: [CONNECTION], keys: [],
        run: Server(Asking), place: SessionChange,
    }
    "readwrite" "" {
        summary: "Takes READONLY back.",
        group: "cluster", since: "3.0.0", cost: "O(1)",
        arity: 1, flags: [LOADING STALE FAST], acl: [CONNECTION], keys: [],
        run: Server(Asking), place: SessionChange,
    }
    "role" "" {
        summary: "Returns the role in replication.",
        group: "server", since: "2.8.12", cost: "O(1)",
        arity: 1, flags: [NOSCRIPT LOADING STALE FAST], acl: [ADMIN DANGEROUS], keys: [],
        run: Server(Role), place: Node,
    }
    "slowlog" "" {
        summary: "Shows commands that took long.",
        group: "server", since: "2.2.12", cost: "",
        arity: -2, flags: [], acl: [], keys: [],
        run: Container, place: Node,
        subcommands: {
            "get" "[count:int]" {
                summary: "Returns the last slow commands.",
                group: "server", since: "2.2.12", cost: "O(N), N the number of entries",
                arity: -2, flags: [ADMIN LOADING STALE], acl: [], keys: [],
                run: Server(Slowlog), place: Node,
                tips: ["request_policy:all_nodes", "nondeterministic_output"],
                help: [
                    "GET [<count>]",
                    "    The last slow commands, 10 if no count is given, all for -1. Each has its number,",
                    "    time, duration in microseconds, words, client address and client name.",
                ],
            }
            "help" "" {
                summary: "Shows the forms of SLOWLOG.",
                group: "server", since: "6.2.0", cost: "",
                arity: 2, flags: [LOADING STALE], acl: [], keys: [],
                run: Server(Help), place: Session,
            }
            "len" "" {
                summary: "Counts the slow commands that are kept.",
                group: "server", since: "2.2.12", cost: "O(1)",
                arity: 2, flags: [ADMIN LOADING STALE], acl: [], keys: [],
                run: Server(Slowlog), place: Node,
                tips: [
                    "request_policy:all_nodes",
                    "response_policy:agg_sum",
                    "nondeterministic_output",
                ],
                help: ["LEN", "    How many are kept."],
            }
            "reset" "" {
                summary: "Forgets the slow commands.",
                group: "server", since: "2.2.12", cost: "O(N), N the number of entries",
                arity: 2, flags: [ADMIN LOADING STALE], acl: [], keys: [],
                run: Server(Slowlog), place: Node,
                tips: ["request_policy:all_nodes", "response_policy:all_succeeded"],
                help: ["RESET", "    Forgets them."],
            }
            "stages" "[count:int]" {
                summary: "Returns the last slow writes, with the time of each stage.",
                group: "server", since: "7.2.4", cost: "O(N), N the number of entries",
                arity: -2, flags: [ADMIN LOADING STALE], acl: [], keys: [],
                run: Server(Slowlog), place: Node,
                tips: ["request_policy:all_nodes", "nondeterministic_output"],
                help: [
                    "STAGES [<count>]",
                    "    The last writes that were slow to get their replies, with their microseconds in",
                    "    queue, run, log, quorum and send. The count is that of GET.",
                ],
            }
        },
    }
    "wait" "numreplicas:int timeout:int" {
        summary: "Waits until replicas have what this connection wrote.",
        group: "generic", since: "3.0.0", cost: "O(1)",
        arity: 3, flags: [BLOCKING], acl: [CONNECTION], keys: [],
        run: Server(Wait), place: Primary, timeout: Millis(last_word),
        tips: ["request_policy:all_shards", "response_policy:agg_min"],
    }
    "waitaof" "numlocal:int numreplicas:int timeout:int" {
        summary: "Waits until what this connection wrote is on stable storage.",
        group: "generic", since: "7.2.0", cost: "O(1)",
        arity: 4, flags: [BLOCKING], acl: [CONNECTION], keys: [],
        run: Server(Waitaof), place: Primary, timeout: Millis(last_word),
        tips: ["request_policy:all_shards", "response_policy:agg_min"],
    }
}
