//! The listening sockets of one core: accepts connections, and retries after errors. Must be
//! dropped after its ring.
//!
//! JUSTIFICATION: accept answers with a bare descriptor.
#![allow(unsafe_code)]

use std::net::SocketAddr;
use std::os::fd::{AsFd, FromRawFd, OwnedFd};

use base::machine::io::Port;

use super::config::Config;
use super::error::RuntimeError;
use super::limits::ACCEPT_BACKOFF_NS;
use super::ring::Ring;
use super::shared::CoreId;
use super::socket::{self, AcceptFailure, CoreListeners};
use super::timer;
use super::token::{Completion, Kind, Token};

pub(crate) struct Listeners {
    core: CoreId,
    list: Vec<Listener>,
    /// Ports on which only this core accepts.
    exclusive_ports: Vec<u16>,
    /// When to retry accepting after running out of descriptors.
    retry_ns: Option<u64>,
}

struct Listener {
    port: Port,
    fd: OwnedFd,
    armed: bool,
}

impl Listeners {
    pub(crate) fn new(config: &Config, core: CoreId, listeners: CoreListeners) -> Self {
        let list = listeners.into_iter();
        let list = list.map(|(port, fd)| Listener { port, fd, armed: false }).collect();
        let core_addresses = config.core_listen.iter().filter(|(owner, _)| *owner == core);
        let exclusive_ports = core_addresses.map(|(_, address)| address.port()).collect();
        Self { core, list, exclusive_ports, retry_ns: None }
    }

    /// Whether only this core accepts on `port`.
    pub(crate) fn is_own_port(&self, port: u16) -> bool {
        self.exclusive_ports.contains(&port)
    }

    /// Opens the peer port if it is not open yet. A failure does not affect clients.
    pub(crate) fn listen_to_nodes(&mut self, addresses: &[SocketAddr]) {
        if self.list.iter().any(|listener| listener.port == Port::Peer) {
            return;
        }
        let listen = |address: &SocketAddr| {
            socket::listen_to_nodes(*address).map(|fd| Listener {
                port: Port::Peer,
                fd,
                armed: false,
            })
        };
        match addresses.iter().map(listen).collect::<Result<Vec<_>, _>>() {
            Ok(listeners) => self.list.extend(listeners),
            Err(error) => tracing::error!(
                core = self.core.0,
                "cannot listen for peers on {addresses:?}: {error}. Repeat quoring-ctl grow"
            ),
        }
    }

    /// Starts accepting on each idle listener.
    pub(crate) fn arm(&mut self, ring: &mut Ring) -> Result<(), RuntimeError> {
        for (index, listener) in self.list.iter_mut().enumerate() {
            if std::mem::replace(&mut listener.armed, true) {
                continue;
            }
            // The listener stays open until the core ends.
            ring.push_accept(listener.fd.as_fd(), Token::new(Kind::Accept, 0, index as u32))?;
        }
        Ok(())
    }

    pub(crate) fn cancel(&self, ring: &mut Ring) -> Result<(), RuntimeError> {
        for (index, listener) in self.list.iter().enumerate() {
            if listener.armed {
                let target = Token::new(Kind::Accept, 0, index as u32);
                ring.push_cancel(listener.fd.as_fd(), target)?;
            }
        }
        Ok(())
    }

    /// Applies to clients accepted from now on.
    pub(crate) fn set_keepalive(&self, seconds: u32) {
        for listener in self.list.iter().filter(|listener| listener.port == Port::Client) {
            if let Err(error) = socket::set_keepalive_of_clients(&listener.fd, seconds) {
                tracing::error!(
                    core = self.core.0, seconds, %error,
                    "cannot set tcp-keepalive; dead clients may go unnoticed"
                );
            }
        }
    }

    pub(crate) fn is_armed(&self) -> bool {
        self.list.iter().any(|listener| listener.armed)
    }

    pub(crate) fn retry_ns(&self) -> Option<u64> {
        self.retry_ns
    }

    /// Whether a retry is due; clears it if so.
    pub(crate) fn take_due(&mut self) -> bool {
        self.retry_ns.take_if(|at| *at <= timer::monotonic_ns()).is_some()
    }

    /// Whether listeners that have ended may be armed again.
    pub(crate) fn may_arm(&self) -> bool {
        self.retry_ns.is_none()
    }

    /// An accept completed: a new connection, or none after a transient failure.
    pub(crate) fn on_accept(
        &mut self,
        index: usize,
        completion: Completion,
    ) -> Result<Option<(Port, OwnedFd)>, RuntimeError> {
        let listener = &mut self.list[index];
        if !completion.more() {
            listener.armed = false;
        }
        if completion.result >= 0 {
            // SAFETY: accept just made it and nothing else owns it.
            let fd = unsafe { OwnedFd::from_raw_fd(completion.result) };
            return Ok(Some((listener.port, fd)));
        }
        let error = std::io::Error::from_raw_os_error(-completion.result);
        match socket::judge_accept(-completion.result) {
            AcceptFailure::Again => Ok(None),
            AcceptFailure::Later => {
                tracing::warn!(core = self.core.0, %error, "cannot accept a connection; retrying");
                self.retry_ns = Some(timer::monotonic_ns() + ACCEPT_BACKOFF_NS);
                Ok(None)
            }
            AcceptFailure::Fatal => Err(RuntimeError::Accept { error }),
        }
    }
}
