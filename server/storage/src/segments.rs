//! The log files of a data directory, for recovery, for other nodes and for tools.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};

use base::directory::error::StartError;
use base::directory::orders::LogPieceOrder;
use replication::checkpoint::catalogue::parse_name;
use replication::ids::Incarnation;
use replication::log::limits::{PIECE_BYTES_MAX, WRITE_BUFFER_BYTES};
use replication::log::segment::SegmentHeader;
use replication::log::summary::{self, LogSummary};
use replication::log::{LogIdentity, SegmentSource};
use runtime::disk::{
    FileReader, SegmentFile, SegmentReader, create_segment, list_files, list_segments, segment_path,
};
use runtime::error::RuntimeError;
use runtime::jobs::spawn_scoped;
use runtime::newest::NewestFiles;

use super::checkpoint_files::DIRECTORY;
use super::journal::{CorePieces, pieces_of};

/// Lists `core-0`, `core-1`, …. A gap is an error: the missing log had entries of its own.
pub fn core_directories(directory: &Path) -> Result<Vec<PathBuf>, StartError> {
    let fail = |error| format!("cannot list {}: {error}", directory.display());
    let mut cores = Vec::new();
    for entry in std::fs::read_dir(directory).map_err(fail)? {
        let name = entry.map_err(fail)?.file_name();
        let number = |name: &str| name.strip_prefix("core-")?.parse::<u16>().ok();
        let core = name.to_str().and_then(number);
        cores.extend(core.filter(|core| name == *format!("core-{core}")));
    }
    cores.sort_unstable();
    for (expected, core) in cores.iter().enumerate() {
        if usize::from(*core) != expected {
            return Err(format!(
                "{}/core-{expected} is missing, but core-{core} is there; restore it from a backup",
                directory.display()
            )
            .into());
        }
    }
    Ok(cores.into_iter().map(|core| directory.join(format!("core-{core}"))).collect())
}

/// Whether there are checkpoints, but no segment of any log.
pub(crate) fn lacks_logs(directory: &Path, cores: &[PathBuf]) -> Result<bool, StartError> {
    for core in cores {
        if !list_segments(core)?.is_empty() {
            return Ok(false);
        }
    }
    let files = list_files(&directory.join(DIRECTORY))?;
    Ok(files.iter().any(|(name, _)| parse_name(name).is_some()))
}

/// Creates a core's first segment, with only its header.
pub fn create_first_segment(
    directory: &Path,
    identity: LogIdentity,
    size_bytes: u64,
) -> Result<usize, StartError> {
    let core = directory.join(format!("core-{}", identity.core));
    let block = SegmentHeader { identity, number: 1, size_bytes }.encode();
    create_segment(&core, 1, block.bytes(), size_bytes)?;
    Ok(block.len())
}

/// Reads a chunk of a running core's log. Blocks.
pub fn read_log_piece(request: &LogPieceOrder) -> Result<Vec<u8>, StartError> {
    let directory = request.directory.join(format!("core-{}", request.core));
    let path = segment_path(&directory, request.segment);
    let reader = FileReader::open(&path)?;
    let mut bytes = vec![0; request.len];
    reader.read_at(request.offset, &mut bytes)?;
    Ok(bytes)
}

/// The valid summaries of the cores' logs.
pub(crate) fn read_summaries(directory: &Path, core_count: usize) -> Vec<Option<LogSummary>> {
    let read = |core| std::fs::read(directory.join(DIRECTORY).join(summary::file_name(core)));
    (0..core_count as u16).map(|core| LogSummary::decode(&read(core).ok()?)).collect()
}

