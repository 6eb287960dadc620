//! Tests of a group's invariants, on several nodes and on one.

mod activity;
mod disk;
mod loss;
mod notices;
mod promise;
mod world;

use faults::plant;
use world::{CONFIG, NODES, Node, TICK_NS, World};

use super::*;
use crate::group::lease::LeaseLength;

/// The faults of Raft groups.
const OF_GROUPS: [Fault; 8] = [
    Fault::GroupAnswersBeforeSync,
    Fault::LearnerCounted,
    Fault::VoteAtOnce,
    Fault::PromiseForgotten,
    Fault::FullLeaseCutShort,
    Fault::LeaseKept,
    Fault::LeaseForEver,
    Fault::MessagesJoined,
];

fn run(seed: u64) -> Result<World, String> {
    let mut world = World::new(seed);
    world.run(6_000)?;
    world.heal()?;
    Ok(world)
}

/// One follower restarts repeatedly. The other is up to date but cut off from the leader, and
/// requests its vote.
fn run_restarts(seed: u64) -> Result<World, String> {
    let mut world = World::working(seed)?;
    let leader = *world.leaders.values().last().unwrap();
    let others: Vec<u64> = (1..=3).filter(|id| *id != leader).collect();
    world.left_alone = Some(leader);
    world.run_for(5 * TICK_NS)?;
    world.calm = false;
    world.cut = [(leader, others[1]), (others[1], leader)].into();
    for _ in 0..60 {
        world.crash(others[0]);
        world.start(others[0]);
        let for_ns = TICK_NS + world.chance.below(2 * TICK_NS);
        world.run_for(for_ns)?;
    }
    Ok(world)
}

/// A leader starts a transfer, and then receives no messages.
fn run_hand_overs(seed: u64) -> Result<World, String> {
    let mut world = World::working(seed)?;
    world.calm = false;
    for _ in 0..10 {
        let nodes = world.nodes.iter();
        let leads = |node: &Node| node.group.as_ref().is_some_and(|g| g.role() == Role::Leader);
        let leader = nodes.filter(|(_, node)| leads(node)).map(|(id, _)| *id).next_back();
        if let Some(leader) = leader {
            let to = 1 + world.chance.below(3);
            world.hand_over(to);
            world.carry_out(leader)?;
            world.cut = (1..=NODES).map(|from| (from, leader)).collect();
        }
        world.run_for(12 * TICK_NS)?;
        world.cut.clear();
        world.run_for(12 * TICK_NS)?;
    }
    Ok(world)
}

/// The leader repeatedly falls silent for about an election timeout.
fn run_standstills(seed: u64) -> Result<World, String> {
    let mut world = World::working(seed)?;
    world.calm = false;
    for _ in 0..40 {
        let leader = *world.leaders.values().last().unwrap();
        world.cut = (1..=NODES).map(|to| (leader, to)).collect();
        let for_ns = world.chance.below(22 * TICK_NS);
        world.run_for(for_ns)?;
        let deaf = 1 + world.chance.below(3);
        world.cut = [(deaf, leader)].into();
        world.run_for(10 * TICK_NS)?;
        world.cut.clear();
        world.run_for(12 * TICK_NS)?;
    }
    Ok(world)
}

/// Few entries stay in memory, so followers catch up from disk or a checkpoint.
fn run_forgetful(seed: u64) -> Result<World, String> {
    let mut world = World::new(seed);
    world.memory_bytes = 1 << (7 + seed % 6);
    world.run(6_000)?;
    world.heal()?;
    Ok(world)
}

/// Polls are rare, so batches mix several kinds of messages.
fn run_long_turns(seed: u64) -> Result<World, String> {
    let mut world = World::new(seed);
    world.long_turns = true;
    world.run(6_000)?;
    world.heal()?;
    Ok(world)
}

type Scenario = fn(u64) -> Result<World, String>;

