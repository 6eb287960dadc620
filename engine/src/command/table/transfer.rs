//! Rows of the command table: archive and data transfer.

use super::row::commands;
use crate::command::call::ServerCommand::{
    Archive, Encryption, Help, Loading, Migrate, NodeToken, Standby,
};
use crate::command::export;

commands! {
    "archive" "" {
        summary: "Controls the archive.",
        group: "server", since: "7.2.4", cost: "",
        arity: -2, flags: [], acl: [], keys: [],
        run: Container, place: Primary,
        subcommands: {
            "base" "" {
                summary: "Starts a full base backup.",
                group: "server", since: "7.2.4", cost: "O(1)",
                arity: 2, flags: [ADMIN NOSCRIPT NO_MULTI], acl: [], keys: [],
                run: Server(Archive), place: Primary,
                help: [
                    "BASE",
                    "    Starts a full base backup that does not depend on earlier ones.",
                ],
            }
            "help" "" {
                summary: "Lists the subcommands of ARCHIVE.",
                group: "server", since: "7.2.4", cost: "",
                arity: 2, flags: [LOADING STALE], acl: [], keys: [],
                run: Server(Help), place: Session,
            }
            "mark" "name" {
                summary: "Creates a named restore point in the archive.",
                group: "server", since: "7.2.4", cost: "O(N), N the number of shards",
                arity: 3, flags: [ADMIN NOSCRIPT NO_MULTI], acl: [], keys: [],
                run: Server(Archive), place: Primary,
                help: [
                    "MARK <name>",
                    "    Creates a named restore point, which is archived shortly afterwards.",
                ],
            }
            "rehearse" "" {
                summary: "Starts a restore rehearsal to verify the archive.",
                group: "server", since: "7.2.4", cost: "O(1)",
                arity: 2, flags: [ADMIN NOSCRIPT NO_MULTI], acl: [], keys: [],
                run: Server(Archive), place: Node,
                help: [
                    "REHEARSE",
                    "    Compares a test restore with this node's data. INFO reports the result.",
                ],
            }
        },
    }
    "encryption" "" {
        summary: "Manages the keys for encryption at rest.",
        group: "server", since: "7.2.4", cost: "",
        arity: -2, flags: [], acl: [], keys: [],
        run: Container, place: Node,
        subcommands: {
            "help" "" {
                summary: "Lists the subcommands of ENCRYPTION.",
                group: "server", since: "7.2.4", cost: "",
                arity: 2, flags: [LOADING STALE], acl: [], keys: [],
                run: Server(Help), place: Session,
            }
            "rewrap" "" {
                summary: "Rewraps the data keys with the current key-encrypting key.",
                group: "server", since: "7.2.4", cost: "O(N), N the number of data keys",
                arity: 2, flags: [ADMIN NOSCRIPT NO_MULTI STALE], acl: [], keys: [],
                run: Server(Encryption), place: Node,
                help: ["REWRAP", "    Rewraps the data keys of this node and its archive."],
            }
            "rotate" "" {
                summary: "Generates a new data key.",
                group: "server", since: "7.2.4", cost: "O(N), N the number of data keys",
                arity: 2, flags: [ADMIN NOSCRIPT NO_MULTI STALE], acl: [], keys: [],
                run: Server(Encryption), place: Node,
                help: ["ROTATE", "    Generates a new data key for this node's subsequent writes."],
            }
            "status" "" {
                summary: "Identifies the key-encrypting key in use and the one now at its source.",
                group: "server", since: "7.2.4", cost: "O(1)",
                arity: 2, flags: [ADMIN NOSCRIPT NO_MULTI STALE], acl: [], keys: [],
                run: Server(Encryption), place: Node,
                help: [
                    "STATUS",
                    "    Identifies the key-encrypting key in use and the one REWRAP would use.",
                ],
            }
        },
    }
    "nodetoken" "" {
        summary: "Replaces this node's cluster token, for quoring-ctl rotate-token.",
        group: "server", since: "7.2.4", cost: "",
        arity: -2, flags: [], acl: [], keys: [],
        run: Container, place: Node,
        subcommands: {
            "add" "secret" {
                summary: "Accepts a new cluster token in addition to the current one.",
                group: "server", since: "7.2.4", cost: "O(1)",
                arity: 3, flags: [ADMIN NOSCRIPT NO_MULTI STALE], acl: [], keys: [],
                run: Server(NodeToken), place: Node,
                help: ["ADD <secret>", "    Also accepts the token from which this secret was derived."],
            }
            "commit" "secret last-node:int" {
                summary: "Revokes all cluster tokens except the newest.",
                group: "server", since: "7.2.4", cost: "O(1)",
                arity: 4, flags: [ADMIN NOSCRIPT NO_MULTI STALE], acl: [], keys: [],
                run: Server(NodeToken), place: Node,
                help: ["COMMIT <secret> <last-node>", "    Revokes all other tokens, unless a later node has joined."],
            }
            "help" "" {
                summary: "Lists the subcommands of NODETOKEN.",
                group: "server", since: "7.2.4", cost: "",
                arity: 2, flags: [LOADING STALE], acl: [], keys: [],
                run: Server(Help), place: Session,
            }
            "verify" "secret" {
                summary: "Checks whether a cluster token is the current one.",
                group: "server", since: "7.2.4", cost: "O(1)",
                arity: 3, flags: [ADMIN NOSCRIPT NO_MULTI STALE], acl: [], keys: [],
                run: Server(NodeToken), place: Node,
                help: ["VERIFY <secret>", "    Returns 1 if this secret was derived from the current token."],
            }
        },
    }
    "exportbegin" "" {
        summary: "Starts a point-in-time export of all shards.",
        group: "server", since: "7.2.4", cost: "O(N), N the number of shards",
        arity: 1, flags: [READONLY ADMIN NOSCRIPT NO_MULTI ALL_SHARDS], acl: [], keys: [],
        properties: [ExportsShards],
        run: Engine(export::begin), place: Primary,
    }
    "exportread" "shard:int id:int reads:int" {
        summary: "Returns the next chunk of a shard's export.",
        group: "server", since: "7.2.4", cost: "O(1)",
        arity: 4, flags: [READONLY ADMIN NOSCRIPT NO_MULTI SHARD_CURSOR], acl: [], keys: [],
        properties: [ExportsShards],
        run: Engine(export::read), place: Primary,
    }
    "migrate" "host port:int key destination-db:int timeout:int [COPY] [REPLACE] [AUTH \
               auth\"password\" | AUTH2 (username password):auth2]:authentication [KEYS \
               keys:key\"key\"@1...]" {
        summary: "Moves keys to another server.",
        group: "generic", since: "2.6.0", cost: "O(N), N the size of the values",
        arity: -6, flags: [WRITE NOSCRIPT NO_MULTI], acl: [KEYSPACE DANGEROUS],
        keys: [one(3) [RW ACCESS DELETE], behind("KEYS", -2) [RW ACCESS DELETE INCOMPLETE]],
        run: Server(Migrate), place: Primary, frees: Something, tips: ["nondeterministic_output"],
    }
    "loading" "" {
        summary: "Controls application access to a database during a restore or copy.",
        group: "server", since: "7.2.4", cost: "",
        arity: -2, flags: [], acl: [], keys: [],
        properties: [ForOperators],
        run: Container, place: Primary,
        subcommands: {
            "begin" "work [db:int...]" {
                summary: "Closes all data, or only some databases, to applications.",
                group: "server", since: "7.2.4", cost: "O(N), N the number of clients",
                arity: -3, flags: [ADMIN NOSCRIPT NO_MULTI SYSTEM], acl: [], keys: [],
                run: Server(Loading), place: Primary,
                help: [
                    "BEGIN <work> [<db> ...]",
                    "    Serves only clients named quoring-loader, until END.",
                ],
            }
            "end" "[db:int...]" {
                summary: "Opens the database to applications with its current data.",
                group: "server", since: "7.2.4", cost: "O(N), N the number of clients",
                arity: -2, flags: [ADMIN NOSCRIPT NO_MULTI SYSTEM], acl: [], keys: [],
                run: Server(Loading), place: Primary,
                help: ["END [<db> ...]", "    Opens all data, or these databases, to applications."],
            }
            "help" "" {
                summary: "Lists the subcommands of LOADING.",
                group: "server", since: "7.2.4", cost: "",
                arity: 2, flags: [LOADING STALE], acl: [], keys: [],
                run: Server(Help), place: Session,
            }
        },
    }
    "standby" "" {
        summary: "Reports or changes the standby role of the database.",
        group: "server", since: "7.2.4", cost: "",
        arity: -2, flags: [], acl: [], keys: [],
        properties: [ForOperators],
        run: Container, place: Primary,
        subcommands: {
            "help" "" {
                summary: "Lists the subcommands of STANDBY.",
                group: "server", since: "7.2.4", cost: "",
                arity: 2, flags: [LOADING STALE], acl: [], keys: [],
                run: Server(Help), place: Session,
            }
            "set" "role" {
                summary: "Performs one step of a standby promotion.",
                group: "server", since: "7.2.4", cost: "O(1)",
                arity: 3, flags: [ADMIN NOSCRIPT NO_MULTI SYSTEM], acl: [], keys: [],
                run: Server(Standby), place: Primary,
                help: [
                    "SET <role>",
                    "    Sets the role. Used internally by quoring-ctl promote and follow.",
                ],
            }
            "status" "" {
                summary: "Shows the role, and the position of each shard.",
                group: "server", since: "7.2.4", cost: "O(N), N the number of shards",
                arity: 2, flags: [ADMIN NOSCRIPT NO_MULTI], acl: [], keys: [],
                run: Server(Standby), place: Primary,
                help: ["STATUS", "    Shows the role and the shards' positions as JSON."],
            }
        },
    }
}
