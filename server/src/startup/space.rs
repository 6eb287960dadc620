//! The disk space check at startup: chooses a log segment size that fits the volume, and reports
//! how much space the data directory may need.

use std::path::Path;

use base::config::Config;
use base::directory::error::StartError;
use base::limits::{LOG_PARTS, SEGMENTS_LEAST};
use runtime::disk::{list_files, volume_of};
use server_core::checkpoint::space::segment_bytes_for;
use storage::checkpoint_files::DIRECTORY;
use storage::segments::core_directories;

/// What a directory may need, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct SpaceNeeds {
    /// The minimum log space needed to run.
    min_bytes: u64,
    /// The peak log space with a small dataset. A large dataset needs several times as much.
    peak_bytes: u64,
}

impl SpaceNeeds {
    fn of(config: &Config, capacity_bytes: u64) -> SpaceNeeds {
        let (cores, segment) = (config.cores as u64, config.log_segment_bytes);
        let shards = config.shards.unwrap_or(config.cores) as u64;
        let wanted = (shards * config.checkpoint_log_bytes).min(capacity_bytes / LOG_PARTS);
        SpaceNeeds {
            min_bytes: cores * SEGMENTS_LEAST * segment,
            peak_bytes: 4 * (wanted + cores * segment),
        }
    }
}

/// Chooses the segment size unless configured, and checks free space. With too little space, a new
/// directory is refused, but an existing one is still opened.
pub(crate) fn fit_to_volume(config: &mut Config) -> Result<(), StartError> {
    let directory = config.dir.clone();
    let fail = |error| format!("cannot read the free space of {}: {error}", directory.display());
    let available_bytes = volume_of(&directory).map_err(fail)?.available_bytes;
    let used_bytes = directory_bytes(&directory)?;
    let capacity_bytes = available_bytes.saturating_add(used_bytes);
    if config.fits_segments {
        config.log_segment_bytes = segment_bytes_for(capacity_bytes, config.cores as u64);
    }
    let needs = SpaceNeeds::of(config, capacity_bytes);
    if needs.min_bytes > capacity_bytes {
        let (cores, mb) = (config.cores, |bytes: u64| bytes.div_ceil(1_000_000));
        let text = format!(
            "{} may have {} MB of its volume, and the logs of {cores} cores need {} MB at least: \
             make room, name another --dir, or start with fewer --cores or a smaller \
             --log-segment-bytes",
            directory.display(),
            mb(capacity_bytes),
            mb(needs.min_bytes)
        );
        if used_bytes == 0 {
            return Err(text.into());
        }
        tracing::warn!("{text}");
        return Ok(());
    }
    tracing::info!(
        segment_mb = config.log_segment_bytes / 1_000_000,
        volume_mb = capacity_bytes / 1_000_000,
        "disk budget: up to {} MB, or seven times the data if that is more. A smaller volume works \
         down to 2.5 times the data, with more frequent checkpoints",
        needs.peak_bytes.div_ceil(1_000_000)
    );
    Ok(())
}

/// Bytes already used by logs and checkpoints.
fn directory_bytes(directory: &Path) -> Result<u64, StartError> {
    let mut folders = core_directories(directory)?;
    folders.extend([DIRECTORY, storage::values::DIRECTORY].map(|it| directory.join(it)));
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
    fn log_space_is_bounded_by_volume() {
        let small = Config { log_segment_bytes: 8 << 20, ..config(1, false) };
        let needs = SpaceNeeds::of(&small, 300 << 20);
        assert_eq!(needs.min_bytes, 24 << 20);
        assert!(needs.peak_bytes <= (300 << 20) * 2 / 3, "{needs:?}");
        let large = SpaceNeeds::of(&config(1, false), 1 << 40);
        assert_eq!(large.peak_bytes, 4 * ((64 << 20) + (128 << 20)));
    }

    #[test]
    fn new_directory_without_space_is_refused() {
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
