//! A model of cross-core operations (ADR 69): a round, two trips, a scattered read and two local
//! commands race on two shards. It checks the protocol, not the code; the simulators do that.
//!
//! Every operation conflicts with every other on a shard. Replies do not wait for a log here, which
//! only allows more histories.

use std::collections::VecDeque;

use stateright::{Checker, HasDiscoveries, Model, Property};

const SHARDS: usize = 2;
/// Operations below `SHARDS` are commands of the owners' own clients.
const READ: usize = 2;
const ROUND: usize = 3;
/// The rest are trips.
const OPERATIONS: usize = 6;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Rule {
    /// The messages of a turn reach all inboxes at once.
    AtomicSends,
    /// A core takes its messages before its clients' commands.
    MessagesFirst,
    /// A read that finds a shard lent out is refused instead of queued.
    ReadsNeverWait,
    /// A reserved shard grants no other claim.
    ReservationsExclude,
}

#[derive(Clone, Copy, Debug, Hash, PartialEq, Eq)]
enum Message {
    Claim(usize),
    /// Runs a round's part, or returns a trip's shard.
    Finish(usize),
    Read,
}

#[derive(Clone, Debug, Default, Hash, PartialEq, Eq)]
struct Shard {
    inbox: VecDeque<Message>,
    claims: VecDeque<usize>,
    is_lent: bool,
    is_reserved: bool,
    has_queued_read: bool,
    /// The operations that have run here, as a bit set.
    ran: u8,
}

#[derive(Clone, Debug, Default, Hash, PartialEq, Eq)]
struct State {
    shards: [Shard; SHARDS],
    /// Without atomic sends: what the second shard has yet to get, by operation.
    unsent: [Option<Message>; OPERATIONS],
    grants: [usize; OPERATIONS],
    started: u8,
    is_read_refused: bool,
    /// By operation: those that precede it, on a shard or in real time.
    after: [u8; OPERATIONS],
    is_reservation_broken: bool,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Action {
    Start(usize),
    SendRest(usize),
    Finish(usize),
    Deliver(usize),
    Grant(usize),
}

struct Claims {
    broken: Option<Rule>,
    operations: usize,
}

impl State {
    fn run(&mut self, operation: usize, shard: usize) {
        self.after[operation] |= self.shards[shard].ran;
        self.shards[shard].ran |= 1 << operation;
    }

    fn answered(&self) -> u8 {
        let [first, second] = [0, 1].map(|shard| self.shards[shard].ran);
        first & second | (first | second) & ((1 << SHARDS) - 1)
    }

    fn is_linearizable(&self) -> bool {
        // A read counts only once no owner can refuse it.
        let mut ordered = !self.answered() & 1 << READ;
        for _ in 0..OPERATIONS {
            let next = (0..OPERATIONS).filter(|it| self.after[*it] & !ordered == 0);
            ordered |= next.fold(0, |set, it| set | 1 << it);
        }
        ordered == (1 << OPERATIONS) - 1
    }
}

impl Claims {
    fn has(&self, rule: Rule) -> bool {
        self.broken != Some(rule)
    }

    fn send(&self, state: &mut State, operation: usize, message: Message) {
        state.shards[0].inbox.push_back(message);
        match self.has(Rule::AtomicSends) {
            true => state.shards[1].inbox.push_back(message),
            false => state.unsent[operation] = Some(message),
        }
    }

