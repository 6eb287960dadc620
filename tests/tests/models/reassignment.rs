//! A change of the active cores (ADR 125), for two cores and a shard that passes back and forth.
//!
//! The stages before the freeze only make the core idle, so they are left out. A crash may happen
//! in any state: the properties look at what the logs have written.

use std::collections::VecDeque;

use stateright::{Checker, Model, Property};

const CHANGES_MAX: u8 = 2;
const ATTEMPTS_MAX: u8 = 2;
const ENTRIES_MAX: u8 = 2;
const IN_ORDER: &str = "a start reads the shard's entries in order, without a gap";
const HAS_VOTE: &str = "a start finds the shard's vote";
const DELIVERED: &str = "sender and receiver of a report agree on the owners";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Bug {
    IncarnationShared,
    MovedUnwritten,
    FrozenCoreAppends,
    VoteUnawaited,
    PolledOnce,
}

#[derive(Clone, Copy, Debug, Hash, PartialEq, Eq)]
enum Record {
    Entry { incarnation: u8, index: u8 },
    Vote,
}

#[derive(Clone, Copy, Debug, Hash, PartialEq, Eq)]
enum Message {
    /// A report on a transaction, which causes `further` ones in a chain.
    Report {
        changes: u8,
        further: u8,
    },
    Poll(u8),
    Reached {
        poll: u8,
        was_busy: bool,
    },
    Switch,
    Shard,
    Switched,
    Resume,
    /// The sender's log has written the votes of its incarnation.
    Started,
}

#[derive(Clone, Debug, Default, Hash, PartialEq, Eq)]
struct Core {
    inbox: VecDeque<Message>,
    written: Vec<Record>,
    unwritten: VecDeque<Record>,
    /// The shard belongs to core `changes % 2`.
    changes: u8,
    holds_shard: bool,
    is_frozen: bool,
    poll: Option<u8>,
    was_busy: bool,
    awaits_start: bool,
    must_announce: bool,
}

#[derive(Clone, Debug, Default, Hash, PartialEq, Eq)]
struct State {
    cores: [Core; 2],
    entries: u8,
    has_reported: bool,
    has_misdelivered: bool,
    // The coordinator's state follows.
    attempts: u8,
    last_poll: u8,
    pending: u8,
    was_busy: bool,
    is_polling: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    Append,
    Report,
    Write,
    Deliver,
    Answer,
    Announce,
    /// A former owner removes the segment that has its copy of the vote.
    Release,
    Begin,
    GiveUp,
}

struct Reassignment(Option<Bug>);

impl State {
    fn broadcast(&mut self, message: Message) {
        self.cores.iter_mut().for_each(|core| core.inbox.push_back(message));
    }

    fn poll(&mut self) {
        (self.last_poll, self.pending, self.was_busy) = (self.last_poll + 1, 2, false);
        self.broadcast(Message::Poll(self.last_poll));
    }

    /// The written entries by incarnation. A start may read the logs of one in either order.
    fn replayed(&self, first_log: usize) -> Vec<u8> {
        let records = [first_log, 1 - first_log].into_iter().flat_map(|it| &self.cores[it].written);
        let mut entries = Vec::from_iter(records.filter_map(|record| match *record {
            Record::Entry { incarnation, index } => Some((incarnation, index)),
            Record::Vote => None,
        }));
        entries.sort_by_key(|(incarnation, _)| *incarnation);
        entries.into_iter().map(|(_, index)| index).collect()
    }
}

impl Reassignment {
    fn has(&self, bug: Bug) -> bool {
        self.0 == Some(bug)
    }

    fn deliver(&self, state: &mut State, at: usize) -> Option<()> {
        let core = &mut state.cores[at];
        match core.inbox.pop_front()? {
            Message::Report { changes, further } => {
                core.was_busy = true;
                state.has_misdelivered |= changes != core.changes;
                let next = further.checked_sub(1);
                let next = next.map(|further| Message::Report { changes: core.changes, further });
                state.cores[1 - at].inbox.extend(next);
            }
            Message::Poll(poll) => {
                core.was_busy |= !std::mem::replace(&mut core.is_frozen, true);
                core.poll = Some(poll);
            }
            Message::Reached { poll, was_busy } if state.is_polling && poll == state.last_poll => {
                state.was_busy |= was_busy && !self.has(Bug::PolledOnce);
                state.pending -= 1;
                if state.pending == 0 && state.was_busy {
                    state.poll();
                } else if state.pending == 0 {
                    (state.is_polling, state.pending) = (false, 2);
                    state.broadcast(Message::Switch);
                }
            }
            Message::Reached { .. } => {}
            Message::Switch => {
                core.changes += 1;
                (core.awaits_start, core.must_announce) = (true, true);
                if std::mem::take(&mut core.holds_shard) {
                    state.cores[1 - at].inbox.push_back(Message::Shard);
                    state.cores[0].inbox.push_back(Message::Switched);
                }
            }
            Message::Shard => {
                core.holds_shard = true;
                core.unwritten.push_back(Record::Vote);
                state.cores[0].inbox.push_back(Message::Switched);
            }
            Message::Switched => {
                state.pending -= 1;
                if state.pending == 0 {
                    state.broadcast(Message::Resume);
                }
            }
            Message::Resume => (core.is_frozen, core.poll) = (false, None),
            Message::Started => core.awaits_start = false,
        }
        Some(())
    }
}

