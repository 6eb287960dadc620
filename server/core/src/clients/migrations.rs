//! The MIGRATE commands that are in progress on a core, and its idle connections to their targets.
//!
//! An exchange sends the RESTORE commands to the target and reads its replies, outside the event
//! loop.

use std::collections::{BTreeMap, VecDeque};

use base::directory::orders::StorageOperation;
use base::limits::{MIGRATE_IDLE_NS_MAX, MIGRATE_SOCKETS_MAX};
use base::machine::exchange::{Exchange, Outcome, Socket, Target};
use base::machine::io::{ConnId, Output};
use engine::args::OwnedArgs;

use crate::connection::watched::WatchedKey;
use crate::context::Context;
use crate::mesh::lead::LeaderEpoch;

#[derive(Default)]
pub struct Migrations {
    pub by_client: BTreeMap<ConnId, Migration>,
    /// Exchanges that wait for a socket, and the number of those that have one.
    queued: VecDeque<Box<Exchange>>,
    running: usize,
    /// Oldest first, each with the time at which it is closed.
    idle: VecDeque<(u64, Target, Socket)>,
}

pub struct Migration {
    /// The client's command count and the leader epoch at the start. If either changes, the command
    /// has gone to another leader.
    pub begun_at: (u64, LeaderEpoch),
    /// In the order of their RESTORE commands.
    pub keys: Vec<SentKey>,
    pub stage: Stage,
}

pub struct SentKey {
    pub watched: WatchedKey,
    pub expires_at_ms: Option<i64>,
    /// The checksum of a stream's payload: a watch does not see its groups change.
    pub stream_checksum: Option<[u8; 8]>,
}

pub enum Stage {
    /// The values are serialized. They are sent once the writes that they show cannot be lost.
    Packed(Box<Exchange>),
    /// The command runs again when the exchange is over.
    Sent(OwnedArgs),
    Answered(Outcome),
}

impl Migrations {
    pub fn send(&mut self, context: &mut Context, mut exchange: Box<Exchange>) {
        if self.running == MIGRATE_SOCKETS_MAX {
            return self.queued.push_back(exchange);
        }
        let idle_index = self.idle.iter().rposition(|(_, target, _)| *target == exchange.target);
        exchange.socket = idle_index.and_then(|at| self.idle.remove(at)).map(|(.., socket)| socket);
        self.running += 1;
        if self.socket_count() > MIGRATE_SOCKETS_MAX {
            self.idle.pop_front();
        }
        context.outputs.push(Output::Log(StorageOperation::Exchange(exchange)));
    }

    /// Returns the command to resume, if its client is still connected.
    pub(crate) fn on_exchanged(
        &mut self,
        context: &mut Context,
        done: Exchange,
    ) -> Option<OwnedArgs> {
        self.running -= 1;
        let close_at_ns = context.now.mono_ns + MIGRATE_IDLE_NS_MAX;
        self.idle.extend(done.socket.map(|socket| (close_at_ns, done.target, socket)));
        if let Some(next) = self.queued.pop_front() {
            self.send(context, next);
        }
        let stage = &mut self.by_client.get_mut(&done.client)?.stage;
        match std::mem::replace(stage, Stage::Answered(done.outcome)) {
            Stage::Sent(command) => Some(command),
            _ => unreachable!("a client runs nothing during its exchange"),
        }
    }

    /// Cancels a client's migration. Returns the watches to remove.
    pub fn forget(&mut self, client: ConnId) -> impl Iterator<Item = WatchedKey> + use<> {
        self.queued.retain(|exchange| exchange.client != client);
        self.by_client.remove(&client).into_iter().flat_map(|it| it.keys).map(|key| key.watched)
    }

    pub(crate) fn socket_count(&self) -> usize {
        self.running + self.idle.len()
    }

    pub(crate) fn close_idle(&mut self, now_ns: u64) {
        self.idle.retain(|(close_at_ns, ..)| *close_at_ns > now_ns);
    }
}