/// The text of a run's violation or panic.
fn failure<T>(run: impl FnOnce() -> Result<T, String> + std::panic::UnwindSafe) -> Option<String> {
    std::panic::catch_unwind(run).map_or_else(
        |panic| {
            let text = panic.downcast_ref::<String>().map(String::as_str);
            Some(text.or(panic.downcast_ref::<&str>().copied()).unwrap_or_default().to_owned())
        },
        Result::err,
    )
}

/// The first seed whose failure contains `expected`.
fn violation(scenario: Scenario, expected: &str) -> Option<u64> {
    (0..2_000).find(|seed| {
        let text = failure(|| scenario(*seed)).inspect(|text| println!("seed {seed}: {text:.200}"));
        text.is_some_and(|text| text.contains(expected))
    })
}

#[test]
fn nothing_acknowledged_is_lost_and_no_read_is_stale() {
    let mut acknowledged = 0;
    let mut lease_reads = 0;
    let mut reads = 0;
    for seed in 0..60 {
        let world = run(seed).unwrap_or_else(|what| panic!("seed {seed}: {what}"));
        acknowledged += world.acknowledged;
        lease_reads += world.lease_reads;
        reads += world.reads_done;
    }
    assert!(acknowledged > 5_000, "{acknowledged} entries were acknowledged");
    assert!(lease_reads > 50_000, "{lease_reads} times a lease was held");
    assert!(reads > 1_000, "{reads} reads were confirmed");
}

/// The crate's `batch_append` fails this test (see `outgoing`).
#[test]
fn what_leaves_together_is_right_one_by_one() {
    let mut acknowledged = 0;
    for seed in 0..60 {
        let world = run_long_turns(seed).unwrap_or_else(|what| panic!("seed {seed}: {what}"));
        acknowledged += world.acknowledged;
    }
    assert!(acknowledged > 5_000, "{acknowledged} entries were acknowledged");
}

#[test]
fn what_memory_has_forgotten_comes_from_the_disk() {
    let mut from_disk = 0;
    let mut installed = 0;
    let mut acknowledged = 0;
    for seed in 0..60 {
        let world = run_forgetful(seed).unwrap_or_else(|what| panic!("seed {seed}: {what}"));
        from_disk += world.from_disk;
        installed += world.installed;
        acknowledged += world.acknowledged;
    }
    println!("{from_disk} entries from disks, {installed} checkpoints, {acknowledged} done");
    assert!(acknowledged > 5_000, "{acknowledged} entries were acknowledged");
    assert!(from_disk > 1_000, "{from_disk} entries came from a disk");
    assert!(installed > 20, "{installed} checkpoints were installed");
}

/// A follower is away, much is written, it comes back: the log is enough.
#[test]
fn who_was_away_needs_no_checkpoint_while_the_log_goes_back_far_enough() {
    for seed in 0..20 {
        let mut world = World::working(seed).unwrap();
        world.memory_bytes = 500;
        let leader = *world.leaders.values().last().unwrap();
        let away = (1..=3).find(|id| *id != leader).unwrap();
        world.crash(away);
        let (before, installed) = (world.acknowledged, world.installed);
        while world.acknowledged < before + 100 {
            world.step().unwrap();
        }
        world.start(away);
        let goal = world.acknowledged;
        let last_of = |world: &World| world.nodes[&away].group.as_ref().unwrap().committed().0;
        for _ in 0..100_000 {
            world.step().unwrap();
            if last_of(&world) >= goal {
                break;
            }
        }
        assert!(last_of(&world) >= goal, "seed {seed}: {} of {goal}", last_of(&world));
        assert_eq!(world.installed, installed, "seed {seed}");
        assert!(world.from_disk > 80, "seed {seed}: {} entries", world.from_disk);
    }
}

#[test]
fn a_lease_outlives_restarts_of_who_confirmed_it() {
    for seed in 0..60 {
        run_restarts(seed).unwrap_or_else(|what| panic!("seed {seed}: {what}"));
    }
}

