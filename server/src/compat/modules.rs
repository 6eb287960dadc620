//! The modules of other crates as `server` exports them: with the paths of version 0.1 added.
//!
//! An alias names the item's present path. An empty module has never exported anything.

pub mod admin {
    pub use server_core::admin::*;
    #[doc(hidden)]
    pub mod calls {
        pub use server_core::metrics::calls::{Calls, info_commandstats};
        #[deprecated]
        pub type CallCounts = server_core::metrics::calls::CallCounts;
    }
    #[doc(hidden)]
    pub mod client_filter {
        pub use server_core::connection::filter::parse_address;
        #[deprecated]
        pub type ClientFilter = server_core::connection::filter::ClientFilter;
    }
    pub mod command_command {
        pub use base::acl::commands::categories;
        pub use server_core::admin::command_command::*;
    }
    pub mod debug {
        #[allow(unused_imports)] // It may have no exports.
        pub use server_core::admin::debug::*;
        pub use server_core::mesh::core_request::DebugSetting;
    }
    #[doc(hidden)]
    pub mod everywhere {
        pub use server_core::crossing::fan_outs::ReplyKind as Purpose;
        pub use server_core::mesh::core_request::{
            CoreRequest as Question, CoreResponse as Answer,
        };
    }
    #[doc(hidden)]
    pub mod help {}
    #[doc(hidden)]
    pub mod histogram {
        pub use server_core::admin::latency::write_histograms;
        pub use server_core::metrics::histogram::Histograms;
        #[deprecated]
        pub type Histogram = server_core::metrics::histogram::Histogram;
    }
    #[doc(hidden)]
    pub mod holders {
        pub use server_core::mesh::core_request::WatchMode as Watching;
        #[deprecated]
        pub type Holders = server_core::replica::durability::DurabilityWatches;
    }
    pub mod latency {
        pub use server_core::admin::latency::*;
        pub use server_core::crossing::fan_outs::LatencyView as View;
        pub use server_core::metrics::events::Events;
        #[deprecated]
        pub type Event = server_core::metrics::events::Event;
        #[deprecated]
        pub type Sample = server_core::metrics::events::Sample;
    }
    #[doc(hidden)]
    pub mod measure {
        #[deprecated]
        pub type Measures = server_core::metrics::measure::CommandMetrics;
        #[deprecated]
        pub type Timing = server_core::metrics::measure::Timing;
    }
    pub mod memory_command {
        pub use server_core::admin::memory_command::*;
        pub use server_core::crossing::fan_outs::MemoryView;
    }
    #[doc(hidden)]
    pub mod memory_figures {
        pub use server_core::metrics::memory_stats::ratio;
        #[deprecated]
        pub type Figures = server_core::metrics::memory_stats::MemoryStats;
    }
    pub mod pause {
        #[allow(unused_imports)] // It may have no exports.
        pub use server_core::admin::pause::*;
        #[deprecated]
        pub type Pause = server_core::context::pause::Pause;
    }
    #[doc(hidden)]
    pub mod redact {
        pub use server_core::metrics::redact::is_secret;
    }
    pub mod replication {
        #[allow(unused_imports)] // It may have no exports.
        pub use server_core::admin::replication::*;
        #[deprecated]
        pub type GroupsSeen = server_core::metrics::groups::RaftGroupStats;
    }
    pub mod slowlog {
        pub use server_core::admin::slowlog::*;
        pub use server_core::metrics::slowlog::kept_args;
        #[deprecated]
        pub type SlowCommand = server_core::metrics::slowlog::SlowCommand;
        #[deprecated]
        pub type SlowEntry = server_core::metrics::slowlog::SlowEntry;
        #[deprecated]
        pub type Slowlog = server_core::metrics::slowlog::Slowlog;
    }
    #[doc(hidden)]
    pub mod stats {
        #[deprecated]
        pub type CoreStats = server_core::metrics::stats::CoreStats;
        #[deprecated]
        pub type Snapshot = server_core::metrics::snapshot::Snapshot;
    }
    #[doc(hidden)]
    pub mod turns {
        #[deprecated]
        pub type TurnMeter = server_core::metrics::turns::TurnMeter;
        #[deprecated]
        pub type TurnTimes = server_core::metrics::turns::TurnTimes;
    }
    pub mod wait {
        #[allow(unused_imports)] // It may have no exports.
        pub use server_core::admin::wait::*;
        #[deprecated]
        pub type Asker = server_core::mesh::core_request::Requester;
        #[deprecated]
        pub type Heard = server_core::connection::waiting::AckCounts;
        #[deprecated]
        pub type NodeWait = server_core::connection::waiting::NodeWait;
    }
}

