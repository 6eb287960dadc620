//! Names of earlier releases. Nothing in the workspace may use them.
//!
//! Each module here is re-exported by the module that it is named after. Enums, tuple structs,
//! functions and modules are aliased by `use`, on which Rust ignores `#[deprecated]`.

pub mod host {
    #[deprecated = "use `ExitState`"]
    pub type Notes = crate::host::ExitState;
}

pub mod limits {
    #[deprecated = "unused since version 0.3"]
    pub const MESH_SNAPSHOT_TRIES: usize = 64;
}
