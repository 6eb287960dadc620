//! Tests two nodes over real sockets: Raft messages reach the core that owns their shard, also
//! after the peer reconnects.

use std::net::SocketAddr;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use base::config::cluster::Cluster;
use base::config::{Config, Durability};
use base::directory::catalogue::Files;
use base::directory::orders::StorageOperation;
use base::limits::FORWARDED_BYTES_MAX;
use base::machine::doubles::SimpleMachine;
use base::machine::io::{Input, Machine, Now, Output};
use engine::hash::Hasher64;
use replication::group::NodeId;
use replication::ids::ShardId;
use replication::link::hello::DirectoryId;
use replication::log::{BlockBuffer, LogIdentity};
use runtime::file::{Done, Operation};
use runtime::{Drives, Running};
use server_core::completion::LogDone;
use server_core::core::Core;
use server_core::mesh::kinds::OF_GROUP;
use server_core::mesh::message::Message;
use storage::recovery::Recovered;
use storage::replay::{Replayed, empty_shards};

use crate::startup::starts::deal_out;

const CORES: usize = 2;
/// Messages sent to each shard of node 2 whenever there is a link with it, and one large one.
const MESSAGES: u64 = 200;
const WAIT_MAX: Duration = Duration::from_secs(20);

/// A core that sends messages like a Raft group and reports how many it received.
struct Talker {
    id: u16,
    core: Core,
    links_before: u64,
    told: u64,
    counts: Sender<(u16, u64)>,
}

impl Talker {
    /// Each core sends over its own link, to the peer's core with the same number.
    fn talk(&mut self) {
        let made = self.core.links_mut().stats.made;
        let due = made > self.links_before && self.core.links_mut().is_linked(NodeId(2));
        if self.id > 0 || !due {
            return;
        }
        self.links_before = made;
        for number in 0..MESSAGES {
            let shard = ShardId((number % CORES as u64) as u16);
            let len = if number < CORES as u64 { 2 * FORWARDED_BYTES_MAX } else { 100 };
            let mut message = vec![number as u8; len];
            message.push(OF_GROUP);
            assert!(self.core.links_mut().send(NodeId(2), shard, &message));
        }
    }
}

impl SimpleMachine for Talker {
    type Message = Message;
    type LogDone = LogDone;
    type LogOperation = StorageOperation;

    fn begin_turn(&mut self, now: Now, mesh_waiting: &[u32]) {
        self.core.begin_turn(now, mesh_waiting);
    }

    fn on_input(&mut self, input: Input<'_, Message, LogDone>) {
        self.core.on_input(input);
    }

    fn end_turn(&mut self, outputs: &mut Vec<Output<Message, StorageOperation>>) -> Option<u64> {
        self.talk();
        let count = self.core.see().unknown_group_messages();
        if count > self.told {
            self.told = count;
            // The test may have dropped the receiver.
            let _ = self.counts.send((self.id, count));
        }
        self.core.end_turn(outputs)
    }
}

impl Drives for Talker {
    type Buffer = BlockBuffer;

    fn into_operation(operation: StorageOperation) -> Operation<BlockBuffer> {
        super::DrivenCore::into_operation(operation)
    }

    fn from_done(done: Done<BlockBuffer>) -> LogDone {
        super::DrivenCore::from_done(done)
    }
}

/// Starts a node that listens at `listen` and has one peer.
fn start(
    node: u64,
    listen: SocketAddr,
    peer: (u64, SocketAddr),
) -> (Running, Receiver<(u16, u64)>) {
    let config = Config {
        cores: CORES,
        durability: Durability::None,
        cluster: Some(Cluster::of(
            7,
            NodeId(node),
            vec![(NodeId(node), listen), (NodeId(peer.0), peer.1)],
        )),
        ..Config::default()
    };
    let shards = empty_shards(CORES, Hasher64::new([1, 2, 3, 4]));
    let replayed = Replayed::default();
    let files = vec![Files::default(); CORES];
    let recovered = Recovered { shards, tails: Vec::new(), replayed, files };
    let directory = DirectoryId([node as u8; 16]);
    let known = Arc::new(base::machine::known_peers::InMemoryPeers::new(directory));
    let host = || -> Box<dyn base::machine::host::Host> {
        Box::new(runtime::host::Machine::new(known.clone(), Arc::default()))
    };
    let starts = deal_out(&config, recovered, None, node, host);
    let starts = Mutex::new(starts.into_iter().map(Some).collect::<Vec<_>>());
    let (counts, heard) = channel();
    let runtime_config = runtime::Config {
        io: runtime::choice::settle_io(None, CORES).unwrap(),
        cores: Some(CORES),
        peer_listen: vec![listen],
        ..runtime::Config::default()
    };
    let running = runtime::start(runtime_config, move |core| {
        let mut start = starts.lock().unwrap()[usize::from(core.0)].take().unwrap();
        start.node = LogIdentity { cluster: 7, node, core: 0 };
        let (id, core) = (core.0, Core::new(start));
        Ok(Talker { id, core, links_before: 0, told: 0, counts: counts.clone() })
    });
    (running.unwrap(), heard)
}

fn await_messages(heard: &Receiver<(u16, u64)>) {
    let mut counts = [0; CORES];
    while counts != [MESSAGES / CORES as u64; CORES] {
        let (core, count) = heard.recv_timeout(WAIT_MAX).expect("messages in time");
        counts[usize::from(core)] = count;
    }
}

fn stop(running: Running) {
    running.shutdown();
    running.wait().unwrap();
}

#[test]
fn messages_reach_the_core_of_their_shard_again_and_again() {
    let any = SocketAddr::from(([127, 0, 0, 1], 0));
    // The node with the lower id connects, so only that node needs its peer's address.
    let (two, heard) = start(2, any, (1, any));
    let address = two.peer_addresses()[0];
    let (one, _heard_by_one) = start(1, any, (2, address));
    await_messages(&heard);
    stop(two);
    let (two, heard) = start(2, address, (1, any));
    await_messages(&heard);
    stop(one);
    stop(two);
}