#[test]
fn no_lease_is_left_where_leadership_was_handed_over() {
    for seed in 0..60 {
        run_hand_overs(seed).unwrap_or_else(|what| panic!("seed {seed}: {what}"));
    }
}

#[test]
fn a_leader_that_stood_still_has_no_lease_beside_another() {
    for seed in 0..60 {
        run_standstills(seed).unwrap_or_else(|what| panic!("seed {seed}: {what}"));
    }
}

#[test]
fn planted_faults_are_found() {
    for fault in OF_GROUPS {
        let (scenario, expected): (Scenario, _) = match fault {
            Fault::VoteAtOnce => (run_restarts, "holds a lease"),
            Fault::LeaseKept => (run_hand_overs, "holds a lease"),
            Fault::MessagesJoined => (run_long_turns, "is said to stand behind"),
            Fault::GroupAnswersBeforeSync => (run, ", was (Term("),
            Fault::LearnerCounted => (run, "no progress"),
            _ => (run, "holds a lease"),
        };
        plant(Some(fault));
        let found = match fault {
            // Random runs miss this bug: three messages have to cross.
            Fault::PromiseForgotten => promise::leads_beside_a_lease().then_some(0),
            Fault::FullLeaseCutShort => {
                promise::lose_links(LeaseLength::Full).is_none().then_some(0)
            }
            _ => violation(scenario, expected),
        };
        plant(None);
        assert!(found.is_some(), "{fault:?} was not found");
        println!("{fault:?}: seed {found:?}");
    }
}

#[test]
fn a_single_node_commits_what_is_durable() {
    let base =
        SnapshotMeta { index: 1, term: 1, members: Members::of_voters([NodeId(1)]), ended: None };
    let applied = Index(base.index);
    let start = GroupStart { base, applied, ..GroupStart::default() };
    let mut group = Group::new(NodeId(1), CONFIG, start, 7).unwrap();
    group.campaign().unwrap();
    while let Some(work) = group.poll() {
        group.on_durable(work.number);
    }
    assert_eq!(group.role(), Role::Leader);
    let index = group.propose(Bytes::from_static(b"x")).unwrap();
    let work = group.poll().unwrap();
    assert!(work.entries.iter().any(|entry| entry.index == index && &entry.payload[..] == b"x"));
    assert!(group.committed() < index);
    group.on_durable(work.number);
    assert_eq!(group.committed(), index);
}

/// A timeout, the host and a former leader can each start the election.
#[test]
fn a_sole_voter_campaigns_only_once_its_log_is_durable() {
    let time_out = |group: &mut Group| {
        (1..=20 * CONFIG.election_ticks as u64).for_each(|tick| group.tick(tick * TICK_NS));
    };
    let campaign = |group: &mut Group| _ = group.campaign();
    let receive_timeout_now = |group: &mut Group| {
        let mut message = Message::default();
        message.set_msg_type(MessageType::MsgTimeoutNow);
        message.from = 2;
        message.to = 1;
        message.term = group.term().0;
        group.receive(&message.write_to_bytes().unwrap(), |_| true).unwrap();
    };
    for start_election in [time_out, campaign, receive_timeout_now] {
        let members = Members { learners: vec![NodeId(2)], ..Members::of_voters([NodeId(1)]) };
        let base = SnapshotMeta { index: 1, term: 1, members, ended: None };
        let start = GroupStart { applied: Index(base.index), base, ..GroupStart::default() };
        let mut group = Group::new(NodeId(1), CONFIG, start, 7).unwrap();
        group.campaign().unwrap();
        said(&mut group, NodeId(2));
        let index = group.propose(Bytes::from_static(b"x")).unwrap();
        let slow_write = group.poll().unwrap().number;
        group.resign();

        start_election(&mut group);
        while group.poll().is_some() {}
        assert_eq!(group.role(), Role::Follower);

        group.on_durable(slow_write);
        start_election(&mut group);
        said(&mut group, NodeId(2));
        assert_eq!(group.role(), Role::Leader);
        assert!(group.committed() > index);
    }
}

