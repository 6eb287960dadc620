//! Rows of the command table: publishing and subscribing.

use super::row::commands;
use crate::command::call::ServerCommand::{Help, Monitor, Publish, Pubsub, Subscribe};

commands! {
    "monitor" "" {
        summary: "Streams the commands of all clients to this connection in real time.",
        group: "server", since: "1.0.0", cost: "",
        arity: 1, flags: [ADMIN NOSCRIPT LOADING STALE], acl: [], keys: [],
        properties: [ReadsAllKeys Monitors IrregularReplies],
        run: Server(Monitor), place: Primary,
    }
    "psubscribe" "pattern..." {
        summary: "Subscribes to the channels that match the given patterns.",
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
        summary: "Reports on Pub/Sub channels and their subscribers.",
        group: "pubsub", since: "2.8.0", cost: "",
        arity: -2, flags: [], acl: [], keys: [],
        run: Container, place: Node,
        subcommands: {
            "channels" "[pattern]" {
                summary: "Lists the channels that have subscribers.",
                group: "pubsub", since: "2.8.0", cost: "O(N), N the channels with subscribers",
                arity: -2, flags: [PUBSUB LOADING STALE], acl: [], keys: [],
                run: Server(Pubsub), place: Primary,
                help: [
                    "CHANNELS [<pattern>]",
                    "    Lists the channels with subscribers, optionally filtered by a pattern.",
                ],
            }
            "help" "" {
                summary: "Lists the subcommands of PUBSUB.",
                group: "pubsub", since: "6.2.0", cost: "",
                arity: 2, flags: [LOADING STALE], acl: [], keys: [],
                run: Server(Help), place: Session,
            }
            "numpat" "" {
                summary: "Counts the patterns that have subscribers.",
                group: "pubsub", since: "2.8.0", cost: "O(1)",
                arity: 2, flags: [PUBSUB LOADING STALE], acl: [], keys: [],
                run: Server(Pubsub), place: Primary,
                help: ["NUMPAT", "    Counts the patterns that have subscribers."],
            }
            "numsub" "[channel...]" {
                summary: "Counts the subscribers of each given channel.",
                group: "pubsub", since: "2.8.0", cost: "O(N), N the number of channels named",
                arity: -2, flags: [PUBSUB LOADING STALE], acl: [], keys: [],
                run: Server(Pubsub), place: Primary,
                help: [
                    "NUMSUB [<channel> ...]",
                    "    Counts the subscribers of each channel, excluding pattern subscribers.",
                ],
            }
            "shardchannels" "[pattern]" {
                summary: "Lists the shard channels that have subscribers.",
                group: "pubsub", since: "7.0.0", cost: "O(N), N the channels with subscribers",
                arity: -2, flags: [PUBSUB LOADING STALE], acl: [], keys: [],
                run: Server(Pubsub), place: Primary,
                help: [
                    "SHARDCHANNELS [<pattern>]",
                    "    Lists the shard channels with subscribers, optionally filtered by",
                    "    a pattern.",
                ],
            }
            "shardnumsub" "[shardchannel...]" {
                summary: "Counts the subscribers of each given shard channel.",
                group: "pubsub", since: "7.0.0", cost: "O(N), N the number of channels named",
                arity: -2, flags: [PUBSUB LOADING STALE], acl: [], keys: [],
                run: Server(Pubsub), place: Primary,
                help: [
                    "SHARDNUMSUB [<shardchannel> ...]",
                    "    Counts the subscribers of each given shard channel.",
                ],
            }
        },
    }
    "punsubscribe" "[pattern...]" {
        summary: "Unsubscribes from the given patterns, or from all patterns.",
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
        summary: "Subscribes to the given shard channels.",
        group: "pubsub", since: "7.0.0", cost: "O(N), N the number of channels or patterns named",
        arity: -2, flags: [PUBSUB NOSCRIPT LOADING STALE WHILE_SUBSCRIBED], acl: [],
        keys: [rest(1) [NOT_KEY]],
        properties: [ShardChannels Subscribes],
        run: Server(Subscribe), place: Primary,
    }
    "subscribe" "channel..." {
        summary: "Subscribes to the given channels.",
        group: "pubsub", since: "2.0.0", cost: "O(N), N the number of channels or patterns named",
        arity: -2, flags: [PUBSUB NOSCRIPT LOADING STALE WHILE_SUBSCRIBED], acl: [], keys: [],
        properties: [Subscribes],
        run: Server(Subscribe), place: Primary,
    }
    "sunsubscribe" "[shardchannel...]" {
        summary: "Unsubscribes from the given shard channels, or from all of them.",
        group: "pubsub", since: "7.0.0",
        cost: "O(N), N the number of channels or patterns named, or subscribed to where none is",
        arity: -1, flags: [PUBSUB NOSCRIPT LOADING STALE WHILE_SUBSCRIBED], acl: [],
        keys: [rest(1) [NOT_KEY]],
        properties: [ShardChannels],
        run: Server(Subscribe), place: Primary,
    }
    "unsubscribe" "[channel...]" {
        summary: "Unsubscribes from the given channels, or from all channels.",
        group: "pubsub", since: "2.0.0",
        cost: "O(N), N the number of channels or patterns named, or subscribed to where none is",
        arity: -1, flags: [PUBSUB NOSCRIPT LOADING STALE WHILE_SUBSCRIBED], acl: [], keys: [],
        run: Server(Subscribe), place: Primary,
    }
}
