//! Rows of the command table: Redis's own files, modules and replication.

use super::row::commands;
use crate::command::call::ServerCommand::{Bgsave, Help, Module, Replicaof, Sync};

commands! {
    "bgrewriteaof" "" {
        summary: "Starts a checkpoint of every shard, so that the log can be truncated.",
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
                summary: "Lists the subcommands of MODULE.",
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
                summary: "Returns an error, because only built-in modules are supported.",
                group: "server", since: "4.0.0", cost: "O(1)",
                arity: -3, flags: [NO_ASYNC_LOADING ADMIN NOSCRIPT], acl: [], keys: [],
                run: Server(Module), place: Node,
                help: [
                    "LOAD",
                    "    Returns an error, because only built-in modules are supported.",
                ],
            }
            "loadex" "path [arg...]" {
                summary: "Returns an error, because only built-in modules are supported.",
                group: "server", since: "7.0.0", cost: "O(1)",
                arity: -3, flags: [NO_ASYNC_LOADING ADMIN NOSCRIPT], acl: [], keys: [],
                run: Server(Module), place: Node,
                help: [
                    "LOADEX",
                    "    Returns an error, because only built-in modules are supported.",
                ],
            }
            "unload" "name" {
                summary: "Returns an error, because only built-in modules are supported.",
                group: "server", since: "4.0.0", cost: "O(1)",
                arity: 3, flags: [NO_ASYNC_LOADING ADMIN NOSCRIPT], acl: [], keys: [],
                run: Server(Module), place: Node,
                help: [
                    "UNLOAD",
                    "    Returns an error, because only built-in modules are supported.",
                ],
            }
        },
    }
    "replicaof" "host port" {
        summary: "Accepts only NO ONE, because Quoring replicates by consensus.",
        group: "server", since: "5.0.0", cost: "O(1)",
        arity: 3, flags: [NO_ASYNC_LOADING ADMIN NOSCRIPT STALE NO_MULTI], acl: [DANGEROUS],
        keys: [],
        run: Server(Replicaof), place: Node,
    }
    "slaveof" "host port" {
        summary: "Accepts only NO ONE; this is the old name of REPLICAOF.",
        group: "server", since: "1.0.0", cost: "O(1)",
        arity: 3, flags: [NO_ASYNC_LOADING ADMIN NOSCRIPT STALE NO_MULTI], acl: [DANGEROUS],
        keys: [],
        run: Server(Replicaof), place: Node,
    }
    "psync" "replicationid offset:int [FAILOVER]" {
        summary: "Returns an error, because Quoring has no Redis replication stream.",
        group: "server", since: "2.8.0", cost: "O(1)",
        arity: -3, flags: [NO_ASYNC_LOADING ADMIN NO_MULTI NOSCRIPT], acl: [], keys: [],
        properties: [ReadsAllKeys IrregularReplies],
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
        properties: [ReadsAllKeys IrregularReplies],
        run: Server(Sync), place: Node,
    }
}
