//! A node with an instant disk and network, and one synchronous client. Tests use it to prepare a
//! disk state, or to drive a core to a limit.

use crate::features::Selection;
use std::collections::VecDeque;

use base::config::Config;
use base::machine::io::ConnId;
use engine::rng::Rng;
use harness::client::encode;

use super::client::{Reply, parse};
use super::disk::Disk;
use super::node::{Effect, Node, QueuedInput};

/// Events after which a command that has not been answered never will be.
const EVENTS_MAX: usize = 100_000;

const CLIENT: ConnId = ConnId { index: 0, generation: 1 };

pub(crate) struct InstantNode {
    node: Node,
    now_ns: u64,
    received: Vec<u8>,
    /// When the cores want their next turns.
    wakes: Vec<Option<u64>>,
    /// Cores that have something to do.
    due: VecDeque<u16>,
}

impl InstantNode {
    /// A start; the client is on core 0.
    pub(crate) fn start(config: &Config, disk: Disk) -> Result<InstantNode, String> {
        let node = Node::start(config, Selection::default(), disk, &mut Rng::new(7))
            .map_err(|refusal| refusal.message)?;
        let cores = node.cores();
        let (received, wakes) = (Vec::new(), vec![None; usize::from(cores)]);
        let mut instance =
            InstantNode { node, now_ns: 1, received, wakes, due: (0..cores).collect() };
        instance.node.add(0, QueuedInput::Accepted(CLIENT));
        instance.run_until(|instance| instance.due.is_empty())?;
        Ok(instance)
    }

    /// Pipelines commands of space-separated words, and returns all replies.
    pub(crate) fn run(&mut self, commands: &[&str]) -> Result<Vec<Reply>, String> {
        let encode_line = |command: &&str| encode(&command.split(' ').collect::<Vec<_>>());
        let bytes = commands.iter().flat_map(encode_line).collect();
        self.node.add(0, QueuedInput::Received(CLIENT, bytes));
        self.due.push_back(0);
        let mut replies = Vec::new();
        while replies.len() < commands.len() {
            self.run_until(|instance| matches!(parse(&instance.received), Ok(Some(_)) | Err(_)))?;
            let Some((reply, len)) = parse(&self.received)? else { continue };
            self.received.drain(..len);
            replies.push(reply);
        }
        Ok(replies)
    }

    /// Runs until nothing is in flight.
    pub(crate) fn settle(&mut self) -> Result<(), String> {
        self.run_until(|instance| instance.due.is_empty())
    }

    pub(crate) fn disk(&self) -> &Disk {
        &self.node.disk
    }

    /// The process is killed.
    pub(crate) fn kill(mut self) -> Result<Disk, String> {
        self.settle()?;
        Ok(self.node.disk)
    }

    /// An orderly stop.
    pub(crate) fn stop(mut self) -> Result<Disk, String> {
        for core in 0..self.node.cores() {
            self.node.add(core, QueuedInput::Shutdown);
            self.due.push_back(core);
        }
        self.run_until(|instance| instance.node.has_stopped())?;
        self.kill()
    }

    fn run_until(&mut self, done: impl Fn(&InstantNode) -> bool) -> Result<(), String> {
        for _ in 0..EVENTS_MAX {
            if done(self) {
                return Ok(());
            }
            let core = match self.due.pop_front() {
                Some(core) => core,
                None => self.sleep().ok_or("nothing happens any more")?,
            };
            self.turn(core);
        }
        Err("it does not come to an end".into())
    }

    /// Advances time to the next wake-up of a core.
    fn sleep(&mut self) -> Option<u16> {
        let wakes = self.wakes.iter().enumerate();
        let soonest = wakes.filter_map(|(core, at_ns)| Some(((*at_ns)?, core))).min();
        let (at_ns, core) = soonest?;
        self.now_ns = self.now_ns.max(at_ns);
        Some(core as u16)
    }

    fn turn(&mut self, core: u16) {
        self.now_ns += 1_000;
        self.wakes[usize::from(core)] = None;
        for effect in self.node.turn(core, self.now_ns) {
            match effect {
                Effect::Send { conn, bytes } => {
                    self.received.extend_from_slice(&bytes);
                    self.node.add(core, QueuedInput::Sent(conn, bytes));
                    self.due.push_back(core);
                }
                Effect::Mesh(to) => self.due.push_back(to),
                Effect::Disk(operation) => {
                    self.node.finish_disk(core, operation);
                    self.due.push_back(core);
                }
                Effect::Wake(at_ns) => self.wakes[usize::from(core)] = Some(at_ns),
                Effect::Close(_) | Effect::Pause(_) | Effect::Resume(_) => {}
                Effect::Connect { .. } | Effect::HandOver { .. } | Effect::EndSend(_) => {
                    unreachable!("a node without peers connects to none")
                }
                Effect::Fail(message) => panic!("nothing fails here, but {message}"),
            }
        }
    }
}
