//! Submits and cancels the operations on one connection's socket.
//!
//! JUSTIFICATION: operations lend buffers to the ring; there is no safe way to do that.
#![allow(unsafe_code)]

use std::os::fd::AsFd;

use base::machine::io::{ConnId, Input, Machine, OsError};

use super::{Receive, SendState, Slot};
use crate::error::RuntimeError;
use crate::limits::{FILL_BYTES_MAX, SCATTERED_PART_BYTES, SEND_PART_BYTES, SINGLE_RECEIVES};
use crate::ring::Ring;
use crate::token::{GENERATION_MASK, Kind, Token};

impl Slot {
    pub(super) fn is_closing_or_moving(&self) -> bool {
        self.closing || self.handover.is_some()
    }

    pub(super) fn in_flight(&self) -> bool {
        matches!(self.send, SendState::Quick | SendState::InFlight) || self.receive != Receive::Idle
    }

    /// Checks the token's generation: a slot is freed only after its last completion.
    pub(super) fn assert_generation(&self, token: Token) {
        assert!(
            self.fd.is_some() && self.generation & GENERATION_MASK == token.generation,
            "a completion outlived its connection"
        );
    }

    pub(super) fn arm_receive(&mut self, ring: &mut Ring, index: u32) -> Result<(), RuntimeError> {
        if self.receive != Receive::Idle
            || self.paused
            || self.receive_ended
            || self.is_closing_or_moving()
        {
            return Ok(());
        }
        let Some(fd) = &self.fd else { return Ok(()) };
        self.receive = Receive::Armed;
        // The descriptor stays open until the operation has ended.
        let token = Token::new(Kind::Receive, self.generation, index);
        match ring.uring().filter(|_| self.single_receives_left > 0) {
            Some(ring) => {
                self.single_receives_left -= 1;
                ring.push_single_receive(fd.as_fd(), token)
            }
            None => ring.push_receive(fd.as_fd(), token),
        }
    }

    /// Receives the rest of a long argument directly into the machine's buffer, once no other
    /// receive is in flight.
    #[cold]
    pub(super) fn receive_long_arg<M: Machine>(
        &mut self,
        ring: &mut Ring,
        machine: &mut M,
        conn: ConnId,
    ) -> Result<(), RuntimeError> {
        let Some(uring) = ring.uring() else { return Ok(()) };
        if self.paused || self.receive_ended || !machine.awaits_long_word(conn) {
            return Ok(());
        }
        self.single_receives_left = SINGLE_RECEIVES;
        if self.receive != Receive::Idle {
            return self.cancel_receive(ring, conn.index);
        }
        let (Some(fd), Some((buffer, expected_bytes))) = (&self.fd, machine.lend_buffer(conn))
        else {
            return Ok(());
        };
        let spare = self.direct_buffer.insert(buffer).spare_capacity_mut();
        let len = spare.len().min(FILL_BYTES_MAX);
        let len = if expected_bytes > 0 { len.min(expected_bytes) } else { len };
        assert!(len > 0, "a receive of nothing would look like the end");
        self.receive = Receive::Armed;
        let token = Token::new(Kind::Receive, self.generation, conn.index);
        // SAFETY: `direct_buffer` is taken only on completion, and the table outlives the ring.
        unsafe { uring.push_fill(fd.as_fd(), &mut spare[..len], expected_bytes > 0, token) }
    }

    pub(super) fn cancel_receive(
        &mut self,
        ring: &mut Ring,
        index: u32,
    ) -> Result<(), RuntimeError> {
        if self.receive != Receive::Armed {
            return Ok(());
        }
        self.receive = Receive::Cancelling;
        self.cancel(ring, Kind::Receive, index)
    }

    pub(super) fn cancel(
        &self,
        ring: &mut Ring,
        kind: Kind,
        index: u32,
    ) -> Result<(), RuntimeError> {
        let Some(fd) = &self.fd else { return Ok(()) };
        ring.push_cancel(fd.as_fd(), Token::new(kind, self.generation, index))
    }

    pub(super) fn end_receive<M: Machine>(
        &mut self,
        machine: &mut M,
        conn: ConnId,
        error: Option<OsError>,
    ) {
        self.receive_ended = true;
        machine.on_input(Input::ReceiveEnded { conn, error });
    }

    pub(super) fn shutdown_write(&self) {
        if let Some(fd) = &self.fd {
            // Fails if disconnected, which the receive reports.
            let _ = rustix::net::shutdown(fd, rustix::net::Shutdown::Write);
        }
    }

    pub(super) fn take_outgoing(&mut self) -> Vec<u8> {
        self.send = SendState::Idle;
        if self.shutdown_after_send {
            self.shutdown_write();
        }
        match self.scattered.take() {
            Some(scattered) => scattered.bytes.buffer,
            None => std::mem::take(&mut self.outgoing),
        }
    }

    pub(super) fn part_bytes(&self) -> usize {
        if self.scattered.is_some() { SCATTERED_PART_BYTES } else { SEND_PART_BYTES }
    }

    pub(super) fn outgoing_bytes(&self) -> usize {
        self.scattered.as_ref().map_or(self.outgoing.len(), |scattered| scattered.bytes.len())
    }

    pub(super) fn submit_send(&mut self, ring: &mut Ring, index: u32) -> Result<(), RuntimeError> {
        let Some(fd) = &self.fd else { return Ok(()) };
        let range = self.sent_bytes..self.outgoing_bytes().min(self.sent_bytes + self.part_bytes());
        let token = Token::new(Kind::Send, self.generation, index);
        let is_quick = self.send == SendState::Quick;
        let part = match (&mut self.scattered, ring.uring()) {
            (None, _) => &self.outgoing[range],
            (Some(scattered), None) => scattered.bytes.parts_in(range).next().unwrap_or_default(),
            (Some(scattered), Some(ring)) => {
                let message = scattered.message(range);
                // SAFETY: as below; the message stays in its box.
                return unsafe { ring.push_message(fd.as_fd(), message, is_quick, token) };
            }
        };
        // SAFETY: the bytes are neither changed nor freed while a send is in flight, and moving the
        // slot does not move them; the table outlives the ring.
        unsafe { ring.push_send(fd.as_fd(), part, is_quick, token) }
    }
}
