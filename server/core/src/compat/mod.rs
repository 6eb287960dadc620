//! Names of earlier releases. Nothing in the workspace may use them.
//!
//! Each module here is re-exported by the module that it is named after. Enums, tuple structs,
//! functions and modules are aliased by `use`, on which Rust ignores `#[deprecated]`.

mod members;

pub mod admin {
    pub use crate::admin::permissions as rights;
}

pub mod admin_permissions {
    pub use crate::admin::permissions::CheckSite as Way;
}

pub mod checkpoint {
    pub use crate::checkpoint::active as round;
    #[deprecated = "use `LogFileCheck`"]
    pub type Presence = crate::checkpoint::LogFileCheck;
    #[deprecated = "use `LogGrowth`"]
    pub type Growth = crate::checkpoint::LogGrowth;
}

pub mod checkpoint_cutting {
    #[deprecated = "use `CutAttempt`"]
    pub type Attempt = crate::checkpoint::cutting::CutAttempt;
    #[deprecated = "use `CutParticipation`"]
    pub type Part = crate::checkpoint::cutting::CutParticipation;
    #[deprecated = "use `CutState`"]
    pub type Cutting = crate::checkpoint::cutting::CutState;
}

pub mod checkpoint_round {
    #[deprecated = "use `ActiveCheckpoint`"]
    pub type Round = crate::checkpoint::active::ActiveCheckpoint;
}

pub mod checkpoint_space {
    #[deprecated = "use `DiskSpace`"]
    pub type Space = crate::checkpoint::space::DiskSpace;
    #[deprecated = "use `DiskUsage`"]
    pub type Holdings = crate::checkpoint::space::DiskUsage;
}

pub mod clients {
    pub use crate::clients::read_ahead as ahead;
}

pub mod clients_read_ahead {
    #[deprecated = "use `ReadAhead`"]
    pub type Ahead = crate::clients::read_ahead::ReadAhead;
}

pub mod clients_waiting_room {
    pub use crate::clients::waiting_room::QueuedWork as Parked;
    pub use crate::clients::waiting_room::ReadyWork as Woken;
}

pub mod connection {
    pub use crate::connection::timeout as patience;
}

pub mod connection_listener {
    #[deprecated = "use `ObserverOptions`"]
    pub type Listener = crate::connection::listener::ObserverOptions;
    #[deprecated = "use `ObserverState`"]
    pub type Listening = crate::connection::listener::ObserverState;
}

pub mod connection_pieces {
    #[deprecated = "use `SplitCommand`"]
    pub type Pieces = crate::connection::pieces::SplitCommand;
}

pub mod connection_query {
    #[deprecated = "use `QueryBuffer`"]
    pub type Query = crate::connection::query::QueryBuffer;
}

pub mod connection_timeout {
    #[deprecated = "use `BlockingTimeout`"]
    pub type Patience = crate::connection::timeout::BlockingTimeout;
}

pub mod connection_tunnel {
    pub use crate::connection::tunnel::TunnelWait as Until;
}

pub mod connection_tunnel_listens {
    #[deprecated = "use `UpstreamObserver`"]
    pub type Listens = crate::connection::tunnel::listens::UpstreamObserver;
}

pub mod connection_tunnel_queue {
    #[deprecated = "use `ProxiedCommand`"]
    pub type Passed = crate::connection::tunnel::queue::ProxiedCommand;
}

pub mod connection_tunnel_scanner {
    pub use crate::connection::tunnel::scanner::ScanResult as What;
}

pub mod connection_waiting {
    #[deprecated = "use `AckCounts`"]
    pub type Heard = crate::connection::waiting::AckCounts;
}

pub mod core {
    pub use crate::core::view as seen;
}

pub mod core_view {
    #[deprecated = "use `HandoverView`"]
    pub type HandoverSeen = crate::core::view::HandoverView;
    #[deprecated = "use `ReplicaView`"]
    pub type Seen = crate::core::view::ReplicaView;
}

pub mod dispatch {
    /// These never had public items.
    pub mod gathering {}
    pub mod tunnels {}
}

