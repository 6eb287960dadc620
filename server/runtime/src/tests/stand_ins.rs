//! Turns that a sender runs for a sleeping core.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::mpsc::{Sender, channel};
use std::thread::{self, ThreadId};

use base::machine::doubles::SimpleMachine;
use base::machine::io::{Input, Now, Output};

use super::machines::Block;
use super::{WAIT_MAX, config};
use crate::driver::Drives;
use crate::file::{Done, Operation};
use crate::threads::start_with_stand_ins;

const HOPS_MIN: u64 = 4_000;
const HOPS_MAX: u64 = 1_000_000;

/// What a token needs at a core before it moves on. It depends on the number of its hop.
#[derive(Clone, Copy, PartialEq)]
enum Need {
    Nothing,
    /// It is not light.
    OwnThread,
    /// An earlier deadline than the one that the owner sleeps for.
    Timer,
    /// An output that only the owner can execute.
    Job,
}

fn need_of(hop: u64) -> Need {
    match hop % 23 {
        5 => Need::OwnThread,
        11 => Need::Timer,
        17 => Need::Job,
        _ => Need::Nothing,
    }
}

/// Tokens travel from core to core. A lost wake-up stops one for ever.
struct Relay {
    core: u16,
    cores: u16,
    own_thread: ThreadId,
    last_thread: ThreadId,
    now_ns: u64,
    ready: Vec<u64>,
    timers: Vec<(u64, u64)>,
    jobs: Vec<u64>,
    stand_in_turns: Arc<AtomicU64>,
    finished: Sender<()>,
    stopping: bool,
}

impl SimpleMachine for Relay {
    type Message = u64;
    type LogDone = Done<Block>;
    type LogOperation = Operation<Block>;

    fn begin_turn(&mut self, now: Now, _mesh_waiting: &[u32]) {
        assert_eq!(thread::current().id(), self.last_thread, "a change of threads is announced");
        assert!(now.mono_ns >= self.now_ns);
        self.now_ns = now.mono_ns;
        if self.last_thread != self.own_thread {
            self.stand_in_turns.fetch_add(1, Relaxed);
        }
    }

    fn on_input(&mut self, input: Input<'_, u64, Done<Block>>) {
        match input {
            Input::Mesh { message: hop, .. } => match need_of(hop) {
                Need::Nothing => self.ready.push(hop),
                Need::OwnThread => {
                    assert_eq!(self.last_thread, self.own_thread);
                    self.ready.push(hop);
                }
                Need::Timer => self.timers.push((self.now_ns + 50_000, hop)),
                Need::Job => self.jobs.push(hop),
            },
            Input::Log(Done::Job(hop)) => self.ready.push(*hop.downcast().unwrap()),
            Input::Shutdown => self.stopping = true,
            _ => unreachable!("no clients, no log"),
        }
    }

    fn end_turn(&mut self, outputs: &mut Vec<Output<u64, Operation<Block>>>) -> Option<u64> {
        assert!(outputs.is_empty(), "the outputs of the last turn are executed");
        self.ready.extend(self.timers.extract_if(.., |it| it.0 <= self.now_ns).map(|it| it.1));
        for hop in self.ready.drain(..) {
            let has_enough = self.stand_in_turns.load(Relaxed) >= 500 || hop >= HOPS_MAX;
            if hop >= HOPS_MIN && has_enough {
                self.finished.send(()).unwrap();
                continue;
            }
            // Some tokens go to the sender itself.
            let to = (self.core + (hop % 7) as u16) % self.cores;
            outputs.push(Output::Mesh { to, message: hop + 1 });
        }
        for hop in self.jobs.drain(..) {
            outputs.push(Output::Log(Operation::Job(Box::new(move || Box::new(hop)))));
        }
        if self.stopping {
            outputs.push(Output::Stop);
        }
        self.timers.iter().map(|(at_ns, _)| *at_ns).min()
    }

    fn is_light(&self, hop: &u64) -> bool {
        need_of(*hop) != Need::OwnThread
    }

    fn on_thread_changed(&mut self, core: u16) {
        self.last_thread = thread::current().id();
        assert_eq!(core == self.core, self.last_thread == self.own_thread);
    }
}

impl Drives for Relay {
    type Buffer = Block;
    fn into_operation(operation: Operation<Block>) -> Operation<Block> {
        operation
    }
    fn from_done(done: Done<Block>) -> Done<Block> {
        done
    }
}

/// Each of the first `tokens` cores begins with one.
fn relay(cores: u16, tokens: u16) {
    let ((finished, reports), stand_in_turns) = (channel(), Arc::new(AtomicU64::new(0)));
    let counter = Arc::clone(&stand_in_turns);
    let running = start_with_stand_ins(config(cores.into()), move |core| {
        Ok(Relay {
            core: core.0,
            cores,
            own_thread: thread::current().id(),
            last_thread: thread::current().id(),
            now_ns: 0,
            ready: Vec::from_iter((core.0 < tokens).then_some(core.0.into())),
            timers: Vec::new(),
            jobs: Vec::new(),
            stand_in_turns: Arc::clone(&counter),
            finished: finished.clone(),
            stopping: false,
        })
    })
    .unwrap();
    (0..tokens).for_each(|_| reports.recv_timeout(WAIT_MAX).expect("no token is lost"));
    running.shutdown();
    running.wait().unwrap();
    assert!(stand_in_turns.load(Relaxed) >= 500);
}

#[test]
fn a_sender_runs_light_turns_and_wakes_the_owner_for_all_else() {
    relay(4, 1);
}

#[test]
fn concurrent_stand_ins_lose_no_wake_up() {
    relay(9, 3);
}
