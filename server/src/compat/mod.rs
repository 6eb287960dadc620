//! Names of earlier releases. Nothing in the workspace may use them.
//!
//! Each module here is re-exported by the module that it is named after. Enums, tuple structs,
//! functions and modules are aliased by `use`, on which Rust ignores `#[deprecated]`.

pub mod modules;
mod signatures;
mod storage;

pub mod startup {
    pub use super::storage::*;
    pub use crate::startup::join_requests as asking;
    pub use crate::startup::peer_sessions as talks;
}

pub mod startup_join_requests {
    pub use crate::startup::join_requests::IncomingRequest as Asked;
    #[deprecated = "use `PeerCluster`"]
    pub type Found = crate::startup::join_requests::PeerCluster;
}

pub mod startup_peer_sessions {
    #[deprecated = "use `PeerSession`"]
    pub type Talk = crate::startup::peer_sessions::PeerSession;
    #[deprecated = "use `PeerSessions`"]
    pub type Talks = crate::startup::peer_sessions::PeerSessions;
}

pub mod startup_reception {
    #[deprecated = "use `ReceptionThread`"]
    pub type Hearing = crate::startup::reception::ReceptionThread;
}
