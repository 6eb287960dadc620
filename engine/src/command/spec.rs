//! The static metadata of a command: flags, ACL categories and key specifications. Each entry of
//! the command table is one [`CommandSpec`].

use super::call::{Run, ServerCommand};
use super::place::Placement;
use super::property::{Properties, Property};
use crate::args::Args;
use crate::error::{CommandError, wrong_arity};

/// Flags, as COMMAND INFO names them.
pub mod flag {
    pub const WRITE: u32 = 1 << 0;
    pub const READONLY: u32 = 1 << 1;
    pub const DENYOOM: u32 = 1 << 2;
    pub const ADMIN: u32 = 1 << 3;
    pub const PUBSUB: u32 = 1 << 4;
    pub const NOSCRIPT: u32 = 1 << 5;
    pub const BLOCKING: u32 = 1 << 6;
    pub const LOADING: u32 = 1 << 7;
    pub const STALE: u32 = 1 << 8;
    pub(crate) const SKIP_MONITOR: u32 = 1 << 9;
    pub const SKIP_SLOWLOG: u32 = 1 << 10;
    pub const ASKING: u32 = 1 << 11;
    pub const FAST: u32 = 1 << 12;
    pub const NO_AUTH: u32 = 1 << 13;
    pub const MAY_REPLICATE: u32 = 1 << 14;
    pub const NO_MANDATORY_KEYS: u32 = 1 << 15;
    pub const PROTECTED: u32 = 1 << 16;
    pub(crate) const NO_ASYNC_LOADING: u32 = 1 << 17;
    pub const NO_MULTI: u32 = 1 << 18;
    pub const ALLOW_BUSY: u32 = 1 << 19;

    // The following flags are not Redis's, and clients do not see them.
    /// May use the keys to which compaction rules connect its own.
    pub const LINKED_KEYS: u32 = 1 << 20;
    /// Queries labels or lists indexes. Or names one, and needs ACL permission for all its keys.
    pub const INDEX: u32 = 1 << 21;
    /// Edits the system keyspace, so it must hold shard 0.
    pub const SYSTEM: u32 = 1 << 22;
    /// The reply is a status, a number or an id, whatever the keys hold.
    pub(crate) const BRIEF: u32 = 1 << 23;
    /// As `BRIEF`, unless GET is among the options after key and value.
    pub(crate) const BRIEF_WITHOUT_GET: u32 = 1 << 24;
    /// Runs immediately inside MULTI, without being queued.
    pub const UNQUEUED: u32 = 1 << 25;
    /// Allowed to a subscriber that speaks RESP2.
    pub(crate) const WHILE_SUBSCRIBED: u32 = 1 << 26;
    /// Switches replies off or on.
    pub const SETS_REPLY_MODE: u32 = 1 << 27;
    /// Counts as an access even after CLIENT NO-TOUCH.
    pub const TOUCHES: u32 = 1 << 28;
    /// The first argument is a cursor that names a shard.
    pub const SHARD_CURSOR: u32 = 1 << 29;
    /// Touches every shard, whatever its arguments (FLUSHALL, KEYS, DBSIZE).
    pub const ALL_SHARDS: u32 = 1 << 30;
    /// Patterns among the arguments may name any key (SORT).
    pub const PATTERN_KEYS: u32 = 1 << 31;

    /// In the order in which Redis lists them.
    pub const NAMES: &[(u32, &str)] = &[
        (WRITE, "write"),
        (READONLY, "readonly"),
        (DENYOOM, "denyoom"),
        (ADMIN, "admin"),
        (PUBSUB, "pubsub"),
        (NOSCRIPT, "noscript"),
        (BLOCKING, "blocking"),
        (LOADING, "loading"),
        (STALE, "stale"),
        (SKIP_MONITOR, "skip_monitor"),
        (SKIP_SLOWLOG, "skip_slowlog"),
        (ASKING, "asking"),
        (FAST, "fast"),
        (NO_AUTH, "no_auth"),
        (MAY_REPLICATE, "may_replicate"),
        (NO_MANDATORY_KEYS, "no_mandatory_keys"),
        (PROTECTED, "protected"),
        (NO_ASYNC_LOADING, "no_async_loading"),
        (NO_MULTI, "no_multi"),
        (ALLOW_BUSY, "allow_busy"),
    ];
}

/// ACL categories, as ACL CAT names them, beyond those that follow from the flags.
pub mod category {
    pub const KEYSPACE: u32 = 1 << 0;
    pub const STRING: u32 = 1 << 1;
    pub const LIST: u32 = 1 << 2;
    pub const SET: u32 = 1 << 3;
    pub const SORTEDSET: u32 = 1 << 4;
    pub const HASH: u32 = 1 << 5;
    pub const BITMAP: u32 = 1 << 6;
    pub const HYPERLOGLOG: u32 = 1 << 7;
    pub const GEO: u32 = 1 << 8;
    pub const STREAM: u32 = 1 << 9;
    pub const CONNECTION: u32 = 1 << 10;
    pub const TRANSACTION: u32 = 1 << 11;
    pub const SCRIPTING: u32 = 1 << 12;
    pub const DANGEROUS: u32 = 1 << 13;
    pub const ADMIN: u32 = 1 << 14;
    pub const ARRAY: u32 = 1 << 15;

