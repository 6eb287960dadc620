//! Client operations: unique values, written to few keys.

use engine::rng::Rng;
use harness::client::encode;

use super::documents;
use super::history::Observed;
use super::transaction::Transaction;
use crate::features::{Feature, Features, Selection};
use crate::sim::client::Reply;
use crate::sim::tally;

pub(crate) const REGISTERS: u64 = 3;
pub(crate) const COUNTERS: u64 = 2;
pub(crate) const LISTS: u64 = 2;
pub(crate) const PAIRS: u64 = 2;

/// Padding after a value, to make the log grow.
const FILLER_BYTES_MAX: u64 = 600;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operation {
    Set {
        key: u64,
        value: u64,
    },
    Get {
        key: u64,
    },
    Increment {
        key: u64,
    },
    /// Optimistic increment: WATCH and GET, then SET of the next value within MULTI.
    WatchIncrement {
        key: u64,
    },
    Count {
        key: u64,
    },
    Push {
        key: u64,
        value: u64,
    },
    /// RPUSH, then PUBLISH of the value, in a transaction or a pipeline.
    Tell {
        key: u64,
        value: u64,
        transaction: bool,
    },
    Range {
        key: u64,
    },
    /// Both halves of a pair get the value, in one command or a transaction.
    SetPair {
        key: u64,
        value: u64,
        transaction: bool,
    },
    GetPair {
        key: u64,
        transaction: bool,
    },
    /// WAIT for `nodes` followers.
    Wait {
        nodes: u64,
        timeout_ms: u64,
    },
    /// SET with a TTL, which runs on the leader's wall clock.
    SetFor {
        key: u64,
        value: u64,
        ms: u64,
    },
    /// GET of a key that `SetFor` writes.
    GetWhile {
        key: u64,
    },
    /// Increments the counter of `documents`.
    Documents {
        has_newest_version: bool,
        value: u64,
    },
    /// Increments the counter of `sim::tally`.
    Tally {
        value: u64,
    },
    /// Several keys at once.
    Transaction(Transaction),
}

impl Operation {
    pub fn random(rng: &mut Rng, value: u64, writes_percent: u64) -> Operation {
        let transaction = rng.below(2) == 0;
        let write = rng.below(100) < writes_percent;
        match (rng.below(8), write) {
            (0..=2, true) => Operation::Set { key: rng.below(REGISTERS), value },
            (0..=2, false) => Operation::Get { key: rng.below(REGISTERS) },
            (3, true) if transaction => Operation::WatchIncrement { key: rng.below(COUNTERS) },
            (3, true) => Operation::Increment { key: rng.below(COUNTERS) },
            (3, false) => Operation::Count { key: rng.below(COUNTERS) },
            (4 | 5, true) => Operation::Push { key: rng.below(LISTS), value },
            (4 | 5, false) => Operation::Range { key: rng.below(LISTS) },
            (_, true) => Operation::SetPair { key: rng.below(PAIRS), value, transaction },
            (_, false) => Operation::GetPair { key: rng.below(PAIRS), transaction },
        }
    }

    /// Reads of all keys except those of [`Transaction`]s.
    pub fn audit() -> Vec<Operation> {
        let gets = (0..REGISTERS).map(|key| Operation::Get { key });
        let counts = (0..COUNTERS).map(|key| Operation::Count { key });
        let ranges = (0..LISTS).map(|key| Operation::Range { key });
        let pairs = (0..PAIRS).map(|key| Operation::GetPair { key, transaction: false });
        gets.chain(counts).chain(ranges).chain(pairs).collect()
    }

    pub fn writes(&self) -> bool {
        match self {
            Operation::Set { .. }
            | Operation::Increment { .. }
            | Operation::WatchIncrement { .. }
            | Operation::Push { .. }
            | Operation::Tally { .. }
            | Operation::Documents { .. }
            | Operation::Tell { .. }
            | Operation::SetFor { .. }
            | Operation::SetPair { .. } => true,
            Operation::Transaction(transaction) => transaction.writes(),
            _ => false,
        }
    }

