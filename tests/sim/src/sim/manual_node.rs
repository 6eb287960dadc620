//! A manually stepped node whose disk completes operations on demand, for tests of limits.

use crate::features::Selection;
use std::collections::BTreeMap;

use base::config::Config;
use base::machine::io::ConnId;
use engine::rng::Rng;
use engine::slot::{shard_of_slot, slot_of};

use super::client::{Reply, parse};
use super::disk::Disk;
use super::node::{Effect, Node, QueuedInput};

/// Enough turns for any activity to finish.
pub(crate) const TURNS_MAX: usize = 20_000;

/// A manually stepped node.
pub(crate) struct ManualDriver {
    pub node: Node,
    pub now_ns: u64,
    pub received: BTreeMap<u32, Vec<u8>>,
    /// Disk operations in flight.
    pub disk: Vec<(u16, u64)>,
    /// Disk operations started since the last reset.
    pub operations: usize,
    /// Messages to each core since the last reset.
    pub messages: BTreeMap<u16, usize>,
    /// Clients read nothing, so sends stay in flight.
    pub unread: bool,
    pub sending: Vec<(ConnId, Vec<u8>)>,
    pub paused: Vec<u32>,
    pub closed: Vec<u32>,
}

pub(crate) fn client(number: u32) -> ConnId {
    ConnId { index: number, generation: 1 }
}

impl ManualDriver {
    /// Clients 0 to `clients` are on core 0.
    pub(crate) fn start(config: Config, clients: u32) -> ManualDriver {
        ManualDriver::start_from(config, Disk::default(), clients)
    }

    pub(crate) fn start_from(config: Config, disk: Disk, clients: u32) -> ManualDriver {
        let mut driver = ManualDriver::begin(config, disk, clients);
        driver.settle();
        driver
    }

    /// Starts the node without running a turn.
    pub(crate) fn begin(config: Config, disk: Disk, clients: u32) -> ManualDriver {
        let node = Node::start(&config, Selection::default(), disk, &mut Rng::new(5));
        let node = node.map_err(|refusal| refusal.message).expect("it starts");
        let (received, messages) = (BTreeMap::new(), BTreeMap::new());
        let disk = Vec::new();
        let paused = Vec::new();
        let closed = Vec::new();
        let now_ns = 1;
        let operations = 0;
        let unread = false;
        let sending = Vec::new();
        let mut driver = ManualDriver {
            node,
            now_ns,
            received,
            disk,
            operations,
            messages,
            unread,
            sending,
            paused,
            closed,
        };
        (0..clients).for_each(|number| driver.node.add(0, QueuedInput::Accepted(client(number))));
        driver
    }

    pub(crate) fn send(&mut self, number: u32, bytes: Vec<u8>) {
        self.node.add(0, QueuedInput::Received(client(number), bytes));
    }

    /// Runs one turn. Returns whether it did anything.
    pub(crate) fn turn(&mut self, core: u16) -> bool {
        self.now_ns += 10_000;
        let mut did_work = false;
        for effect in self.node.turn(core, self.now_ns) {
            did_work |= !matches!(effect, Effect::Wake(_));
            match effect {
                Effect::Send { conn, bytes } if self.unread => self.sending.push((conn, bytes)),
                Effect::Send { conn, bytes } => {
                    self.received.entry(conn.index).or_default().extend_from_slice(&bytes);
                    self.node.add(core, QueuedInput::Sent(conn, bytes));
                }
                Effect::Mesh(to) => *self.messages.entry(to).or_default() += 1,
                Effect::Disk(operation) => {
                    self.operations += 1;
                    self.disk.push((core, operation));
                }
                Effect::Pause(conn) => self.paused.push(conn.index),
                Effect::Resume(conn) => self.paused.retain(|paused| *paused != conn.index),
                Effect::Close(conn) => self.closed.push(conn.index),
                Effect::Connect { .. } | Effect::HandOver { .. } | Effect::EndSend(_) => {
                    unreachable!("a node without peers connects to none")
                }
                Effect::Fail(message) => panic!("nothing fails here, but {message}"),
                Effect::Wake(at_ns) => did_work |= at_ns <= self.now_ns,
            }
        }
        did_work
    }

    /// Runs a turn of each of two cores at the same time, so neither gets the other's messages.
    pub(crate) fn overlap_turns(&mut self, first: u16, second: u16) {
        let seen_count = self.node.messages_for(second).len();
        self.turn(first);
        let unseen = self.node.messages_for(second).split_off(seen_count);
        self.turn(second);
        let messages = self.node.messages_for(second);
        unseen.into_iter().rev().for_each(|message| messages.push_front(message));
    }

    /// Runs until idle, completing disk operations at once.
    pub(crate) fn settle(&mut self) {
        for _ in 0..TURNS_MAX {
            let mut did_work = !self.disk.is_empty();
            for (core, operation) in std::mem::take(&mut self.disk) {
                self.node.finish_disk(core, operation);
            }
            for core in 0..self.node.cores() {
                did_work |= self.turn(core);
            }
            if !did_work {
                return;
            }
        }
        panic!("it does not come to an end");
    }

    /// A client reads all that was sent to it.
    pub(crate) fn read(&mut self, number: u32) {
        let taken = self.sending.extract_if(.., |(conn, _)| conn.index == number);
        for (conn, bytes) in taken.collect::<Vec<_>>() {
            self.received.entry(number).or_default().extend_from_slice(&bytes);
            self.node.add(0, QueuedInput::Sent(conn, bytes));
        }
    }

    /// Takes the text that a client has received.
    pub(crate) fn text(&mut self, number: u32) -> String {
        String::from_utf8(self.received.remove(&number).unwrap_or_default()).expect("text")
    }

    /// Takes and counts a client's replies. None may be an error.
    pub(crate) fn replies(&mut self, number: u32) -> usize {
        let bytes = self.received.remove(&number).unwrap_or_default();
        let (mut used, mut count) = (0, 0);
        while let Some((reply, len)) = parse(&bytes[used..]).expect("replies") {
            assert!(!matches!(reply, Reply::Error(_)), "{reply:?}");
            used += len;
            count += 1;
        }
        assert_eq!(used, bytes.len(), "whole replies");
        count
    }
}

pub(crate) fn config(cores: usize) -> Config {
    super::encryption::as_switched(Config {
        cores,
        shards: Some(cores),
        log_segment_bytes: 64 << 20,
        checkpoint_log_bytes: 1 << 40,
        ..Config::default()
    })
}

/// A key in `shard` of two. With two cores, shard and core numbers match.
pub(crate) fn key(shard: usize, tag: &str) -> String {
    let mut names = (0..).map(|number| format!("{tag}:{number}"));
    let is_in_shard = |name: &String| shard_of_slot(slot_of(name.as_bytes()), 2) == shard;
    names.find(is_in_shard).expect("every shard has keys")
}
