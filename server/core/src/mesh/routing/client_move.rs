//! The steps by which a connection moves from a source core to a target core.

use base::machine::io::ConnId;

use crate::connection::Connection;

pub enum MoveMessage {
    /// The source has suspended a client.
    Offer {
        from: u16,
        conn: ConnId,
        /// The active cores have changed. The target takes the client however many it has.
        is_relocation: bool,
    },
    /// A target that accepts gets exactly one of the next two messages.
    Verdict {
        from: u16,
        conn: ConnId,
        is_accepted: bool,
    },
    Cancel,
    /// The socket follows through the runtime.
    State {
        connection: Box<Connection>,
    },
}
