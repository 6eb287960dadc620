//! The paths that version 0.1 had below `startup` for what is now in `storage`.

pub mod acquaintances {
    #[deprecated]
    pub type Noted = ::storage::known_peers::PersistedPeers;
}
pub mod alone {
    pub use ::storage::offline::force_quorum;
}
pub mod appliers {
    pub use ::storage::appliers::apply_by_threads;
}
pub mod checkpoints {
    pub use ::storage::checkpoints::CheckpointDirectory;
    #[deprecated]
    pub type LoadPlan<'a> = ::storage::checkpoints::LoadPlan<'a>;
    #[deprecated]
    pub type LoadedShard = ::storage::checkpoints::LoadedShard;
}
pub mod progress {
    #[deprecated]
    pub type Progress = ::storage::progress::Progress;
}
pub mod readers {
    pub use ::storage::readers::{Reading, read_logs};
    #[deprecated]
    pub type Log = ::storage::readers::Log;
    #[deprecated]
    pub type Payload = ::storage::readers::Payload;
}
pub mod rebuild {
    pub use ::storage::rebuild::{apply_logs, load_checkpoint};
}
pub mod rebuild_files {
    pub use ::storage::rebuild_files::rebuild_shard;
}
pub mod segments {
    pub use ::storage::segments::{core_directories, read_log_piece};
    #[deprecated]
    pub type SegmentFiles = ::storage::segments::SegmentFiles;
}
