//! Exhaustive check of read points (ADR 91), with two cores of one shard each. A client writes to
//! shard 0, then to shard 1, then to both. Another pipelines reads at a follower.
//!
//! Invariant: no read misses a write that precedes, or is part of, what an earlier read has shown.

use std::collections::VecDeque;

use stateright::{Checker, Model, Property};

/// By shard: the numbers of the writes in its log.
const LOGS: [[u8; 2]; 2] = [[1, 3], [2, 3]];
const QUERIES: u8 = 2;
const READS: usize = 2;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Flaw {
    None,
    /// A core of the leader runs a client's command before an earlier message.
    CollectOvertaken,
    TransactionsIgnored,
    /// A read runs before the work in its shard's queue.
    QueueIgnored,
    /// The follower publishes a point whose entries it lacks.
    PublishedEarly,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Work {
    ApplyThrough(usize),
    Read(usize),
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct State {
    executed: u8,
    released: [usize; 2],
    queries: u8,
    must_collect: [bool; 2],
    point: Option<[usize; 2]>,
    received: [usize; 2],
    applied: [usize; 2],
    queues: [VecDeque<Work>; 2],
    /// The shard of each read, and how many entries it has seen.
    reads: Vec<(usize, Option<usize>)>,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Action {
    Write,
    Release(usize),
    Query,
    Collect(usize),
    Receive(usize),
    Publish,
    Read(usize),
    Run(usize),
}

/// The length of a shard's log after this many writes.
fn length(shard: usize, writes: u8) -> usize {
    LOGS[shard].iter().filter(|write| **write <= writes).count()
}

impl Flaw {
    fn allows(self, state: &State, action: Action) -> bool {
        match action {
            Action::Write => {
                let is_ready = |shard: usize| {
                    let is_behind_message =
                        state.must_collect[shard] && LOGS[shard].contains(&(state.executed + 1));
                    state.released[shard] == length(shard, state.executed)
                        && (!is_behind_message || self == Flaw::CollectOvertaken)
                };
                state.executed < 3 && (0..2).all(is_ready)
            }
            Action::Release(shard) => state.released[shard] < length(shard, state.executed),
            Action::Query => state.point.is_none() && state.queries < QUERIES,
            Action::Collect(shard) => state.must_collect[shard],
            Action::Receive(shard) => state.received[shard] < length(shard, state.executed),
            Action::Publish => state.point.is_some_and(|point| {
                let has_entries = (0..2).all(|shard| state.received[shard] >= point[shard]);
                state.must_collect == [false; 2] && (has_entries || self == Flaw::PublishedEarly)
            }),
            Action::Read(_) => state.reads.len() < READS,
            Action::Run(shard) => !state.queues[shard].is_empty(),
        }
    }
}

impl Model for Flaw {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        vec![State::default()]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        use Action::{Collect, Publish, Query, Read, Receive, Release, Run, Write};
        let of_shards =
            (0..2).flat_map(|it| [Release(it), Collect(it), Receive(it), Read(it), Run(it)]);
        actions
            .extend(of_shards.chain([Write, Query, Publish]).filter(|it| self.allows(state, *it)));
    }

    fn next_state(&self, state: &State, action: Action) -> Option<State> {
        let mut next = state.clone();
        match action {
            Action::Write => next.executed += 1,
            Action::Release(shard) => next.released[shard] += 1,
            Action::Query => {
                (next.queries, next.must_collect, next.point) =
                    (state.queries + 1, [true; 2], Some([0; 2]))
            }
            Action::Collect(shard) => {
                let point = next.point.as_mut()?;
                point[shard] = point[shard].max(state.released[shard]);
                if state.released[shard] == 2 && *self != Flaw::TransactionsIgnored {
                    *point = [2; 2];
                }
                next.must_collect[shard] = false;
            }
            Action::Receive(shard) => next.received[shard] += 1,
            Action::Publish => {
                for (queue, index) in next.queues.iter_mut().zip(next.point.take()?) {
                    queue.push_back(Work::ApplyThrough(index));
                }
            }
            Action::Read(shard) => {
                let position =
                    if *self == Flaw::QueueIgnored { 0 } else { state.queues[shard].len() };
                next.queues[shard].insert(position, Work::Read(state.reads.len()));
                next.reads.push((shard, None));
            }
            Action::Run(shard) => match next.queues[shard].pop_front()? {
                Work::ApplyThrough(index) => next.applied[shard] = index.min(state.received[shard]),
                Work::Read(read) => next.reads[read].1 = Some(state.applied[shard]),
            },
        }
        Some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always("reads never go back", |_, state: &State| match state.reads[..] {
                [(first, Some(seen @ 1..)), (second, Some(later))] => {
                    later >= length(second, LOGS[first][seen - 1])
                }
                _ => true,
            }),
            Property::sometimes("all writes are read", |_, state: &State| {
                state.reads == [(0, Some(2)), (1, Some(2))]
            }),
        ]
    }
}

#[test]
fn reads_at_read_points_never_go_back() {
    Flaw::None.checker().spawn_bfs().join().assert_properties();
}

#[test]
fn each_rule_is_needed() {
    use Flaw::{CollectOvertaken, PublishedEarly, QueueIgnored, TransactionsIgnored};
    for flaw in [CollectOvertaken, TransactionsIgnored, QueueIgnored, PublishedEarly] {
        flaw.checker().spawn_bfs().join().assert_any_discovery("reads never go back");
    }
}