    fn deliver(&self, state: &mut State, at: usize) -> Option<()> {
        let shard = &mut state.shards[at];
        match shard.inbox.pop_front()? {
            Message::Claim(operation) => shard.claims.push_back(operation),
            Message::Read if !shard.is_lent => state.run(READ, at),
            Message::Read if self.has(Rule::ReadsNeverWait) => state.is_read_refused = true,
            Message::Read => shard.has_queued_read = true,
            Message::Finish(ROUND) => {
                shard.is_reserved = false;
                state.is_reservation_broken |= shard.is_lent;
                state.run(ROUND, at);
            }
            Message::Finish(_) => {
                shard.is_lent = false;
                if std::mem::take(&mut shard.has_queued_read) {
                    state.run(READ, at);
                }
            }
        }
        Some(())
    }
}

impl Model for Claims {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        vec![State::default()]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        let takes_command = |shard: &Shard| {
            !shard.is_lent && (shard.inbox.is_empty() || !self.has(Rule::MessagesFirst))
        };
        for it in 0..self.operations {
            let starts =
                state.started & 1 << it == 0 && state.shards.get(it).is_none_or(takes_command);
            actions.extend(starts.then_some(Action::Start(it)));
            actions.extend(state.unsent[it].map(|_| Action::SendRest(it)));
            actions.extend((state.grants[it] == SHARDS).then_some(Action::Finish(it)));
        }
        for (at, shard) in state.shards.iter().enumerate() {
            let is_taken =
                shard.is_lent || shard.is_reserved && self.has(Rule::ReservationsExclude);
            actions.extend(shard.inbox.front().map(|_| Action::Deliver(at)));
            actions.extend(shard.claims.front().filter(|_| !is_taken).map(|_| Action::Grant(at)));
        }
    }

    fn next_state(&self, last: &State, action: Action) -> Option<State> {
        let mut state = last.clone();
        match action {
            Action::Start(operation) => {
                state.started |= 1 << operation;
                state.after[operation] = state.answered();
                match operation {
                    0..SHARDS => state.run(operation, operation),
                    READ => self.send(&mut state, READ, Message::Read),
                    _ => self.send(&mut state, operation, Message::Claim(operation)),
                }
            }
            Action::SendRest(operation) => {
                state.shards[1].inbox.extend(state.unsent[operation].take())
            }
            Action::Finish(operation) => {
                // A client may join a trip or round up to this moment.
                state.after[operation] |= state.answered();
                state.grants[operation] = 0;
                (0..SHARDS).filter(|_| operation != ROUND).for_each(|at| state.run(operation, at));
                self.send(&mut state, operation, Message::Finish(operation));
            }
            Action::Deliver(at) => self.deliver(&mut state, at)?,
            Action::Grant(at) => {
                let shard = &mut state.shards[at];
                let operation = shard.claims.pop_front()?;
                shard.is_reserved |= operation == ROUND;
                shard.is_lent = operation != ROUND;
                state.grants[operation] += 1;
            }
        }
        Some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always("linearizable", |_, state: &State| state.is_linearizable()),
            Property::always("a round finds its shards", |_, state: &State| {
                !state.is_reservation_broken
            }),
            Property::always("no deadlock", |model: &Claims, state: &State| {
                let ended = state.answered() | u8::from(state.is_read_refused) << READ;
                let mut actions = Vec::new();
                model.actions(state, &mut actions);
                !actions.is_empty() || ended == (1 << model.operations) - 1
            }),
            Property::sometimes("a read is refused", |_, state: &State| state.is_read_refused),
        ]
    }
}

#[test]
#[ignore = "a long search"]
fn operations_are_linearizable_and_never_deadlock() {
    let checker = Claims { broken: None, operations: OPERATIONS }.checker().spawn_dfs().join();
    println!("{} states", checker.unique_state_count());
    checker.assert_properties();
}

#[test]
fn each_rule_is_needed() {
    for rule in
        [Rule::AtomicSends, Rule::MessagesFirst, Rule::ReadsNeverWait, Rule::ReservationsExclude]
    {
        let checker = Claims { broken: Some(rule), operations: OPERATIONS - 1 }.checker();
        let found =
            checker.finish_when(HasDiscoveries::AnyFailures).spawn_bfs().join().discoveries();
        assert!(found.keys().any(|name| *name != "a read is refused"), "{rule:?}");
    }
}
