//! A core's client and peer connections: a table of slots with generations, and the operations in
//! flight on each socket. Must be dropped after the core's ring.
//!
//! Slot states: free → open (receive armed or paused, at most one send) → closing (operations are
//! cancelled) or moving (the same, but received bytes move to another core) → free, after the last
//! completion.
//!
//! JUSTIFICATION: only a completion tells how much of a lent buffer the kernel has filled.
#![allow(unsafe_code)]

mod slot;

use std::os::fd::{AsFd, OwnedFd};

use base::machine::io::{ConnId, Input, Machine, OsError, Port};
use engine::shared::Spliced;

use super::buffers::Buffers;
use super::error::RuntimeError;
use super::limits::LONG_RECEIVE_BYTES_MIN;
use super::mesh::Handover;
use super::ring::Ring;
use super::scattered::Scattered;
use super::socket;
use super::token::{Completion, Kind, Token};

#[derive(Default)]
pub(crate) struct Connections {
    slots: Vec<Slot>,
    free: Vec<u32>,
    /// Sends queued in this turn, submitted at its end after inter-core wakeups.
    queued_sends: Vec<u32>,
    /// Submitted quick (non-blocking) sends whose outcome is not yet known.
    quick_sends: Vec<u32>,
    /// Connections being moved to other cores.
    handovers: Vec<(u16, Handover)>,
    /// Disconnects to report to the machine before other events.
    disconnects: Vec<Token>,
}

