//! The file in which the change feed saves its last complete cut (a point that is consistent across
//! all shards).

use std::fs::File;
use std::io::{ErrorKind, Read, Write};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use archive::catalogue::{Catalogue, Cut, Head, Point};
use base::directory::replace::replace_file;
use rustix::fs::{FlockOperation, flock};
use serde::{Deserialize, Serialize};

use super::source::Source;

/// Far above the size of a position.
const FILE_BYTES_MAX: u64 = 64 << 10;

pub(super) struct PositionFile {
    path: PathBuf,
    saved: Option<Point>,
    _lock: File,
}

/// All fields must match the archive, so a corrupt file cannot skip changes.
#[derive(PartialEq, Eq, Serialize, Deserialize)]
struct Position {
    data: String,
    cut: u64,
    object: u64,
    time_ms: i64,
}

impl Position {
    fn new(source: &Source, Point { number, object, time_ms, .. }: Point) -> Position {
        Position { data: source.data_id.clone(), cut: number, object, time_ms }
    }
}

impl PositionFile {
    pub(super) fn lock(path: &Path) -> Result<PositionFile> {
        // Renaming over a symbolic link would leave its target outdated.
        let path = path.canonicalize().or_else(|_| std::path::absolute(path))?;
        let lock = File::create(with_suffix(&path, ".lock"))
            .with_context(|| format!("cannot write to the directory of {}", path.display()))?;
        flock(&lock, FlockOperation::NonBlockingLockExclusive)
            .with_context(|| format!("another feed uses {}", path.display()))?;
        Ok(PositionFile { path, saved: None, _lock: lock })
    }

    /// `None` if the file does not exist.
    pub(super) fn load(&self, source: &Source, catalogue: &Catalogue) -> Result<Option<Cut>> {
        let (path, mut bytes) = (self.path.display(), Vec::new());
        match File::open(&self.path).and_then(|it| it.take(FILE_BYTES_MAX).read_to_end(&mut bytes))
        {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            read => read.with_context(|| format!("cannot read {path}"))?,
        };
        let position: Position = serde_json::from_str(&base::text::decode_lossy(&bytes))
            .with_context(|| format!("{path} is not a position; delete it, and give --from"))?;
        ensure!(position.data == source.data_id, "{path} is a position in other data");
        let foreign = format!("{path} names a cut that this archive does not have");
        ensure!(position.object <= catalogue.object, foreign);
        let head = source.request(|store| Head::fetch(store, position.object));
        let mut cuts =
            head.map_err(|it| source.explain_gap(it, position.time_ms))?.cuts.into_iter();
        cuts.find(|cut| Position::new(source, cut.point) == position).context(foreign).map(Some)
    }

    pub(super) fn save(&mut self, source: &Source, point: Point) -> Result<()> {
        if self.saved == Some(point) {
            return Ok(());
        }
        // Output to a file must be durable first. Pipes and terminals cannot be synced.
        if rustix::fs::FileType::from_raw_mode(rustix::fs::fstat(std::io::stdout())?.st_mode)
            .is_file()
        {
            rustix::fs::fdatasync(std::io::stdout()).context("cannot sync the output")?;
        }
        let line = serde_json::to_string(&Position::new(source, point))? + "\n";
        replace_file(&self.path, 0o666, |file| file.write_all(line.as_bytes()))
            .with_context(|| format!("cannot write {}", self.path.display()))?;
        self.saved = Some(point);
        Ok(())
    }
}

fn with_suffix(path: &Path, suffix: &str) -> PathBuf {
    let mut name = path.to_path_buf();
    name.as_mut_os_string().push(suffix);
    name
}
