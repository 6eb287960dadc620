//! CLIENT LIST for many clients, built over several event loop passes.
//!
//! Invariant: a client that stays connected meanwhile has exactly one line.

use base::machine::io::ConnId;

use crate::connection::filter::ClientFilter;
use crate::mesh::routing::fan_out::Requester;

/// One core's part of a CLIENT LIST.
pub struct Listing {
    /// The core and request to respond to.
    pub asker: Requester,
    pub filter: ClientFilter,
    /// The calling client, if on this core. Its line was built while its command ran.
    pub asking: Option<ConnId>,
    /// The index in the connection table at which the next batch begins.
    pub next_place: usize,
    /// By client id.
    pub lines: Vec<(u64, String)>,
}
