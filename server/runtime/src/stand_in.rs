//! Stand-in turns: a core that has sent a little work to a sleeping core runs that core's turn on
//! its own thread, since a wake-up costs more than the work (ADR 107).
//!
//! A core lends its state to its [`SleeperCell`] while it sleeps. The stand-in delivers only
//! messages from other cores, and sends only messages to other cores. If the turn has any other
//! output, or needs an earlier deadline, the stand-in wakes the core's own thread, the owner.
//!
//! Invariant: a machine's turns run one after another, and a turn's outputs are executed before the
//! next turn begins.
//!
//! JUSTIFICATION: the state stays in its driver, so that a busy core pays neither a lock nor an
//! indirection for it. Lending it for the duration of a call needs a raw pointer.
#![allow(unsafe_code)]

use std::cell::UnsafeCell;
use std::collections::VecDeque;
use std::ptr::NonNull;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, PoisonError};

use base::machine::io::{Input, Machine, Output};

use super::error::RuntimeError;
use super::limits::{CONFIRMED_SLEEPS_MAX, STAND_IN_CORES_MAX, STAND_IN_NS_MAX};
use super::mesh::{Mesh, Packet};
use super::ring::Ring;
use super::shared::{CoreId, Shared};
use super::token::{Kind, Token};
use super::{placement, timer};

/// The part of a core that a turn needs, without its sockets and files.
pub(crate) struct CoreState<M: Machine> {
    pub machine: M,
    /// The message queues to and from other cores.
    pub mesh: Mesh<M::Message>,
    /// The outputs of the last turn that are not executed yet.
    pub outputs: Vec<Output<M::Message, M::LogOperation>>,
    /// When the machine wants its next turn.
    pub deadline_ns: Option<u64>,
    /// The core whose thread ran the last turn.
    pub last_thread: CoreId,
    /// The time at which the sleeping owner will wake by itself.
    wakes_at_ns: Option<u64>,
    /// Whether the machine awaits `Input::Sent`, which only the owner can deliver. A stand-in must
    /// not run then, since the machine would hold back new replies while the owner stays asleep.
    has_unconfirmed_sends: bool,
    /// The number of further sleeps before which the owner first confirms its sends, so that a
    /// stand-in can run. Each visit of a stand-in resets the number.
    confirmed_sleeps_left: u8,
}

