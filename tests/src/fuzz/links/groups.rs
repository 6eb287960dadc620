//! Fuzzes messages and entries recorded from a Raft group. They go to a replica that they do not
//! address, which decodes them without acting.

use std::sync::LazyLock;

use replication::group::{
    Entry, Group, GroupConfig, GroupStart, Members, NodeId, Role, SnapshotMeta, payload,
};
use replication::ids::{Index, ShardId};
use replication::version::Version;

use super::formats::roster;
use crate::differential::random::Random;
use crate::fuzz::damage::damaged;
use crate::fuzz::memory::within;

const CONFIG: GroupConfig = GroupConfig {
    tick_ns: 10_000_000,
    heartbeat_ticks: 2,
    election_ticks: 10,
    patience_ticks: 0,
    message_bytes_max: 4096,
    messages_in_flight_max: 8,
    uncommitted_bytes_max: 1 << 16,
};
const VOTERS: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];
const BYSTANDER: NodeId = NodeId(0x5eed_1234_5678_9abc);

/// `protobuf` reserves up to ten million bytes for a field before it finds it truncated.
const RESERVED_BYTES_MAX: usize = 10_000_000;

pub(super) fn case(random: &mut Random) {
    static RECORDED: LazyLock<(Vec<Vec<u8>>, Vec<Entry>)> = LazyLock::new(record);
    let (message, mut group) = (random.pick(&RECORDED.0), group(BYSTANDER, [BYSTANDER]));
    let (corrupt, term) = (damaged(message, random), group.term());
    let _ = within(RESERVED_BYTES_MAX + 1_024 * (1 + corrupt.len()), || {
        group.receive(&corrupt, |_| true)
    });
    assert_eq!(group.term(), term);

    let entry = random.pick(&RECORDED.1);
    assert!(payload::content(entry, ShardId(0)).is_some());
    let corrupt = Entry { payload: damaged(&entry.payload, random).into(), ..entry.clone() };
    within(RESERVED_BYTES_MAX + 1_024 * (1 + corrupt.payload.len()), || {
        let _ = (payload::content(&corrupt, ShardId(0)), payload::decided(&corrupt));
        payload::said_version(&corrupt)
    });
}

fn group<const N: usize>(node: NodeId, voters: [NodeId; N]) -> Group {
    let base = SnapshotMeta { members: Members::of_voters(voters), ..SnapshotMeta::default() };
    let start = GroupStart { base, ..GroupStart::default() };
    Group::new(node, CONFIG, start, node.0).expect("it starts")
}

/// An election, entries of each kind, a new roster, and a checkpoint for a lagging node.
fn record() -> (Vec<Vec<u8>>, Vec<Entry>) {
    let mut groups = VOTERS.map(|node| group(node, VOTERS));
    let mut messages = Vec::new();
    let mut entries = Vec::new();
    let mut has_checkpoint = false;
    for tick in 0..150 {
        let running = if tick < 120 { 2 } else { 3 };
        if let Some(leader) = groups.iter_mut().find(|group| group.role() == Role::Leader) {
            act_as_leader(leader, tick);
        }
        for index in 0..running {
            groups[index].tick(tick * CONFIG.tick_ns);
            while let Some(work) = groups[index].poll() {
                groups[index].on_durable(work.number);
                entries.extend(work.entries);
                for envelope in work.messages {
                    if let Some(to) = groups[..running].get_mut(envelope.to.0 as usize - 1) {
                        to.receive(&envelope.bytes, |_| true).expect("it is whole");
                    }
                    has_checkpoint |= envelope.checkpoint.is_some();
                    // Heartbeats would crowd out the rest.
                    if messages.iter().all(|it: &Vec<u8>| it.len() != envelope.bytes.len()) {
                        messages.push(envelope.bytes);
                    }
                }
            }
        }
    }
    assert!(has_checkpoint && entries.iter().any(|it| payload::said_version(it) > Version(1)));
    (messages, entries)
}

fn act_as_leader(leader: &mut Group, tick: u64) {
    let (next, decided) = (Index(leader.last().0 + 1), leader.committed());
    let effects = |decided| payload::encode_entry(None, (next, decided), b"effects");
    let proposed = match tick {
        // A decided index behind the entry needs the long header.
        80 => leader.propose(effects(Index(next.0 + 1))),
        81 => leader.propose(effects(decided)),
        82 => leader.propose(payload::encode_marker(decided)),
        83 => leader.propose(payload::encode_void(leader.last())),
        90 => {
            let mut roster = roster(&mut Random::new(1));
            roster.version = Version::NEWEST;
            leader.step_to(&VOTERS, &[], &roster)
        }
        110 => {
            let (term, members) = (leader.term().0, leader.members().clone());
            leader.offer(SnapshotMeta { index: decided.0, term, members, ended: None });
            return leader.forget(decided);
        }
        _ => return,
    };
    proposed.expect("it leads");
}
