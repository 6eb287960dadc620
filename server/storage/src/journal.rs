//! The journal's file (ADR 85): creates it at a start, and copies its pieces into the cores' logs
//! after a crash. An orderly stop removes it, so that earlier releases can open the directory.
//!
//! Invariant: while the logs may lack a piece, a marker file names the journal. So a missing
//! journal is noticed, and no other is copied: its pieces could overwrite later records.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::io::ErrorKind::{NotADirectory, NotFound};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use base::directory::error::StartError;
use replication::log::LogIdentity;
use replication::log::journal::{
    JOURNAL_SEGMENT, JournalContents, JournalHeader, Piece, read_journal,
};
use replication::log::limits::{BLOCK_BYTES, JOURNAL_BYTES};
use replication::log::segment::SegmentHeader;
use runtime::disk::{
    AlignedBytes, await_writes, create_segment, flush, list_segments, remove_file,
    remove_leftovers, segment_path, volume_of,
};
use runtime::error::RuntimeError;

/// The journal takes at most this part of the free space, in whole units.
const FREE_SPACE_PARTS: u64 = 64;
const UNIT_BYTES: u64 = 1 << 20;

/// Pieces that begin in the same window of a segment are compared after one read.
const WINDOW_BYTES: u64 = 1 << 20;

/// A core's bytes in the journal, by segment and offset.
pub(crate) type CorePieces = BTreeMap<(u64, u64), Vec<u8>>;

pub(crate) fn path_of(directory: &Path) -> PathBuf {
    segment_path(&directory.join("core-0"), JOURNAL_SEGMENT)
}

fn marker_of(directory: &Path) -> PathBuf {
    directory.join("core-0").join(base::directory::JOURNAL_MARKER)
}

fn marker_text(header: &JournalHeader) -> String {
    format!("{:016x}\n", header.nonce)
}

/// An empty marker says that the logs have all pieces.
fn write_marker(directory: &Path, text: &str) -> Result<(), RuntimeError> {
    let path = marker_of(directory);
    let fail = |error| RuntimeError::File { what: "cannot write", path: path.clone(), error };
    std::fs::write(&path, text).map_err(fail)?;
    flush(&path)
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
    let create = || -> Result<(), RuntimeError> {
        create_segment(&folder, JOURNAL_SEGMENT, &header.encode(), size_bytes)?;
        write_marker(directory, &marker_text(&header))?;
        flush(&folder)
    };
    let Err(error) = create() else { return Some(header) };
    tracing::warn!("{error}. Each core writes only its own log, which may be slower");
    let _ = (remove_leftovers(&folder), remove(directory));
    None
}

/// Copies the pieces into the logs, and removes the journal. It stays if a segment is missing or
/// too short, which recovery reports.
pub fn replay(directory: &Path, cores: &[PathBuf]) -> Result<(), StartError> {
    if path_of(directory).exists() {
        await_writes(cores)?;
    }
    let file = read_file(&path_of(directory))?;
    match checked(directory, file.as_deref())? {
        Some(contents) if !copy_pieces(directory, &contents)? => Ok(()),
        _ => remove(directory),
    }
}

/// As [`replay`], after an orderly stop. The logs are complete, so the journal may be missing.
pub fn close(directory: &Path, cores: &[PathBuf]) -> Result<(), StartError> {
    if path_of(directory).exists() { replay(directory, cores) } else { remove(directory) }
}

/// Copies the valid pieces, also of a corrupt journal.
pub(crate) fn copy_to_logs(directory: &Path) -> Result<(), StartError> {
    let file = read_file(&path_of(directory))?;
    match if_current(directory, file.as_deref())? {
        Some(contents) => copy_pieces(directory, &contents).map(drop),
        None => Ok(()),
    }
}

/// Returns whether the logs have taken all pieces.
fn copy_pieces(directory: &Path, contents: &JournalContents<'_>) -> Result<bool, StartError> {
    let mut by_segment: BTreeMap<(u16, u64), Vec<Piece<'_>>> = BTreeMap::new();
    for &piece in &contents.pieces {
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
    let (journal, marker) = (path_of(directory), marker_of(directory));
    if !journal.exists() && !marker.exists() {
        return Ok(());
    }
    write_marker(directory, "")?;
    remove_file(&journal)?;
    flush(&directory.join("core-0"))?;
    Ok(remove_file(&marker)?)
}

/// Fails if the directory's journal is corrupt, missing or not its own.
pub fn check(directory: &Path) -> Result<(), StartError> {
    checked(directory, read_file(&path_of(directory))?.as_deref()).map(drop)
}

/// The journal's valid parts, if the marker names it.
fn if_current<'a>(
    directory: &Path,
    file: Option<&'a [u8]>,
) -> Result<Option<JournalContents<'a>>, RuntimeError> {
    let marker = read_file(&marker_of(directory))?.unwrap_or_default();
    Ok(file.and_then(read_journal).filter(|it| marker_text(&it.header).as_bytes() == marker))
}