    pub const NAMES: &[(u32, &str)] = &[
        (KEYSPACE, "keyspace"),
        (STRING, "string"),
        (LIST, "list"),
        (SET, "set"),
        (SORTEDSET, "sortedset"),
        (HASH, "hash"),
        (BITMAP, "bitmap"),
        (HYPERLOGLOG, "hyperloglog"),
        (GEO, "geo"),
        (STREAM, "stream"),
        (CONNECTION, "connection"),
        (TRANSACTION, "transaction"),
        (SCRIPTING, "scripting"),
        (DANGEROUS, "dangerous"),
        (ADMIN, "admin"),
        (ARRAY, "array"),
    ];
}

/// Where a group of keys begins among the arguments.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Begin {
    Index(usize),
    /// After this keyword, searched from the given position (negative: backwards from the end).
    Keyword(&'static str, i32),
    Unknown,
}

/// Which arguments, starting at [`Begin`], are keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Find {
    /// Every `step`th argument through offset `last` (negative: from the end, -1 is the last). With
    /// `limit` > 1, only the first 1/limit of the remaining arguments.
    Range {
        last: i32,
        step: usize,
        limit: usize,
    },
    /// `numkeys` is at `count_index` and the first key at `first`, both relative to [`Begin`].
    KeyCount {
        count_index: usize,
        first: usize,
        step: usize,
    },
    /// SORT's STORE destination. Reported to clients as unknown, as in Redis.
    SortTarget,
    Unknown,
}

/// Flags of a key, as COMMAND INFO prints them: `RO`, `ACCESS` …
pub type KeyFlags = &'static [&'static str];

#[derive(Clone, Copy, Debug)]
pub struct KeySpec {
    pub flags: KeyFlags,
    pub begin: Begin,
    pub find: Find,
    /// Redis's note in COMMAND INFO.
    pub note: Option<&'static str>,
    /// The flags of one call, where they depend on its options.
    pub flags_by: Option<fn(Args<'_>) -> KeyFlags>,
    /// The keyword competes with another for one key, as STORE and STOREDIST of GEORADIUS do.
    pub is_geo_target: bool,
}

impl KeySpec {
    pub const fn new(begin: Begin, find: Find) -> KeySpec {
        KeySpec { flags: &[], begin, find, note: None, flags_by: None, is_geo_target: false }
    }

    pub const fn one(at: usize) -> KeySpec {
        KeySpec::range(at, 0, 1)
    }

    /// All arguments from `at` on.
    pub const fn rest(at: usize) -> KeySpec {
        KeySpec::range(at, -1, 1)
    }

    pub const fn range(at: usize, last: i32, step: usize) -> KeySpec {
        KeySpec::new(Begin::Index(at), Find::Range { last, step, limit: 0 })
    }

    /// The number of keys is at `at`, and the keys follow it.
    pub const fn counted(at: usize, step: usize) -> KeySpec {
        KeySpec::new(Begin::Index(at), Find::KeyCount { count_index: 0, first: 1, step })
    }

    /// All arguments after a keyword.
    pub const fn behind(keyword: &'static str, from: i32) -> KeySpec {
        KeySpec { begin: Begin::Keyword(keyword, from), ..KeySpec::rest(0) }
    }

    pub(crate) const fn sort_target() -> KeySpec {
        KeySpec::new(Begin::Unknown, Find::SortTarget)
    }

    pub(crate) const fn geo_target(keyword: &'static str, from: i32) -> KeySpec {
        KeySpec { begin: Begin::Keyword(keyword, from), is_geo_target: true, ..KeySpec::one(0) }
    }

    pub const fn unknown() -> KeySpec {
        KeySpec::new(Begin::Unknown, Find::Unknown)
    }

    pub const fn note(self, note: &'static str) -> KeySpec {
        KeySpec { note: Some(note), ..self }
    }