/// Reads the records that follow each log's summary into the page cache while `work` runs.
pub(crate) fn prefetch_during<T>(
    cores: &[PathBuf],
    summaries: &[Option<LogSummary>],
    work: impl FnOnce() -> T,
) -> T {
    /// More might be evicted before recovery reads it.
    const BYTES_MAX: u64 = 512 << 20;
    let is_over = AtomicBool::new(false);
    let prefetch = |core: &Path, summary: &Option<LogSummary>| -> Result<(), RuntimeError> {
        let (files, mut buffer) = (list_segments(core)?, vec![0; WRITE_BUFFER_BYTES]);
        let start = summary.as_ref().map(LogSummary::position);
        let (mut reads_left, mut newest) = (BYTES_MAX / (cores.len() * buffer.len()) as u64, None);
        for file in files.iter().filter(|file| start.is_none_or(|it| it.segment <= file.number)) {
            let reader = SegmentReader::open(file)?;
            let first = start.filter(|it| it.segment == file.number).map_or(0, |it| it.offset);
            for offset in (first..file.size_bytes).step_by(buffer.len()) {
                if reads_left == 0 || is_over.load(Ordering::Relaxed) {
                    return Ok(());
                }
                reads_left -= 1;
                reader.read_at(offset, &mut buffer)?;
                // The segment's records end where the buffer has only zeros or recycled records.
                let found = summary::newest_write_in(&buffer);
                if found <= newest {
                    break;
                }
                newest = found;
            }
        }
        Ok(())
    };
    std::thread::scope(|scope| {
        // Recovery meets any error again, and reports it.
        for (core, summary) in cores.iter().zip(summaries) {
            let _ = spawn_scoped(scope, || prefetch(core, summary));
        }
        let result = work();
        is_over.store(true, Ordering::Relaxed);
        result
    })
}

/// The segments of one core, the last one read kept open.
pub struct SegmentFiles {
    files: Vec<SegmentFile>,
    open: Option<(u64, SegmentReader)>,
    /// What the journal has for these segments, and they may lack.
    pieces: CorePieces,
    last_start: Option<Incarnation>,
}

impl SegmentFiles {
    /// The segments in a core's directory, as they are after a replay of the journal.
    pub fn list(directory: &Path) -> Result<SegmentFiles, RuntimeError> {
        let markers = directory.parent().and_then(|data| NewestFiles::load(data).ok()?);
        Ok(SegmentFiles {
            last_start: markers.filter(|it| !it.mixed).map(|it| Incarnation(it.incarnation)),
            files: list_segments(directory)?,
            open: None,
            pieces: pieces_of(directory)?,
        })
    }

    /// `files` must be in ascending order.
    pub fn of(files: Vec<SegmentFile>) -> SegmentFiles {
        SegmentFiles { files, open: None, pieces: CorePieces::new(), last_start: None }
    }

    pub fn files(&self) -> &[SegmentFile] {
        &self.files
    }
}

impl SegmentSource for SegmentFiles {
    type Error = String;

    fn segments(&mut self) -> Result<Vec<(u64, u64)>, String> {
        Ok(self.files.iter().map(|file| (file.number, file.size_bytes)).collect())
    }

    fn last_start(&self) -> Option<Incarnation> {
        self.last_start
    }

    fn read(&mut self, segment: u64, offset: u64, out: &mut [u8]) -> Result<(), String> {
        if self.open.as_ref().is_none_or(|(number, _)| *number != segment) {
            let file = self.files.iter().find(|file| file.number == segment);
            let file = file.ok_or("no such segment")?;
            let reader = SegmentReader::open(file).map_err(|e| e.to_string())?;
            self.open = Some((segment, reader));
        }
        let (_, reader) = self.open.as_ref().ok_or("no such segment")?;
        let read = reader.read_at(offset, out).map_err(|e| e.to_string())?;
        if read < out.len() {
            return Err("the file became shorter while it was read".into());
        }
        let from = offset.saturating_sub(PIECE_BYTES_MAX as u64);
        let end = offset + out.len() as u64;
        for (&(_, start), bytes) in self.pieces.range((segment, from)..(segment, end)) {
            let bytes = bytes.get(offset.saturating_sub(start) as usize..).unwrap_or_default();
            let target = &mut out[start.saturating_sub(offset) as usize..];
            let len = bytes.len().min(target.len());
            target[..len].copy_from_slice(&bytes[..len]);
        }
        Ok(())
    }
}
