//! Names of earlier releases. Nothing in the workspace may use them.
//!
//! Each module here is re-exported by the module that it is named after. Enums, tuple structs,
//! functions and modules are aliased by `use`, on which Rust ignores `#[deprecated]`.

pub mod differential_known {
    #[deprecated = "use `KnownDifference`"]
    pub type Known = crate::differential::known::KnownDifference;
}

pub mod differential_state {
    pub use crate::differential::state::Scope as Look;
}
