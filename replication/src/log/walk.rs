//! Visits all valid records of a segment, in the checksum chain or not. Used to search past the end
//! of a log, and by dump tools.

use super::record::{HEADER_BYTES, RecordHeader};
use super::recovery::{RecoveryError, SegmentSource};
use super::segment::LogIdentity;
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
