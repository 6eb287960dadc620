//! Marker files with which recovery detects lost log segments. They are empty, so an update is a
//! rename and needs no disk space. `newest-<incarnation>/core-<n>-<segment>` records each core's
//! newest segment; an incarnation numbers a startup.
//!
//! A checkpoint is never ahead of the logs. If a shard's logs were removed, `end-<shard>-<index>`
//! records their last index. `ends-<incarnation>` marks that list as complete at that startup;
//! other versions leave it unchanged.
//!
//! A stale copy of a segment has the current one's name. So `reach-<core>-<record>` names a record
//! that the core's log must reach, with `reached-<incarnation>` beside it.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

pub const DIRECTORY_PREFIX: &str = "newest-";
const CORE_PREFIX: &str = "core-";
const END_PREFIX: &str = "end-";
const ENDS_PREFIX: &str = "ends-";
const REACH_PREFIX: &str = "reach-";
const REACHED_PREFIX: &str = "reached-";

/// The two numbers in a marker's name.
type Place = (u16, u64);

/// The markers' contents and directory.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NewestFiles {
    directory: PathBuf,
    /// The startup that maintains the markers.
    pub incarnation: u64,
    /// Core and segment, ascending.
    pub segments: Vec<Place>,
    /// Shard and index, ascending, if that startup recorded them.
    pub ends: Option<Vec<Place>>,
    /// Core and a record that its log reached, noted at that startup or later.
    pub reached: Vec<Place>,
    /// Markers from different times coexist, so files were copied into the directory.
    pub mixed: bool,
}

impl NewestFiles {
    /// Loads a data directory's markers. Versions without marker support leave them unchanged.
    pub fn load(data: &Path) -> io::Result<Option<NewestFiles>> {
        let mut found = Vec::new();
        for entry in fs::read_dir(data)? {
            let name = entry?.file_name();
            let digits = name.to_str().and_then(|name| name.strip_prefix(DIRECTORY_PREFIX));
            found.extend(digits.and_then(parse_digits));
        }
        let Some(incarnation) = found.iter().copied().max() else { return Ok(None) };
        let directory = path_of(data, incarnation);
        let (mut segments, mut ends, mut reached) = (Vec::new(), Vec::new(), Vec::new());
        let (mut ends_of, mut reached_of) = (None, None);
        for entry in fs::read_dir(&directory)? {
            let name = entry?.file_name();
            let Some(name) = name.to_str() else { continue };
            segments.extend(parse_name(name, CORE_PREFIX));
            ends.extend(parse_name(name, END_PREFIX));
            ends_of = ends_of.max(name.strip_prefix(ENDS_PREFIX).and_then(parse_digits));
            reached.extend(parse_name(name, REACH_PREFIX));
            reached_of = reached_of.max(name.strip_prefix(REACHED_PREFIX).and_then(parse_digits));
        }
        segments.sort_unstable();
        ends.sort_unstable();
        let mixed = found.len() > 1 || segments.windows(2).any(|two| two[0].0 == two[1].0);
        let ends = Some(ends).filter(|_| ends_of == Some(incarnation));
        if reached_of != Some(incarnation) {
            reached.clear();
        }
        Ok(Some(NewestFiles { directory, incarnation, segments, ends, reached, mixed }))
    }

    /// Updates the markers after recovery, before clients are served. On return, a power failure
    /// cannot restore markers that claim more.
    pub fn renew(
        before: Option<NewestFiles>,
        data: &Path,
        incarnation: u64,
        segments: &[Place],
        ends: Option<&[Place]>,
        reached: &[Place],
    ) -> io::Result<()> {
        let before = match before {
            Some(before) => before,
            None => {
                let directory = path_of(data, incarnation);
                fs::create_dir(&directory)?;
                NewestFiles { directory, ..NewestFiles::default() }
            }
        };
        let path = |place| before.directory.join(name_of(CORE_PREFIX, place));
        for old in &before.segments {
            match segments.iter().find(|(core, _)| *core == old.0) {
                Some(new) if new == old => {}
                Some(new) => fs::rename(path(*old), path(*new))?,
                None => fs::remove_file(path(*old))?,
            }
        }
        for new in segments.iter().filter(|new| before.segments.iter().all(|old| old.0 != new.0)) {
            File::create(path(*new))?;
        }
        renew_others(&before.directory, incarnation, ends, reached)?;
        File::open(&before.directory)?.sync_all()?;
        fs::rename(&before.directory, path_of(data, incarnation))?;
        File::open(data)?.sync_all()
    }

    /// Removes the markers, so that the next startup accepts the logs as they are.
    pub fn forget(data: &Path) -> io::Result<()> {
        while let Some(found) = NewestFiles::load(data)? {
            fs::remove_dir_all(found.directory)?;
        }
        File::open(data)?.sync_all()
    }
}

/// Rewrites the end and reach markers. They take effect once the directory is renamed.
fn renew_others(
    directory: &Path,
    incarnation: u64,
    ends: Option<&[Place]>,
    reached: &[Place],
) -> io::Result<()> {
    let prefixes = [END_PREFIX, ENDS_PREFIX, REACH_PREFIX, REACHED_PREFIX];
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        let name = entry.file_name();
        let is_own = |name: &str| prefixes.iter().any(|prefix| name.starts_with(prefix));
        if name.to_str().is_some_and(is_own) {
            fs::remove_file(entry.path())?;
        }
    }
    let create = |name: String| File::create(directory.join(name)).map(drop);
    reached.iter().try_for_each(|place| create(name_of(REACH_PREFIX, *place)))?;
    create(format!("{REACHED_PREFIX}{incarnation:016x}"))?;
    let Some(ends) = ends else { return Ok(()) };
    ends.iter().try_for_each(|end| create(name_of(END_PREFIX, *end)))?;
    create(format!("{ENDS_PREFIX}{incarnation:016x}"))
}