#[derive(Default)]
struct Slot {
    fd: Option<OwnedFd>,
    port: Port,
    /// It connects two nodes, and carries no forwarded client.
    is_link: bool,
    generation: u32,
    receive: Receive,
    /// The machine's buffer, while the kernel receives into it.
    direct_buffer: Option<Vec<u8>>,
    /// Single-buffer receives left before returning to multishot.
    single_receives_left: u8,
    paused: bool,
    /// Receiving ended with EOF or an error.
    receive_ended: bool,
    closing: bool,
    /// The target core of a handover, and the bytes to forward.
    handover: Option<(u16, Vec<u8>)>,
    send: SendState,
    /// Owned by the kernel while a send is in flight.
    outgoing: Vec<u8>,
    /// Replaces `outgoing` for replies with large strings.
    scattered: Option<Box<Scattered>>,
    sent_bytes: usize,
    await_sent: bool,
    /// Shut down the write side after the send in flight.
    shutdown_after_send: bool,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Receive {
    #[default]
    Idle,
    Armed,
    /// Armed, with a cancellation in flight.
    Cancelling,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum SendState {
    #[default]
    Idle,
    /// Not yet submitted.
    Queued,
    /// A non-blocking send that ends with its submission. It yields a completion only if the socket
    /// did not take all bytes.
    Quick,
    /// In flight until the socket has accepted all bytes.
    InFlight,
}

impl Connections {
    /// Adds a socket and starts receiving.
    pub(crate) fn open(
        &mut self,
        ring: &mut Ring,
        fd: OwnedFd,
        port: Port,
    ) -> Result<ConnId, RuntimeError> {
        let index = match self.free.pop() {
            Some(index) => index,
            None => {
                self.slots.push(Slot::default());
                (self.slots.len() - 1) as u32
            }
        };
        let slot = &mut self.slots[index as usize];
        assert!(slot.fd.is_none() && slot.send == SendState::Idle && slot.receive == Receive::Idle);
        slot.fd = Some(fd);
        slot.port = port;
        slot.is_link = port == Port::Peer;
        slot.arm_receive(ring, index)?;
        Ok(ConnId { index, generation: slot.generation })
    }

    /// Whether any socket has an operation in flight.
    pub(crate) fn is_busy(&self) -> bool {
        self.slots.iter().any(|slot| slot.in_flight())
    }

    /// Queues bytes for `submit_sends`. Drops them if the connection ended in this turn.
    pub(crate) fn queue_send(&mut self, conn: ConnId, bytes: Vec<u8>, await_sent: bool) {
        assert!(!bytes.is_empty(), "a send of nothing would never be reported");
        if let Some(slot) = self.queue(conn, await_sent) {
            slot.outgoing = bytes;
        }
    }

    /// Like [`Connections::queue_send`], for a reply that references large strings without copying.
    pub(crate) fn queue_spliced(&mut self, conn: ConnId, bytes: Spliced, await_sent: bool) {
        if let Some(slot) = self.queue(conn, await_sent) {
            slot.scattered = Some(Scattered::new(bytes));
        }
    }

    #[inline]
    fn queue(&mut self, conn: ConnId, await_sent: bool) -> Option<&mut Slot> {
        self.get(conn)?;
        self.queued_sends.push(conn.index);
        let slot = &mut self.slots[conn.index as usize];
        assert!(slot.send == SendState::Idle, "a send is already in flight on this connection");
        slot.send = SendState::Queued;
        slot.sent_bytes = 0;
        slot.await_sent = await_sent;
        Some(slot)
    }

    /// Submits the queued sends.
    #[inline]
    pub(crate) fn submit_sends(&mut self, ring: &mut Ring) -> Result<(), RuntimeError> {
        match self.queued_sends.len() {
            0 => Ok(()),
            count => self.submit_first(ring, count),
        }
    }

    /// Submits the sends on links that were queued before any other.
    #[inline]
    pub(crate) fn submit_link_sends(&mut self, ring: &mut Ring) -> Result<(), RuntimeError> {
        let links = self.queued_sends.iter().take_while(|it| self.slots[**it as usize].is_link);
        match links.count() {
            0 => Ok(()),
            count => self.submit_first(ring, count),
        }
    }

    fn submit_first(&mut self, ring: &mut Ring, count: usize) -> Result<(), RuntimeError> {
        for index in self.queued_sends.drain(..count) {
            let slot = &mut self.slots[index as usize];
            // Skip connections closed later in the same turn.
            if slot.send != SendState::Queued {
                continue;
            }
            // A multi-part send needs a completion for each part.
            let fits_one_sendmsg = |it: &Scattered| ring.uring().is_some() && it.fits_a_message();
            let quick = !slot.await_sent
                && slot.outgoing_bytes() <= slot.part_bytes()
                && slot.scattered.as_deref().is_none_or(fits_one_sendmsg);
            slot.send = if quick { SendState::Quick } else { SendState::InFlight };
            if slot.send == SendState::Quick {
                self.quick_sends.push(index);
            }
            slot.submit_send(ring, index)?;
        }
        Ok(())
    }

    pub(crate) fn queued_send_count(&self) -> usize {
        self.queued_sends.len()
    }

    /// Turns an incomplete quick send into an ordinary one. Call for each send completion before
    /// `confirm_sends`.
    pub(crate) fn record_send_completion(&mut self, token: Token) {
        let slot = &mut self.slots[token.index as usize];
        slot.assert_generation(token);
        if slot.send == SendState::Quick {
            slot.send = SendState::InFlight;
        }
    }

    /// Called for each completion of a receive, when it is collected.
    pub(crate) fn record_receive_completion(&mut self, token: Token, result: i32) {
        if is_disconnect(result) {
            self.disconnects.push(token);
        }
    }

    /// Notifies the machine of disconnects among the collected completions. Call before delivering
    /// any of them, while the slots still belong to those connections.
    #[inline(always)]
    pub(crate) fn report_disconnects<M: Machine>(&mut self, machine: &mut M) {
        if !self.disconnects.is_empty() {
            self.drain_disconnects(machine);
        }
    }

    #[cold]
    fn drain_disconnects<M: Machine>(&mut self, machine: &mut M) {
        for token in self.disconnects.drain(..) {
            let slot = &self.slots[token.index as usize];
            slot.assert_generation(token);
            if !slot.is_closing_or_moving() {
                let conn = ConnId { index: token.index, generation: slot.generation };
                machine.on_end_ahead(conn);
            }
        }
    }

    #[inline]
    pub(crate) fn has_quick_sends(&self) -> bool {
        !self.quick_sends.is_empty()
    }

    /// Treats quick sends without a completion as successful. Call only after everything is
    /// submitted, and all completions are collected and noted.
    pub(crate) fn confirm_sends<M: Machine>(
        &mut self,
        ring: &mut Ring,
        machine: &mut M,
        mut on_freed: impl FnMut(),
    ) {
        let mut quick = std::mem::take(&mut self.quick_sends);
        for index in quick.drain(..) {
            let slot = &mut self.slots[index as usize];
            if slot.send != SendState::Quick {
                continue;
            }
            let conn = ConnId { index, generation: slot.generation };
            let buffer = slot.take_outgoing();
            if !slot.closing {
                machine.on_input(Input::Sent { conn, buffer });
            } else if self.free_if_done(ring, index) {
                on_freed();
            }
        }
        self.quick_sends = quick;
    }

    pub(crate) fn pause(&mut self, ring: &mut Ring, conn: ConnId) -> Result<(), RuntimeError> {
        let Some(slot) = self.get(conn) else { return Ok(()) };
        slot.paused = true;
        slot.cancel_receive(ring, conn.index)
    }

    pub(crate) fn resume(&mut self, ring: &mut Ring, conn: ConnId) -> Result<(), RuntimeError> {
        let Some(slot) = self.get(conn) else { return Ok(()) };
        slot.paused = false;
        // If a cancellation is in flight, its completion re-arms the receive.
        slot.arm_receive(ring, conn.index)
    }

    /// Begins to hand a connection over to another core, with the `bytes` already received. `true`
    /// if a client's slot is free already.
    pub(crate) fn hand_over(
        &mut self,
        ring: &mut Ring,
        conn: ConnId,
        to: u16,
        bytes: Vec<u8>,
    ) -> Result<bool, RuntimeError> {
        let Some(slot) = self.get(conn) else { return Ok(false) };
        assert!(slot.send == SendState::Idle, "hand-over with a send in flight");
        slot.handover = Some((to, bytes));
        slot.cancel_receive(ring, conn.index)?;
        Ok(self.free_if_done(ring, conn.index))
    }

    #[inline]
    pub(crate) fn has_handed(&self) -> bool {
        !self.handovers.is_empty()
    }

    /// Drains the connections that are ready to move to another core.
    pub(crate) fn take_handed(&mut self) -> std::vec::Drain<'_, (u16, Handover)> {
        self.handovers.drain(..)
    }

    /// Shuts down the write side after the send in flight.
    pub(crate) fn end_send(&mut self, conn: ConnId) {
        let Some(slot) = self.get(conn) else { return };
        slot.shutdown_after_send = true;
        if slot.send == SendState::Idle {
            slot.shutdown_write();
        }
    }

    /// Marks a forwarded client. `TCP_USER_TIMEOUT` would end it if its window stayed closed.
    pub(crate) fn mark_tunnel(&mut self, conn: ConnId) {
        let Some(slot) = self.get(conn) else { return };
        slot.is_link = false;
        if let Some(fd) = &slot.fd {
            // A broken socket is reported by its receive.
            let _ = rustix::net::sockopt::set_tcp_user_timeout(fd, 0);
        }
    }

    /// Starts closing a connection. `true` if a client's slot is free already.
    pub(crate) fn close(&mut self, ring: &mut Ring, conn: ConnId) -> Result<bool, RuntimeError> {
        let Some(slot) = self.get(conn) else { return Ok(false) };
        slot.closing = true;
        if slot.send == SendState::Queued {
            slot.take_outgoing();
        }
        slot.cancel_receive(ring, conn.index)?;
        if slot.send == SendState::InFlight {
            slot.cancel(ring, Kind::Send, conn.index)?;
        }
        Ok(self.free_if_done(ring, conn.index))
    }

    /// Closes all connections at shutdown.
    pub(crate) fn close_all(&mut self, ring: &mut Ring) -> Result<(), RuntimeError> {
        for index in 0..self.slots.len() as u32 {
            let slot = &mut self.slots[index as usize];
            if slot.fd.is_some() && !slot.closing {
                slot.handover = None;
                let conn = ConnId { index, generation: slot.generation };
                self.close(ring, conn)?;
            }
        }
        Ok(())
    }

    /// A receive completed. The bytes go to the machine out of the provided buffer. `true` if a
    /// client's slot became free.
    pub(crate) fn on_receive<M: Machine>(
        &mut self,
        ring: &mut Ring,
        buffers: &mut Buffers,
        machine: &mut M,
        token: Token,
        completion: Completion,
    ) -> Result<bool, RuntimeError> {
        let slot = &mut self.slots[token.index as usize];
        slot.assert_generation(token);
        let conn = ConnId { index: token.index, generation: slot.generation };
        if !completion.more() {
            slot.receive = Receive::Idle;
        }
        if let Some(mut buffer) = slot.direct_buffer.take() {
            let count = completion.result.max(0) as usize;
            // SAFETY: the kernel has written `count` bytes into the spare capacity.
            unsafe { buffer.set_len(buffer.len() + count) };
            if !slot.closing {
                machine.on_input(Input::Filled { conn, buffer, count });
            }
        } else if completion.result > 0 {
            let Some(id) = completion.buffer() else {
                unreachable!("a receive with bytes names its buffer");
            };
            let bytes = buffers.bytes(id, completion.result as usize);
            match &mut slot.handover {
                Some((_, forwarded)) => forwarded.extend_from_slice(bytes),
                None if slot.closing => {}
                None => machine.on_input(Input::Received { conn, bytes }),
            }
            buffers.give_back(id);
        } else if let Some(id) = completion.buffer() {
            buffers.give_back(id);
        }
        if slot.is_closing_or_moving() {
            return Ok(self.free_if_done(ring, token.index));
        }
        if is_disconnect(completion.result) {
            let errno = -completion.result;
            slot.end_receive(machine, conn, (errno != 0).then_some(OsError(errno)));
        }
        if slot.single_receives_left > 0 || completion.result >= LONG_RECEIVE_BYTES_MIN as i32 {
            slot.receive_long_arg(ring, machine, conn)?;
        }
        slot.arm_receive(ring, token.index)?;
        Ok(false)
    }

    /// A send completed: the rest is sent, or the machine gets its buffer back. `true` if a
    /// client's slot became free.
    pub(crate) fn on_send<M: Machine>(
        &mut self,
        ring: &mut Ring,
        machine: &mut M,
        token: Token,
        completion: Completion,
    ) -> Result<bool, RuntimeError> {
        let slot = &mut self.slots[token.index as usize];
        slot.assert_generation(token);
        assert!(slot.send == SendState::InFlight, "a send completes once");
        let conn = ConnId { index: token.index, generation: slot.generation };
        if slot.closing {
            slot.take_outgoing();
            return Ok(self.free_if_done(ring, token.index));
        }
        match completion.result {
            result @ 0.. => {
                slot.sent_bytes += result as usize;
                assert!(slot.sent_bytes <= slot.outgoing_bytes());
                if slot.sent_bytes < slot.outgoing_bytes() {
                    slot.submit_send(ring, token.index)?;
                    if result > 0 {
                        machine.on_input(Input::SentPart { conn });
                    }
                    return Ok(false);
                }
                let buffer = slot.take_outgoing();
                machine.on_input(Input::Sent { conn, buffer });
            }
            error if matches!(-error, libc::EINTR | libc::EAGAIN) => {
                slot.submit_send(ring, token.index)?;
            }
            error => {
                slot.take_outgoing();
                machine.on_input(Input::SendFailed { conn, error: OsError(-error) });
            }
        }
        Ok(false)
    }

    /// The slot of a connection that is open and not ending.
    fn get(&mut self, conn: ConnId) -> Option<&mut Slot> {
        self.slots.get_mut(conn.index as usize).filter(|slot| {
            slot.generation == conn.generation && slot.fd.is_some() && !slot.is_closing_or_moving()
        })
    }

    /// Returns whether a client's slot was freed; peers are not counted.
    fn free_if_done(&mut self, ring: &mut Ring, index: u32) -> bool {
        let slot = &mut self.slots[index as usize];
        assert!(slot.is_closing_or_moving());
        if slot.in_flight() {
            return false;
        }
        let next = Slot { generation: slot.generation.wrapping_add(1), ..Slot::default() };
        let Slot { fd, port, handover: leaving, .. } = std::mem::replace(slot, next);
        if let Some(fd) = &fd {
            ring.forget(fd.as_fd());
        }
        // If the addresses are unavailable, the socket is already disconnected. A client's is
        // delivered anyway, since its target core waits for it.
        let unknown = (port == Port::Client).then(|| ([0; 4], 0).into());
        if let (Some((to, bytes)), Some(fd)) = (leaving, fd)
            && let Some((peer, local)) = socket::ends(&fd).ok().or(unknown.zip(unknown))
        {
            self.handovers.push((to, Handover { fd, port, peer, local, bytes }));
        }
        self.free.push(index);
        port == Port::Client
    }
}

/// Whether a receive that completes like this is the last one of its connection.
fn is_disconnect(result: i32) -> bool {
    match -result {
        // Data, a cancellation by a pause, or a transient error. Buffers are recycled before the
        // next submission.
        i32::MIN..0 | libc::ECANCELED | libc::ENOBUFS | libc::EINTR | libc::EAGAIN => false,
        _ => true,
    }
}
