//! The properties in a command's row, by which the server treats it specially. Clients do not see
//! them.

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Property {
    // Work, where the flags and the number of keys do not tell it.
    /// Its work is not bounded by its keys, or it copies values into the log.
    UnboundedWork,
    /// Its work or reply grows with the value, although it is FAST.
    ProportionalWork,
    /// Its work does not grow with the value, although it is not FAST.
    ConstantWork,
    /// Its work grows with an argument after the key, if there is one.
    WorkByArgument,
    /// With ACKED or DELREF, it visits the consumer groups.
    TrimsByGroups,
    /// Pads a string up to the byte offset after the key.
    PadsToByte,
    /// Pads a string up to any bit offset after the key.
    PadsToBit,
    /// Its reply may be large, although it names no key.
    LargeReply,

    // Tiering. By default a command needs the values of all its keys.
    /// Needs no value.
    IgnoresValues,
    /// Needs the value only with GET or an IF option.
    ReadsValueByOption,
    /// Replaces the key in argument 1 without reading it.
    ReplacesFirstArgument,
    /// Replaces the key in argument 2 without reading it.
    ReplacesSecondArgument,
    /// Blocks on its first key, and then pushes to its second.
    MovesWhenWoken,

    // Routing.
    /// Can be split by key. The reply has an element for each.
    SplitsIntoArray,
    /// Can be split by key. The replies add up.
    SplitsIntoSum,
    /// Can be split into pairs of key and value.
    SplitsIntoPairs,
    /// A subcommand of CLIENT that may run between the operations of a trip.
    SharesTrip,
    /// With spread leaders it needs only its first key, so it works on older links to other slots.
    RoutedByFirstKey,
    /// Its cursor selects a slot.
    RoutedByCursor,
    /// Its channels belong to slots.
    ShardChannels,
    /// An ADMIN command that reads just the node's own shards.
    ExportsShards,
    /// Reports the nodes of all slots.
    MapsSlots,

    // Followers.
    /// A server command that may be sent to the next leader again.
    Repeatable,
    /// Needs no consistent view of the shards.
    Approximate,
    /// Reads keys without naming any.
    ListsKeys,
    /// Its cursor is valid only at the node that returned it.
    NodeCursor,
    /// Acts on the clients of the follower too.
    KillsClients,
    /// Shows the clients of the follower too.
    ListsClients,
    /// Acts on a script at the follower, if one runs there.
    KillsScript,
    /// Its result may become the target of a tracking REDIRECT.
    RevealsClientId,
    /// Replaces the data in memory, so a standby refuses it.
    ReloadsData,

    // Connections.
    /// Adds subscriptions.
    Subscribes,
    /// Its arguments are patterns of channels.
    ChannelPatterns,
    /// Turns the client into a monitor.
    Monitors,
    /// Switches tracking on or off.
    SetsTracking,
    /// Decides whether the next command is tracked.
    SetsCaching,
    /// The client may no longer get one reply for each command.
    IrregularReplies,
    /// Allowed on a reserved connection with all its subcommands, like an ADMIN command.
    ForOperators,
    /// Logs show none of its arguments.
    SecretArguments,
    /// Logs hide the arguments of the command that it tests.
    SecretCommand,
    /// Logs hide the values of secret settings.
    SecretSettings,

    // Rights, for keys that the command does not name.
    /// Its reply has only the names that the user may see.
    ShowsKeyNames,
    /// Needs the right to read all keys.
    ReadsAllKeys,
    /// Needs the right to write all keys.
    WritesAllKeys,

    // Scripts and search.
    /// Its first argument names a function.
    CallsFunction,
    /// Its first argument is the hash of a script.
    CallsBySha,
    /// Defines a search index.
    CreatesIndex,
    /// Edits synonyms or a dictionary, with work for each word.
    EditsLexicon,
    /// Its error for a missing index depends on the client library.
    DropsIndex,
    /// The type of its reply depends on the client library.
    ListsIndexes,
    /// Selects time series by their labels.
    QueriesLabels,
    /// Selects keys by a pattern.
    MatchesKeys,
}

/// A set of [`Property`].
#[derive(Clone, Copy, Debug, Default)]
pub struct Properties(u64);

impl Properties {
    pub(crate) const fn of(properties: &[Property]) -> Properties {
        match properties {
            [] => Properties(0),
            [first, rest @ ..] => Properties(1 << *first as u32 | Properties::of(rest).0),
        }
    }

    #[inline]
    pub fn has(self, property: Property) -> bool {
        self.0 & 1 << property as u32 != 0
    }
}
