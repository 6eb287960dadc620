//! Checks waiter queues against a simple model, and the cost of long queues.

use super::*;
use crate::command::testing::Fixture;
use crate::rng::Rng;

const CROWD: u64 = 2_000;

fn reader(ticket: u64) -> Waiter {
    Waiter { core: 0, ticket, awaited: Awaited::Stream }
}

fn group(number: u64) -> Option<Reading> {
    Some(Reading::Group(number.to_be_bytes().into(), None))
}

/// As `Shard::next_served`.
fn next(
    waiters: &mut Waiters,
    key: &[u8],
    after: Place,
    is_met: impl FnMut(&Condition) -> bool,
) -> Option<(Place, Waiter)> {
    let name = (0, Box::from(key));
    let (found, unmet_before) = waiters.search(waiters.queues.get(&name)?, after, is_met);
    waiters.queues.get_mut(&name)?.unmet_before = unmet_before;
    found
}

#[test]
fn waiters_are_found_in_the_order_of_a_plain_list() {
    for seed in 0..200 {
        let (mut rng, mut waiters) = (Rng::new(seed), Waiters::default());
        let mut plain: Vec<(u8, u64, Place, Waiter)> = Vec::new();
        // For each key, a bit for each group.
        let mut met = [0; 2];
        for _ in 0..200 {
            let (key, waiter) = ((rng.next_u64() % 2) as u8, reader(rng.next_u64() % 8));
            let met = &mut met[usize::from(key)];
            match rng.next_u64() % 5 {
                0 | 1 => {
                    let number = rng.next_u64() % 4;
                    waiters.register(0, &[key], waiter, group(number));
                    plain.push((key, number, waiters.last_seq, waiter));
                }
                2 => {
                    waiters.unregister(0, &[key], waiter);
                    plain.retain(|one| (one.0, one.3) != (key, waiter));
                }
                3 => {
                    *met = rng.next_u64();
                    waiters.signal(0, &[key]);
                }
                _ => {}
            }
            let after = rng.next_u64() % (waiters.last_seq + 1);
            let is_met = |number: u64| *met >> number & 1 == 1;
            let first = plain.iter().find(|one| one.0 == key && is_met(one.1) && one.2 > after);
            let judge =
                |condition: &Condition| (0..4).any(|n| is_met(n) && condition.1 == group(n));
            let found = next(&mut waiters, &[key], after, judge);
            assert_eq!(found, first.map(|one| (one.2, one.3)), "seed {seed}");
            let keys = (0..2).filter(|key| plain.iter().any(|one| one.0 == *key)).count();
            assert_eq!(waiters.key_counts(), [keys, keys], "seed {seed}");
        }
        plain.iter().for_each(|(key, .., waiter)| waiters.unregister(0, &[*key], *waiter));
        assert!(waiters.heads.is_empty() && waiters.by_condition.is_empty());
        assert_eq!((waiters.bytes, waiters.by_waiter.len()), (0, 0));
    }
}

/// Counts condition checks while many waiters leave one by one, with a search after each.
fn looks(groups: u64, is_met: bool, wake: fn(&mut Waiters, u16, &[u8])) -> u64 {
    let (mut waiters, mut looks) = (Waiters::default(), 0);
    (0..CROWD).for_each(|n| waiters.register(0, b"k", reader(n), group(n % groups)));
    for ticket in 0..CROWD {
        wake(&mut waiters, 0, b"k");
        let found = next(&mut waiters, b"k", 0, |_| {
            looks += 1;
            is_met
        });
        assert_eq!(found.map(|(_, waiter)| waiter.ticket), is_met.then_some(ticket));
        waiters.unregister(0, b"k", reader(ticket));
    }
    looks
}

#[test]
fn a_crowd_takes_one_look_for_each_waiter() {
    for groups in [1, CROWD] {
        assert_eq!(looks(groups, true, Waiters::signal), CROWD, "{groups} groups are served");
        assert!(looks(groups, false, Waiters::resume) <= CROWD, "{groups} groups give up");
    }
    assert_eq!(looks(1, false, Waiters::signal), CROWD, "changes serve nobody");
}

#[test]
fn a_key_is_ready_once_and_in_the_order_of_its_first_signal() {
    let mut waiters = Waiters::default();
    let keys = || (0..CROWD).map(u64::to_be_bytes);
    for key in keys().chain(keys()) {
        waiters.register(0, &key, Waiter { awaited: Awaited::List, ..reader(1) }, None);
    }
    assert_eq!(waiters.by_waiter.len() as u64, CROWD, "a key that is named twice has one place");
    keys().rev().chain(keys()).for_each(|key| waiters.signal(0, &key));
    keys().rev().for_each(|key| assert_eq!(waiters.next_ready(), Some((0, key.into()))));
    assert!(!waiters.has_ready());
}

/// Otherwise each read or acknowledgement would check the groups of all other readers.
#[test]
fn reads_and_acknowledgements_of_a_group_start_no_search() {
    let mut fixture = Fixture::new(1);
    fixture.run("XGROUP CREATE s g $ MKSTREAM");
    fixture.shards_mut().get_mut(0).unwrap().waiters.register(0, b"s", reader(1), group(1));
    for (command, is_ready) in [
        ("XREADGROUP GROUP g new STREAMS s >", false),
        ("XADD s 1-1 f v", true),
        ("XREADGROUP GROUP g new STREAMS s >", false),
        ("XACK s g 1-1", false),
        ("XGROUP SETID s g 0", true),
    ] {
        fixture.run(command);
        let ready = fixture.shards_mut().get_mut(0).unwrap().waiters.next_ready();
        assert_eq!(ready.is_some(), is_ready, "{command}");
    }
}
