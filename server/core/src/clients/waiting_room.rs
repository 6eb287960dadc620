//! All waiting clients, by reason and deadline. Each lent-out shard has a queue of work (`line`).
//!
//! A state change never runs a command. It only adds a client, a queue or a shard's keys to the
//! ready queue, which is drained after each command and each input. So a woken client runs before
//! any other client's next command.
//!
//! A trip borrows shards from other cores for one operation, by sending a claim for each shard. A
//! turn is one event loop iteration.

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};

use base::limits::TOKEN_CHECKS_PER_TURN_MAX;
use base::machine::io::ConnId;
use base::placement::{ShardSet, add_shard};
use engine::args::{Args, OwnedArgs};
use engine::keyspace::Shards;
use engine::keyspace::waiters::Waiter;

use crate::clients::forwards::Forwards;
use crate::clients::table::Connections;
use crate::connection::Connection;
use crate::connection::tunnel::TunnelWait;
use crate::connection::waiting::{BlockedCommand, NodeWait, Waiting};
use crate::mesh::message::UnwatchedKey;
use crate::mesh::routing::delegation::Delegation;
use crate::mesh::routing::forward::{ForwardedHead, OrderCheck};
use crate::mesh::routing::trip::Claim;
use crate::mesh::routing::trip::Gather;

/// Work queued for a local shard that is lent to another core.
pub(crate) enum QueuedWork {
    /// A client of this core; its command is in its connection.
    Client(ConnId),
    /// A client of another core.
    Forwarded {
        from: u16,
        head: ForwardedHead,
        command: OwnedArgs,
    },
    Delegated(Box<Delegation>),
    /// Is answered once the work before it has run.
    OrderCheck(OrderCheck),
    /// Joins [`WaitingRoom::claims`] once the work before it has run.
    Claim(Claim),
    /// The shard left while a claim was due, which is granted at this point.
    OverdueClaim,
    /// Removes a client that is no longer blocked from these keys' wait queues.
    Forget {
        db: u16,
        keys: OwnedArgs,
        waiter: Waiter,
    },
    Unwatch(Vec<UnwatchedKey>),
    /// The coordinator has Pub/Sub messages to log in this shard.
    Messages,
    /// At a follower: the shard advances to a new read point.
    ApplyThrough(replication::ids::Index),
}

impl QueuedWork {
    pub(crate) fn forwarded(from: u16, head: ForwardedHead, args: Args<'_>) -> QueuedWork {
        QueuedWork::Forwarded { from, head, command: OwnedArgs::copy_of(args) }
    }
}

/// An item of the ready queue.
pub(crate) enum ReadyWork {
    /// A client whose reason to wait may be gone.
    Client(ConnId),
    /// The queue of a shard that has returned.
    Line(u16),
    /// A request to borrow shards that has returned to the requesting core.
    Trip(Box<Gather>),
}

#[derive(Default)]
pub(crate) struct WaitingRoom {
    /// Blocked moves that keep their destination in memory.
    pub(super) pinning_tickets: std::collections::BTreeSet<u64>,
    /// Clients that wait for a key or for nodes, by ticket.
    tickets: HashMap<u64, ConnId>,
    /// Timeouts of those tickets, soonest first: monotonic nanoseconds and ticket.
    deadlines: BTreeSet<(u64, u64)>,
    paused: Vec<ConnId>,
    awaiting_leader: Vec<ConnId>,
    /// Delayed logins and commands, by the end of the delay and the client's id.
    delayed: BTreeMap<(u64, u64), ConnId>,
    /// Clients whose wait condition is checked every turn.
    polled: Vec<ConnId>,
    /// Clients whose operations need other cores, until the end of the turn.
    pub unrouted: Vec<ConnId>,
    /// Claims on local shards that are granted once their shard is free, oldest first.
    pub claims: Vec<(u16, Claim)>,
    /// Clients that wait for the next trip to borrow shards, with the shards that they need.
    pub for_trip: VecDeque<(ConnId, ShardSet)>,
    /// Clients moved out of `for_trip` because a long script holds one of their shards.
    pub for_script: Vec<(ConnId, ShardSet)>,
    pub forwards: Forwards,
    shard_queues: Vec<VecDeque<QueuedWork>>,
    /// Shards with keys whose next client cannot be served until the running trip is over.
    deferred_shards: ShardSet,
    /// The ready queue. Shards with keys that serve blocked clients come first.
    ready_shards: VecDeque<u16>,
    ready: VecDeque<ReadyWork>,
}

impl WaitingRoom {
    pub(crate) fn new(shard_count: usize) -> WaitingRoom {
        let by_shard = (0..shard_count).map(|_| VecDeque::new()).collect();
        WaitingRoom { shard_queues: by_shard, ..WaitingRoom::default() }
    }

