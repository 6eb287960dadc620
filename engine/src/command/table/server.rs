//! Rows of the command table: connections and the server.

use super::row::commands;
use crate::command::call::ServerCommand::{
    Auth, ClientCommand, Command, Config, Echo, Failover, Hello, Help, Info, Nodes, Ping, Quit,
    Reset, Select, Shutdown, Time, Tracking,
};

commands! {
    "auth" "[username] password" {
        summary: "Authenticates the client with a password and an optional user name.",
        group: "connection", since: "1.0.0", cost: "O(1)",
        arity: -2, flags: [NOSCRIPT LOADING STALE FAST NO_AUTH ALLOW_BUSY], acl: [CONNECTION],
        keys: [],
        properties: [ForOperators],
        run: Server(Auth), place: SessionChange,
    }
    "client" "" {
        summary: "Inspects and manages client connections.",
        group: "connection", since: "2.4.0", cost: "",
        arity: -2, flags: [], acl: [], keys: [],
        run: Server(ClientCommand), place: Session,
        subcommands: {
            "caching" "(YES | NO):mode" {
                summary: "Controls whether the keys of the next command are tracked.",
                group: "connection", since: "6.0.0", cost: "O(1)",
                arity: 3, flags: [NOSCRIPT LOADING STALE], acl: [CONNECTION], keys: [],
                properties: [SetsCaching],
                run: Server(Tracking), place: PrimaryIfSubscribed,
                help: [
                    "CACHING (YES|NO)",
                    "    Controls tracking of the next command's keys in OPTIN or OPTOUT mode.",
                ],
            }
            "capa" "capability..." {
                summary: "Declares capabilities of the client.",
                group: "connection", since: "8.0.0", cost: "O(1)",
                arity: -3, flags: [NOSCRIPT LOADING STALE], acl: [CONNECTION], keys: [],
                run: Server(ClientCommand), place: SessionChange,
                help: ["CAPA <capability> [...]", "    Records REDIRECT for the CAPA filters."],
            }
            "drain" "(ON | OFF):enabled" {
                summary: "Makes this node unready and closes its clients, or makes it ready again.",
                group: "connection", since: "7.2.4", cost: "O(N) in the number of clients",
                arity: 3, flags: [ADMIN NOSCRIPT STALE], acl: [CONNECTION], keys: [],
                run: Server(ClientCommand), place: Node,
                help: ["DRAIN (ON|OFF)",
                    "    Fails this node's readiness check, and then closes its present clients."],
            }
            "getname" "" {
                summary: "Returns the name of the connection.",
                group: "connection", since: "2.6.9", cost: "O(1)",
                arity: 2, flags: [NOSCRIPT LOADING STALE], acl: [CONNECTION], keys: [],
                properties: [SharesTrip Repeatable],
                run: Server(ClientCommand), place: Session,
                help: ["GETNAME", "    Returns the connection name that was set with SETNAME."],
            }
            "getredir" "" {
                summary: "Returns the ID of the client that receives invalidation messages.",
                group: "connection", since: "6.0.0", cost: "O(1)",
                arity: 2, flags: [NOSCRIPT LOADING STALE], acl: [CONNECTION], keys: [],
                run: Server(Tracking), place: PrimaryIfSubscribed,
                help: [
                    "GETREDIR",
                    "    Returns the ID of the client that receives this connection's",
                    "    invalidation messages, or -1 if tracking is off.",
                ],
            }
            "help" "" {
                summary: "Lists the subcommands of CLIENT.",
                group: "connection", since: "5.0.0", cost: "",
                arity: 2, flags: [LOADING STALE], acl: [CONNECTION], keys: [],
                run: Server(Help), place: Session,
            }
            "id" "" {
                summary: "Returns the ID of the connection.",
                group: "connection", since: "5.0.0", cost: "O(1)",
                arity: 2, flags: [NOSCRIPT LOADING STALE], acl: [CONNECTION], keys: [],
                properties: [Repeatable RevealsClientId],
                run: Server(ClientCommand), place: Session,
                help: ["ID", "    Returns the ID of the connection."],
            }
            "info" "" {
                summary: "Describes the connection.",
                group: "connection", since: "6.2.0", cost: "O(1)",
                arity: 2, flags: [NOSCRIPT LOADING STALE], acl: [CONNECTION], keys: [],
                properties: [Repeatable],
                run: Server(ClientCommand), place: PrimaryIfSubscribed,
                tips: ["nondeterministic_output"],
                help: ["INFO", "    Describes this connection in the format of LIST."],
            }
            "kill" "(old-format\"ip:port\" | (ID client-id:int | TYPE (normal=normal | \
                    master=master | slave=slave | replica=replica | pubsub=pubsub):client-type | \
                    USER username | ADDR addr\"ip:port\" | LADDR laddr\"ip:port\" | SKIPME (YES \
                    | NO):skipme | MAXAGE maxage:int \
                    | IDLE idle:int | NAME name | FLAGS flags | LIB-NAME lib-name | LIB-VER \
                    lib-ver | DB db:int | CAPA capa | IP ip | NOT-ID not-client-id:int... | \
                    NOT-TYPE not-client-type | NOT-USER not-username | NOT-ADDR not-addr | \
                    NOT-LADDR not-laddr | NOT-NAME not-name | NOT-FLAGS not-flags | \
                    NOT-LIB-NAME not-lib-name | NOT-LIB-VER not-lib-ver | NOT-DB not-db:int | \
                    NOT-CAPA not-capa | NOT-IP not-ip):new-format...):filter" {
                summary: "Closes connections.",
                group: "connection", since: "2.4.0",
                cost: "O(1), and O(N) for N clients where one is looked for",
                arity: -3, flags: [ADMIN NOSCRIPT LOADING STALE], acl: [CONNECTION], keys: [],
                properties: [KillsClients],
                run: Server(ClientCommand), place: Read,
                help: [
                    "KILL <ip:port>",
                    "    Closes the connection from this address.",
                    "KILL <option> <value> [<option> <value> ...]",
                    "    Closes the connections that match every filter: ADDR ip:port,",
                    "    LADDR ip:port, ID number, TYPE (NORMAL|MASTER|REPLICA|PUBSUB),",
                    "    USER name, SKIPME (YES|NO).",
                ],
            }
            "list" "[TYPE (normal=normal | master=master | replica=replica | \
                    pubsub=pubsub):client-type] [ID client-id:int...] \
                    [USER username] [ADDR addr] [LADDR laddr] [SKIPME (YES | NO):skipme] \
                    [MAXAGE maxage:int] [IDLE idle:int] [NAME name] [FLAGS flags] [LIB-NAME \
                    lib-name] [LIB-VER lib-ver] [DB db:int] [CAPA capa] [IP ip] [NOT-ID \
                    not-client-id:int...] [NOT-TYPE not-client-type] [NOT-USER not-username] \
                    [NOT-ADDR not-addr] [NOT-LADDR not-laddr] [NOT-NAME not-name] [NOT-FLAGS \
                    not-flags] [NOT-LIB-NAME not-lib-name] [NOT-LIB-VER not-lib-ver] [NOT-DB \
                    not-db:int] [NOT-CAPA not-capa] [NOT-IP not-ip]" {
                summary: "Describes all connections.",
                group: "connection", since: "2.4.0", cost: "O(N), N the number of clients",
                arity: -2, flags: [ADMIN NOSCRIPT LOADING STALE], acl: [CONNECTION], keys: [],
                properties: [Repeatable ListsClients],
                run: Server(ClientCommand), place: Read, tips: ["nondeterministic_output"],
                help: [
                    "LIST [TYPE (NORMAL|MASTER|REPLICA|PUBSUB)] [ID <id> [<id> ...]]",
                    "    Lists the connections, one per line.",
                ],
            }
            "maint_notifications" "(ON | OFF):enabled [option ...]" {
                summary: "Sets whether the connection is notified when slots move.",
                group: "connection", since: "7.2.4", cost: "O(1)",
                arity: -3, flags: [NOSCRIPT LOADING STALE], acl: [CONNECTION], keys: [],
                run: Server(ClientCommand), place: Session,
                help: [
                    "MAINT_NOTIFICATIONS (ON|OFF)",
                    "    Sets whether this connection receives SMIGRATED notifications",
                    "    in a cluster with spread leaders.",
                ],
            }
            "no-evict" "(ON | OFF):enabled" {
                summary: "Sets whether the connection may be closed to save memory.",
                group: "connection", since: "7.0.0", cost: "O(1)",
                arity: 3, flags: [ADMIN NOSCRIPT LOADING STALE], acl: [CONNECTION], keys: [],
                run: Server(ClientCommand), place: SessionChange,
                help: [
                    "NO-EVICT (ON|OFF)",
                    "    Sets whether this connection is exempt from client eviction.",
                ],
            }
            "no-touch" "(ON | OFF):enabled" {
                summary: "Sets whether this connection's reads update key access times.",
                group: "connection", since: "7.2.0", cost: "O(1)",
                arity: 3, flags: [NOSCRIPT LOADING STALE], acl: [CONNECTION], keys: [],
                run: Server(ClientCommand), place: SessionChange,
                help: [
                    "NO-TOUCH (ON|OFF)",
                    "    Sets whether this connection's reads leave key access times unchanged.",
                ],
            }
            "pause" "timeout:int [WRITE | ALL]:mode" {
                summary: "Pauses all client commands, or only writes, for a given time.",
                group: "connection", since: "3.0.0", cost: "O(1)",
                arity: -3, flags: [ADMIN NOSCRIPT LOADING STALE], acl: [CONNECTION], keys: [],
                run: Server(ClientCommand), place: Read,
                help: [
                    "PAUSE <milliseconds> [WRITE|ALL]",
                    "    Pauses all client commands, or only writes, for a given time.",
                ],
            }
            "reply" "(ON | OFF | SKIP):action" {
                summary: "Enables, disables or skips replies on this connection.",
                group: "connection", since: "3.2.0", cost: "O(1)",
                arity: 3, flags: [NOSCRIPT LOADING STALE SETS_REPLY_MODE], acl: [CONNECTION],
                keys: [],
                properties: [SharesTrip IrregularReplies],
                run: Server(ClientCommand), place: Session,
                help: [
                    "REPLY (ON|OFF|SKIP)",
                    "    Enables, disables or skips replies on this connection.",
                ],
            }
            "rollback" "(ON | OFF):enabled" {
                summary: "Sets whether a failed command rolls its transaction back.",
                group: "connection", since: "7.4.0", cost: "O(1)",
                arity: 3, flags: [NOSCRIPT LOADING STALE NO_MULTI], acl: [CONNECTION], keys: [],
                run: Server(ClientCommand), place: SessionChange,
                help: [
                    "ROLLBACK (ON|OFF)",
                    "    Sets whether EXEC rolls back a transaction in which a command fails.",
                ],
            }
            "setinfo" "(LIB-NAME libname | LIB-VER libver):attr" {
                summary: "Records the name or version of the client library.",
                group: "connection", since: "7.2.0", cost: "O(1)",
                arity: 4, flags: [NOSCRIPT LOADING STALE], acl: [CONNECTION], keys: [],
                run: Server(ClientCommand), place: SessionChange,
                tips: ["request_policy:all_nodes", "response_policy:all_succeeded"],
                help: [
                    "SETINFO (LIB-NAME|LIB-VER) <text>",
                    "    Records the name or version of the client library.",
                ],
            }
            "setname" "connection-name" {
                summary: "Assigns a name to the connection.",
                group: "connection", since: "2.6.9", cost: "O(1)",
                arity: 3, flags: [NOSCRIPT LOADING STALE], acl: [CONNECTION], keys: [],
                properties: [SharesTrip],
                run: Server(ClientCommand), place: SessionChange,
                tips: ["request_policy:all_nodes", "response_policy:all_succeeded"],
                help: ["SETNAME <name>", "    Assigns a name to the connection."],
            }
            "tracking" "(ON | OFF):status [REDIRECT client-id:int] [PREFIX prefix]... [BCAST] \
                        [OPTIN] [OPTOUT] [NOLOOP]" {
                summary: "Enables or disables invalidation messages for client-side caching.",
                group: "connection", since: "6.0.0", cost: "O(1); O(N^2) for N prefixes",
                arity: -3, flags: [NOSCRIPT LOADING STALE], acl: [CONNECTION], keys: [],
                properties: [SetsTracking],
                run: Server(Tracking), place: Primary,
                help: [
                    "TRACKING (ON|OFF) [REDIRECT <id>] [BCAST] [PREFIX <prefix> ...]",
                    "         [OPTIN] [OPTOUT] [NOLOOP]",
                    "    Enables or disables invalidation messages for client-side caching.",
                ],
            }
            "trackinginfo" "" {
                summary: "Returns the key tracking settings of the connection.",
                group: "connection", since: "6.2.0", cost: "O(1)",
                arity: 2, flags: [NOSCRIPT LOADING STALE], acl: [CONNECTION], keys: [],
                run: Server(Tracking), place: PrimaryIfSubscribed,
                help: ["TRACKINGINFO", "    Returns the key tracking settings of the connection."],
            }
            "unblock" "client-id:int [TIMEOUT | ERROR]:unblock-type" {
                summary: "Unblocks a client that is waiting in a blocking command.",
                group: "connection", since: "5.0.0",
                cost: "O(1), and O(N) for N clients where one is looked for",
                arity: -3, flags: [ADMIN NOSCRIPT LOADING STALE], acl: [CONNECTION], keys: [],
                run: Server(ClientCommand), place: Read,
                help: [
                    "UNBLOCK <id> [TIMEOUT|ERROR]",
                    "    Unblocks a client that is waiting in a blocking command.",
                ],
            }
            "unpause" "" {
                summary: "Resumes the commands that CLIENT PAUSE suspended.",
                group: "connection", since: "6.2.0", cost: "O(1)",
                arity: 2, flags: [ADMIN NOSCRIPT LOADING STALE], acl: [CONNECTION], keys: [],
                run: Server(ClientCommand), place: Read,
                help: ["UNPAUSE", "    Resumes the commands that CLIENT PAUSE suspended."],
            }
        },
    }
    "command" "" {
        summary: "Describes the commands.",
        group: "server", since: "2.8.13", cost: "O(N), N the number of commands",
        arity: -1, flags: [LOADING STALE], acl: [CONNECTION], keys: [],
        run: Server(Command), place: Session, tips: ["nondeterministic_output_order"],
        help: ["(no subcommand)", "    Describes all commands."],
        subcommands: {
            "count" "" {
                summary: "Counts the commands.",
                group: "server", since: "2.8.13", cost: "O(1)",
                arity: 2, flags: [LOADING STALE], acl: [CONNECTION], keys: [],
                run: Server(Command), place: Session,
                help: ["COUNT", "    Returns the number of commands."],
            }
            "docs" "[command-name...]" {
                summary: "Returns the documentation of commands.",
                group: "server", since: "7.0.0", cost: "O(N), N the number of commands",
                arity: -2, flags: [LOADING STALE], acl: [CONNECTION], keys: [],
                run: Server(Command), place: Session, tips: ["nondeterministic_output_order"],
                help: [
                    "DOCS [<command> ...]",
                    "    Returns the documentation of the given commands, or of all commands.",
                ],
            }
            "getkeys" "command [arg...]" {
                summary: "Returns the arguments of a command that are keys.",
                group: "server", since: "2.8.13", cost: "O(N), N the number of words",
                arity: -3, flags: [LOADING STALE], acl: [CONNECTION], keys: [],
                run: Server(Command), place: Session,
                help: [
                    "GETKEYS <command> [<arg> ...]",
                    "    Returns the arguments of a command that are keys.",
                ],
            }
            "getkeysandflags" "command [arg...]" {
                summary: "Returns the key arguments of a command with their access flags.",
                group: "server", since: "7.0.0", cost: "O(N), N the number of words",
                arity: -3, flags: [LOADING STALE], acl: [CONNECTION], keys: [],
                run: Server(Command), place: Session,
                help: [
                    "GETKEYSANDFLAGS <command> [<arg> ...]",
                    "    Returns the key arguments of a command with their access flags.",
                ],
            }
            "help" "" {
                summary: "Lists the subcommands of COMMAND.",
                group: "server", since: "5.0.0", cost: "",
                arity: 2, flags: [LOADING STALE], acl: [CONNECTION], keys: [],
                run: Server(Help), place: Session,
            }
            "info" "[command-name...]" {
                summary: "Describes commands.",
                group: "server", since: "2.8.13", cost: "O(N), N the number of commands",
                arity: -2, flags: [LOADING STALE], acl: [CONNECTION], keys: [],
                run: Server(Command), place: Session, tips: ["nondeterministic_output_order"],
                help: [
                    "INFO [<command> ...]",
                    "    Describes the given commands, or all commands.",
                ],
            }
            "list" "[FILTERBY (MODULE module-name | ACLCAT category | PATTERN pattern):filterby]" {
                summary: "Lists the names of commands.",
                group: "server", since: "7.0.0", cost: "O(N), N the number of commands",
                arity: -2, flags: [LOADING STALE], acl: [CONNECTION], keys: [],
                run: Server(Command), place: Session, tips: ["nondeterministic_output_order"],
                help: [
                    "LIST [FILTERBY (ACLCAT <category>|PATTERN <pattern>|MODULE <name>)]",
                    "    Lists the names of the commands.",
                ],
            }
        },
    }
    "config" "" {
        summary: "Reads and changes settings.",
        group: "server", since: "2.0.0", cost: "",
        arity: -2, flags: [], acl: [], keys: [],
        run: Server(Config), place: Node,
        subcommands: {
            "get" "parameter..." {
                summary: "Returns settings.",
                group: "server", since: "2.0.0", cost: "O(N), N the number of settings named",
                arity: -3, flags: [ADMIN NOSCRIPT LOADING STALE], acl: [], keys: [],
                run: Server(Config), place: Node,
                help: [
                    "GET <pattern> [<pattern> ...]",
                    "    Returns the names and values of the settings that match a pattern.",
                ],
            }
            "help" "" {
                summary: "Lists the subcommands of CONFIG.",
                group: "server", since: "5.0.0", cost: "",
                arity: 2, flags: [LOADING STALE], acl: [], keys: [],
                run: Server(Help), place: Session,
            }
            "reset" "parameter..." {
                summary: "Resets cluster settings to the values in the nodes' files and flags.",
                group: "server", since: "7.2.4", cost: "O(N), N the number of settings named",
                arity: -3, flags: [ADMIN NOSCRIPT LOADING STALE], acl: [], keys: [],
                run: Server(Config), place: Node,
                help: [
                    "RESET <name> [<name> ...]",
                    "    Resets cluster settings to the values in the nodes' files and flags.",
                ],
            }
            "resetstat" "" {
                summary: "Resets the statistics counters that INFO reports.",
                group: "server", since: "2.0.0", cost: "O(1)",
                arity: 2, flags: [ADMIN NOSCRIPT LOADING STALE], acl: [], keys: [],
                run: Server(Config), place: Node,
                tips: ["request_policy:all_nodes", "response_policy:all_succeeded"],
                help: ["RESETSTAT", "    Resets the statistics counters that INFO reports."],
            }
            "rewrite" "" {
                summary: "Writes the settings to the configuration file.",
                group: "server", since: "2.8.0", cost: "O(1)",
                arity: 2, flags: [ADMIN NOSCRIPT LOADING STALE], acl: [], keys: [],
                run: Server(Config), place: Node,
                tips: ["request_policy:all_nodes", "response_policy:all_succeeded"],
                help: ["REWRITE", "    Writes the current settings to the configuration file."],
            }
            "set" "(parameter value):data..." {
                summary: "Changes settings.",
                group: "server", since: "2.0.0", cost: "O(N), N the number of settings named",
                arity: -4, flags: [ADMIN NOSCRIPT LOADING STALE], acl: [], keys: [],
                properties: [SecretSettings],
                run: Server(Config), place: Node,
                tips: ["request_policy:all_nodes", "response_policy:all_succeeded"],
                help: [
                    "SET <name> <value> [<name> <value> ...]",
                    "    Changes the given settings atomically.",
                ],
            }
        },
    }
    "echo" "message" {
        summary: "Returns its argument.",
        group: "connection", since: "1.0.0", cost: "O(1)",
        arity: 2, flags: [LOADING STALE FAST], acl: [CONNECTION], keys: [],
        run: Server(Echo), place: Session,
    }
    "failover" "[TO (host port:int [FORCE]):target] [ABORT] [TIMEOUT milliseconds:int]" {
        summary: "Transfers leadership to another node.",
        group: "server", since: "6.2.0", cost: "",
        arity: -1, flags: [ADMIN NOSCRIPT STALE], acl: [], keys: [],
        run: Server(Failover), place: Node,
    }
    "nodes" "[REMOVE node:int | DRAIN node:int | UNDRAIN node:int | PROMOTE node:int \
        | SPLIT [count:int] | LIST | SETTINGS | EVENTS | SHARDS | SPREAD [replicas:int] | TOGETHER \
        | BALANCE (ON | OFF | PLAN):balancing \
        | MOVE (shard:int from:int to:int):replica | LEAD (shard:int node:int):lead \
        | GROW (token [ADVERTISE host] [PEER-PORT port:int]):growth]:change" {
        summary: "Lists or changes cluster members, or turns a standalone server into a cluster.",
        group: "server", since: "7.2.4", cost: "",
        arity: -1, flags: [ADMIN NOSCRIPT STALE], acl: [], keys: [],
        properties: [ForOperators],
        run: Server(Nodes), place: Read, tips: ["nondeterministic_output"],
    }
    "hello" "[protover:int [AUTH (username password):auth] [SETNAME clientname]]:arguments" {
        summary: "Negotiates the protocol version, and can authenticate and name the client.",
        group: "connection", since: "6.0.0", cost: "O(1)",
        arity: -1, flags: [NOSCRIPT LOADING STALE FAST NO_AUTH ALLOW_BUSY], acl: [CONNECTION],
        keys: [],
        run: Server(Hello), place: SessionChange,
    }
    "info" "[section...]" {
        summary: "Reports the state and statistics of the server.",
        group: "server", since: "1.0.0", cost: "O(1)",
        arity: -1, flags: [LOADING STALE], acl: [DANGEROUS], keys: [],
        properties: [ForOperators],
        run: Server(Info), place: Node,
        tips: ["nondeterministic_output", "request_policy:all_shards", "response_policy:special"],
    }
    "ping" "[message]" {
        summary: "Returns PONG or the given message, to show that the server is responding.",
        group: "connection", since: "1.0.0", cost: "O(1)",
        arity: -1, flags: [FAST WHILE_SUBSCRIBED], acl: [CONNECTION], keys: [],
        run: Server(Ping), place: Session,
        tips: ["request_policy:all_shards", "response_policy:all_succeeded"],
    }
    "quit" "" {
        summary: "Closes the connection.",
        group: "connection", since: "1.0.0", cost: "O(1)",
        arity: -1,
        flags: [ALLOW_BUSY NOSCRIPT LOADING STALE FAST NO_AUTH UNQUEUED WHILE_SUBSCRIBED],
        acl: [CONNECTION], keys: [],
        run: Server(Quit), place: Node,
    }
    "reset" "" {
        summary: "Restores the connection to its initial state.",
        group: "connection", since: "6.2.0", cost: "O(1)",
        arity: 1, flags: [NOSCRIPT LOADING STALE FAST NO_AUTH ALLOW_BUSY UNQUEUED WHILE_SUBSCRIBED],
        acl: [CONNECTION], keys: [],
        run: Server(Reset), place: NodeIfSubscribed,
    }
    "select" "index:int" {
        summary: "Selects the database that the connection uses.",
        group: "connection", since: "1.0.0", cost: "O(1)",
        arity: 2, flags: [LOADING STALE FAST], acl: [CONNECTION], keys: [],
        run: Server(Select), place: SessionChange,
    }
    "shutdown" "[NOSAVE | SAVE]:save-selector [NOW] [FORCE] [ABORT]" {
        summary: "Stops the server.",
        group: "server", since: "1.0.0", cost: "O(N), N what is left to write",
        arity: -1, flags: [ADMIN NOSCRIPT LOADING STALE NO_MULTI ALLOW_BUSY], acl: [], keys: [],
        properties: [IrregularReplies],
        run: Server(Shutdown), place: Node,
    }
    "time" "" {
        summary: "Returns the current time of the server's clock.",
        group: "server", since: "2.6.0", cost: "O(1)",
        arity: 1, flags: [LOADING STALE FAST], acl: [], keys: [],
        run: Server(Time), place: Session, tips: ["nondeterministic_output"],
    }
}
