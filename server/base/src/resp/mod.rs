//! RESP as clients send it: arrays of bulk strings, and inline commands.
//! Replies are written by `engine::reply`.

pub use engine::words as inline;
pub mod parser;
pub mod skipper;

use engine::reply::{Protocol, Reply};

/// Detects an HTTP request, by which a web page could smuggle commands to any address. As in Redis,
/// the connection is then closed.
#[cold]
pub fn is_http_request(name: &[u8]) -> bool {
    name.eq_ignore_ascii_case(b"post") || name.eq_ignore_ascii_case(b"host:")
}

/// A reply in a buffer of its own, as forwarded commands need it.
pub fn write_reply(protocol: Protocol, write: impl FnOnce(&mut Reply<'_>)) -> Vec<u8> {
    let mut bytes = Vec::new();
    write(&mut Reply::new(&mut bytes, protocol));
    bytes
}
