//! The event loop of one core, in the order of `server/runtime/src/driver.rs`.
//!
//! The state machine is charged its measured time, and everything else a constant.

use std::collections::VecDeque;

use anyhow::{Result, bail};
use base::directory::orders::StorageOperation;
use base::machine::io::{ConnId, Input, Machine, Now, Output, Port};
use base::machine::limits::CORES_MAX;
use replication::log::LogOperation;
use replication::log::backoff::Backoff;
use runtime::limits::{RECEIVE_BUFFER_BYTES, TURN_COMPLETIONS_MAX};
use server_core::completion::LogDone;
use server_core::core::Core;
use server_core::mesh::message::Message;

use crate::clock;
use crate::node::{address_of, node_at};
use crate::world::{Activity, CoreEvent, CoreInput, Event, Owner, World};

/// The wall clock at virtual time 0.
const EPOCH_US: i64 = 1_700_000_000_000_000;

#[derive(Clone, Copy, Default)]
pub(crate) struct Counters {
    pub user_ns: u64,
    pub kernel_ns: u64,
    pub poll_ns: u64,
    pub turns: u64,
    pub messages: u64,
    /// Sleeps that ended, for any reason.
    pub wake_ups: u64,
    /// Wake-ups that this core sent to others.
    pub mesh_wake_ups: u64,
    pub sends: u64,
    pub log_writes: u64,
}

enum Completion {
    Readable(ConnId),
    Other(Box<CoreInput>),
}

enum Collected {
    Bytes(ConnId, Vec<u8>),
    Other(Box<CoreInput>),
}

struct Poll {
    until_ns: u64,
    /// A reply waits for the log, a quorum or another core.
    is_awaited: bool,
}

pub(crate) struct Driver {
    pub counters: Counters,
    machine: Core,
    id: usize,
    /// The core's own time, which is ahead of the world's while it works.
    now_ns: u64,
    /// By connection index, which is never reused. `None`: closed.
    sockets: Vec<Option<usize>>,
    completions: VecDeque<Completion>,
    collected: Vec<Collected>,
    /// The buffers of finished sends, and whether the machine waits for one.
    sent: Vec<(ConnId, Vec<u8>)>,
    awaits_sent: bool,
    outputs: Vec<Output<Message, StorageOperation>>,
    deadline_ns: u64,
    /// The earliest timer event that is known to be scheduled.
    timer_ns: u64,
    has_slept: bool,
    poll: Option<Poll>,
    poll_backoff: Backoff,
}

impl Driver {
    pub(crate) fn start(world: &mut World, id: usize, machine: Core) -> Driver {
        world.schedule(world.now_ns, Event::Core(id, CoreEvent::Enter));
        Driver {
            counters: Counters::default(),
            machine,
            id,
            now_ns: 0,
            sockets: Vec::new(),
            completions: VecDeque::new(),
            collected: Vec::new(),
            sent: Vec::new(),
            awaits_sent: false,
            outputs: Vec::new(),
            deadline_ns: 0,
            timer_ns: u64::MAX,
            has_slept: false,
            poll: None,
            poll_backoff: Backoff::default(),
        }
    }

    pub(crate) fn on_event(&mut self, world: &mut World, event: CoreEvent) -> Result<()> {
        match event {
            CoreEvent::Enter => self.enter(world),
            CoreEvent::Turn => self.turn(world),
            CoreEvent::Submit => self.submit(world)?,
            CoreEvent::Timer if world.now_ns == self.timer_ns => {
                self.timer_ns = u64::MAX;
                self.arm_timer(world);
            }
            CoreEvent::Timer => {}
            CoreEvent::PollEnd => {
                if self.poll.as_ref().is_some_and(|poll| poll.until_ns == world.now_ns) {
                    world.wake(world.now_ns, self.id);
                }
            }
            CoreEvent::Accept(socket) => {
                let port = world.port_of(socket);
                let (conn, local) = (self.open(world, socket), address_of(0));
                self.complete(Input::Accepted { conn, port, peer: local, local });
                self.on_readable(world, conn);
            }
            CoreEvent::Complete(input) => {
                self.completions.push_back(Completion::Other(input));
                world.wake(world.now_ns, self.id);
            }
        }
        Ok(())
    }

