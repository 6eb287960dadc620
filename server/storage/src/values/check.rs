//! Checks a directory's value files against its checkpoints. It blocks, and writes nothing.

use std::collections::BTreeMap;
use std::error::Error;
use std::ops::Range;
use std::path::{Path, PathBuf};

use base::directory::error::StartError;
use base::directory::identity::Identity;
use engine::checkpoint::references::referenced_records;
use engine::checkpoint::{Contents, Loader};
use engine::settings::Settings;
use engine::tier::{PAGE_BYTES, read_sorted};
use replication::checkpoint::CheckpointReader;
use replication::checkpoint::catalogue::parse_name;
use replication::cipher::Keyring;
use runtime::disk::list_files;

use super::{DIRECTORY, open};
use crate::archive::random_hasher;
use crate::checkpoint_files::{self, FileSource};

/// The records that begin in one such part of a file are read together.
const READ_BYTES: u32 = 2 << 20;

/// Fails with the names of the missing or truncated files that a checkpoint refers to, or of one
/// that cannot be opened. Damage to the checkpoints themselves is left to the caller.
pub fn require_files(directory: &Path, keyring: &Keyring) -> Result<(), StartError> {
    super::owner::check(directory)?;
    let mut ends = BTreeMap::new();
    for path in checkpoint_paths(directory)? {
        _ = visit_records(&path, keyring, |id, record| {
            let end = ends.entry(id).or_default();
            *end = record.end.max(*end);
        });
    }
    let store = open(directory, keyring)?;
    // References lack the label in the name of an encrypted file.
    let label = if keyring.is_on() { "-*" } else { "" };
    let describe = |(id, end)| match store.file(id) {
        None => {
            let stem = format!("{DIRECTORY}/{id:016x}");
            Some((format!("{stem}{label}.values"), format!("touch {stem}.values")))
        }
        Some(file) => file.is_truncated_before(end).then(|| {
            let name = format!("{DIRECTORY}/{}", file.name());
            let size = (end as usize).next_multiple_of(PAGE_BYTES);
            (name.clone(), format!("truncate -s {size} {name}"))
        }),
    };
    let (names, remedies): (Vec<_>, Vec<_>) = ends.into_iter().filter_map(describe).unzip();
    if names.is_empty() {
        return Ok(());
    }
    Err(format!(
        "value files are missing or truncated: {}. Put them back. Failing that, run `{}` in the \
         data directory: the keys whose values are lost then return errors",
        names.join(", "),
        remedies.join("; ")
    )
    .into())
}

/// By file, and ascending: the records that checkpoints refer to. Fails if one is unreadable.
pub(crate) fn list_records(
    directory: &Path,
    keyring: &Keyring,
) -> Result<BTreeMap<u64, Vec<Range<u32>>>, StartError> {
    let mut records = BTreeMap::<_, Vec<_>>::new();
    for path in checkpoint_paths(directory)? {
        visit_records(&path, keyring, |id, record| records.entry(id).or_default().push(record))
            .map_err(|error| format!("{}: {error}", path.display()))?;
    }
    records.values_mut().for_each(|list| list.sort_unstable_by_key(|it| it.start));
    Ok(records)
}

fn checkpoint_paths(directory: &Path) -> Result<Vec<PathBuf>, StartError> {
    let folder = directory.join(checkpoint_files::DIRECTORY);
    let names = list_files(&folder)?.into_iter().filter(|it| parse_name(&it.0).is_some());
    Ok(names.map(|(name, _)| folder.join(name)).collect())
}

fn visit_records(
    checkpoint: &Path,
    keyring: &Keyring,
    mut visit: impl FnMut(u64, Range<u32>),
) -> Result<(), Box<dyn Error>> {
    let mut reader = CheckpointReader::open(FileSource::open(checkpoint)?, keyring)?;
    while reader.summary().has_references()
        && let Some(block) = reader.next_payload()?
    {
        referenced_records(block, &mut visit)?;
    }
    Ok(())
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
