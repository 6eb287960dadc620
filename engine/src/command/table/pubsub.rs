//! Rows of the command table: publishing and subscribing.

use super::row::commands;
use crate::command::call::ServerCommand::{Help, Monitor, Publish, Pubsub, Subscribe};

commands! {
    "monitor" "" {
        summary: "Shows the commands of all clients as they come.",
        group: "server", since: "1.0.0", cost: "",
        arity: 1, flags: [ADMIN NOSCRIPT LOADING STALE], acl: [], keys: [],
        properties: [Monitors IrregularReplies],
        run: Server(Monitor), place: Primary,
    }
    "psubscribe" "pattern..." {
        summary: "Listens to the channels that match patterns.",
        group: "pubsub", since: "2.0.0", cost: "O(N), N the number of channels or patterns named",
        arity: -2, flags: [PUBSUB NOSCRIPT LOADING STALE WHILE_SUBSCRIBED], acl: [], keys: [],
        properties: [Subscribes ChannelPatterns],
        run: Server(Subscribe), place: Primary,
    }
    "publish" "channel message" {
        summary: "Sends a message to a channel.",
        group: "pubsub", since: "2.0.0",
        cost: "O(N+M), N the subscribers of the channel, M the patterns subscribed to",
        arity: 3, flags: [PUBSUB LOADING STALE FAST MAY_REPLICATE], acl: [], keys: [],
        run: Server(Publish), place: Primary,
    }
    "pubsub" "" {
        summary: "Who listens to what.",
        group: "pubsub", since: "2.8.0", cost: "",
        arity: -2, flags: [], acl: [], keys: [],
        run: Container, place: Node,
        subcommands: {
            "channels" "[pattern]" {
                summary: "The channels with subscribers.",
                group: "pubsub", since: "2.8.0", cost: "O(N), N the channels with subscribers",
                arity: -2, flags: [PUBSUB LOADING STALE], acl: [], keys: [],
                run: Server(Pubsub), place: Primary,
                help: [
                    "CHANNELS [<pattern>]",
                    "    The channels with subscribers, all or those that match.",
                ],
            }
            "help" "" {
                summary: "The subcommands.",
                group: "pubsub", since: "6.2.0", cost: "",
                arity: 2, flags: [LOADING STALE], acl: [], keys: [],
                run: Server(Help), place: Session,
            }
            "numpat" "" {
                summary: "How many patterns have subscribers.",
                group: "pubsub", since: "2.8.0", cost: "O(1)",
                arity: 2, flags: [PUBSUB LOADING STALE], acl: [], keys: [],
                run: Server(Pubsub), place: Primary,
                help: ["NUMPAT", "    How many patterns have subscribers."],
            }
            "numsub" "[channel...]" {
                summary: "How many subscribers channels have.",
                group: "pubsub", since: "2.8.0", cost: "O(N), N the number of channels named",
                arity: -2, flags: [PUBSUB LOADING STALE], acl: [], keys: [],
                run: Server(Pubsub), place: Primary,
                help: [
                    "NUMSUB [<channel> ...]",
                    "    How many subscribers each of these channels has, those by pattern not counted.",
                ],
            }
            "shardchannels" "[pattern]" {
                summary: "The shard channels with subscribers.",
                group: "pubsub", since: "7.0.0", cost: "O(N), N the channels with subscribers",
                arity: -2, flags: [PUBSUB LOADING STALE], acl: [], keys: [],
                run: Server(Pubsub), place: Primary,
                help: [
                    "SHARDCHANNELS [<pattern>]",
                    "    The shard channels with subscribers, all or those that match.",
                ],
            }
            "shardnumsub" "[shardchannel...]" {
                summary: "How many subscribers shard channels have.",
                group: "pubsub", since: "7.0.0", cost: "O(N), N the number of channels named",
                arity: -2, flags: [PUBSUB LOADING STALE], acl: [], keys: [],
                run: Server(Pubsub), place: Primary,
                help: [
                    "SHARDNUMSUB [<shardchannel> ...]",
                    "    How many subscribers each of these shard channels has.",
                ],
            }
        },
    }
    "punsubscribe" "[pattern...]" {
        summary: "Listens no more to what matches patterns.",
        group: "pubsub", since: "2.0.0",
        cost: "O(N), N the number of channels or patterns named, or subscribed to where none is",
        arity: -1, flags: [PUBSUB NOSCRIPT LOADING STALE WHILE_SUBSCRIBED], acl: [], keys: [],
        properties: [ChannelPatterns],
        run: Server(Subscribe), place: Primary,
    }
    "spublish" "shardchannel message" {
        summary: "Sends a message to a shard channel.",
        group: "pubsub", since: "7.0.0", cost: "O(N), N the subscribers of the channel",
        arity: 3, flags: [PUBSUB LOADING STALE FAST MAY_REPLICATE], acl: [],
        keys: [one(1) [NOT_KEY]],
        properties: [ShardChannels],
        run: Server(Publish), place: Primary,
    }
    "ssubscribe" "shardchannel..." {
        summary: "Listens to shard channels.",
        group: "pubsub", since: "7.0.0", cost: "O(N), N the number of channels or patterns named",
        arity: -2, flags: [PUBSUB NOSCRIPT LOADING STALE WHILE_SUBSCRIBED], acl: [],
        keys: [rest(1) [NOT_KEY]],
        properties: [ShardChannels Subscribes],
        run: Server(Subscribe), place: Primary,
    }
    "subscribe" "channel..." {
        summary: "Listens to channels.",
        group: "pubsub", since: "2.0.0", cost: "O(N), N the number of channels or patterns named",
        arity: -2, flags: [PUBSUB NOSCRIPT LOADING STALE WHILE_SUBSCRIBED], acl: [], keys: [],
        properties: [Subscribes],
        run: Server(Subscribe), place: Primary,
    }
    "sunsubscribe" "[shardchannel...]" {
        summary: "Listens no more to shard channels.",
        group: "pubsub", since: "7.0.0",
        cost: "O(N), N the number of channels or patterns named, or subscribed to where none is",
        arity: -1, flags: [PUBSUB NOSCRIPT LOADING STALE WHILE_SUBSCRIBED], acl: [],
        keys: [rest(1) [NOT_KEY]],
        properties: [ShardChannels],
        run: Server(Subscribe), place: Primary,
    }
    "unsubscribe" "[channel...]" {
        summary: "Listens no more to channels.",
        group: "pubsub", since: "2.0.0",
        cost: "O(N), N the number of channels or patterns named, or subscribed to where none is",
        arity: -1, flags: [PUBSUB NOSCRIPT LOADING STALE WHILE_SUBSCRIBED], acl: [], keys: [],
        run: Server(Subscribe), place: Primary,
    }
}
