//! Fuzzes a simulated node's peer port. Only a caller with the token learns the node's identity. It
//! then sends a corrupt hello or query, or corrupt messages of each kind except Raft's.

use std::net::SocketAddr;
use std::sync::Arc;

use base::config::Config;
use base::config::cluster::Cluster;
use base::limits::ELECTION_TIMEOUT_MS;
use base::machine::io::ConnId;
use base::machine::known_peers::InMemoryPeers;
use engine::rng::Rng;
use replication::group::NodeId;
use replication::ids::ShardId;
use replication::link::channel::{Binding, Channel, Credential, Fingerprint};
use replication::link::frame::{Frame, FrameWriter};
use replication::link::hello::{DirectoryId, Hello, Purpose};
use replication::link::proof::{Caller, Greeting, Key, Kind, Step};
use replication::log::limits::SEGMENT_BYTES_MIN;
use replication::version::{Version, Versions};
use simulator::sim::disk::Disk;
use simulator::sim::node::{Effect, Node, QueuedInput, TurnClock};

use super::formats::{mend_checksum, question, roster};
use crate::differential::random::Random;
use crate::fuzz::damage::{contains, damaged, damaged_in_place, pieces};
use crate::fuzz::memory::within;

const KEY: Key = Key([7; 32]);
/// A small number would be found in a greeting: its nonce is followed by zeros.
const CLUSTER: u128 = u128::from_le_bytes([0xc1; 16]);
const DIRECTORY: DirectoryId = DirectoryId([0xd1; 16]);
const BINDING: Binding = Binding([9; 32]);
const CONN: ConnId = ConnId { index: 0, generation: 1 };

/// Includes log and checkpoint buffers.
const TURNS_BYTES_MAX: usize = 16 << 20;

pub(super) fn case(random: &mut Random) {
    let mut port = Port::open(random);
    match random.below(3) {
        0 => unauthenticated_case(&mut port, random),
        1 => {
            let purpose = *random.pick(&[Purpose::Link, Purpose::Client]);
            let mut hello = damaged_in_place(&Hello { purpose, ..hello() }.encode(), random);
            for checked in [0..96, 100..124] {
                mend_checksum(&mut hello, checked);
            }
            let mut question = damaged_in_place(&question(random).encode(), random);
            mend_checksum(&mut question, 0..96);
            let first = random.pick(&[&hello[..], &question]).to_vec();
            port.authenticate(first, random);
        }
        _ => member_case(&mut port, random),
    }
    port.node.add(0, QueuedInput::Ended(CONN));
    port.run();
}

fn unauthenticated_case(port: &mut Port, random: &mut Random) {
    let mut caller = caller(Key([8; 32]), hello().encode().to_vec());
    let sealed = [&b"QUORSEAL"[..], &[0; 64], &hello().encode()].concat();
    let openings =
        [caller.call(), hello().encode().into(), question(random).encode().into(), sealed];
    let mut first = random.pick(&openings).clone();
    if random.percent(70) {
        first = damaged(&first, random);
    }
    if first.len() >= 100 && random.percent(70) {
        mend_checksum(&mut first, 0..96);
    }
    port.send(&first, random);
    if let Ok(Step::Say(proofs)) = caller.read(&mut port.received.clone()) {
        port.send(&damaged(&proofs, random), random);
    }
    let secrets = [DIRECTORY.0, hello().cluster];
    assert!(!secrets.iter().any(|secret| contains(&port.received, secret)));
}

fn member_case(port: &mut Port, random: &mut Random) {
    assert!(port.authenticate(hello().encode().to_vec(), random), "a member is refused");
    let other = Hello::read(&port.received).expect("it is sound").expect("it is whole");
    assert_eq!((other.directory, other.cluster), (DIRECTORY, hello().cluster));
    let mut writer = FrameWriter::new(hello().agree(&other).expect("they agree").send_seed);
    for round in 0..9 {
        // The first message has an unknown kind, which must not close the link.
        let kind = if round == 0 { u8::MAX } else { 1 + random.below(21) as u8 };
        let mut payload = body(kind, random);
        if random.percent(80) {
            payload = damaged(&payload, random);
        }
        payload.push(kind);
        let (shard, mut frame) = (ShardId(*random.pick(&[0, 0, 0, 1, u16::MAX])), Vec::new());
        writer.write(Frame { shard, payload: &payload }, &mut frame);
        port.send(&frame, random);
        assert!(round > 0 || !port.is_closed, "a member's link ends");
    }
}

