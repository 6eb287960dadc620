//! The notice that one of a node's cores is busy with a long turn (`docs/adr/0108`). The busy core
//! owns the links, so another thread sends each notice on a connection of its own, after the proof
//! of the token. The receiver then closes that connection. Sans-IO, little-endian.
//!
//! | offset | size | notice |
//! | --- | --- | --- |
//! | 0 | 8 | `QUORBUSY` |
//! | 8 | 8 | sending node |
//! | 16 | 84 | zeros |

use super::hello::FIRST_BYTES;

const MAGIC: &[u8; 8] = b"QUORBUSY";

pub fn encode_notice(node: u64) -> [u8; FIRST_BYTES] {
    let mut bytes = [0; FIRST_BYTES];
    bytes[..8].copy_from_slice(MAGIC);
    bytes[8..16].copy_from_slice(&node.to_le_bytes());
    bytes
}

/// Returns the sending node, or `None` if the bytes are another message.
pub fn decode_notice(bytes: &[u8; FIRST_BYTES]) -> Option<u64> {
    bytes.strip_prefix(MAGIC)?.first_chunk().copied().map(u64::from_le_bytes)
}
