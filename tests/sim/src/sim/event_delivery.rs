//! Generates writes, consumers and accidents around a stream. An event may be missing only for
//! a documented cause, and the node must count exactly those that its group has not consumed.

use std::collections::VecDeque;

use engine::keyspace::event_stream::key_of;
use engine::rng::Rng;
use faults::Fault;

use super::manual_node::{ManualDriver, config, key};
use super::routes::run;
use crate::features::{Feature, Features};
use crate::planted::failure_with;
use crate::swarm::Swarm;

const STEPS: usize = 120;

/// Each must be refused whole. `#` is the stream.
const ACCIDENTS: [&str; 12] = [
    "SET # 1",
    "MSET NEAR 1 # 1",
    "PEXPIRE # 1",
    "RENAME # NEAR",
    "RENAME FAR #",
    "MOVE # 1",
    "COPY FAR # REPLACE",
    "SUNIONSTORE # none",
    "SORT none STORE #",
    "RESTORE # 0 payload REPLACE",
    "MULTI; SETEX # 9 1; EXEC",
    "EVAL redis.call('SET','#',1) 0",
];

#[derive(Clone, Copy, PartialEq)]
enum State {
    Unread,
    Pending,
    Consumed,
}

struct Model {
    driver: ManualDriver,
    stream: String,
    /// The key of each event that the stream must have.
    events: VecDeque<(String, State)>,
    len_max: usize,
    lost: usize,
}

impl Model {
    fn run(&mut self, commands: &str) -> String {
        run(&mut self.driver, 0, &commands.replace('#', &self.stream))
    }

    fn step(&mut self, rng: &mut Rng, number: usize) -> Result<(), String> {
        let name = key(1, &format!("k{number}"));
        match rng.below(20) {
            0 => {
                self.run(["FLUSHALL", "FLUSHDB", "DEL #", "UNLINK # NEAR"][rng.below(4) as usize]);
                self.run("XGROUP CREATE # g 0 MKSTREAM");
                self.shrink(0, &[State::Unread, State::Pending]);
            }
            1 => {
                self.run("XTRIM # MAXLEN 2");
                self.shrink(2, &[State::Unread]);
            }
            2 => {
                self.len_max = 2 + rng.below(8) as usize;
                self.run(&format!("CONFIG SET event-stream-max-length {}", self.len_max));
                self.driver.now_ns += 1_000_000_000;
                self.driver.settle();
            }
            3 => _ = self.run(&format!(
                "CLIENT ROLLBACK ON; MULTI; SET {name} a; INCR {name}; EXEC; CLIENT ROLLBACK OFF"
            )),
            4..=6 => {
                let accident = ACCIDENTS[rng.below(ACCIDENTS.len() as u64) as usize];
                let reply = self.run(&format!("{accident}; EXISTS NEAR"));
                if !reply.contains("reserved for an event stream") || !reply.ends_with(":0 ") {
                    return Err(format!("{accident} is not refused: {reply}"));
                }
            }
            7..=9 => {
                let (option, state) =
                    [("", State::Pending), (" NOACK", State::Consumed)][rng.below(2) as usize];
                self.run(&format!("XREADGROUP GROUP g c COUNT 3{option} STREAMS # >"));
                let unread = self.events.iter_mut().filter(|it| it.1 == State::Unread);
                unread.take(3).for_each(|it| it.1 = state);
            }
            _ => {
                let ways =
                    ["SET @ 1", "MULTI; GET NEAR; SET @ 1; EXEC", "EVAL redis.call('SET','@',1) 0"];
                self.run(&ways[rng.below(3) as usize].replace('@', &name));
                self.events.push_back((name, State::Unread));
            }
        }
        self.shrink(self.len_max, &[State::Unread, State::Pending]);
        self.check()
    }

    fn shrink(&mut self, len: usize, counted: &[State]) {
        let removed = self.events.drain(..self.events.len().saturating_sub(len));
        self.lost += removed.filter(|it| counted.contains(&it.1)).count();
    }

    fn check(&mut self) -> Result<(), String> {
        let entries = self.run("XRANGE # - +");
        let keys = entries.split(" key ").skip(1).filter_map(|rest| rest.split(' ').nth(1));
        if !keys.eq(self.events.iter().map(|it| &it.0)) {
            return Err(format!("the stream differs without cause: {entries}"));
        }
        match self.run("INFO stats").contains(&format!("event_stream_lost_events:{} ", self.lost)) {
            true => Ok(()),
            false => Err(format!("the counter does not show {} lost events", self.lost)),
        }
    }
}

fn simulate(seed: u64) -> Result<(), String> {
    let (driver, rng) = (ManualDriver::start(config(2), 1), &mut Rng::new(seed));
    let mut model =
        Model { driver, stream: key_of(1, 2), events: VecDeque::new(), len_max: 5, lost: 0 };
    model.run("CONFIG SET event-stream-classes A event-stream-max-length 5");
    model.run("XGROUP CREATE # g 0 MKSTREAM");
    (0..STEPS).try_for_each(|number| model.step(rng, number))
}

#[test]
fn every_event_is_delivered_or_counted() {
    (0..8).for_each(|seed| assert_eq!(simulate(seed), Ok(()), "seed {seed}"));
}

#[test]
#[ignore = "a long search"]
fn both_simulators_find_early_trimming() {
    let streams = Features::from_iter([Feature::EventStreams]);
    let failure_of = |swarm: Swarm| failure_with(Fault::EventsTrimmedEarly, || swarm.run());
    for is_cluster in [false, true] {
        let swarms = (0..100)
            .filter(|seed| super::events::len_max(*seed) == 5)
            .map(|seed| Swarm::new(seed, streams, Features::ALL.without(streams)));
        let mut swarms = swarms.filter(|it| it.is_cluster() == is_cluster);
        assert!(
            swarms
                .any(|it| failure_of(it).is_some_and(|why| why.contains("trimmed without cause")))
        );
    }
}

#[test]
fn planted_faults_are_found() {
    for (fault, expected) in [
        (Fault::EventsTrimmedEarly, "without cause"),
        (Fault::EventLossUncounted, "the counter"),
        (Fault::EventStreamUnguarded, "not refused"),
    ] {
        let result = fault.plant_in(|| simulate(0));
        assert!(result.as_ref().is_err_and(|it| it.contains(expected)), "{fault:?}: {result:?}");
    }
}