/// As in `server/core/src/mesh/kinds.rs`.
fn body(kind: u8, random: &mut Random) -> Vec<u8> {
    let numbers = |all: &[u64]| all.iter().flat_map(|it| it.to_le_bytes()).collect::<Vec<u8>>();
    let address = [4, 10, 0, 0, 4, 1, 2];
    match kind {
        1 => [numbers(&[5, 8192, 1, 0]), vec![0; 4096]].concat(),
        2 => numbers(&[5, 4096]),
        4 => {
            let mut bytes = Vec::new();
            roster(random).encode(&mut bytes);
            bytes
        }
        5 => [&[4; 16][..], &address].concat(),
        7 => [&numbers(&[3])[..], &address].concat(),
        8 => b"\x01\x02db.example".into(),
        9 => b"\x03\x01\x02\x01\x02db.example".into(),
        10 => vec![1],
        11 => numbers(&[1, 2, 3, 4]),
        12 => numbers(&[1]),
        13 => numbers(&[1, 0, random.below(300) as u64, random.next_u64()]),
        15 => vec![1, 2],
        16 => vec![2, 0, 1, 0],
        17 => {
            let (first, voters) = (b"\0\x01a\0\0\0", [&[1][..], &numbers(&[1]), &[0]].concat());
            [&first[..], &numbers(&[2, 5, 1, 0, 0, 0]), &voters].concat()
        }
        18 => [numbers(&[1, 2]), vec![1], numbers(&[2])].concat(),
        19 => b"\x01\0\0\0\x01\0\0\0cm".into(),
        20 => vec![random.below(2) as u8],
        21 => {
            [vec![random.below(6) as u8], numbers(&[7]), vec![1, 0, 0], numbers(&[2, 3])].concat()
        }
        _ => Vec::new(),
    }
}

/// The hello from node 1 to node 2.
fn hello() -> Hello {
    let (cluster, directories) = (CLUSTER.to_le_bytes(), (DirectoryId([1; 16]), None));
    Hello {
        election_timeout_ms: ELECTION_TIMEOUT_MS as u16,
        founded: Version::NEWEST,
        applied: Versions::OWN,
        version: Version::NEWEST,
        ..Hello::new(cluster, (1, 0, 1), (2, 0), 0, 1, 1, directories)
    }
}

fn caller(key: Key, first: Vec<u8>) -> Caller {
    let greeting =
        Greeting { kind: Kind::Token, encrypts: true, node: 1, to_node: 2, nonce: [5; 32] };
    let mut caller = Caller::new(key.into(), greeting, first);
    caller.bind(BINDING);
    caller
}

/// Node 2 of three, and one connection to it.
struct Port {
    node: Node,
    now_ns: u64,
    received: Vec<u8>,
    is_closed: bool,
}

impl Port {
    fn open(random: &mut Random) -> Port {
        let address = |node: u8| SocketAddr::from(([10, 0, 0, node], 16_379));
        let nodes = (1..=3).map(|node| (NodeId(node.into()), address(node))).collect();
        let cluster = Cluster::of(CLUSTER, NodeId(2), nodes);
        let config = Config {
            cores: 1,
            shards: Some(1),
            log_segment_bytes: SEGMENT_BYTES_MIN,
            cluster: Some(Cluster { keys: Some(KEY.into()), ..cluster }),
            ..Config::default()
        };
        let [peer, local] = [1, 2].map(|node| Credential::Key(Fingerprint([node; 32])));
        let peers = Arc::new(InMemoryPeers::new(DIRECTORY));
        let rng = &mut Rng::new(random.next_u64());
        let (disk, clock) = (Disk::default(), TurnClock::default());
        let node = Node::start_among_peers(
            &config,
            Default::default(),
            disk,
            rng,
            clock,
            peers,
            Some(local),
        );
        let node = node.map_err(|refusal| refusal.message).expect("it starts");
        let mut port = Port { node, now_ns: 1, received: Vec::new(), is_closed: false };
        port.run();
        port.node.add(0, QueuedInput::AcceptedPeer(CONN, address(1).ip()));
        port.node.add(0, QueuedInput::Secured(CONN, Channel { binding: BINDING, peer }));
        port
    }

    /// Whether the node answers with its own proof.
    fn authenticate(&mut self, first: Vec<u8>, random: &mut Random) -> bool {
        let mut caller = caller(KEY, first);
        self.send(&caller.call(), random);
        let Ok(Step::Say(proofs)) = caller.read(&mut self.received) else { panic!("no greeting") };
        self.send(&proofs, random);
        caller.read(&mut self.received) == Ok(Step::Trusted(KEY))
    }

    fn send(&mut self, bytes: &[u8], random: &mut Random) {
        for piece in pieces(bytes, random) {
            self.node.add(0, QueuedInput::Received(CONN, piece.to_vec()));
            within(TURNS_BYTES_MAX, || self.run());
        }
    }

    /// Runs the node until it only waits for timers.
    fn run(&mut self) {
        let mut is_busy = true;
        while std::mem::take(&mut is_busy) {
            self.now_ns += 1_000;
            for effect in self.node.turn(0, self.now_ns) {
                is_busy |= matches!(effect, Effect::Send { .. } | Effect::Disk(_));
                match effect {
                    Effect::Send { conn, bytes } => {
                        self.received.extend_from_slice(&bytes);
                        self.node.add(0, QueuedInput::Sent(conn, bytes));
                    }
                    Effect::Close(_) | Effect::EndSend(_) => self.is_closed = true,
                    Effect::Disk(operation) => self.node.finish_disk(0, operation),
                    Effect::Fail(message) => panic!("the node ends: {message}"),
                    _ => {}
                }
            }
        }
    }
}
