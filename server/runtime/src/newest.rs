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
//!
//! A change of the active cores begins a new incarnation. `onward-<incarnation>` says that all
//! later incarnations in the logs belong to this startup, so that the markers still apply.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

pub const DIRECTORY_PREFIX: &str = "newest-";
const CORE_PREFIX: &str = "core-";
const END_PREFIX: &str = "end-";
const ENDS_PREFIX: &str = "ends-";
const REACH_PREFIX: &str = "reach-";
const REACHED_PREFIX: &str = "reached-";
const ONWARD_PREFIX: &str = "onward-";

/// The numbers in a marker's name: a core or shard, and its segment, record or index.
type Marker = (u16, u64);

/// The markers' contents and directory.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NewestFiles {
    directory: PathBuf,
    /// The startup that maintains the markers.
    pub incarnation: u64,
    /// Core and segment, ascending.
    pub segments: Vec<Marker>,
    /// Shard and index, ascending, if that startup recorded them.
    pub ends: Option<Vec<Marker>>,
    /// Core and a record that its log reached, noted at that startup or later.
    pub reached: Vec<Marker>,
    /// Markers from different times coexist, so files were copied into the directory.
    pub mixed: bool,
    /// The markers also apply to logs with later incarnations.
    pub is_onward: bool,
}

impl NewestFiles {
    /// Loads a data directory's markers. Versions without marker support leave them unchanged.
    pub fn load(data: &Path) -> io::Result<Option<NewestFiles>> {
        let mut incarnations = Vec::new();
        for entry in fs::read_dir(data)? {
            let name = entry?.file_name();
            let digits = name.to_str().and_then(|name| name.strip_prefix(DIRECTORY_PREFIX));
            incarnations.extend(digits.and_then(parse_digits));
        }
        let Some(incarnation) = incarnations.iter().copied().max() else { return Ok(None) };
        let directory = marker_directory(data, incarnation);
        let mut segments = Vec::new();
        let mut ends = Vec::new();
        let mut reached = Vec::new();
        let (mut ends_incarnation, mut reached_incarnation) = (None, None);
        for entry in fs::read_dir(&directory)? {
            let name = entry?.file_name();
            let Some(name) = name.to_str() else { continue };
            segments.extend(parse_name(name, CORE_PREFIX));
            ends.extend(parse_name(name, END_PREFIX));
            ends_incarnation =
                ends_incarnation.max(name.strip_prefix(ENDS_PREFIX).and_then(parse_digits));
            reached.extend(parse_name(name, REACH_PREFIX));
            reached_incarnation =
                reached_incarnation.max(name.strip_prefix(REACHED_PREFIX).and_then(parse_digits));
        }
        segments.sort_unstable();
        ends.sort_unstable();
        let mixed =
            incarnations.len() > 1 || segments.windows(2).any(|pair| pair[0].0 == pair[1].0);
        let ends = (ends_incarnation == Some(incarnation)).then_some(ends);
        if reached_incarnation != Some(incarnation) {
            reached.clear();
        }
        let is_onward =
            directory.join(format!("{ONWARD_PREFIX}{incarnation:016x}")).try_exists()?;
        Ok(Some(NewestFiles { directory, incarnation, segments, ends, reached, mixed, is_onward }))
    }

    /// Updates the markers after recovery, before clients are served. On return, a power failure
    /// cannot restore markers that claim more.
    pub fn renew(
        before: Option<NewestFiles>,
        data: &Path,
        incarnation: u64,
        segments: &[Marker],
        ends: Option<&[Marker]>,
        reached: &[Marker],
    ) -> io::Result<()> {
        let before = match before {
            Some(before) => before,
            None => {
                let directory = marker_directory(data, incarnation);
                fs::create_dir(&directory)?;
                NewestFiles { directory, ..NewestFiles::default() }
            }
        };
        let path = |marker| before.directory.join(marker_name(CORE_PREFIX, marker));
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
        rewrite_end_and_reach(&before.directory, incarnation, ends, reached)?;
        File::open(&before.directory)?.sync_all()?;
        fs::rename(&before.directory, marker_directory(data, incarnation))?;
        File::open(data)?.sync_all()
    }