    pub(crate) fn on_readable(&mut self, world: &mut World, conn: ConnId) {
        self.completions.push_back(Completion::Readable(conn));
        world.wake(world.now_ns, self.id);
    }

    fn enter(&mut self, world: &mut World) {
        let waited_ns = world.now_ns - std::mem::replace(&mut self.now_ns, world.now_ns);
        if std::mem::take(&mut self.has_slept) {
            self.counters.wake_ups += 1;
            self.charge(world.costs.sleep_ns);
            return world.schedule(self.now_ns, Event::Core(self.id, CoreEvent::Enter));
        }
        let has_input = !self.completions.is_empty() || !world.mesh[self.id].is_empty();
        let has_work = has_input || self.awaits_sent || self.deadline_ns <= self.now_ns;
        if let Some(poll) = self.poll.take() {
            self.counters.poll_ns += waited_ns;
            if poll.is_awaited {
                self.poll_backoff.record(has_work);
            }
        } else if !has_work && self.start_poll(world) {
            return;
        }
        if !has_work {
            self.has_slept = true;
            world.activity[self.id] = Activity::Asleep;
            return self.arm_timer(world);
        }
        self.charge(
            world.costs.turn_ns + world.costs.counter_ns * (world.cores_per_node as u64 - 1),
        );
        while self.collected.len() < TURN_COMPLETIONS_MAX
            && let Some(completion) = self.completions.pop_front()
        {
            match completion {
                Completion::Readable(conn) => self.receive(world, conn),
                Completion::Other(input) => self.collected.push(Collected::Other(input)),
            }
        }
        world.schedule(self.now_ns, Event::Core(self.id, CoreEvent::Turn));
    }

    /// Follows `server/runtime/src/driver/waiting.rs`, for a core on a processor of its own.
    fn start_poll(&mut self, world: &mut World) -> bool {
        let awaited_ns = self.machine.awaited_poll_ns();
        let is_awaited = awaited_ns > 0 && self.poll_backoff.takes_turn();
        let until_ns = if is_awaited { self.now_ns + awaited_ns } else { 0 };
        let request_due_ns = self.machine.next_request_due_ns().unwrap_or(0);
        let until_ns = until_ns.max(request_due_ns).min(self.deadline_ns);
        if until_ns <= self.now_ns || !world.allows_polling {
            return false;
        }
        self.poll = Some(Poll { until_ns, is_awaited });
        world.activity[self.id] = Activity::Polling;
        world.schedule(until_ns, Event::Core(self.id, CoreEvent::PollEnd));
        true
    }

    fn arm_timer(&mut self, world: &mut World) {
        if self.deadline_ns <= world.now_ns {
            world.wake(world.now_ns, self.id);
        } else if self.deadline_ns < self.timer_ns {
            self.timer_ns = self.deadline_ns;
            world.schedule(self.timer_ns, Event::Core(self.id, CoreEvent::Timer));
        }
    }

    fn receive(&mut self, world: &mut World, conn: ConnId) {
        let socket = self.socket_of(conn).map(|socket| &mut world.sockets[socket]);
        let Some(socket) = socket.filter(|socket| !socket.is_paused) else { return };
        let bytes = std::mem::take(&mut socket.unread);
        if !bytes.is_empty() {
            self.charge(
                world.costs.receive_ns + world.costs.kilobyte_ns * bytes.len() as u64 / 1_000,
            );
            // A copy is in the processor's cache, as the kernel's would be.
            self.collected.push(Collected::Bytes(conn, bytes.clone()));
        }
        if std::mem::take(&mut socket.has_ended) {
            self.collected.push(Collected::Other(Input::ReceiveEnded { conn, error: None }.into()));
        }
    }

