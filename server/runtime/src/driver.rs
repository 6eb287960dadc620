//! A core's event loop. Each iteration (turn) waits for events, passes them to the core's state
//! machine, and executes its outputs. Runs on the core's thread, and blocks only in `Ring::enter`.
//!
//! JUSTIFICATION: the receive buffers must outlive the ring that knows them.
#![allow(unsafe_code)]

use std::sync::Arc;
use std::sync::atomic::Ordering;

use base::machine::io::{Input, Machine, Output};
use replication::log::backoff::Backoff;

use super::buffers::Buffers;
use super::config::Config;
use super::connections::Connections;
use super::contention::Contention;
use super::dials::Dials;
use super::error::RuntimeError;
use super::file::call::LogBuffer;
use super::file::{Done, LogFiles, Operation};
use super::jobs::Jobs;
use super::limits::{DRAIN_NS_MAX, TURN_COMPLETIONS_MAX};
use super::listeners::Listeners;
use super::load::{LoadMeter, ThreadClocks};
use super::mesh::{Mesh, Packet};
use super::ring::Ring;
use super::shared::{CoreId, Shared};
use super::socket::CoreListeners;
use super::stand_in::{AsSleeper, CoreState, SleeperCell, StandIns};
use super::timer::{self, Wait};
use super::token::{Completion, Kind, Token};
use super::turn_marks::TurnMark;
use super::wake::Bell;

mod opening;
mod waiting;

/// Field order matters: the ring must be dropped before any memory that it references.
pub(crate) struct Driver<M: Drives> {
    ring: Ring,
    buffers: Buffers,
    connections: Connections,
    dials: Dials,
    files: Option<LogFiles<M::Buffer>>,
    jobs: Jobs,
    state: CoreState<M>,
    /// `None` if only this thread may run the machine.
    as_sleeper: Option<AsSleeper<M>>,
    stand_ins: StandIns,
    /// One for each core.
    cells: Arc<[SleeperCell]>,
    turn_mark: Arc<TurnMark>,
    core: CoreId,
    shared: Arc<Shared>,
    poll_ns: u64,
    may_poll: bool,
    poll_backoff: Backoff,
    contention: Contention,
    load: LoadMeter,
    listeners: Listeners,
    event_armed: bool,
    completions: Vec<Completion>,
    /// Everything is submitted and collected. A quick (non-blocking) send yields a completion only
    /// if it falls short, so those without one have succeeded.
    settled: bool,
    /// Log operations that ended without the kernel.
    done: Vec<Done<M::Buffer>>,
    /// This turn's operations on files, which start after its sends to other nodes.
    file_operations: Vec<Operation<M::Buffer>>,
    is_shutdown_signaled: bool,
    stopped: bool,
    /// Open no new connections: they could reuse an index that the machine still considers open.
    draining: bool,
}

