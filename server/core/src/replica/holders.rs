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

use replication::fault::{Fault, is_planted};
use replication::group::NodeId;
use replication::ids::Lsn;
use replication::log::LogWriter;

use super::Replication;
use super::replicas::Replicas;
use crate::context::Context;
use crate::mesh::question::{Answer, Asker, Watching};
use crate::replica::leadership::Mode;
use crate::store::Store;

struct Watch {
    asker: Asker,
    watching: Watching,
    /// How far each of this core's shards is released, in their order.
    released: Box<[u64]>,
    /// The end of the log, once the turn's entries are in it.
    written: Option<Lsn>,
}

#[derive(Clone, Copy)]
struct LogAt {
    appended: Lsn,
    durable: Lsn,
}

#[derive(Default)]
pub struct Holders {
    /// In order of creation.
    watches: BTreeMap<u64, Watch>,
    by_asker: BTreeMap<Asker, u64>,
    next: u64,
    /// The first watch that has had no answer yet.
    first_untold: u64,
    /// Per node, including this one: the first watch that it does not satisfy.
    reached: BTreeMap<NodeId, u64>,
}

impl Holders {
    fn add(&mut self, watch: Watch) {
        self.by_asker.insert(watch.asker, self.next);
        self.watches.insert(self.next, watch);
        self.next += 1;
    }

    pub fn forget(&mut self, asker: Asker) {
        if let Some(number) = self.by_asker.remove(&asker) {
            self.watches.remove(&number);
        }
    }

    /// Takes the followers' match indexes and the local log position. Returns the answers to send.
    fn advance(
        &mut self,
        others: &BTreeMap<NodeId, Vec<u64>>,
        own: NodeId,
        log: Option<LogAt>,
    ) -> Vec<(Asker, Answer)> {
        let mut news: BTreeMap<u64, Vec<NodeId>> = BTreeMap::new();
        for (number, watch) in self.watches.range_mut(self.first_untold..) {
            watch.written = log.map(|log| log.appended);
            news.insert(*number, Vec::new());
        }
        for (node, matched) in others {
            self.reach(*node, &mut news, |watch| watch.is_held(matched));
        }
        if let Some(log) = log {
            self.reach(own, &mut news, |watch| watch.written.is_some_and(|at| at <= log.durable));
        }
        let mut answers = Vec::new();
        for (number, nodes) in news {
            let Some(watch) = self.watches.get(&number) else { continue };
            let (asker, durable) = (watch.asker, self.has_reached(own, number));
            let (nodes, first) = match watch.watching {
                Watching::Always => (nodes, number >= self.first_untold),
                Watching::OnceDurable if log.is_some() && !durable => continue,
                Watching::Once | Watching::OnceDurable => {
                    self.forget(asker);
                    let all = others.keys().copied().chain([own]);
                    (all.filter(|node| self.has_reached(*node, number)).collect(), true)
                }
            };
            answers.push((asker, Answer::Holders { nodes, first }));
        }
        self.first_untold = self.next;
        answers
    }

    /// Advances a node to the first watch that it does not satisfy.
    fn reach(
        &mut self,
        node: NodeId,
        news: &mut BTreeMap<u64, Vec<NodeId>>,
        holds: impl Fn(&Watch) -> bool,
    ) {
        let reached = self.reached.entry(node).or_default();
        for (number, _) in self.watches.range(*reached..).take_while(|(_, watch)| holds(watch)) {
            *reached = number + 1;
            news.entry(*number).or_default().push(node);
        }
    }

    fn has_reached(&self, node: NodeId, number: u64) -> bool {
        self.reached.get(&node).is_some_and(|reached| *reached > number)
    }

    /// Fills in the watches when a standalone server becomes a cluster. They had no indexes, so any
    /// node would satisfy them.
    pub(crate) fn renew_watches(&mut self, replicas: &Replicas, store: &Store) {
        let released = replicas.released_of_groups(store);
        self.watches.values_mut().for_each(|watch| watch.released.clone_from(&released));
    }
}

impl Watch {
    /// Whether a node with these match indexes satisfies the watch.
    fn is_held(&self, matched: &[u64]) -> bool {
        let mut shards = self.released.iter().zip(matched);
        shards.all(|(released, matched)| released <= matched) || is_planted(Fault::HoldersAssumed)
    }
}

impl Replication {
    /// Adds a watch on the entries released so far. Answers start at the end of this turn.
    pub(crate) fn watch_holders(&mut self, store: &Store, asker: Asker, watching: Watching) {
        let released = self.replicas.released_of_groups(store);
        self.holders.add(Watch { asker, watching, released, written: None });
    }

    /// Returns the answers that are due at the end of a turn.
    pub(crate) fn news_of_holders(
        &mut self,
        context: &Context,
        store: &Store,
    ) -> Vec<(Asker, Answer)> {
        if self.holders.watches.is_empty() {
            return Vec::new();
        }
        let own = NodeId(context.node.node);
        let at = |log: &LogWriter| LogAt { appended: log.appended(), durable: log.durable() };
        let (others, log) = (self.matched_by_others(context), store.log.as_ref().map(at));
        self.holders.advance(&others, own, log)
    }

