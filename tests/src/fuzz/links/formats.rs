//! Fuzzes peer formats: hellos, greetings, proofs, queries, answers, rosters and frames. Each must
//! round-trip. Checksums catch corruption, and a recomputed checksum leads to no panic.

use std::net::SocketAddr;
use std::ops::Range;

use replication::group::roster::{Duty, Roster};
use replication::group::{Members, NodeId};
use replication::ids::ShardId;
use replication::link::channel::{Binding, Fingerprint};
use replication::link::frame::{Frame, FrameReader, FrameWriter};
use replication::link::hello::{DirectoryId, Hello};
use replication::link::join_protocol::{JoinRequest, JoinResponse, Welcome};
use replication::link::proof::{Caller, Exchange, Greeting, Key, Kind, Side, Step};
use replication::version::{Version, Versions};

use crate::differential::random::Random;
use crate::fuzz::damage::{damaged, damaged_in_place, pieces};
use crate::fuzz::memory::within;

/// A roster has at most 255 nodes.
const DECODED_BYTES_MAX: usize = 64 << 10;

pub(super) fn case(random: &mut Random) {
    hello_case(random);
    handshake_case(random);
    join_case(random);
    members_case(random);
    frames_case(random);
}

pub(crate) fn roster(random: &mut Random) -> Roster {
    let mut roster = Roster { version: Version(1 + random.below(5) as u16), ..Roster::default() };
    for _ in 0..=random.below(5) {
        let node = roster.add(address(random), DirectoryId(bytes(random)));
        let is_pinned = roster.version >= Version(5) && random.percent(70);
        let member = roster.get_mut(node).expect("it was added");
        member.duty = *random.pick(&[Duty::Full, Duty::Drained, Duty::Leaving, Duty::ReadReplica]);
        member.key = is_pinned.then(|| Fingerprint(bytes(random)));
    }
    roster
}

pub(super) fn question(random: &mut Random) -> JoinRequest {
    let (cluster, directory) = ([0; 16], DirectoryId(bytes(random)));
    let (address, applied) = (address(random), Versions::OWN);
    JoinRequest {
        cluster,
        directory,
        shards: 1,
        address,
        election_timeout_ms: 300,
        applied,
        capabilities: Default::default(),
    }
}

/// Recomputes the checksum that follows these bytes.
pub(crate) fn mend_checksum(bytes: &mut [u8], checked: Range<usize>) {
    let checksum = crc32c::crc32c(&bytes[checked.clone()]).to_le_bytes();
    bytes[checked.end..][..4].copy_from_slice(&checksum);
}

fn hello_case(random: &mut Random) {
    let (cluster, directories) = (bytes(random), (DirectoryId(bytes(random)), None));
    let [local, remote] = [(1, 2), (2, 1)]
        .map(|(from, to)| Hello::new(cluster, (from, 0, 2), (to, 0), 0, from, 4, directories));
    assert_eq!(Hello::read(&remote.encode()), Ok(Some(remote)));
    assert!(local.agree(&remote).is_ok());
    let read = Hello::read(&damaged(&remote.encode(), random));
    assert!(read.ok().flatten().is_none_or(|read| read == remote));

    let mut corrupt = damaged_in_place(&remote.encode(), random);
    for checked in [0..96, 100..124] {
        mend_checksum(&mut corrupt, checked);
    }
    if let Ok(Some(corrupt)) = Hello::read(&corrupt) {
        assert_eq!(Hello::read(&corrupt.encode()), Ok(Some(corrupt)));
        match local.agree(&corrupt) {
            Ok(_) => assert_eq!((corrupt.cluster, corrupt.node, corrupt.to_node), (cluster, 2, 1)),
            Err(error) => assert!(!error.to_string().is_empty()),
        }
    }
}

/// The dialing node accepts only the genuine greeting and proof.
fn handshake_case(random: &mut Random) {
    let (key, binding) = (Key(bytes(random)), Binding(bytes(random)));
    let [local, remote] = [(1, 2), (2, 1)].map(|(node, to_node)| Greeting {
        kind: Kind::Token,
        encrypts: true,
        node,
        to_node,
        nonce: bytes(random),
    });
    let (caller, called) = (local.encode(Side::Caller), remote.encode(Side::Called));
    let proof = Exchange { keys: key.into(), caller, called, binding: Some(binding) }.answer(key);
    let intact = [&called[..], &proof].concat();
    let mut sent = if random.percent(10) { intact.clone() } else { damaged(&intact, random) };
    if sent.len() >= called.len() && random.percent(50) {
        mend_checksum(&mut sent, 0..96);
    }
    let (mut caller, mut received) = (Caller::new(key.into(), local, Vec::new()), Vec::new());
    caller.bind(binding);
    let result = pieces(&sent, random).into_iter().find_map(|piece| {
        received.extend_from_slice(piece);
        loop {
            match caller.read(&mut received) {
                Ok(Step::Wait) => return None,
                Ok(Step::Say(_)) => {}
                end => return Some(end),
            }
        }
    });
    assert_eq!(result == Some(Ok(Step::Trusted(key))), sent.starts_with(&intact));
}