impl<M: Drives> Driver<M> {
    /// Makes the core's ring; must be called on the core's own thread.
    pub(crate) fn new(
        config: &Config,
        core: CoreId,
        (machine, as_sleeper): (M, Option<AsSleeper<M>>),
        mesh: Mesh<M::Message>,
        listeners: CoreListeners,
        (shared, cells, turn_mark): (Arc<Shared>, Arc<[SleeperCell]>, Arc<TurnMark>),
        contention: Contention,
    ) -> Result<Self, RuntimeError> {
        let sizes = &config.sizes;
        let mut files = match &config.log {
            Some(log) => Some(LogFiles::open(log, core)?),
            None => None,
        };
        if let (Some(files), Some(segment)) = (&mut files, machine.log_segment()) {
            files.open_segment(segment)?;
        }
        let ring = Ring::new(config.io, sizes)?;
        // SAFETY: both move into `Driver` together, before anything else can fail, and its fields
        // are dropped in order: the ring first.
        let buffers =
            unsafe { Buffers::new(&ring, sizes.receive_buffers, sizes.receive_buffer_bytes)? };
        turn_mark.attach_thread();
        let driver = Self {
            ring,
            buffers,
            connections: Connections::default(),
            dials: Dials::from(config.peer_listen.clone()),
            files,
            jobs: Jobs::default(),
            state: CoreState::new(core, machine, mesh),
            as_sleeper,
            stand_ins: StandIns::default(),
            cells,
            turn_mark,
            core,
            poll_ns: u64::from(config.poll_us) * 1_000,
            may_poll: config.may_poll,
            poll_backoff: Backoff::default(),
            contention,
            load: LoadMeter::new(config.reports_load),
            listeners: Listeners::new(config, core, listeners),
            event_armed: false,
            completions: Vec::with_capacity(TURN_COMPLETIONS_MAX),
            settled: false,
            done: Vec::new(),
            file_operations: Vec::new(),
            is_shutdown_signaled: false,
            stopped: false,
            draining: false,
            shared,
        };
        driver.ring.register_log_buffers(&driver.state.machine.log_buffers())?;
        if let Some(fd) = driver.ring.fd() {
            driver.bell().set_ring(fd);
            if let Some(cpus) = super::placement::worker_cpus(core.0.into())
                && let Err(error) = super::processors::restrict_ring_workers(fd, &cpus)
            {
                tracing::warn!(core = core.0, "cannot move I/O workers to spare CPUs: {error}");
            }
        }
        Ok(driver)
    }

    /// Runs until every core has stopped or one has failed.
    pub(crate) fn run(mut self) -> Result<(), RuntimeError> {
        let result = self.run_turns();
        let drained = self.drain();
        if !matches!(drained, Ok(true)) {
            // The kernel may still use this core's buffers, so leak them.
            tracing::error!(
                core = self.core.0,
                "timeout waiting for pending I/O operations at shutdown; exiting anyway"
            );
            std::mem::forget(self);
        }
        result
    }

    fn run_turns(&mut self) -> Result<(), RuntimeError> {
        self.arm_event()?;
        self.arm_accepts()?;
        let cores = self.shared.bells.len() as u32;
        while self.shared.stopped_count.load(Ordering::Acquire) < cores
            && !self.shared.abort.load(Ordering::Acquire)
        {
            self.turn()?;
        }
        Ok(())
    }

    fn turn(&mut self) -> Result<(), RuntimeError> {
        self.wait()?;
        if self.state.last_thread != self.core {
            self.state.move_to_thread(self.core);
            // A stand-in's outputs are executed before the next turn, which then follows at once.
            self.settled &= self.state.outputs.is_empty();
        }
        if self.state.outputs.is_empty() {
            self.run_machine()?;
        }
        self.finish_turn()?;
        self.turn_mark.end();
        Ok(())
    }

    fn run_machine(&mut self) -> Result<(), RuntimeError> {
        // While this thread polled or was preempted, a message may have overtaken a disconnect that
        // the kernel has yet to report. It could hand an element to the client that has left.
        if self.state.machine.has_blocked_clients()
            && self.state.mesh.has_incoming()
            && self.ring.has_unreported_events()
        {
            self.enter(Wait::No)?;
        }
        self.collect();
        // Snapshot after collecting completions: if an inter-core message caused a client's
        // request, the message is then delivered no later than the request.
        self.state.mesh.take_cut();
        let now = timer::read_clocks();
        self.turn_mark.begin(now.mono_ns);
        self.contention.on_turn(now.mono_ns);
        self.state.machine.begin_turn(now, self.state.mesh.waiting());
        self.signal_shutdown()?;
        self.connections.report_disconnects(&mut self.state.machine);
        self.deliver_mesh()?;
        if self.load.is_due(now.mono_ns) {
            let (running_ns, waiting_ns) = (timer::thread_cpu_ns(), self.contention.waiting_ns());
            let clocks = ThreadClocks { now_ns: now.mono_ns, running_ns, waiting_ns };
            self.state.machine.on_input(Input::Load(self.load.sample(clocks)));
        }
        self.deliver_done();
        if self.dials.has_failed() {
            self.deliver_failed_dials()?;
        }
        self.deliver_sent();
        self.deliver_completions()?;
        self.state.deadline_ns = self.state.machine.end_turn(&mut self.state.outputs);
        Ok(())
    }