    /// Keeps the markers from being applied to later incarnations. This needs no disk space.
    pub fn disown(data: &Path) -> io::Result<()> {
        match NewestFiles::load(data)? {
            Some(NewestFiles { directory, incarnation, is_onward: true, .. }) => {
                fs::remove_file(directory.join(format!("{ONWARD_PREFIX}{incarnation:016x}")))?;
                File::open(directory)?.sync_all()
            }
            _ => Ok(()),
        }
    }

    /// Removes the markers, so that the next startup accepts the logs as they are.
    pub fn forget(data: &Path) -> io::Result<()> {
        while let Some(markers) = NewestFiles::load(data)? {
            fs::remove_dir_all(markers.directory)?;
        }
        File::open(data)?.sync_all()
    }
}

/// Rewrites the end and reach markers. They take effect once the directory is renamed.
fn rewrite_end_and_reach(
    directory: &Path,
    incarnation: u64,
    ends: Option<&[Marker]>,
    reached: &[Marker],
) -> io::Result<()> {
    let prefixes = [END_PREFIX, ENDS_PREFIX, REACH_PREFIX, REACHED_PREFIX, ONWARD_PREFIX];
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        let name = entry.file_name();
        let is_end_or_reach = |name: &str| prefixes.iter().any(|prefix| name.starts_with(prefix));
        if name.to_str().is_some_and(is_end_or_reach) {
            fs::remove_file(entry.path())?;
        }
    }
    let create = |name: String| File::create(directory.join(name)).map(drop);
    reached.iter().try_for_each(|marker| create(marker_name(REACH_PREFIX, *marker)))?;
    create(format!("{REACHED_PREFIX}{incarnation:016x}"))?;
    create(format!("{ONWARD_PREFIX}{incarnation:016x}"))?;
    let Some(ends) = ends else { return Ok(()) };
    ends.iter().try_for_each(|end| create(marker_name(END_PREFIX, *end)))?;
    create(format!("{ENDS_PREFIX}{incarnation:016x}"))
}

/// Records durably that the logs of running cores have reached these records. A marker never goes
/// back. Creating a core's first marker may fail on a full disk.
pub fn note_reach(data: &Path, reached: &[Marker]) -> io::Result<()> {
    let Some(markers) = NewestFiles::load(data)? else { return Ok(()) };
    let path = |marker: &Marker| markers.directory.join(marker_name(REACH_PREFIX, *marker));
    for new in reached {
        match markers.reached.iter().find(|(core, _)| *core == new.0) {
            Some(old) if old >= new => {}
            Some(old) => fs::rename(path(old), path(new))?,
            None => drop(File::create(path(new))?),
        }
    }
    File::open(&markers.directory)?.sync_all()
}

/// Records durably that a core's log is no longer needed. `ends` are its shards' last indexes.
pub fn forget_log(data: &Path, core: u16, ends: &[Marker]) -> io::Result<()> {
    let Some(markers) = NewestFiles::load(data)? else { return Ok(()) };
    let path = |prefix, marker: &Marker| markers.directory.join(marker_name(prefix, *marker));
    for end in ends.iter().filter(|_| markers.ends.is_some()) {
        File::create(path(END_PREFIX, end))?;
    }
    for (prefix, all) in [(REACH_PREFIX, &markers.reached), (CORE_PREFIX, &markers.segments)] {
        let mut own = all.iter().filter(|marker| marker.0 == core);
        own.try_for_each(|marker| fs::remove_file(path(prefix, marker)))?;
    }
    File::open(&markers.directory)?.sync_all()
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
        let Some(markers) = NewestFiles::load(data)? else { return Ok(None) };
        let marker = markers.segments.iter().rfind(|(other, _)| *other == core);
        Ok(marker.map(|(_, segment)| NewestFile {
            directory: markers.directory,
            core,
            segment: *segment,
        }))
    }

    /// The marker's current path, and its path for `segment`.
    pub(crate) fn paths_to(&self, segment: u64) -> (PathBuf, PathBuf) {
        let path = |segment| self.directory.join(marker_name(CORE_PREFIX, (self.core, segment)));
        (path(self.segment), path(segment))
    }

    pub(crate) fn on_renamed(&mut self, segment: u64) {
        self.segment = segment;
    }
}