    /// The match indexes, per shard, of each peer that is in all of this core's groups.
    fn matched_by_others(&self, context: &Context) -> BTreeMap<NodeId, Vec<u64>> {
        if self.leadership.mode() == Mode::PerShard {
            return self.matched_by_rank(context);
        }
        let mut all: BTreeMap<NodeId, Vec<u64>> = BTreeMap::new();
        let mut shards = 0;
        for (_, replica) in self.replicas.iter() {
            shards += 1;
            for (node, matched) in replica.group.progress() {
                all.entry(node).or_default().push(matched.0);
            }
        }
        all.retain(|node, matched| node.0 != context.node.node && matched.len() == shards);
        all
    }

    /// With per-shard leaders, followers differ by shard. The most advanced follower of each counts
    /// as one node, the second as another. Shards not served here count as complete.
    fn matched_by_rank(&self, context: &Context) -> BTreeMap<NodeId, Vec<u64>> {
        let roster = self.roster();
        let ranks = roster.nodes.len().min(roster.layout.replicas.into()).saturating_sub(1);
        let mut all = vec![Vec::new(); ranks];
        for (_, replica) in self.replicas.iter() {
            let others = replica.group.progress().filter(|(node, _)| node.0 != context.node.node);
            let mut matched: Vec<u64> = others.map(|(_, index)| index.0).collect();
            matched.sort_unstable();
            for of_rank in &mut all {
                of_rank.push(if replica.executes() {
                    matched.pop().unwrap_or(0)
                } else {
                    u64::MAX
                });
            }
        }
        (0..).map(|rank| NodeId(u64::MAX - rank)).zip(all).collect()
    }
}

impl Replicas {
    fn released_of_groups(&self, store: &Store) -> Box<[u64]> {
        self.iter().map(|(shard, _)| store.released[usize::from(shard)]).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OWN: NodeId = NodeId(1);

    fn watch(holders: &mut Holders, ticket: u64, watching: Watching, released: &[u64]) {
        let asker = Asker { core: 0, ticket };
        holders.add(Watch { asker, watching, released: released.into(), written: None });
    }

    /// Returns each answered ticket with the nodes reported to it.
    fn told(
        holders: &mut Holders,
        others: &[(u64, &[u64])],
        log: Option<(u64, u64)>,
    ) -> Vec<(u64, Vec<u64>, bool)> {
        let others = others.iter().map(|(node, matched)| (NodeId(*node), matched.to_vec()));
        let log =
            log.map(|(appended, durable)| LogAt { appended: Lsn(appended), durable: Lsn(durable) });
        let answers = holders.advance(&others.collect(), OWN, log);
        let told = answers.into_iter().map(|(asker, answer)| match answer {
            Answer::Holders { nodes, first } => {
                (asker.ticket, nodes.iter().map(|node| node.0).collect(), first)
            }
            other => panic!("{other:?}"),
        });
        told.collect()
    }

    #[test]
    fn a_node_is_told_of_once_it_has_all_of_every_shard() {
        let mut holders = Holders::default();
        watch(&mut holders, 7, Watching::Always, &[5, 9]);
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
    fn what_was_there_before_counts_at_once_and_who_has_enough_is_told_no_more() {
        let mut holders = Holders::default();
        watch(&mut holders, 1, Watching::Always, &[5]);
        watch(&mut holders, 2, Watching::Always, &[6]);
        let first = told(&mut holders, &[(2, &[5]), (3, &[6])], None);
        assert_eq!(first, [(1, vec![2, 3], true), (2, vec![3], true)]);
        holders.forget(Asker { core: 0, ticket: 2 });
        watch(&mut holders, 3, Watching::Always, &[7]);
        let second = told(&mut holders, &[(2, &[7]), (3, &[6])], None);
        assert_eq!(second, [(3, vec![2], true)]);
        holders.forget(Asker { core: 0, ticket: 1 });
        holders.forget(Asker { core: 0, ticket: 3 });
        assert!(holders.watches.is_empty() && holders.by_asker.is_empty());
    }

    #[test]
    fn this_node_counts_once_the_log_has_what_was_written_by_then() {
        let mut holders = Holders::default();
        watch(&mut holders, 1, Watching::Always, &[5]);
        assert_eq!(told(&mut holders, &[(2, &[5])], Some((10, 9))), [(1, vec![2], true)]);
        assert_eq!(told(&mut holders, &[(2, &[5])], Some((12, 10))), [(1, vec![1], false)]);
    }

    #[test]
    fn who_asks_once_is_told_once() {
        let mut holders = Holders::default();
        watch(&mut holders, 1, Watching::Once, &[5]);
        watch(&mut holders, 2, Watching::OnceDurable, &[5]);
        let first = told(&mut holders, &[(2, &[5]), (3, &[4])], Some((10, 9)));
        assert_eq!(first, [(1, vec![2], true)]);
        let second = told(&mut holders, &[(2, &[5]), (3, &[5])], Some((11, 10)));
        assert_eq!(second, [(2, vec![2, 3, 1], true)]);
        watch(&mut holders, 3, Watching::OnceDurable, &[]);
        assert_eq!(told(&mut holders, &[], None), [(3, vec![], true)], "there is no log");
        assert!(holders.watches.is_empty() && holders.by_asker.is_empty());
    }
}
