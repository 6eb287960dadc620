//! A follower's side of the lease: it grants no vote for an election timeout after the leader's
//! last message.
//!
//! `raft` has the same rule, but drops it on seeing a higher term. That can happen without an
//! election, through a candidate's reply to an old request, while the leader still holds its lease.
//! So the promise is enforced here, regardless of term. Promises are not persisted, so a starting
//! node assumes that it has just made one.
//!
//! Only part of the promise backs a lease. The rest protects a slow leader, and ends when the link
//! to it closes.

use faults::Fault;
use raft::eraftpb::{Message, MessageType};

use super::SHORT_LEASE_ROUND;
use super::lease::LeaseLength;

#[derive(Clone, Copy, Debug)]
pub(super) struct Promise {
    /// Ticks for which this node votes for no node, not even itself.
    ticks_left: usize,
    /// The part of `ticks_left` that may back a lease.
    leased_ticks: usize,
    election_ticks: usize,
}

impl Promise {
    /// The promise assumed at startup. A sole voter cannot have made one.
    pub(super) fn at_startup(election_ticks: usize, is_sole_voter: bool) -> Promise {
        let has_no_promise = is_sole_voter || Fault::VoteAtOnce.is_injected();
        let ticks_left = if has_no_promise { 0 } else { election_ticks };
        Promise { ticks_left, leased_ticks: ticks_left, election_ticks }
    }

    /// The first tick after a promise may be partial, so a lease is one tick shorter.
    pub(super) fn tick(&mut self) {
        self.advance(1);
    }

    /// Applies several ticks at once.
    pub(super) fn advance(&mut self, ticks: usize) {
        self.ticks_left = self.ticks_left.saturating_sub(ticks);
        self.leased_ticks = self.leased_ticks.saturating_sub(ticks);
    }

    /// Ticks that can pass without ending the promise.
    pub(super) fn skippable_ticks(self) -> usize {
        self.ticks_left.saturating_sub(1)
    }

    /// Renews the promise on a leader's message, whose reply may confirm `lease`.
    pub(super) fn renew(&mut self, lease: Option<LeaseLength>) {
        if !Fault::PromiseForgotten.is_injected() {
            self.ticks_left = self.election_ticks;
            let ticks = lease.map_or(0, |length| length.ticks(self.election_ticks));
            self.leased_ticks = self.leased_ticks.max(ticks);
        }
    }

    /// Drops the ticks on which no lease rests. Returns their number.
    pub(crate) fn shorten(&mut self) -> usize {
        let dropped = self.ticks_left - self.leased_ticks;
        self.ticks_left = self.leased_ticks;
        dropped
    }

    pub(super) fn is_active(self) -> bool {
        self.ticks_left > 0
    }

    /// Whether this vote request must be ignored. A leadership transfer is exempt: that leader has
    /// given up its lease for the term, and older leases expired before its election.
    pub(super) fn forbids(self, message: &Message) -> bool {
        let kind = message.get_msg_type();
        self.is_active()
            && matches!(kind, MessageType::MsgRequestVote | MessageType::MsgRequestPreVote)
            && message.context != raft::CAMPAIGN_TRANSFER
    }
}

/// Whether only a leader sends this type of message.
pub(crate) fn is_leader_message(message: &Message) -> bool {
    matches!(
        message.get_msg_type(),
        MessageType::MsgHeartbeat | MessageType::MsgAppend | MessageType::MsgSnapshot
    )
}

/// The longest lease that a reply to `message` may confirm. A reply also confirms earlier requests,
/// and older binaries know only full leases.
pub(crate) fn requested_lease(message: &Message) -> Option<LeaseLength> {
    let kind = message.context.first()?;
    let is_short = *kind == SHORT_LEASE_ROUND || Fault::FullLeaseCutShort.is_injected();
    let length = if is_short { LeaseLength::Short } else { LeaseLength::Full };
    (message.get_msg_type() == MessageType::MsgHeartbeat).then_some(length)
}
