//! Tests of lease promises. A node that has confirmed a leader's lease gives its vote to nobody
//! until the lease is over, whatever it receives meanwhile.

use super::super::*;
use super::world::{CONFIG, TICK_NS};
use crate::group::lease::LeaseLength;

pub(super) struct Three {
    pub groups: Vec<Group>,
    now_ns: u64,
}

/// Indexes into `groups`.
pub(super) const LEADER: usize = 0;
const RIVAL: usize = 1;
const VOTER: usize = 2;

impl Three {
    pub(super) fn new() -> Three {
        let members = Members::of_voters((1..=3).map(NodeId));
        let group = |id: u64| {
            let base = SnapshotMeta { index: 1, term: 1, members: members.clone(), ended: None };
            let applied = Index(base.index);
            let start = GroupStart { base, applied, ..GroupStart::default() };
            Group::new(NodeId(id), CONFIG, start, id).unwrap()
        };
        let mut three = Three { groups: (1..=3).map(group).collect(), now_ns: 1 };
        // Skip the startup promise.
        let kept = Promise::at_startup(CONFIG.election_ticks, true);
        three.groups.iter_mut().for_each(|group| group.promise = kept);
        three.groups[LEADER].campaign().unwrap();
        while three.deliver_all() {}
        three.tick(LEADER);
        while three.deliver_all() {}
        assert_eq!(three.groups[LEADER].role(), Role::Leader);
        three
    }

    /// Drains a node's messages, completing its writes at once.
    pub(super) fn say(&mut self, node: usize) -> Vec<Envelope> {
        let mut said = Vec::new();
        while let Some(work) = self.groups[node].poll() {
            said.extend(work.messages);
            self.groups[node].on_durable(work.number);
        }
        said
    }

    pub(super) fn deliver(&mut self, messages: &[Envelope], to: usize) {
        for message in messages.iter().filter(|message| message.to.0 == to as u64 + 1) {
            self.groups[to].receive(&message.bytes, |_| true).unwrap();
        }
    }

    pub(crate) fn deliver_all(&mut self) -> bool {
        let said: Vec<Envelope> = (0..3).flat_map(|node| self.say(node)).collect();
        (0..3).for_each(|node| self.deliver(&said, node));
        !said.is_empty()
    }

    pub(super) fn tick(&mut self, node: usize) {
        let now_ns = self.now_ns;
        self.groups[node].tick(now_ns);
    }

    fn holds_lease(&self) -> bool {
        self.groups[LEADER].holds_lease(self.now_ns)
    }
}

#[test]
fn a_term_that_passes_by_ends_no_promise() {
    assert!(!leads_beside_a_lease());
}

#[test]
fn followers_without_a_link_elect_as_soon_as_the_lease_has_ended() {
    assert_eq!(lose_links(LeaseLength::Short), Some(CONFIG.election_ticks * 3 / 4 + 1));
    assert_eq!(lose_links(LeaseLength::Full), Some(CONFIG.election_ticks + 1));
}

/// The followers confirm such a lease, and lose their links with the leader. Returns the ticks
/// until the first of them leads; `None` if the lease still holds then.
pub(crate) fn lose_links(length: LeaseLength) -> Option<usize> {
    let mut three = Three::new();
    if length == LeaseLength::Full {
        three.now_ns += 100 * TICK_NS;
    }
    assert!(three.groups[LEADER].seek_lease(three.now_ns));
    while three.deliver_all() {}
    assert!(three.holds_lease());
    for ticks in 1..=2 * CONFIG.election_ticks {
        // The first tick is partial.
        three.now_ns += if ticks == 1 { 0 } else { TICK_NS };
        for node in [RIVAL, VOTER] {
            three.groups[node].on_leader_unlinked();
            three.tick(node);
        }
        for (from, to) in [(RIVAL, VOTER), (VOTER, RIVAL)].repeat(3) {
            let said = three.say(from);
            three.deliver(&said, to);
        }
        if three.groups[RIVAL].role() == Role::Leader {
            return (!three.holds_lease()).then_some(ticks);
        }
    }
    panic!("nobody leads");
}

/// The leader pauses until both followers campaign. The rival reaches the next term. The voter
/// sends it a pre-vote, and confirms the old leader before the rejection arrives. Returns whether
/// the rival is elected during the lease.
pub(crate) fn leads_beside_a_lease() -> bool {
    let mut three = Three::new();
    three.now_ns += 100 * TICK_NS;
    (0..CONFIG.election_ticks).for_each(|_| three.tick(VOTER));
    assert!(three.say(VOTER).is_empty(), "it has not asked yet");
    let mut asked = Vec::new();
    while asked.is_empty() {
        three.tick(RIVAL);
        asked = three.say(RIVAL);
    }
    three.deliver(&asked, VOTER);
    let answer = three.say(VOTER);
    three.deliver(&answer, RIVAL);
    let asks_for_vote = three.say(RIVAL);
    assert!(three.groups[RIVAL].term() > three.groups[LEADER].term());
    let mut asked = Vec::new();
    while asked.is_empty() {
        three.tick(VOTER);
        asked = three.say(VOTER);
    }
    // The leader resumes, and the voter confirms it.
    assert!(!three.holds_lease());
    three.tick(LEADER);
    let word = three.say(LEADER);
    three.deliver(&word, VOTER);
    let confirmed = three.say(VOTER);
    three.deliver(&confirmed, LEADER);
    three.say(LEADER);
    assert!(three.holds_lease(), "a majority has confirmed it");
    // Now the rival's messages arrive, one of them late.
    three.deliver(&asked, RIVAL);
    let answer = three.say(RIVAL);
    three.deliver(&answer, VOTER);
    three.deliver(&asks_for_vote, VOTER);
    let vote = three.say(VOTER);
    three.deliver(&vote, RIVAL);
    three.say(RIVAL);
    assert!(three.holds_lease());
    three.groups[RIVAL].role() == Role::Leader
}