    /// `is_tagged`: see [`super::spread::with_tags`].
    pub fn encode(&self, rng: &mut Rng, is_tagged: bool) -> Vec<u8> {
        let filler = "x".repeat(rng.below(FILLER_BYTES_MAX) as usize);
        let commands = match *self {
            Operation::Set { key, value } => format!("SET r{key} {value}:{filler}"),
            Operation::Get { key } => format!("GET r{key}"),
            Operation::Increment { key } => format!("INCR c{key}"),
            Operation::WatchIncrement { key } => format!("WATCH c{key};GET c{key}"),
            Operation::Count { key } => format!("GET c{key}"),
            Operation::Push { key, value } => format!("RPUSH l{key} {value}"),
            Operation::Tell { key, value, transaction: false } => {
                format!("RPUSH l{key} {value};PUBLISH l{key} {value}")
            }
            Operation::Tell { key, value, transaction: true } => {
                format!("MULTI;RPUSH l{key} {value};PUBLISH l{key} {value};EXEC")
            }
            Operation::Range { key } => format!("LRANGE l{key} 0 -1"),
            Operation::SetPair { key, value, transaction: false } => {
                format!("MSET a{key} {value} b{key} {value}")
            }
            Operation::GetPair { key, transaction: false } => format!("MGET a{key} b{key}"),
            Operation::SetPair { key, value, transaction: true } => {
                format!("MULTI;SET a{key} {value};SET b{key} {value};EXEC")
            }
            Operation::GetPair { key, transaction: true } => {
                format!("MULTI;GET a{key};GET b{key};EXEC")
            }
            Operation::Wait { nodes, timeout_ms } => format!("WAIT {nodes} {timeout_ms}"),
            Operation::SetFor { key, value, ms } => format!("SET ending{key} {value} PX {ms}"),
            Operation::GetWhile { key } => format!("GET ending{key}"),
            Operation::Tally { value } => tally::commands(value).join(";"),
            Operation::Documents { value, has_newest_version } => {
                documents::commands(value, is_tagged, has_newest_version)
            }
            Operation::Transaction(transaction) => transaction.words(),
        };
        let commands = if is_tagged { super::spread::with_tags(&commands) } else { commands };
        let command = |commands: &str| encode(&commands.split(' ').collect::<Vec<_>>());
        commands.split(';').flat_map(command).collect()
    }

    pub fn reply_count(&self) -> usize {
        match self {
            Operation::Tell { transaction: false, .. } => 2,
            Operation::SetPair { transaction: true, .. }
            | Operation::Tell { transaction: true, .. }
            | Operation::GetPair { transaction: true, .. } => 4,
            Operation::Tally { .. } => tally::REPLY_COUNT,
            Operation::Documents { .. } => documents::REPLY_COUNT,
            Operation::WatchIncrement { .. } => 5,
            Operation::Transaction(transaction) => transaction.reply_count(),
            _ => 1,
        }
    }

    /// The second request of a two-step operation, once the first is answered.
    pub fn encode_second(&self, replies: &[Reply]) -> Option<Vec<u8>> {
        let (Operation::WatchIncrement { key }, [Reply::Simple(_), read]) = (self, replies) else {
            return None;
        };
        let next = parse_value(read).ok()?.unwrap_or(0) + 1;
        let (key, next) = (format!("c{key}"), next.to_string());
        let commands: [&[&str]; 3] = [&["MULTI"], &["SET", &key, &next], &["EXEC"]];
        Some(commands.into_iter().flat_map(encode).collect())
    }

    /// Whether a two-step operation ended early because its first step was refused.
    pub fn is_over(&self, replies: &[Reply]) -> bool {
        let is_error = |reply: &Reply| matches!(reply, Reply::Error(_));
        matches!(self, Operation::WatchIncrement { .. })
            && replies.len() == 2
            && replies.iter().any(is_error)
    }

    /// Parses the result. The caller has already handled refusals.
    pub fn read(&self, replies: &[Reply]) -> Result<Observed, String> {
        let reply = replies.last().ok_or("no reply")?;
        let before = replies.get(1).unwrap_or(reply);
        let unexpected = || Err(format!("{self:?} was answered {reply:?}"));
        match (self, reply) {
            (Operation::Set { .. } | Operation::SetFor { .. }, Reply::Simple(_)) => {
                Ok(Observed::Written)
            }
            (Operation::SetPair { transaction: false, .. }, Reply::Simple(_)) => {
                Ok(Observed::Written)
            }
            (Operation::SetPair { transaction: true, .. }, Reply::Array(parts)) => {
                let all = parts.iter().all(|part| matches!(part, Reply::Simple(_)));
                if all && parts.len() == 2 { Ok(Observed::Written) } else { unexpected() }
            }
            (Operation::Get { .. } | Operation::GetWhile { .. }, _) => {
                Ok(Observed::Value(parse_value(reply)?))
            }
            (
                Operation::Increment { .. } | Operation::Push { .. } | Operation::Wait { .. },
                Reply::Integer(length),
            ) => Ok(Observed::Length(*length as u64)),
            (Operation::Tell { transaction: true, .. }, Reply::Array(parts)) => match parts[..] {
                [Reply::Integer(length), Reply::Integer(_)] => Ok(Observed::Length(length as u64)),
                _ => unexpected(),
            },
            (Operation::Tell { .. }, _) => match replies {
                [Reply::Integer(length), _] => Ok(Observed::Length(*length as u64)),
                _ => unexpected(),
            },
            (Operation::WatchIncrement { .. }, Reply::Array(parts)) if parts.len() == 1 => {
                Ok(Observed::Length(parse_value(before)?.unwrap_or(0) + 1))
            }
            (Operation::Tally { .. }, _) => tally::count(reply).map(Observed::Length),
            (Operation::Documents { .. }, _) => {
                Features::of(&[Feature::EventStreams, Feature::DataTypes]).mark_active();
                documents::count(reply).map(Observed::Length)
            }
            (Operation::Count { .. }, _) => Ok(Observed::Length(parse_value(reply)?.unwrap_or(0))),
            (Operation::Range { .. }, Reply::Array(items)) => {
                let elements =
                    items.iter().map(|item| parse_value(item)?.ok_or("no element".into()));
                Ok(Observed::Elements(elements.collect::<Result<_, String>>()?))
            }
            (Operation::GetPair { .. }, Reply::Array(halves)) => match &halves[..] {
                [left, right] if parse_value(left)? == parse_value(right)? => {
                    Ok(Observed::Value(parse_value(left)?))
                }
                _ => Err(format!("half a pair: {reply:?}")),
            },
            (Operation::Transaction(transaction), _) => {
                Ok(Observed::Sights(transaction.read(reply)?))
            }
            _ => unexpected(),
        }
    }
}

