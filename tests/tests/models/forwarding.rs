//! Exhaustive check of the proposal that forwarded writes run exactly once (ADR 112). A follower
//! forwards a pipeline over two shards, another client writes too, and the leader fails twice.
//!
//! Invariant: no write runs twice, and every reply that the client gets is true of the history
//! that survives, in the order of the pipeline.

use stateright::{Checker, Model, Property};

const SHARDS: usize = 2;
const FAILOVERS: u8 = 2;
/// Stands for the other client in a shard's history.
const OTHER_CLIENT: usize = 9;
const TRUE_REPLIES: &str = "replies are true, and no write runs twice";
const RECOVERY: &str = "a client gets all replies through two failovers, some from the log";

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Command {
    Read(usize),
    Write(usize),
}

/// The proposal, or the proposal without one of its parts.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Rule {
    Proposed,
    /// The follower does not wait for the new term on every shard.
    OneShardFenced,
    /// The follower trusts every committed entry, even if its transaction is undecided.
    UndecidedEntriesTrusted,
    /// A read that precedes a surviving write runs again.
    ReadsRepeated,
    /// A write logs the replies of earlier reads, but does not link the shards that they read.
    ReadsUnlinked,
    /// The follower goes on although a checkpoint has replaced some entries.
    CheckpointIgnored,
}

