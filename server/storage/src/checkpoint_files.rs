//! Loads a data directory's checkpoint files with one thread per CPU, and finds obsolete ones.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Mutex;

use base::directory::catalogue::Files;
use base::directory::error::StartError;
use base::directory::identity::Identity;
use base::directory::orders::{Piece, PieceOrder, VerifyOrder};
use base::limits::TRANSFER_PIECE_BYTES;
use base::placement::shards_of;
use engine::hash::Hasher64;
use engine::keyspace::{Shard, Shards};
use engine::settings::Settings;
use replication::checkpoint::CheckpointSource;
use replication::checkpoint::catalogue::parse_name;
use replication::ids::ShardId;
use replication::version::Versions;
use runtime::disk::{FileReader, list_files};
use runtime::error::RuntimeError;
use runtime::jobs::spawn_scoped;

use super::checkpoints::{CheckpointDirectory, LoadPlan, LoadedShard};
use super::progress::Progress;
use super::replay::Bases;
use crate::parents::{identity_before_split, initial_shard, recover_children};
use crate::readers::{Reading, read_logs};
use crate::replay::Replayed;
use crate::segments::core_directories;

pub use base::directory::CHECKPOINTS as DIRECTORY;

pub struct Directory<'p> {
    path: &'p Path,
    progress: &'p Progress,
}

pub struct File<'p> {
    reader: FileReader,
    progress: &'p Progress,
}

impl<'p> CheckpointDirectory for Directory<'p> {
    type Source = File<'p>;

    fn open(&self, name: &str) -> Result<File<'p>, String> {
        let reader = FileReader::open(&self.path.join(name)).map_err(|error| error.to_string())?;
        Ok(File { reader, progress: self.progress })
    }
}

impl CheckpointSource for File<'_> {
    fn size_bytes(&mut self) -> Result<u64, String> {
        Ok(self.reader.size_bytes())
    }

    fn read(&mut self, offset: u64, into: &mut [u8]) -> Result<(), String> {
        self.progress.add(into.len() as u64);
        self.reader.read_at(offset, into).map_err(|error| error.to_string())
    }
}

/// A file read without progress reporting.
pub struct FileSource(FileReader);

impl FileSource {
    pub(crate) fn without_read_ahead(self) -> FileSource {
        self.0.disable_read_ahead();
        self
    }

    pub fn open(path: &Path) -> Result<FileSource, RuntimeError> {
        FileReader::open(path).map(FileSource)
    }
}

impl CheckpointSource for FileSource {
    fn size_bytes(&mut self) -> Result<u64, String> {
        Ok(self.0.size_bytes())
    }

    fn read(&mut self, offset: u64, into: &mut [u8]) -> Result<(), String> {
        self.0.read_at(offset, into).map_err(|error| error.to_string())
    }
}

/// The shards loaded from checkpoints.
pub struct Loaded {
    pub shards: Shards,
    /// Checkpoint files by shard.
    pub files: Vec<Files>,
    pub bases: Bases,
    /// Obsolete files, to remove once the logs are validated.
    pub outdated: Vec<PathBuf>,
}