pub mod checkpoint {
    pub use server_core::checkpoint::*;
    #[deprecated]
    pub type CheckpointStats = server_core::metrics::stats::CheckpointStats;
    #[doc(hidden)]
    pub mod files {
        #[deprecated]
        pub type Files = base::directory::catalogue::Files;
    }
    pub mod pinned {
        #[allow(unused_imports)] // It may have no exports.
        pub use server_core::checkpoint::pinned::*;
        #[deprecated]
        pub type Growth = server_core::checkpoint::LogGrowth;
    }
}

#[doc(hidden)]
pub mod commit {
    #[doc(hidden)]
    pub mod entry {}
    #[doc(hidden)]
    pub mod gate {
        pub use server_core::store::gate::Waiter;
        #[deprecated]
        pub type Gate = server_core::store::gate::Gate;
    }
    #[doc(hidden)]
    pub mod release {}
    #[doc(hidden)]
    pub mod transaction {
        #[deprecated]
        pub type Transactions = server_core::store::transaction::Transactions;
    }
}

pub mod config {
    pub use base::config::*;
    pub mod access {
        pub use crate::compat::signatures::join_rules;
        pub use base::config::access::*;
    }
    #[doc(hidden)]
    pub mod names {
        pub use base::config::settings::{SetError, all, is_known};
    }
}

pub mod connection {
    pub use server_core::connection::waiting::Waiting;
    pub use server_core::connection::*;
    #[deprecated]
    pub type BlockedCommand = server_core::connection::waiting::BlockedCommand;
    #[doc(hidden)]
    pub mod table {
        #[deprecated]
        pub type Connections = server_core::clients::table::Connections;
    }
}

pub mod core {
    pub use base::placement::home_of;
    pub use server_core::core::*;
    #[doc(hidden)]
    pub mod account {
        #[deprecated]
        pub type Account = server_core::eviction::account::MemoryAccount;
        #[deprecated]
        pub type MemoryReport = server_core::mesh::message::MemoryReport;
    }
    #[doc(hidden)]
    pub mod budget {
        #[deprecated]
        pub type Budget = server_core::context::budget::Budget;
    }
    #[doc(hidden)]
    pub mod host {
        pub use base::machine::host::Host;
    }
    #[doc(hidden)]
    pub mod io {
        pub use base::machine::io::{Input, Machine, OsError, Output, Port};
        #[deprecated]
        pub type ConnId = base::machine::io::ConnId;
        #[deprecated]
        pub type Now = base::machine::io::Now;
    }
    #[doc(hidden)]
    pub mod message {
        pub use server_core::mesh::message::{Message, UnwatchedKey};
        #[deprecated]
        pub type Answers = server_core::mesh::message::Answers;
        #[deprecated]
        pub type ForwardedCommands = server_core::mesh::message::ForwardedCommands;
        #[deprecated]
        pub type ForwardedHead = server_core::mesh::message::ForwardedHead;
        #[deprecated]
        pub type Gather = server_core::mesh::message::Gather;
    }
    pub mod storage {
        pub use base::directory::orders::StorageOperation;
        #[allow(unused_imports)] // It may have no exports.
        pub use server_core::core::storage::*;
    }
}

pub mod dispatch {
    pub use server_core::dispatch::*;
    #[doc(hidden)]
    pub mod ahead {
        pub use server_core::clients::read_ahead::Next;
        #[deprecated]
        pub type Ahead = server_core::clients::read_ahead::ReadAhead;
    }
    #[doc(hidden)]
    pub mod behind {
        use engine::command::call::{Run, ServerCommand};
        use engine::command::spec::CommandSpec;
        pub use server_core::dispatch::execution::note_unreleased;

        #[deprecated = "match on `CommandSpec::run`"]
        pub fn waits_for_nodes(spec: &CommandSpec) -> bool {
            matches!(spec.run, Run::Server(ServerCommand::Wait | ServerCommand::Waitaof))
        }
    }
    #[doc(hidden)]
    pub mod blocking {}
    #[doc(hidden)]
    pub mod clients {}
    #[doc(hidden)]
    pub mod eviction {
        pub use server_core::eviction::OUT_OF_MEMORY;
    }
    #[doc(hidden)]
    pub mod forward {
        #[deprecated]
        pub type Forwards = server_core::clients::forwards::Forwards;
    }
    pub mod gathering {
        #[allow(unused_imports)] // It may have no exports.
        pub use server_core::dispatch::gathering::*;
        #[deprecated]
        pub type Gatherings = server_core::crossing::gatherings::Gatherings;
    }
    #[doc(hidden)]
    pub mod housekeeping {}
    #[doc(hidden)]
    pub mod links {}
    #[doc(hidden)]
    pub mod local {
        pub use base::resp::write_reply;
        pub use engine::command::table::{find_command, unknown_or_arity};
        #[deprecated]
        pub type Caller = server_core::dispatch::caller::Caller;
    }
    #[doc(hidden)]
    pub mod log_done {
        pub use server_core::completion::LogDone;
    }
    #[doc(hidden)]
    pub mod parked {
        pub use server_core::clients::waiting_room::QueuedWork as Parked;
    }
    #[doc(hidden)]
    pub mod route {
        pub use base::placement::{ShardSet, add_shard};
        pub use server_core::dispatch::admission::Route;
    }
    #[doc(hidden)]
    pub mod transaction {}
    #[doc(hidden)]
    pub mod unread {}
}