    fn finish_turn(&mut self) -> Result<(), RuntimeError> {
        if !self.state.outputs.is_empty() {
            self.execute_outputs()?;
        }
        if self.connections.has_handed() {
            self.send_handovers();
        }
        if self.state.mesh.has_unpublished() {
            self.publish_and_wake()?;
        }
        if !self.file_operations.is_empty() {
            self.start_file_operations()?;
        }
        self.connections.submit_sends(&mut self.ring)?;
        self.buffers.publish();
        Ok(())
    }

    /// Entries for followers go first, since they have the longer way. Replies go last.
    fn start_file_operations(&mut self) -> Result<(), RuntimeError> {
        self.connections.submit_link_sends(&mut self.ring)?;
        let Some(files) = &mut self.files else {
            unreachable!("a machine without a log has no log operations");
        };
        let mut has_write = false;
        for operation in self.file_operations.drain(..) {
            has_write |= matches!(operation, Operation::Write(_));
            if let Some(done) = files.start(&mut self.ring, operation)? {
                self.done.push(done);
            }
        }
        // Among several submissions, the kernel holds a write back until it has issued the last.
        match self.ring.uring() {
            Some(ring) if has_write && self.connections.queued_send_count() > 1 => {
                ring.enter(Wait::No)
            }
            _ => Ok(()),
        }
    }

    fn collect(&mut self) {
        let before = self.completions.len();
        self.ring.collect(&mut self.completions, TURN_COMPLETIONS_MAX);
        for completion in &self.completions[before..] {
            let Some(token) = Token::unpack(completion.user_data) else { continue };
            match token.kind {
                Kind::Send => self.connections.record_send_completion(token),
                Kind::Receive => {
                    self.connections.record_receive_completion(token, completion.result);
                }
                _ => {}
            }
        }
        self.settled = self.ring.is_settled();
    }

    fn enter(&mut self, wait: Wait) -> Result<(), RuntimeError> {
        self.ring.enter(wait, &mut self.buffers)
    }

    fn signal_shutdown(&mut self) -> Result<(), RuntimeError> {
        if self.is_shutdown_signaled || !self.shared.shutdown.load(Ordering::Acquire) {
            return Ok(());
        }
        // Keep accepting until the machine stops: it rejects or redirects new clients.
        self.is_shutdown_signaled = true;
        self.state.machine.on_input(Input::Shutdown);
        Ok(())
    }

    fn deliver_mesh(&mut self) -> Result<(), RuntimeError> {
        while let Some((from, packet)) = self.state.mesh.pop_cut() {
            match packet {
                Packet::Message(message) => {
                    self.state.machine.on_input(Input::Mesh { from: from as u16, message });
                }
                Packet::Connection(handover) => self.open(handover)?,
            }
        }
        Ok(())
    }

    fn deliver_done(&mut self) {
        if self.jobs.retry_ns().is_some() {
            self.jobs.retry(self.core, &self.shared, timer::monotonic_ns());
        }
        let job_results = self.jobs.take_done();
        if job_results.is_empty() && self.done.is_empty() {
            return;
        }
        self.done.extend(job_results.into_iter().map(Done::Job));
        for done in self.done.drain(..) {
            self.state.machine.on_input(Input::Log(M::from_done(done)));
        }
    }

    /// Reports connects that failed before submission.
    fn deliver_failed_dials(&mut self) -> Result<(), RuntimeError> {
        for dialed in self.dials.take_failed() {
            self.on_dialed(dialed)?;
        }
        Ok(())
    }

    /// Reports sends that finished on submission.
    #[inline]
    fn deliver_sent(&mut self) {
        if self.settled && self.connections.has_quick_sends() {
            let clients = &self.shared.bells[usize::from(self.core.0)].clients;
            self.connections.confirm_sends(&mut self.ring, &mut self.state.machine, || {
                clients.fetch_sub(1, Ordering::Relaxed);
            });
        }
    }