/// Loads every shard from its newest valid checkpoint, or empty. Values in value files stay cold
/// only if `settings` has their store.
pub fn load_checkpoints(
    data: &Path,
    identity: &Identity,
    settings: &Settings,
    hasher: Hasher64,
) -> Result<Loaded, StartError> {
    let directory = data.join(DIRECTORY);
    let names = list_files(&directory)?;
    let supported = Versions::OWN;
    let loads_values = settings.tiering.store.is_none();
    let settings = &crate::values::attach(settings, data, &identity.keyring)?;
    let plan = LoadPlan { identity, settings, hasher: &hasher, names: &names, applied: supported };
    let progress = Progress::begin("checkpoints", newest_bytes(&names));
    let inherited = Mutex::new(load_children(data, &plan, None)?);
    let take_inherited = |id: usize| inherited.lock().ok()?.as_mut()?.take(id);
    let loaded = load_all(&plan, &Directory { path: &directory, progress: &progress }, |loaded| {
        loaded.shard.iter().for_each(|shard| drop(take_inherited(shard.id().into())));
    })?;
    let keys = loaded.iter().filter_map(|loaded| loaded.shard.as_deref()).map(key_count);
    let (shards_found, keys) = keys.fold((0, 0), |(shards, all), keys| (shards + 1, all + keys));
    if shards_found > 0 {
        progress.end(&format!("{keys} keys of {shards_found} shards"));
    }
    let mut shards = Shards::new(identity.shards, hasher.clone());
    let (mut files, mut outdated) = (Vec::new(), Vec::new());
    let bases = Bases::new(identity, supported, loaded.iter().map(|loaded| loaded.base.clone()));
    for (id, loaded) in loaded.into_iter().enumerate() {
        let LoadedShard { shard, files: shard_files, decision, .. } = loaded;
        for (name, error) in &decision.damaged {
            tracing::error!(
                "{}/{name}: {error}; trying the log, and an older checkpoint if there is one",
                directory.display()
            );
        }
        outdated.extend(decision.remove.iter().map(|name| directory.join(name)));
        shards.put(initial_shard(&plan, id as u16, shard.or_else(|| take_inherited(id)))?);
        files.push(shard_files);
    }
    outdated.retain(|path| path.exists());
    shards
        .held_mut()
        .filter(|_| loads_values)
        .try_for_each(|shard| shard.load_all_values(&settings.encoding))?;
    Ok(Loaded { shards, files, bases, outdated })
}

/// The new shards as an unfinished split has left them: all, or the children of one parent.
pub(crate) fn load_children(
    data: &Path,
    plan: &LoadPlan<'_>,
    parent: Option<usize>,
) -> Result<Option<Shards>, StartError> {
    let Some(identity) = &identity_before_split(plan.identity) else { return Ok(None) };
    let (mut children, parents) = (None, parent.map_or(0..identity.shards, |it| it..it + 1));
    let (cores, no_bases) = (core_directories(data)?, Bases::Alone(Vec::new()));
    let mut read = |mode| {
        read_logs(&cores, identity, &no_bases, mode, |logs| {
            with_checkpoints(data, |directory, names| {
                children = Some(recover_children(
                    &LoadPlan { identity, names, ..*plan },
                    directory,
                    logs,
                    parents.clone(),
                )?);
                Ok(Replayed::default())
            })
        })
    };
    match read(Reading::WhileWritten) {
        // That stops silently at a damaged record. At a start, a full scan can locate it.
        Err(_) if parent.is_none() => read(Reading::ToRecover)?,
        result => result?,
    };
    Ok(children)
}