/// The host finds a file at the vacant replica's position, but that file has no data.
#[test]
fn a_vacant_replica_installs_no_checkpoint_at_its_own_position() {
    let own = NodeId(2);
    let leader = NodeId(1);
    let position = 220;
    let members = Members { is_vacant: true, ..Members::of_voters([leader]) };
    let base = SnapshotMeta { index: position, term: 1, members, ended: None };
    let start = GroupStart { applied: Index(position), base, ..GroupStart::default() };
    let mut group = Group::new(own, CONFIG, start, 7).unwrap();
    let mut receive = |kind, index| {
        let members = Members { learners: vec![own], ..Members::of_voters([leader]) };
        let mut message = Message::default();
        message.set_msg_type(kind);
        message.from = leader.0;
        message.to = own.0;
        message.term = 2;
        message.set_snapshot(SnapshotMeta { index, term: 1, members, ended: None }.to_snapshot());
        group.receive(&message.write_to_bytes().unwrap(), |_| true).unwrap();
        let (_, replies) = said(&mut group, leader);
        let requested = replies.iter().map(|it| Message::parse_from_bytes(it).unwrap());
        (group.is_vacant(), requested.map(|it| it.request_snapshot).max())
    };
    assert_eq!(receive(MessageType::MsgSnapshot, position), (true, None));
    assert_eq!(receive(MessageType::MsgHeartbeat, 0), (true, Some(position + 1)));
    assert_eq!(receive(MessageType::MsgSnapshot, position + 1), (false, Some(0)));
}

/// A checkpoint of data that lags must not list members that were added after its index.
#[test]
fn the_members_are_known_as_of_each_entry() {
    let voters = [NodeId(1)];
    let base = SnapshotMeta { index: 1, term: 1, members: Members::of_voters(voters), ended: None };
    let start = GroupStart { base, applied: Index(1), ..GroupStart::default() };
    let mut group = Group::new(voters[0], CONFIG, start, 7).unwrap();
    group.campaign().unwrap();
    let mut before: &[NodeId] = &[];
    let mut expected = Vec::new();
    for learners in [&[NodeId(2)][..], &[NodeId(2), NodeId(3)], &[NodeId(3)]] {
        said(&mut group, NodeId(2));
        let index = group.step_to(&voters, learners, &Default::default()).unwrap();
        said(&mut group, NodeId(2));
        expected.extend([(Index(index.0 - 1), before), (index, learners)]);
        before = learners;
    }
    assert_eq!(group.members().learners, before);
    for (index, learners) in expected {
        assert_eq!(group.members_at(index).learners, learners, "{index:?}");
    }
}

/// A sole voter needs no lease rounds, but must still send heartbeats to learners.
#[test]
fn who_votes_alone_is_heard_by_learners() {
    let voters = Members::of_voters([NodeId(1)]);
    let members = Members { learners: vec![NodeId(2)], ..voters };
    let base = SnapshotMeta { index: 1, term: 1, members, ended: None };
    let applied = Index(base.index);
    let start = GroupStart { base, applied, ..GroupStart::default() };
    let mut group = Group::new(NodeId(1), CONFIG, start, 7).unwrap();
    group.campaign().unwrap();
    said(&mut group, NodeId(2));
    let mut heartbeats = 0;
    for tick in 1..=10 * CONFIG.heartbeat_ticks as u64 {
        group.tick(tick * TICK_NS);
        let (_, messages) = said(&mut group, NodeId(2));
        let is_heartbeat = |bytes: &&Bytes| {
            Message::parse_from_bytes(bytes).unwrap().get_msg_type() == MessageType::MsgHeartbeat
        };
        heartbeats += messages.iter().filter(is_heartbeat).count();
    }
    assert_eq!(heartbeats, 10);
}

