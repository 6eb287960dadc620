//! Starts the core threads and waits for them to stop. Runs on the startup thread.

use std::io;
use std::net::SocketAddr;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread::JoinHandle;

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use super::config::Config;
use super::contention::Contention;
use super::driver::{Driver, Drives};
use super::error::{MachineError, RuntimeError};
use super::jobs::JobDone;
use super::limits::{
    CORE_STACK_BYTES, CORES_MAX, DESCRIPTORS_CORE, DESCRIPTORS_LINKS_CORE, DESCRIPTORS_PROCESS,
};
use super::mesh::{self, Mesh};
use super::shared::{CoreId, Shared};
use super::socket::{self, Addresses, CoreListeners};
use super::stand_in::{AsSleeper, SleeperCell};
use super::turn_marks::{TurnMark, TurnMarks};
use super::wake::Bell;
use super::{placement, processors};

/// Starts the cores and stays until they have ended: by a signal if `config.signals`, by
/// themselves, or because one failed. `on_ready` is called once every core accepts clients.
pub fn run<M, F>(
    config: Config,
    make_machine: F,
    on_ready: impl FnOnce(&Running),
) -> Result<(), RuntimeError>
where
    M: Drives,
    F: Fn(CoreId) -> Result<M, MachineError> + Send + Sync + 'static,
{
    let running = start(config, make_machine)?;
    on_ready(&running);
    running.wait()
}

/// A handle to the running cores.
pub struct Running {
    addresses: Addresses,
    clients_max: u32,
    shared: Arc<Shared>,
    turn_marks: Arc<[Arc<TurnMark>]>,
    threads: Vec<JoinHandle<()>>,
    exits: Receiver<(CoreId, Result<(), RuntimeError>)>,
}

/// Lets other threads send messages to the cores.
pub struct Messenger(Arc<Shared>);

impl Messenger {
    pub fn core_count(&self) -> usize {
        self.0.bells.len()
    }

    /// Delivers a message to a core as a job result.
    pub fn send(&self, core: usize, message: JobDone) {
        self.0.bells[core].post(message);
    }
}

/// The CPU of each core, or none. Without a placement, threads are pinned if there is one per CPU.
fn pinned_cpus(cores: usize, allowed: Vec<usize>) -> Vec<usize> {
    if let Some(cpus) = placement::core_cpus(cores) {
        return cpus;
    }
    let processors = allowed.len();
    match cores.cmp(&processors) {
        std::cmp::Ordering::Equal => return allowed,
        std::cmp::Ordering::Greater => {
            tracing::warn!(
                cores,
                processors,
                "threads not pinned: more cores than CPUs. Lower --cores or --cores-max"
            );
        }
        std::cmp::Ordering::Less => tracing::info!(
            cores,
            processors,
            "threads not pinned: fewer cores than CPUs. If some are reserved, list them in --cpus"
        ),
    }
    Vec::new()
}

/// Starts the cores. On success all of them accept clients.
pub fn start<M, F>(config: Config, make_machine: F) -> Result<Running, RuntimeError>
where
    M: Drives,
    F: Fn(CoreId) -> Result<M, MachineError> + Send + Sync + 'static,
{
    start_cores(config, move |core| Ok((make_machine(core)?, None)))
}

/// As [`start`], and a core may run the turn of a sleeping one instead of waking it. It does so for
/// the messages that [`Machine::is_light`](base::machine::io::Machine::is_light) accepts.
pub fn start_with_stand_ins<M, F>(config: Config, make_machine: F) -> Result<Running, RuntimeError>
where
    M: Drives<LogOperation: Send> + Send,
    F: Fn(CoreId) -> Result<M, MachineError> + Send + Sync + 'static,
{
    start_cores(config, move |core| {
        let as_sleeper: AsSleeper<M> = |state| state;
        Ok((make_machine(core)?, Some(as_sleeper)))
    })
}

/// A core's machine, and whether other threads may run it.
type Made<M> = Result<(M, Option<AsSleeper<M>>), MachineError>;

