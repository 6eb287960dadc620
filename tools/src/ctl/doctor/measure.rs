//! Times durable overwrites, as the log makes them. The files have no names, so an interrupted run
//! leaves nothing behind.

use std::fs::File;
use std::io::IoSlice;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow, ensure};
use engine::rng::Rng;
use replication::log::limits::BLOCK_BYTES;
use rustix::fs::{OFlags, fcntl_setfl};
use rustix::io::{ReadWriteFlags, pwritev2};

pub(crate) const WRITERS: usize = 16;
const FILE_BYTES: usize = 1 << 20;
/// A server on the same volume must not run out of space.
const FREE_BYTES_MIN: u64 = 3 * (WRITERS * FILE_BYTES) as u64;
const PHASE: Duration = Duration::from_secs(1);

#[derive(Clone, Copy)]
pub(super) struct Speed {
    pub is_direct: bool,
    pub median_us: u64,
    pub p99_us: u64,
    pub writes_per_second: u64,
    pub mb_per_second: u64,
}

impl Speed {
    pub(crate) fn measure(directory: &Path) -> Result<Speed> {
        let files = (0..WRITERS).map(|_| tempfile::tempfile_in(directory));
        let files = files.collect::<Result<Vec<File>, _>>()?;
        let volume = rustix::fs::statvfs(directory)?;
        let has_room = volume.f_blocks == 0 || volume.f_bavail * volume.f_frsize >= FREE_BYTES_MIN;
        ensure!(has_room, "less than {} MiB are free", FREE_BYTES_MIN >> 20);
        // Some volumes compress their data.
        let mut rng = Rng::new(1);
        let noise: Vec<u8> = (0..FILE_BYTES + BLOCK_BYTES).map(|_| rng.next_u64() as u8).collect();
        let data = &noise[noise.as_ptr().align_offset(BLOCK_BYTES)..][..FILE_BYTES];
        let is_direct = files.iter().all(|file| fcntl_setfl(file, OFlags::DIRECT).is_ok());
        files.iter().try_for_each(|file| write(file, data, 0))?;

        let block = &data[..BLOCK_BYTES];
        let mut times_us = time_writes(&files[0], block)?;
        times_us.sort_unstable();
        Ok(Speed {
            is_direct,
            median_us: times_us[times_us.len() / 2],
            p99_us: times_us[times_us.len() * 99 / 100],
            writes_per_second: sustained_rate(&files, block)? as u64,
            mb_per_second: (sustained_rate(&files[..4], data)? * FILE_BYTES as f64 / 1e6) as u64,
        })
    }
}

/// Writes a second, with a thread for each file.
fn sustained_rate(files: &[File], data: &[u8]) -> Result<f64> {
    let rate_of = |file| {
        // A rationed volume allows a burst first.
        time_writes(file, data)?;
        let began = Instant::now();
        Ok(time_writes(file, data)?.len() as f64 / began.elapsed().as_secs_f64())
    };
    std::thread::scope(|scope| {
        let spawn = |file| std::thread::Builder::new().spawn_scoped(scope, move || rate_of(file));
        let threads = files.iter().map(spawn).collect::<Result<Vec<_>, _>>()?;
        threads.into_iter().map(|it| it.join().map_err(|_| anyhow!("a writer panicked"))?).sum()
    })
}

/// Overwrites a file for one phase. Returns the microseconds of each write, at least one.
fn time_writes(file: &File, data: &[u8]) -> Result<Vec<u64>> {
    let (end, mut times_us) = (Instant::now() + PHASE, Vec::new());
    while times_us.is_empty() || Instant::now() < end {
        let began = Instant::now();
        write(file, data, times_us.len() * data.len() % FILE_BYTES)?;
        times_us.push(began.elapsed().as_micros() as u64);
    }
    Ok(times_us)
}

fn write(file: &File, data: &[u8], offset: usize) -> Result<()> {
    let written = pwritev2(file, &[IoSlice::new(data)], offset as u64, ReadWriteFlags::DSYNC)?;
    ensure!(written == data.len(), "the volume took only part of a write");
    Ok(())
}
