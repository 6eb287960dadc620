//! Names of earlier releases. Nothing in the workspace may use them.
//!
//! Each module here is re-exported by the module that it is named after. Enums, tuple structs,
//! functions and modules are aliased by `use`, on which Rust ignores `#[deprecated]`.

pub mod cluster_sim_client {
    #[deprecated = "use `PendingOperation`"]
    pub type Asked = crate::cluster_sim::client::PendingOperation;
}

pub mod cluster_sim_faults {
    #[deprecated = "use `FaultMix`"]
    pub type Mood = crate::cluster_sim::faults::FaultMix;
}

pub mod cluster_sim_graph {
    pub use crate::cluster_sim::graph::Observation as Sight;
    pub use crate::cluster_sim::graph::OpStatus as Fate;
    #[deprecated = "use `ClientOp`"]
    pub type Deed = crate::cluster_sim::graph::ClientOp;
}

pub mod cluster_sim_history {
    pub use crate::cluster_sim::history::Completion as Ending;
    pub use crate::cluster_sim::history::Observed as Seen;
}

pub mod cluster_sim_holders {
    #[deprecated = "use `WaitBaseline`"]
    pub type Since = crate::cluster_sim::holders::WaitBaseline;
}

pub mod cluster_sim_spoiling {
    #[deprecated = "use `CheckpointFaults`"]
    pub type Spoiling = crate::cluster_sim::spoiling::CheckpointFaults;
}

pub mod cluster_sim_wires {
    #[deprecated = "use `Direction`"]
    pub type Way = crate::cluster_sim::wires::Direction;
}

pub mod sim_client {
    #[deprecated = "use `PendingOperation`"]
    pub type Asked = crate::sim::client::PendingOperation;
}

pub mod sim_disk {
    pub use crate::sim::disk::InFlight as UnderWay;
}

pub mod sim_node {
    pub use crate::sim::node::QueuedInput as Waiting;
    #[deprecated = "use `RefusedStart`"]
    pub type NoStart = crate::sim::node::RefusedStart;
}

pub mod sim_quiet {
    #[deprecated = "use `InstantNode`"]
    pub type Quiet = crate::sim::quiet::InstantNode;
}
