//! New connections of a core: accepted, dialed, or handed over by another core.

use std::os::fd::OwnedFd;
use std::sync::atomic::Ordering;

use base::machine::io::{ConnId, Input, MovedClient, Port};
use base::placement::{ActiveCores, client_cores};

use super::{Driver, Drives};
use crate::dials::Dialed;
use crate::error::RuntimeError;
use crate::mesh::{Handover, Packet};
use crate::socket;
use crate::token::Completion;

impl<M: Drives> Driver<M> {
    pub(super) fn on_accept(
        &mut self,
        index: usize,
        completion: Completion,
    ) -> Result<(), RuntimeError> {
        if let Some((port, fd)) = self.listeners.on_accept(index, completion)?
            && !self.draining
            && let Ok((peer, local)) = socket::ends(&fd)
        {
            let handover = Handover { fd, port, peer, local, bytes: Vec::new() };
            match port {
                Port::Client => self.assign_client(handover)?,
                Port::Peer => self.open(handover)?,
            }
        }
        if self.listeners.may_arm() { self.arm_accepts() } else { Ok(()) }
    }

    pub(super) fn on_dialed(&mut self, dialed: Dialed) -> Result<(), RuntimeError> {
        let Dialed { attempt, result } = dialed;
        let result = match result {
            Ok(fd) => Ok(self.add_connection(fd, Port::Peer)?),
            Err(error) => Err(error),
        };
        self.state.machine.on_input(Input::Connected { attempt, result });
        Ok(())
    }

    /// Assigns a new client to the least loaded of the cores that the machine names. Clients of a
    /// per-core port stay on that core.
    fn assign_client(&mut self, client: Handover) -> Result<(), RuntimeError> {
        let clients = |core: usize| self.shared.bells[core].clients.load(Ordering::Relaxed);
        let local_core = usize::from(self.core.0);
        let total = self.shared.bells.len();
        let cores =
            self.state.machine.cores_for_clients().unwrap_or(ActiveCores::new(total, total));
        let target = match self.listeners.is_own_port(client.local.port()) {
            true => local_core,
            false => client_cores(cores.count())
                .map(|group| usize::from(cores.core_of_group(group)))
                .min_by_key(|core| clients(*core))
                .unwrap_or(local_core),
        };
        self.shared.bells[target].clients.fetch_add(1, Ordering::Relaxed);
        if target == local_core {
            return self.open(client);
        }
        self.state.mesh.send(target, Packet::Connection(client));
        Ok(())
    }

    pub(super) fn open(&mut self, handover: Handover) -> Result<(), RuntimeError> {
        let Handover { fd, port, peer, local, bytes } = handover;
        let conn = self.add_connection(fd, port)?;
        let moved = MovedClient::decode(&bytes).filter(|_| port == Port::Client);
        match moved {
            Some((client_id, _)) => self.state.machine.on_client_moved(conn, client_id),
            None => self.state.machine.on_input(Input::Accepted { conn, port, peer, local }),
        }
        let bytes = moved.map_or(&bytes[..], |(_, input)| input);
        if !bytes.is_empty() {
            self.state.machine.on_input(Input::Received { conn, bytes });
        }
        Ok(())
    }

    fn add_connection(&mut self, fd: OwnedFd, port: Port) -> Result<ConnId, RuntimeError> {
        let conn = self.connections.open(&mut self.ring, fd, port)?;
        // Indexes are reused, so the highest one shows how many connections were open at once.
        self.buffers.provide_for(conn.index as usize + 1);
        Ok(conn)
    }

    /// Sends connections with no operation left in flight to their target cores.
    pub(super) fn send_handovers(&mut self) {
        for (to, handover) in self.connections.take_handed() {
            if handover.port == Port::Client {
                self.shared.bells[usize::from(to)].clients.fetch_add(1, Ordering::Relaxed);
            }
            self.state.mesh.send(usize::from(to), Packet::Connection(handover));
        }
    }
}