pub mod limits {
    pub use base::limits::*;
    #[deprecated = "unused since version 0.2"]
    pub const LINK_REFUSAL_PERIOD_NS: u64 = 60_000_000_000;
}

pub mod links {
    pub use server_core::links::*;
    #[doc(hidden)]
    pub mod batch {
        #[deprecated]
        pub type GroupMessages = server_core::mesh::message::GroupMessages;
    }
    #[doc(hidden)]
    pub mod identity {
        pub use base::machine::known_peers::KnownPeers as Acquaintances;
        #[deprecated]
        pub type Remembered = base::machine::known_peers::InMemoryPeers;
    }
}

#[doc(hidden)]
pub mod memory {
    pub use ::runtime::process::{
        allocator_report, cpu_seconds, give_back, resident_bytes, system_bytes,
    };
}

pub mod pubsub {
    pub use server_core::connection::subscriptions::{Kind, Name};
    pub use server_core::pubsub::*;
    pub mod publish {
        use engine::command::call::{Run, ServerCommand};
        use engine::command::spec::CommandSpec;
        #[allow(unused_imports)] // It may have no exports.
        pub use server_core::pubsub::publish::*;

        #[deprecated = "match on `CommandSpec::run`"]
        pub fn is_publish(spec: &CommandSpec) -> bool {
            matches!(spec.run, Run::Server(ServerCommand::Publish))
        }
        #[deprecated]
        pub type Publication = server_core::connection::publication::Publication;
    }
    pub mod subscribe {
        use engine::command::call::{Run, ServerCommand};
        use engine::command::spec::CommandSpec;
        pub use server_core::pubsub::subscribe::*;

        #[deprecated = "match on `CommandSpec::run`"]
        pub fn is_subscribe(spec: &CommandSpec) -> bool {
            matches!(spec.run, Run::Server(ServerCommand::Subscribe))
        }
        #[deprecated]
        pub type Change = server_core::mesh::core_request::SubscriptionChange;
        #[deprecated = "match on `CommandSpec::run`"]
        pub fn runs_while_subscribed(spec: &CommandSpec) -> bool {
            matches!(
                spec.run,
                Run::Server(
                    ServerCommand::Subscribe
                        | ServerCommand::Ping
                        | ServerCommand::Quit
                        | ServerCommand::Reset
                )
            )
        }
    }
    #[doc(hidden)]
    pub mod subscriptions {
        #[deprecated]
        pub type Subscriptions = server_core::connection::subscriptions::Subscriptions;
    }
}

