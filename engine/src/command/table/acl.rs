//! Rows of the command table: ACL.

use super::row::commands;
use crate::command::call::ServerCommand::{Acl, Help};

commands! {
    "acl" "" {
        summary: "Manages users and their permissions.",
        group: "server", since: "6.0.0", cost: "",
        arity: -2, flags: [], acl: [], keys: [],
        run: Container, place: Node,
        subcommands: {
            "cat" "[category]" {
                summary: "Lists the ACL categories, or the commands in one category.",
                group: "server", since: "6.0.0", cost: "O(1)",
                arity: -2, flags: [NOSCRIPT LOADING STALE], acl: [], keys: [],
                run: Server(Acl), place: Session,
                help: [
                    "CAT [<category>]",
                    "    Lists the ACL categories, or the commands in one category.",
                ],
            }
            "deluser" "username..." {
                summary: "Deletes users and disconnects their clients.",
                group: "server", since: "6.0.0", cost: "O(N), N the number of users",
                arity: -3, flags: [ADMIN NOSCRIPT LOADING STALE SYSTEM], acl: [], keys: [],
                properties: [SecretArguments],
                run: Server(Acl), place: Primary,
                help: [
                    "DELUSER <username> [<username> ...]",
                    "    Deletes users and disconnects their clients.",
                ],
            }
            "dryrun" "username command [arg...]" {
                summary: "Checks whether a user has permission to run a command.",
                group: "server", since: "7.0.0", cost: "O(1)",
                arity: -4, flags: [ADMIN NOSCRIPT LOADING STALE], acl: [], keys: [],
                properties: [SecretCommand],
                run: Server(Acl), place: Node,
                help: [
                    "DRYRUN <username> <command> [<arg> ...]",
                    "    Checks whether a user has permission to run a command.",
                ],
            }
            "genpass" "[bits:int]" {
                summary: "Generates a random password, 256 bits long by default.",
                group: "server", since: "6.0.0", cost: "O(1)",
                arity: -2, flags: [NOSCRIPT LOADING STALE], acl: [], keys: [],
                run: Server(Acl), place: Session,
                help: [
                    "GENPASS [<bits>]",
                    "    Generates a random password, 256 bits long by default.",
                ],
            }
            "getuser" "username" {
                summary: "Returns the rules of a user.",
                group: "server", since: "6.0.0", cost: "O(N), N the number of rules",
                arity: 3, flags: [ADMIN NOSCRIPT LOADING STALE], acl: [], keys: [],
                properties: [SecretArguments],
                run: Server(Acl), place: Node,
                help: ["GETUSER <username>", "    Returns the rules of a user."],
            }
            "help" "" {
                summary: "Lists the subcommands of ACL.",
                group: "server", since: "6.0.0", cost: "",
                arity: 2, flags: [LOADING STALE], acl: [], keys: [],
                run: Server(Help), place: Session,
            }
            "list" "" {
                summary: "Lists all users and their rules in ACL file format.",
                group: "server", since: "6.0.0", cost: "O(N), N the number of users",
                arity: 2, flags: [ADMIN NOSCRIPT LOADING STALE], acl: [], keys: [],
                run: Server(Acl), place: Node,
                help: ["LIST", "    Lists all users and their rules in ACL file format."],
            }
            "load" "" {
                summary: "Replaces all users with those defined in the ACL file.",
                group: "server", since: "6.0.0", cost: "O(N), N the number of users",
                arity: 2, flags: [ADMIN NOSCRIPT LOADING STALE SYSTEM], acl: [], keys: [],
                run: Server(Acl), place: Primary,
                help: ["LOAD", "    Replaces all users with those defined in the ACL file."],
            }
            "log" "[count:int | RESET]:operation" {
                summary: "Returns or clears the log of recent access denials.",
                group: "server", since: "6.0.0", cost: "O(N), N the number of entries",
                arity: -2, flags: [ADMIN NOSCRIPT LOADING STALE], acl: [], keys: [],
                run: Server(Acl), place: Node,
                help: [
                    "LOG [<count> | RESET]",
                    "    Returns or clears the log of recent access denials.",
                ],
            }
            "save" "" {
                summary: "Writes all users to the ACL file.",
                group: "server", since: "6.0.0", cost: "O(N), N the number of users",
                arity: 2, flags: [ADMIN NOSCRIPT LOADING STALE], acl: [], keys: [],
                run: Server(Acl), place: Node,
                tips: ["request_policy:all_nodes", "response_policy:all_succeeded"],
                help: ["SAVE", "    Writes all users to the ACL file."],
            }
            "setuser" "username [rule...]" {
                summary: "Creates or changes a user.",
                group: "server", since: "6.0.0", cost: "O(N), N the number of users",
                arity: -3, flags: [ADMIN NOSCRIPT LOADING STALE SYSTEM], acl: [], keys: [],
                properties: [SecretArguments],
                run: Server(Acl), place: Primary,
                help: ["SETUSER <username> [<rule> ...]", "    Creates or changes a user."],
            }
            "users" "" {
                summary: "Lists the names of all users.",
                group: "server", since: "6.0.0", cost: "O(N), N the number of users",
                arity: 2, flags: [ADMIN NOSCRIPT LOADING STALE], acl: [], keys: [],
                run: Server(Acl), place: Node,
                help: ["USERS", "    Lists the names of all users."],
            }
            "whoami" "" {
                summary: "Returns the name of the connection's current user.",
                group: "server", since: "6.0.0", cost: "O(1)",
                arity: 2, flags: [NOSCRIPT LOADING STALE], acl: [], keys: [],
                run: Server(Acl), place: Session,
                help: ["WHOAMI", "    Returns the name of the connection's current user."],
            }
        },
    }
}
