//! Rows of the command table: Redis's own files, modules and replication.

use super::row::commands;
use crate::command::call::ServerCommand::{Bgsave, Module, Replicaof, Sync};

commands! {
    "bgrewriteaof" "" {
        summary: "Begins checkpoints of all shards, which keep the log short.",
        group: "server", since: "1.0.0", cost: "O(1)",
        arity: 1, flags: [NO_ASYNC_LOADING ADMIN NOSCRIPT], acl: [], keys: [],
        run: Server(Bgsave), place: Node,
    }
    "module" "subcommand [argument...]" {
        summary: "Says that there are no modules.",
        group: "server", since: "4.0.0", cost: "O(1)",
        arity: -2, flags: [ADMIN NOSCRIPT], acl: [], keys: [],
        run: Server(Module), place: Node,
        help: ["LIST", "    The modules: there are none."],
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
        run: Server(Sync), place: Node,
    }
    "replconf" "[argument...]" {
        summary: "Sets the options of SYNC.",
        group: "server", since: "3.0.0", cost: "O(1)",
        arity: -1, flags: [ADMIN NOSCRIPT LOADING STALE ALLOW_BUSY], acl: [], keys: [],
        run: Server(Sync), place: Node,
    }
    "sync" "" {
        summary: "Sends a snapshot as an RDB file.",
        group: "server", since: "1.0.0", cost: "O(1)",
        arity: 1, flags: [NO_ASYNC_LOADING ADMIN NO_MULTI NOSCRIPT], acl: [], keys: [],
        run: Server(Sync), place: Node,
    }
}
