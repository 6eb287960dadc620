//! Recoveries that resume from a summary, compared with those that read everything.

use super::*;
use crate::group::Members;
use crate::log::summary::{IsCovered, LogSummary};

/// Each shard's checkpoint index.
type Bases = [u64; 2];

fn covers(bases: Bases) -> impl Fn(ShardId, Index) -> bool {
    move |shard, index| index.0 <= bases[usize::from(shard.0)]
}

/// The uncovered records, the number of covered ones that were read, and the tail.
fn read(disk: &mut Disk, bases: Bases, summary: Option<LogSummary>) -> (Vec<String>, usize, Tail) {
    let is_covered = covers(bases);
    let mut records = Vec::new();
    let mut covered_count = 0;
    let covered = (&is_covered as IsCovered<'_>, summary);
    let tail = recover_uncovered(disk, IDENTITY, &Keyring::default(), covered, &mut |entry, _| {
        let is_membership = matches!(entry.content, Content::Members { .. });
        match is_covered(entry.shard, Index(entry.index.0 + u64::from(is_membership))) {
            true => covered_count += 1,
            false => records.push(format!("{:?}", (entry.shard, entry.index, is_membership))),
        }
        Ok(())
    });
    (records, covered_count, tail.unwrap())
}

fn summarize(run: &Run, bases: Bases) -> Option<LogSummary> {
    let summary = run.writer.summarize(&covers(bases), Lsn(0), std::iter::empty())?;
    let decoded = LogSummary::decode(summary.encode().bytes());
    assert_eq!(decoded.as_ref(), Some(&summary));
    decoded
}

fn write_log(first_byte: u8) -> Run {
    let (mut run, _) = Run::start(Disk::default());
    run.writer.append_vote(ShardId(1), Vote { term: Term(2), voted_for: Some(NodeId(9)) });
    for number in 0..30u8 {
        run.append(
            u16::from(number % 2),
            vec![first_byte + number; 9_000 + 997 * usize::from(number)],
        );
        if number == 21 {
            let position = (Term(1), Index(run.indexes[1]));
            run.writer.append_members(ShardId(1), position, &Members::default(), false);
        }
        run.settle();
    }
    run
}

#[test]
fn resumed_recovery_equals_a_whole_one_for_any_checkpoints() {
    let mut run = write_log(0);
    let all_bases = || (0..=15).step_by(3).flat_map(|a| [0, 5, 11, 15].map(|b| [a, b]));
    let summaries = Vec::from_iter(all_bases().filter_map(|bases| summarize(&run, bases)));
    // Releases that follow a summary remove segments that it names.
    for released in [0, 3] {
        run.writer.release_segments(&|_| Index(released), &FollowerRetention::NOBODY);
        run.settle();
        let mut skipping_count = 0;
        for bases in all_bases().filter(|bases| bases.iter().all(|base| *base >= released)) {
            let (records, covered_count, whole) = read(&mut run.disk, bases, None);
            for summary in &summaries {
                let resumed = read(&mut run.disk, bases, Some(summary.clone()));
                let (runs, kept) = (whole.runs.clone(), whole.kept.clone());
                assert_eq!(resumed.0, records);
                for (shard, index) in
                    (0..2).flat_map(|it| (1..=15).map(move |at| (ShardId(it), at)))
                {
                    let segment =
                        |runs: &SparseIndex| Some(runs.place_of(shard, Index(index))?.segment);
                    assert_eq!(segment(&resumed.2.runs), segment(&runs));
                }
                assert_eq!(Tail { runs, kept, ..resumed.2 }, whole);
                skipping_count += usize::from(resumed.1 < covered_count);
            }
        }
        assert!(skipping_count > 10, "{skipping_count}");
    }
}

#[test]
fn summary_of_another_history_or_a_damaged_one_is_ignored() {
    let (summary, mut other) = (summarize(&write_log(0), [15, 15]).unwrap(), write_log(1));
    let file = summary.encode();
    assert_eq!(
        read(&mut other.disk, [15, 15], Some(summary)),
        read(&mut other.disk, [15, 15], None)
    );
    let len = file.bytes().iter().rposition(|byte| *byte != 0).unwrap();
    for at in 0..=len {
        let mut damaged = file.bytes().to_vec();
        damaged[at] ^= 4;
        assert_eq!([&damaged[..], &file.bytes()[..at]].map(LogSummary::decode), [None, None]);
    }
}
