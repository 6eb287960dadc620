//! Tracks which nodes have durably stored the released (committed and visible) entries of this
//! core's shards, for WAIT and WAITAOF ([`crate::admin::wait`]).
//!
//! A watch records each shard's released index. It reports each follower that has acknowledged
//! those indexes, and this node once its log is durable. Followers acknowledge only durable
//! entries, and later watches cover earlier ones, so each node satisfies a prefix of the watches.
//! Without watches the cost is one branch per event loop pass.
//!
//! Learners count too, since only the location of the data matters.

use std::collections::BTreeMap;

use faults::Fault;
use replication::group::NodeId;
use replication::ids::Lsn;
use replication::log::LogWriter;

use super::Replication;
use super::replicas::Replicas;
use crate::context::Context;
use crate::mesh::routing::fan_out::{CoreResponse, Requester, WatchMode};
use crate::replica::leadership::Mode;
use crate::store::Store;

struct Watch {
    requester: Requester,
    mode: WatchMode,
    /// How far each of this core's shards is released, in their order.
    released: Box<[u64]>,
    /// The end of the log, once the turn's entries are in it.
    log_end: Option<Lsn>,
}

#[derive(Clone, Copy)]
struct LogPosition {
    appended: Lsn,
    durable: Lsn,
}

#[derive(Default)]
pub struct DurabilityWatches {
    /// In order of creation.
    watches: BTreeMap<u64, Watch>,
    by_requester: BTreeMap<Requester, u64>,
    next_id: u64,
    /// The first watch that has had no answer yet.
    first_unanswered: u64,
    /// Per node, including this one: the first watch that it does not satisfy.
    first_unsatisfied: BTreeMap<NodeId, u64>,
}

impl DurabilityWatches {
    fn add(&mut self, watch: Watch) {
        self.by_requester.insert(watch.requester, self.next_id);
        self.watches.insert(self.next_id, watch);
        self.next_id += 1;
    }

    /// Cancels a requester's watch.
    pub fn forget(&mut self, requester: Requester) {
        if let Some(id) = self.by_requester.remove(&requester) {
            self.watches.remove(&id);
        }
    }

    /// Cancels all watches, since they refer to shards that this core may lose.
    pub(super) fn forget_all(&mut self) {
        self.by_requester.clear();
        self.watches.clear();
    }

    /// Takes the followers' match indexes and the local log position. Returns the answers to send.
    fn advance(
        &mut self,
        peers: &BTreeMap<NodeId, Vec<u64>>,
        local_node: NodeId,
        log: Option<LogPosition>,
    ) -> Vec<(Requester, CoreResponse)> {
        let mut newly_satisfied: BTreeMap<u64, Vec<NodeId>> = BTreeMap::new();
        for (id, watch) in self.watches.range_mut(self.first_unanswered..) {
            watch.log_end = log.map(|log| log.appended);
            newly_satisfied.insert(*id, Vec::new());
        }
        for (node, matched) in peers {
            self.advance_node(*node, &mut newly_satisfied, |watch| watch.is_satisfied_by(matched));
        }
        if let Some(log) = log {
            self.advance_node(local_node, &mut newly_satisfied, |watch| {
                watch.log_end.is_some_and(|log_end| log_end <= log.durable)
            });
        }
        let mut answers = Vec::new();
        for (id, nodes) in newly_satisfied {
            let Some(watch) = self.watches.get(&id) else { continue };
            let (requester, durable) = (watch.requester, self.satisfies(local_node, id));
            let (nodes, first) = match watch.mode {
                WatchMode::Always => (nodes, id >= self.first_unanswered),
                WatchMode::OnceDurable if log.is_some() && !durable => continue,
                WatchMode::Once | WatchMode::OnceDurable => {
                    self.forget(requester);
                    let all_nodes = peers.keys().copied().chain([local_node]);
                    (all_nodes.filter(|node| self.satisfies(*node, id)).collect(), true)
                }
            };
            answers.push((requester, CoreResponse::Holders { nodes, first }));
        }
        self.first_unanswered = self.next_id;
        answers
    }