/// A conversion that exists only if the machine's state may move between threads.
pub(crate) type AsSleeper<M> = fn(&mut CoreState<M>) -> &mut (dyn Sleeper + Send + '_);

/// The state of a sleeping core, independent of the machine's type.
pub(crate) trait Sleeper {
    /// Runs a turn on `thread` if that is allowed. Returns whether the owner may stay asleep.
    fn run_turn(&mut self, shared: &Shared, thread: CoreId, stand_ins: &mut StandIns) -> bool;

    fn has_incoming(&self) -> bool;
}

/// Holds a core's state while that core sleeps.
#[derive(Default)]
#[repr(align(128))]
pub(crate) struct SleeperCell {
    /// Set while the state is lent and unused. The thread that clears it gets exclusive access.
    is_available: AtomicBool,
    state: UnsafeCell<Option<NonNull<dyn Sleeper + Send>>>,
    /// Held during a visit, so that an owner that wakes meanwhile can wait without spinning.
    visitor: Mutex<()>,
}

// SAFETY: `state` stands for a `&mut (dyn Sleeper + Send)`, which is `Send`. The owner writes it
// only while no other thread can clear `is_available`, and a visitor reads it only after that.
unsafe impl Send for SleeperCell {}
// SAFETY: as above.
unsafe impl Sync for SleeperCell {}

/// The sleeping cores that one core has sent messages to.
#[derive(Default)]
pub(crate) struct StandIns {
    /// The sleeping receivers of the current turn's light messages.
    light_receivers: Vec<usize>,
    /// The cores to stand in for, and those to wake. No other sender will wake any of them.
    candidates: VecDeque<usize>,
    to_wake: Vec<usize>,
}

impl<M: Machine> CoreState<M> {
    pub(crate) fn new(core: CoreId, machine: M, mesh: Mesh<M::Message>) -> Self {
        CoreState {
            machine,
            mesh,
            outputs: Vec::new(),
            deadline_ns: Some(0),
            last_thread: core,
            wakes_at_ns: None,
            has_unconfirmed_sends: false,
            confirmed_sleeps_left: 0,
        }
    }

    /// Returns false if the owner should first confirm its sends in one more turn.
    #[inline]
    pub(crate) fn prepare_sleep(&mut self, has_unconfirmed_sends: bool) -> bool {
        if has_unconfirmed_sends && self.confirmed_sleeps_left > 0 {
            self.confirmed_sleeps_left -= 1;
            return false;
        }
        self.wakes_at_ns = self.deadline_ns;
        self.has_unconfirmed_sends = has_unconfirmed_sends;
        true
    }

    pub(crate) fn move_to_thread(&mut self, thread: CoreId) {
        if std::mem::replace(&mut self.last_thread, thread) != thread {
            self.machine.on_thread_changed(thread.0);
        }
    }
}

impl<M: Machine> Sleeper for CoreState<M> {
    fn run_turn(&mut self, shared: &Shared, thread: CoreId, stand_ins: &mut StandIns) -> bool {
        self.confirmed_sleeps_left = CONFIRMED_SLEEPS_MAX;
        if self.has_unconfirmed_sends || !self.outputs.is_empty() {
            return false;
        }
        self.mesh.take_cut();
        let now = timer::read_clocks();
        let is_light = |packet: &Packet<M::Message>| match packet {
            Packet::Message(message) => self.machine.is_light(message),
            Packet::Connection(_) => false,
        };
        let is_due = self.deadline_ns.is_some_and(|at_ns| at_ns <= now.mono_ns);
        if is_due || !self.mesh.peek_cut().all(is_light) {
            return false;
        }
        self.move_to_thread(thread);
        self.machine.begin_turn(now, self.mesh.waiting());
        while let Some((from, Packet::Message(message))) = self.mesh.pop_cut() {
            self.machine.on_input(Input::Mesh { from: from as u16, message });
        }
        self.deadline_ns = self.machine.end_turn(&mut self.outputs);
        for output in self.outputs.extract_if(.., |it| matches!(it, Output::Mesh { .. })) {
            if let Output::Mesh { to, message } = output {
                stand_ins.on_send(shared, &self.machine, to, &message);
                self.mesh.send(to.into(), Packet::Message(message));
            }
        }
        stand_ins.publish(shared, &mut self.mesh);
        let is_earlier =
            self.deadline_ns.unwrap_or(u64::MAX) < self.wakes_at_ns.unwrap_or(u64::MAX);
        self.outputs.is_empty() && !is_earlier && !self.mesh.has_waiting()
    }

    fn has_incoming(&self) -> bool {
        self.mesh.has_incoming()
    }
}

impl SleeperCell {
    /// Lets other threads use `state` until `sleep` returns, and then waits for any visit to end.
    /// Only the cell's own core may call this.
    #[inline]
    pub(crate) fn lend<T>(
        &self,
        state: &mut (dyn Sleeper + Send + '_),
        sleep: impl FnOnce() -> T,
    ) -> T {
        struct Reclaim<'a>(&'a SleeperCell);
        impl Drop for Reclaim<'_> {
            #[inline]
            fn drop(&mut self) {
                if !self.0.is_available.swap(false, Ordering::Acquire) {
                    self.0.reclaim_from_visitor();
                }
            }
        }
        // SAFETY: only the lifetime changes, and `Reclaim` ends all access before the borrow ends,
        // also after a panic. No visitor can read the cell now, since `is_available` is clear.
        unsafe {
            *self.state.get() = Some(std::mem::transmute::<
                NonNull<dyn Sleeper + Send + '_>,
                NonNull<dyn Sleeper + Send>,
            >(NonNull::from(state)));
        }
        let _reclaim = Reclaim(self);
        self.is_available.store(true, Ordering::Release);
        sleep()
    }

    #[cold]
    fn reclaim_from_visitor(&self) {
        let _no_visit = self.visitor.lock().unwrap_or_else(PoisonError::into_inner);
        self.is_available.store(false, Ordering::Relaxed);
    }

    /// Calls `visit` with the lent state. Returns `None` if the state is not lent, or is in use.
    fn visit<T>(&self, visit: impl FnOnce(&mut dyn Sleeper) -> T) -> Option<T> {
        let _visit = self.visitor.try_lock().ok()?;
        if !self.is_available.swap(false, Ordering::Acquire) {
            return None;
        }
        // SAFETY: this thread has cleared `is_available`, so the owner is still in `lend`. It stays
        // there until the flag is set again or the lock is released.
        let result = unsafe { *self.state.get() }.map(|mut it| visit(unsafe { it.as_mut() }));
        self.is_available.store(true, Ordering::Release);
        result
    }
}