    pub(crate) const fn flags_by(self, flags_by: fn(Args<'_>) -> KeyFlags) -> KeySpec {
        KeySpec { flags_by: Some(flags_by), ..self }
    }

    /// The flags that hold for this call.
    pub(crate) fn flags_for(&self, args: Args<'_>) -> KeyFlags {
        self.flags_by.map_or(self.flags, |flags_by| flags_by(args))
    }
}

/// The disk space that a write frees. The more it frees, the longer a filling disk accepts it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Frees {
    /// The write changes only a TTL, or may log a whole value.
    Nothing,
    Something,
    Everything,
}

/// The unit of a blocking command's timeout, and a function that finds its position, if any.
#[derive(Clone, Copy, Debug)]
pub enum Timeout {
    Seconds(fn(Args<'_>) -> Option<usize>),
    Millis(fn(Args<'_>) -> Option<usize>),
}

pub fn first_word(_: Args<'_>) -> Option<usize> {
    Some(1)
}

pub(crate) fn last_word(args: Args<'_>) -> Option<usize> {
    Some(args.len() - 1)
}

/// One command or subcommand.
pub struct CommandSpec {
    /// Lower case. For a subcommand, excludes the container's name.
    pub name: &'static str,
    /// `name`, or `container|name` for a subcommand.
    pub full_name: &'static str,
    /// The arguments, in the grammar of `table::syntax`.
    pub syntax: &'static str,
    /// The argument count, including the name. Negative means at least that many.
    pub arity: i32,
    pub flags: u32,
    pub categories: u32,
    pub keys: &'static [KeySpec],
    pub tips: &'static [&'static str],
    pub since: &'static str,
    pub group: &'static str,
    pub summary: &'static str,
    /// The time complexity; empty where COMMAND DOCS gives none.
    pub cost: &'static str,
    /// The command's lines in the container's HELP.
    pub help: &'static [&'static str],
    pub properties: Properties,
    pub run: Run,
    pub placement: Placement,
    /// `None` for reads, and for writes that may need memory.
    pub frees: Option<Frees>,
    pub timeout: Option<Timeout>,
    pub subcommands: &'static [CommandSpec],
}

impl std::fmt::Debug for CommandSpec {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.name)
    }
}

impl CommandSpec {
    pub const fn has(&self, flags: u32) -> bool {
        self.flags & flags != 0
    }

    #[inline]
    pub fn is(&self, property: Property) -> bool {
        self.properties.has(property)
    }

    pub fn arity_fits(&self, arg_count: usize) -> bool {
        let arity = self.arity.unsigned_abs() as usize;
        if self.arity >= 0 { arg_count == arity } else { arg_count >= arity }
    }

    /// Whether the command only reads keys.
    pub fn is_read(&self) -> bool {
        matches!(self.run, Run::Engine(_)) && self.has(flag::READONLY) && !self.has(flag::WRITE)
    }

    /// Whether the key specifications describe real keys. Shard channels and CLUSTERSCAN's cursor
    /// only select a slot.
    #[inline]
    pub fn names_keys(&self) -> bool {
        !matches!(self.keys, [] | [KeySpec { flags: ["NOT_KEY"], .. }])
    }

    /// Whether the command covers all keys of the client's endpoint, like DBSIZE, SCAN or FLUSHALL.
    pub fn is_per_endpoint(&self) -> bool {
        self.has(flag::ALL_SHARDS | flag::SHARD_CURSOR) && !self.has(flag::ADMIN | flag::STALE)
    }

    pub fn is_subcommand(&self) -> bool {
        self.name.len() != self.full_name.len()
    }

    pub fn is_script(&self) -> bool {
        matches!(self.run, Run::Server(ServerCommand::Eval))
    }

    pub fn runs_inside_multi(&self) -> bool {
        self.has(flag::UNQUEUED)
    }

    pub fn runs_while_subscribed(&self) -> bool {
        self.has(flag::WHILE_SUBSCRIBED)
    }

    /// Whether the command changes the client's subscriptions.
    pub fn is_subscribe(&self) -> bool {
        matches!(self.run, Run::Server(ServerCommand::Subscribe))
    }

    /// Whether an earlier CLIENT CACHING still applies to the command after this one.
    pub fn keeps_caching(&self) -> bool {
        use ServerCommand::{ClientCommand, Multi, Tracking};
        matches!(self.run, Run::Server(ClientCommand | Multi | Tracking))
    }

    /// Whether this is WAIT or WAITAOF.
    pub fn waits_for_nodes(&self) -> bool {
        matches!(self.run, Run::Server(ServerCommand::Wait | ServerCommand::Waitaof))
    }

    /// The error for a wrong number of arguments. Redis names vector set commands in capitals.
    pub fn arity_error(&self) -> CommandError {
        match self.group == crate::types::vector_set::TYPE.group {
            true => wrong_arity(&self.full_name.to_ascii_uppercase()),
            false => wrong_arity(self.full_name),
        }
    }

    /// Whether the reply is a status, a number or an id, whatever the keys hold.
    #[inline]
    pub fn answers_briefly(&self, args: Args<'_>) -> bool {
        self.has(flag::BRIEF)
            || self.has(flag::BRIEF_WITHOUT_GET) && !(3..args.len()).any(|at| args.is(at, "get"))
    }
}