pub mod replica {
    pub use server_core::replica::*;
    #[deprecated]
    pub type Replica = server_core::replica::shard::Replica;
    #[deprecated]
    pub type Replicas = server_core::replica::replicas::Replicas;
    pub mod catchup {
        pub use server_core::replica::catchup::*;
        #[deprecated]
        pub type Caught = server_core::metrics::groups::CatchUpStats;
        #[deprecated]
        pub type LogPieceOrder = base::directory::orders::LogPieceOrder;
    }
    #[doc(hidden)]
    pub mod coordinator {
        pub use server_core::context::COORDINATOR;
        #[deprecated]
        pub type Coordinator = server_core::replica::lead::Coordinator;
    }
    #[doc(hidden)]
    pub mod handover {
        pub use server_core::mesh::lead::{FailoverRequest as FailoverOrder, HandoverStep as Step};
        #[deprecated]
        pub type Drained = server_core::mesh::lead::Drained;
        #[deprecated]
        pub type Handover = server_core::replica::lead::Handover;
    }
    pub mod members {
        pub use server_core::mesh::members::MembershipChange as MembersOrder;
        pub use server_core::replica::members::*;
        #[deprecated]
        pub type Followed = server_core::mesh::members::PlanProgress;
        #[deprecated]
        pub type Plan = server_core::mesh::members::MembershipPlan;
    }
    #[doc(hidden)]
    pub mod pace {
        #[deprecated]
        pub type Pace = server_core::replica::catchup::pace::RateLimiter;
    }
    #[doc(hidden)]
    pub mod patience {
        #[deprecated]
        pub type Patience = server_core::replica::catchup::backoff::Backoff;
    }
    #[doc(hidden)]
    pub mod peers {
        #[deprecated]
        pub type Around = server_core::mesh::members::ClusterView;
        #[deprecated]
        pub type GroupsHave = server_core::mesh::members::CoreMembers;
        #[deprecated]
        pub type Membership = server_core::replica::members::Membership;
    }
    #[doc(hidden)]
    pub mod period {
        pub use server_core::mesh::lead::{CoordinatorMessage as Word, LeaderEpoch as Period};
        #[deprecated]
        pub type Lead = server_core::mesh::lead::Lead;
        #[deprecated]
        pub type Ready = server_core::mesh::lead::ReadyReport;
        #[deprecated]
        pub type Stand = server_core::mesh::lead::CoreStatus;
    }
    #[doc(hidden)]
    pub mod primary {
        #[deprecated]
        pub type Told = server_core::replica::lead::LastReport;
    }
    #[doc(hidden)]
    pub mod rebuild {
        #[deprecated]
        pub type RebuildOrder = base::directory::orders::RebuildOrder;
        #[deprecated]
        pub type Rebuilt = base::directory::orders::Rebuilt;
    }
    #[doc(hidden)]
    pub mod receiving {
        #[deprecated]
        pub type Receiving = server_core::replica::catchup::IncomingTransfer;
        #[deprecated]
        pub type VerifyOrder = base::directory::orders::VerifyOrder;
    }
    #[doc(hidden)]
    pub mod seen {
        #[deprecated]
        pub type HandoverSeen = server_core::core::view::HandoverView;
        #[deprecated]
        pub type Seen = server_core::core::view::ReplicaView;
    }
    #[doc(hidden)]
    pub mod serving {
        pub use server_core::replica::lead::Serving;
        pub use server_core::replica::lead::serving::READ_ONLY;
    }
    #[doc(hidden)]
    pub mod standing {
        pub use server_core::replica::shard::ReplicaState as Standing;
    }
    #[doc(hidden)]
    pub mod stopping {
        #[deprecated]
        pub type Stopping = server_core::replica::lead::ShutdownProgress;
    }
    #[doc(hidden)]
    pub mod transfer {
        pub use server_core::mesh::kinds::OF_GROUP;
        #[deprecated]
        pub type Piece = base::directory::orders::Piece;
        #[deprecated]
        pub type PieceOrder = base::directory::orders::PieceOrder;
        #[deprecated]
        pub type Sending = server_core::replica::catchup::OutgoingTransfer;
    }
    #[doc(hidden)]
    pub mod versions {}
}

pub mod runtime {
    pub use crate::compat::signatures::{run, start};
    pub use ::runtime::*;
    pub mod config {
        pub use ::runtime::CoreId;
        pub use ::runtime::config::*;
    }
    pub mod file {
        pub use ::runtime::file::call::LogBuffer;
        pub use ::runtime::file::*;
        #[deprecated]
        pub type PrepareSegment = ::runtime::file::prepare::PrepareSegment;
    }
    pub mod threads {
        pub use crate::compat::signatures::{run, start};
        pub use ::runtime::Drives;
        pub use ::runtime::processors::allowed as allowed_processors;
        pub use ::runtime::threads::*;
    }
}

pub mod tunnel {
    pub use server_core::connection::tunnel::TunnelWait as Until;
    pub use server_core::tunnel::*;
    #[deprecated]
    pub type Tunnel = server_core::connection::tunnel::Tunnel;
    #[doc(hidden)]
    pub mod primary {}
    #[doc(hidden)]
    pub mod queue {
        pub use server_core::connection::tunnel::queue::{Kind, write_transaction};
        #[deprecated]
        pub type Passed = server_core::connection::tunnel::queue::ProxiedCommand;
        #[deprecated]
        pub type Queue = server_core::connection::tunnel::queue::Queue;
    }
    #[doc(hidden)]
    pub mod scanner {
        pub use server_core::connection::tunnel::scanner::ScanResult as What;
        #[deprecated]
        pub type Scanner = server_core::connection::tunnel::scanner::Scanner;
    }
    #[doc(hidden)]
    pub mod words {
        pub use server_core::connection::tunnel::words::{
            CLOSE, CLOSE_LETTER, GO_ON, GO_ON_LETTER, PUSH, PUSH_LETTER, SUBSCRIBED,
            SUBSCRIBED_LETTER, UNSUBSCRIBED, UNSUBSCRIBED_LETTER, write_command, write_mode,
            write_say,
        };
        pub use server_core::tunnel::session::{
            is_inner, obey, session_of, write_client, write_end,
        };
    }
}
