//! Exhaustive check of the proposal that subscribers outlast their leader (ADR 126). Messages are
//! logged in two shards, the leader fails twice, and a subscriber returns at any later time.
//!
//! Invariant: a subscriber that is connected and up to date has each published message once.

use stateright::{Checker, Model, Property};

const MESSAGES: usize = 3;
const TERMS: u8 = 2;
const EXACT: &str = "a subscriber has each message once, in order";
const REPLAYED: &str = "a subscriber gets all messages through two failovers";

/// The proposal, or the proposal without one of its parts.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Rule {
    Proposed,
    /// A committed message is delivered although one with an earlier position is not yet.
    Unordered,
    /// A message is delivered before it is committed.
    Uncommitted,
    /// A message without receivers is not logged, although no gap says so.
    GapUnlogged,
    /// A leader that has restarted takes its backlog for whole.
    RestartIgnored,
}

/// A term and a number.
type Position = (u8, usize);

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Message {
    position: Position,
    /// `None` if it is not logged.
    shard: Option<usize>,
    is_committed: bool,
    is_delivered: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct State {
    term: u8,
    next_number: usize,
    /// The messages that have not been lost, in the order of their positions.
    messages: Vec<Message>,
    /// The log says that messages before this position may be missing.
    gap: Position,
    /// The leader lacks the messages before this position, because it has restarted.
    start: Position,
    in_transit: Vec<Position>,
    received: Vec<Position>,
    cursor: Position,
    is_absent: bool,
    is_disconnected: bool,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Action {
    Publish(Option<usize>),
    Commit(usize),
    Deliver(usize),
    Receive,
    /// For each shard, whether its uncommitted messages survive. Whether the leader has restarted.
    Failover([bool; 2], bool),
    Return,
}

impl State {
    fn publish(&mut self, shard: Option<usize>, rule: Rule) {
        let position = (self.term, self.next_number);
        self.next_number += 1;
        let is_done = shard.is_none();
        self.messages.push(Message {
            position,
            shard,
            is_committed: is_done,
            is_delivered: is_done,
        });
        if is_done && rule != Rule::GapUnlogged {
            self.gap = (self.term, self.next_number);
        }
    }

    fn fail_over(&mut self, survives: [bool; 2], has_restarted: bool) {
        self.messages.retain(|it| it.is_committed || it.shard.is_some_and(|shard| survives[shard]));
        for message in &mut self.messages {
            (message.is_committed, message.is_delivered) = (true, true);
        }
        self.start = if has_restarted { (self.term, self.next_number) } else { (0, 0) };
        self.term += 1;
        self.in_transit.clear();
        self.is_absent = true;
    }

    fn resume(&mut self, rule: Rule) {
        self.is_absent = false;
        self.is_disconnected =
            self.cursor < self.gap || self.cursor < self.start && rule != Rule::RestartIgnored;
        let is_missed = |it: &&Message| {
            it.is_delivered && it.shard.is_some() && it.position >= self.cursor.max(self.start)
        };
        self.in_transit = self.messages.iter().filter(is_missed).map(|it| it.position).collect();
    }

    fn is_up_to_date(&self) -> bool {
        !(self.is_absent || self.is_disconnected)
            && self.in_transit.is_empty()
            && self.messages.iter().all(|it| it.is_delivered)
    }
}

impl Model for Rule {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        vec![State::default()]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        if state.is_disconnected {
            return;
        }
        if state.next_number < MESSAGES {
            actions.extend([Some(0), Some(1)].map(Action::Publish));
            actions.extend(state.is_absent.then_some(Action::Publish(None)));
        }
        actions.extend([0, 1].map(Action::Commit));
        let waiting = (0..state.messages.len()).filter(|at| !state.messages[*at].is_delivered);
        let candidates = waiting.take(if *self == Rule::Unordered { MESSAGES } else { 1 });
        let is_ready = |at: &usize| state.messages[*at].is_committed || *self == Rule::Uncommitted;
        actions.extend(candidates.filter(is_ready).map(Action::Deliver));
        actions.extend((!state.in_transit.is_empty()).then_some(Action::Receive));
        actions.extend(state.is_absent.then_some(Action::Return));
        for choice in (0..8).filter(|_| state.term < TERMS) {
            actions.push(Action::Failover([choice & 1 > 0, choice & 2 > 0], choice & 4 > 0));
        }
    }

    fn next_state(&self, state: &State, action: Action) -> Option<State> {
        let mut next = state.clone();
        match action {
            Action::Publish(shard) => next.publish(shard, *self),
            Action::Commit(shard) => {
                let is_next = |it: &&mut Message| it.shard == Some(shard) && !it.is_committed;
                next.messages.iter_mut().find(is_next)?.is_committed = true;
            }
            Action::Deliver(at) => {
                next.messages[at].is_delivered = true;
                next.in_transit.extend((!state.is_absent).then_some(state.messages[at].position));
            }
            Action::Receive => {
                let (term, number) = next.in_transit.remove(0);
                next.received.push((term, number));
                next.cursor = (term, number + 1);
            }
            Action::Failover(survives, has_restarted) => next.fail_over(survives, has_restarted),
            Action::Return => next.resume(*self),
        }
        Some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(EXACT, |_, state: &State| {
                let published = state.messages.iter().map(|it| &it.position);
                !state.is_up_to_date() || published.eq(&state.received)
            }),
            Property::sometimes(REPLAYED, |_, state: &State| {
                state.is_up_to_date() && state.term == TERMS && state.received.len() == MESSAGES
            }),
        ]
    }
}

#[test]
fn subscriber_that_returns_with_its_cursor_misses_nothing() {
    Rule::Proposed.checker().spawn_bfs().join().assert_properties();
}

#[test]
fn every_part_of_the_message_log_is_needed() {
    use Rule::*;
    for rule in [Unordered, Uncommitted, GapUnlogged, RestartIgnored] {
        rule.checker().spawn_bfs().join().assert_any_discovery(EXACT);
    }
}
