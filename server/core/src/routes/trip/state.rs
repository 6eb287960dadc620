//! This core's trips: requests that borrow shards for a cross-core command.
//!
//! A trip claims each shard from its owner, runs the waiting commands, and returns the shards.
//! Replies are held until the owners report the writes as released (committed on all shards
//! involved). At a follower the shards must first be aligned: applied up to a consistent point.

use std::collections::{BTreeMap, HashMap};

use base::limits::{TRIP_PATIENCE_NS, TUNNEL_PRIMARY_NS_MAX};
use base::machine::io::ConnId;
use base::placement::ShardSet;

use crate::clients::Clients;
use crate::connection::Connection;
use crate::context::Context;
use crate::mesh::routing::forward::Answers;

/// The trips that this core started.
#[derive(Default)]
pub(crate) struct Trips {
    /// The trips whose shards have not arrived yet, by id.
    requests: Vec<(u64, Purpose)>,
    /// Per borrowed shard: the log index that must be released before the running trip replies.
    pub(crate) borrowed_fences: BTreeMap<u16, u64>,
    /// Replies held until every owning core has released the running trip's writes.
    pub(crate) held_replies: Vec<(ConnId, u64)>,
    /// Held replies for other cores' clients whose operations share this trip, by core.
    pub(crate) remote_replies: BTreeMap<u16, Box<Answers>>,
    /// Trips with unreleased writes: their held replies, and how many owning cores have yet to
    /// confirm.
    pub(crate) unreleased: HashMap<u64, UnreleasedTrip>,
    /// Those of `unreleased` when this node was deposed, until their outcome is known.
    pub(crate) in_doubt: HashMap<u64, UnreleasedTrip>,
    last_id: u64,
    /// An operation is running on shards borrowed from other cores.
    pub(crate) running: bool,
    /// The shards of the running trip.
    pub(crate) held: ShardSet,
    /// Backoff after a rejected trip: no trip starts before this time.
    pub(crate) not_before_ns: u64,
    /// The last trip failed, so the next claims no more than it needs.
    pub(crate) was_refused: bool,
    /// Trips that have given up, and still have unanswered claims. No trip for clients starts
    /// meanwhile, since it would probably wait for the same core.
    abandoned: Vec<u64>,
    /// The trips in a row that have given up.
    abandoned_in_a_row: u32,
    /// The shards of the running trip, if a follower has aligned them.
    pub(crate) aligned: ShardSet,
    /// Times of the first and last of consecutive reads that found their shards unaligned.
    unaligned_ns: Option<(u64, u64)>,
}

impl Trips {
    /// Records that the running trip's replies depend on entry `index` of `shard`.
    pub(crate) fn note_foreign(&mut self, shard: u16, index: u64) {
        let fence = self.borrowed_fences.entry(shard).or_insert(0);
        *fence = (*fence).max(index);
    }