/// Records that a running core's log is durable up to `record`. Creating the first marker may fail
/// on a full disk.
pub fn note_reach(data: &Path, core: u16, record: u64) -> io::Result<()> {
    let Some(found) = NewestFiles::load(data)? else { return Ok(()) };
    let path = |record| found.directory.join(name_of(REACH_PREFIX, (core, record)));
    match found.reached.iter().find(|(other, _)| *other == core) {
        Some((_, before)) => fs::rename(path(*before), path(record)),
        None => File::create(path(record)).map(drop),
    }
}

/// One core's newest-segment marker.
#[derive(Debug)]
pub struct NewestFile {
    directory: PathBuf,
    core: u16,
    segment: u64,
}

impl NewestFile {
    /// `None` if a full disk prevented creating the marker.
    pub fn find(data: &Path, core: u16) -> io::Result<Option<NewestFile>> {
        let Some(found) = NewestFiles::load(data)? else { return Ok(None) };
        let own = found.segments.iter().rfind(|(other, _)| *other == core);
        Ok(own.map(|(_, segment)| NewestFile {
            directory: found.directory,
            core,
            segment: *segment,
        }))
    }

    /// The marker's current path, and its path for `segment`.
    pub fn paths_to(&self, segment: u64) -> (PathBuf, PathBuf) {
        let path = |segment| self.directory.join(name_of(CORE_PREFIX, (self.core, segment)));
        (path(self.segment), path(segment))
    }

    pub fn on_renamed(&mut self, segment: u64) {
        self.segment = segment;
    }
}

fn path_of(data: &Path, incarnation: u64) -> PathBuf {
    data.join(format!("{DIRECTORY_PREFIX}{incarnation:016x}"))
}

fn name_of(prefix: &str, (of, number): Place) -> String {
    format!("{prefix}{of}-{number:016x}")
}

fn parse_name(name: &str, prefix: &str) -> Option<Place> {
    let (of, number) = name.strip_prefix(prefix)?.split_once('-')?;
    Some((of.parse().ok()?, parse_digits(number)?))
}

fn parse_digits(digits: &str) -> Option<u64> {
    (digits.len() == 16).then(|| u64::from_str_radix(digits, 16).ok())?
}

/// Whether a failed marker update can be ignored, at the cost of one recovery check.
pub fn may_lack(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_a_start_has_found_is_said_and_a_core_renames_its_own() {
        let data = tempfile::tempdir().unwrap();
        let load = || NewestFiles::load(data.path()).unwrap();
        assert_eq!(load(), None);
        NewestFiles::renew(None, data.path(), 1, &[(0, 1), (1, 1)], None, &[(0, 9)]).unwrap();
        let mut own = NewestFile::find(data.path(), 1).unwrap().unwrap();
        for segment in [2, 0x1f] {
            let (from, to) = own.paths_to(segment);
            fs::rename(from, to).unwrap();
            own.on_renamed(segment);
        }
        let found = load().unwrap();
        assert_eq!((found.incarnation, &found.segments[..]), (1, &[(0, 1), (1, 0x1f)][..]));
        assert_eq!((found.ends, found.reached), (None, vec![(0, 9)]));
        note_reach(data.path(), 0, 0x1a).unwrap();
        note_reach(data.path(), 1, 7).unwrap();
        let mut reached = load().unwrap().reached;
        reached.sort_unstable();
        assert_eq!(reached, [(0, 0x1a), (1, 7)]);
        // Core 1 is retired, core 2 is new.
        let (segments, ends) = ([(0, 3), (2, 1)], [(7, 0x123)]);
        NewestFiles::renew(load(), data.path(), 0x20, &segments, Some(&ends), &[(2, 5)]).unwrap();
        let found = load().unwrap();
        assert_eq!((found.incarnation, &found.segments[..]), (0x20, &segments[..]));
        assert_eq!((&found.ends, &found.reached), (&Some(ends.to_vec()), &vec![(2, 5)]));
        assert!(NewestFile::find(data.path(), 1).unwrap().is_none());
        assert_eq!(fs::read_dir(data.path()).unwrap().count(), 1);
        assert!(!found.mixed);
        File::create(found.directory.join(name_of(CORE_PREFIX, (2, 7)))).unwrap();
        assert!(load().unwrap().mixed);
        fs::remove_file(found.directory.join(name_of(CORE_PREFIX, (2, 7)))).unwrap();
        fs::create_dir(path_of(data.path(), 0x1f)).unwrap();
        assert!(load().unwrap().mixed);
        NewestFiles::forget(data.path()).unwrap();
        assert_eq!(load(), None);
    }

    /// A version without end markers only renames the directory.
    #[test]
    fn ends_count_for_the_start_that_said_them_only() {
        let data = tempfile::tempdir().unwrap();
        let load = || NewestFiles::load(data.path()).unwrap();
        let ends = |found: Option<NewestFiles>| found.and_then(|found| found.ends);
        NewestFiles::renew(None, data.path(), 1, &[(0, 1)], Some(&[(3, 4)]), &[(0, 7)]).unwrap();
        assert_eq!(ends(load()), Some(vec![(3, 4)]));
        fs::rename(path_of(data.path(), 1), path_of(data.path(), 2)).unwrap();
        assert_eq!(ends(load()), None);
        assert_eq!(load().unwrap().reached, []);
        NewestFiles::renew(load(), data.path(), 3, &[(0, 1)], Some(&[]), &[]).unwrap();
        assert_eq!(ends(load()), Some(Vec::new()));
        NewestFiles::renew(load(), data.path(), 4, &[(0, 1)], None, &[]).unwrap();
        assert_eq!(ends(load()), None);
    }
}
