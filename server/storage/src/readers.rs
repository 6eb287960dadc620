//! Reads and validates each core's log on its own thread, with bounded read-ahead.

use std::ops::{Deref, Range};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};

use base::directory::error::StartError;
use base::directory::identity::Identity;
use engine::shared::SharedBytes;
use replication::ids::Incarnation;
use replication::log::recovery::{Entry, read_chain_with_blocks, recover_uncovered};
use replication::log::summary::LogSummary;
use replication::log::{SegmentSource, Tail};
use replication::release::resolve::{Content, PositionedRecord};
use runtime::jobs::spawn_scoped;

use super::progress::Progress;
use super::replay::{Bases, EntryStream, Replayed, place};
use super::segments::SegmentFiles;

/// Batch size limits, and the queue length in batches. They bound read-ahead.
const BATCH_BYTES: usize = 128 << 10;
const BATCH_ENTRIES: usize = 2 << 10;
const BATCHES_MAX: usize = 2;

/// An entry of this size travels alone, and its buffer may become the value that it sets.
const OVERSIZED_BYTES: usize = 1 << 20;

/// The empty batches to send after an entry of this size. They keep the sender waiting until the
/// receiver is done with an oversized entry, so that a queue never has several of those.
pub(crate) fn placeholders_after(entry_bytes: usize, queue_length: usize) -> Range<usize> {
    0..if entry_bytes >= OVERSIZED_BYTES { queue_length + 1 } else { 0 }
}

/// Entries whose payloads share one buffer, to avoid passing an allocation per entry between the
/// reader and applier threads.
#[derive(Default)]
struct Batch {
    bytes: Arc<Vec<u8>>,
    entries: std::vec::IntoIter<PositionedRecord<Range<usize>>>,
}

/// A payload within its batch.
pub struct Payload {
    batch: Arc<Vec<u8>>,
    range: Range<usize>,
}

impl Payload {
    /// The buffer of an oversized entry.
    pub(crate) fn own_block(&self) -> Option<SharedBytes> {
        (self.range.len() >= OVERSIZED_BYTES).then(|| self.batch.clone().into())
    }
}

impl Deref for Payload {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.batch[self.range.clone()]
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reading {
    /// For recovery: the end of each log is validated.
    ToRecover,
    /// The logs are being written. The requested entries are durable, but the tails are not.
    WhileWritten,
}

/// Reads every log in a thread of its own while `consume` runs. Entries up to `bases`, the shards'
/// checkpoint positions, are validated but not passed to it.
pub(crate) fn read_logs(
    directories: &[PathBuf],
    identity: &Identity,
    bases: &Bases,
    mode: Reading,
    consume: impl FnOnce(&mut [Log]) -> Result<Replayed, StartError>,
) -> Result<(Replayed, Vec<Tail>), StartError> {
    read_summarized_logs(directories, Vec::new(), identity, bases, mode, consume)
}

/// As [`read_logs`], but a recovery skips what each core's summary stands for.
pub(crate) fn read_summarized_logs(
    directories: &[PathBuf],
    summaries: Vec<Option<LogSummary>>,
    identity: &Identity,
    bases: &Bases,
    mode: Reading,
    consume: impl FnOnce(&mut [Log]) -> Result<Replayed, StartError>,
) -> Result<(Replayed, Vec<Tail>), StartError> {
    let mut summaries = summaries.into_iter();
    let sources = directories.iter().map(|path| match mode {
        Reading::ToRecover => SegmentFiles::list(path),
        Reading::WhileWritten => runtime::disk::list_segments(path).map(SegmentFiles::of),
    });
    let sources = sources.collect::<Result<Vec<_>, _>>()?;
    let total_bytes = sources.iter().flat_map(SegmentFiles::files).map(|file| file.size_bytes);
    let progress = Progress::begin("logs", total_bytes.sum());
    std::thread::scope(|scope| {
        let mut logs = Vec::new();
        let mut threads = Vec::new();
        for (core, (path, source)) in directories.iter().zip(sources).enumerate() {
            let (sender, receiver) = sync_channel(BATCHES_MAX);
            let source = ProgressSource { source, progress: &progress };
            let covered = (bases, summaries.next().flatten());
            let read =
                move || read_log(path, source, (identity, core as u16), covered, mode, sender);
            threads.push(spawn_scoped(scope, read));
            logs.push(Log { receiver, batch: None });
        }
        let consumed = consume(&mut logs);
        // Dropping the receivers unblocks the readers.
        drop(logs);
        let mut tails = Vec::new();
        for thread in threads {
            let read = thread.join().map_err(|_| "a thread reading a log panicked")?;
            tails.push(read);
        }
        // A reader's own error says more than the gap that it leaves.
        let tails = tails.into_iter().collect::<Result<Vec<Option<Tail>>, StartError>>()?;
        let replayed = consumed?;
        let tails = tails.into_iter().collect::<Option<Vec<Tail>>>();
        progress.end(&format!("{} entries", replayed.entries));
        Ok((replayed, tails.ok_or("a log was not read to its end")?))
    })
}

/// `None` if replay stopped receiving; replay reports its own error.
fn read_log(
    directory: &Path,
    mut source: ProgressSource<'_>,
    (identity, core): (&Identity, u16),
    (bases, summary): (&Bases, Option<LogSummary>),
    mode: Reading,
    sender: SyncSender<Batch>,
) -> Result<Option<Tail>, StartError> {
    let mut batch = BatchBuilder::default();
    let mut has_receiver = true;
    let indexes = identity.online_splits.indexes_of(identity.shards);
    let is_covered = |shard, index| index <= bases.index(shard);
    let send = |batch: Batch| {
        let mut placeholders = placeholders_after(batch.bytes.len(), BATCHES_MAX);
        sender.send(batch).is_ok() && placeholders.all(|_| sender.send(Batch::default()).is_ok())
    };
    let mut visit = |entry: Entry<'_>, block: Option<&Arc<Vec<u8>>>| {
        let is_entry = !matches!(entry.content, Content::Members { .. });
        if is_entry && is_covered(entry.shard, entry.index) || !indexes.contains(&entry.index.0) {
            return Ok(());
        }
        if let Some(block) = block.filter(|block| block.len() >= OVERSIZED_BYTES) {
            // The payload is the end of its block.
            let entries = vec![place(entry, |it| block.len() - it.len()..block.len())].into_iter();
            has_receiver = send(std::mem::take(&mut batch).build())
                && send(Batch { bytes: block.clone(), entries });
        } else {
            batch.entries.push(place(entry, |payload| batch.bytes.append(payload)));
            has_receiver = !batch.is_full() || send(std::mem::take(&mut batch).build());
        }
        if has_receiver { Ok(()) } else { Err("the log replay has stopped".into()) }
    };
    let (log, keyring) = (identity.log(core), &identity.keyring);
    let tail = match mode {
        Reading::ToRecover => {
            recover_uncovered(&mut source, log, keyring, (&is_covered, summary), &mut visit)
        }
        Reading::WhileWritten => read_chain_with_blocks(&mut source, log, keyring, &mut visit),
    };
    match tail {
        _ if !has_receiver => Ok(None),
        Err(error) => Err(format!("{}/{error}", directory.display()).into()),
        Ok(tail) => Ok(sender.send(batch.build()).is_ok().then_some(tail)),
    }
}