/// The writers of a shard, in order. Every reply shows the whole history of its shard.
type History = Vec<usize>;

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Entry {
    term: u8,
    writer: Option<usize>,
    /// Numbers of commands, with their replies.
    outcomes: Vec<(usize, History)>,
    /// The position of the transaction's other part, in the other shard.
    partner: Option<usize>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct State {
    pipeline: Vec<Command>,
    term: u8,
    logs: [Vec<Entry>; SHARDS],
    committed: [usize; SHARDS],
    /// A former leader's log, which can win an election until an entry of a later term commits.
    former_logs: [Option<Vec<Entry>>; SHARDS],
    /// Committed entries that a new leader has dropped, since their transaction lacked a part.
    voided: Vec<Entry>,
    has_other_written: bool,
    /// The term of the leader that has the unanswered commands.
    tunnel_term: u8,
    /// The leader's unsent replies, each with the length of the log that it depends on.
    unsent: Vec<(History, usize)>,
    delivered: Vec<History>,
    has_used_log: bool,
    is_disconnected: bool,
}

#[derive(Clone, Debug, PartialEq)]
enum Action {
    Execute,
    OtherClientWrites,
    Commit(usize),
    Deliver,
    /// The log that the new leader has for each shard.
    Failover([Vec<Entry>; SHARDS]),
    /// The follower decides. A checkpoint may have replaced the entries of one shard.
    Resolve(Option<usize>),
}

impl Command {
    fn shard(self) -> usize {
        let (Command::Read(shard) | Command::Write(shard)) = self;
        shard
    }
}

impl State {
    fn history(&self, shard: usize) -> History {
        self.logs[shard].iter().filter_map(|entry| entry.writer).collect()
    }

    /// The longest prefixes within `lengths` that have both parts of each of their transactions.
    fn whole_prefixes(&self, mut lengths: [usize; SHARDS]) -> [usize; SHARDS] {
        for shard in 0..SHARDS {
            let other = &self.logs[1 - shard][..lengths[1 - shard]];
            let lacks_partner = |entry: &Entry| {
                entry.partner.is_some_and(|at| other.get(at).is_none_or(|it| it.term != entry.term))
            };
            if let Some(end) = self.logs[shard][..lengths[shard]].iter().position(lacks_partner) {
                lengths[shard] = end;
                return self.whole_prefixes(lengths);
            }
        }
        lengths
    }

    fn released(&self) -> [usize; SHARDS] {
        self.whole_prefixes(self.committed)
    }

    fn has_new_term(&self, shard: usize) -> bool {
        self.logs[shard][..self.released()[shard]].iter().any(|it| it.term > self.tunnel_term)
    }

    fn execute(&mut self, rule: Rule) {
        let (first, term) = (self.delivered.len(), self.term);
        let number = first + self.unsent.len();
        let shard = self.pipeline[number].shard();
        let mut reply = self.history(shard);
        if self.pipeline[number] == Command::Write(shard) {
            reply.push(number);
            let is_read = |it: &usize| matches!(self.pipeline[*it], Command::Read(_));
            let reads = (first..number).filter(|it| is_read(it) && rule != Rule::ReadsRepeated);
            let mut outcomes: Vec<_> =
                reads.map(|it| (it, self.unsent[it - first].0.clone())).collect();
            outcomes.push((number, reply.clone()));
            let needs_link = (first..number).any(|it| {
                self.pipeline[it].shard() != shard && !(is_read(&it) && rule == Rule::ReadsUnlinked)
            });
            let partner = needs_link.then_some(self.logs[1 - shard].len());
            if needs_link {
                let partner = Some(self.logs[shard].len());
                self.logs[1 - shard].push(Entry { term, partner, ..Entry::default() });
            }
            self.logs[shard].push(Entry { term, writer: Some(number), outcomes, partner });
        }
        self.unsent.push((reply, self.logs[shard].len()));
    }

    fn fail_over(&mut self, logs: [Vec<Entry>; SHARDS]) {
        let former_logs = std::mem::replace(&mut self.logs, logs);
        let lengths = self.whole_prefixes([0, 1].map(|shard| self.logs[shard].len()));
        self.term += 1;
        self.unsent.clear();
        for (shard, former_log) in former_logs.into_iter().enumerate() {
            self.former_logs[shard] = (self.term < FAILOVERS).then_some(former_log);
            let committed = self.logs[shard].get(lengths[shard]..self.committed[shard]);
            self.voided.extend_from_slice(committed.unwrap_or_default());
            self.logs[shard].truncate(lengths[shard]);
            self.committed[shard] = self.committed[shard].min(lengths[shard]);
            self.logs[shard].push(Entry { term: self.term, ..Entry::default() });
        }
    }

    /// Delivers the logged replies, and sends the other commands to the present leader.
    fn resolve(&mut self, rule: Rule, skipped_shard: Option<usize>) {
        if skipped_shard.is_some() && rule != Rule::CheckpointIgnored {
            self.is_disconnected = true;
            return;
        }
        let released = self.released();
        let shards = (0..SHARDS).filter(|shard| Some(*shard) != skipped_shard);
        let mut entries: Vec<_> = shards.flat_map(|it| &self.logs[it][..released[it]]).collect();
        if rule == Rule::UndecidedEntriesTrusted {
            entries.extend(&self.voided);
        }
        let outcomes = entries.iter().filter(|it| it.term == self.tunnel_term);
        let outcomes: Vec<_> = outcomes.flat_map(|entry| entry.outcomes.clone()).collect();
        while let Some((_, reply)) = outcomes.iter().find(|it| it.0 == self.delivered.len()) {
            self.delivered.push(reply.clone());
            self.has_used_log = true;
        }
        self.tunnel_term = self.term;
    }

    fn is_true(&self, number: usize, reply: &History) -> bool {
        let shard = self.pipeline[number].shard();
        let own_writes = (0..=number).filter(|it| self.pipeline[*it] == Command::Write(shard));
        self.history(shard).starts_with(reply)
            && reply.iter().copied().filter(|it| *it != OTHER_CLIENT).eq(own_writes)
    }
}

impl Model for Rule {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        use Command::{Read, Write};
        let pipelines = [
            [Write(0), Write(1), Write(0)],
            [Read(0), Write(1), Read(1)],
            [Read(0), Write(0), Write(1)],
            [Write(1), Read(0), Write(1)],
        ];
        pipelines.map(|it| State { pipeline: it.to_vec(), ..State::default() }).to_vec()
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        let next = state.delivered.len();
        if state.is_disconnected {
            return;
        }
        let is_behind = |shard: &usize| state.committed[*shard] < state.logs[*shard].len();
        actions.extend((0..SHARDS).filter(is_behind).map(Action::Commit));
        actions.extend((!state.has_other_written).then_some(Action::OtherClientWrites));
        if state.tunnel_term == state.term {
            let has_more = next + state.unsent.len() < state.pipeline.len();
            actions.extend(has_more.then_some(Action::Execute));
            let is_released =
                |it: &(_, usize)| it.1 <= state.released()[state.pipeline[next].shard()];
            actions
                .extend(state.unsent.first().is_some_and(is_released).then_some(Action::Deliver));
        } else {
            let fenced = (0..SHARDS).filter(|shard| state.has_new_term(*shard)).count();
            if fenced == SHARDS || fenced > 0 && *self == Rule::OneShardFenced {
                actions.extend([None, Some(0), Some(1)].map(Action::Resolve));
            }
        }
        if state.term < FAILOVERS {
            let [first, second] = [0, 1].map(|shard| {
                let log = &state.logs[shard];
                let prefixes = (state.committed[shard]..=log.len()).map(|end| log[..end].to_vec());
                prefixes.chain(state.former_logs[shard].clone()).collect::<Vec<_>>()
            });
            for log in first {
                actions.extend(second.iter().map(|it| Action::Failover([log.clone(), it.clone()])));
            }
        }
    }

    fn next_state(&self, state: &State, action: Action) -> Option<State> {
        let mut next = state.clone();
        match action {
            Action::Execute => next.execute(*self),
            Action::OtherClientWrites => {
                let writer = Some(OTHER_CLIENT);
                next.logs[0].push(Entry { term: state.term, writer, ..Entry::default() });
                next.has_other_written = true;
            }
            Action::Commit(shard) => {
                // As in Raft, entries of an earlier term commit only with one of the present term.
                let uncommitted = &state.logs[shard][state.committed[shard]..];
                next.committed[shard] +=
                    uncommitted.iter().position(|it| it.term == state.term)? + 1;
                next.former_logs[shard] = None;
            }
            Action::Deliver => next.delivered.push(next.unsent.remove(0).0),
            Action::Failover(logs) => next.fail_over(logs),
            Action::Resolve(skipped_shard) => next.resolve(*self, skipped_shard),
        }
        Some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(TRUE_REPLIES, |_, state: &State| {
                let writers = [state.history(0), state.history(1)].concat();
                let mut replies = state.delivered.iter().enumerate();
                writers.iter().enumerate().all(|(at, it)| !writers[..at].contains(it))
                    && replies.all(|(number, reply)| state.is_true(number, reply))
            }),
            Property::sometimes(RECOVERY, |_, state: &State| {
                state.tunnel_term == FAILOVERS
                    && state.has_used_log
                    && state.delivered.len() == state.pipeline.len()
            }),
        ]
    }
}

#[test]
fn outcomes_in_the_log_make_forwarded_writes_run_exactly_once() {
    Rule::Proposed.checker().spawn_bfs().join().assert_properties();
}

#[test]
fn every_part_of_the_proposal_is_needed() {
    use Rule::*;
    for rule in
        [OneShardFenced, UndecidedEntriesTrusted, ReadsRepeated, ReadsUnlinked, CheckpointIgnored]
    {
        rule.checker().spawn_bfs().join().assert_any_discovery(TRUE_REPLIES);
    }
}
