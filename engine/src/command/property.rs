//! The properties in a command's row, by which the server treats it specially. Clients do not see
//! them. A table beside that of [`CommandSpec`] holds them.

use std::sync::LazyLock;

use super::call::Run;
use super::handler::Handler;
use super::spec::CommandSpec;
use super::table;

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
    #[inline]
    pub fn has(self, property: Property) -> bool {
        self.0 & 1 << property as u32 != 0
    }
}

impl CommandSpec {
    /// Empty for a spec that is not in the command table.
    #[inline]
    pub fn properties(&self) -> Properties {
        static BY_ADDRESS: LazyLock<Buckets> = LazyLock::new(build_buckets);
        let buckets = &*BY_ADDRESS;
        buckets[bucket_of(buckets, self)].1
    }

    /// The handler that the row names. It takes precedence over the field `run`.
    #[inline]
    pub fn handler(&self) -> Option<Handler> {
        static HANDLERS: LazyLock<Vec<(&CommandSpec, Handler)>> =
            LazyLock::new(|| rows().filter_map(|(spec, row)| Some((spec, row.handler?))).collect());
        let is_candidate =
            matches!((self.run, Handler::RUN), (Run::Server(a), Run::Server(b)) if a == b);
        let handlers = is_candidate.then(|| &*HANDLERS)?;
        handlers.iter().find(|(spec, _)| std::ptr::eq(*spec, self)).map(|(_, handler)| *handler)
    }

    #[inline]
    pub fn is(&self, property: Property) -> bool {
        self.properties().has(property)
    }
}

/// The properties of one row, as `commands!` emits them.
pub(crate) struct RowProperties {
    pub name: &'static str,
    pub bits: u64,
    pub handler: Option<Handler>,
    pub subcommands: &'static [RowProperties],
}

/// Several times the number of rows that have properties.
const BUCKET_COUNT: usize = 1024;

/// A hash table by the address of the spec. An empty bucket has address 0.
type Buckets = [(usize, Properties); BUCKET_COUNT];

/// The spec's bucket, or else the empty one where it belongs.
#[inline]
fn bucket_of(buckets: &Buckets, spec: &CommandSpec) -> usize {
    let address = std::ptr::from_ref(spec).addr();
    let mut at = address / align_of::<CommandSpec>() % BUCKET_COUNT;
    while buckets[at].0 != address && buckets[at].0 != 0 {
        at = (at + 1) % BUCKET_COUNT;
    }
    at
}

/// Each command and subcommand, with its row of the second table.
fn rows() -> impl Iterator<Item = (&'static CommandSpec, &'static RowProperties)> {
    table::PROPERTIES.iter().copied().flatten().flat_map(|row| {
        let spec = table::find(row.name.as_bytes()).expect("both tables have the same rows");
        spec.subcommands.iter().zip(row.subcommands).chain([(spec, row)])
    })
}

fn build_buckets() -> Buckets {
    let mut buckets = [Default::default(); BUCKET_COUNT];
    for (spec, row) in rows().filter(|(_, row)| row.bits != 0) {
        let at = bucket_of(&buckets, spec);
        buckets[at] = (std::ptr::from_ref(spec).addr(), Properties(row.bits));
    }
    buckets
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_command_has_the_properties_of_its_row() {
        let rows = Vec::from_iter(table::PROPERTIES.iter().copied().flatten());
        for spec in table::all() {
            let row = rows.iter().find(|row| row.name == spec.name).expect(spec.name);
            assert_eq!(spec.properties().0, row.bits, "{}", spec.name);
            for (spec, row) in spec.subcommands.iter().zip(row.subcommands) {
                assert_eq!((spec.name, spec.properties().0), (row.name, row.bits));
            }
        }
        assert!(table::find(b"mget").unwrap().is(Property::SplitsIntoArray));
    }
}
