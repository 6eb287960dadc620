//! The disk space check at startup: chooses a log segment size that fits the volume, and reports
//! how much space the data directory may need.

use std::path::Path;

use crate::checkpoint::space::segment_bytes_for;
use crate::config::Config;
use crate::limits::{LOG_PARTS, SEGMENTS_LEAST};
use crate::runtime::disk::{list_files, volume_of};
use crate::storage::checkpoint_files::DIRECTORY;
use crate::storage::error::StartError;
use crate::storage::segments::core_directories;

/// What a directory may need, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Needs {
    /// The minimum log space needed to run.
    least: u64,
    /// The peak log space with a small dataset. A large dataset needs several times as much.
    most: u64,
}

impl Needs {
    fn of(config: &Config, room_bytes: u64) -> Needs {
        let (cores, segment) = (config.cores as u64, config.log_segment_bytes);
        let shards = config.shards.unwrap_or(config.cores) as u64;
        let wanted = (shards * config.checkpoint_log_bytes).min(room_bytes / LOG_PARTS);
        Needs { least: cores * SEGMENTS_LEAST * segment, most: 4 * (wanted + cores * segment) }
    }
}

/// Chooses the segment size unless configured, and checks free space. With too little space, a new
/// directory is refused, but an existing one is still opened.
pub fn fit_to_volume(config: &mut Config) -> Result<(), StartError> {
    let directory = config.dir.clone();
    let fail = |error| format!("cannot read the free space of {}: {error}", directory.display());
    let available_bytes = volume_of(&directory).map_err(fail)?.available_bytes;
    let own_bytes = bytes_of(&directory)?;
    let room_bytes = available_bytes.saturating_add(own_bytes);
    if config.fits_segments {
        config.log_segment_bytes = segment_bytes_for(room_bytes, config.cores as u64);
    }
    let needs = Needs::of(config, room_bytes);
    if needs.least > room_bytes {
        let (cores, mb) = (config.cores, |bytes: u64| bytes.div_ceil(1_000_000));
        let text = format!(
            "{} may have {} MB of its volume, and the logs of {cores} cores need {} MB at least: \
             make room, name another --dir, or start with fewer --cores or a smaller \
             --log-segment-bytes",
            directory.display(),
            mb(room_bytes),
            mb(needs.least)
        );
        if own_bytes == 0 {
            return Err(text.into());
        }
        tracing::warn!("{text}");
        return Ok(());
    }
    tracing::info!(
        segment_mb = config.log_segment_bytes / 1_000_000,
        volume_mb = room_bytes / 1_000_000,
        "disk budget: up to {} MB, or seven times the data if that is more. A smaller volume works \
         down to 2.5 times the data, with more frequent checkpoints",
        needs.most.div_ceil(1_000_000)
    );
    Ok(())
}

/// Bytes already used by logs and checkpoints.
fn bytes_of(directory: &Path) -> Result<u64, StartError> {
    let mut folders = core_directories(directory)?;
    folders.push(directory.join(DIRECTORY));
    let mut sum = 0;
    for folder in folders {
        sum += list_files(&folder)?.iter().map(|(_, bytes)| bytes).sum::<u64>();
    }
    Ok(sum)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn config(cores: usize, fits_segments: bool) -> Config {
        Config { cores, fits_segments, log_segment_bytes: 128 << 20, ..Config::default() }
    }

    #[test]
    fn what_logs_need_is_bounded_by_the_volume() {
        let small = Config { log_segment_bytes: 8 << 20, ..config(1, false) };
        let needs = Needs::of(&small, 300 << 20);
        assert_eq!(needs.least, 24 << 20);
        assert!(needs.most <= (300 << 20) * 2 / 3, "{needs:?}");
        let large = Needs::of(&config(1, false), 1 << 40);
        assert_eq!(large.most, 4 * ((64 << 20) + (128 << 20)));
    }

    #[test]
    fn a_new_directory_without_room_is_refused_in_one_sentence() {
        let folder = tempfile::tempdir().unwrap();
        let dir = folder.path().to_owned();
        let mut asked = Config { dir, log_segment_bytes: 1 << 50, ..config(2, false) };
        let error = fit_to_volume(&mut asked).unwrap_err().to_string();
        assert!(error.contains("smaller --log-segment-bytes"), "{error}");
        // An existing directory is opened regardless.
        std::fs::create_dir(folder.path().join("core-0")).unwrap();
        std::fs::write(folder.path().join("core-0/0000000000000001.log"), [0; 100]).unwrap();
        fit_to_volume(&mut asked).unwrap();
    }
}