    fn deliver_completions(&mut self) -> Result<(), RuntimeError> {
        let mut completions = std::mem::take(&mut self.completions);
        for completion in completions.drain(..) {
            self.on_completion(completion)?;
        }
        self.completions = completions;
        if self.listeners.take_due() {
            self.arm_accepts()?;
        }
        Ok(())
    }

    fn on_completion(&mut self, completion: Completion) -> Result<(), RuntimeError> {
        let Some(token) = Token::unpack(completion.user_data) else {
            unreachable!("every operation carries a token");
        };
        let (ring, machine) = (&mut self.ring, &mut self.state.machine);
        match token.kind {
            Kind::Receive => {
                let buffers = &mut self.buffers;
                if self.connections.on_receive(ring, buffers, machine, token, completion)? {
                    self.on_connection_freed();
                }
            }
            Kind::Send => {
                if self.connections.on_send(ring, machine, token, completion)? {
                    self.on_connection_freed();
                }
            }
            Kind::File => {
                let Some(files) = &mut self.files else {
                    unreachable!("file operations come from log files");
                };
                if let Some(done) = files.on_completion(ring, token, completion)? {
                    machine.on_input(Input::Log(M::from_done(done)));
                }
            }
            Kind::Accept => self.on_accept(token.index as usize, completion)?,
            Kind::Connect | Kind::ConnectTimeout => {
                let dialed = self.dials.on_completion(token, completion);
                if let Some(dialed) = dialed.filter(|_| !self.draining) {
                    self.on_dialed(dialed)?;
                }
            }
            Kind::Event => {
                self.event_armed = false;
                if !self.draining {
                    self.arm_event()?;
                    let messages = self.bell().take_letters();
                    self.done.extend(messages.into_iter().map(Done::Job));
                }
            }
            Kind::Wake => {
                // The sender gets a completion only if the wakeup failed.
                if completion.result < 0 && token.index != u32::from(self.core.0) {
                    self.shared.bells[token.index as usize].ring_event();
                }
            }
            Kind::Cancel => {}
        }
        Ok(())
    }

    fn execute_outputs(&mut self) -> Result<(), RuntimeError> {
        let mut outputs = std::mem::take(&mut self.state.outputs);
        for output in outputs.drain(..) {
            match output {
                Output::Send { conn, bytes, await_sent } => {
                    self.connections.queue_send(conn, bytes, await_sent);
                }
                Output::SendSpliced { conn, bytes, await_sent } => {
                    self.connections.queue_spliced(conn, *bytes, await_sent);
                }
                Output::Connect { attempt, address } => {
                    self.dials.begin(&mut self.ring, attempt, address)?;
                }
                Output::HandOver { conn, to, bytes } => {
                    if self.connections.hand_over(&mut self.ring, conn, to, bytes)? {
                        self.on_connection_freed();
                    }
                }
                Output::Mesh { to, message } => {
                    if self.as_sleeper.is_some() {
                        self.stand_ins.on_send(&self.shared, &self.state.machine, to, &message);
                    }
                    self.state.mesh.send(usize::from(to), Packet::Message(message));
                }
                Output::Log(operation) => match M::into_operation(operation) {
                    Operation::Job(job) => {
                        self.jobs.start(job, self.core, &self.shared, timer::monotonic_ns())
                    }
                    operation => self.file_operations.push(operation),
                },
                Output::Close { conn } => {
                    if self.connections.close(&mut self.ring, conn)? {
                        self.on_connection_freed();
                    }
                }
                Output::EndSend { conn } => self.connections.end_send(conn),
                Output::AllowBackpressure { conn } => self.connections.mark_tunnel(conn),
                Output::Keepalive { seconds } => self.listeners.set_keepalive(seconds),
                Output::ListenToNodes { addresses } => {
                    self.listeners.listen_to_nodes(&addresses);
                    self.dials.set_local_addresses(addresses);
                    self.arm_accepts()?;
                }
                Output::PauseReceive { conn } => self.connections.pause(&mut self.ring, conn)?,
                Output::ResumeReceive { conn } => self.connections.resume(&mut self.ring, conn)?,
                Output::Stop => self.on_stop(),
                Output::Fail(message) => super::supervisor::exit_failed(&message),
            }
        }
        self.state.outputs = outputs;
        Ok(())
    }

