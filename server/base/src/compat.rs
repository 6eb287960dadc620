//! Names of earlier releases. Nothing in the workspace may use them.
//!
//! Each module here is re-exported by the module that it is named after. Enums, tuple structs,
//! functions and modules are aliased by `use`, on which Rust ignores `#[deprecated]`.

pub mod acl_changes {
    #[deprecated = "use `CurrentUsers`"]
    pub type Present<'a> = crate::acl::changes::CurrentUsers<'a>;
}

pub mod acl_selector {
    #[deprecated = "use `ParseOptions`"]
    pub type Reading = crate::acl::selector::ParseOptions;
}

pub mod config {
    #[deprecated = "use `ClusterOptions`"]
    pub type Told = crate::config::ClusterOptions;
}

pub mod config_redis_conf {
    #[deprecated = "use `ParsedConf`"]
    pub type Found = crate::config::redis_conf::ParsedConf;
}

pub mod machine {
    pub use crate::machine::known_peers as acquaintances;
}

pub mod machine_known_peers {
    pub use crate::machine::known_peers::KnownPeers as Acquaintances;
    #[deprecated = "use `InMemoryPeers`"]
    pub type Remembered = crate::machine::known_peers::InMemoryPeers;
    #[deprecated = "use `KnownPeer`"]
    pub type Acquaintance = crate::machine::known_peers::KnownPeer;
}

pub mod machine_tls {
    #[deprecated = "use `TlsStats`"]
    pub type TlsFigures = crate::machine::tls::TlsStats;
}

pub mod limits {
    #[deprecated = "no longer used: `replication::log::device` paces log writes"]
    pub const LOG_QUEUEING_FACTOR: u64 = 3;
    #[deprecated = "no longer used: `replication::log::device` paces log writes"]
    pub const LOG_PAUSE_NS_MAX: u64 = 10_000_000;
}