fn join_case(random: &mut Random) {
    let question = question(random);
    assert_eq!(JoinRequest::decode(&question.encode()), Some(question));
    let mut corrupt = damaged_in_place(&question.encode(), random);
    assert!(JoinRequest::decode(&corrupt).is_none_or(|read| read == question));
    mend_checksum(&mut corrupt, 0..96);
    let _ = JoinRequest::decode(&corrupt).map(|read| read.lacks_version(Version::NEWEST));

    let (founded, roster) = (Version(1 + random.below(5) as u16), roster(random));
    let (founders, lost) = (nodes(random), nodes(random));
    let welcome = Welcome { node: NodeId(4), epoch: 1, shards: 8, founded, founders, lost, roster };
    let answers = [
        JoinResponse::Wait("why".into()),
        JoinResponse::Cluster([3; 16]),
        JoinResponse::Welcome(welcome),
    ];
    let answer = random.pick(&answers);
    assert_eq!(JoinResponse::decode(&answer.encode()).as_ref(), Some(answer));
    let mut corrupt = damaged(&answer.encode(), random);
    assert!(JoinResponse::decode(&corrupt).is_none_or(|read| read == *answer));
    if let Some(len) = corrupt.len().checked_sub(16) {
        corrupt[8..12].copy_from_slice(&(len as u32).to_le_bytes());
        mend_checksum(&mut corrupt, 12..12 + len);
        if let Some(read) = within(DECODED_BYTES_MAX + 8 * len, || JoinResponse::decode(&corrupt)) {
            assert_eq!(JoinResponse::decode(&read.encode()), Some(read));
        }
    }
}

fn members_case(random: &mut Random) {
    let encode = |members: &Members| {
        let mut bytes = Vec::new();
        members.encode(&mut bytes);
        bytes
    };
    let voters = nodes(random);
    let learners = nodes(random);
    let roster = roster(random);
    let members = Members { voters, learners, roster, ..Members::default() };
    assert_eq!(Members::decode(&encode(&members)).as_ref(), Some(&members));
    let corrupt = damaged(&encode(&members), random);
    if let Some(read) = within(DECODED_BYTES_MAX, || Members::decode(&corrupt)) {
        assert_eq!(Members::decode(&encode(&read)), Some(read));
    }
}

/// The frames read are a prefix of those sent. A declared length allocates nothing.
fn frames_case(random: &mut Random) {
    let seed = random.next_u64() as u32;
    let mut intact = Vec::new();
    let mut sent = Vec::new();
    let mut writer = FrameWriter::new(seed);
    for shard in (0..=random.below(4) as u16).map(ShardId) {
        let payload = bytes::<64>(random)[..random.below(65)].to_vec();
        writer.write(Frame { shard, payload: &payload }, &mut intact);
        sent.push((shard, payload));
    }
    let stream = if random.percent(10) { intact.clone() } else { damaged(&intact, random) };
    let mut reader = FrameReader::new(seed);
    let mut read = 0;
    let pieces = pieces(&stream, random);
    within(64 + 4 * stream.len(), || {
        for piece in pieces {
            reader.receive(piece);
            while let Ok(Some(frame)) = reader.read() {
                assert_eq!((frame.shard, frame.payload), (sent[read].0, &sent[read].1[..]));
                read += 1;
            }
        }
    });
    assert_eq!(read == sent.len(), stream.starts_with(&intact));
}

fn nodes(random: &mut Random) -> Vec<NodeId> {
    (1..=random.below(4) as u64).map(NodeId).collect()
}

fn address(random: &mut Random) -> SocketAddr {
    match random.percent(50) {
        true => (bytes::<4>(random), 16_379).into(),
        false => (bytes::<16>(random), 16_379).into(),
    }
}

fn bytes<const N: usize>(random: &mut Random) -> [u8; N] {
    std::array::from_fn(|_| random.next_u64() as u8)
}
