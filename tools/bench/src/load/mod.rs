//! The threads that send requests and time them. They share nothing on the path of a request,
//! except the counters of inserts.
//!
//! - [`worker`]: one thread. [`links`]: its connections. `schedule`: the times of an open loop.
//! - [`template`]: the bytes of commands. [`verify`]: `--verify`.
//! - [`tally`], [`histogram`]: counts and latencies.

pub(crate) mod histogram;
pub(crate) mod links;
mod schedule;
pub(crate) mod tally;
pub(crate) mod template;
pub(crate) mod verify;
pub(crate) mod worker;

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tally::Timeline;

use crate::net::tls::Connector;
use crate::options::Io;
use crate::routes::Routes;
use crate::workload::Workload;

/// Connection settings for all nodes.
pub(crate) struct Access {
    pub tls: Option<Connector>,
    /// The first commands of a connection; at least one.
    pub greeting: Vec<Vec<u8>>,
}

pub(crate) struct Shared {
    pub workload: Workload,
    pub access: Arc<Access>,
    /// Values are slices of this buffer.
    pub pool: Vec<u8>,
    pub io: Io,
    pub threads: usize,
    pub clients: usize,
    pub pipeline: usize,
    pub timeout_ns: u64,
    pub seed: u64,
    /// Open loops have independent arrivals.
    pub is_poisson: bool,
    /// With `--verify`: identifies this run's values.
    pub stamp: Option<u64>,
    pub routes: Mutex<Routes>,
    /// Rises with each change of `routes`.
    pub routes_version: AtomicU64,
    /// Key counts including started inserts, and including completed ones.
    pub keys_begun: AtomicU64,
    pub keys_ended: AtomicU64,
    /// Keys completed by the current sweep.
    pub swept: AtomicU64,
    pub timeline: Mutex<Timeline>,
}

impl Shared {
    pub(crate) fn publish(&self, routes: &Routes) {
        let mut published = lock(&self.routes);
        if *published != *routes {
            published.clone_from(routes);
            self.routes_version.fetch_add(1, Ordering::Release);
        }
    }
}

pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// What all threads do next.
#[derive(Clone, Copy)]
pub(crate) enum Task {
    Connect,
    /// This operation once for each key.
    Sweep(usize),
    Measure(Window),
}

/// The times of a stage.
#[derive(Clone, Copy, Default)]
pub(crate) struct Window {
    pub begin_ns: u64,
    /// The end of the warm-up.
    pub from_ns: u64,
    pub until_ns: u64,
    /// Total operations per second; `None` for a closed loop.
    pub rate: Option<f64>,
}

/// An operation in flight.
#[derive(Clone, Copy, Default)]
pub(crate) struct Request {
    /// Its latency counts from here.
    intended_ns: u64,
    /// Its timeout counts from here.
    begun_ns: u64,
    key: u64,
    seed: u64,
    client: u32,
    operation: u32,
    /// Number of its commands answered so far.
    step: u32,
    /// Keys of its scan.
    length: u32,
    /// For `verify`: the version written, or 0; and the oldest that may be current at the start.
    version: u32,
    floor: u32,
    redirects: u8,
    has_missed: bool,
}
