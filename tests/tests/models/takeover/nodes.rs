//! State and local steps of the takeover model's nodes, mirroring `server::replica`.

use std::sync::Arc;

use faults::Fault;
use replication::group::restart::{Contradiction, Restart};
use replication::group::{Members, NodeId, SnapshotMeta};
use replication::ids::{Incarnation, Index, ShardId, Term};
use replication::release::resolve::{Content, PositionedRecord};
use replication::release::{ReleaseTracker, Transaction};
use replication::version::Versions;

pub(super) const NODES: usize = 3;
pub(super) const SHARDS: usize = 2;

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) enum Kind {
    /// A leader's first entry, or that of an idle shard.
    Empty,
    Part(Arc<Transaction>),
    Void(Index),
    Marker,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Entry {
    pub term: u8,
    /// The leader's decided index when it wrote this entry.
    pub said: Index,
    pub kind: Kind,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Replica {
    pub term: u8,
    pub leads: bool,
    pub log: Vec<Entry>,
    /// Number of entries on disk.
    pub synced: usize,
    pub committed: usize,
    /// Committed entries up to here were given to the release.
    pub taken: usize,
    /// The decided index recorded on disk.
    pub decided: Index,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Node {
    pub replicas: [Replica; SHARDS],
    pub release: ReleaseTracker,
    pub serves: bool,
}

/// An entry's outcome: its term, and whether it took effect.
pub(super) type Fate = Option<(u8, bool)>;

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct State {
    pub nodes: Vec<Node>,
    /// The last leader elected for each shard.
    pub last: [usize; SHARDS],
    /// Each transaction, and the terms of its parts.
    pub transactions: Vec<(Arc<Transaction>, [u8; SHARDS])>,
    /// By shard and index.
    pub fates: [Vec<Fate>; SHARDS],
    /// The violated invariant, if any.
    pub wrong: Option<&'static str>,
    pub restarts: u8,
    pub takeovers: u8,
}

pub(super) fn shard_id(shard: usize) -> ShardId {
    ShardId(shard as u16)
}

pub(super) fn index(place: usize) -> Index {
    Index(place as u64)
}

impl Replica {
    pub(super) fn append(&mut self, kind: Kind, point: Index) {
        self.decided = self.decided.max(point);
        self.log.push(Entry { term: self.term, said: point, kind });
    }

    /// Recovers a log decided up to `through`: the effective entries, and where the shard ended.
    pub(super) fn read(
        &self,
        through: Index,
    ) -> Result<(Vec<Index>, Option<Index>), Contradiction> {
        let members = Members::of_voters((1..=NODES as u64).map(NodeId));
        let base = SnapshotMeta { index: 0, term: 0, members, ended: None };
        let mut restart = Restart::new(vec![base], Versions::OWN);
        let shard = ShardId(0);
        let mut applied = Vec::new();
        let mut apply = |_, at, _: Vec<u8>| {
            applied.push(at);
            Ok::<(), Contradiction>(())
        };
        for (place, entry) in self.log.iter().enumerate() {
            let none = None;
            let content = match &entry.kind {
                Kind::Empty => Content::Entry { transaction: none, payload: Vec::new() },
                Kind::Part(part) => {
                    let transaction = Some(Transaction::clone(part));
                    Content::Entry { transaction, payload: vec![1] }
                }
                Kind::Void(from) => Content::Void { from: *from },
                Kind::Marker => Content::Marker,
            };
            let (incarnation, term) = (Incarnation(1), Term(entry.term.into()));
            let (at, decided) = (index(place + 1), Index(0));
            let placed = PositionedRecord { incarnation, shard, index: at, term, decided, content };
            restart.take(placed, &mut apply)?;
        }
        restart.decide(shard, through, &mut apply)?;
        let ended = restart.ended(shard);
        Ok((applied, ended))
    }
}

impl Node {
    pub(super) fn leads_all(&self) -> bool {
        self.replicas.iter().all(|replica| replica.leads)
    }

    /// Delivers all messages between the node's cores.
    pub(super) fn pump(&mut self) {
        while let Some(report) = self.release.poll_report() {
            self.release.on_report(report);
        }
        while self.release.poll_advanced().is_some() {}
    }

    /// Handles committed entries as `server::replica::work` does.
    pub(super) fn take_committed(&mut self, shard: usize) -> Result<(), &'static str> {
        let (id, release) = (shard_id(shard), &mut self.release);
        let replica = &mut self.replicas[shard];
        let last = replica.committed;
        if last <= replica.taken {
            return Ok(());
        }
        let mut marked = Index(0);
        if !self.serves {
            for place in replica.taken + 1..=last {
                let Entry { said, kind, .. } = &replica.log[place - 1];
                marked = marked.max(*said);
                match kind {
                    Kind::Empty => release.note_ended(id, index(place)),
                    Kind::Marker => release.note_served(id),
                    Kind::Part(part) => {
                        if !Fault::EmptyEntryEnds.is_injected() {
                            release.note_served(id);
                        }
                        release.begin(id, index(place), Arc::clone(part));
                    }
                    Kind::Void(from) => {
                        release.note_ended(id, *from);
                        if *from <= release.point(id) {
                            return Err("a void of what was released");
                        }
                        release.void(id, *from, index(place));
                    }
                }
            }
        }
        replica.taken = last;
        release.commit(id, index(last));
        release.note_marked(id, marked);
        if marked > release.point(id) {
            release.decide_through(id, marked);
        }
        self.pump();
        Ok(())
    }

    /// A node stops serving once it loses any shard's leadership.
    pub(super) fn stop_if_lost(&mut self) -> Result<(), &'static str> {
        if !self.serves || self.leads_all() {
            return Ok(());
        }
        self.serves = false;
        for (shard, replica) in self.replicas.iter_mut().enumerate() {
            let point = self.release.point(shard_id(shard));
            self.release.reset(shard_id(shard), point);
            replica.taken = point.0 as usize;
            if replica.log.len() > replica.taken {
                // Reload the data from the log.
                let (_, ended) = replica.read(point).map_err(|_| "a log that cannot be read")?;
                self.release.resume_ended(shard_id(shard), ended);
            }
        }
        (0..SHARDS).try_for_each(|shard| self.take_committed(shard))
    }
}

impl State {
    pub(super) fn is_last(&self, node: usize) -> bool {
        self.last.iter().all(|last| *last == node)
    }

    pub(super) fn note_fate(&mut self, shard: usize, place: usize, term: u8, effect: bool) {
        let fates = &mut self.fates[shard];
        if fates.len() < place {
            fates.resize(place, None);
        }
        let fate = &mut fates[place - 1];
        if fate.is_some_and(|before| before != (term, effect)) {
            self.wrong = Some("what was released has changed");
        }
        *fate = Some((term, effect));
    }

    /// Records the entries that a node has released after `from`.
    pub(super) fn note_released(&mut self, node: usize, shard: usize, from: Index) {
        let point = self.nodes[node].release.point(shard_id(shard));
        let replica = &self.nodes[node].replicas[shard];
        let voids: Vec<_> = (1..=replica.committed)
            .filter_map(|at| match replica.log[at - 1].kind {
                Kind::Void(from) => Some((from.0 as usize)..at),
                _ => None,
            })
            .collect();
        let terms: Vec<u8> = replica.log.iter().map(|entry| entry.term).collect();
        for place in from.0 as usize + 1..=point.0 as usize {
            let effect = !voids.iter().any(|void| void.contains(&place));
            self.note_fate(shard, place, terms[place - 1], effect);
        }
    }

    /// Whether a transaction is permanently applied only in part.
    pub(super) fn is_half(&self) -> bool {
        self.transactions.iter().any(|(transaction, terms)| {
            let effects = transaction.participants.iter().filter_map(|part| {
                let shard = usize::from(part.shard.0);
                let fate = self.fates[shard].get(part.index.0 as usize - 1)?;
                fate.map(|fate| fate == (terms[shard], true))
            });
            let effects: Vec<bool> = effects.collect();
            effects.contains(&true) && effects.contains(&false)
        })
    }
}

pub(super) fn points(node: &Node) -> [Index; SHARDS] {
    std::array::from_fn(|shard| node.release.point(shard_id(shard)))
}

/// Raft's check that a log is at least as up to date as another.
pub(super) fn has_as_much(one: &Replica, other: &Replica) -> bool {
    let key = |replica: &Replica| (replica.log.last().map(|e| e.term), replica.log.len());
    key(one) >= key(other)
}

pub(super) fn new_tracker(collects: bool) -> ReleaseTracker {
    let mut release = ReleaseTracker::new(SHARDS);
    release.collect_above(if collects { 1 } else { SHARDS });
    release
}

/// The first node has served in term 1, and all nodes know it.
pub(super) fn first_state(collects: bool) -> State {
    let marker = Entry { term: 1, said: Index(0), kind: Kind::Marker };
    let follower = Replica {
        term: 1,
        leads: false,
        log: vec![marker],
        synced: 1,
        committed: 1,
        taken: 1,
        decided: Index(1),
    };
    let mut release = new_tracker(collects);
    (0..SHARDS).for_each(|shard| release.resume(shard_id(shard), Index(1)));
    let replicas = std::array::from_fn(|_| follower.clone());
    let node = Node { replicas, release, serves: false };
    let mut nodes = vec![node; NODES];
    nodes[0].serves = true;
    for replica in &mut nodes[0].replicas {
        replica.leads = true;
    }
    let fates = std::array::from_fn(|_| vec![Some((1, true))]);
    let (last, transactions) = ([0; SHARDS], Vec::new());
    let wrong = None;
    let restarts = 0;
    let takeovers = 0;
    State { nodes, last, transactions, fates, wrong, restarts, takeovers }
}