/// Peers would vote for a non-voter, so only its own check keeps it from leading.
#[test]
fn who_has_no_vote_stands_for_no_election() {
    let own = NodeId(4);
    let voters = Members::of_voters([NodeId(1), NodeId(2), NodeId(3)]);
    let members = Members { learners: vec![own], ..voters };
    let base = SnapshotMeta { index: 1, term: 1, members, ended: None };
    let applied = Index(base.index);
    let start = GroupStart { base, applied, ..GroupStart::default() };
    let mut group = Group::new(own, CONFIG, start, 7).unwrap();
    let term = group.term();
    assert!(group.campaign().unwrap_err().0.contains("not a voter"));
    assert_eq!((group.role(), group.term()), (Role::Follower, term));
}

/// Drains a group with instant writes. Returns the number of messages to `to` that have entries,
/// and all messages to it.
fn said(group: &mut Group, to: NodeId) -> (usize, Vec<Bytes>) {
    let (mut with_entries, mut all) = (0, Vec::new());
    while let Some(work) = group.poll() {
        group.on_durable(work.number);
        for message in work.messages.into_iter().filter(|message| message.to == to) {
            let read = Message::parse_from_bytes(&message.bytes).unwrap();
            with_entries += usize::from(!read.get_entries().is_empty());
            all.push(Bytes::from(message.bytes));
        }
    }
    (with_entries, all)
}

/// The in-flight limit holds until the follower acknowledges.
#[test]
fn so_many_messages_are_under_way_to_a_node() {
    let mut world = World::working(1).unwrap();
    let leader = *world.leaders.values().last().unwrap();
    let follower = (1..=3).find(|id| *id != leader).unwrap();
    world.left_alone = Some(leader);
    world.run_for(30 * TICK_NS).unwrap();
    let mut take = |id: &u64| world.nodes.get_mut(id).unwrap().group.take().unwrap();
    let (mut leads, mut follows) = (take(&leader), take(&follower));
    let (leader, follower) = (NodeId(leader), NodeId(follower));
    said(&mut leads, follower);
    // Each fills a message.
    let payload = Bytes::from(vec![0; CONFIG.message_bytes_max as usize]);
    let count = CONFIG.messages_in_flight_max + 4;
    for _ in 0..count {
        leads.propose(payload.clone()).unwrap();
    }
    let (mut under_way, mut messages) = said(&mut leads, follower);
    assert_eq!(under_way, CONFIG.messages_in_flight_max);
    leads.propose(payload).unwrap();
    assert_eq!(said(&mut leads, follower).0, 0, "it has to confirm some first");
    for _ in 0..2 * count {
        for message in messages {
            follows.receive(&message, |_| true).unwrap();
        }
        let (_, answers) = said(&mut follows, leader);
        for answer in answers {
            leads.receive(&answer, |_| true).unwrap();
        }
        (under_way, messages) = said(&mut leads, follower);
        assert!(under_way <= CONFIG.messages_in_flight_max, "{under_way}");
    }
    assert_eq!((follows.last(), messages.len()), (leads.last(), 0));
    assert_eq!(leads.committed(), leads.last());
}

#[test]
fn who_does_not_lead_refuses_and_says_who_does() {
    let mut world = World::working(3).unwrap();
    let leader = *world.leaders.values().last().unwrap();
    let follower = (1..=3).find(|id| *id != leader).unwrap();
    let group = world.nodes.get_mut(&follower).unwrap().group.as_mut().unwrap();
    assert_eq!(group.propose(Bytes::new()), Err(Refusal::NotLeader(Some(NodeId(leader)))));
}

/// RUSTSEC-2024-0437 is about recursion in unknown groups. `deny.toml` relies on this test.
#[test]
fn deeply_nested_protobuf_groups_are_refused_without_recursion() {
    // The tag of field 1000 with wire type 3, which starts a group.
    let nested = [0xc3, 0x3e].repeat(1_000_000);
    assert!(<raft::eraftpb::Message as protobuf::Message>::parse_from_bytes(&nested).is_err());
}
