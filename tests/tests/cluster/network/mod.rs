//! Tests linearizability of three processes in separate network namespaces, under partitions (also
//! one-way), delay, throttling, pauses, kills and full disks. Histories are checked as in the
//! cluster simulator. Needs root. `QUORING_NETWORK_SECONDS` extends the run, and
//! `QUORING_SEED` selects the faults (not their effects).

mod check;
mod clients;
mod faults;
mod nodes;
mod transfers;
mod wire;

use std::net::SocketAddr;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use check::check;
use clients::serve_client;
use engine::rng::Rng;
use faults::disturb;
use harness::network::enter;
use nodes::{Nodes, leading_client};
use simulator::cluster_sim::history::History;
use simulator::cluster_sim::transaction::Transactions;
use transfers::transfer;

const NODES: usize = 3;
const CLIENTS: u64 = 6;
/// Duration of fault injection in CI, per core count.
const SECONDS: u64 = 12;
/// Share of multi-key operations. Longer runs use less, since their results are reread often.
const TRANSACTIONS_PERCENT: u64 = 25;
/// Keys are replaced at this interval, to keep each history short.
const EPOCH: Duration = Duration::from_secs(4);
/// Longest client timeout; enough for an election or a restart.
const PATIENCE_MS_MAX: u64 = 1200;
const SERVICE_MAX: Duration = Duration::from_secs(60);

struct Shared {
    began: Instant,
    stop: AtomicBool,
    addresses: Mutex<[Option<SocketAddr>; NODES]>,
    history: Mutex<History>,
    transactions: Mutex<Transactions>,
    last_value: AtomicU64,
    last_connection: AtomicU64,
    written: AtomicU64,
    read: AtomicU64,
}

impl Shared {
    fn now_ns(&self) -> u64 {
        self.began.elapsed().as_nanos() as u64
    }

    fn epoch(&self) -> u64 {
        self.began.elapsed().as_secs() / EPOCH.as_secs()
    }
}

/// Serializes the tests: each needs the whole machine.
static ALONE: Mutex<()> = Mutex::new(());

#[test]
#[ignore = "needs root"]
fn histories_are_right_in_broken_networks() {
    let _alone = ALONE.lock();
    if enter("network::histories_are_right_in_broken_networks").unwrap() {
        break_networks(1);
    }
}

#[test]
#[ignore = "needs root"]
fn histories_are_right_in_broken_networks_with_two_cores_a_node() {
    let _alone = ALONE.lock();
    if enter("network::histories_are_right_in_broken_networks_with_two_cores_a_node").unwrap() {
        break_networks(2);
    }
}

fn break_networks(cores: usize) {
    let seed = number("QUORING_SEED").unwrap_or(1);
    let seconds = number("QUORING_NETWORK_SECONDS").unwrap_or(SECONDS);
    println!("QUORING_SEED={seed} QUORING_NETWORK_SECONDS={seconds}, {cores} cores");
    let percent = (TRANSACTIONS_PERCENT * SECONDS / seconds.max(SECONDS)).max(1);
    let mut nodes = Nodes::start(cores);
    let shared = Shared {
        began: Instant::now(),
        stop: AtomicBool::new(false),
        addresses: Mutex::default(),
        history: Mutex::new(History::begin()),
        transactions: Mutex::new(Transactions::new(seed, percent)),
        last_value: AtomicU64::new(0),
        last_connection: AtomicU64::new(0),
        written: AtomicU64::new(0),
        read: AtomicU64::new(0),
    };
    nodes.publish(&shared);
    leading_client(&nodes);
    let mut rng = Rng::new(seed);
    let (mut faults, mut back) = (std::collections::BTreeMap::new(), Vec::new());
    let transfers = std::thread::scope(|scope| {
        let shared = &shared;
        let stopped = StopWhenDropped(&shared.stop);
        let clients: Vec<_> = (0..CLIENTS)
            .map(|n| scope.spawn(move || serve_client(shared, seed ^ n << 32)))
            .collect();
        let movers: Vec<_> = (1..=2)
            .map(|n| scope.spawn(move || transfer(shared, seed ^ n << 40, n << 32)))
            .collect();
        await_service(shared);
        let began = Instant::now();
        while began.elapsed() < Duration::from_secs(seconds) {
            *faults.entry(disturb(&mut nodes, shared, &mut rng)).or_insert(0) += 1;
            back.push(await_service(shared));
            std::thread::sleep(Duration::from_millis(rng.below(800)));
        }
        drop(stopped);
        for client in clients {
            client.join().unwrap();
        }
        movers.into_iter().flat_map(|mover| mover.join().unwrap()).collect::<Vec<_>>()
    });
    check(&nodes, &shared, &transfers, &mut rng);
    back.sort_unstable();
    println!(
        "{faults:?}; {} writes, {} reads and {} transfers answered; service again {:?} after a \
         fault (median), {:?} at most",
        shared.written.load(Ordering::Relaxed),
        shared.read.load(Ordering::Relaxed),
        transfers.iter().filter(|transfer| transfer.acknowledged).count(),
        back[back.len() / 2],
        back[back.len() - 1],
    );
}

/// Waits until writes are acknowledged.
fn await_service(shared: &Shared) -> Duration {
    let (began, before) = (Instant::now(), shared.written.load(Ordering::Relaxed));
    while shared.written.load(Ordering::Relaxed) < before + 5 {
        assert!(began.elapsed() < SERVICE_MAX, "no writes are acknowledged any more");
        std::thread::sleep(Duration::from_millis(5));
    }
    began.elapsed()
}

struct StopWhenDropped<'a>(&'a AtomicBool);

impl Drop for StopWhenDropped<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

fn number(name: &str) -> Option<u64> {
    std::env::var(name).ok()?.parse().ok()
}
