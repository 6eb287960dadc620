//! The compressed files of Valkey 9.2: a header, then an RDB file in one LZ4 or Zstandard frame.
//!
//! The frame's checksums take the place of the file's own. The caller supplies all I/O.

use std::io::{self, Read, Write};

use lz4_flex::frame::FrameDecoder;
use ruzstd::decoding::StreamingDecoder;

use super::{RdbError, Result, require};

pub const MAGIC: &[u8] = b"VCS";

const PART: &str = "compressed file: it is corrupt or ends early";
const BUFFER_BYTES: usize = 64 * 1024;

/// Decompresses a file, and leaves `input` after its frame. The outer error is that of `output`.
pub fn expand(input: &mut dyn Read, output: &mut dyn Write) -> io::Result<Result<()>> {
    let (mut input, mut header) = (input.chain(PastEnd), [0; 7]);
    // After the magic: the version, the codec, a reserved byte and the kind of content.
    match input.read_exact(&mut header).map(|()| header.strip_prefix(MAGIC)) {
        Ok(Some([1, 1, 0, 1])) => copy(&mut FrameDecoder::new(input), output),
        Ok(Some([1, 2, 0, 1])) => {
            let Ok(mut frame) = StreamingDecoder::new(input) else {
                return Ok(Err(RdbError::Malformed(PART)));
            };
            let copied = copy(&mut frame, output)?;
            let stored = frame.decoder.get_checksum_from_data();
            let is_intact = stored.is_none() || stored == frame.decoder.get_calculated_checksum();
            Ok(copied.and(require(is_intact, PART)))
        }
        Ok(_) => Ok(Err(RdbError::Unsupported("this compression; save with rdbcompression yes"))),
        Err(_) => Ok(Err(RdbError::Malformed(PART))),
    }
}

fn copy(frame: &mut dyn Read, output: &mut dyn Write) -> io::Result<Result<()>> {
    let mut buffer = vec![0; BUFFER_BYTES];
    loop {
        match frame.read(&mut buffer) {
            Ok(0) => return Ok(Ok(())),
            Ok(len) => output.write_all(&buffer[..len])?,
            Err(_) => return Ok(Err(RdbError::Malformed(PART))),
        }
    }
}

/// Fails at the end of the input, which the LZ4 decoder would accept between two blocks.
struct PastEnd;

impl Read for PastEnd {
    fn read(&mut self, _: &mut [u8]) -> io::Result<usize> {
        Err(io::ErrorKind::InvalidData.into())
    }
}
