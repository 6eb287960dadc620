//! Checks a directory's value files against its checkpoints. It blocks, and writes nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::path::Path;

use engine::checkpoint::references::referenced_files;
use engine::checkpoint::{Contents, Loader};
use engine::settings::Settings;
use engine::tier::read_sorted;
use replication::checkpoint::CheckpointReader;
use replication::checkpoint::catalogue::parse_name;
use replication::cipher::Keyring;
use runtime::disk::list_files;

use super::{DIRECTORY, open};
use crate::archive::random_hasher;
use crate::checkpoint_files::{self, FileSource};
use crate::error::StartError;
use crate::identity::Identity;

/// The records that begin in one such part of a file are read together.
const READ_BYTES: u32 = 2 << 20;

/// Fails with the names of the missing files that a checkpoint refers to, or of one that cannot be
/// opened. Damage to the checkpoints themselves is left to the caller.
pub fn require_files(directory: &Path, keyring: &Keyring) -> Result<(), StartError> {
    let (folder, mut ids) = (directory.join(checkpoint_files::DIRECTORY), BTreeSet::new());
    for (name, _) in list_files(&folder)?.iter().filter(|it| parse_name(&it.0).is_some()) {
        let Ok(file) = FileSource::open(&folder.join(name)) else { continue };
        let Ok(mut reader) = CheckpointReader::open(file, keyring) else { continue };
        while reader.summary().has_references()
            && let Ok(Some(block)) = reader.next_payload()
        {
            _ = referenced_files(block, |id| _ = ids.insert(id));
        }
    }
    let store = open(directory, keyring)?;
    ids.retain(|id| store.file(*id).is_none());
    if ids.is_empty() {
        return Ok(());
    }
    let names = Vec::from_iter(ids.iter().map(|id| format!("{DIRECTORY}/{id:016x}.values")));
    Err(format!(
        "value files are missing: {}. Put them back. Failing that, create empty files of these \
         names: the keys whose values they held then return errors",
        names.join(", ")
    )
    .into())
}

/// Reads every value that the named checkpoint refers to. Describes each damaged file.
pub fn find_damage(
    directory: &Path,
    identity: &Identity,
    checkpoint: &str,
) -> Result<Vec<String>, Box<dyn Error>> {
    let file = FileSource::open(&directory.join(checkpoint_files::DIRECTORY).join(checkpoint))?;
    let mut reader = CheckpointReader::open(file, &identity.keyring)?;
    let summary = reader.summary();
    if !summary.has_references() {
        return Ok(Vec::new());
    }
    let (store, mut settings) = (open(directory, &identity.keyring)?, Settings::default());
    settings.tiering.store = Some(store.clone());
    let (id, contents) = (summary.identity.shard.0, Contents::decode(&summary.contents)?);
    let (limits, bytes) = (settings.encoding, summary.payload_bytes);
    let mut loader = Loader::new(id, identity.shards, random_hasher(), limits, contents, bytes)
        .with_value_files(&settings);
    while let Some(block) = reader.next_payload()? {
        loader.load(block)?;
    }
    let mut references = Vec::from_iter(
        loader.finish(0)?.entries().filter_map(|it| Some(it.1.begin_read()?.reference)),
    );
    references.sort_unstable_by_key(|it| it.id());
    let (mut damage, part) = (BTreeMap::new(), |(file, offset)| (file, offset / READ_BYTES));
    for batch in references.chunk_by(|a, b| part(a.id()) == part(b.id())) {
        read_sorted(&store, &Vec::from_iter(batch), |at, content| {
            if let Err(error) = content {
                damage.entry(batch[at].id().0).or_insert((error, 0u64)).1 += 1;
            }
        });
    }
    let describe = |(first, count)| format!("{first}. Unreadable values in this file: {count}");
    Ok(damage.into_values().map(describe).collect())
}
