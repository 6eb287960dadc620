//! Tests stale disks and impossible messages: no peer crashes, and the stale node detects its loss.

use raft::eraftpb::Snapshot;

use super::disk::Disk;
use super::world::{TICK_NS, World};
use super::*;

/// Rolls a follower's disk back past acknowledged entries. Returns the loss that it reports.
fn put_back(seed: u64) -> Result<Option<LogLoss>, String> {
    let mut world = World::working(seed)?;
    let leader = *world.leaders.values().last().unwrap();
    let other = (1..=3).find(|id| *id != leader).unwrap();
    let old = world.nodes[&other].disk.clone();
    let until = world.acknowledged + 30;
    while world.acknowledged < until {
        world.step()?;
    }
    world.run_for(3 * TICK_NS)?;
    world.crash(other);
    world.nodes.get_mut(&other).unwrap().disk = Disk { under_way: VecDeque::new(), ..old };
    world.start(other);
    let until = world.acknowledged + 30;
    while world.acknowledged < until {
        world.step()?;
    }
    Ok(world.nodes[&other].group.as_ref().and_then(Group::loss))
}

#[test]
fn a_node_with_an_older_disk_notices_and_nobody_ends() {
    for seed in 0..40 {
        let loss = put_back(seed).unwrap();
        let is_own = matches!(loss, Some(LogLoss::Own { has, confirmed, .. }) if has < confirmed);
        assert!(is_own, "seed {seed}: {loss:?}");
    }
    let found = (0..40).any(|seed| {
        plant(Some(Fault::LossUnnoticed));
        let ended = failure(|| put_back(seed));
        plant(None);
        ended.is_some_and(|text| text.contains("out of range"))
    });
    assert!(found, "the rule does not matter");
}

/// One follower misses entries, and the other loses them. Returns the world and the old leader,
/// which has lost its majority meanwhile.
fn lose_at_quorum(seed: u64) -> Result<(World, u64), String> {
    let mut world = World::working(seed)?;
    let leader = *world.leaders.values().last().unwrap();
    let [forgetful, lagging] = [leader % 3 + 1, (leader + 1) % 3 + 1];
    let old = world.nodes[&forgetful].disk.clone();
    world.crash(lagging);
    let until = world.acknowledged + 30;
    while world.acknowledged < until {
        world.step()?;
    }
    world.crash(forgetful);
    // The leader steps down, and its delayed messages are dropped.
    world.run_for(5 * CONFIG.election_ticks as u64 * TICK_NS)?;
    world.nodes.get_mut(&forgetful).unwrap().disk = Disk { under_way: VecDeque::new(), ..old };
    [forgetful, lagging].into_iter().for_each(|id| world.start(id));
    Ok((world, leader))
}

#[test]
fn a_node_with_an_older_disk_elects_only_the_newest_log() {
    let run = |seed| {
        let (mut world, leader) = lose_at_quorum(seed)?;
        let terms = world.leaders.len();
        world.run_for(5 * CONFIG.election_ticks as u64 * TICK_NS)?;
        assert!(world.leaders.len() > terms && world.leaders.values().last() == Some(&leader));
        Ok(())
    };
    (0..40).for_each(|seed| assert_eq!(failure(|| run(seed)), None, "seed {seed}"));
    let fails = |seed| Fault::VotesWithoutSurvey.plant_in(|| failure(|| run(seed)).is_some());
    assert!((0..40).any(fails), "the rule does not matter");
}

#[test]
fn a_leader_does_not_send_again_what_a_node_has_confirmed() {
    let mut world = World::working(1).unwrap();
    let leader = *world.leaders.values().last().unwrap();
    let group = world.nodes.get_mut(&leader).unwrap().group.as_mut().unwrap();
    let progress = |group: &Group, id| group.raft.raft.prs().get(id).unwrap().clone();
    let from = (1..=3).find(|id| *id != leader && progress(group, *id).matched > 1).unwrap();
    for _ in 0..3 {
        let (index, term) = (progress(group, from).next_idx - 1, group.term().0);
        let mut denial = Message { from, to: leader, term, index, reject: true, ..Message::new() };
        denial.set_msg_type(MessageType::MsgAppendResponse);
        group.receive(&denial.write_to_bytes().unwrap(), |_| true).unwrap();
        assert!(progress(group, from).next_idx > progress(group, from).matched);
    }
}

#[test]
fn what_cannot_be_is_refused() {
    let world = || World::working(1).unwrap();
    let leader = *world().leaders.values().last().unwrap();
    let follower = (1..=3).find(|id| *id != leader).unwrap();
    let entries = |indexes: &[u64]| {
        let entry = |index: &u64| raft::eraftpb::Entry { index: *index, ..Default::default() };
        indexes.iter().map(entry).collect::<Vec<_>>().into()
    };
    let said = |kind: MessageType, message: Message| {
        let mut message = message;
        message.set_msg_type(kind);
        message
    };
    let far = 1 << 40;
    let cases = [
        (follower, said(MessageType::MsgHeartbeat, Message { commit: far, ..Message::default() })),
        (follower, said(MessageType::MsgPropose, Message::default())),
        (
            follower,
            said(
                MessageType::MsgSnapshot,
                Message {
                    snapshot: protobuf::SingularPtrField::some(Snapshot::default()),
                    ..Message::default()
                },
            ),
        ),
        (
            leader,
            said(MessageType::MsgAppendResponse, Message { index: far, ..Message::default() }),
        ),
        (leader, said(MessageType::MsgPropose, Message::default())),
    ];
    for (to, mut message) in cases {
        let mut world = world();
        let group = world.nodes.get_mut(&to).unwrap().group.as_mut().unwrap();
        message.from = if to == leader { follower } else { leader };
        message.to = to;
        message.term = group.term().0;
        let shown = format!("{message:?}");
        let refused = group.receive(&message.write_to_bytes().unwrap(), |_| true).is_err();
        assert!(refused || group.loss().is_some(), "{shown}");
    }
    let mut world = world();
    let group = world.nodes.get_mut(&follower).unwrap().group.as_mut().unwrap();
    let last = group.last();
    let (index, term) = (last.0, group.term_of(last).unwrap());
    for indexes in [[index + 2, index + 3], [index + 1, index + 3], [1, 2]] {
        let mut message = Message { index, entries: entries(&indexes), ..Message::default() };
        message.set_msg_type(MessageType::MsgAppend);
        message.from = leader;
        message.to = follower;
        message.term = group.term().0;
        message.log_term = term.0;
        group.last_reported_conflict = (0, 0);
        assert!(group.receive(&message.write_to_bytes().unwrap(), |_| true).is_err());
    }
}