    fn turn(&mut self, world: &mut World) {
        let messages = &mut world.mesh[self.id];
        self.charge(world.costs.message_ns / 2 * messages.len() as u64);
        let unix_us = EPOCH_US + (self.now_ns / 1_000) as i64;
        let now = Now { unix_ms: unix_us / 1_000, unix_us, mono_ns: self.now_ns };
        let machine = &mut self.machine;
        let user_ns = clock::time_turn(self.now_ns, || {
            machine.begin_turn(now, &[0; CORES_MAX][..world.cores_per_node]);
            for (from, message) in messages.drain(..) {
                machine.on_input(Input::Mesh { from, message });
            }
            for (conn, buffer) in self.sent.drain(..) {
                machine.on_input(Input::Sent { conn, buffer });
            }
            for collected in self.collected.drain(..) {
                match collected {
                    Collected::Bytes(conn, bytes) => bytes
                        .chunks(RECEIVE_BUFFER_BYTES)
                        .for_each(|bytes| machine.on_input(Input::Received { conn, bytes })),
                    Collected::Other(input) => machine.on_input(*input),
                }
            }
            self.deadline_ns = machine.end_turn(&mut self.outputs).unwrap_or(u64::MAX);
        });
        self.awaits_sent = false;
        self.now_ns += user_ns;
        self.counters.user_ns += user_ns;
        self.counters.turns += 1;
        world.schedule(self.now_ns, Event::Core(self.id, CoreEvent::Submit));
    }

    /// Messages are visible at once. The kernel then takes wake-ups, sends to other nodes, log
    /// writes and replies, in this order.
    fn submit(&mut self, world: &mut World) -> Result<()> {
        let local_core = self.id % world.cores_per_node;
        let (mut outputs, mut sleepers) = (std::mem::take(&mut self.outputs), Vec::new());
        for output in outputs.extract_if(.., |it| matches!(it, Output::Mesh { .. })) {
            if let Output::Mesh { to, message } = output {
                let to = self.id - local_core + usize::from(to);
                match world.activity[to] {
                    Activity::Asleep if world.mesh[to].is_empty() => sleepers.push(to),
                    Activity::Polling => world.wake(self.now_ns + world.costs.message_ns / 2, to),
                    _ => {}
                }
                world.mesh[to].push((local_core as u16, message));
                self.counters.messages += 1;
                self.charge(world.costs.message_ns / 2);
            }
        }
        sleepers.sort_unstable();
        for to in sleepers {
            self.counters.mesh_wake_ups += 1;
            self.charge(world.costs.wake_ns);
            world.wake(self.now_ns, to);
        }
        outputs.sort_by_key(|output| match output {
            Output::Send { conn, .. } | Output::SendSpliced { conn, .. }
                if self.socket_of(*conn).is_some_and(|it| world.port_of(it) == Port::Peer) =>
            {
                0
            }
            Output::Log(_) => 1,
            _ => 2,
        });
        outputs.drain(..).try_for_each(|output| self.submit_output(world, output))?;
        self.outputs = outputs;
        world.schedule(self.now_ns, Event::Core(self.id, CoreEvent::Enter));
        Ok(())
    }

    fn submit_storage(&mut self, world: &mut World, operation: StorageOperation) -> Result<()> {
        let result = Ok(());
        let (bytes, done) = match operation {
            StorageOperation::Log(LogOperation::Write { id, buffer, .. }) => {
                self.counters.log_writes += 1;
                (buffer.len(), LogDone::Written { id, buffer, result })
            }
            // As for a recycled segment, only the header is written.
            StorageOperation::Log(LogOperation::PrepareSegment { number, header, .. }) => {
                (header.len(), LogDone::SegmentReady { number, result })
            }
            StorageOperation::Log(LogOperation::RemoveSegment { number }) => {
                (0, LogDone::SegmentRemoved { number, result })
            }
            // The upload runs on another thread, and cuts do not wait for it.
            StorageOperation::Archive(_) | StorageOperation::Standby(_) => return Ok(()),
            other => bail!("the model does not support {other:?}"),
        };
        self.charge(world.costs.log_write_ns);
        let done_ns = world.write(self.now_ns, self.id / world.cores_per_node, bytes);
        world.schedule(done_ns, Event::Core(self.id, CoreEvent::Complete(Input::Log(done).into())));
        Ok(())
    }

