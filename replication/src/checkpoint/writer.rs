//! Writes one checkpoint file atomically: under its final name it is complete or absent. Runs on
//! the shard's core. Sans-IO: it requests one operation at a time from its caller.
//!
//! ```text
//! create → write … write → sync → (the index is released) → rename → sync directory → done
//!    └────────┴──────────┴──────────────┴─────────────────────┴──→ remove → abandoned
//! ```
//! A failure loses only this checkpoint, since the log still has all data. A failed sync is never
//! retried; the next checkpoint uses a new file.

use faults::Fault;

use super::catalogue::{file_name, temporary_name};
use super::encrypted::FileEncryptor;
use super::file::{CheckpointIdentity, Encoder, GroupMetadata};
use crate::cipher::Keyring;
use crate::log::{BlockBuffer, Shortage};

/// The size of one write, a multiple of 4096: efficient for the device, yet short enough not to
/// delay the log's writes.
pub const WRITE_BYTES: usize = 256 * 1024;

/// Encoded bytes that may wait for a write before no more blocks are wanted.
const WAITING_BYTES_MAX: usize = 2 * WRITE_BYTES;

/// An I/O request in the shard's checkpoint directory. The caller reports its result to
/// [`CheckpointWriter::on_done`].
#[derive(Debug)]
pub enum FileOperation {
    /// Create or truncate this file.
    Create {
        name: String,
    },
    /// Offset and length are multiples of 4096.
    Write {
        offset: u64,
        buffer: BlockBuffer,
    },
    /// Bring the file's data and length to stable storage.
    Sync,
    Rename {
        from: String,
        to: String,
    },
    /// Bring the directory's names to stable storage.
    SyncDirectory,
    Remove {
        name: String,
    },
}

/// Why there is no checkpoint, for INFO and the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Abandoned {
    pub what: &'static str,
    /// Set if a system call failed.
    pub errno: Option<i32>,
}

impl std::fmt::Display for Abandoned {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self.errno {
            Some(errno) => {
                write!(f, "{}: {}", self.what, std::io::Error::from_raw_os_error(errno))
            }
            None => f.write_str(self.what),
        }
    }
}

impl std::error::Error for Abandoned {}

impl Abandoned {
    /// The disk, or a quota, was full.
    pub fn lacks_space(&self) -> bool {
        self.errno.is_some_and(|errno| Shortage::from_result(Err(errno)) == Some(Shortage::Space))
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The file durably has its final name.
    Catalogued {
        name: String,
        file_bytes: u64,
    },
    Abandoned(Abandoned),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    Create,
    Write,
    Sync,
    /// Synced; waits until the index is released, so that no crash or failover can undo it.
    AwaitRelease,
    Rename,
    SyncDirectory,
    Remove,
    Done,
}

pub struct CheckpointWriter {
    identity: CheckpointIdentity,
    encoder: Encoder,
    step: Step,
    /// An operation is in flight.
    busy: bool,
    /// Encoded, not yet handed out.
    encoded: Vec<u8>,
    encryptor: FileEncryptor,
    /// No more blocks come, and the trailer is encoded.
    ended: bool,
    released: bool,
    failure: Option<Abandoned>,
    outcome: Option<Outcome>,
}

impl CheckpointWriter {
    /// `group` is `None` if the shard has no Raft group.
    pub fn new(
        identity: CheckpointIdentity,
        group: Option<&GroupMetadata>,
        contents: &[u8],
        keyring: &Keyring,
    ) -> CheckpointWriter {
        CheckpointWriter::with_references(identity, group, (contents, false), keyring)
    }

    /// With `has_references` the blocks may refer to value files, and earlier releases refuse the
    /// file.
    pub fn with_references(
        identity: CheckpointIdentity,
        group: Option<&GroupMetadata>,
        (contents, has_references): (&[u8], bool),
        keyring: &Keyring,
    ) -> CheckpointWriter {
        let mut encoded = Vec::new();
        let encoder =
            Encoder::begin_with(&identity, group, (contents, has_references), &mut encoded);
        CheckpointWriter {
            identity,
            encoder,
            step: Step::Create,
            busy: false,
            encoded,
            encryptor: FileEncryptor::new(keyring),
            ended: false,
            released: false,
            failure: None,
            outcome: None,
        }
    }

    pub fn identity(&self) -> &CheckpointIdentity {
        &self.identity
    }

    /// Bytes handed out for writing.
    pub fn written_bytes(&self) -> u64 {
        self.encryptor.written_bytes()
    }

    /// Whether the next block may come.
    pub fn wants_block(&self) -> bool {
        !self.ended && self.failure.is_none() && self.encoded.len() < WAITING_BYTES_MAX
    }

    pub fn add_block(&mut self, payload: &[u8]) {
        assert!(!self.ended, "no block follows the last");
        if self.failure.is_none() {
            self.encoder.block(payload, &mut self.encoded);
        }
    }

