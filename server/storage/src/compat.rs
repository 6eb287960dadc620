//! Names of earlier releases. Nothing in the workspace may use them.
//!
//! Each module here is re-exported by the module that it is named after. Enums, tuple structs,
//! functions and modules are aliased by `use`, on which Rust ignores `#[deprecated]`.

pub mod root {
    pub use crate::known_peers as acquaintances;
    pub use crate::offline as alone;
}

pub mod archive_s3 {
    pub use crate::http;
}

pub mod known_peers {
    #[deprecated = "use `PersistedPeers`"]
    pub type Noted = crate::known_peers::PersistedPeers;
}
