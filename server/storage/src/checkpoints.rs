//! Loads each shard from its newest valid checkpoint. All I/O goes through the given directory.

use archive::split::FIRST_INDEX;
use base::directory::catalogue::Files;
use base::directory::error::StartError;
use base::directory::identity::Identity;
use engine::checkpoint::{Contents, Loader};
use engine::hash::Hasher64;
use engine::keyspace::Shard;
use engine::settings::Settings;
use faults::Fault;
use replication::checkpoint::catalogue::{check_identity, file_name, is_temporary, parse_name};
use replication::checkpoint::{
    CheckpointIdentity, CheckpointReader, CheckpointSource, Decision, FileError, Found,
    GroupMetadata, decide,
};
use replication::group::SnapshotMeta;
use replication::ids::{Index, ShardId, Term};
use replication::version::{UnsupportedVersion, Versions};

pub trait CheckpointDirectory: Sync {
    type Source: CheckpointSource;

    fn open(&self, name: &str) -> Result<Self::Source, String>;
}

/// A shard loaded from its newest valid checkpoint.
pub struct LoadedShard {
    /// `None` without a checkpoint: the shard starts empty.
    pub shard: Option<Box<Shard>>,
    /// The log position of the checkpoint.
    pub base: SnapshotMeta,
    /// The shard's checkpoint files.
    pub files: Files,
    pub decision: Decision,
}

#[derive(Clone, Copy)]
pub struct LoadPlan<'a> {
    pub identity: &'a Identity,
    pub settings: &'a Settings,
    pub hasher: &'a Hasher64,
    /// Name and size of every file in the directory.
    pub names: &'a [(String, u64)],
    /// The cluster versions that this binary supports.
    pub applied: Versions,
}

impl LoadPlan<'_> {
    /// Loads one shard. An error, such as a file from a newer version, aborts startup.
    pub fn load<D: CheckpointDirectory>(
        &self,
        directory: &D,
        id: ShardId,
    ) -> Result<LoadedShard, StartError> {
        let parse_for_shard = |name: &str| parse_name(name).filter(|(shard, _)| *shard == id);
        let mut candidates: Vec<_> = self
            .names
            .iter()
            .filter_map(|(name, bytes)| Some((parse_for_shard(name)?.1, name, *bytes)))
            .collect();
        candidates.sort_unstable_by_key(|(index, ..)| std::cmp::Reverse(*index));
        let mut loaded = None;
        let mut checked = Vec::new();
        let mut valid_files = Vec::new();
        let indexes = self.identity.online_splits.indexes_of(self.identity.shards);
        for (index, name, bytes) in candidates {
            if !indexes.contains(&index.0) {
                // It belongs to another side of a split. A running core removes the parents' files.
                valid_files.push((index, bytes));
                continue;
            }
            let result = match &loaded {
                None => self.load_file(directory, name, id).map(|(shard, base)| {
                    loaded = Some((shard, base));
                }),
                Some(_) => self.open(directory, name).map(drop),
            };
            if result.is_ok() {
                valid_files.push((index, bytes));
            }
            if Fault::NoFallback.is_injected()
                && let Err(error) = &result
            {
                return Err(format!("{name}: {error}").into());
            }
            checked.push(Found { name: name.clone(), verdict: result });
        }
        let temporary = self.names.iter().filter(|(name, _)| is_temporary(name));
        checked.extend(temporary.map(|(name, _)| Found { name: name.clone(), verdict: Ok(()) }));
        // Log replay later checks for missing entries after the checkpoint.
        let mut decision = decide(id, &checked, Index(1))?;
        // The archive may need a split's checkpoint. If not, the running core removes it.
        if valid_files.iter().any(|(index, _)| index.0 == FIRST_INDEX) {
            decision.remove.retain(|name| *name != file_name(id, Index(FIRST_INDEX)));
        }
        valid_files.retain(|(index, _)| !decision.remove.contains(&file_name(id, *index)));
        let (shard, base) = loaded.unzip();
        let base = base.or_else(|| self.inherited_base(id)).unwrap_or_else(|| self.initial_base());
        Ok(LoadedShard { shard, base, files: Files::found(valid_files), decision })
    }

    /// The position of a new shard whose data must come from its parent.
    fn inherited_base(&self, id: ShardId) -> Option<SnapshotMeta> {
        let Identity { online_splits, shards, node, .. } = self.identity;
        let split = online_splits.unsettled().filter(|split| split.point.shards == *shards)?;
        let base = split.base_of(id.0, *node);
        let members =
            if split.groups.is_empty() { self.initial_base().members } else { base.members };
        Some(SnapshotMeta { members, ..base })
    }

    /// The initial state of a shard without a checkpoint.
    fn initial_base(&self) -> SnapshotMeta {
        let members = self.identity.cluster(None).map(|cluster| cluster.members());
        SnapshotMeta { members: members.unwrap_or_default(), ..SnapshotMeta::default() }
    }

    fn open<D: CheckpointDirectory>(
        &self,
        directory: &D,
        name: &str,
    ) -> Result<CheckpointReader<D::Source>, FileError> {
        let read = |message| FileError::Read { offset: 0, message };
        let reader =
            CheckpointReader::open(directory.open(name).map_err(read)?, &self.identity.keyring)?;
        let file_identity = &reader.summary().identity;
        // A cluster node may have received a peer's checkpoint.
        let node = if self.identity.is_grouped() { file_identity.node } else { self.identity.node };
        check_identity(name, file_identity, self.identity.cluster, node)?;
        let version = reader.summary().group.members.roster.version;
        UnsupportedVersion::check(self.applied, version).map_err(FileError::Version)?;
        Ok(reader)
    }

    fn load_file<D: CheckpointDirectory>(
        &self,
        directory: &D,
        name: &str,
        id: ShardId,
    ) -> Result<(Box<Shard>, SnapshotMeta), FileError> {
        let mut reader = self.open(directory, name)?;
        let summary = reader.summary().clone();
        let contents = Contents::decode(&summary.contents)
            .map_err(|error| reader.contents_error(error.to_string()))?;
        let limits = self.settings.encoding;
        let hasher = self.hasher.clone();
        let bytes = summary.payload_bytes;
        let shards = self.identity.shards;
        let mut loader = Loader::new(id.0, shards, hasher, limits, contents, bytes)
            .with_value_files(self.settings);
        while let Some(payload) = reader.next_payload()? {
            let loaded = loader.load(payload);
            loaded.map_err(|error| reader.contents_error(error.to_string()))?;
        }
        let CheckpointIdentity { index: Index(index), term: Term(term), .. } = summary.identity;
        let shard = loader.finish(index);
        let shard = shard.map_err(|error| reader.contents_error(error.to_string()))?;
        let GroupMetadata { mut members, ended } = summary.group;
        if members.voters.is_empty() {
            // Written by a standalone server, which may since have become a cluster.
            members = self.initial_base().members;
        }
        Ok((shard, SnapshotMeta { index, term, members, ended }))
    }
}

#[cfg(test)]
mod tests;