    /// Advances a node to the first watch that it does not satisfy.
    fn advance_node(
        &mut self,
        node: NodeId,
        newly_satisfied: &mut BTreeMap<u64, Vec<NodeId>>,
        is_satisfied: impl Fn(&Watch) -> bool,
    ) {
        let first_unsatisfied = self.first_unsatisfied.entry(node).or_default();
        for (id, _) in
            self.watches.range(*first_unsatisfied..).take_while(|(_, watch)| is_satisfied(watch))
        {
            *first_unsatisfied = id + 1;
            newly_satisfied.entry(*id).or_default().push(node);
        }
    }

    fn satisfies(&self, node: NodeId, id: u64) -> bool {
        self.first_unsatisfied.get(&node).is_some_and(|first_unsatisfied| *first_unsatisfied > id)
    }

    /// Fills in the watches when a standalone server becomes a cluster. They had no indexes, so any
    /// node would satisfy them.
    pub(crate) fn renew_watches(&mut self, replicas: &Replicas, store: &Store) {
        let released = replicas.released_indexes(store);
        self.watches.values_mut().for_each(|watch| watch.released.clone_from(&released));
    }
}

impl Watch {
    /// Whether a node with these match indexes satisfies the watch.
    fn is_satisfied_by(&self, matched: &[u64]) -> bool {
        let mut shards = self.released.iter().zip(matched);
        shards.all(|(released, matched)| released <= matched) || Fault::HoldersAssumed.is_injected()
    }
}

impl Replication {
    /// Adds a watch on the entries released so far. Answers start at the end of this turn.
    pub(crate) fn watch_durability(
        &mut self,
        store: &Store,
        requester: Requester,
        mode: WatchMode,
    ) {
        let released = self.replicas.released_indexes(store);
        self.holders.add(Watch { requester, mode, released, log_end: None });
    }

    /// Returns the answers that are due at the end of a turn.
    pub(crate) fn due_watch_responses(
        &mut self,
        context: &Context,
        store: &Store,
    ) -> Vec<(Requester, CoreResponse)> {
        if self.holders.watches.is_empty() {
            return Vec::new();
        }
        let local_node = NodeId(context.node.node);
        let position_of =
            |log: &LogWriter| LogPosition { appended: log.appended(), durable: log.durable() };
        let (peers, log) = (self.matched_by_peer(context), store.log.as_ref().map(position_of));
        self.holders.advance(&peers, local_node, log)
    }

    /// The match indexes, per shard, of each peer that is in all of this core's groups.
    fn matched_by_peer(&self, context: &Context) -> BTreeMap<NodeId, Vec<u64>> {
        if self.leadership.mode() == Mode::PerShard {
            return self.matched_by_rank(context);
        }
        let mut by_node: BTreeMap<NodeId, Vec<u64>> = BTreeMap::new();
        let mut shard_count = 0;
        for (_, replica) in self.replicas.iter() {
            shard_count += 1;
            for (node, matched) in replica.group.progress() {
                by_node.entry(node).or_default().push(matched.0);
            }
        }
        by_node.retain(|node, matched| node.0 != context.node.node && matched.len() == shard_count);
        by_node
    }

    /// With per-shard leaders, followers differ by shard. The most advanced follower of each counts
    /// as one node, the second as another. Shards not served here count as complete.
    fn matched_by_rank(&self, context: &Context) -> BTreeMap<NodeId, Vec<u64>> {
        let roster = self.roster();
        let ranks = roster.nodes.len().min(roster.layout.replicas.into()).saturating_sub(1);
        let mut by_rank = vec![Vec::new(); ranks];
        for (_, replica) in self.replicas.iter() {
            let peers = replica.group.progress().filter(|(node, _)| node.0 != context.node.node);
            let mut matched: Vec<u64> = peers.map(|(_, index)| index.0).collect();
            matched.sort_unstable();
            for rank_indexes in &mut by_rank {
                rank_indexes.push(if replica.is_executing() {
                    matched.pop().unwrap_or(0)
                } else {
                    u64::MAX
                });
            }
        }
        (0..).map(|rank| NodeId(u64::MAX - rank)).zip(by_rank).collect()
    }
}

