//! `quoring-ctl import --dir`: an RDB file becomes the checkpoints of a new directory, in one pass.

use std::cell::Cell;
use std::io::Write;
use std::path::Path;

use anyhow::{Error, Result, anyhow, ensure};
use engine::checkpoint::packer::Packer;
use engine::checkpoint::record::Head;
use engine::rdb;
use engine::rdb::input::Input;
use engine::rdb_file::reader::Record;
use engine::settings::Settings;
use engine::system::Section;
use engine::tier::Appender;
use lua::functions::record_of;
use storage::archive::random_hasher;

use super::source::Source;
use super::support::Support;
use super::{FileSummary, Options};
use crate::ctl::{destination, parallel};

/// Returns false if the file is refused; then there is no directory, or an unfinished one.
pub(super) fn import(
    options: &Options,
    source: &mut Source,
    path: &Path,
    out: &mut impl Write,
) -> Result<bool> {
    storage::new_directory::NewDirectory::check(path).map_err(|error| anyhow!("{error}"))?;
    let mut packer =
        Packer::new(options.destination.shards.map_or_else(parallel::processors, usize::from), 0);
    let begin = || destination::begin(path, &options.key);
    // Value files need the directory before the file is checked.
    let directory = options.maxmemory.map(|_| begin()).transpose()?;
    let store = directory.as_ref().map(|it| it.open_values()).transpose().map_err(Error::msg)?;
    let accepted = options.accept(pack(source, &mut packer, store.map(Appender::new)), out);
    if !matches!(accepted, Ok(Some(_))) {
        directory.iter().try_for_each(|it| it.remove_values())?;
        return accepted.map(|_| false);
    }
    let directory = directory.map_or_else(begin, Ok)?;
    let parent = options.file.display().to_string();
    destination::finish(directory, path, vec![packer], &parent, out).map(|()| true)
}

fn pack(
    source: &mut Source,
    packer: &mut Packer,
    mut appender: Option<Appender>,
) -> Result<FileSummary> {
    let (settings, hashers) = (Settings::default(), [random_hasher(), random_hasher()]);
    let mut summary = FileSummary::default();
    let mut key_hashes = Vec::new();
    let mut libraries = Vec::new();
    let (built, mut support) = (Cell::new(None), Support::of(None, &Default::default())?);
    let build = |input: &mut Input<'_>, encoding| {
        let value = rdb::build(input, encoding, &settings.encoding, &hashers[0])?;
        Ok(value.map(|value| built.set(Some(value))).is_some())
    };
    source.read("importing", build, |entry| {
        match (summary.count_entry(entry, &mut support), &entry.record, built.take()) {
            (true, Record::Key { name, expires_at_ms, .. }, Some(value)) => {
                let head = Head {
                    db: entry.database as u16,
                    expires_at_ms: expires_at_ms.map(|at_ms| at_ms.max(1)),
                    key: name,
                };
                key_hashes.push(
                    u128::from(hashers[0].hash(name)) << 64
                        | u128::from(hashers[1].hash(name) ^ entry.database),
                );
                match &mut appender {
                    Some(appender) => packer
                        .add_tiered_value(head, value, &hashers[0], &settings.tiering, appender)
                        .map_err(Error::msg)?,
                    None => packer.add_value(head, value, &hashers[0]),
                }
            }
            (_, Record::Functions(source), _) => libraries.push(source.to_vec()),
            _ => {}
        }
        Ok(())
    })?;
    for it in support.add_indexes(source) {
        summary.count_unsupported(it);
    }
    appender.as_mut().map(Appender::flush).transpose().map_err(Error::msg)?;
    key_hashes.sort_unstable();
    ensure!(key_hashes.windows(2).all(|pair| pair[0] != pair[1]), "duplicate key in the file");
    let mut system = support.shard;
    let edits = libraries.iter().map(|source| record_of(source)).collect::<Result<_, _>>();
    let edited = edits.and_then(|edits| system.edit_system(&settings, Section::Libraries, edits));
    edited.map_err(|error| anyhow!("a library: {}", String::from_utf8_lossy(&error.0)))?;
    packer.add_shard(&mut system);
    Ok(summary)
}
