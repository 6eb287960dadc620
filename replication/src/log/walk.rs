//! Visits all valid records of a segment, in the checksum chain or not. Used to search past the end
//! of a log, and by dump tools. Also checks the segments of a live log.

use super::limits::BLOCK_BYTES;
use super::record::{HEADER_BYTES, RecordHeader};
use super::recovery::{RecoveryError, SegmentSource, read_error};
use super::segment::{LogIdentity, SegmentHeader};
use super::window::Window;

/// A valid record and its offset.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stored<'a> {
    pub offset: u64,
    pub header: RecordHeader,
    /// Not decrypted.
    pub payload: &'a [u8],
    pub crc: u32,
}

/// Visits the valid records of a segment, given by its number and size, from `offset` on. They
/// are also found in the middle of a write, where the journal lets one record call another durable.
pub fn walk_segment<S: SegmentSource>(
    source: &mut S,
    identity: &LogIdentity,
    (segment, size): (u64, u64),
    offset: u64,
    visit: &mut dyn FnMut(Stored<'_>),
) -> Result<(), RecoveryError> {
    let mut window = Window::new(segment, size, identity);
    let mut offset = offset;
    while offset < size {
        match window.record(source, offset)? {
            Some((header, crc)) => {
                let len = header.payload_len as usize;
                let payload = window.bytes(offset + HEADER_BYTES as u64, len);
                visit(Stored { offset, header, payload, crc });
                offset += (HEADER_BYTES + len) as u64;
            }
            None => offset = window.find_magic(source, offset + 1)?,
        }
    }
    Ok(())
}

/// The first offset at which a segment is damaged, if its header and an unbroken chain of records
/// do not fill it up to `end`. Nothing behind `end` is read, so a writer may be at work there.
pub fn find_damage<S: SegmentSource>(
    source: &mut S,
    identity: &LogIdentity,
    segment: u64,
    end: u64,
) -> Result<Option<u64>, RecoveryError> {
    let mut block = vec![0; BLOCK_BYTES];
    source.read(segment, 0, &mut block).map_err(|error| read_error(segment, &error))?;
    if !SegmentHeader::decode(&block)
        .is_ok_and(|it| (it.identity, it.number) == (*identity, segment))
    {
        return Ok(Some(0));
    }
    let mut window = Window::new(segment, end, identity);
    let (mut offset, mut last_crc) = (BLOCK_BYTES as u64, None);
    while offset < end {
        let is_next = |header: &RecordHeader| last_crc.is_none_or(|crc| header.previous_crc == crc);
        match window.record(source, offset)?.filter(|(header, _)| is_next(header)) {
            Some((header, crc)) => {
                offset += HEADER_BYTES as u64 + u64::from(header.payload_len);
                last_crc = Some(crc);
            }
            None if offset.is_multiple_of(BLOCK_BYTES as u64) => return Ok(Some(offset)),
            None => offset = offset.next_multiple_of(BLOCK_BYTES as u64),
        }
    }
    Ok(None)
}
