//! The journal's file (ADR 85): creates it at a start, and copies its pieces into the cores' logs
//! after a crash. An orderly stop removes it, so that earlier releases can open the directory.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::io::ErrorKind::{NotADirectory, NotFound};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use replication::log::LogIdentity;
use replication::log::journal::{
    JOURNAL_SEGMENT, JournalContents, JournalHeader, Piece, read_journal,
};
use replication::log::limits::{BLOCK_BYTES, JOURNAL_BYTES};
use replication::log::segment::SegmentHeader;
use runtime::disk::{
    await_writes, create_segment, flush, list_segments, remove_file, remove_leftovers,
    segment_path, volume_of,
};
use runtime::error::RuntimeError;

use super::error::StartError;

/// The journal takes at most this part of the free space, in whole units.
const FREE_SPACE_PARTS: u64 = 64;
const UNIT_BYTES: u64 = 1 << 20;

/// A core's bytes in the journal, by segment and offset.
pub(crate) type CorePieces = BTreeMap<(u64, u64), Vec<u8>>;

pub fn path_of(directory: &Path) -> PathBuf {
    segment_path(&directory.join("core-0"), JOURNAL_SEGMENT)
}

/// Creates an empty journal. `None` on a nearly full volume, where the cores do without it.
pub fn create(directory: &Path, log: LogIdentity, nonce: u64) -> Option<JournalHeader> {
    let free_bytes = volume_of(directory).ok()?.available_bytes;
    let size_bytes = JOURNAL_BYTES.min(free_bytes / FREE_SPACE_PARTS / UNIT_BYTES * UNIT_BYTES);
    if size_bytes == 0 {
        return None;
    }
    let header = JournalHeader::new(log.cluster, log.node, size_bytes, nonce);
    let folder = directory.join("core-0");
    let created = create_segment(&folder, JOURNAL_SEGMENT, &header.encode(), size_bytes);
    if let Err(error) = &created {
        tracing::warn!("{error}. Each core writes only its own log, which may be slower");
        let _ = remove_leftovers(&folder);
    }
    created.ok().map(|()| header)
}

/// Copies the pieces into the logs, and removes the journal. It stays if a segment is missing or
/// too short, which recovery reports.
pub fn replay(directory: &Path, cores: &[PathBuf]) -> Result<(), StartError> {
    if !path_of(directory).exists() {
        return Ok(());
    }
    await_writes(cores)?;
    let Some(file) = read_file(directory)? else { return Ok(()) };
    let contents = read_journal(&file).filter(|it| !it.is_damaged);
    let contents = contents.ok_or_else(|| corruption(directory))?;
    if copy_pieces(directory, contents)? { remove(directory) } else { Ok(()) }
}

/// Copies the valid pieces, also of a corrupt journal.
pub(crate) fn copy_to_logs(directory: &Path) -> Result<(), StartError> {
    match read_file(directory)?.as_deref().and_then(read_journal) {
        Some(contents) => copy_pieces(directory, contents).map(drop),
        None => Ok(()),
    }
}

/// Returns whether the logs have taken all pieces.
fn copy_pieces(directory: &Path, contents: JournalContents<'_>) -> Result<bool, StartError> {
    let mut by_segment: BTreeMap<(u16, u64), Vec<Piece<'_>>> = BTreeMap::new();
    for piece in contents.pieces {
        by_segment.entry((piece.core, piece.segment)).or_default().push(piece);
    }
    let mut is_complete = true;
    for ((core, number), pieces) in by_segment {
        let segments = list_segments(&directory.join(format!("core-{core}")))?;
        is_complete &= match segments.iter().find(|segment| segment.number == number) {
            Some(segment) => write_pieces(&segment.path, &contents.header, &pieces)
                .map_err(|error| format!("cannot write {}: {error}", segment.path.display()))?,
            // The segment was released.
            None => segments.first().is_some_and(|oldest| oldest.number > number),
        };
    }
    Ok(is_complete)
}

/// Requires that the logs have all pieces.
pub fn remove(directory: &Path) -> Result<(), StartError> {
    let path = path_of(directory);
    if path.exists() {
        remove_file(&path)?;
        // A journal that came back after a power cut could meet logs that were rewritten since.
        flush(&directory.join("core-0"))?;
    }
    Ok(())
}

/// Fails if the directory has a corrupt journal.
pub fn check(directory: &Path) -> Result<(), StartError> {
    match read_file(directory)? {
        Some(file) if read_journal(&file).is_none_or(|it| it.is_damaged) => {
            Err(corruption(directory))
        }
        _ => Ok(()),
    }
}

/// For readers that must not change the directory. Empty without a journal.
pub(crate) fn pieces_of(core_directory: &Path) -> Result<CorePieces, RuntimeError> {
    let name = core_directory.file_name().and_then(|name| name.to_str());
    let core = name.and_then(|name| name.strip_prefix("core-")?.parse::<u16>().ok());
    let file = core_directory.parent().map(read_file).transpose()?.flatten();
    let pieces = file.as_deref().and_then(read_journal).into_iter().flat_map(|it| it.pieces);
    let of_core = pieces.filter(|piece| Some(piece.core) == core);
    Ok(of_core.map(|piece| ((piece.segment, piece.offset), piece.bytes.to_vec())).collect())
}

/// `None` if the directory has no journal.
fn read_file(directory: &Path) -> Result<Option<Vec<u8>>, RuntimeError> {
    let path = path_of(directory);
    match std::fs::read(&path) {
        Ok(file) => Ok(Some(file)),
        Err(error) if matches!(error.kind(), NotFound | NotADirectory) => Ok(None),
        Err(error) => Err(RuntimeError::File { what: "cannot read", path, error }),
    }
}

fn corruption(directory: &Path) -> StartError {
    format!(
        "{} is corrupt. It is the journal, and has the last acknowledged writes before a crash. \
         Nothing was changed. Remove the node of its cluster (remove-node) and join an empty one; \
         on a standalone server, `quoring-ctl repair DIR` accepts their loss",
        path_of(directory).display()
    )
    .into()
}

/// Returns false if the file is not the segment that the pieces belong to.
fn write_pieces(path: &Path, journal: &JournalHeader, pieces: &[Piece<'_>]) -> io::Result<bool> {
    let file = File::options().read(true).write(true).open(path)?;
    let (size_bytes, mut stored) = (file.metadata()?.len(), vec![0; BLOCK_BYTES]);
    let header =
        file.read_exact_at(&mut stored, 0).ok().and_then(|()| SegmentHeader::decode(&stored).ok());
    let is_own = header.is_some_and(|SegmentHeader { identity, number, .. }| {
        (identity.cluster, identity.node) == (journal.cluster, journal.node)
            && (identity.core, number) == (pieces[0].core, pieces[0].segment)
    });
    let fits = |it: &Piece<'_>| it.offset.saturating_add(it.bytes.len() as u64) <= size_bytes;
    if !is_own || !pieces.iter().all(fits) {
        return Ok(false);
    }
    for Piece { offset, bytes, .. } in pieces {
        stored.resize(bytes.len(), 0);
        file.read_exact_at(&mut stored, *offset)?;
        // A block that the log has already is not put at risk again.
        if stored != *bytes {
            file.write_all_at(bytes, *offset)?;
        }
    }
    file.sync_data().map(|()| true)
}
