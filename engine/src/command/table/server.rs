//! Rows of the command table: connections and the server.

use super::row::commands;
use crate::command::call::ServerCommand::{
    Auth, ClientCommand, Command, Config, Echo, Failover, Hello, Help, Info, Nodes, Ping, Quit,
    Reset, Select, Shutdown, Time, Tracking,
};

commands! {
    "auth" "[username] password" {
        summary: "Proves who the client is.",
        group: "connection", since: "1.0.0", cost: "O(1)",
        arity: -2, flags: [NOSCRIPT LOADING STALE FAST NO_AUTH ALLOW_BUSY], acl: [CONNECTION],
        keys: [],
        properties: [ForOperators],
        run: Server(Auth), place: SessionChange,
    }
    "client" "" {
        summary: "Looks at and steers connections.",
        group: "connection", since: "2.4.0", cost: "",
        arity: -2, flags: [], acl: [], keys: [],
        run: Server(ClientCommand), place: Session,
        subcommands: {
            "caching" "(YES | NO):mode" {
                summary: "Says whether the keys of the next command are tracked.",
                group: "connection", since: "6.0.0", cost: "O(1)",
                arity: 3, flags: [NOSCRIPT LOADING STALE], acl: [CONNECTION], keys: [],
                properties: [SetsCaching],
                run: Server(Tracking), place: PrimaryIfSubscribed,
                help: ["CACHING (YES|NO)", "    Tracks the next command, or not: OPTIN, OPTOUT."],
            }
            "capa" "capability..." {
                summary: "Declares capabilities of the client.",
                group: "connection", since: "8.0.0", cost: "O(1)",
                arity: -3, flags: [NOSCRIPT LOADING STALE], acl: [CONNECTION], keys: [],
                run: Server(ClientCommand), place: SessionChange,
                help: ["CAPA <capability> [...]", "    Records REDIRECT for the CAPA filters."],
            }
            "getname" "" {
                summary: "Returns the name of the connection.",
                group: "connection", since: "2.6.9", cost: "O(1)",
                arity: 2, flags: [NOSCRIPT LOADING STALE], acl: [CONNECTION], keys: [],
                properties: [SharesTrip Repeatable],
                run: Server(ClientCommand), place: Session,
                help: ["GETNAME", "    The name that SETNAME gave this connection."],
            }
            "getredir" "" {
                summary: "Returns the client that gets the notes of tracking.",
                group: "connection", since: "6.0.0", cost: "O(1)",
                arity: 2, flags: [NOSCRIPT LOADING STALE], acl: [CONNECTION], keys: [],
                run: Server(Tracking), place: PrimaryIfSubscribed,
                help: [
                    "GETREDIR",
                    "    Who gets the notes of tracking for this connection; -1 for nobody.",
                ],
            }
            "help" "" {
                summary: "Shows the forms of CLIENT.",
                group: "connection", since: "5.0.0", cost: "",
                arity: 2, flags: [LOADING STALE], acl: [CONNECTION], keys: [],
                run: Server(Help), place: Session,
            }
            "id" "" {
                summary: "Returns the id of the connection.",
                group: "connection", since: "5.0.0", cost: "O(1)",
                arity: 2, flags: [NOSCRIPT LOADING STALE], acl: [CONNECTION], keys: [],
                properties: [Repeatable RevealsClientId],
                run: Server(ClientCommand), place: Session,
                help: ["ID", "    The number of this connection."],
            }
            "info" "" {
                summary: "Describes the connection.",
                group: "connection", since: "6.2.0", cost: "O(1)",
                arity: 2, flags: [NOSCRIPT LOADING STALE], acl: [CONNECTION], keys: [],
                properties: [Repeatable],
                run: Server(ClientCommand), place: PrimaryIfSubscribed,
                tips: ["nondeterministic_output"],
                help: ["INFO", "    This connection's line of LIST."],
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
                    "    Closes all connections that fit every option: ADDR ip:port, LADDR ip:port,",
                    "    ID number, TYPE (NORMAL|MASTER|REPLICA|PUBSUB), USER name, SKIPME (YES|NO).",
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
                properties: [Repeatable],
                run: Server(ClientCommand), place: Read, tips: ["nondeterministic_output"],
                help: [
                    "LIST [TYPE (NORMAL|MASTER|REPLICA|PUBSUB)] [ID <id> [<id> ...]]",
                    "    A line for each connection.",
                ],
            }
            "maint_notifications" "(ON | OFF):enabled [option ...]" {
                summary: "Sets whether a connection is told of slots that have moved.",
                group: "connection", since: "7.2.4", cost: "O(1)",
                arity: -3, flags: [NOSCRIPT LOADING STALE], acl: [CONNECTION], keys: [],
                run: Server(ClientCommand), place: Session,
                help: [
                    "MAINT_NOTIFICATIONS (ON|OFF)",
                    "    Whether this connection gets SMIGRATED, where leaders are spread.",
                ],
            }
            "no-evict" "(ON | OFF):enabled" {
                summary: "Sets whether the connection may be closed to save memory.",
                group: "connection", since: "7.0.0", cost: "O(1)",
                arity: 3, flags: [ADMIN NOSCRIPT LOADING STALE], acl: [CONNECTION], keys: [],
                run: Server(ClientCommand), place: SessionChange,
                help: [
                    "NO-EVICT (ON|OFF)",
                    "    Whether this connection is kept when memory runs out.",
                ],
            }
            "no-touch" "(ON | OFF):enabled" {
                summary: "Sets whether reads count as uses of keys.",
                group: "connection", since: "7.2.0", cost: "O(1)",
                arity: 3, flags: [NOSCRIPT LOADING STALE], acl: [CONNECTION], keys: [],
                run: Server(ClientCommand), place: SessionChange,
                help: [
                    "NO-TOUCH (ON|OFF)",
                    "    Whether what this connection reads keeps its time of last access.",
                ],
            }
            "pause" "timeout:int [WRITE | ALL]:mode" {
                summary: "Lets the commands of all clients wait.",
                group: "connection", since: "3.0.0", cost: "O(1)",
                arity: -3, flags: [ADMIN NOSCRIPT LOADING STALE], acl: [CONNECTION], keys: [],
                run: Server(ClientCommand), place: Read,
                help: [
                    "PAUSE <milliseconds> [WRITE|ALL]",
                    "    Lets the commands of all clients wait, or only those that write.",
                ],
            }
            "reply" "(ON | OFF | SKIP):action" {
                summary: "Switches replies on and off.",
                group: "connection", since: "3.2.0", cost: "O(1)",
                arity: 3, flags: [NOSCRIPT LOADING STALE SETS_REPLY_MODE], acl: [CONNECTION],
                keys: [],
                properties: [SharesTrip IrregularReplies],
                run: Server(ClientCommand), place: Session,
                help: ["REPLY (ON|OFF|SKIP)", "    Whether this connection gets replies."],
            }
            "rollback" "(ON | OFF):enabled" {
                summary: "Sets whether a failed command rolls its transaction back.",
                group: "connection", since: "7.4.0", cost: "O(1)",
                arity: 3, flags: [NOSCRIPT LOADING STALE NO_MULTI], acl: [CONNECTION], keys: [],
                run: Server(ClientCommand), place: SessionChange,
                help: [
                    "ROLLBACK (ON|OFF)",
                    "    Whether EXEC undoes a transaction in which a command fails.",
                ],
            }
            "setinfo" "(LIB-NAME libname | LIB-VER libver):attr" {
                summary: "Names the client's library.",
                group: "connection", since: "7.2.0", cost: "O(1)",
                arity: 4, flags: [NOSCRIPT LOADING STALE], acl: [CONNECTION], keys: [],
                run: Server(ClientCommand), place: SessionChange,
                tips: ["request_policy:all_nodes", "response_policy:all_succeeded"],
                help: [
                    "SETINFO (LIB-NAME|LIB-VER) <text>",
                    "    Says which client library this is.",
                ],
            }
            "setname" "connection-name" {
                summary: "Names the connection.",
                group: "connection", since: "2.6.9", cost: "O(1)",
                arity: 3, flags: [NOSCRIPT LOADING STALE], acl: [CONNECTION], keys: [],
                properties: [SharesTrip],
                run: Server(ClientCommand), place: SessionChange,
                tips: ["request_policy:all_nodes", "response_policy:all_succeeded"],
                help: ["SETNAME <name>", "    Gives this connection a name."],
            }
            "tracking" "(ON | OFF):status [REDIRECT client-id:int] [PREFIX prefix]... [BCAST] \
                        [OPTIN] [OPTOUT] [NOLOOP]" {
                summary: "Switches invalidations for a client-side cache on or off.",
                group: "connection", since: "6.0.0", cost: "O(1); O(N^2) for N prefixes",
                arity: -3, flags: [NOSCRIPT LOADING STALE], acl: [CONNECTION], keys: [],
                properties: [SetsTracking],
                run: Server(Tracking), place: Primary,
                help: [
                    "TRACKING (ON|OFF) [REDIRECT <id>] [BCAST] [PREFIX <prefix> ...]",
                    "         [OPTIN] [OPTOUT] [NOLOOP]",
                    "    Sends invalidations for the keys that this connection may have cached.",
                ],
            }
            "trackinginfo" "" {
                summary: "Returns how keys are tracked for the connection.",
                group: "connection", since: "6.2.0", cost: "O(1)",
                arity: 2, flags: [NOSCRIPT LOADING STALE], acl: [CONNECTION], keys: [],
                run: Server(Tracking), place: PrimaryIfSubscribed,
                help: ["TRACKINGINFO", "    How keys are tracked for this connection."],
            }
            "unblock" "client-id:int [TIMEOUT | ERROR]:unblock-type" {
                summary: "Ends another connection's wait.",
                group: "connection", since: "5.0.0",
                cost: "O(1), and O(N) for N clients where one is looked for",
                arity: -3, flags: [ADMIN NOSCRIPT LOADING STALE], acl: [CONNECTION], keys: [],
                run: Server(ClientCommand), place: Read,
                help: ["UNBLOCK <id> [TIMEOUT|ERROR]", "    Ends the wait of a blocked client."],
            }
            "unpause" "" {
                summary: "Ends a pause.",
                group: "connection", since: "6.2.0", cost: "O(1)",
                arity: 2, flags: [ADMIN NOSCRIPT LOADING STALE], acl: [CONNECTION], keys: [],
                run: Server(ClientCommand), place: Read,
                help: ["UNPAUSE", "    Ends a pause."],
            }
        },
    }
    "command" "" {
        summary: "Describes the commands.",
        group: "server", since: "2.8.13", cost: "O(N), N the number of commands",
        arity: -1, flags: [LOADING STALE], acl: [CONNECTION], keys: [],
        run: Server(Command), place: Session, tips: ["nondeterministic_output_order"],
        help: ["(no subcommand)", "    Everything about every command."],
        subcommands: {
            "count" "" {
                summary: "Counts the commands.",
                group: "server", since: "2.8.13", cost: "O(1)",
                arity: 2, flags: [LOADING STALE], acl: [CONNECTION], keys: [],
                run: Server(Command), place: Session,
                help: ["COUNT", "    How many commands there are."],
            }
            "docs" "[command-name...]" {
                summary: "Returns what is written of commands.",
                group: "server", since: "7.0.0", cost: "O(N), N the number of commands",
                arity: -2, flags: [LOADING STALE], acl: [CONNECTION], keys: [],
                run: Server(Command), place: Session, tips: ["nondeterministic_output_order"],
                help: ["DOCS [<command> ...]", "    What is written of these commands, or of all."],
            }
            "getkeys" "command [arg...]" {
                summary: "Tells which arguments of a command are keys.",
                group: "server", since: "2.8.13", cost: "O(N), N the number of words",
                arity: -3, flags: [LOADING STALE], acl: [CONNECTION], keys: [],
                run: Server(Command), place: Session,
                help: [
                    "GETKEYS <command> [<arg> ...]",
                    "    The keys among the words of a command.",
                ],
            }
            "getkeysandflags" "command [arg...]" {
                summary: "Finds the keys among the words of a command and what is done to them.",
                group: "server", since: "7.0.0", cost: "O(N), N the number of words",
                arity: -3, flags: [LOADING STALE], acl: [CONNECTION], keys: [],
                run: Server(Command), place: Session,
                help: [
                    "GETKEYSANDFLAGS <command> [<arg> ...]",
                    "    The same, with what is done to each key.",
                ],
            }
            "help" "" {
                summary: "Shows the forms of COMMAND.",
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
                    "    Everything about these commands, or about all.",
                ],
            }
            "list" "[FILTERBY (MODULE module-name | ACLCAT category | PATTERN pattern):filterby]" {
                summary: "Lists the names of commands.",
                group: "server", since: "7.0.0", cost: "O(N), N the number of commands",
                arity: -2, flags: [LOADING STALE], acl: [CONNECTION], keys: [],
                run: Server(Command), place: Session, tips: ["nondeterministic_output_order"],
                help: [
                    "LIST [FILTERBY (ACLCAT <category>|PATTERN <pattern>|MODULE <name>)]",
                    "    The names of the commands.",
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
                    "    The settings whose names match, with their values.",
                ],
            }
            "help" "" {
                summary: "Shows the forms of CONFIG.",
                group: "server", since: "5.0.0", cost: "",
                arity: 2, flags: [LOADING STALE], acl: [], keys: [],
                run: Server(Help), place: Session,
            }
            "reset" "parameter..." {
                summary: "Gives cluster settings the values of the nodes' files and flags.",
                group: "server", since: "7.2.4", cost: "O(N), N the number of settings named",
                arity: -3, flags: [ADMIN NOSCRIPT LOADING STALE], acl: [], keys: [],
                run: Server(Config), place: Node,
                help: [
                    "RESET <name> [<name> ...]",
                    "    Gives cluster settings the values of the nodes' files and flags.",
                ],
            }
            "resetstat" "" {
                summary: "Sets counters to zero.",
                group: "server", since: "2.0.0", cost: "O(1)",
                arity: 2, flags: [ADMIN NOSCRIPT LOADING STALE], acl: [], keys: [],
                run: Server(Config), place: Node,
                tips: ["request_policy:all_nodes", "response_policy:all_succeeded"],
                help: ["RESETSTAT", "    Sets the counters of INFO back to zero."],
            }
            "rewrite" "" {
                summary: "Writes the settings to the configuration file.",
                group: "server", since: "2.8.0", cost: "O(1)",
                arity: 2, flags: [ADMIN NOSCRIPT LOADING STALE], acl: [], keys: [],
                run: Server(Config), place: Node,
                tips: ["request_policy:all_nodes", "response_policy:all_succeeded"],
                help: ["REWRITE", "    Writes what holds now into the configuration file."],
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
                    "    Changes settings, all of them or none.",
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
        summary: "Hands the lead over to another node.",
        group: "server", since: "6.2.0", cost: "",
        arity: -1, flags: [ADMIN NOSCRIPT STALE], acl: [], keys: [],
        run: Server(Failover), place: Node,
    }
    "nodes" "[REMOVE node:int | DRAIN node:int | UNDRAIN node:int \
        | SPLIT [count:int] | LIST | SETTINGS | EVENTS | SHARDS | SPREAD [replicas:int] | TOGETHER \
        | BALANCE (ON | OFF | PLAN):balancing \
        | MOVE (shard:int from:int to:int):replica | LEAD (shard:int node:int):lead \
        | GROW (token [ADVERTISE host] [PEER-PORT port:int]):growth]:change" {
        summary: "Shows or changes the nodes of the cluster, or makes a lone server the first.",
        group: "server", since: "7.2.4", cost: "",
        arity: -1, flags: [ADMIN NOSCRIPT STALE], acl: [], keys: [],
        properties: [ForOperators],
        run: Server(Nodes), place: Read, tips: ["nondeterministic_output"],
    }
    "hello" "[protover:int [AUTH (username password):auth] [SETNAME clientname]]:arguments" {
        summary: "Chooses the protocol and introduces the client.",
        group: "connection", since: "6.0.0", cost: "O(1)",
        arity: -1, flags: [NOSCRIPT LOADING STALE FAST NO_AUTH ALLOW_BUSY], acl: [CONNECTION],
        keys: [],
        run: Server(Hello), place: SessionChange,
    }
    "info" "[section...]" {
        summary: "Tells about the server.",
        group: "server", since: "1.0.0", cost: "O(1)",
        arity: -1, flags: [LOADING STALE], acl: [DANGEROUS], keys: [],
        properties: [ForOperators],
        run: Server(Info), place: Node,
        tips: ["nondeterministic_output", "request_policy:all_shards", "response_policy:special"],
    }
    "ping" "[message]" {
        summary: "Answers that the server is alive.",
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
        summary: "Makes the connection as new.",
        group: "connection", since: "6.2.0", cost: "O(1)",
        arity: 1, flags: [NOSCRIPT LOADING STALE FAST NO_AUTH ALLOW_BUSY UNQUEUED WHILE_SUBSCRIBED],
        acl: [CONNECTION], keys: [],
        run: Server(Reset), place: NodeIfSubscribed,
    }
    "select" "index:int" {
        summary: "Chooses the database.",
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
        summary: "Returns the time.",
        group: "server", since: "2.6.0", cost: "O(1)",
        arity: 1, flags: [LOADING STALE FAST], acl: [], keys: [],
        run: Server(Time), place: Session, tips: ["nondeterministic_output"],
    }
}
