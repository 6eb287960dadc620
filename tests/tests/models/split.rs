//! The agreement on an online split (ADR 95), for three nodes and one shard with its own leader.
//!
//! The roster is a register, since Raft orders its changes. Messages are never taken off the
//! network, so each may be late, repeated or lost.

use std::collections::BTreeSet;

use stateright::{Checker, Model, Property};

const NODES: usize = 3;
const WRITES_MAX: u8 = 2;
const REVISIONS_MAX: u8 = 2;
const SAFE: &str = "a node splits with exactly the acknowledged writes";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Bug {
    PromiseEndsWithPause,
    PromiseLostInCrash,
    LogUnchecked,
    MajorityDecides,
    OldPromisesCount,
}

#[derive(Clone, Copy, Debug, Default, Hash, PartialEq, Eq)]
struct Node {
    log_len: u8,
    /// The roster's revision as this node knows it.
    revision: u8,
    is_paused: bool,
    /// The shard's last index in the stored promise.
    promise: Option<u8>,
    split_at: Option<u8>,
}

#[derive(Clone, Debug, Default, Hash, PartialEq, Eq)]
struct State {
    nodes: [Node; NODES],
    shard_leader: usize,
    acknowledged: u8,
    revision: u8,
    is_decided: bool,
    /// Revision and last index.
    proposals: BTreeSet<(u8, u8)>,
    /// Revision and node.
    promises: BTreeSet<(u8, usize)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    /// The shard's leader commits a write with this follower.
    Write,
    CatchUp,
    Elect,
    Pause,
    Resume,
    Crash,
    Propose,
    Promise,
    Decide,
    /// Any leader of the first shard ends the attempt.
    NextRevision,
    Learn,
}

struct Split(Option<Bug>);

impl Model for Split {
    type State = State;
    type Action = (Step, usize);

    fn init_states(&self) -> Vec<State> {
        vec![State::default()]
    }

    fn actions(&self, _: &State, actions: &mut Vec<(Step, usize)>) {
        use Step::*;
        for step in [Write, CatchUp, Elect, Pause, Resume, Crash, Promise, Learn] {
            actions.extend((0..NODES).map(|node| (step, node)));
        }
        actions.extend([(Propose, 0), (Decide, 0), (NextRevision, 0)]);
    }

    fn next_state(&self, old: &State, (step, at): (Step, usize)) -> Option<State> {
        let (mut new, has) = (old.clone(), |bug| self.0 == Some(bug));
        let (leader, node) = (old.nodes[old.shard_leader], &mut new.nodes[at]);
        let proposal = |revision| old.proposals.iter().find(|it| it.0 == revision).map(|it| it.1);
        let is_bound = leader.promise.is_some() && !has(Bug::PromiseEndsWithPause);
        let may_write = !leader.is_paused && !is_bound && leader.split_at.is_none();
        match step {
            _ if node.split_at.is_some() => return None,
            Step::Write if may_write && at != old.shard_leader && leader.log_len < WRITES_MAX => {
                new.acknowledged += 1;
                node.log_len = new.acknowledged;
                new.nodes[old.shard_leader].log_len = new.acknowledged;
            }
            Step::CatchUp => node.log_len = leader.log_len,
            Step::Elect if node.log_len == old.acknowledged => new.shard_leader = at,
            Step::Pause | Step::Resume => node.is_paused = step == Step::Pause,
            Step::Crash => {
                node.is_paused = false;
                node.promise.take_if(|_| has(Bug::PromiseLostInCrash));
            }
            Step::Propose if leader.is_paused && proposal(leader.revision).is_none() => {
                new.proposals.insert((leader.revision, leader.log_len));
            }
            Step::Promise if node.is_paused => {
                let is_reached = |last: &u8| *last == node.log_len || has(Bug::LogUnchecked);
                node.promise = Some(proposal(node.revision).filter(is_reached)?);
                new.promises.insert((node.revision, at));
            }
            Step::Decide => {
                let counts = |it: &&(u8, usize)| it.0 == old.revision || has(Bug::OldPromisesCount);
                let nodes = BTreeSet::from_iter(old.promises.iter().filter(counts).map(|it| it.1));
                new.is_decided = nodes.len() >= NODES - usize::from(has(Bug::MajorityDecides));
            }
            Step::NextRevision if !old.is_decided && old.revision + 1 < REVISIONS_MAX => {
                new.revision += 1
            }
            Step::Learn if old.is_decided => node.split_at = Some(node.promise?),
            Step::Learn if node.revision < old.revision => {
                node.revision = old.revision;
                node.promise = None;
                node.is_paused = false;
            }
            _ => return None,
        }
        Some(new)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(SAFE, |_, state: &State| {
                let is_whole = |it: &Node| {
                    it.split_at.is_none_or(|last| [last, it.log_len] == [state.acknowledged; 2])
                };
                state.nodes.iter().all(is_whole)
            }),
            Property::always("every node can carry out a decision", |_, state: &State| {
                !state.is_decided || state.nodes.iter().all(|node| node.promise.is_some())
            }),
            Property::sometimes("a second attempt splits", |_, state: &State| {
                state.revision > 0 && state.nodes.iter().all(|it| it.split_at == Some(WRITES_MAX))
            }),
        ]
    }
}

#[test]
fn split_keeps_acknowledged_writes() {
    Split(None).checker().spawn_bfs().join().assert_properties();
}

#[test]
fn each_broken_rule_loses_a_write() {
    use Bug::*;
    for bug in
        [PromiseEndsWithPause, PromiseLostInCrash, LogUnchecked, MajorityDecides, OldPromisesCount]
    {
        let until = stateright::HasDiscoveries::AnyOf([SAFE].into());
        let checker = Split(Some(bug)).checker().finish_when(until).spawn_bfs().join();
        assert!(checker.discovery(SAFE).is_some(), "{bug:?}");
    }
}
