//! The journal's file (ADR 85): creates it at a start, and copies its pieces into the cores' logs
//! after a crash. An orderly stop removes it, so that earlier releases can open the directory.
//!
//! Invariant: while the logs may lack a piece, a marker file names the journal. So a journal that
//! was deleted or exchanged is noticed.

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
use super::identity::Identity;

/// The journal takes at most this part of the free space, in whole units.
const FREE_SPACE_PARTS: u64 = 64;
const UNIT_BYTES: u64 = 1 << 20;

/// A core's bytes in the journal, by segment and offset.
pub(crate) type CorePieces = BTreeMap<(u64, u64), Vec<u8>>;

pub fn path_of(directory: &Path) -> PathBuf {
    segment_path(&directory.join("core-0"), JOURNAL_SEGMENT)
}

fn marker_of(directory: &Path) -> PathBuf {
    directory.join("core-0/journal.id")
}

fn marker_text(header: &JournalHeader) -> String {
    format!("{:016x}\n", header.nonce)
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
        let path = marker_of(directory);
        let fail = |error| RuntimeError::File { what: "cannot write", path: path.clone(), error };
        std::fs::write(&path, marker_text(&header)).map_err(fail)?;
        flush(&path).and_then(|()| flush(&folder))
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
        Some(contents) if copy_pieces(directory, &contents)? => remove(directory),
        _ => Ok(()),
    }
}

/// As [`replay`], after an orderly stop. The logs are complete, so the journal may be missing.
pub fn close(directory: &Path, cores: &[PathBuf]) -> Result<(), StartError> {
    if path_of(directory).exists() { replay(directory, cores) } else { remove(directory) }
}

/// Copies the valid pieces, also of a corrupt journal.
pub(crate) fn copy_to_logs(directory: &Path) -> Result<(), StartError> {
    let file = read_file(&path_of(directory))?;
    match file.as_deref().and_then(read_journal) {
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
    for path in [marker_of(directory), path_of(directory)].iter().filter(|it| it.exists()) {
        remove_file(path)?;
        // A file that came back after a power cut could meet logs that were rewritten since.
        flush(&directory.join("core-0"))?;
    }
    Ok(())
}

/// Fails if the directory's journal is corrupt, missing or not its own.
pub fn check(directory: &Path) -> Result<(), StartError> {
    checked(directory, read_file(&path_of(directory))?.as_deref()).map(drop)
}

/// `None` if the directory has no journal, and needs none.
fn checked<'a>(
    directory: &Path,
    file: Option<&'a [u8]>,
) -> Result<Option<JournalContents<'a>>, StartError> {
    // A crash while the marker is written leaves it empty. The journal is unused then.
    let marker = read_file(&marker_of(directory))?.filter(|it| it.ends_with(b"\n"));
    let is_foreign = |header: &JournalHeader| {
        Identity::load(directory).is_ok_and(|it| it.cluster != header.cluster)
    };
    let problem = match (file.map(read_journal), &marker) {
        (None, None) => return Ok(None),
        (None, Some(_)) => "is missing",
        (Some(None), _) => "is corrupt",
        (Some(Some(it)), _) if it.is_damaged => "is corrupt",
        (Some(Some(it)), Some(marker)) if marker_text(&it.header).as_bytes() != marker => {
            "is not the one of this directory's last start"
        }
        (Some(Some(it)), None) if is_foreign(&it.header) => {
            let path = path_of(directory);
            let shown = path.display();
            return Err(format!("{shown} is the journal of another server; move it away").into());
        }
        (Some(contents), _) => return Ok(contents),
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
    let file = core_directory.parent().map(|it| read_file(&path_of(it))).transpose()?.flatten();
    let pieces = file.as_deref().and_then(read_journal).into_iter().flat_map(|it| it.pieces);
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
