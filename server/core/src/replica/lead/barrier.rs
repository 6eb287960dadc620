//! The server's own reasons to pause a core's clients. Each is held and released by its protocol,
//! and no client command lifts it. `core::barrier` says when a core has drained.

use crate::context::pause::{Pause, Scope};

#[derive(Clone, Copy)]
pub(crate) enum Reason {
    /// These four stop all input: no command is parsed or begun, and no key expires.
    Handover = 1,
    Growth = 2,
    Split = 4,
    Reassignment = 8,
    /// Holds writes, so that the archive's last cut has all of them.
    FinalCut = 16,
    /// Holds all commands, except those that restore the previous leader's subscribers.
    Subscribers = 32,
}

const STOPS_INPUT: u8 = Reason::Handover as u8
    | Reason::Growth as u8
    | Reason::Split as u8
    | Reason::Reassignment as u8;

#[derive(Default)]
pub(crate) struct Barrier {
    reasons: u8,
    /// The final cut is directed from another core or node, so its hold ends unless it is renewed.
    pub final_cut_until_ns: Option<u64>,
}

impl Barrier {
    pub(crate) fn hold(&mut self, reason: Reason) {
        self.reasons |= reason as u8;
    }

    pub(crate) fn release(&mut self, reason: Reason) {
        self.reasons &= !(reason as u8);
    }

    #[inline]
    pub(crate) fn holds(&self, reason: Reason) -> bool {
        self.reasons & reason as u8 != 0
    }

    #[inline]
    pub(crate) fn stops_input(&self) -> bool {
        self.reasons & STOPS_INPUT != 0
    }

    /// Call after a change of the other reasons. They share the test of CLIENT PAUSE, so that
    /// commands pay nothing for them.
    pub(crate) fn apply_to(&self, pause: &mut Pause) {
        pause.set_barrier(match () {
            () if self.holds(Reason::Subscribers) => Some(Scope::All),
            () if self.holds(Reason::FinalCut) => Some(Scope::Writes),
            () => None,
        });
    }
}