    /// An id for a trip or a round.
    pub(crate) fn next_id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }

    /// Registers a trip, and returns its id.
    pub(crate) fn request(&mut self, purpose: Purpose) -> u64 {
        let id = self.next_id();
        self.requests.push((id, purpose));
        id
    }

    pub(crate) fn has_request(&self, matches: impl Fn(&Purpose) -> bool) -> bool {
        self.requests.iter().any(|(_, purpose)| matches(purpose))
    }

    pub(crate) fn take_purpose(&mut self, id: u64) -> Purpose {
        let position = self.requests.iter().position(|(other, _)| *other == id);
        self.requests.swap_remove(position.expect("a trip arrives once")).1
    }

    /// Marks the start of an operation on borrowed shards. Returns the trip id.
    pub(crate) fn begin_run(&mut self) -> u64 {
        self.running = true;
        self.next_id()
    }

    /// Holds the next reply until all owners have released the running trip's entries.
    pub(crate) fn hold_next_reply(&mut self, context: &mut Context, connection: &mut Connection) {
        let ticket = context.next_ticket();
        // The slot is silent, because it only delays the replies after it.
        connection.replies.expect_answer(ticket, true, true);
        self.held_replies.push((connection.id, ticket));
    }

    /// Keeps this core busy until one owner reports a release under the returned id.
    pub(crate) fn await_release(&mut self) -> u64 {
        let (id, (remote_replies, held_replies)) = (self.next_id(), Default::default());
        let unreleased = UnreleasedTrip { pending_owners: 1, remote_replies, held_replies };
        self.unreleased.insert(id, unreleased);
        id
    }

    /// One owner has released a trip's entries. After the last one, the replies are sent.
    pub(crate) fn on_released(&mut self, context: &mut Context, clients: &mut Clients, id: u64) {
        let trips =
            if self.in_doubt.contains_key(&id) { &mut self.in_doubt } else { &mut self.unreleased };
        let Some(unreleased) = trips.get_mut(&id) else { return };
        unreleased.pending_owners -= 1;
        if unreleased.pending_owners == 0
            && let Some(released) = trips.remove(&id)
        {
            released.send_replies(context, clients);
        }
    }

    /// Records that a read found its shards unaligned. Returns whether the wait has timed out.
    pub(crate) fn record_unaligned(&mut self, now_ns: u64) -> bool {
        let streak =
            self.unaligned_ns.filter(|(_, last_ns)| now_ns < last_ns + TUNNEL_PRIMARY_NS_MAX);
        let first_ns = streak.map_or(now_ns, |(first_ns, _)| first_ns);
        self.unaligned_ns = Some((first_ns, now_ns));
        now_ns >= first_ns + TUNNEL_PRIMARY_NS_MAX
    }

    pub(crate) fn record_aligned(&mut self, shards: &ShardSet) {
        self.aligned = shards.clone();
        self.unaligned_ns = None;
    }

    pub(crate) fn is_running(&self) -> bool {
        self.running
    }

    /// Whether a trip for this core's queued clients is under way.
    pub(crate) fn serves_clients(&self) -> bool {
        self.has_request(|purpose| matches!(purpose, Purpose::Clients { .. }))
    }

    pub(crate) fn patience_ns(&self) -> u64 {
        // Twenty doublings are hours.
        TRIP_PATIENCE_NS << self.abandoned_in_a_row.min(20)
    }

    pub(crate) fn on_abandoned(&mut self, id: u64) {
        self.abandoned.push(id);
        self.abandoned_in_a_row += 1;
    }

    pub(crate) fn on_claims_answered(&mut self, id: u64) {
        match self.abandoned.iter().position(|other| *other == id) {
            Some(position) => _ = self.abandoned.swap_remove(position),
            None => self.abandoned_in_a_row = 0,
        }
    }

    pub(crate) fn has_abandoned(&self) -> bool {
        !self.abandoned.is_empty()
    }

    pub(crate) fn can_start(&self, now_ns: u64) -> bool {
        !self.serves_clients() && now_ns >= self.not_before_ns && !self.has_abandoned()
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.requests.is_empty() && self.unreleased.is_empty()
    }
}

/// The reason for which shards are borrowed.
pub(crate) enum Purpose {
    /// The operations of this core's clients, of which `queued` were waiting when the trip began.
    Clients { needed: ShardSet, queued: usize },
    /// Delegated operations of all cores' clients. The first `claimed` have their shards claimed.
    Pool { claimed: usize },
    /// A blocked client that is next in line for a key.
    Wakeup { conn: ConnId, needed: ShardSet },
    /// A long job, which keeps the shards for several turns.
    Job { accepts_copies: bool },
    /// A consistent point across all shards, for the archive.
    Cut,
    /// The deletion of TEMPORARY search indexes, with their documents.
    IdleIndexes,
}

pub(crate) struct UnreleasedTrip {
    pub(crate) pending_owners: usize,
    pub(crate) remote_replies: BTreeMap<u16, Box<Answers>>,
    pub(crate) held_replies: Vec<(ConnId, u64)>,
}

impl UnreleasedTrip {
    pub(crate) fn send_replies(self, context: &mut Context, clients: &mut Clients) {
        for (core, answers) in self.remote_replies {
            context.outbox.send_answers(core, answers);
        }
        for (conn, ticket) in self.held_replies {
            if let Some(connection) = clients.connections.get_mut(conn) {
                connection.replies.open_answer(ticket);
                clients.mark_dirty(conn);
            }
        }
    }
}
