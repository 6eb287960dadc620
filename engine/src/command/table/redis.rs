//! Rows of the command table: Redis's own files, modules and replication.

use super::row::commands;
use crate::command::call::ServerCommand::{Bgsave, Help, Module, Replicaof, Sync};

commands! {
    "bgrewriteaof" "" {
        summary: "Begins checkpoints of all shards, which keep the log short.",
        group: "server", since: "1.0.0", cost: "O(1)",
        arity: 1, flags: [NO_ASYNC_LOADING ADMIN NOSCRIPT], acl: [], keys: [],
        run: Server(Bgsave), place: Node,
    }
    "module" "" {
        summary: "Lists the built-in modules.",
        group: "server", since: "4.0.0", cost: "",
        arity: -2, flags: [], acl: [], keys: [],
        run: Container, place: Node,
        subcommands: {
            "help" "" {
                summary: "Shows the forms of MODULE.",
                group: "server", since: "4.0.0", cost: "O(1)",
                arity: 2, flags: [LOADING STALE], acl: [], keys: [],
                run: Server(Help), place: Session,
            }
            "list" "" {
                summary: "Returns the built-in modules.",
                group: "server", since: "4.0.0", cost: "O(1)",
                arity: 2, flags: [ADMIN NOSCRIPT], acl: [], keys: [],
                run: Server(Module), place: Node,
                tips: ["nondeterministic_output_order"],
                help: ["LIST", "    Returns the built-in modules."],
            }
            "load" "path [arg...]" {
                summary: "Is always refused.",
                group: "server", since: "4.0.0", cost: "O(1)",
                arity: -3, flags: [NO_ASYNC_LOADING ADMIN NOSCRIPT], acl: [], keys: [],
                run: Server(Module), place: Node,
                help: ["LOAD", "    Is always refused."],
            }
            "loadex" "path [arg...]" {
                summary: "Is always refused.",
                group: "server", since: "7.0.0", cost: "O(1)",
                arity: -3, flags: [NO_ASYNC_LOADING ADMIN NOSCRIPT], acl: [], keys: [],
                run: Server(Module), place: Node,
                help: ["LOADEX", "    Is always refused."],
            }
            "unload" "name" {
                summary: "Is always refused.",
                group: "server", since: "4.0.0", cost: "O(1)",
                arity: 3, flags: [NO_ASYNC_LOADING ADMIN NOSCRIPT], acl: [], keys: [],
                run: Server(Module), place: Node,
                help: ["UNLOAD", "    Is always refused."],
            }
        },
    }
    "replicaof" "host port" {
        summary: "Says whether this server follows another one.",
        group: "server", since: "5.0.0", cost: "O(1)",
        arity: 3, flags: [NO_ASYNC_LOADING ADMIN NOSCRIPT STALE NO_MULTI], acl: [DANGEROUS],
        keys: [],
        run: Server(Replicaof), place: Node,
    }
    "slaveof" "host port" {
        summary: "As REPLICAOF, under its earlier name.",
        group: "server", since: "1.0.0", cost: "O(1)",
        arity: 3, flags: [NO_ASYNC_LOADING ADMIN NOSCRIPT STALE NO_MULTI], acl: [DANGEROUS],
        keys: [],
        run: Server(Replicaof), place: Node,
    }
    "psync" "replicationid offset:int [FAILOVER]" {
        summary: "Says that there is no replication stream.",
        group: "server", since: "2.8.0", cost: "O(1)",
        arity: -3, flags: [NO_ASYNC_LOADING ADMIN NO_MULTI NOSCRIPT], acl: [], keys: [],
        properties: [IrregularReplies],
        run: Server(Sync), place: Node,
    }
    "replconf" "[argument...]" {
        summary: "Sets the options of SYNC.",
        group: "server", since: "3.0.0", cost: "O(1)",
        arity: -1, flags: [ADMIN NOSCRIPT LOADING STALE ALLOW_BUSY], acl: [], keys: [],
        properties: [IrregularReplies],
        run: Server(Sync), place: Node,
    }
    "sync" "" {
        summary: "Sends a snapshot as an RDB file.",
        group: "server", since: "1.0.0", cost: "O(1)",
        arity: 1, flags: [NO_ASYNC_LOADING ADMIN NO_MULTI NOSCRIPT], acl: [], keys: [],
        properties: [IrregularReplies],
        run: Server(Sync), place: Node,
    }
}