impl Model for Reassignment {
    type State = State;
    type Action = (Step, usize);

    fn init_states(&self) -> Vec<State> {
        let owner = Core { holds_shard: true, written: vec![Record::Vote], ..Core::default() };
        vec![State { cores: [owner, Core::default()], ..State::default() }]
    }

    fn actions(&self, _: &State, actions: &mut Vec<(Step, usize)>) {
        use Step::*;
        for step in [Append, Report, Write, Deliver, Answer, Announce, Release] {
            actions.extend([(step, 0), (step, 1)]);
        }
        actions.extend([(Begin, 0), (GiveUp, 0)]);
    }

    fn next_state(&self, old: &State, (step, at): (Step, usize)) -> Option<State> {
        let mut new = old.clone();
        let core = &mut new.cores[at];
        let may_append = !core.is_frozen || self.has(Bug::FrozenCoreAppends);
        let is_calm = |core: &Core| !(core.is_frozen || core.awaits_start || core.must_announce);
        match step {
            Step::Append if core.holds_shard && may_append && old.entries < ENTRIES_MAX => {
                new.entries += 1;
                let incarnation = if self.has(Bug::IncarnationShared) { 0 } else { core.changes };
                core.unwritten.push_back(Record::Entry { incarnation, index: new.entries });
            }
            Step::Report if !core.is_frozen && !old.has_reported => {
                let report = Message::Report { changes: core.changes, further: 2 };
                new.has_reported = true;
                new.cores[1 - at].inbox.push_back(report);
            }
            Step::Write => core.written.push(core.unwritten.pop_front()?),
            Step::Deliver => self.deliver(&mut new, at)?,
            Step::Answer if core.unwritten.is_empty() || self.has(Bug::MovedUnwritten) => {
                let (poll, was_busy) = (core.poll.take()?, std::mem::take(&mut core.was_busy));
                new.cores[0].inbox.push_back(Message::Reached { poll, was_busy });
            }
            Step::Announce
                if core.must_announce && !core.is_frozen && core.unwritten.is_empty() =>
            {
                core.must_announce = false;
                new.cores[1 - at].inbox.push_back(Message::Started);
            }
            Step::Release
                if usize::from(core.changes % 2) != at
                    && (!core.awaits_start || self.has(Bug::VoteUnawaited)) =>
            {
                core.written.retain(|record| *record != Record::Vote)
            }
            Step::Begin
                if old.attempts < ATTEMPTS_MAX
                    && core.changes < CHANGES_MAX
                    && old.pending == 0
                    && old.cores.iter().all(is_calm) =>
            {
                (new.attempts, new.is_polling) = (old.attempts + 1, true);
                new.poll();
            }
            Step::GiveUp if old.is_polling => {
                (new.is_polling, new.pending) = (false, 0);
                new.broadcast(Message::Resume);
            }
            _ => return None,
        }
        Some(new)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(IN_ORDER, |_, state: &State| {
                [0, 1].iter().all(|log| (1..).zip(state.replayed(*log)).all(|(a, b)| a == b))
            }),
            Property::always(HAS_VOTE, |_, state: &State| {
                state.cores.iter().any(|core| core.written.contains(&Record::Vote))
            }),
            Property::always(DELIVERED, |_, state: &State| !state.has_misdelivered),
            Property::sometimes(
                "the shard returns with entries in both logs",
                |_, state: &State| {
                    let has_entry = |core: &Core| core.written.iter().any(|it| *it != Record::Vote);
                    state.cores[0].changes == CHANGES_MAX
                        && state.cores[0].holds_shard
                        && state.cores.iter().all(has_entry)
                },
            ),
        ]
    }
}

#[test]
fn a_shard_changes_its_core_safely() {
    Reassignment(None).checker().spawn_bfs().join().assert_properties();
}

#[test]
fn each_broken_rule_of_a_change_of_cores_is_found() {
    for (bug, property) in [
        (Bug::IncarnationShared, IN_ORDER),
        (Bug::MovedUnwritten, IN_ORDER),
        (Bug::FrozenCoreAppends, IN_ORDER),
        (Bug::VoteUnawaited, HAS_VOTE),
        (Bug::PolledOnce, DELIVERED),
    ] {
        let until = stateright::HasDiscoveries::AnyOf([property].into());
        let checker = Reassignment(Some(bug)).checker().finish_when(until).spawn_bfs().join();
        assert!(checker.discovery(property).is_some(), "{bug:?}");
    }
}