pub mod dispatch_execution {
    pub use crate::dispatch::completion::note_unreleased;
}

pub mod root {
    pub mod crossing {
        pub use self::fan_outs as inquiries;
        pub use crate::routes::scatter::{split, state as scatters};

        pub mod fan_outs {
            pub use crate::fan_outs::*;
        }

        pub mod gatherings {
            pub use crate::routes::trip::state::Trips as Gatherings;
        }
    }

    pub mod jobs {
        pub use crate::long_jobs::*;
    }

    pub mod tunnel {
        pub use crate::routes::tunnel::state::*;
        pub use crate::routes::tunnel::{follower, redirect, session, silence, upstream};
    }
}

pub mod crossing_fan_outs {
    pub use crate::fan_outs::LatencyView as View;
    pub use crate::fan_outs::ReplyKind as Purpose;
    #[deprecated = "use `FanOuts`"]
    pub type Inquiries = crate::fan_outs::FanOuts;
}

pub mod eviction_account {
    #[deprecated = "use `MemoryAccount`"]
    pub type Account = crate::eviction::account::MemoryAccount;
}

pub mod jobs_job {
    pub use crate::long_jobs::job::JobKind as Work;
    pub use crate::long_jobs::job::ShardHold as Hand;
    pub use crate::long_jobs::job::WatchState as Watches;
    #[deprecated = "use `RunningScript`"]
    pub type Running = crate::long_jobs::job::RunningScript;
}

pub mod links {
    #[deprecated = "use `LocalIdentity`"]
    pub type Place = crate::links::LocalIdentity;
    #[deprecated = "use `ProxiedClient`"]
    pub type Arrival = crate::links::ProxiedClient;
}

pub mod mesh {
    pub use crate::mesh::notifications as news;
    pub use crate::mesh::routing::delegation;
    pub use crate::mesh::routing::fan_out as core_request;
    pub use crate::mesh::routing::fan_out as question;
    pub use crate::mesh::routing::scatter;
    pub use crate::mesh::routing::search;
    pub use crate::mesh::routing::trip as claims;
}

pub mod mesh_alignment {
    pub use crate::mesh::alignment::AlignmentState as State;
    #[deprecated = "use `ShardPosition`"]
    pub type Position = crate::mesh::alignment::ShardPosition;
}

pub mod mesh_archive {
    pub use crate::mesh::archive::ArchiveCommand as ArchiveOrder;
    pub use crate::mesh::archive::ArchiveMessage as ArchiveNews;
}

pub mod mesh_core_request {
    pub use crate::mesh::routing::fan_out::CoreRequest as Question;
    pub use crate::mesh::routing::fan_out::CoreResponse as Answer;
    pub use crate::mesh::routing::fan_out::WatchMode as Watching;
    #[deprecated = "use `Requester`"]
    pub type Asker = crate::mesh::routing::fan_out::Requester;
    #[deprecated = "use `SubscriptionChange`"]
    pub type Change = crate::mesh::routing::fan_out::SubscriptionChange;
}

pub mod mesh_cuts {
    pub use crate::mesh::cuts::DeclineReason as Reason;
    #[deprecated = "use `ShardCutPoint`"]
    pub type Note = crate::mesh::cuts::ShardCutPoint;
}

pub mod mesh_fitness {
    pub use crate::mesh::fitness::UnfitReason as Unfit;
}

pub mod mesh_lead {
    pub use crate::mesh::lead::CoordinatorMessage as Word;
    pub use crate::mesh::lead::FailoverRequest as FailoverOrder;
    pub use crate::mesh::lead::HandoverStep as Step;
    pub use crate::mesh::lead::LeaderEpoch as Period;
    #[deprecated = "use `CoreStatus`"]
    pub type Stand = crate::mesh::lead::CoreStatus;
    #[deprecated = "use `ReadyReport`"]
    pub type Ready = crate::mesh::lead::ReadyReport;
}