impl StandIns {
    /// Called for each message of a turn, before it is sent.
    #[inline]
    pub(crate) fn on_send<M: Machine>(
        &mut self,
        shared: &Shared,
        from: &M,
        to: u16,
        sent: &M::Message,
    ) {
        if shared.bells[usize::from(to)].is_sleeping() && from.is_light(sent) {
            self.light_receivers.push(to.into());
        }
    }

    /// Publishes a turn's messages, and decides for each sleeping receiver whether it is woken.
    #[inline]
    pub(crate) fn publish<T>(&mut self, shared: &Shared, mesh: &mut Mesh<T>) {
        // With many receivers, waking them all is faster than running their turns one by one.
        let stands_in = self.light_receivers.len() <= STAND_IN_CORES_MAX;
        for to in mesh.publish().filter(|to| shared.bells[*to].take_sleeper()) {
            match stands_in && self.light_receivers.contains(&to) {
                true => self.candidates.push_back(to),
                false => self.to_wake.push(to),
            }
        }
        self.light_receivers.clear();
    }

    #[inline]
    pub(crate) fn has_candidates(&self) -> bool {
        !self.candidates.is_empty()
    }

    /// Runs the next candidate's turn. All candidates share a time limit from `began_ns` on.
    pub(crate) fn run_next(
        &mut self,
        shared: &Shared,
        cells: &[SleeperCell],
        thread: CoreId,
        began_ns: u64,
    ) {
        let Some(core) = self.candidates.pop_front() else { return };
        let bell = &shared.bells[core];
        // A turn on another NUMA node would allocate keys far from their owner.
        if timer::monotonic_ns() > began_ns + STAND_IN_NS_MAX
            || !placement::are_near(thread.0.into(), core)
        {
            return self.to_wake.push(core);
        }
        let stays_asleep = cells[core].visit(|sleeper| {
            let stays_asleep = sleeper.run_turn(shared, thread, self);
            if stays_asleep {
                // The core looked awake during the turn, so other senders did not wake it. Check
                // its queues again for messages that arrived meanwhile.
                bell.set_sleeping();
                if sleeper.has_incoming() && bell.take_sleeper() {
                    self.candidates.push_back(core);
                }
            }
            stays_asleep
        });
        if stays_asleep != Some(true) {
            self.to_wake.push(core);
        }
    }

    /// Queues the wake-ups that are due. Returns whether there were any.
    #[inline]
    pub(crate) fn push_wakes(
        &mut self,
        shared: &Shared,
        ring: &mut Ring,
    ) -> Result<bool, RuntimeError> {
        let has_wakes = !self.to_wake.is_empty();
        for to in self.to_wake.drain(..) {
            ring.push_wake(&shared.bells[to], Token::new(Kind::Wake, 0, to as u32))?;
        }
        Ok(has_wakes)
    }
}
