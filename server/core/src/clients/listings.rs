//! CLIENT LIST for many clients, built over several event loop passes.
//!
//! Invariant: a client that stays connected meanwhile has exactly one line.

use base::machine::io::ConnId;

use crate::connection::filter::ClientFilter;
use crate::mesh::question::Asker;

/// One core's part of a CLIENT LIST.
pub struct Listing {
    pub asker: Asker,
    pub filter: ClientFilter,
    /// The asking client, if it is of this core. Its line was made while its command ran.
    pub asking: Option<ConnId>,
    /// The place in the table of connections at which the next piece begins.
    pub next_place: usize,
    /// By client id.
    pub lines: Vec<(u64, String)>,
}
