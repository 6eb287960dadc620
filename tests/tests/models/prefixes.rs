//! Exhaustive check of the order of writes (ADR 90). Two connections write to any shards, and the
//! logs become durable in any order.
//!
//! Invariant: a crash in any state keeps a prefix of each connection's writes.

use stateright::{Checker, Model, Property};

const SHARDS: usize = 3;
const WRITES: [usize; 2] = [3, 2];

/// When a write needs no transaction with the shard of the one before it.
#[derive(Clone, Copy, Debug)]
enum Rule {
    WhenReleased,
    WhenDurable,
    Always,
}

/// A shard, and a position in its log.
type Entry = (usize, usize);

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct State {
    /// Each entry has the other part of its transaction, if any.
    logs: [Vec<Option<Entry>>; SHARDS],
    durable: [usize; SHARDS],
    writes: [Vec<Entry>; 2],
}

#[derive(Clone, Debug, PartialEq)]
enum Action {
    Write { connection: usize, shard: usize },
    Sync(usize),
}

impl State {
    /// Recovery cuts a log at its first transaction of which a part is missing or cut.
    fn survives(&self, entry: Entry) -> bool {
        std::iter::once(entry).chain(self.logs[entry.0][entry.1]).all(|(shard, position)| {
            position < self.durable[shard]
                && (position == 0 || self.survives((shard, position - 1)))
        })
    }
}

impl Model for Rule {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        vec![State::default()]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        for shard in 0..SHARDS {
            let writers = (0..2).filter(|it| state.writes[*it].len() < WRITES[*it]);
            actions.extend(writers.map(|connection| Action::Write { connection, shard }));
            let is_behind = state.durable[shard] < state.logs[shard].len();
            actions.extend(is_behind.then_some(Action::Sync(shard)));
        }
    }

    fn next_state(&self, state: &State, action: Action) -> Option<State> {
        let mut next = state.clone();
        match action {
            Action::Sync(shard) => next.durable[shard] += 1,
            Action::Write { connection, shard } => {
                let entry = (shard, state.logs[shard].len());
                let is_forgotten = |last: Entry| match self {
                    Rule::WhenReleased => state.survives(last),
                    Rule::WhenDurable => last.1 < state.durable[last.0],
                    Rule::Always => true,
                };
                let last = state.writes[connection].last();
                let linked = last.filter(|it| it.0 != shard && !is_forgotten(**it)).map(|it| it.0);
                next.logs[shard].push(linked.map(|other| (other, state.logs[other].len())));
                if let Some(other) = linked {
                    next.logs[other].push(Some(entry));
                }
                next.writes[connection].push(entry);
            }
        }
        Some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![Property::always("a prefix survives", |_, state: &State| {
            let mut pairs = state.writes.iter().flat_map(|writes| writes.windows(2));
            pairs.all(|pair| state.survives(pair[0]) || !state.survives(pair[1]))
        })]
    }
}

#[test]
fn a_link_with_the_last_written_shard_keeps_a_prefix() {
    Rule::WhenReleased.checker().spawn_bfs().join().assert_properties();
}

#[test]
fn weaker_rules_are_found() {
    for rule in [Rule::WhenDurable, Rule::Always] {
        rule.checker().spawn_bfs().join().assert_any_discovery("a prefix survives");
    }
}