/// `None` if the logs need nothing from a journal.
fn checked<'a>(
    directory: &Path,
    file: Option<&'a [u8]>,
) -> Result<Option<JournalContents<'a>>, StartError> {
    let marker = read_file(&marker_of(directory))?;
    let problem = match (file.map(read_journal), marker) {
        (None, None) => return Ok(None),
        // A crash has interrupted the journal's creation or removal.
        (_, Some(marker)) if !marker.ends_with(b"\n") => return Ok(None),
        (Some(Some(it)), None) if it.pieces.is_empty() => return Ok(None),
        (Some(_), None) => {
            return Err(format!(
                "{} is a journal that {} does not name. Nothing was changed. If it comes from \
                 another server or an earlier crash, move it away; otherwise restore the other \
                 file",
                path_of(directory).display(),
                marker_of(directory).display()
            )
            .into());
        }
        (None, Some(_)) => "is missing",
        (Some(Some(it)), Some(marker)) if marker_text(&it.header).as_bytes() != marker => {
            "is not the one of this directory's last start"
        }
        (Some(Some(it)), _) if !it.is_damaged => return Ok(Some(it)),
        (Some(_), _) => "is corrupt",
    };
    Err(format!(
        "{} {problem}. It is the journal, and has the last acknowledged writes before a crash. \
         Nothing was changed. Put the right file back, or remove the node of its cluster \
         (remove-node) and join an empty one; on a standalone server, `quoring-ctl repair DIR` \
         accepts their loss",
        path_of(directory).display()
    )
    .into())
}

/// For readers that must not change the directory. Empty without a journal.
pub(crate) fn pieces_of(core_directory: &Path) -> Result<CorePieces, RuntimeError> {
    let name = core_directory.file_name().and_then(|name| name.to_str());
    let core = name.and_then(|name| name.strip_prefix("core-")?.parse::<u16>().ok());
    let Some(directory) = core_directory.parent() else { return Ok(CorePieces::new()) };
    let file = read_file(&path_of(directory))?;
    let pieces = if_current(directory, file.as_deref())?.into_iter().flat_map(|it| it.pieces);
    let of_core = pieces.filter(|piece| Some(piece.core) == core);
    Ok(of_core.map(|piece| ((piece.segment, piece.offset), piece.bytes.to_vec())).collect())
}

/// `None` if there is no such file.
fn read_file(path: &Path) -> Result<Option<Vec<u8>>, RuntimeError> {
    match std::fs::read(path) {
        Ok(file) => Ok(Some(file)),
        Err(error) if matches!(error.kind(), NotFound | NotADirectory) => Ok(None),
        Err(error) => Err(RuntimeError::File { what: "cannot read", path: path.into(), error }),
    }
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
    let block = BLOCK_BYTES as u64;
    let end_of = |it: &Piece<'_>| it.offset.saturating_add(it.bytes.len() as u64);
    if !is_own || pieces.iter().any(|it| end_of(it) > size_bytes / block * block) {
        return Ok(false);
    }
    // After a failed replay, the page cache has pieces that the device lacks.
    let direct = File::options().read(true).custom_flags(libc::O_DIRECT).open(path);
    let device = direct.as_ref().unwrap_or(&file);
    for window in pieces.chunk_by(|a, b| a.offset / WINDOW_BYTES == b.offset / WINDOW_BYTES) {
        let start = window.iter().map(|it| it.offset).fold(u64::MAX, u64::min) / block * block;
        let end = window.iter().map(end_of).fold(start + 1, u64::max).next_multiple_of(block);
        let mut stored = AlignedBytes::zeroed((end - start) as usize);
        device.read_exact_at(stored.as_mut(), start)?;
        for Piece { offset, bytes, .. } in window {
            // Rewriting a block would put it at risk again, and may need free space.
            if !stored.as_ref()[(offset - start) as usize..].starts_with(bytes) {
                file.write_all_at(bytes, *offset)?;
            }
        }
    }
    file.sync_data().map(|()| true)
}