    /// Follows a split, at which no work is queued.
    pub(crate) fn set_shard_count(&mut self, shard_count: usize) {
        assert!(self.shard_queues.iter().all(VecDeque::is_empty) && self.claims.is_empty());
        self.shard_queues.resize_with(shard_count, VecDeque::new);
        self.deferred_shards.clear();
    }

    /// Suspends a client. `reason` determines the event that wakes it.
    pub(crate) fn enter(&mut self, connection: &mut Connection, reason: Waiting) {
        let conn = connection.id;
        match &reason {
            Waiting::Shard { shard, .. } => self.park(*shard, QueuedWork::Client(conn)),
            Waiting::Trip { needed, .. } => self.for_trip.push_back((conn, needed.clone())),
            Waiting::Key(BlockedCommand { ticket, deadline_ns, .. })
            | Waiting::Nodes(NodeWait { ticket, deadline_ns, .. }) => {
                self.tickets.insert(*ticket, conn);
                self.deadlines.extend(deadline_ns.map(|at_ns| (at_ns, *ticket)));
            }
            Waiting::Pause { .. } => self.paused.push(conn),
            Waiting::Lead { .. } => self.awaiting_leader.push(conn),
            Waiting::Login { until_ns, .. } | Waiting::Rate { until_ns, .. } => {
                self.delayed.insert((*until_ns, connection.client_id), conn);
            }
            Waiting::Release { .. }
            | Waiting::Publishing
            | Waiting::Tunnel { until: TunnelWait::Local, .. } => self.poll(connection),
            // The job or read identifies the client to wake.
            Waiting::Script | Waiting::Search(_) | Waiting::Load { .. } => {}
            // The awaited replies identify the client to wake.
            Waiting::Tunnel { .. }
            | Waiting::Scatter { .. }
            | Waiting::Order { .. }
            | Waiting::Delegation
            | Waiting::Answer
            | Waiting::Nothing => {}
        }
        connection.waiting = reason;
    }

    /// Ends a client's wait. Its entry in a shard's queue stays, and is skipped later.
    pub(crate) fn leave(&mut self, connection: &mut Connection) -> Waiting {
        let reason = std::mem::take(&mut connection.waiting);
        match &reason {
            Waiting::Key(BlockedCommand { ticket, deadline_ns, .. })
            | Waiting::Nodes(NodeWait { ticket, deadline_ns, .. }) => {
                self.tickets.remove(ticket);
                if let Some(at_ns) = deadline_ns {
                    self.deadlines.remove(&(*at_ns, *ticket));
                }
            }
            Waiting::Login { until_ns, .. } | Waiting::Rate { until_ns, .. } => {
                self.delayed.remove(&(*until_ns, connection.client_id));
            }
            Waiting::Pause { .. } => self.paused.retain(|conn| *conn != connection.id),
            _ => {}
        }
        reason
    }

    /// Rechecks the client's wait condition at the end of the turn.
    pub(crate) fn poll(&mut self, connection: &mut Connection) {
        if !std::mem::replace(&mut connection.polled, true) {
            self.polled.push(connection.id);
        }
    }

    pub(crate) fn park(&mut self, shard: u16, work: QueuedWork) {
        self.line(shard).push_back(work);
    }

    /// The work queued for a shard.
    pub(crate) fn line(&mut self, shard: u16) -> &mut VecDeque<QueuedWork> {
        &mut self.shard_queues[usize::from(shard)]
    }

    /// Whether work is queued for a shard. Later work must queue after it.
    pub(crate) fn has_line(&self, shard: u16) -> bool {
        !self.shard_queues[usize::from(shard)].is_empty()
    }

    pub(crate) fn has_claim(&self, shard: u16) -> bool {
        self.claims.iter().any(|(claimed_shard, _)| *claimed_shard == shard)
            || self.shard_queues[usize::from(shard)]
                .iter()
                .any(|it| matches!(it, QueuedWork::Claim(_)))
    }

    /// Whether a claim or delegated operation is queued. Neither may wait for a long script.
    pub(crate) fn has_gathering(&self, shard: u16) -> bool {
        self.shard_queues[usize::from(shard)]
            .iter()
            .any(|it| matches!(it, QueuedWork::Claim(_) | QueuedWork::Delegated(_)))
    }

    /// Moves clients whose shards a long script holds to `for_script`, and the others back.
    pub(crate) fn set_aside(&mut self, is_occupied: impl Fn(&[u16]) -> bool) {
        self.for_trip.extend(self.for_script.extract_if(.., |(_, needed)| !is_occupied(needed)));
        self.for_trip.retain(|client| {
            self.for_script.extend(is_occupied(&client.1).then(|| client.clone()));
            !is_occupied(&client.1)
        });
    }

