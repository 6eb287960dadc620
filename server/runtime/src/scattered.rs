//! A send of several parts, as `sendmsg` takes it.
//!
//! JUSTIFICATION: a `msghdr` has no constructor, and padding that differs between C libraries.
#![allow(unsafe_code)]

use std::ops::Range;

use engine::shared::Spliced;

use super::limits::SEND_AREAS_MAX;

/// Must not move while the send is in flight.
pub(crate) struct Scattered {
    pub bytes: Spliced,
    iovecs: Vec<libc::iovec>,
    header: libc::msghdr,
}

impl Scattered {
    pub(crate) fn new(bytes: Spliced) -> Box<Scattered> {
        // SAFETY: all its fields are numbers or pointers, for which zero is a value.
        Box::new(Scattered { bytes, iovecs: Vec::new(), header: unsafe { std::mem::zeroed() } })
    }

    /// Whether one message can name all its parts.
    pub(crate) fn fits_a_message(&self) -> bool {
        self.bytes.parts().nth(SEND_AREAS_MAX).is_none()
    }

    /// The message for this range, or for its first parts.
    pub(crate) fn message(&mut self, range: Range<usize>) -> &libc::msghdr {
        let to_iovec = |part: &[u8]| libc::iovec {
            iov_base: part.as_ptr().cast_mut().cast(),
            iov_len: part.len(),
        };
        self.iovecs.clear();
        self.iovecs.extend(self.bytes.parts_in(range).take(SEND_AREAS_MAX).map(to_iovec));
        self.header.msg_iov = self.iovecs.as_mut_ptr();
        self.header.msg_iovlen = self.iovecs.len() as _;
        &self.header
    }
}
