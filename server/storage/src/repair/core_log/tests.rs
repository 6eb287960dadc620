use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::FileExt;

use replication::cipher::Keyring;
use replication::ids::Incarnation;
use replication::ids::Term;
use replication::log::limits::SEGMENT_BYTES_MIN;
use replication::log::{EntryRef, FollowerRetention, LogOperation, LogWriter};
use runtime::disk::segment_path;

use super::*;
use crate::repair::fit::fit;

const IDENTITY: LogIdentity = LogIdentity { cluster: 7, node: 1, core: 0 };
const SHARD: ShardId = ShardId(0);

/// Executes the log's pending operations in a directory.
fn carry_out(log: &mut LogWriter, directory: &Path) {
    while let Some(operation) = log.poll_operation() {
        match operation {
            LogOperation::Write { id, segment, offset, buffer } => {
                let file = OpenOptions::new().write(true).open(segment_path(directory, segment));
                file.unwrap().write_all_at(buffer.bytes(), offset).unwrap();
                log.on_write_done(id, buffer, Ok(())).unwrap();
            }
            LogOperation::PrepareSegment { number, header, size_bytes, recycle, .. } => {
                let path = segment_path(directory, number);
                match recycle {
                    Some(old) => {
                        fs::rename(segment_path(directory, old), &path).unwrap();
                        let file = OpenOptions::new().write(true).open(&path).unwrap();
                        file.write_all_at(header.bytes(), 0).unwrap();
                    }
                    None => create_segment(directory, number, header.bytes(), size_bytes).unwrap(),
                }
                log.on_segment_ready(number, Ok(())).unwrap();
            }
            LogOperation::RemoveSegment { number } => {
                remove_file(&segment_path(directory, number)).unwrap();
                log.on_segment_removed();
            }
        }
    }
}

fn append(log: &mut LogWriter, directory: &Path, indexes: std::ops::RangeInclusive<u64>) {
    for index in indexes {
        let (index, decided, payload) = (Index(index), Index(index - 1), &[b'x'; 5000]);
        let shard = SHARD;
        let term = Term(1);
        let transaction = None;
        log.append(EntryRef { shard, term, index, decided, transaction, payload });
        carry_out(log, directory);
    }
}

/// Recovers the log's tail and entries.
fn read_back(directory: &Path) -> (Tail, Vec<u64>) {
    let (mut source, mut found) = (SegmentFiles::list(directory).unwrap(), Vec::new());
    let tail = recover(&mut source, IDENTITY, &Keyring::default(), &mut |entry| {
        found.push(entry.index.0);
        Ok(())
    });
    (tail.unwrap(), found)
}

fn zeros(path: &Path, from: u64) {
    truncate(path, from, SEGMENT_BYTES_MIN).unwrap();
}

/// After any loss of a segment, the log keeps at least the earlier entries, and all entries if a
/// checkpoint covers the loss.
#[test]
fn a_log_that_lost_any_segment_goes_on() {
    const LAST: u64 = 150;
    const BASE: Index = Index(110);
    let written = tempfile::tempdir().unwrap();
    let tail = Tail::default();
    let mut log =
        LogWriter::new(IDENTITY, &Keyring::default(), SEGMENT_BYTES_MIN, tail, Incarnation(1));
    for round in 0..LAST / 10 {
        append(&mut log, written.path(), round * 10 + 1..=round * 10 + 10);
        let covered = Index((round * 10).min(BASE.0 - 40));
        log.release_segments(&|_| covered, &FollowerRetention::NOBODY);
        carry_out(&mut log, written.path());
    }
    let (whole, _) = read_back(written.path());
    let lasts: BTreeMap<_, _> =
        whole.uses.iter().map(|used| (used.number, used.lasts[0].1.0)).collect();
    assert!(whole.uses.len() > 4 && whole.uses[0].number > 1 && whole.newest > whole.segment);

    type Harm = fn(&Path);
    let harms: [Harm; 5] = [
        |path| fs::remove_file(path).unwrap(),
        |path| fs::write(path, "").unwrap(),
        |path| zeros(path, BLOCK_BYTES as u64),
        |path| zeros(path, SEGMENT_BYTES_MIN / 8),
        |path| {
            let file = OpenOptions::new().write(true).open(path).unwrap();
            file.write_all_at(&[7; BLOCK_BYTES], BLOCK_BYTES as u64).unwrap();
        },
    ];
    for harmed in list_segments(written.path()).unwrap() {
        for (place, harm) in harms.iter().enumerate() {
            let shown = format!("harm {place} to {} of {lasts:?}", harmed.number);
            let copy = tempfile::tempdir().unwrap();
            for file in list_segments(written.path()).unwrap() {
                fs::copy(&file.path, segment_path(copy.path(), file.number)).unwrap();
            }
            harm(&segment_path(copy.path(), harmed.number));
            let (log, steps) =
                CoreLog::read(copy.path(), IDENTITY, &Keyring::default(), &[BASE]).unwrap();
            let mut steps = [steps];
            fit(&mut steps, &[BASE], true).unwrap();
            if !log.damage.is_empty() || steps[0].kept < steps[0].all.len() {
                log.truncate_at(log.end(&steps[0]).unwrap()).unwrap();
                log.renew_release(&[(SHARD, BASE)]).unwrap();
            }
            let (tail, found) = read_back(copy.path());
            let reached = found.last().copied().unwrap_or_default().max(BASE.0);
            let before = lasts.get(&(harmed.number - 1)).copied().unwrap_or_default();
            let covered = lasts.get(&harmed.number).is_none_or(|last| *last <= BASE.0);
            assert!(reached >= if covered { LAST } else { before }, "{reached}: {shown}");

            let mut log = LogWriter::new(
                IDENTITY,
                &Keyring::default(),
                SEGMENT_BYTES_MIN,
                tail,
                Incarnation(2),
            );
            append(&mut log, copy.path(), reached + 1..=reached + 40);
            let (_, found) = read_back(copy.path());
            let behind: Vec<_> = found.into_iter().filter(|index| *index > BASE.0).collect();
            assert_eq!(behind, (BASE.0 + 1..=reached + 40).collect::<Vec<_>>(), "{shown}");
        }
    }
}
