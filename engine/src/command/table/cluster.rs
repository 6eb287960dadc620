//! Rows of the command table: the protocol of Redis Cluster.

use super::row::commands;
use crate::command::call::ServerCommand::Cluster;
use crate::command::{cluster_scan, slots};

commands! {
    "cluster" "" {
        summary: "Reports the topology and state of the cluster.",
        group: "cluster", since: "3.0.0", cost: "",
        arity: -2, flags: [], acl: [], keys: [],
        run: Server(Cluster), place: Session,
        subcommands: {
            "count-failure-reports" "node-id" {
                summary: "Returns 0, because nodes send no failure reports.",
                group: "cluster", since: "3.0.0", cost: "O(N), N the number of nodes",
                arity: 3, flags: [ADMIN STALE], acl: [], keys: [],
                run: Server(Cluster), place: Session, tips: ["nondeterministic_output"],
                help: [
                    "COUNT-FAILURE-REPORTS <id>",
                    "    Returns 0, because nodes send no failure reports.",
                ],
            }
            "countkeysinslot" "slot:int" {
                summary: "Counts the keys in a hash slot.",
                group: "cluster", since: "3.0.0", cost: "O(N), N the number of keys",
                arity: 3, flags: [READONLY STALE ALL_SHARDS], acl: [], keys: [],
                run: Engine(slots::count_keys), place: Read,
                help: ["COUNTKEYSINSLOT <slot>", "    Counts the keys in a hash slot."],
            }
            "failover" "[FORCE | TAKEOVER]:options" {
                summary: "Asks the leader to transfer leadership to this node.",
                group: "cluster", since: "3.0.0", cost: "O(1)",
                arity: -2, flags: [ADMIN STALE NO_ASYNC_LOADING], acl: [], keys: [],
                run: Server(Cluster), place: Session,
                help: [
                    "FAILOVER [FORCE|TAKEOVER]",
                    "    Asks the leader to transfer leadership to this node.",
                ],
            }
            "getkeysinslot" "slot:int count:int" {
                summary: "Lists keys that belong to a hash slot.",
                group: "cluster", since: "3.0.0", cost: "O(N), N the number of keys",
                arity: 4, flags: [READONLY STALE ALL_SHARDS], acl: [], keys: [],
                properties: [ShowsKeyNames],
                run: Engine(slots::get_keys), place: Read, tips: ["nondeterministic_output"],
                help: [
                    "GETKEYSINSLOT <slot> <count>",
                    "    Lists keys that belong to a hash slot.",
                ],
            }
            "help" "" {
                summary: "Lists the subcommands of CLUSTER.",
                group: "cluster", since: "5.0.0", cost: "",
                arity: 2, flags: [LOADING STALE], acl: [], keys: [],
                run: Server(Cluster), place: Session,
            }
            "info" "" {
                summary: "Returns the state of the cluster.",
                group: "cluster", since: "3.0.0", cost: "O(N), N the number of nodes",
                arity: 2, flags: [STALE], acl: [], keys: [],
                run: Server(Cluster), place: Session, tips: ["nondeterministic_output"],
                help: ["INFO", "    Returns the state of the cluster."],
            }
            "keyslot" "key:string" {
                summary: "Returns the slot of a key.",
                group: "cluster", since: "3.0.0", cost: "O(1)",
                arity: 3, flags: [STALE], acl: [], keys: [],
                run: Server(Cluster), place: Session,
                help: ["KEYSLOT <key>", "    Returns the slot of a key."],
            }
            "links" "" {
                summary: "Lists the connections between this node and its peers.",
                group: "cluster", since: "7.0.0", cost: "O(N), N the number of nodes",
                arity: 2, flags: [STALE], acl: [], keys: [],
                run: Server(Cluster), place: Session, tips: ["nondeterministic_output"],
                help: ["LINKS", "    Lists the connections between this node and its peers."],
            }
            "myid" "" {
                summary: "Returns the ID of this node.",
                group: "cluster", since: "3.0.0", cost: "O(1)",
                arity: 2, flags: [STALE], acl: [], keys: [],
                run: Server(Cluster), place: Session,
                help: ["MYID", "    Returns the ID of this node."],
            }
            "myshardid" "" {
                summary: "Returns the shard ID that a leader and its followers share.",
                group: "cluster", since: "7.2.0", cost: "O(N), N the number of nodes",
                arity: 2, flags: [STALE], acl: [], keys: [],
                run: Server(Cluster), place: Session, tips: ["nondeterministic_output"],
                help: [
                    "MYSHARDID",
                    "    Returns the shard ID that a leader and its followers share.",
                ],
            }
            "nodes" "" {
                summary: "Lists the nodes of the cluster, one per line.",
                group: "cluster", since: "3.0.0", cost: "O(N), N the number of nodes",
                arity: 2, flags: [STALE], acl: [], keys: [],
                properties: [MapsSlots],
                run: Server(Cluster), place: Session, tips: ["nondeterministic_output"],
                help: ["NODES", "    Lists the nodes of the cluster, one per line."],
            }
            "replicas" "node-id" {
                summary: "Lists the followers of a node, one per line.",
                group: "cluster", since: "5.0.0", cost: "O(N), N the number of nodes",
                arity: 3, flags: [ADMIN STALE], acl: [], keys: [],
                run: Server(Cluster), place: Session, tips: ["nondeterministic_output"],
                help: ["REPLICAS <id>", "    Lists the followers of a node, one per line."],
            }
            "saveconfig" "" {
                summary: "Confirms that the cluster membership is stored on disk.",
                group: "cluster", since: "3.0.0", cost: "O(1)",
                arity: 2, flags: [ADMIN STALE NO_ASYNC_LOADING], acl: [], keys: [],
                run: Server(Cluster), place: Session,
                help: ["SAVECONFIG", "    Confirms that the cluster membership is stored on disk."],
            }
            "shards" "" {
                summary: "Returns the nodes with their slots and health.",
                group: "cluster", since: "7.0.0", cost: "O(N), N the number of nodes",
                arity: 2, flags: [LOADING STALE], acl: [], keys: [],
                properties: [MapsSlots],
                run: Server(Cluster), place: Session, tips: ["nondeterministic_output"],
                help: ["SHARDS", "    Returns the nodes with their slots and health."],
            }
            "slaves" "node-id" {
                summary: "Lists the followers of a node; this is the old name of REPLICAS.",
                group: "cluster", since: "3.0.0", cost: "O(N), N the number of nodes",
                arity: 3, flags: [ADMIN STALE], acl: [], keys: [],
                run: Server(Cluster), place: Session, tips: ["nondeterministic_output"],
                help: [
                    "SLAVES <id>",
                    "    Lists the followers of a node; this is the old name of REPLICAS.",
                ],
            }
            "slot-stats" "(SLOTSRANGE (start-slot:int end-slot:int):slotsrange | ORDERBY (metric \
                    [LIMIT limit:int] [ASC | DESC]:order):orderby):filter" {
                summary: "Returns the number of keys in each selected hash slot.",
                group: "cluster", since: "8.2.0", cost: "O(N), N the number of keys",
                arity: -4, flags: [READONLY STALE ALL_SHARDS], acl: [], keys: [],
                run: Engine(slots::slot_stats), place: Read, tips: ["nondeterministic_output"],
                help: [
                    "SLOT-STATS (SLOTSRANGE <first> <last>|ORDERBY KEY-COUNT [<option> ...])",
                    "    Returns the number of keys in each selected hash slot.",
                ],
            }
            "slots" "" {
                summary: "Lists the slot ranges and the nodes that serve them.",
                group: "cluster", since: "3.0.0", cost: "O(N), N the number of nodes",
                arity: 2, flags: [LOADING STALE], acl: [], keys: [],
                properties: [MapsSlots],
                run: Server(Cluster), place: Session, tips: ["nondeterministic_output"],
                help: ["SLOTS", "    Lists the slot ranges and the nodes that serve them."],
            }
            "addslots" "slot:int..." {
                summary: "Returns an error; use quoring-ctl instead.",
                group: "cluster", since: "3.0.0", cost: "O(1)",
                arity: -3, flags: [ADMIN STALE NO_ASYNC_LOADING], acl: [], keys: [],
                run: Server(Cluster), place: Session,
                help: ["ADDSLOTS", "    Returns an error; use quoring-ctl instead."],
            }
            "addslotsrange" "(start-slot:int end-slot:int):range..." {
                summary: "Returns an error; use quoring-ctl instead.",
                group: "cluster", since: "7.0.0", cost: "O(1)",
                arity: -4, flags: [ADMIN STALE NO_ASYNC_LOADING], acl: [], keys: [],
                run: Server(Cluster), place: Session,
                help: ["ADDSLOTSRANGE", "    Returns an error; use quoring-ctl instead."],
            }
            "bumpepoch" "" {
                summary: "Returns an error; use quoring-ctl instead.",
                group: "cluster", since: "3.0.0", cost: "O(1)",
                arity: 2, flags: [ADMIN STALE NO_ASYNC_LOADING], acl: [], keys: [],
                run: Server(Cluster), place: Session,
                help: ["BUMPEPOCH", "    Returns an error; use quoring-ctl instead."],
            }
            "delslots" "slot:int..." {
                summary: "Returns an error; use quoring-ctl instead.",
                group: "cluster", since: "3.0.0", cost: "O(1)",
                arity: -3, flags: [ADMIN STALE NO_ASYNC_LOADING], acl: [], keys: [],
                run: Server(Cluster), place: Session,
                help: ["DELSLOTS", "    Returns an error; use quoring-ctl instead."],
            }
            "delslotsrange" "(start-slot:int end-slot:int):range..." {
                summary: "Returns an error; use quoring-ctl instead.",
                group: "cluster", since: "7.0.0", cost: "O(1)",
                arity: -4, flags: [ADMIN STALE NO_ASYNC_LOADING], acl: [], keys: [],
                run: Server(Cluster), place: Session,
                help: ["DELSLOTSRANGE", "    Returns an error; use quoring-ctl instead."],
            }
            "flushslots" "" {
                summary: "Returns an error; use quoring-ctl instead.",
                group: "cluster", since: "3.0.0", cost: "O(1)",
                arity: 2, flags: [ADMIN STALE NO_ASYNC_LOADING], acl: [], keys: [],
                run: Server(Cluster), place: Session,
                help: ["FLUSHSLOTS", "    Returns an error; use quoring-ctl instead."],
            }
            "forget" "node-id" {
                summary: "Returns an error; use quoring-ctl instead.",
                group: "cluster", since: "3.0.0", cost: "O(1)",
                arity: 3, flags: [ADMIN STALE NO_ASYNC_LOADING], acl: [], keys: [],
                run: Server(Cluster), place: Session,
                help: ["FORGET", "    Returns an error; use quoring-ctl instead."],
            }
            "meet" "ip port:int [cluster-bus-port:int]" {
                summary: "Returns an error; use quoring-ctl instead.",
                group: "cluster", since: "3.0.0", cost: "O(1)",
                arity: -4, flags: [ADMIN STALE NO_ASYNC_LOADING], acl: [], keys: [],
                run: Server(Cluster), place: Session,
                help: ["MEET", "    Returns an error; use quoring-ctl instead."],
            }
            "replicate" "node-id" {
                summary: "Returns an error; use quoring-ctl instead.",
                group: "cluster", since: "3.0.0", cost: "O(1)",
                arity: 3, flags: [ADMIN STALE NO_ASYNC_LOADING], acl: [], keys: [],
                run: Server(Cluster), place: Session,
                help: ["REPLICATE", "    Returns an error; use quoring-ctl instead."],
            }
            "reset" "[HARD | SOFT]:reset-type" {
                summary: "Returns an error; use quoring-ctl instead.",
                group: "cluster", since: "3.0.0", cost: "O(1)",
                arity: -2, flags: [ADMIN NOSCRIPT STALE], acl: [], keys: [],
                run: Server(Cluster), place: Session,
                help: ["RESET", "    Returns an error; use quoring-ctl instead."],
            }
            "set-config-epoch" "config-epoch:int" {
                summary: "Returns an error; use quoring-ctl instead.",
                group: "cluster", since: "3.0.0", cost: "O(1)",
                arity: 3, flags: [ADMIN STALE NO_ASYNC_LOADING], acl: [], keys: [],
                run: Server(Cluster), place: Session,
                help: ["SET-CONFIG-EPOCH", "    Returns an error; use quoring-ctl instead."],
            }
            "setslot" "slot:int state [node-id]" {
                summary: "Returns an error; use quoring-ctl instead.",
                group: "cluster", since: "3.0.0", cost: "O(1)",
                arity: -4, flags: [ADMIN STALE NO_ASYNC_LOADING], acl: [], keys: [],
                run: Server(Cluster), place: Session,
                help: ["SETSLOT", "    Returns an error; use quoring-ctl instead."],
            }
        },
    }
    "clusterscan" "cursor [MATCH match-pattern:pattern] [COUNT count:int] [TYPE type] [SLOT \
                   slot:int]" {
        summary: "Iterates over the keys of all slots, with a cursor that clients use for routing.",
        group: "cluster", since: "9.1.0", cost: "O(1) a call, O(N) for a whole iteration",
        arity: -2, flags: [READONLY], acl: [KEYSPACE], keys: [one(1) [NOT_KEY]],
        properties: [ShowsKeyNames RoutedByCursor NodeCursor],
        run: Engine(cluster_scan::clusterscan), place: Read,
        tips: ["nondeterministic_output", "request_policy:special", "response_policy:special"],
    }
}
