//! Exhaustive check of the fence that settles a tunnel without an election (ADR 112). A follower
//! gives a tunnel up at any moment, while its numbering and its write may still be on their way.
//!
//! Invariant: the follower sends the write again only if the write never takes effect.

use stateright::{Checker, Model, Property};

const ONCE: &str = "a write that is sent again has not run, and never will";
const FOUND: &str = "the follower finds the write's outcome";
const RESENT: &str = "the follower sends the write again";

/// The proposal, or the proposal without one of its parts.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Rule {
    Proposed,
    /// The leader answers without closing the tunnel.
    TunnelLeftOpen,
    /// The leader accepts a numbering that arrives after the fence that names it.
    LateNumberingAccepted,
    /// The leader answers while a command of the closed tunnel still runs.
    RunningCommandIgnored,
    /// The follower decides before it has applied the leader's read point.
    PointUnawaited,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
enum Write {
    #[default]
    NumberingInTransit,
    InTransit,
    Running,
    Released,
    Applied,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct State {
    write: Write,
    is_closed: bool,
    /// The leader has seen a query that names the tunnel.
    is_named: bool,
    /// The leader's answer: whether its read point includes the write.
    point: Option<bool>,
    /// The follower's decision: whether the write has run.
    has_run: Option<bool>,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Action {
    AdvanceWrite,
    Query,
    Decide,
}

impl Model for Rule {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        vec![State::default()]
    }

    fn actions(&self, _: &State, actions: &mut Vec<Action>) {
        actions.extend([Action::AdvanceWrite, Action::Query, Action::Decide]);
    }

    fn next_state(&self, state: &State, action: Action) -> Option<State> {
        let mut next = state.clone();
        match (action, state.write) {
            (Action::AdvanceWrite, Write::NumberingInTransit) => {
                next.write = Write::InTransit;
                next.is_closed = state.is_named && *self != Rule::LateNumberingAccepted;
            }
            (Action::AdvanceWrite, Write::InTransit) if !state.is_closed => {
                next.write = Write::Running
            }
            (Action::AdvanceWrite, Write::Running) => next.write = Write::Released,
            (Action::AdvanceWrite, Write::Released) => next.write = Write::Applied,
            (Action::Query, write) if state.point.is_none() => {
                next.is_named = true;
                next.is_closed |=
                    write > Write::NumberingInTransit && *self != Rule::TunnelLeftOpen;
                let is_quiet = write != Write::Running || *self == Rule::RunningCommandIgnored;
                next.point = is_quiet.then_some(write >= Write::Released);
            }
            (Action::Decide, write) if state.has_run.is_none() => {
                let has_applied = !state.point? || write == Write::Applied;
                (has_applied || *self == Rule::PointUnawaited).then_some(())?;
                next.has_run = Some(write == Write::Applied);
            }
            _ => return None,
        }
        Some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(ONCE, |_, it: &State| {
                it.has_run != Some(false) || it.write < Write::Running
            }),
            Property::sometimes(FOUND, |_, it: &State| it.has_run == Some(true)),
            Property::sometimes(RESENT, |_, it: &State| it.has_run == Some(false)),
        ]
    }
}

#[test]
fn fence_settles_a_tunnel_without_an_election() {
    Rule::Proposed.checker().spawn_bfs().join().assert_properties();
}

#[test]
fn every_part_of_the_fence_is_needed() {
    use Rule::*;
    for rule in [TunnelLeftOpen, LateNumberingAccepted, RunningCommandIgnored, PointUnawaited] {
        rule.checker().spawn_bfs().join().assert_any_discovery(ONCE);
    }
}