impl Replicas {
    fn released_indexes(&self, store: &Store) -> Box<[u64]> {
        self.iter().map(|(shard, _)| store.released[usize::from(shard)]).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OWN: NodeId = NodeId(1);

    fn watch(holders: &mut DurabilityWatches, ticket: u64, mode: WatchMode, released: &[u64]) {
        let requester = Requester { core: 0, ticket };
        holders.add(Watch { requester, mode, released: released.into(), log_end: None });
    }

    /// Returns each answered ticket with the nodes reported to it.
    fn told(
        holders: &mut DurabilityWatches,
        peers: &[(u64, &[u64])],
        log: Option<(u64, u64)>,
    ) -> Vec<(u64, Vec<u64>, bool)> {
        let peers = peers.iter().map(|(node, matched)| (NodeId(*node), matched.to_vec()));
        let log = log.map(|(appended, durable)| LogPosition {
            appended: Lsn(appended),
            durable: Lsn(durable),
        });
        let answers = holders.advance(&peers.collect(), OWN, log);
        let told = answers.into_iter().map(|(requester, answer)| match answer {
            CoreResponse::Holders { nodes, first } => {
                (requester.ticket, nodes.iter().map(|node| node.0).collect(), first)
            }
            other => panic!("{other:?}"),
        });
        told.collect()
    }

    #[test]
    fn a_node_is_reported_once_it_matches_every_shard() {
        let mut holders = DurabilityWatches::default();
        watch(&mut holders, 7, WatchMode::Always, &[5, 9]);
        let first = told(&mut holders, &[(2, &[5, 8]), (3, &[4, 9])], None);
        assert_eq!(first, [(7, vec![], true)]);
        let second = told(&mut holders, &[(2, &[5, 9]), (3, &[4, 9])], None);
        assert_eq!(second, [(7, vec![2], false)]);
        assert_eq!(told(&mut holders, &[(2, &[6, 9]), (3, &[4, 9])], None), []);
        let last = told(&mut holders, &[(2, &[6, 9]), (3, &[5, 20])], None);
        assert_eq!(last, [(7, vec![3], false)]);
        // A new node counts once it has caught up; a returning node is not reported twice.
        assert_eq!(told(&mut holders, &[(2, &[6, 9]), (4, &[5, 9])], None), [(7, vec![4], false)]);
        assert_eq!(told(&mut holders, &[(3, &[5, 20]), (4, &[5, 9])], None), []);
    }

    #[test]
    fn earlier_progress_counts_and_cancelled_watches_get_no_answer() {
        let mut holders = DurabilityWatches::default();
        watch(&mut holders, 1, WatchMode::Always, &[5]);
        watch(&mut holders, 2, WatchMode::Always, &[6]);
        let first = told(&mut holders, &[(2, &[5]), (3, &[6])], None);
        assert_eq!(first, [(1, vec![2, 3], true), (2, vec![3], true)]);
        holders.forget(Requester { core: 0, ticket: 2 });
        watch(&mut holders, 3, WatchMode::Always, &[7]);
        let second = told(&mut holders, &[(2, &[7]), (3, &[6])], None);
        assert_eq!(second, [(3, vec![2], true)]);
        holders.forget(Requester { core: 0, ticket: 1 });
        holders.forget(Requester { core: 0, ticket: 3 });
        assert!(holders.watches.is_empty() && holders.by_requester.is_empty());
    }

    #[test]
    fn the_local_node_counts_once_its_log_is_durable() {
        let mut holders = DurabilityWatches::default();
        watch(&mut holders, 1, WatchMode::Always, &[5]);
        assert_eq!(told(&mut holders, &[(2, &[5])], Some((10, 9))), [(1, vec![2], true)]);
        assert_eq!(told(&mut holders, &[(2, &[5])], Some((12, 10))), [(1, vec![1], false)]);
    }

    #[test]
    fn a_one_shot_watch_is_answered_once() {
        let mut holders = DurabilityWatches::default();
        watch(&mut holders, 1, WatchMode::Once, &[5]);
        watch(&mut holders, 2, WatchMode::OnceDurable, &[5]);
        let first = told(&mut holders, &[(2, &[5]), (3, &[4])], Some((10, 9)));
        assert_eq!(first, [(1, vec![2], true)]);
        let second = told(&mut holders, &[(2, &[5]), (3, &[5])], Some((11, 10)));
        assert_eq!(second, [(2, vec![2, 3, 1], true)]);
        watch(&mut holders, 3, WatchMode::OnceDurable, &[]);
        assert_eq!(told(&mut holders, &[], None), [(3, vec![], true)], "there is no log");
        assert!(holders.watches.is_empty() && holders.by_requester.is_empty());
    }
}