fn start_cores<M, F>(config: Config, make_machine: F) -> Result<Running, RuntimeError>
where
    M: Drives,
    F: Fn(CoreId) -> Made<M> + Send + Sync + 'static,
{
    let allowed = processors::allowed()?;
    let cores = config.cores.unwrap_or(allowed.len().min(CORES_MAX));
    if cores == 0 || cores > CORES_MAX {
        return Err(RuntimeError::Cores { asked: cores, max: CORES_MAX });
    }
    let clients_by_fd_limit = provide_descriptors(cores, !config.peer_listen.is_empty())?;
    let clients_max = clients_by_fd_limit.min(config.clients_max);
    let (listeners, addresses) = socket::listen_all(&config, cores)?;
    let ring_error = |error| RuntimeError::Ring { what: "eventfd", error };
    let bells = (0..cores).map(|_| Bell::new()).collect::<io::Result<Vec<_>>>();
    let shared = Arc::new(Shared {
        bells: bells.map_err(ring_error)?,
        shutdown: AtomicBool::new(false),
        abort: AtomicBool::new(false),
        stopped_count: AtomicU32::new(0),
    });
    if let Some(signals) = &config.signals {
        signals.route_to(&shared);
    }
    let (exit_sender, exits) = channel();
    let mut running = Running {
        addresses,
        clients_max,
        shared: shared.clone(),
        turn_marks: (0..cores).map(|_| Arc::default()).collect(),
        threads: Vec::new(),
        exits,
    };
    let pinned = pinned_cpus(cores, allowed);
    let (ready_sender, ready) = channel();
    let make_machine = Arc::new(make_machine);
    let mut start_senders = Vec::new();
    let cells: Arc<[SleeperCell]> = (0..cores).map(|_| SleeperCell::default()).collect();
    let meshes = mesh::connect(cores, config.sizes.mesh_ring_messages);
    for (index, (listeners, mesh)) in listeners.into_iter().zip(meshes).enumerate() {
        let (start_sender, start_receiver) = channel();
        start_senders.push(start_sender);
        let core = CoreId(index as u16);
        let thread = CoreThread {
            config: config.clone(),
            core,
            processor: pinned.get(index).copied(),
            mesh,
            listeners,
            shared: (shared.clone(), cells.clone(), running.turn_marks[index].clone()),
            ready: ready_sender.clone(),
            start_signal: start_receiver,
        };
        let make_machine = make_machine.clone();
        let reporter = ExitReporter { core, sender: exit_sender.clone() };
        let spawned = std::thread::Builder::new()
            .name(format!("core-{index}"))
            .stack_size(CORE_STACK_BYTES)
            .spawn(move || reporter.report(|| thread.run(&*make_machine)));
        match spawned {
            Ok(thread) => running.threads.push(thread),
            Err(error) => {
                drop(start_senders);
                return Err(running.abort(RuntimeError::Thread { core, error }));
            }
        }
    }
    drop((ready_sender, exit_sender));
    // Ends early if a core fails: each thread drops its sender.
    if ready.iter().take(cores).count() < cores {
        drop(start_senders);
        return Err(running.first_failure());
    }
    for sender in start_senders {
        // A thread that is gone has reported why.
        let _ = sender.send(());
    }
    Ok(running)
}

impl Running {
    /// The addresses listened on, in the order asked for, with real ports.
    pub fn addresses(&self) -> &[SocketAddr] {
        &self.addresses.clients
    }

    /// The peer listeners' addresses.
    pub fn peer_addresses(&self) -> &[SocketAddr] {
        &self.addresses.peers
    }

    /// The requested client limit, capped by the open file limit.
    pub fn clients_max(&self) -> u32 {
        self.clients_max
    }

    pub fn messenger(&self) -> Messenger {
        Messenger(self.shared.clone())
    }

    pub fn turn_marks(&self) -> TurnMarks {
        TurnMarks(Arc::downgrade(&self.turn_marks))
    }

    /// Asks every core to drain and stop.
    pub fn shutdown(&self) {
        self.shared.shutdown.store(true, Ordering::Release);
        self.shared.ring_all();
    }

    /// Waits until all cores have ended.
    pub fn wait(mut self) -> Result<(), RuntimeError> {
        for _ in 0..self.threads.len() {
            // Each thread reports its end before it is gone.
            if let Ok((_, Err(error))) = self.exits.recv() {
                return Err(self.abort(error));
            }
        }
        self.join();
        Ok(())
    }

    /// Returns the first core's error after a failed startup.
    fn first_failure(&mut self) -> RuntimeError {
        let failure = self.exits.iter().find_map(|(_, result)| result.err());
        self.abort(failure.unwrap_or(RuntimeError::Panicked { core: CoreId(0) }))
    }