pub mod mesh_members {
    pub use crate::mesh::members::ClientEndpoints as Entrances;
    pub use crate::mesh::members::ExclusionReason as Out;
    pub use crate::mesh::members::MembershipChange as MembersOrder;
    #[deprecated = "use `ClusterView`"]
    pub type Around = crate::mesh::members::ClusterView;
    #[deprecated = "use `CoreMembers`"]
    pub type GroupsHave = crate::mesh::members::CoreMembers;
    #[deprecated = "use `DiscoveryView`"]
    pub type Outlook = crate::mesh::members::DiscoveryView;
    #[deprecated = "use `MembershipPlan`"]
    pub type Plan = crate::mesh::members::MembershipPlan;
    #[deprecated = "use `PlanProgress`"]
    pub type Followed = crate::mesh::members::PlanProgress;
    #[deprecated = "use `ClientEndpoint`"]
    pub type Entrance = crate::mesh::members::ClientEndpoint;
}

pub mod mesh_message {
    pub use crate::mesh::routing::forward::*;
    pub use crate::mesh::routing::trip::{Gather, Wakeup as Loan};
}

pub mod mesh_notifications {
    pub use crate::mesh::notifications::PushBody as Body;
    pub use crate::mesh::notifications::TrackingMessage as News;
}

pub mod mesh_scripts {
    pub use crate::mesh::routing::job::*;
    pub use crate::mesh::scripts::ScriptMessage as ScriptNews;
}

pub mod mesh_spread {
    pub use crate::mesh::spread::LocalLeadState as Here;
    pub use crate::mesh::spread::SpreadMessage as SpreadNews;
    #[deprecated = "use `LeaderClaim`"]
    pub type Claim = crate::mesh::spread::LeaderClaim;
    #[deprecated = "use `NodeStatus`"]
    pub type Status = crate::mesh::spread::NodeStatus;
    #[deprecated = "use `ShardReport`"]
    pub type Report = crate::mesh::spread::ShardReport;
}

pub mod mesh_system {
    #[deprecated = "use `Freshness`"]
    pub type Currency = crate::mesh::system::Freshness;
    #[deprecated = "use `SystemMessage`"]
    pub type SystemNews = crate::mesh::system::SystemMessage;
}

pub mod metrics {
    pub use crate::metrics::memory_stats as memory_figures;
}

pub mod metrics_archive {
    #[deprecated = "use `ArchiveStats`"]
    pub type ArchiveFigures = crate::metrics::archive::ArchiveStats;
}

pub mod metrics_groups {
    #[deprecated = "use `CatchUpStats`"]
    pub type Caught = crate::metrics::groups::CatchUpStats;
    #[deprecated = "use `RaftGroupStats`"]
    pub type GroupsSeen = crate::metrics::groups::RaftGroupStats;
}

pub mod metrics_hotkeys {
    pub use crate::metrics::hotkeys::HotkeysRequest as Order;
}

pub mod metrics_measure {
    #[deprecated = "use `CommandMetrics`"]
    pub type Measures = crate::metrics::measure::CommandMetrics;
}

pub mod metrics_memory_stats {
    #[deprecated = "use `MemoryStats`"]
    pub type Figures = crate::metrics::memory_stats::MemoryStats;
}

pub mod metrics_probe {
    pub use crate::metrics::probe::ProbeRequest as Asked;
    pub use crate::metrics::probe::ProbeResponse as Told;
}

pub mod metrics_scripts {
    #[deprecated = "use `ScriptStats`"]
    pub type ScriptFigures = crate::metrics::scripts::ScriptStats;
}

pub mod metrics_stage_times {
    #[deprecated = "use `StageStats`"]
    pub type StageFigures = crate::metrics::stage_times::StageStats;
}

pub mod metrics_stages {
    pub use crate::metrics::stages::BatchEvent as BatchNews;
    #[deprecated = "use `BatchTiming`"]
    pub type Passage = crate::metrics::stages::BatchTiming;
    #[deprecated = "use `SlowBatch`"]
    pub type SlowPassage = crate::metrics::stages::SlowBatch;
}

