//! Fuzzes log recovery on images from a real [`LogWriter`](replication::log::LogWriter). Crashes
//! tear only in-flight writes: recovery returns all acknowledged entries, and only written ones.
//! After other corruption it fails or returns a prefix, with at least all that an intact last write
//! records as durable. It never panics, uses memory and reads in proportion to the files, and
//! leaves a log that accepts appends.
//!
//! - [`history`]: runs and crashes. [`disk`]: the files. [`damage`]: other corruption.

mod damage;
mod disk;
mod history;

use disk::recover_all;
use engine::rng::Rng;
use history::{Entry, History};

pub fn case(seed: u64) {
    let mut rng = Rng::new(seed);
    let mut history = History::new();
    for _ in 0..1 + rng.below(4) {
        history.run(&mut rng);
        history.end(&mut rng);
        check_after_crash(&history);
    }
    if rng.below(3) > 0 {
        check_after_damage(&mut rng, &history);
    }
}

/// Checks what must survive any crash.
fn check_after_crash(history: &History) {
    let mut disk = history.disk.clone();
    let found = recover_all(&mut disk);
    disk.check_reads();
    let (entries, _) = found.unwrap_or_else(|error| panic!("a crash looks like damage: {error}"));
    let acknowledged = history.certain();
    assert!(
        entries.len() >= acknowledged,
        "of {acknowledged} acknowledged there are {}",
        entries.len()
    );
    assert!(is_prefix(&entries, history.written()), "something else is there than was written");
}

fn check_after_damage(rng: &mut Rng, history: &History) {
    let mut disk = history.disk.clone();
    let mut is_last_write_intact = true;
    for _ in 0..1 + rng.below(3) {
        is_last_write_intact &= damage::damage(rng, &mut disk, history);
    }
    let found = recover_all(&mut disk);
    disk.check_reads();
    let Ok((entries, tail)) = found else { return };
    let written = history.timelines().any(|timeline| is_prefix(&entries, timeline));
    assert!(written, "what is there was never written like this");
    let marked_durable = history.witnessed();
    let recovered = entries.len();
    if is_last_write_intact {
        assert!(
            recovered >= marked_durable,
            "of {marked_durable} known to be durable there are {recovered}"
        );
        let durable = &history.written()[..marked_durable];
        assert!(is_prefix(durable, &entries), "a stale entry is there");
    }
    // The recovered log must accept appends.
    let (after, added) = history::go_on(rng, disk, &entries, tail);
    assert_eq!(after, added, "what was written behind it is there");
}

fn is_prefix(entries: &[Entry], all: &[Entry]) -> bool {
    entries.len() <= all.len()
        && entries.iter().zip(all).all(|(entry, other)| is_same(entry, other))
}

/// Whether the log's checksum cannot tell two entries apart. Payloads contain forged records with
/// their own CRC32C, and swapping one such block for another leaves the enclosing checksum
/// unchanged (`FORMAT.md`).
fn is_same(entry: &Entry, other: &Entry) -> bool {
    let head = |e: &Entry| (e.shard, e.index, e.payload.len());
    let crc = |e: &Entry| crc32c::crc32c(&e.payload);
    head(entry) == head(other) && (entry.payload == other.payload || crc(entry) == crc(other))
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_few_hundred_cases() {
        (0..300).for_each(super::case);
    }
}
