//! Rows of the command table: the protocol of Redis Cluster.

use super::row::commands;
use crate::command::call::ServerCommand::Cluster;
use crate::command::{cluster_scan, slots};

commands! {
    "cluster" "" {
        summary: "Describes the cluster to its clients.",
        group: "cluster", since: "3.0.0", cost: "",
        arity: -2, flags: [], acl: [], keys: [],
        run: Server(Cluster), place: Session,
        subcommands: {
            "count-failure-reports" "node-id" {
                summary: "Returns 0: nodes send no failure reports.",
                group: "cluster", since: "3.0.0", cost: "O(N), N the number of nodes",
                arity: 3, flags: [ADMIN STALE], acl: [], keys: [],
                run: Server(Cluster), place: Session, tips: ["nondeterministic_output"],
                help: [
                    "COUNT-FAILURE-REPORTS <id>",
                    "    Returns 0: nodes send no failure reports.",
                ],
            }
            "countkeysinslot" "slot:int" {
                summary: "Counts the keys of a slot.",
                group: "cluster", since: "3.0.0", cost: "O(N), N the number of keys",
                arity: 3, flags: [READONLY STALE ALL_SHARDS], acl: [], keys: [],
                run: Engine(slots::count_keys), place: Read,
                help: ["COUNTKEYSINSLOT <slot>", "    Counts the keys of a slot."],
            }
            "failover" "[FORCE | TAKEOVER]:options" {
                summary: "Asks the leader to hand over to this node.",
                group: "cluster", since: "3.0.0", cost: "O(1)",
                arity: -2, flags: [ADMIN STALE NO_ASYNC_LOADING], acl: [], keys: [],
                run: Server(Cluster), place: Session,
                help: [
                    "FAILOVER [FORCE|TAKEOVER]",
                    "    Asks the leader to hand over to this node.",
                ],
            }
            "getkeysinslot" "slot:int count:int" {
                summary: "Returns keys of a slot.",
                group: "cluster", since: "3.0.0", cost: "O(N), N the number of keys",
                arity: 4, flags: [READONLY STALE ALL_SHARDS], acl: [], keys: [],
                run: Engine(slots::get_keys), place: Read, tips: ["nondeterministic_output"],
                help: ["GETKEYSINSLOT <slot> <count>", "    Returns keys of a slot."],
            }
            "help" "" {
                summary: "Shows the forms of CLUSTER.",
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
                summary: "Lists the links with other nodes.",
                group: "cluster", since: "7.0.0", cost: "O(N), N the number of nodes",
                arity: 2, flags: [STALE], acl: [], keys: [],
                run: Server(Cluster), place: Session, tips: ["nondeterministic_output"],
                help: ["LINKS", "    Lists the links with other nodes."],
            }
            "myid" "" {
                summary: "Returns the id of this node.",
                group: "cluster", since: "3.0.0", cost: "O(1)",
                arity: 2, flags: [STALE], acl: [], keys: [],
                run: Server(Cluster), place: Session,
                help: ["MYID", "    Returns the id of this node."],
            }
            "myshardid" "" {
                summary: "Returns the id that leader and followers share.",
                group: "cluster", since: "7.2.0", cost: "O(N), N the number of nodes",
                arity: 2, flags: [STALE], acl: [], keys: [],
                run: Server(Cluster), place: Session, tips: ["nondeterministic_output"],
                help: ["MYSHARDID", "    Returns the id that leader and followers share."],
            }
            "nodes" "" {
                summary: "Describes each node in a line.",
                group: "cluster", since: "3.0.0", cost: "O(N), N the number of nodes",
                arity: 2, flags: [STALE], acl: [], keys: [],
                properties: [MapsSlots],
                run: Server(Cluster), place: Session, tips: ["nondeterministic_output"],
                help: ["NODES", "    Describes each node in a line."],
            }
            "replicas" "node-id" {
                summary: "Describes each follower in a line.",
                group: "cluster", since: "5.0.0", cost: "O(N), N the number of nodes",
                arity: 3, flags: [ADMIN STALE], acl: [], keys: [],
                run: Server(Cluster), place: Session, tips: ["nondeterministic_output"],
                help: ["REPLICAS <id>", "    Describes each follower in a line."],
            }
            "saveconfig" "" {
                summary: "Confirms that the members are on disk.",
                group: "cluster", since: "3.0.0", cost: "O(1)",
                arity: 2, flags: [ADMIN STALE NO_ASYNC_LOADING], acl: [], keys: [],
                run: Server(Cluster), place: Session,
                help: ["SAVECONFIG", "    Confirms that the members are on disk."],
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
                summary: "As REPLICAS, under its earlier name.",
                group: "cluster", since: "3.0.0", cost: "O(N), N the number of nodes",
                arity: 3, flags: [ADMIN STALE], acl: [], keys: [],
                run: Server(Cluster), place: Session, tips: ["nondeterministic_output"],
                help: ["SLAVES <id>", "    As REPLICAS, under its earlier name."],
            }
            "slot-stats" "(SLOTSRANGE (start-slot:int end-slot:int):slotsrange | ORDERBY (metric \
                    [LIMIT limit:int] [ASC | DESC]:order):orderby):filter" {
                summary: "Counts the keys of many slots.",
                group: "cluster", since: "8.2.0", cost: "O(N), N the number of keys",
                arity: -4, flags: [READONLY STALE ALL_SHARDS], acl: [], keys: [],
                run: Engine(slots::slot_stats), place: Read, tips: ["nondeterministic_output"],
                help: [
                    "SLOT-STATS (SLOTSRANGE <first> <last>|ORDERBY KEY-COUNT [<option> ...])",
                    "    Counts the keys of many slots.",
                ],
            }
            "slots" "" {
                summary: "Returns the slots with their nodes.",
                group: "cluster", since: "3.0.0", cost: "O(N), N the number of nodes",
                arity: 2, flags: [LOADING STALE], acl: [], keys: [],
                properties: [MapsSlots],
                run: Server(Cluster), place: Session, tips: ["nondeterministic_output"],
                help: ["SLOTS", "    Returns the slots with their nodes."],
            }
            "addslots" "slot:int..." {
                summary: "Is refused: use quoring-ctl.",
                group: "cluster", since: "3.0.0", cost: "O(1)",
                arity: -3, flags: [ADMIN STALE NO_ASYNC_LOADING], acl: [], keys: [],
                run: Server(Cluster), place: Session,
                help: ["ADDSLOTS", "    Is refused: use quoring-ctl."],
            }
            "addslotsrange" "(start-slot:int end-slot:int):range..." {
                summary: "Is refused: use quoring-ctl.",
                group: "cluster", since: "7.0.0", cost: "O(1)",
                arity: -4, flags: [ADMIN STALE NO_ASYNC_LOADING], acl: [], keys: [],
                run: Server(Cluster), place: Session,
                help: ["ADDSLOTSRANGE", "    Is refused: use quoring-ctl."],
            }
            "bumpepoch" "" {
                summary: "Is refused: use quoring-ctl.",
                group: "cluster", since: "3.0.0", cost: "O(1)",
                arity: 2, flags: [ADMIN STALE NO_ASYNC_LOADING], acl: [], keys: [],
                run: Server(Cluster), place: Session,
                help: ["BUMPEPOCH", "    Is refused: use quoring-ctl."],
            }
            "delslots" "slot:int..." {
                summary: "Is refused: use quoring-ctl.",
                group: "cluster", since: "3.0.0", cost: "O(1)",
                arity: -3, flags: [ADMIN STALE NO_ASYNC_LOADING], acl: [], keys: [],
                run: Server(Cluster), place: Session,
                help: ["DELSLOTS", "    Is refused: use quoring-ctl."],
            }
            "delslotsrange" "(start-slot:int end-slot:int):range..." {
                summary: "Is refused: use quoring-ctl.",
                group: "cluster", since: "7.0.0", cost: "O(1)",
                arity: -4, flags: [ADMIN STALE NO_ASYNC_LOADING], acl: [], keys: [],
                run: Server(Cluster), place: Session,
                help: ["DELSLOTSRANGE", "    Is refused: use quoring-ctl."],
            }
            "flushslots" "" {
                summary: "Is refused: use quoring-ctl.",
                group: "cluster", since: "3.0.0", cost: "O(1)",
                arity: 2, flags: [ADMIN STALE NO_ASYNC_LOADING], acl: [], keys: [],
                run: Server(Cluster), place: Session,
                help: ["FLUSHSLOTS", "    Is refused: use quoring-ctl."],
            }
            "forget" "node-id" {
                summary: "Is refused: use quoring-ctl.",
                group: "cluster", since: "3.0.0", cost: "O(1)",
                arity: 3, flags: [ADMIN STALE NO_ASYNC_LOADING], acl: [], keys: [],
                run: Server(Cluster), place: Session,
                help: ["FORGET", "    Is refused: use quoring-ctl."],
            }
            "meet" "ip port:int [cluster-bus-port:int]" {
                summary: "Is refused: use quoring-ctl.",
                group: "cluster", since: "3.0.0", cost: "O(1)",
                arity: -4, flags: [ADMIN STALE NO_ASYNC_LOADING], acl: [], keys: [],
                run: Server(Cluster), place: Session,
                help: ["MEET", "    Is refused: use quoring-ctl."],
            }
            "replicate" "node-id" {
                summary: "Is refused: use quoring-ctl.",
                group: "cluster", since: "3.0.0", cost: "O(1)",
                arity: 3, flags: [ADMIN STALE NO_ASYNC_LOADING], acl: [], keys: [],
                run: Server(Cluster), place: Session,
                help: ["REPLICATE", "    Is refused: use quoring-ctl."],
            }
            "reset" "[HARD | SOFT]:reset-type" {
                summary: "Is refused: use quoring-ctl.",
                group: "cluster", since: "3.0.0", cost: "O(1)",
                arity: -2, flags: [ADMIN NOSCRIPT STALE], acl: [], keys: [],
                run: Server(Cluster), place: Session,
                help: ["RESET", "    Is refused: use quoring-ctl."],
            }
            "set-config-epoch" "config-epoch:int" {
                summary: "Is refused: use quoring-ctl.",
                group: "cluster", since: "3.0.0", cost: "O(1)",
                arity: 3, flags: [ADMIN STALE NO_ASYNC_LOADING], acl: [], keys: [],
                run: Server(Cluster), place: Session,
                help: ["SET-CONFIG-EPOCH", "    Is refused: use quoring-ctl."],
            }
            "setslot" "slot:int state [node-id]" {
                summary: "Is refused: use quoring-ctl.",
                group: "cluster", since: "3.0.0", cost: "O(1)",
                arity: -4, flags: [ADMIN STALE NO_ASYNC_LOADING], acl: [], keys: [],
                run: Server(Cluster), place: Session,
                help: ["SETSLOT", "    Is refused: use quoring-ctl."],
            }
        },
    }
    "clusterscan" "cursor [MATCH match-pattern:pattern] [COUNT count:int] [TYPE type] [SLOT \
                   slot:int]" {
        summary: "Walks over the keys of all slots; clients route it by its cursor.",
        group: "cluster", since: "9.1.0", cost: "O(1) a call, O(N) for a whole iteration",
        arity: -2, flags: [READONLY], acl: [KEYSPACE], keys: [one(1) [NOT_KEY]],
        properties: [RoutedByCursor NodeCursor],
        run: Engine(cluster_scan::clusterscan), place: Read,
        tips: ["nondeterministic_output", "request_policy:special", "response_policy:special"],
    }
}
