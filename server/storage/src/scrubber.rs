//! The threads that watch a running server's data directory (ADR 118). One records how far the logs
//! reach, keeps `node.toml`, and removes damaged logs of retired cores. The other slowly reads the
//! files that a restart needs.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::thread::{Builder, JoinHandle, sleep};
use std::time::{Duration, Instant};

use base::config::Config;
use base::directory::orders::VerifyOrder;
use base::machine::file_watch::{FileWatch, NeededFile, RetiredLog};
use replication::checkpoint::CheckpointSource;
use replication::cipher::Keyring;
use replication::log::SegmentSource;
use runtime::disk::{FileReader, list_segments};
use runtime::newest::{forget_log, note_reach};

use crate::checkpoint_files::DIRECTORY;
use crate::known_peers::PersistedPeers;

/// With the time for a sync, the markers are less than a second behind the logs.
const REACH_INTERVAL: Duration = Duration::from_millis(500);
/// `node.toml` is checked once in so many of these intervals.
const INTERVALS_PER_IDENTITY_CHECK: u64 = 6;

/// A few per cent of a cloud volume's bandwidth: 100 GB take seven hours.
const SCRUB_BYTES_PER_SECOND: f64 = 4e6;
/// The scrubber rests a hundred times as long as its last pass took, within these bounds.
const REST_FACTOR: u32 = 100;
const REST_MIN: Duration = Duration::from_secs(10);
const REST_MAX: Duration = Duration::from_secs(86_400);

/// Dropping it records the ends of the logs a last time.
pub struct Scrubber {
    stop: Option<(Sender<()>, JoinHandle<()>)>,
}

impl Scrubber {
    pub fn start(
        config: &Config,
        cluster: u128,
        watch: &Arc<FileWatch>,
        identity: Arc<PersistedPeers>,
    ) -> std::io::Result<Scrubber> {
        let (stop, stopped) = channel();
        let (directory, logs) = (config.dir.clone(), Arc::clone(watch));
        let keep_markers = move || {
            runtime::placement::move_to_background();
            let mut recorded = Vec::new();
            for round in 1.. {
                let is_last =
                    stopped.recv_timeout(REACH_INTERVAL) != Err(RecvTimeoutError::Timeout);
                let reached = (0..).zip(logs.cores.iter().map(|core| core.reach()));
                let reached = Vec::from_iter(reached.filter(|(_, record)| *record > 0));
                if reached != recorded {
                    match note_reach(&directory, &reached) {
                        Ok(()) => recorded = reached,
                        Err(error) => {
                            tracing::debug!("cannot record the ends of the logs: {error}")
                        }
                    }
                }
                remove_released_logs(&directory, &logs);
                if is_last || round % INTERVALS_PER_IDENTITY_CHECK == 0 {
                    identity.rewrite_if_damaged();
                }
                if is_last {
                    return;
                }
            }
        };
        let thread = Builder::new().name("log-ends".into()).spawn(keep_markers)?;
        let watch = Arc::clone(watch);
        let (directory, keyring) = (config.dir.clone(), config.encryption.keyring.clone());
        let reader = Reader { directory, cluster, keyring };
        Builder::new().name("scrubber".into()).spawn(move || scrub(&watch, &reader))?;
        Ok(Scrubber { stop: Some((stop, thread)) })
    }
}

impl Drop for Scrubber {
    fn drop(&mut self) {
        if let Some((stop, thread)) = self.stop.take() {
            drop(stop);
            let _ = thread.join();
        }
    }
}

fn remove_released_logs(directory: &Path, watch: &FileWatch) {
    let is_released = |log: &RetiredLog| log.released_by.len() == watch.cores.len();
    // The cores must not wait for the disk, so the lock is not held meanwhile.
    let Some((at, log)) = watch
        .retired()
        .iter()
        .enumerate()
        .find_map(|(at, log)| is_released(log).then(|| (at, log.clone())))
    else {
        return;
    };
    match remove_log(directory, &log) {
        Ok(()) => {
            watch.retired()[at] =
                RetiredLog { core: log.core, folder: log.folder, ..Default::default() }
        }
        Err(error) => tracing::debug!(core = log.core, "cannot remove a retired log: {error}"),
    }
}

/// The folder stays, since a start refuses a gap in the numbers of the folders.
fn remove_log(directory: &Path, log: &RetiredLog) -> Result<(), Box<dyn std::error::Error>> {
    let ends = Vec::from_iter(log.lasts.iter().map(|(shard, last)| (shard.0, last.0)));
    forget_log(directory, log.core, &ends)?;
    if !log.folder.exists() {
        std::fs::create_dir(&log.folder)?;
    }
    list_segments(&log.folder)?.iter().try_for_each(|it| std::fs::remove_file(&it.path))?;
    Ok([&log.folder, directory].iter().try_for_each(|it| std::fs::File::open(it)?.sync_all())?)
}

fn scrub(watch: &FileWatch, reader: &Reader) {
    runtime::placement::move_to_background();
    let mut pass_time = Duration::ZERO;
    loop {
        sleep((pass_time * REST_FACTOR).clamp(REST_MIN, REST_MAX));
        let began = Instant::now();
        for (number, core) in watch.cores.iter().enumerate() {
            for file in watch.needed_of(number) {
                if let Some(fault) = reader.find_fault(&file) {
                    core.files().damaged.push((file, fault));
                }
            }
        }
        pass_time = began.elapsed();
    }
}

struct Reader {
    directory: PathBuf,
    cluster: u128,
    keyring: Keyring,
}

impl Reader {
    /// A file that cannot be opened is no finding: the cores notice missing ones.
    fn find_fault(&self, file: &NeededFile) -> Option<String> {
        match file {
            &NeededFile::Checkpoint(shard, index) => {
                let order = VerifyOrder {
                    shard,
                    index,
                    is_received: false,
                    cluster: self.cluster,
                    keyring: self.keyring.clone(),
                    directory: self.directory.clone(),
                };
                let path = order.directory.join(DIRECTORY).join(order.file_name());
                order.verify(SlowFile::open(&path)?).err().map(|error| error.to_string())
            }
            NeededFile::Segment(it) => it.find_fault(&mut SlowFile::open(&it.path)?),
        }
    }
}

/// Reads from the device, not from the page cache, and at a limited rate.
struct SlowFile(FileReader);

impl SlowFile {
    fn open(path: &Path) -> Option<SlowFile> {
        let reader = FileReader::open(path).ok()?;
        reader.disable_read_ahead();
        Some(SlowFile(reader))
    }
}

impl CheckpointSource for SlowFile {
    fn size_bytes(&mut self) -> Result<u64, String> {
        Ok(self.0.size_bytes())
    }

    fn read(&mut self, offset: u64, into: &mut [u8]) -> Result<(), String> {
        let len = into.len() as u64;
        self.0.uncache(offset, len);
        self.0.read_at(offset, into).map_err(|error| error.to_string())?;
        self.0.uncache(offset, len);
        sleep(Duration::from_secs_f64(len as f64 / SCRUB_BYTES_PER_SECOND));
        Ok(())
    }
}

impl SegmentSource for SlowFile {
    type Error = String;

    fn segments(&mut self) -> Result<Vec<(u64, u64)>, String> {
        self.0.segments()
    }

    fn read(&mut self, _segment: u64, offset: u64, out: &mut [u8]) -> Result<(), String> {
        CheckpointSource::read(self, offset, out)
    }
}
