//! Names of earlier releases. Nothing in the workspace may use them.
//!
//! Each module here is re-exported by the module that it is named after. Enums, tuple structs,
//! functions and modules are aliased by `use`, on which Rust ignores `#[deprecated]`.

pub mod ctl_shards {
    #[deprecated = "use `WaitFlags`"]
    pub type Patience = crate::ctl::shards::WaitFlags;
}