/// Calls `read` with the checkpoint directory, and its file names and sizes.
pub(crate) fn with_checkpoints<T>(
    data: &Path,
    read: impl FnOnce(&Directory<'_>, &[(String, u64)]) -> Result<T, StartError>,
) -> Result<T, StartError> {
    let directory = data.join(DIRECTORY);
    let names = list_files(&directory)?;
    let progress = Progress::begin("checkpoints", newest_bytes(&names));
    read(&Directory { path: &directory, progress: &progress }, &names)
}

/// How far page cache eviction trails the read offset. It exceeds the kernel's largest cache unit,
/// which is dropped only as a whole.
const CACHED_BEHIND_BYTES: u64 = 4 << 20;

/// Reads a chunk of a checkpoint file. Blocks.
pub fn read_piece(request: &PieceOrder) -> Result<Piece, StartError> {
    let path = request.directory.join(DIRECTORY).join(&request.name);
    let open = || -> Result<archive::node::OpenCheckpoint, String> {
        let file = FileSource::open(&path).map_err(|error| error.to_string())?;
        // Else a transfer would fill the page cache with gigabytes that nobody reads again.
        if let Some(behind) = request.offset.checked_sub(CACHED_BEHIND_BYTES) {
            file.0.uncache(behind.saturating_sub(CACHED_BEHIND_BYTES), CACHED_BEHIND_BYTES);
        }
        Ok(Box::new(file))
    };
    Ok(request.read_resolved(open, TRANSFER_PIECE_BYTES)?)
}

/// Reads all of a checkpoint. Blocks.
pub fn verify_checkpoint(request: &VerifyOrder) -> Result<(), StartError> {
    let reader = FileReader::open(&request.directory.join(DIRECTORY).join(request.file_name()))?;
    let progress = &Progress::begin("a checkpoint", reader.size_bytes());
    Ok(request.verify(File { reader, progress }).map_err(|error| error.to_string())?)
}

/// Validates each shard's checkpoint without keeping its data. Read-only.
pub fn inspect_checkpoints(
    data: &Path,
    identity: &Identity,
) -> Result<Vec<LoadedShard>, StartError> {
    inspect_checkpoints_but(data, identity, &[])
}

/// Like `inspect_checkpoints`, ignoring the `absent` files.
pub(crate) fn inspect_checkpoints_but(
    data: &Path,
    identity: &Identity,
    absent: &[String],
) -> Result<Vec<LoadedShard>, StartError> {
    let directory = data.join(DIRECTORY);
    let mut names = list_files(&directory)?;
    names.retain(|(name, _)| !absent.contains(name));
    let settings = crate::values::attach(&Settings::default(), data, &identity.keyring)?;
    let hasher = Hasher64::new([1, 2, 3, 4]);
    let supported = Versions::OWN;
    let plan = LoadPlan {
        identity,
        settings: &settings,
        hasher: &hasher,
        names: &names,
        applied: supported,
    };
    let progress = Progress::begin("checkpoints", newest_bytes(&names));
    let directory = Directory { path: &directory, progress: &progress };
    let settings = &crate::values::validation::settings(data, &identity.keyring)?;
    let loaded = load_all(&LoadPlan { settings, ..plan }, &directory, |it| it.shard = None)?;
    if load_children(data, &plan, None)?.is_none() {
        for (id, _) in (0..).zip(&loaded).filter(|(_, it)| it.decision.newest.is_none()) {
            initial_shard(&plan, id, None)?;
        }
    }
    Ok(loaded)
}

fn key_count(shard: &Shard) -> usize {
    shard.key_count() as usize
}

/// Bytes of the newest file of each shard, which are read if none is damaged.
fn newest_bytes(names: &[(String, u64)]) -> u64 {
    let mut newest = BTreeMap::new();
    for (name, bytes) in names {
        if let Some((shard, index)) = parse_name(name) {
            let found = newest.entry(shard).or_insert((index, *bytes));
            *found = (*found).max((index, *bytes));
        }
    }
    newest.values().map(|(_, bytes)| bytes).sum()
}

/// `on_loaded` sees each shard as soon as it is loaded.
fn load_all(
    plan: &LoadPlan<'_>,
    directory: &Directory<'_>,
    on_loaded: impl Fn(&mut LoadedShard) + Sync,
) -> Result<Vec<LoadedShard>, StartError> {
    let shards = plan.identity.shards;
    let workers = runtime::placement::recovery_workers(shards);
    let work = &|worker: usize| {
        runtime::placement::become_recovery_worker(worker);
        let load = |shard| {
            let mut loaded = plan.load(directory, ShardId(shard))?;
            on_loaded(&mut loaded);
            Ok((usize::from(shard), loaded))
        };
        shards_of(worker as u16, shards, workers).map(load).collect()
    };
    let mut all = Vec::new();
    std::thread::scope(|scope| -> Result<(), StartError> {
        let threads: Vec<_> =
            (0..workers).map(|worker| spawn_scoped(scope, move || work(worker))).collect();
        for thread in threads {
            let loaded: Result<Vec<(usize, LoadedShard)>, StartError> =
                thread.join().map_err(|_| "a thread reading a checkpoint panicked")?;
            all.extend(loaded?);
        }
        Ok(())
    })?;
    all.sort_by_key(|(shard, _)| *shard);
    Ok(all.into_iter().map(|(_, loaded)| loaded).collect())
}
