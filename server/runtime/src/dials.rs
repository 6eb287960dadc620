//! Outgoing peer connection attempts, each with a timeout. One table per core, on its thread; must
//! be dropped after its ring.
//!
//! JUSTIFICATION: a connect passes the address of a socket address, and its timeout that of a
//! timespec, to the kernel.
#![allow(unsafe_code)]

use std::net::SocketAddr;
use std::os::fd::{AsFd, OwnedFd};

use base::machine::io::OsError;

use super::error::RuntimeError;
use super::limits::CONNECT_NS_MAX;
use super::ring::Ring;
use super::socket;
use super::token::{Completion, GENERATION_MASK, Kind, Target, Token};

/// The result of a connection attempt.
pub(crate) struct Dialed {
    pub attempt: u64,
    pub result: Result<OwnedFd, OsError>,
}

#[derive(Default)]
pub(crate) struct Dials {
    slots: Vec<Slot>,
    free: Vec<u32>,
    /// Connects that failed before submission.
    failed: Vec<Dialed>,
    /// This node's peer addresses.
    local_addresses: Vec<SocketAddr>,
}

#[derive(Default)]
struct Slot {
    generation: u32,
    dial: Option<Box<Dial>>,
}

/// On the heap: the kernel reads it until the connect has ended.
struct Dial {
    attempt: u64,
    fd: Option<OwnedFd>,
    target: Target,
    /// Outstanding completions of the connect and its timeout.
    pending_completions: u8,
}

impl Dials {
    pub(crate) fn from(local_addresses: Vec<SocketAddr>) -> Dials {
        Dials { local_addresses, ..Dials::default() }
    }

    /// Sets this node's peer addresses, to which outgoing sockets bind.
    pub(crate) fn set_local_addresses(&mut self, local_addresses: Vec<SocketAddr>) {
        self.local_addresses = local_addresses;
    }

    pub(crate) fn begin(
        &mut self,
        ring: &mut Ring,
        attempt: u64,
        address: SocketAddr,
    ) -> Result<(), RuntimeError> {
        let fd = match socket::to_peer(address, &self.local_addresses) {
            Ok(fd) => fd,
            Err(error) => {
                let result = Err(OsError(error.raw_os_error()));
                self.failed.push(Dialed { attempt, result });
                return Ok(());
            }
        };
        let index = self.free.pop().unwrap_or(self.slots.len() as u32);
        if index as usize == self.slots.len() {
            self.slots.push(Slot::default());
        }
        let slot = &mut self.slots[index as usize];
        let target = Target::new(address, CONNECT_NS_MAX);
        let dial = Dial { attempt, fd: Some(fd), target, pending_completions: 2 };
        let dial = slot.dial.insert(Box::new(dial));
        let Some(fd) = &dial.fd else { unreachable!("it was just given") };
        let token = |kind| Token::new(kind, slot.generation, index);
        // SAFETY: the target is in the box, which is neither changed nor freed before both
        // completions have come; the table outlives the ring.
        unsafe {
            ring.push_connect(
                fd.as_fd(),
                &dial.target,
                token(Kind::Connect),
                token(Kind::ConnectTimeout),
            )
        }
    }

    /// Handles a completion of a connect or its timeout. Returns the connect's result, if any.
    pub(crate) fn on_completion(&mut self, token: Token, completion: Completion) -> Option<Dialed> {
        let slot = &mut self.slots[token.index as usize];
        assert!(slot.generation & GENERATION_MASK == token.generation, "a late completion");
        let Some(dial) = &mut slot.dial else {
            unreachable!("a dial is there until its last completion");
        };
        dial.pending_completions -= 1;
        let mut dialed = None;
        if token.kind == Kind::Connect {
            let result = match (completion.result, dial.fd.take()) {
                (0.., Some(fd)) => Ok(fd),
                // The timeout cancels the connect.
                (error, _) if -error == libc::ECANCELED => Err(OsError(libc::ETIMEDOUT)),
                (error, _) => Err(OsError(-error)),
            };
            dialed = Some(Dialed { attempt: dial.attempt, result });
        }
        if dial.pending_completions == 0 {
            slot.dial = None;
            slot.generation = slot.generation.wrapping_add(1);
            self.free.push(token.index);
        }
        dialed
    }

    pub(crate) fn take_failed(&mut self) -> Vec<Dialed> {
        std::mem::take(&mut self.failed)
    }

    pub(crate) fn has_failed(&self) -> bool {
        !self.failed.is_empty()
    }

    /// Whether any connect is in flight.
    pub(crate) fn is_busy(&self) -> bool {
        self.slots.iter().any(|slot| slot.dial.is_some())
    }

    /// Cancels all connects at shutdown.
    pub(crate) fn cancel_all(&self, ring: &mut Ring) -> Result<(), RuntimeError> {
        for (index, slot) in self.slots.iter().enumerate() {
            if let Some(fd) = slot.dial.as_ref().and_then(|dial| dial.fd.as_ref()) {
                let target = Token::new(Kind::Connect, slot.generation, index as u32);
                ring.push_cancel(fd.as_fd(), target)?;
            }
        }
        Ok(())
    }
}