pub fn marker_directory(data: &Path, incarnation: u64) -> PathBuf {
    data.join(format!("{DIRECTORY_PREFIX}{incarnation:016x}"))
}

fn marker_name(prefix: &str, (id, number): Marker) -> String {
    format!("{prefix}{id}-{number:016x}")
}

fn parse_name(name: &str, prefix: &str) -> Option<Marker> {
    let (id, number) = name.strip_prefix(prefix)?.split_once('-')?;
    Some((id.parse().ok()?, parse_digits(number)?))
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
    fn startup_writes_markers_and_cores_update_them() {
        let data = tempfile::tempdir().unwrap();
        let load = || NewestFiles::load(data.path()).unwrap();
        assert_eq!(load(), None);
        NewestFiles::renew(None, data.path(), 1, &[(0, 1), (1, 1)], None, &[(0, 9)]).unwrap();
        let mut marker = NewestFile::find(data.path(), 1).unwrap().unwrap();
        for segment in [2, 0x1f] {
            let (from, to) = marker.paths_to(segment);
            fs::rename(from, to).unwrap();
            marker.on_renamed(segment);
        }
        let markers = load().unwrap();
        assert_eq!((markers.incarnation, &markers.segments[..]), (1, &[(0, 1), (1, 0x1f)][..]));
        assert_eq!((markers.ends, markers.reached), (None, vec![(0, 9)]));
        note_reach(data.path(), &[(0, 0x1a), (1, 7)]).unwrap();
        note_reach(data.path(), &[(0, 0x19)]).unwrap();
        let mut reached = load().unwrap().reached;
        reached.sort_unstable();
        assert_eq!(reached, [(0, 0x1a), (1, 7)]);
        // Core 1 is retired, core 2 is new.
        let (segments, ends) = ([(0, 3), (2, 1)], [(7, 0x123)]);
        NewestFiles::renew(load(), data.path(), 0x20, &segments, Some(&ends), &[(2, 5)]).unwrap();
        let markers = load().unwrap();
        assert_eq!((markers.incarnation, &markers.segments[..]), (0x20, &segments[..]));
        assert_eq!((&markers.ends, &markers.reached), (&Some(ends.to_vec()), &vec![(2, 5)]));
        assert!(NewestFile::find(data.path(), 1).unwrap().is_none());
        assert_eq!(fs::read_dir(data.path()).unwrap().count(), 1);
        assert!(!markers.mixed);
        File::create(markers.directory.join(marker_name(CORE_PREFIX, (2, 7)))).unwrap();
        assert!(load().unwrap().mixed);
        fs::remove_file(markers.directory.join(marker_name(CORE_PREFIX, (2, 7)))).unwrap();
        fs::create_dir(marker_directory(data.path(), 0x1f)).unwrap();
        assert!(load().unwrap().mixed);
        NewestFiles::forget(data.path()).unwrap();
        assert_eq!(load(), None);
    }

    /// A version without end markers only renames the directory.
    #[test]
    fn end_markers_apply_to_one_incarnation() {
        let data = tempfile::tempdir().unwrap();
        let load = || NewestFiles::load(data.path()).unwrap();
        let ends = |markers: Option<NewestFiles>| markers.and_then(|markers| markers.ends);
        NewestFiles::renew(None, data.path(), 1, &[(0, 1)], Some(&[(3, 4)]), &[(0, 7)]).unwrap();
        assert_eq!(ends(load()), Some(vec![(3, 4)]));
        fs::rename(marker_directory(data.path(), 1), marker_directory(data.path(), 2)).unwrap();
        assert_eq!(ends(load()), None);
        assert_eq!(load().unwrap().reached, []);
        NewestFiles::renew(load(), data.path(), 3, &[(0, 1)], Some(&[]), &[]).unwrap();
        assert_eq!(ends(load()), Some(Vec::new()));
        NewestFiles::renew(load(), data.path(), 4, &[(0, 1)], None, &[]).unwrap();
        assert_eq!(ends(load()), None);
    }
}
