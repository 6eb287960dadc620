//! Decides from a directory listing which of a shard's checkpoints to load, which to remove, and
//! where log replay starts. No I/O.

use super::file::{CheckpointIdentity, FileError};
use crate::cipher::CipherError;
use crate::ids::{Index, ShardId};
use crate::version::UnsupportedVersion;

const SUFFIX: &str = ".ckpt";
const TEMPORARY_SUFFIX: &str = ".ckpt.new";

pub fn file_name(shard: ShardId, index: Index) -> String {
    format!("{:04x}-{:016x}{SUFFIX}", shard.0, index.0)
}

pub fn temporary_name(shard: ShardId, index: Index) -> String {
    format!("{:04x}-{:016x}{TEMPORARY_SUFFIX}", shard.0, index.0)
}

/// Shard and index in a checkpoint's name; `None` for any other file.
pub fn parse_name(name: &str) -> Option<(ShardId, Index)> {
    let (shard, index) = name.strip_suffix(SUFFIX)?.split_once('-')?;
    let number = |digits: &str, len| {
        let lower = digits.bytes().all(|b| b.is_ascii_digit() || (b'a'..=b'f').contains(&b));
        (digits.len() == len && lower).then(|| u64::from_str_radix(digits, 16).ok())?
    };
    Some((ShardId(u16::try_from(number(shard, 4)?).ok()?), Index(number(index, 16)?)))
}

/// Whether a file is an unfinished checkpoint, as a crash may leave.
pub fn is_temporary(name: &str) -> bool {
    name.ends_with(TEMPORARY_SUFFIX)
}

/// Checks that the header matches this cluster, this node and the file name.
pub fn check_identity(
    name: &str,
    found: &CheckpointIdentity,
    cluster: u128,
    node: u64,
) -> Result<(), FileError> {
    let is_local = found.cluster == cluster && found.node == node;
    let matches_name = parse_name(name) == Some((found.shard, found.index));
    if is_local && matches_name { Ok(()) } else { Err(FileError::Foreign { found: *found }) }
}

/// A checkpoint file, and the result of verifying all of it or only its header and trailer.
#[derive(Clone, Debug)]
pub struct Found {
    pub name: String,
    pub verdict: Result<(), FileError>,
}

/// What to do with the checkpoints of one shard.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Decision {
    /// The checkpoint to load; without one the shard starts empty.
    pub newest: Option<Index>,
    /// The first entry that must come from the log.
    pub log_from: Index,
    /// Files to remove now.
    pub remove: Vec<String>,
    /// Corrupt or foreign files, to be reported. They are removed once two newer valid checkpoints
    /// exist.
    pub damaged: Vec<(String, FileError)>,
}

/// Why the shard cannot be recovered.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Unusable {
    /// A newer binary wrote the file, and the readable checkpoints may be long out of date.
    Newer { name: String, version: u32 },
    /// The file needs an unsupported cluster version.
    Version { name: String, error: UnsupportedVersion },
    /// A file is encrypted with a key that is not here.
    Key { name: String, error: CipherError },
    /// Entries are in no checkpoint that can be used, nor in the log.
    Missing {
        /// The first missing entry.
        index: Index,
        /// Where the log begins.
        log_first: Index,
        damaged: Vec<(String, FileError)>,
    },
}

impl std::fmt::Display for Unusable {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Unusable::Newer { name, version } => write!(
                f,
                "{name} has format version {version}, which this binary does not know: start a \
                 newer one"
            ),
            Unusable::Version { name, error } => {
                write!(f, "{name} requires {error}. Nothing was changed")
            }
            Unusable::Key { name, error } => write!(f, "{name}: {error}. Nothing was changed"),
            Unusable::Missing { index, log_first, damaged } => {
                write!(
                    f,
                    "entries {} to {} of the shard are in no valid checkpoint and no longer in \
                     the log",
                    index.0,
                    log_first.0.saturating_sub(1)
                )?;
                damaged.iter().try_for_each(|(name, error)| write!(f, "; {name}: {error}"))?;
                write!(f, "; restore the directory from a backup")
            }
        }
    }
}

impl std::error::Error for Unusable {}

/// Decides over the files of one shard's directory, temporary ones and others among them.
/// `log_first` is the shard's first entry that the logs still have, the one after its last where
/// they have none.
pub fn decide(shard: ShardId, files: &[Found], log_first: Index) -> Result<Decision, Unusable> {
    let mut decision = Decision { log_from: Index(1), ..Decision::default() };
    let mut valid: Vec<Index> = Vec::new();
    let mut invalid: Vec<(Index, String)> = Vec::new();
    for Found { name, verdict } in files {
        if is_temporary(name) {
            decision.remove.push(name.clone());
            continue;
        }
        let Some((_, index)) = parse_name(name).filter(|(owner, _)| *owner == shard) else {
            continue;
        };
        match verdict {
            Ok(()) => valid.push(index),
            Err(FileError::Newer { version }) => {
                return Err(Unusable::Newer { name: name.clone(), version: *version });
            }
            Err(FileError::Version(error)) => {
                return Err(Unusable::Version { name: name.clone(), error: *error });
            }
            Err(FileError::Cipher { error, .. }) if error.lacks_key() => {
                return Err(Unusable::Key { name: name.clone(), error: *error });
            }
            Err(error) => {
                invalid.push((index, name.clone()));
                decision.damaged.push((name.clone(), error.clone()));
            }
        }
    }
    valid.sort_unstable_by(|a, b| b.cmp(a));
    decision.newest = valid.first().copied();
    decision.log_from = Index(decision.newest.map_or(1, |index| index.0 + 1));
    if log_first > decision.log_from {
        let damaged = decision.damaged;
        return Err(Unusable::Missing { index: decision.log_from, log_first, damaged });
    }
    // The previous checkpoint is a useful fallback only while the log reaches back to it.
    let fallback = valid.get(1).copied().filter(|index| log_first.0 <= index.0 + 1);
    let kept = if fallback.is_some() { 2 } else { 1 };
    let outdated = valid.iter().skip(kept).map(|index| file_name(shard, *index));
    decision.remove.extend(outdated);
    if let Some(fallback) = valid.get(1) {
        let outdated = invalid.into_iter().filter(|(index, _)| index < fallback);
        decision.remove.extend(outdated.map(|(_, name)| name));
    }
    Ok(decision)
}
