//! Exhaustive check of the reports that decide transactions, with and without collectors. Parts are
//! appended and committed, and reports delivered, in any order.
//!
//! Invariant: a part is released only once a crash could no longer void it. For that, all parts of
//! its transaction are committed, and so are those of every transaction before any of them.

use std::sync::Arc;

use faults::{Fault, plant};
use replication::ids::{CoreId, Incarnation, Index, ShardId, TransactionId};
use replication::release::{CommitReport, Participant, ReleaseTracker, Transaction};
use stateright::{Checker, Model, Property};

const SHARDS: usize = 4;

/// Each chain lists the shards of its transactions. Those of three or more have a collector.
const CHAINS: [&[&[u16]]; 4] = [
    &[&[0, 1], &[1, 2, 3]],
    &[&[0, 1, 2], &[2, 3]],
    &[&[0, 1, 2], &[1, 2, 3]],
    &[&[0, 1], &[0, 1, 2], &[2, 3]],
];

struct Reports {
    transactions: Vec<Arc<Transaction>>,
    fault: Option<Fault>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct State {
    release: ReleaseTracker,
    appended: [u64; SHARDS],
    committed: [u64; SHARDS],
    in_flight: Vec<CommitReport>,
}

#[derive(Clone, Debug, PartialEq)]
enum Action {
    Append(usize),
    Commit(usize),
    Deliver(usize),
}

impl Reports {
    /// `first_id` decides which participants collect.
    fn new(chain: &[&[u16]], first_id: u64, fault: Option<Fault>) -> Reports {
        let mut last = [0; SHARDS];
        let transaction = |(counter, shards): (u64, &&[u16])| {
            let id =
                TransactionId { node: 1, incarnation: Incarnation(1), core: CoreId(0), counter };
            let part = |shard: &u16| {
                last[usize::from(*shard)] += 1;
                Participant { shard: ShardId(*shard), index: Index(last[usize::from(*shard)]) }
            };
            Arc::new(Transaction { id, participants: shards.iter().map(part).collect() })
        };
        Reports { transactions: (first_id..).zip(chain).map(transaction).collect(), fault }
    }

    fn at(&self, shard: usize, index: u64) -> Option<&Arc<Transaction>> {
        self.transactions.iter().find(|it| it.index_in(ShardId(shard as u16)) == Some(Index(index)))
    }

    /// Whether a shard's entries up to `index` would survive a crash.
    fn survives(&self, state: &State, shard: usize, index: u64) -> bool {
        self.at(shard, index).is_none_or(|transaction| {
            transaction.participants.iter().all(|part| {
                let (shard, index) = (usize::from(part.shard.0), part.index.0);
                state.committed[shard] >= index && self.survives(state, shard, index - 1)
            })
        })
    }
}

impl Model for Reports {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        let mut release = ReleaseTracker::new(SHARDS);
        release.collect_above(2);
        vec![State { release, appended: [0; SHARDS], committed: [0; SHARDS], in_flight: vec![] }]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        for shard in 0..SHARDS {
            actions
                .extend(self.at(shard, state.appended[shard] + 1).map(|_| Action::Append(shard)));
            let is_behind = state.committed[shard] < state.appended[shard];
            actions.extend(is_behind.then_some(Action::Commit(shard)));
        }
        actions.extend((0..state.in_flight.len()).map(Action::Deliver));
    }

    fn next_state(&self, state: &State, action: Action) -> Option<State> {
        let mut next = state.clone();
        plant(self.fault);
        match action {
            Action::Append(shard) => {
                next.appended[shard] += 1;
                let transaction = Arc::clone(self.at(shard, next.appended[shard])?);
                next.release.begin(ShardId(shard as u16), Index(next.appended[shard]), transaction);
            }
            Action::Commit(shard) => {
                next.committed[shard] += 1;
                next.release.commit(ShardId(shard as u16), Index(next.committed[shard]));
            }
            Action::Deliver(position) => next.release.on_report(next.in_flight.remove(position)),
        }
        plant(None);
        next.in_flight.extend(std::iter::from_fn(|| next.release.poll_report()));
        next.in_flight.sort_by_key(|it| (it.to, it.to_index, it.from));
        while next.release.poll_advanced().is_some() {}
        Some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always("what is released survives", |model: &Reports, state: &State| {
                let point = |shard| state.release.point(ShardId(shard as u16)).0;
                (0..SHARDS).all(|shard| model.survives(state, shard, point(shard)))
            }),
            Property::always("all is released in the end", |model: &Reports, state: &State| {
                let mut actions = Vec::new();
                model.actions(state, &mut actions);
                !actions.is_empty() || state.release.is_idle()
            }),
        ]
    }
}

fn all_models(fault: Option<Fault>) -> impl Iterator<Item = Reports> {
    CHAINS.into_iter().flat_map(move |chain| (0..3).map(move |id| Reports::new(chain, id, fault)))
}

#[test]
fn released_parts_survive_and_all_are_released() {
    all_models(None).for_each(|model| model.checker().spawn_bfs().join().assert_properties());
}

#[test]
fn broken_rules_are_found() {
    for fault in [Fault::CollectorReportsEarly, Fault::PredecessorIgnored, Fault::DecidedEarly] {
        let is_found = |model: Reports| {
            model.checker().spawn_bfs().join().discovery("what is released survives").is_some()
        };
        assert!(all_models(Some(fault)).any(is_found), "{fault:?}");
    }
}