/// A batch that is being made.
#[derive(Default)]
struct BatchBuilder {
    bytes: Bytes,
    entries: Vec<PositionedRecord<Range<usize>>>,
}

#[derive(Default)]
struct Bytes(Vec<u8>);

impl Bytes {
    fn append(&mut self, payload: &[u8]) -> Range<usize> {
        let start = self.0.len();
        self.0.extend_from_slice(payload);
        start..self.0.len()
    }
}

impl BatchBuilder {
    fn is_full(&self) -> bool {
        self.bytes.0.len() >= BATCH_BYTES || self.entries.len() >= BATCH_ENTRIES
    }

    fn build(self) -> Batch {
        Batch { bytes: Arc::new(self.bytes.0), entries: self.entries.into_iter() }
    }
}

/// The stream of entries from one reader thread.
pub struct Log {
    receiver: Receiver<Batch>,
    batch: Option<Batch>,
}

impl EntryStream for Log {
    type Payload = Payload;

    fn peek(&mut self) -> Option<Incarnation> {
        loop {
            let next = self.batch.as_ref().and_then(|batch| batch.entries.as_slice().first());
            if let Some(entry) = next {
                return Some(entry.incarnation);
            }
            self.batch = None;
            self.batch = Some(self.receiver.recv().ok()?);
        }
    }

    fn next(&mut self) -> Option<PositionedRecord<Payload>> {
        let batch = self.batch.as_mut()?;
        let PositionedRecord { incarnation, shard, index, term, decided, content } =
            batch.entries.next()?;
        let content = content.map(|range| Payload { batch: batch.bytes.clone(), range });
        Some(PositionedRecord { incarnation, shard, index, term, decided, content })
    }
}

/// Segments read with progress reporting.
struct ProgressSource<'p> {
    source: SegmentFiles,
    progress: &'p Progress,
}

impl SegmentSource for ProgressSource<'_> {
    type Error = String;

    fn segments(&mut self) -> Result<Vec<(u64, u64)>, String> {
        self.source.segments()
    }

    fn last_start(&self) -> Option<Incarnation> {
        self.source.last_start()
    }

    fn read(&mut self, segment: u64, offset: u64, out: &mut [u8]) -> Result<(), String> {
        self.progress.add(out.len() as u64);
        self.source.read(segment, offset, out)
    }
}
