//! Tests which members a leader counts as active.

use super::super::*;
use super::promise::{LEADER, Three};
use super::world::CONFIG;

#[test]
fn an_idle_follower_stays_caught_up_through_quorum_checks_and_a_silent_one_does_not() {
    let mut three = Three::new();
    for tick in 0..5 * CONFIG.election_ticks {
        three.tick(LEADER);
        assert!(three.groups[LEADER].is_close(NodeId(2), 0), "tick {tick}");
        if tick >= CONFIG.election_ticks + 2 * CONFIG.heartbeat_ticks {
            assert!(!three.groups[LEADER].is_close(NodeId(3), 0), "tick {tick}");
        }
        for (from, to) in [(LEADER, 1), (1, LEADER)] {
            let messages = three.say(from);
            three.deliver(&messages, to);
        }
    }
}