pub mod pubsub_directory {
    pub use crate::pubsub::directory::Subscriber as Who;
    #[deprecated = "use `Recipients`"]
    pub type Reach = crate::pubsub::directory::Recipients;
}

pub mod pubsub_listeners {
    #[deprecated = "use `Observers`"]
    pub type Listeners = crate::pubsub::listeners::Observers;
}

pub mod pubsub_tracked {
    #[deprecated = "use `TrackingTables`"]
    pub type Tables = crate::pubsub::tracked::TrackingTables;
}

pub mod replica {
    pub use crate::replica::durability as holders;
}

pub mod replica_catchup {
    pub use crate::replica::catchup::backoff as patience;
    #[deprecated = "use `IncomingTransfer`"]
    pub type Receiving = crate::replica::catchup::IncomingTransfer;
    #[deprecated = "use `OutgoingTransfer`"]
    pub type Sending = crate::replica::catchup::OutgoingTransfer;
}

pub mod replica_catchup_backoff {
    #[deprecated = "use `Backoff`"]
    pub type Patience = crate::replica::catchup::backoff::Backoff;
}

pub mod replica_catchup_pace {
    #[deprecated = "use `RateLimiter`"]
    pub type Pace = crate::replica::catchup::pace::RateLimiter;
}

pub mod replica_durability {
    #[deprecated = "use `DurabilityWatches`"]
    pub type Holders = crate::replica::durability::DurabilityWatches;
}

pub mod replica_lead {
    pub use crate::replica::lead::single_leader as primary;
    pub use crate::replica::lead::transitions as standing;
    #[deprecated = "use `LastReport`"]
    pub type Told = crate::replica::lead::LastReport;
    #[deprecated = "use `ShutdownProgress`"]
    pub type Stopping = crate::replica::lead::ShutdownProgress;
}

pub mod replica_members {
    pub use crate::replica::members::address_changes as moves;
    pub use crate::replica::members::endpoints as entrances;
    pub use crate::replica::members::fitness as space;
    pub use crate::replica::members::hung_disk as hanging;
    #[deprecated = "use `AddressOverride`"]
    pub type Found = crate::replica::members::AddressOverride;
    #[deprecated = "use `DiskWatchdog`"]
    pub type Hanging = crate::replica::members::DiskWatchdog;
    #[deprecated = "use `DnsState`"]
    pub type Names = crate::replica::members::DnsState;
    #[deprecated = "use `Fitness`"]
    pub type Fullness = crate::replica::members::Fitness;
    #[deprecated = "use `SplitState`"]
    pub type Splitting = crate::replica::members::SplitState;
}

pub mod replica_shard {
    pub use crate::replica::shard::ReplicaState as Standing;
}

pub mod replica_spread {
    pub use crate::replica::spread::admission as verdict;
    pub use crate::replica::spread::shard_leader as tenure;
    #[deprecated = "use `ShardLeadership`"]
    pub type ShardLead = crate::replica::spread::ShardLeadership;
}

pub mod replica_spread_admission {
    pub use crate::replica::spread::admission::RoutingDecision as Verdict;
}

pub mod script {
    pub use super::root::jobs as long_jobs;
    pub use crate::long_jobs::job;
    pub use crate::long_jobs::timer;
}

pub mod script_cache {
    #[deprecated = "use `CachedScript`"]
    pub type Cached = crate::script::cache::CachedScript;
    #[deprecated = "use `RunHints`"]
    pub type Habits = crate::script::cache::RunHints;
}

pub mod store {
    pub use crate::store::lent as away;
    pub use crate::store::shortage as lack;
}

pub mod store_lent {
    #[deprecated = "use `LentShards`"]
    pub type Away = crate::store::lent::LentShards;
    #[deprecated = "use `ShardSummary`"]
    pub type Figures = crate::store::lent::ShardSummary;
}

pub mod store_reserved {
    /// It never had public members.
    #[derive(Default)]
    #[non_exhaustive]
    pub struct Reserved;
}

pub mod tunnel_silence {
    #[deprecated = "use `FollowerLiveness`"]
    pub type Silences = crate::routes::tunnel::silence::FollowerLiveness;
}
