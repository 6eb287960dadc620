//! Tests which followers get commit notices.

use super::super::*;
use super::promise::{LEADER, Three};
use super::world::CONFIG;

/// Commits an entry. Returns the nodes that then get a notice.
fn notified(three: &mut Three) -> Vec<u64> {
    three.groups[LEADER].propose(Bytes::from_static(b"entry")).unwrap();
    while three.deliver_all() {}
    three.groups[LEADER].tell_committed();
    let notices = three.say(LEADER);
    (0..3).for_each(|node| three.deliver(&notices, node));
    while three.deliver_all() {}
    let mut nodes: Vec<u64> = notices.iter().map(|notice| notice.to.0).collect();
    nodes.sort_unstable();
    nodes
}

#[test]
fn only_followers_with_readers_get_notices_and_the_others_follow_by_heartbeats() {
    let mut three = Three::new();
    assert_eq!(notified(&mut three), [2, 3]);
    three.groups[1].set_has_readers(false);
    assert_eq!(notified(&mut three), [3]);
    three.groups[2].set_has_readers(false);
    assert_eq!(notified(&mut three), [0; 0]);
    assert!(!three.groups[LEADER].has_untold());
    assert!(three.groups[1].committed() < three.groups[LEADER].committed());

    for _ in 0..CONFIG.heartbeat_ticks {
        three.tick(LEADER);
        while three.deliver_all() {}
    }
    assert!(three.groups.iter().all(|it| it.committed() == three.groups[LEADER].committed()));
    three.groups[1].set_has_readers(true);
    assert_eq!(notified(&mut three), [2]);
    three.groups[LEADER].set_notifies_all(true);
    assert_eq!(notified(&mut three), [2, 3]);
}