    fn submit_output(
        &mut self,
        world: &mut World,
        output: Output<Message, StorageOperation>,
    ) -> Result<()> {
        let local_core = self.id % world.cores_per_node;
        match output {
            Output::Send { conn, bytes, await_sent } => self.send(world, conn, bytes, await_sent),
            Output::SendSpliced { conn, bytes, await_sent } => {
                self.send(world, conn, bytes.to_vec(), await_sent)
            }
            Output::Connect { attempt, address } => {
                let socket = world
                    .connect(Owner::Nobody, node_at(address) * world.cores_per_node + local_core);
                let result = Ok(self.open(world, socket));
                self.complete(Input::Connected { attempt, result });
            }
            Output::HandOver { conn, to, bytes } => {
                let Some(socket) = self.release(world, conn) else { return Ok(()) };
                world.sockets[socket].unread.splice(..0, bytes);
                let to = self.id - local_core + usize::from(to);
                world.schedule(self.now_ns, Event::Core(to, CoreEvent::Accept(socket)));
            }
            Output::Close { conn } => {
                let Some(socket) = self.release(world, conn) else { return Ok(()) };
                world.send(self.now_ns, socket, Vec::new());
            }
            Output::EndSend { conn } => {
                let Some(socket) = self.socket_of(conn) else { return Ok(()) };
                world.send(self.now_ns, socket, Vec::new());
            }
            Output::PauseReceive { conn } | Output::ResumeReceive { conn } => {
                let Some(socket) = self.socket_of(conn) else { return Ok(()) };
                world.sockets[socket].is_paused = matches!(output, Output::PauseReceive { .. });
                self.on_readable(world, conn);
            }
            Output::AllowBackpressure { .. }
            | Output::Keepalive { .. }
            | Output::ListenToNodes { .. } => {}
            Output::Stop => bail!("core {local_core} has stopped"),
            Output::Fail(message) => bail!("core {local_core} has failed: {message}"),
            Output::Log(operation) => self.submit_storage(world, operation)?,
            Output::Mesh { .. } => unreachable!("submitted before the sends"),
        }
        Ok(())
    }

    fn send(&mut self, world: &mut World, conn: ConnId, bytes: Vec<u8>, await_sent: bool) {
        let Some(socket) = self.socket_of(conn) else { return };
        self.counters.sends += 1;
        self.charge(world.costs.send_ns + world.costs.kilobyte_ns * bytes.len() as u64 / 1_000);
        world.send(self.now_ns, socket, bytes.clone());
        self.sent.push((conn, bytes));
        self.awaits_sent |= await_sent;
    }

    fn open(&mut self, world: &mut World, socket: usize) -> ConnId {
        let conn = ConnId { index: self.sockets.len() as u32, generation: 1 };
        self.sockets.push(Some(socket));
        world.sockets[socket].owner = Owner::Core(self.id, conn);
        conn
    }

    fn release(&mut self, world: &mut World, conn: ConnId) -> Option<usize> {
        let socket = self.sockets[conn.index as usize].take()?;
        (world.sockets[socket].owner, world.sockets[socket].is_paused) = (Owner::Nobody, false);
        self.sent.retain(|(other, _)| *other != conn);
        Some(socket)
    }

    fn socket_of(&self, conn: ConnId) -> Option<usize> {
        self.sockets[conn.index as usize]
    }

    fn complete(&mut self, input: CoreInput) {
        self.completions.push_back(Completion::Other(input.into()));
    }

    fn charge(&mut self, kernel_ns: u64) {
        self.now_ns += kernel_ns;
        self.counters.kernel_ns += kernel_ns;
    }
}
