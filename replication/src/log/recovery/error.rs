//! The reasons for which a log is refused.

use crate::cipher::CipherError;
use crate::log::segment::LogIdentity;

#[derive(Debug)]
pub enum RecoveryError {
    Read {
        file: String,
        message: String,
    },
    /// Acknowledged records are damaged.
    Corrupt {
        file: String,
        offset: u64,
        lsn: u64,
        durable: u64,
    },
    DamagedHeader {
        file: String,
    },
    /// The size differs from the header's: the file is truncated, or has the wrong header.
    WrongSize {
        file: String,
        size: u64,
        whole: u64,
    },
    Missing {
        file: String,
    },
    Foreign {
        file: String,
        found: LogIdentity,
    },
    UnknownVersion {
        file: String,
        version: u32,
    },
    /// A record has a valid checksum, but cannot be decrypted.
    Cipher {
        file: String,
        offset: u64,
        error: CipherError,
    },
    /// The visitor rejected an entry.
    Refused {
        file: String,
        offset: u64,
        message: String,
    },
}

impl std::fmt::Display for RecoveryError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            RecoveryError::Read { file, message } => write!(f, "cannot read {file}: {message}"),
            RecoveryError::Corrupt { file, offset, lsn, durable } => write!(
                f,
                "{file} is corrupt at offset {offset}: record {lsn} is corrupt, but records up \
                 to {durable} had been acknowledged. Nothing was changed. Restore the file from \
                 a backup, or remove the node of its cluster (remove-node) and join an empty \
                 one; on a standalone server, `quoring-ctl repair DIR` reports what a repair \
                 would lose"
            ),
            RecoveryError::DamagedHeader { file } => write!(
                f,
                "{file} is corrupt at offset 0: its header is corrupt. Nothing was changed. \
                 Restore the file from a backup; on a standalone server, `quoring-ctl repair \
                 DIR` reports what a repair would lose"
            ),
            RecoveryError::WrongSize { file, size, whole: expected } => write!(
                f,
                "{file} is corrupt at offset {}: it has {size} bytes, but its header says \
                 {expected}. Nothing was changed. `quoring-ctl repair DIR` restores its length, or \
                 reports what would be lost",
                size.min(expected)
            ),
            RecoveryError::Missing { file } => {
                write!(
                    f,
                    "{file} is missing, but later segments are there. Restore the file; on a \
                     standalone server, `quoring-ctl repair DIR` reports what a repair would \
                     lose"
                )
            }
            RecoveryError::Foreign { file, found } => write!(
                f,
                "{file} was made as a segment of core {} of node {} of cluster {:032x}, not of \
                 this directory; move it away and restore the right one",
                found.core, found.node, found.cluster
            ),
            RecoveryError::UnknownVersion { file, version } => write!(
                f,
                "{file} has format version {version}, which this binary does not know; start one \
                 that does"
            ),
            RecoveryError::Cipher { file, offset, error } => {
                write!(f, "{file}, record at offset {offset}: {error}. Nothing was changed")
            }
            RecoveryError::Refused { file, offset, message } => {
                write!(f, "{file} at offset {offset}: {message}")
            }
        }
    }
}

impl std::error::Error for RecoveryError {}
