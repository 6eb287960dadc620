//! Clients whose commands and replies are written and read as text, and a fault-free cluster for
//! tests.

use harness::client::encode;

use super::client::Client;
use super::wires::End;
use super::world::World;
#[cfg(test)]
use super::{bounds::MS, plan::Plan, tests::plan};
use crate::sim::client::{Reply, parse};
use crate::sim::node::QueuedInput;

#[cfg(test)]
pub(crate) const TIMEOUT_NS: u64 = 20_000 * MS;

/// Three nodes with one shard and one core, without random clients or faults.
#[cfg(test)]
pub(crate) fn quiet_plan(seed: u64) -> Plan {
    Plan { nodes: 3, shards: 1, cores: 1, clients: 0, operations: 0, kinds: 0, ..plan(seed) }
}

impl World {
    /// Lets exactly this time pass.
    pub(super) fn pass_time(&mut self, ns: u64) -> Result<(), String> {
        self.run_to(self.now_ns + ns)
    }

    /// Connects a new client, which never times out or reconnects.
    pub(super) fn open_client(&mut self, machine: usize) -> usize {
        let mut client = Client::listener();
        client.listens = false;
        client.machine = machine;
        client.transcript = Some(Vec::new());
        self.clients.push(client);
        assert!(self.connect_client(self.clients.len() - 1), "the node runs");
        self.clients.len() - 1
    }

    /// Sends commands that are separated by `; `, without network delay.
    pub(super) fn send_commands(&mut self, client: usize, commands: &str) -> Result<(), String> {
        let wire = self.clients[client].wire.and_then(|wire| self.wires.get_mut(wire));
        let Some(End::Node { machine, conn, .. }) = wire.map(|wire| wire.ends[1]) else {
            return Err(format!("client {client} is disconnected"));
        };
        let bytes = commands.split("; ").flat_map(|it| encode(&it.split(' ').collect::<Vec<_>>()));
        self.add_for(machine, conn, QueuedInput::Received(conn, bytes.collect()));
        Ok(())
    }

    /// The client's next reply, if it has arrived.
    pub(super) fn take_reply(&mut self, client: usize) -> Result<Option<Reply>, String> {
        let transcript = self.clients[client].transcript.as_mut();
        let transcript = transcript.expect("`open_client` made the client");
        let Some((reply, len)) = parse(transcript)? else { return Ok(None) };
        transcript.drain(..len);
        Ok(Some(reply))
    }
}

#[cfg(test)]
impl World {
    /// A cluster whose first election is over.
    pub(super) fn with_leader(plan: Plan) -> Result<World, String> {
        let mut world = World::new(plan)?;
        world.run_until(TIMEOUT_NS, "a leader", |world| world.newest_leader().is_some())?;
        world.pass_time(4 * plan.election_timeout_ms * MS)?;
        Ok(world)
    }

    /// Waits for the client's next reply.
    pub(super) fn next_reply(&mut self, client: usize) -> Result<Reply, String> {
        let until_ns = self.now_ns + TIMEOUT_NS;
        loop {
            if let Some(reply) = self.take_reply(client)? {
                return Ok(reply);
            }
            if self.clients[client].wire.is_none() {
                return Err(format!("client {client} is disconnected"));
            }
            if self.now_ns > until_ns {
                return Err(format!("client {client} gets no reply"));
            }
            self.step()?;
        }
    }

    pub(super) fn run_command(&mut self, client: usize, command: &str) -> Result<Reply, String> {
        self.send_commands(client, command)?;
        self.next_reply(client)
    }

    /// Waits for the next reply, which must be OK.
    pub(super) fn await_ok(&mut self, client: usize) -> Result<(), String> {
        match self.next_reply(client)? {
            Reply::Simple(text) if text == "OK" => Ok(()),
            other => Err(format!("client {client} gets {other:?}")),
        }
    }

    pub(super) fn run_ok(&mut self, client: usize, command: &str) -> Result<(), String> {
        self.send_commands(client, command)?;
        self.await_ok(client)
    }

    /// Cuts a machine off from all others, in both directions.
    pub(super) fn cut_off(&mut self, machine: usize) {
        let others = (0..self.machines.len()).filter(|other| *other != machine);
        self.wires.cut = others.flat_map(|other| [(machine, other), (other, machine)]).collect();
    }
}

/// Runs a scenario on the first `count` seeds.
#[cfg(test)]
pub(crate) fn on_seeds(count: u64, scenario: fn(u64) -> Result<(), String>) -> Result<(), String> {
    (0..count).try_for_each(|seed| scenario(seed).map_err(|error| format!("seed {seed}: {error}")))
}

/// A scenario must pass on the first `count` seeds, and fail as expected with the fault planted.
#[cfg(test)]
#[track_caller]
pub(crate) fn check_scene(
    count: u64,
    scenario: fn(u64) -> Result<(), String>,
    fault: faults::Fault,
    expected: &str,
) {
    on_seeds(count, scenario).unwrap();
    let result = fault.plant_in(|| on_seeds(count, scenario));
    assert!(result.as_ref().is_err_and(|it| it.contains(expected)), "{fault:?}: {result:?}");
}