    /// All blocks were given.
    pub fn end_blocks(&mut self) {
        if !std::mem::replace(&mut self.ended, true) {
            self.encoder.end(&mut self.encoded);
        }
    }

    /// The checkpoint's index is committed, and past no undecided transaction. The file keeps its
    /// temporary name until this was called.
    pub fn on_released(&mut self) {
        self.released = true;
    }

    /// Aborts the checkpoint and removes its file.
    pub fn abandon(&mut self, what: &'static str) {
        self.fail(Abandoned { what, errno: None });
    }

    /// `None` until the writer has finished.
    pub fn outcome(&self) -> Option<&Outcome> {
        self.outcome.as_ref()
    }

    /// The next thing to do now, if any.
    pub fn poll_operation(&mut self) -> Option<FileOperation> {
        if self.busy || self.outcome.is_some() {
            return None;
        }
        let temporary = || temporary_name(self.identity.shard, self.identity.index);
        let operation = match self.step {
            Step::Create => FileOperation::Create { name: temporary() },
            Step::Write => self.next_write()?,
            Step::Sync => FileOperation::Sync,
            Step::AwaitRelease if !self.released => return None,
            Step::AwaitRelease | Step::Rename => {
                self.step = Step::Rename;
                let to = file_name(self.identity.shard, self.identity.index);
                FileOperation::Rename { from: temporary(), to }
            }
            Step::SyncDirectory => FileOperation::SyncDirectory,
            Step::Remove => FileOperation::Remove { name: temporary() },
            Step::Done => return None,
        };
        self.busy = true;
        Some(operation)
    }

    fn next_write(&mut self) -> Option<FileOperation> {
        // With the trailer, the length is a whole number of pages.
        let len = self.encoded.len().min(WRITE_BYTES);
        if len == 0 || len < WRITE_BYTES && !self.ended {
            return None;
        }
        let is_last = self.ended && len == self.encoded.len();
        let (offset, buffer) = self.encryptor.write(&self.encoded[..len], is_last);
        self.encoded.drain(..len);
        Some(FileOperation::Write { offset, buffer })
    }

    /// The operation polled last is done, or failed with this errno.
    pub fn on_done(&mut self, result: Result<(), i32>) {
        assert!(self.busy, "an operation is in flight");
        self.busy = false;
        let Err(errno) = result else { return self.advance() };
        let what = match self.step {
            Step::Create => "cannot create the checkpoint file",
            Step::Write => "cannot write the checkpoint",
            Step::Sync | Step::AwaitRelease => "cannot sync the checkpoint",
            Step::Rename => "cannot rename the checkpoint",
            Step::SyncDirectory => "cannot sync the checkpoint directory",
            // The next start removes any leftover file.
            Step::Remove | Step::Done => return self.end_abandoned(),
        };
        // The disk's error overrides an abort during the operation.
        self.failure = Some(Abandoned { what, errno: Some(errno) });
        self.start_cleanup();
    }

    fn advance(&mut self) {
        self.step = match self.step {
            _ if self.failure.is_some() => match self.step {
                Step::Remove | Step::Done => return self.end_abandoned(),
                // The rename completed despite the abort, so the file is valid.
                Step::Rename => Step::SyncDirectory,
                Step::SyncDirectory => Step::Done,
                _ => Step::Remove,
            },
            Step::Create => Step::Write,
            Step::Write if self.ended && self.encoded.is_empty() => {
                if Fault::CheckpointUnsynced.is_injected() {
                    Step::AwaitRelease
                } else {
                    Step::Sync
                }
            }
            Step::Write => Step::Write,
            Step::Sync => Step::AwaitRelease,
            Step::Rename => Step::SyncDirectory,
            Step::SyncDirectory => Step::Done,
            Step::AwaitRelease | Step::Remove | Step::Done => {
                unreachable!("no operation was in flight")
            }
        };
        if self.step == Step::Done {
            let name = file_name(self.identity.shard, self.identity.index);
            self.outcome = Some(Outcome::Catalogued { name, file_bytes: self.written_bytes() });
        }
    }

    fn fail(&mut self, failure: Abandoned) {
        if self.failure.is_some() || self.outcome.is_some() {
            return;
        }
        self.failure = Some(failure);
        // An operation in flight must complete first.
        if !self.busy {
            self.start_cleanup();
        }
    }

    fn start_cleanup(&mut self) {
        self.encoded = Vec::new();
        match self.step {
            Step::Create => self.end_abandoned(),
            // The rename may not be durable, but the file was synced, so it is valid if present.
            Step::SyncDirectory => self.end_abandoned(),
            _ => self.step = Step::Remove,
        }
    }

    fn end_abandoned(&mut self) {
        self.step = Step::Done;
        let failure = self.failure.clone();
        self.outcome = failure.map(Outcome::Abandoned);
    }
}
