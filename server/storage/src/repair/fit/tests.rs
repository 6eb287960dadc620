use replication::ids::CoreId;

use super::*;

fn step(incarnation: u64, shard: u16, index: u64, what: What) -> Step {
    Step { incarnation: Incarnation(incarnation), shard: ShardId(shard), index: Index(index), what }
}

fn plain(shard: u16, index: u64) -> Step {
    step(1, shard, index, What::Entry(None))
}

/// The entry of `shard` in a transaction over entries given by shard and index.
fn part(shard: u16, counter: u64, parts: &[(u16, u64)]) -> Step {
    let participants = parts.iter().map(|(shard, index)| {
        let (shard, index) = (ShardId(*shard), Index(*index));
        Participant { shard, index }
    });
    let participants: Box<[Participant]> = participants.collect();
    let node = 1;
    let incarnation = Incarnation(1);
    let core = CoreId(0);
    let id = TransactionId { node, incarnation, core, counter };
    let transaction = Transaction { id, participants };
    let index = transaction.index_in(ShardId(shard)).unwrap();
    step(1, shard, index.0, What::Entry(Some(Box::new(transaction))))
}

/// The kept length of each log.
fn fitted(logs: Vec<Vec<Step>>, bases: &[u64]) -> Result<Vec<usize>, Unfit> {
    let mut logs: Vec<_> = logs.into_iter().map(Steps::new).collect();
    let bases: Vec<_> = bases.iter().copied().map(Index).collect();
    fit(&mut logs, &bases, true)?;
    Ok(logs.iter().map(|log| log.kept).collect())
}

#[test]
fn whole_logs_stay_as_they_are() {
    let both = [(0, 2), (1, 1)];
    let logs = vec![vec![plain(0, 1), part(0, 1, &both)], vec![part(1, 1, &both), plain(1, 2)]];
    assert_eq!(fitted(logs, &[0, 0]), Ok(vec![2, 2]));
}

/// The end of log 0 is lost: log 1 is truncated, which drops another transaction from log 0.
#[test]
fn logs_go_back_until_no_transaction_is_half_there() {
    let early = [(0, 1), (1, 1)];
    let lost = [(0, 3), (1, 2)];
    let late = [(0, 2), (1, 3)];
    let first = vec![part(0, 1, &early), part(0, 3, &late)];
    let second = vec![part(1, 1, &early), part(1, 2, &lost), part(1, 3, &late), plain(1, 4)];
    assert_eq!(fitted(vec![first, second], &[0, 0]), Ok(vec![1, 1]));
}

#[test]
fn any_lost_end_leaves_whole_transactions_alone() {
    let mut logs = vec![Vec::new(), Vec::new(), Vec::new()];
    for round in 0..20u64 {
        let parts = [(0, round + 1), (1, round + 1), (2, round + 1)];
        let suppressed = (round % 4) as usize;
        for shard in 0..3u16 {
            logs[usize::from(shard)].push(match suppressed < 3 {
                true => part(shard, round, &parts),
                false => plain(shard, round + 1),
            });
        }
    }
    for core in 0..3 {
        for left in 0..20 {
            let mut logs = logs.clone();
            logs[core].truncate(left);
            let kept = fitted(logs.clone(), &[0, 0, 0]).unwrap();
            assert_eq!(kept[core], left, "what is whole stays");
            for (log, kept) in logs.iter().zip(&kept) {
                let lost = log[..*kept].iter().filter(|step| match &step.what {
                    What::Entry(Some(_)) => step.index.0 as usize > left,
                    _ => false,
                });
                assert_eq!(lost.count(), 0, "core {core}, {left} left");
            }
        }
    }
}

#[test]
fn what_a_start_has_cut_is_not_looked_at() {
    let half = [(0, 5), (1, 1)];
    let void = |index| step(2, 1, index, What::Void { from: Index(1) });
    let second = vec![part(1, 1, &half), void(2), step(2, 1, 3, What::Entry(None))];
    assert_eq!(fitted(vec![vec![plain(0, 1)], second], &[0, 0]), Ok(vec![1, 3]));
}

#[test]
fn a_log_ends_where_a_shard_lacks_what_came_before() {
    // Shard 0 has moved to the second log, and the first one has lost entry 2.
    let moved = vec![plain(1, 1), step(2, 0, 3, What::Entry(None)), plain(1, 2)];
    assert_eq!(fitted(vec![vec![plain(0, 1)], moved.clone()], &[0, 0]), Ok(vec![1, 1]));
    assert_eq!(fitted(vec![vec![plain(0, 1)], moved], &[2, 0]), Ok(vec![1, 3]));
    let headless = Unfit::Headless { shard: ShardId(0), first: Index(2) };
    assert_eq!(fitted(vec![vec![plain(0, 2)]], &[0]), Err(headless));
}

#[test]
fn a_checkpoint_with_a_half_is_named_wherever_the_log_ends() {
    let (lost, earlier) = ([(0, 2), (1, 3)], [(0, 3), (2, 1)]);
    let first = vec![plain(0, 1)];
    let second = vec![plain(1, 1), part(2, 1, &earlier), plain(1, 2), part(1, 2, &lost)];
    let too_new = Unfit::TooNew([ShardId(1)].into());
    assert_eq!(fitted(vec![first.clone(), second.clone()], &[0, 3, 0]), Err(too_new));
    assert_eq!(fitted(vec![first.clone(), second.clone()], &[0, 1, 0]), Ok(vec![1, 1]));
    // The part that no log has is in a checkpoint.
    assert_eq!(fitted(vec![first, second], &[3, 3, 0]), Ok(vec![1, 4]));
}
