//! Tests deep read pipelines forwarded to another core: round trips, and limits on work in flight.

use base::limits::{DEEP_ANSWERS_MAX, EXPECTED_ANSWERS_MAX, EXPECTED_BRIEF_ANSWERS_MAX};
use harness::client::encode;

use super::manual_node::{ManualDriver, config, key};

/// Client 0 is fresh; the other clients have had their first replies.
fn start(clients: u32) -> ManualDriver {
    let mut config = config(2);
    // A client that has moved forwards nothing.
    config.client_move_threshold = 0;
    let mut driver = ManualDriver::start(config, clients + 1);
    (1..=clients).for_each(|number| driver.send(number, gets(100)));
    driver.settle();
    driver.received.clear();
    driver
}

fn gets(count: usize) -> Vec<u8> {
    encode(&["GET", &key(1, "key")]).repeat(count)
}

/// Core 0 forwards all that it may, then core 1 answers. Returns how many commands went.
fn round_trip(driver: &mut ManualDriver) -> usize {
    let before = driver.node.core(0).see().forwarded();
    while driver.turn(0) {}
    while driver.turn(1) {}
    (driver.node.core(0).see().forwarded() - before) as usize
}

#[test]
fn a_pipeline_grows_with_its_answers_and_the_next_one_begins_small() {
    let mut driver = start(1);
    for _ in 0..2 {
        driver.send(1, gets(3_000));
        let trips = [(); 6].map(|()| round_trip(&mut driver));
        // 64, then four more for each answer.
        assert_eq!(
            trips,
            [64, 320, EXPECTED_BRIEF_ANSWERS_MAX, EXPECTED_BRIEF_ANSWERS_MAX, 568, 0]
        );
        assert_eq!(driver.replies(1), 3_000);
    }
}

#[test]
fn deep_pipelines_share_one_bound_and_leave_room_for_others() {
    const CLIENTS: u32 = 8;
    let mut driver = start(CLIENTS);
    (1..=CLIENTS).for_each(|number| driver.send(number, gets(5_000)));
    let limit = CLIENTS as usize * EXPECTED_ANSWERS_MAX + 2 * DEEP_ANSWERS_MAX + 1;
    for number in 0..8 {
        if number == 6 {
            driver.send(0, gets(1));
        }
        let commands = round_trip(&mut driver);
        assert!(commands <= limit, "{commands} commands are under way");
    }
    assert_eq!(driver.replies(0), 1, "a single command takes one trip");
    driver.settle();
    (1..=CLIENTS).for_each(|number| assert_eq!(driver.replies(number), 5_000));
}
