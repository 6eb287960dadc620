//! A client that appends numbers to a list in each shard, and checks the lists at the end.

use std::sync::mpsc::{Receiver, Sender, TryRecvError, channel};
use std::thread::JoinHandle;
use std::time::Duration;

use harness::cluster::SHARDS;

use super::nodes::{Router, is_of_failover, key_of};

/// Leaves CPU time for the nodes.
const PAUSE: Duration = Duration::from_millis(5);

pub(super) struct Writer {
    /// Dropping this stops the writer.
    goes_on: Sender<()>,
    /// A message for each round in which all shards have acknowledged.
    rounds: Receiver<()>,
    thread: JoinHandle<()>,
}

impl Writer {
    /// Tolerates failover errors.
    pub(super) fn start(router: Router) -> Writer {
        Writer::start_bearing(router, is_of_failover)
    }

    /// Tolerates no error or disconnect.
    pub(super) fn start_strict(router: Router) -> Writer {
        Writer::start_bearing(router, |_| false)
    }

    /// Waits until each shard has acknowledged a write that was sent from now on.
    #[track_caller]
    pub(super) fn await_round(&mut self) {
        self.rounds.try_iter().for_each(drop);
        for _ in 0..2 {
            self.rounds.recv_timeout(Duration::from_secs(60)).expect("all shards take writes");
        }
    }

    #[track_caller]
    pub(super) fn finish(mut self) {
        self.await_round();
        drop(self.goes_on);
        self.thread.join().unwrap();
    }

    fn start_bearing(mut router: Router, bears: fn(&str) -> bool) -> Writer {
        let ((goes_on, asked), (ended, rounds)) = (channel(), channel());
        let thread = std::thread::spawn(move || {
            let list = |shard| (key_of(shard, "list"), Vec::new(), Vec::new());
            let mut lists: Vec<(String, Vec<u64>, Vec<u64>)> = (0..SHARDS).map(list).collect();
            for number in (0..).take_while(|_| asked.try_recv() == Err(TryRecvError::Empty)) {
                let mut is_whole = true;
                for (key, acknowledged, in_doubt) in &mut lists {
                    let reply = router.run(&format!("RPUSH {key} {number}"));
                    let is_taken = reply.parse::<u64>().is_ok();
                    assert!(is_taken || bears(&reply), "{key}: {reply}");
                    if is_taken { acknowledged } else { in_doubt }.push(number);
                    is_whole &= is_taken;
                }
                if is_whole {
                    let _ = ended.send(());
                }
                std::thread::sleep(PAUSE);
            }
            for (key, acknowledged, in_doubt) in lists {
                let found = router.repeat(&format!("LRANGE {key} 0 -1"));
                let found = found.split(' ').map(|number| number.parse::<u64>().unwrap());
                let certain: Vec<u64> = found.filter(|it| !in_doubt.contains(it)).collect();
                assert_eq!(certain, acknowledged, "{key}");
            }
        });
        let mut writer = Writer { goes_on, rounds, thread };
        writer.await_round();
        writer
    }
}