    fn on_stop(&mut self) {
        if std::mem::replace(&mut self.stopped, true) {
            return;
        }
        let before = self.shared.stopped_count.fetch_add(1, Ordering::AcqRel);
        if before as usize + 1 == self.shared.bells.len() {
            self.shared.ring_all();
        }
    }

    /// Publishes this turn's messages, and wakes their sleeping receivers. The wake-ups go out with
    /// this turn's `enter`, before its sends. Stand-in turns follow that call.
    fn publish_and_wake(&mut self) -> Result<(), RuntimeError> {
        self.stand_ins.publish(&self.shared, &mut self.state.mesh);
        self.stand_ins.push_wakes(&self.shared, &mut self.ring).map(drop)
    }

    fn on_connection_freed(&mut self) {
        self.bell().clients.fetch_sub(1, Ordering::Relaxed);
    }

    fn arm_accepts(&mut self) -> Result<(), RuntimeError> {
        if self.draining {
            return Ok(());
        }
        self.listeners.arm(&mut self.ring)
    }

    fn arm_event(&mut self) -> Result<(), RuntimeError> {
        self.event_armed = true;
        // The eventfd is kept open by `shared`.
        let bell = &self.shared.bells[usize::from(self.core.0)];
        self.ring.push_event(bell.event(), Token::new(Kind::Event, 0, 0))
    }

    /// Cancels and awaits I/O in flight; `false` on timeout. This includes accepts, since ring
    /// teardown is asynchronous and would keep the port bound after exit.
    fn drain(&mut self) -> Result<bool, RuntimeError> {
        self.draining = true;
        // Sends of the last turn may not even have been submitted.
        self.settled = false;
        self.listeners.cancel(&mut self.ring)?;
        self.dials.cancel_all(&mut self.ring)?;
        let bell = &self.shared.bells[usize::from(self.core.0)];
        self.ring.push_cancel(bell.event(), Token::new(Kind::Event, 0, 0))?;
        self.connections.close_all(&mut self.ring)?;
        if let Some(files) = &mut self.files {
            files.cancel_waiting();
        }
        let until_ns = timer::monotonic_ns() + DRAIN_NS_MAX;
        loop {
            // The machine can no longer act on these events.
            self.deliver_sent();
            self.deliver_completions()?;
            self.connections.close_all(&mut self.ring)?;
            self.buffers.publish();
            let files_busy = self.files.as_ref().is_some_and(LogFiles::is_busy);
            let connecting = self.listeners.is_armed() || self.dials.is_busy();
            let busy = files_busy || connecting || self.event_armed || self.connections.is_busy();
            if !busy {
                return Ok(true);
            }
            let now_ns = timer::monotonic_ns();
            if now_ns >= until_ns {
                return Ok(false);
            }
            self.enter(Wait::For(until_ns - now_ns))?;
            self.collect();
        }
    }

    /// This core's wakeup handle, which also counts its clients.
    fn bell(&self) -> &Bell {
        &self.shared.bells[usize::from(self.core.0)]
    }
}

/// A machine that the runtime can drive: says how its log operations map to the runtime's.
pub trait Drives: Machine {
    type Buffer: LogBuffer;
    fn into_operation(operation: Self::LogOperation) -> Operation<Self::Buffer>;
    fn from_done(done: Done<Self::Buffer>) -> Self::LogDone;

    /// Memory of log buffers to register with the ring, asked once, before the first turn; the
    /// index in the list is the buffer's `registered_id`.
    fn log_buffers(&self) -> Vec<&[u8]> {
        Vec::new()
    }

    /// The existing segment for the first log write. It is opened before clients can exhaust the
    /// descriptors.
    fn log_segment(&self) -> Option<u64> {
        None
    }
}
