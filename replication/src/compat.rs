//! Names of earlier releases. Nothing in the workspace may use them.
//!
//! Each module here is re-exported by the module that it is named after. Enums, tuple structs,
//! functions and modules are aliased by `use`, on which Rust ignores `#[deprecated]`.

pub mod buggify {
    pub use crate::buggify::takes_rare_path as is_taken;
}

pub mod checkpoint {
    #[deprecated = "use `GroupMetadata`"]
    pub type OfGroup = crate::checkpoint::GroupMetadata;
}

pub mod checkpoint_file {
    #[deprecated = "use `GroupMetadata`"]
    pub type OfGroup = crate::checkpoint::file::GroupMetadata;
}

pub mod fault {
    pub use crate::fault::is_injected as is_planted;
}

pub mod group {
    #[deprecated = "use `LogLoss`"]
    pub type Loss = crate::group::LogLoss;
    #[deprecated = "use `SnapshotMeta`"]
    pub type Base = crate::group::SnapshotMeta;
}

pub mod group_entry {
    #[deprecated = "use `SnapshotMeta`"]
    pub type Base = crate::group::entry::SnapshotMeta;
}

pub mod group_fetch {
    pub use crate::group::fetch::CatchUpSource as CatchUpWay;
}

pub mod group_lease {
    pub use crate::group::lease::LeaseLength as Length;
    #[deprecated = "use `LeaseRound`"]
    pub type Round = crate::group::lease::LeaseRound;
}

pub mod group_roster {
    #[deprecated = "use `RosterEntry`"]
    pub type Known = crate::group::roster::RosterEntry;
}

pub mod link {
    pub use crate::link::join_protocol as meeting;
}

pub mod link_hello {
    #[deprecated = "use `LinkParameters`"]
    pub type Agreed = crate::link::hello::LinkParameters;
}

pub mod link_join_protocol {
    pub use crate::link::join_protocol::JoinResponse as Answer;
    #[deprecated = "use `JoinRequest`"]
    pub type Question = crate::link::join_protocol::JoinRequest;
}

pub mod link_start {
    pub use crate::link::start::StartHistory as Starts;
    #[deprecated = "use `StartId`"]
    pub type Start = crate::link::start::StartId;
}

pub mod log {
    pub use crate::log::Shortage as Lack;
    #[deprecated = "use `FollowerRetention`"]
    pub type KeptFor<'k> = crate::log::FollowerRetention<'k>;
}

pub mod log_kept {
    #[deprecated = "use `RetainedTerms`"]
    pub type Kept = crate::log::kept::RetainedTerms;
}

pub mod log_recovery {
    #[deprecated = "use `RecordsPastEnd`"]
    pub type Beyond = crate::log::recovery::RecordsPastEnd;
}

pub mod log_runs {
    #[deprecated = "use `LogPosition`"]
    pub type Place = crate::log::runs::LogPosition;
    #[deprecated = "use `SparseIndex`"]
    pub type Runs = crate::log::runs::SparseIndex;
}

pub mod log_writer {
    pub use crate::log::writer::Shortage as Lack;
    #[deprecated = "use `FollowerRetention`"]
    pub type KeptFor<'k> = crate::log::writer::FollowerRetention<'k>;
}

pub mod release {
    #[deprecated = "use `CommitReport`"]
    pub type Report = crate::release::CommitReport;
    #[deprecated = "use `ReleaseTracker`"]
    pub type Release = crate::release::ReleaseTracker;
}

pub mod release_resolve {
    pub use crate::release::resolve::PositionedRecord as Placed;
    #[deprecated = "use `ShardLogEnd`"]
    pub type Ending = crate::release::resolve::ShardLogEnd;
}

pub mod release_takeover {
    #[deprecated = "use `TakeoverLog`"]
    pub type Log = crate::release::takeover::TakeoverLog;
}

pub mod version {
    #[deprecated = "use `UnsupportedVersion`"]
    pub type NotApplied = crate::version::UnsupportedVersion;
}