fn parse_value(reply: &Reply) -> Result<Option<u64>, String> {
    match reply {
        Reply::Null => Ok(None),
        Reply::Bulk(bytes) => {
            let text = String::from_utf8_lossy(bytes);
            let number = text.split(':').next().and_then(|number| number.parse().ok());
            number.map(Some).ok_or_else(|| format!("not a value: {text}"))
        }
        other => Err(format!("not a value: {other:?}")),
    }
}

/// In the error for a command whose reply is lost, before a write that has survived.
pub(crate) const OVERTAKEN: &str = "lost before it replied";
/// For a forwarded script that outlasts the shutdown of a leader without a successor.
pub(super) const LEADER_STOPS: &str = "ERR Script undone: the leader stops";

/// The refusal reason for an aborted EXEC.
pub(crate) const WATCHED: &str = "a watched key has changed";

/// Returns the reason if the replies show that the operation had no effect. A PUBLISH after a
/// refused write may still have run.
pub fn refusal(replies: &[Reply], features: Selection) -> Result<Option<&str>, String> {
    if let [Reply::Integer(_), Reply::Error(_)] = replies {
        // Only the PUBLISH was refused: the leader stepped down after the push.
        return Ok(None);
    }
    let is_error = |reply: &Reply| matches!(reply, Reply::Error(_));
    let only_published = |parts: &[Reply]| matches!(parts, [Reply::Error(_), Reply::Integer(_)]);
    let first_error = replies.iter().find_map(|reply| match reply {
        Reply::Error(text) => Some(text.as_str()),
        Reply::Array(parts)
            if !parts.is_empty() && parts.iter().all(is_error)
                || only_published(parts)
                || has_refused_script(reply) =>
        {
            match &parts[0] {
                Reply::Error(text) => Some(text.as_str()),
                _ => None,
            }
        }
        _ => None,
    });
    // A watched key changed, or the node that held the watch lost leadership.
    if let [.., _, Reply::Null] = replies
        && replies.len() == 5
    {
        return Ok(Some(WATCHED));
    }
    let Some(first) = first_error else { return Ok(None) };
    if first.starts_with("MOVED ")
        && replies.len() > 2
        && let Some(Reply::Array(parts)) = replies.last()
    {
        return Err(format!("a transaction ran without its redirected commands: {parts:?}"));
    }
    let is_expected = [
        "READONLY ",
        "MISCONF ",
        "EXECABORT ",
        "CLUSTERDOWN ",
        "UNBLOCKED ",
        "MOVED ",
        "CROSSSLOT ",
        "ERR Script attempted to access ",
        "TRYAGAIN ",
        LEADER_STOPS,
        "BUSY ",
        "MASTERDOWN ",
        // A new node, until it knows whether its cluster has a password.
        "LOADING This node is loading its users",
        "LOADING This node has no data",
        UNALIGNED,
        STANDBY_LOADING,
    ]
    .iter()
    .any(|word| first.starts_with(word))
        || first.starts_with("OOM ") && features.has(Feature::Eviction);
    if is_expected { Ok(Some(first)) } else { Err(format!("an error nobody expects: {first}")) }
}

/// Inside MULTI, each script is refused for lack of memory on its own, and reads still run.
pub(super) fn has_refused_script(reply: &Reply) -> bool {
    let Reply::Array(parts) = reply else { return false };
    matches!(&parts[..], [Reply::Error(text), ..] if text.starts_with("OOM "))
        && parts.iter().any(|part| matches!(part, Reply::Array(_)))
        && parts.iter().all(|part| matches!(part, Reply::Error(_) | Reply::Array(_)))
}

/// Refuses a multi-shard read. Valid only after READONLY.
pub(crate) const UNALIGNED: &str = "LOADING This follower is catching up";
/// A standby is loading, or a follower has yet to apply that load. Only the latter needs READONLY.
pub(super) const STANDBY_LOADING: &str = "LOADING Redis is loading";