    /// Whether any work waits for a shard, or is ready to resume.
    pub(crate) fn awaits_shards(&self) -> bool {
        self.has_woken()
            || !self.unrouted.is_empty()
            || !self.claims.is_empty()
            || !self.for_trip.is_empty()
            || !self.for_script.is_empty()
            || self.shard_queues.iter().any(|queue| !queue.is_empty())
    }

    /// The blocked client that has this ticket.
    pub(crate) fn holder_of(&self, ticket: u64) -> Option<ConnId> {
        self.tickets.get(&ticket).copied()
    }

    /// Clients that INFO calls blocked.
    pub(crate) fn blocked_count(&self) -> usize {
        self.tickets.len() + self.paused.len()
    }

    pub(crate) fn deadline_count(&self) -> usize {
        self.deadlines.len()
    }

    pub(crate) fn next_deadline_ns(&self) -> Option<u64> {
        let delay = self.delayed.first_key_value().map(|(key, _)| key);
        self.deadlines.first().into_iter().chain(delay).map(|(at_ns, _)| *at_ns).min()
    }

    /// Wakes clients whose delay is over. Only a few a turn: a login may check a signature.
    #[inline]
    pub(crate) fn wake_delayed(&mut self, now_ns: u64) {
        for _ in 0..TOKEN_CHECKS_PER_TURN_MAX {
            let due = self.delayed.first_entry().filter(|it| it.key().0 <= now_ns);
            let Some(first) = due else { break };
            self.ready.push_back(ReadyWork::Client(first.remove()));
        }
    }

    /// Takes the next ticket that has timed out.
    pub(crate) fn take_overdue(&mut self, now_ns: u64) -> Option<u64> {
        self.deadlines.first().filter(|(at_ns, _)| *at_ns <= now_ns)?;
        self.deadlines.pop_first().map(|(_, ticket)| ticket)
    }

    /// Postpones a ticket's timeout.
    pub(crate) fn defer(&mut self, ticket: u64, until_ns: u64) {
        self.deadlines.insert((until_ns, ticket));
    }

    pub(crate) fn wake(&mut self, conn: ConnId) {
        self.ready.push_back(ReadyWork::Client(conn));
    }

    pub(crate) fn wake_paused(&mut self) {
        self.ready.extend(self.paused.drain(..).map(ReadyWork::Client));
    }

    /// Wakes work that waits for a shard's leader, after a leader change or periodically.
    pub(crate) fn wake_for_leads(&mut self) {
        // A client that was woken for another reason and waits again is listed twice.
        self.awaiting_leader.sort_unstable_by_key(|conn| (conn.index, conn.generation));
        self.awaiting_leader.dedup();
        self.ready.extend(self.awaiting_leader.drain(..).map(ReadyWork::Client));
        (0..self.shard_queues.len() as u16).for_each(|shard| self.wake_line(shard));
    }

    #[inline]
    pub(crate) fn wake_polled(&mut self, connections: &mut Connections) {
        for conn in self.polled.drain(..) {
            if let Some(connection) = connections.get_mut(conn) {
                connection.polled = false;
                self.ready.push_back(ReadyWork::Client(conn));
            }
        }
    }

    /// Schedules the work queued for a shard.
    pub(crate) fn wake_line(&mut self, shard: u16) {
        if self.has_line(shard) {
            self.ready.push_back(ReadyWork::Line(shard));
        }
    }

    /// A returned trip runs first, since other work may wait for the shards that it holds.
    pub(crate) fn wake_trip(&mut self, gather: Box<Gather>) {
        self.ready.push_front(ReadyWork::Trip(gather));
    }

    /// Queues each shard in `among` that has data for a blocked client.
    #[inline(always)]
    pub(crate) fn wake_keys(&mut self, shards: &Shards, among: &[u16]) {
        for &shard in among {
            if shards
                .get(usize::from(shard))
                .is_some_and(|shard_data| shard_data.waiters.has_ready())
            {
                self.wake_shard(shard);
            }
        }
    }

    #[inline(never)]
    fn wake_shard(&mut self, shard: u16) {
        if !self.ready_shards.contains(&shard) {
            self.ready_shards.push_back(shard);
        }
    }

    pub(crate) fn defer_keys(&mut self, shard: u16) {
        add_shard(&mut self.deferred_shards, shard);
    }

    pub(crate) fn has_deferred_keys(&self) -> bool {
        !self.deferred_shards.is_empty()
    }

    pub(crate) fn wake_deferred_keys(&mut self, shards: &Shards) {
        let deferred = std::mem::take(&mut self.deferred_shards);
        self.wake_keys(shards, &deferred);
    }

    #[inline]
    pub(crate) fn has_woken(&self) -> bool {
        self.ready_shards.len() | self.ready.len() != 0
    }

    pub(crate) fn next_woken_keys(&mut self) -> Option<u16> {
        self.ready_shards.pop_front()
    }

    pub(crate) fn next_woken(&mut self) -> Option<ReadyWork> {
        self.ready.pop_front()
    }
}
