//! A lone server with one core, whose replies a cluster must match.

use std::collections::VecDeque;

use base::config::Config;
use base::machine::io::ConnId;
use engine::rng::Rng;

use super::script::encode_line;
use crate::features::Selection;
use crate::sim::client::{Reply, parse};
use crate::sim::disk::Disk;
use crate::sim::node::{Effect, Node, QueuedInput};

/// Longer than any timeout of a generated command.
const COMMAND_NS: u64 = 1_000_000_000;
const TURNS_MAX: usize = 10_000;

pub(super) struct Reference {
    node: Node,
    now_ns: u64,
    connections: u32,
}

/// One reply or push.
#[derive(Debug)]
pub(super) struct Frame {
    pub bytes: Vec<u8>,
    pub reply: Reply,
}

impl Reference {
    pub(super) fn start(databases: usize) -> Result<Reference, String> {
        let mut config = Config { databases, cores: 1, shards: Some(1), ..Config::default() };
        config.log_segment_bytes = 64 << 20;
        config.checkpoint_log_bytes = 1 << 40;
        // Otherwise a lone server refuses READONLY.
        config.discovery.cluster_enabled = true;
        let started = Node::start(&config, Selection::default(), Disk::default(), &mut Rng::new(5));
        let node = started.map_err(|refusal| refusal.message)?;
        Ok(Reference { node, now_ns: 1, connections: 0 })
    }

    pub(super) fn connect(&mut self) -> ConnId {
        let conn = ConnId { index: self.connections, generation: 1 };
        self.connections += 1;
        self.node.add(0, QueuedInput::Accepted(conn));
        conn
    }

    /// Runs one command to its end.
    pub(super) fn run(&mut self, conn: ConnId, line: &str) -> Result<VecDeque<Frame>, String> {
        self.node.add(0, QueuedInput::Received(conn, encode_line(line)));
        let mut output = Vec::new();
        self.run_until_idle(conn, &mut output)?;
        self.now_ns += COMMAND_NS;
        self.run_until_idle(conn, &mut output)?;
        take_frames(&mut output)
    }

    fn run_until_idle(&mut self, client: ConnId, output: &mut Vec<u8>) -> Result<(), String> {
        for _ in 0..TURNS_MAX {
            self.now_ns += 10_000;
            let mut is_idle = true;
            for effect in self.node.turn(0, self.now_ns) {
                is_idle &= matches!(effect, Effect::Wake(at_ns) if at_ns > self.now_ns);
                match effect {
                    Effect::Send { conn, bytes } => {
                        output.extend(bytes.iter().filter(|_| conn == client));
                        self.node.add(0, QueuedInput::Sent(conn, bytes));
                    }
                    Effect::Disk(operation) => self.node.finish_disk(0, operation),
                    Effect::Fail(message) => return Err(format!("the reference fails: {message}")),
                    _ => {}
                }
            }
            if is_idle {
                return Ok(());
            }
        }
        Err("the reference never becomes idle".into())
    }
}

/// Removes the whole frames from `bytes`. Invalidations are dropped, since their timing is free.
pub(super) fn take_frames(bytes: &mut Vec<u8>) -> Result<VecDeque<Frame>, String> {
    let mut frames = VecDeque::new();
    while let Some((reply, len)) = parse(bytes)? {
        let frame = Frame { bytes: bytes.drain(..len).collect(), reply };
        if !frame.bytes.starts_with(b">2\r\n$10\r\ninvalidate") {
            frames.push_back(frame);
        }
    }
    Ok(frames)
}

impl Frame {
    /// HELLO also names the node's role and the client's ID, so only its protocol counts.
    pub(super) fn matches(&self, other: &Frame) -> bool {
        match self.contains("modules") {
            true => {
                self.bytes[0] == other.bytes[0]
                    && without_node_fields(&self.reply) == without_node_fields(&other.reply)
            }
            false => self.bytes == other.bytes,
        }
    }

    pub(super) fn contains(&self, text: &str) -> bool {
        self.bytes.windows(text.len()).any(|it| it == text.as_bytes())
    }
}

fn without_node_fields(reply: &Reply) -> Reply {
    match reply {
        Reply::Array(parts) if parts.first() == Some(&Reply::Bulk("server".into())) => {
            let protocol = parts.chunks(2).find(|pair| pair[0] == Reply::Bulk("proto".into()));
            Reply::Array(protocol.unwrap_or_default().to_vec())
        }
        Reply::Array(parts) => Reply::Array(parts.iter().map(without_node_fields).collect()),
        other => other.clone(),
    }
}
