//! The purpose of each byte of the directory, read from the files by the rules of their formats.

use std::ops::Range;
use std::sync::Arc;

use replication::checkpoint::catalogue::parse_name;
use replication::log::LogIdentity;
use replication::log::limits::BLOCK_BYTES;
use replication::log::record::{HEADER_BYTES, RecordHeader, RecordKind};
use replication::log::segment::file_name;
use replication::log::summary;

use super::image::{Ending, Image};
use crate::sim::disk::{Bit, Disk};
use crate::sim::node::IDENTITY;

/// The checksummed part of a segment header.
const SEGMENT_HEADER_BYTES: usize = 68;
const SECTOR_BYTES: usize = 512;
/// Zeros so close to another byte may be fields of a header.
const NEAR_BYTES: usize = 64;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum File {
    Segment { core: u16, number: u64 },
    Checkpoint(String),
}

impl File {
    pub(super) fn name(&self) -> String {
        match self {
            File::Segment { number, .. } => file_name(*number),
            File::Checkpoint(name) => name.clone(),
        }
    }

    pub(crate) fn is_log(&self) -> bool {
        matches!(self, File::Segment { .. })
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    /// Never read, or ignored.
    Unused,
    /// A record of the log, or a segment's header, that begins here.
    Needed {
        start: usize,
    },
    Seal,
    /// The last record of this core's log, if the log is not sealed.
    Last {
        core: u16,
    },
    /// In the newest checkpoint.
    Newest,
    /// In the previous checkpoint.
    Older,
}

#[derive(Clone, Debug)]
pub(super) struct Flip {
    pub file: File,
    pub at: usize,
    pub bit: u8,
    pub kind: Kind,
}

impl Flip {
    /// Whether a start may skip the byte, since checkpoints and the log's summary stand for it.
    pub(crate) fn is_summarized(&self, disk: &Disk) -> bool {
        let File::Segment { core, number } = self.file else { return false };
        disk.is_summarized(Bit { core, segment: number, at: 8 * self.at })
    }

    pub(super) fn apply(&self, disk: &mut Disk) {
        self.bytes_of_file(disk)[self.at] ^= 1 << self.bit;
    }

    /// Whether the byte lies deep in a run of zeros.
    pub(crate) fn is_in_padding(&self, disk: &mut Disk) -> bool {
        let bytes = self.bytes_of_file(disk);
        let near = bytes.get(self.at.saturating_sub(NEAR_BYTES)..self.at + NEAR_BYTES);
        near.is_some_and(|near| near.iter().all(|byte| *byte == 0))
    }

    fn bytes_of_file<'a>(&self, disk: &'a mut Disk) -> &'a mut [u8] {
        let bytes = match &self.file {
            File::Segment { core, number } => disk.log(*core).get_mut(number).map(Arc::make_mut),
            File::Checkpoint(name) => Some(disk.files.bytes_mut(name)),
        };
        bytes.expect("it is there")
    }
}

/// One flip per byte, or per sector in unwritten space.
pub(crate) fn flips(image: &Image) -> Vec<Flip> {
    flips_thinned(image, 1)
}

/// Like [`flips`], but only every `step` bytes.
pub(crate) fn flips_thinned(image: &Image, step: usize) -> Vec<Flip> {
    let mut flips = flips_of_logs(image, step);
    flips.extend(flips_of_checkpoints(image, step));
    flips
}

fn flips_of_logs(image: &Image, step: usize) -> Vec<Flip> {
    let mut disk = image.disk.copy();
    let mut flips = Vec::new();
    for core in 0..disk.log_count() {
        let parts = parts_of_log(image, core);
        for (number, bytes) in disk.log(core) {
            let file = File::Segment { core, number: *number };
            let end = bytes.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
            let used = end.next_multiple_of(BLOCK_BYTES);
            let kind_at = |at: usize| {
                let part = parts
                    .iter()
                    .find(|(segment, range, _)| segment == number && range.contains(&at));
                part.map_or(Kind::Unused, |(_, _, kind)| kind.clone())
            };
            let sectors = (used..bytes.len()).step_by(SECTOR_BYTES * step);
            let unwritten = sectors.map(|at| at + at / SECTOR_BYTES % SECTOR_BYTES);
            add(&mut flips, &file, (0..used).step_by(step).chain(unwritten), kind_at);
        }
    }
    flips
}

fn flips_of_checkpoints(image: &Image, step: usize) -> Vec<Flip> {
    let mut disk = image.disk.copy();
    let mut flips = Vec::new();
    let names = disk.files.list();
    for (name, _) in &names {
        let place = parse_name(name);
        let is_summary = (0..disk.log_count()).any(|core| *name == summary::file_name(core));
        assert!(place.is_some() || is_summary, "nothing else is there: {name}");
        let kind = place.map_or(Kind::Unused, |(shard, index)| {
            let mut checkpoints = names.iter().filter_map(|(name, _)| parse_name(name));
            let has_newer = checkpoints.any(|other| other.0 == shard && other.1 > index);
            if has_newer { Kind::Older } else { Kind::Newest }
        });
        let bytes = disk.files.bytes_mut(name);
        let file = File::Checkpoint(name.clone());
        add(&mut flips, &file, (0..bytes.len()).step_by(step), |_| kind.clone());
    }
    flips
}

fn add(
    flips: &mut Vec<Flip>,
    file: &File,
    offsets: impl Iterator<Item = usize>,
    kind_at: impl Fn(usize) -> Kind,
) {
    flips.extend(offsets.map(|at| {
        // Vary the bit by byte and by block, so that a field is hit in different bits.
        let bit = ((at % 8) ^ (at / BLOCK_BYTES % 8)) as u8;
        Flip { file: file.clone(), at, bit, kind: kind_at(at) }
    }));
}

/// Segment number, byte range and purpose.
type Part = (u64, Range<usize>, Kind);

/// The headers and records of a log.
fn parts_of_log(image: &Image, core: u16) -> Vec<Part> {
    let mut disk = image.disk.copy();
    let start = LogIdentity { core, ..IDENTITY }.checksum_start();
    let (mut parts, mut records) = (Vec::<Part>::new(), Vec::new());
    let mut last_lsn = None;
    for (number, bytes) in disk.log(core) {
        parts.push((*number, 0..SEGMENT_HEADER_BYTES, Kind::Needed { start: 0 }));
        let mut at = BLOCK_BYTES;
        while at < bytes.len() {
            let found = RecordHeader::read(&bytes[at..], start).ok();
            // Out-of-sequence records are left over in a recycled segment.
            let next = |lsn: u64| last_lsn.is_none_or(|last| lsn == last + 1);
            match found.filter(|(header, ..)| next(header.lsn.0)) {
                Some((header, payload, _)) => {
                    last_lsn = Some(header.lsn.0);
                    let end = at + HEADER_BYTES + payload.len();
                    records.push((*number, at..end, header.kind));
                    at = end;
                }
                None if at.is_multiple_of(BLOCK_BYTES) => break,
                None => at = at.next_multiple_of(BLOCK_BYTES),
            }
        }
    }
    let last = records.len() - 1;
    assert_eq!(records[last].2 == RecordKind::Seal, image.ending == Ending::Stopped);
    parts.extend(records.into_iter().enumerate().map(|(index, (number, range, kind))| {
        let needed = Kind::Needed { start: range.start };
        let kind = match kind {
            _ if index < last => needed,
            RecordKind::Seal => Kind::Seal,
            _ => Kind::Last { core },
        };
        (number, range, kind)
    }));
    parts
}
