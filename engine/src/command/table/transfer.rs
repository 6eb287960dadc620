//! Rows of the command table: archive and data transfer.

use super::row::commands;
use crate::command::call::ServerCommand::Migrate;
use crate::command::call::ServerCommand::{Archive, Encryption, Help, NodeToken, Standby};
use crate::command::export;

commands! {
    "archive" "" {
        summary: "Controls the archive.",
        group: "server", since: "7.2.4", cost: "",
        arity: -2, flags: [], acl: [], keys: [],
        run: Container, place: Primary,
        subcommands: {
            "base" "" {
                summary: "Begins a whole base.",
                group: "server", since: "7.2.4", cost: "O(1)",
                arity: 2, flags: [ADMIN NOSCRIPT NO_MULTI], acl: [], keys: [],
                run: Server(Archive), place: Primary,
                help: ["BASE", "    Begins a base that shares nothing with earlier ones."],
            }
            "help" "" {
                summary: "Shows the forms of ARCHIVE.",
                group: "server", since: "7.2.4", cost: "",
                arity: 2, flags: [LOADING STALE], acl: [], keys: [],
                run: Server(Help), place: Session,
            }
            "mark" "name" {
                summary: "Names this moment for a restore.",
                group: "server", since: "7.2.4", cost: "O(N), N the number of shards",
                arity: 3, flags: [ADMIN NOSCRIPT NO_MULTI], acl: [], keys: [],
                run: Server(Archive), place: Primary,
                help: ["MARK <name>", "    Names this moment. It reaches the archive soon after."],
            }
            "rehearse" "" {
                summary: "Begins a rehearsal of a restore.",
                group: "server", since: "7.2.4", cost: "O(1)",
                arity: 2, flags: [ADMIN NOSCRIPT NO_MULTI], acl: [], keys: [],
                run: Server(Archive), place: Node,
                help: ["REHEARSE", "    Compares a restore with this node. INFO has the result."],
            }
        },
    }
    "encryption" "" {
        summary: "Changes the keys of encryption at rest.",
        group: "server", since: "7.2.4", cost: "",
        arity: -2, flags: [], acl: [], keys: [],
        run: Container, place: Node,
        subcommands: {
            "help" "" {
                summary: "Shows the forms of ENCRYPTION.",
                group: "server", since: "7.2.4", cost: "",
                arity: 2, flags: [LOADING STALE], acl: [], keys: [],
                run: Server(Help), place: Session,
            }
            "rewrap" "" {
                summary: "Wraps the data keys by the present key-encrypting key.",
                group: "server", since: "7.2.4", cost: "O(N), N the number of data keys",
                arity: 2, flags: [ADMIN NOSCRIPT NO_MULTI STALE], acl: [], keys: [],
                run: Server(Encryption), place: Node,
                help: ["REWRAP", "    Wraps the data keys of this node and its archive anew."],
            }
            "rotate" "" {
                summary: "Makes a new data key.",
                group: "server", since: "7.2.4", cost: "O(N), N the number of data keys",
                arity: 2, flags: [ADMIN NOSCRIPT NO_MULTI STALE], acl: [], keys: [],
                run: Server(Encryption), place: Node,
                help: ["ROTATE", "    Makes a new data key for what this node writes from now on."],
            }
            "status" "" {
                summary: "Names the key-encrypting key in use, and the one that its source has now.",
                group: "server", since: "7.2.4", cost: "O(1)",
                arity: 2, flags: [ADMIN NOSCRIPT NO_MULTI STALE], acl: [], keys: [],
                run: Server(Encryption), place: Node,
                help: ["STATUS", "    Names the key-encrypting key in use, and the one that REWRAP would use."],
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
                summary: "Accepts a new cluster token beside the current one.",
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
                summary: "Shows the forms of NODETOKEN.",
                group: "server", since: "7.2.4", cost: "",
                arity: 2, flags: [LOADING STALE], acl: [], keys: [],
                run: Server(Help), place: Session,
            }
            "verify" "secret" {
                summary: "Tells whether a cluster token is the current one.",
                group: "server", since: "7.2.4", cost: "O(1)",
                arity: 3, flags: [ADMIN NOSCRIPT NO_MULTI STALE], acl: [], keys: [],
                run: Server(NodeToken), place: Node,
                help: ["VERIFY <secret>", "    Returns 1 if this secret was derived from the current token."],
            }
        },
    }
    "exportbegin" "" {
        summary: "Fixes the instant of an export.",
        group: "server", since: "7.2.4", cost: "O(N), N the number of shards",
        arity: 1, flags: [READONLY ADMIN NOSCRIPT NO_MULTI ALL_SHARDS], acl: [], keys: [],
        properties: [ExportsShards],
        run: Engine(export::begin), place: Primary,
    }
    "exportread" "shard:int id:int reads:int" {
        summary: "Returns the next bytes of a shard's export.",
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
        summary: "Keeps applications out of a database while a restore or a copy fills it.",
        group: "server", since: "7.2.4", cost: "",
        arity: -2, flags: [], acl: [], keys: [],
        properties: [ForOperators],
        run: Container, place: Primary,
        subcommands: {
            "begin" "work" {
                summary: "Marks the database as incomplete, so that applications get LOADING.",
                group: "server", since: "7.2.4", cost: "O(N), N the number of clients",
                arity: 3, flags: [ADMIN NOSCRIPT NO_MULTI SYSTEM], acl: [], keys: [],
                run: Server(Standby), place: Primary,
                help: ["BEGIN <work>", "    Serves only clients named quoring-loader, until END."],
            }
            "end" "" {
                summary: "Opens the database to applications, with the data that it has.",
                group: "server", since: "7.2.4", cost: "O(N), N the number of clients",
                arity: 2, flags: [ADMIN NOSCRIPT NO_MULTI SYSTEM], acl: [], keys: [],
                run: Server(Standby), place: Primary,
                help: ["END", "    Opens the database to applications."],
            }
            "help" "" {
                summary: "Shows the forms of LOADING.",
                group: "server", since: "7.2.4", cost: "",
                arity: 2, flags: [LOADING STALE], acl: [], keys: [],
                run: Server(Help), place: Session,
            }
        },
    }
    "standby" "" {
        summary: "Shows and changes whether the database is a standby.",
        group: "server", since: "7.2.4", cost: "",
        arity: -2, flags: [], acl: [], keys: [],
        properties: [ForOperators],
        run: Container, place: Primary,
        subcommands: {
            "help" "" {
                summary: "Shows the forms of STANDBY.",
                group: "server", since: "7.2.4", cost: "",
                arity: 2, flags: [LOADING STALE], acl: [], keys: [],
                run: Server(Help), place: Session,
            }
            "set" "role" {
                summary: "Takes one step of a promotion.",
                group: "server", since: "7.2.4", cost: "O(1)",
                arity: 3, flags: [ADMIN NOSCRIPT NO_MULTI SYSTEM], acl: [], keys: [],
                run: Server(Standby), place: Primary,
                help: ["SET <role>", "    Internal to quoring-ctl promote and follow."],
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