    /// Ends all threads because of `error`.
    fn abort(&mut self, error: RuntimeError) -> RuntimeError {
        self.shared.abort.store(true, Ordering::Release);
        self.shared.ring_all();
        self.join();
        error
    }

    fn join(&mut self) {
        for thread in self.threads.drain(..) {
            // Panics were caught and reported on the thread.
            let _ = thread.join();
        }
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.shared.abort.store(true, Ordering::Release);
        self.shared.ring_all();
        self.join();
    }
}

struct CoreThread<T> {
    config: Config,
    core: CoreId,
    processor: Option<usize>,
    mesh: Mesh<T>,
    listeners: CoreListeners,
    shared: (Arc<Shared>, Arc<[SleeperCell]>, Arc<TurnMark>),
    ready: Sender<()>,
    start_signal: Receiver<()>,
}

impl<T: Send> CoreThread<T> {
    fn run<M>(self, make_machine: &dyn Fn(CoreId) -> Made<M>) -> Result<(), RuntimeError>
    where
        M: Drives<Message = T>,
    {
        let Self { config, core, processor, mesh, listeners, shared, ready, start_signal } = self;
        placement::allocate_near(core.0.into());
        allocator::allow_adoption();
        let pin = |processor: &usize| {
            // systemd's `SystemCallFilter=~@resources` forbids pinning.
            let warn = |error: &io::Error| {
                let core = core.0;
                tracing::warn!(
                    core,
                    processor,
                    "thread not pinned, which may add latency: {error}"
                );
            };
            processors::pin_thread(*processor).inspect_err(warn).is_ok()
        };
        let contention = Contention::new(processor.filter(pin));
        let machine = make_machine(core).map_err(|error| RuntimeError::Machine { core, error })?;
        let driver = Driver::new(&config, core, machine, mesh, listeners, shared, contention)?;
        // Startup was aborted.
        if ready.send(()).is_err() {
            return Ok(());
        }
        // The startup thread notices a failed core only once all senders are dropped.
        drop(ready);
        if start_signal.recv().is_err() {
            return Ok(());
        }
        driver.run()
    }
}

/// Reports a thread's result, including a panic.
struct ExitReporter {
    core: CoreId,
    sender: Sender<(CoreId, Result<(), RuntimeError>)>,
}

impl ExitReporter {
    fn report(self, work: impl FnOnce() -> Result<(), RuntimeError>) {
        // In a release build a panic stops the process; in tests it must not hang the others.
        let result = catch_unwind(AssertUnwindSafe(work))
            .unwrap_or(Err(RuntimeError::Panicked { core: self.core }));
        // Fails only if no one waits any more.
        let _ = self.sender.send((self.core, result));
    }
}

/// Raises the limit of open files as far as allowed. Returns for how many clients it is enough.
pub fn provide_descriptors(cores: usize, has_peers: bool) -> Result<u32, RuntimeError> {
    let peer_descriptors = if has_peers { DESCRIPTORS_LINKS_CORE } else { 0 };
    let reserved = DESCRIPTORS_PROCESS + (DESCRIPTORS_CORE + peer_descriptors) * cores as u64;
    let mut limits = getrlimit(Resource::Nofile);
    if limits.current != limits.maximum {
        let raised = Rlimit { current: limits.maximum, maximum: limits.maximum };
        if setrlimit(Resource::Nofile, raised).is_ok() {
            limits = raised;
        }
    }
    clients_within(limits.current, reserved)
}

fn clients_within(limit: Option<u64>, reserved: u64) -> Result<u32, RuntimeError> {
    let Some(limit) = limit else { return Ok(u32::MAX) };
    match limit.saturating_sub(reserved) {
        0 => Err(RuntimeError::Descriptors { limit, needed: reserved + 1 }),
        available => Ok(u32::try_from(available).unwrap_or(u32::MAX)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fewer_descriptors_mean_fewer_clients() {
        assert_eq!(clients_within(None, 44).unwrap(), u32::MAX);
        assert_eq!(clients_within(Some(1_044), 44).unwrap(), 1_000);
        assert!(matches!(
            clients_within(Some(44), 44),
            Err(RuntimeError::Descriptors { limit: 44, needed: 45 })
        ));
    }
}
