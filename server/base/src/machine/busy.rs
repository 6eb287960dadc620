//! Tracks long turns for all threads of a node (`docs/adr/0108`). A watcher thread finds the cores
//! that are in a long turn, and tells the peers, whose cores then postpone elections.
//!
//! The cores share this state instead of sending messages, since a busy core cannot relay them.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};

use replication::link::proof::{Greeting, Keys};

/// A turn postpones elections for at most this long. An endless loop then counts as a failure.
const BUSY_TURN_NS_MAX: u64 = 5_000_000_000;

/// The watcher needs two samples to detect a long turn, which takes a third of an election timeout.
const SAMPLES_PER_ELECTION_TIMEOUT: u64 = 6;

/// The nodes that were recently busy, including this one, and the peers that this node must notify.
#[derive(Debug, Default)]
pub struct BusyNodes {
    /// The time of the latest notice. It lets readers skip the lock while no node is busy.
    latest_ns: AtomicU64,
    state: Mutex<State>,
    has_cluster: Condvar,
}

#[derive(Debug, Default)]
struct State {
    /// By node: the time of its last notice.
    notices: BTreeMap<u64, u64>,
    /// By core of this node: when the watcher last found it in its present turn.
    long_turns: BTreeMap<u16, u64>,
    /// By core: the nodes that share a Raft group with it.
    audiences: BTreeMap<u16, Vec<(u64, SocketAddr)>>,
    credentials: Option<(Greeting, Keys)>,
    /// By core: when it last reported that it is alive.
    alive_ns: BTreeMap<u16, u64>,
}

impl BusyNodes {
    pub fn record_alive(&self, core: u16, now_ns: u64) {
        self.lock().alive_ns.insert(core, now_ns);
    }

    /// Returns a core of this node that has not reported since `since_ns`.
    pub fn core_silent_since(&self, since_ns: u64) -> Option<u16> {
        self.lock().alive_ns.iter().find(|(_, at_ns)| **at_ns < since_ns).map(|(core, _)| *core)
    }

    pub fn record_notice(&self, node: u64, now_ns: u64) {
        self.lock().notices.insert(node, now_ns);
        self.latest_ns.store(now_ns, Ordering::Relaxed);
    }

    pub fn record_long_turn(&self, core: u16, now_ns: u64) {
        self.lock().long_turns.insert(core, now_ns);
    }

    /// Records that `core` runs again. Returns whether the watcher has found another core in a long
    /// turn since `since_ns`, and that core has not made this call since.
    pub fn end_long_turn(&self, core: u16, since_ns: u64) -> bool {
        let long_turns = &mut self.lock().long_turns;
        long_turns.remove(&core);
        long_turns.values().any(|at_ns| *at_ns >= since_ns)
    }

    /// The nodes whose last notice is younger than `age_ns_max`.
    pub fn recently_busy(&self, now_ns: u64, age_ns_max: u64) -> Vec<u64> {
        // `now_ns` is the start of the caller's turn, so a notice may have a later time.
        let recent = now_ns.saturating_sub(age_ns_max) + 1..now_ns + BUSY_TURN_NS_MAX;
        if !recent.contains(&self.latest_ns.load(Ordering::Relaxed)) {
            return Vec::new();
        }
        let state = self.lock();
        state.notices.iter().filter(|(_, at_ns)| recent.contains(at_ns)).map(|it| *it.0).collect()
    }

    /// Sets a core's peers. `credentials` has this node's keys, and its greeting without the
    /// receiver and the nonce.
    pub fn set_audience(
        &self,
        core: u16,
        peers: Vec<(u64, SocketAddr)>,
        credentials: Option<(Greeting, Keys)>,
    ) {
        let mut state = self.lock();
        if state.audiences.insert(core, peers).is_none() {
            self.has_cluster.notify_all();
        }
        state.credentials = credentials.or(state.credentials);
    }

    /// The peers to notify of a long turn, with their addresses.
    pub fn audience(&self) -> BTreeMap<u64, SocketAddr> {
        self.lock().audiences.values().flatten().copied().collect()
    }

    pub fn credentials(&self) -> Option<(Greeting, Keys)> {
        self.lock().credentials
    }

    /// Blocks for as long as the server is standalone.
    pub fn await_cluster(&self) {
        drop(self.has_cluster.wait_while(self.lock(), |state| state.audiences.is_empty()));
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The start of a core's current turn and its thread's CPU time, or `None` between turns.
pub type TurnSample = Option<(u64, u64)>;

/// Decides from samples of its turns whether one core is busy.
#[derive(Clone, Debug, Default)]
pub struct TurnWatch {
    last_sample: TurnSample,
}

impl TurnWatch {
    pub fn sample_period_ns(election_timeout_ns: u64) -> u64 {
        election_timeout_ns / SAMPLES_PER_ELECTION_TIMEOUT
    }

    /// A core is busy if it has used CPU time since the last sample, and is still in the same turn.
    pub fn is_busy(&mut self, now_ns: u64, sample: TurnSample) -> bool {
        let before = std::mem::replace(&mut self.last_sample, sample);
        before.zip(sample).is_some_and(|(before, (began_ns, cpu_ns))| {
            before.0 == began_ns && before.1 < cpu_ns && now_ns < began_ns + BUSY_TURN_NS_MAX
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn core_is_busy_only_while_one_turn_runs_and_is_within_the_limit() {
        let mut watch = TurnWatch::default();
        assert!(!watch.is_busy(20, Some((10, 1))), "the first sample of a turn");
        assert!(watch.is_busy(30, Some((10, 2))));
        assert!(!watch.is_busy(40, Some((10, 2))), "a thread that waits");
        assert!(!watch.is_busy(10 + BUSY_TURN_NS_MAX, Some((10, 3))), "an endless turn");
        assert!(!watch.is_busy(60, Some((50, 4))), "the next turn");
        assert!(!watch.is_busy(70, None));
    }
}
