//! Simulates an operator's membership changes through the current leader: machines join with an
//! empty disk, are removed while still running, and are drained.

use base::config::cluster::{Cluster, NODES_MAX};
use replication::group::roster::{Duty, Roster, RosterEntry};
use replication::group::{NodeId, Role};
use server_core::mesh::members::MembershipChange;

use super::machine::Machine;
use super::world::{Event, World};
use crate::sim::node::QueuedInput;

/// Includes removed machines.
const MACHINES_MAX: usize = 12;
const RETRY_NS_MAX: u64 = 200_000_000;

impl World {
    /// The members, according to the newest leader of shard 0.
    pub fn members(&self) -> Vec<usize> {
        let newest = self.newest_leader().and_then(|machine| self.machines[machine].node());
        let Some(node) = newest else { return Vec::new() };
        let nodes = node.core(0).see().roster().nodes.iter();
        nodes.map(|member| member.node.0 as usize - 1).collect()
    }

    /// The members that are not read replicas.
    pub(crate) fn voters(&self) -> Vec<usize> {
        let mut members = self.members();
        members.retain(|machine| !self.is_read_replica(*machine));
        members
    }

    /// According to the newest leader of shard 0.
    pub(crate) fn is_read_replica(&self, machine: usize) -> bool {
        self.roster().is_some_and(|roster| roster.is_read_replica(NodeId(machine as u64 + 1)))
    }

    pub(crate) fn newest_leader(&self) -> Option<usize> {
        let term = |machine: &Machine| {
            let replica = machine.node()?.core(0).see().replica(0)?;
            (replica.role == Role::Leader && machine.shards() == self.plan.shards)
                .then_some((replica.term, machine.number))
        };
        self.machines.iter().filter_map(term).max().map(|(_, number)| number)
    }

    /// A new machine asks to join until it gets a node ID.
    pub(crate) fn begin_join(&mut self) {
        let is_full = self.members().len() + 1 >= NODES_MAX;
        if self.joining.is_some() || is_full || self.machines.len() >= MACHINES_MAX {
            return;
        }
        self.add_machine();
    }

    pub(crate) fn add_machine(&mut self) {
        let number = self.machines.len();
        self.machines.push(Machine::new(
            number,
            &self.plan,
            self.roomy,
            &self.hosts,
            &mut self.rng,
        ));
        if self.calm {
            self.machines[number].enlarge_disk();
        }
        self.joining = Some(number);
        self.upgrade_new(number);
        self.after(1, Event::Admit);
    }

    pub(crate) fn on_admit(&mut self) -> Result<(), String> {
        let Some(number) = self.joining else { return Ok(()) };
        let directory = self.machines[number].directory();
        let welcomes = self.machines.iter().filter_map(|it| Some((it.shards(), it.node()?)));
        let welcome =
            welcomes.filter_map(|it| Some((it.1.core(0).see().welcome(directory)?, it.0)));
        if let Some((cluster, shards)) = { welcome }.next() {
            self.machines[number].set_shards(shards);
            if cluster.node != NodeId(number as u64 + 1) {
                return Err(format!("machine {number} got the number {:?}", cluster.node));
            }
            let config = &mut self.machines[number].config;
            // Keep the configured host names.
            let names =
                config.cluster.take().map(|configured| configured.names).unwrap_or_default();
            config.cluster = Some(Cluster { names, ..cluster });
            self.joining = None;
            self.outcome.joined += 1;
            return self.boot(number);
        }
        let address = self.machines[number].address();
        let is_read_replica = self.plan.has_read_replica && number as u64 == self.plan.nodes;
        self.order(MembershipChange::Add { address, directory, is_read_replica });
        let delay_ns = self.rng.below(RETRY_NS_MAX);
        self.after(delay_ns, Event::Admit);
        Ok(())
    }

    pub(crate) fn remove_member(&mut self, machine: usize) {
        let members = self.members();
        // Keep enough replicas, and a majority of uncorrupted ones.
        let all_intact = self.machines.iter().all(|machine| !machine.is_rotten);
        // A node still joining would rejoin with an ID that does not match its machine.
        let has_joined = members.contains(&machine) && self.joining != Some(machine);
        if all_intact && self.voters().len() > 2 && has_joined {
            self.outcome.removed += 1;
            self.order(MembershipChange::Remove(NodeId(machine as u64 + 1)));
        }
    }

    /// Restarts a node at a new address, or all nodes if they have host names (without names that
    /// needs an operator). Skips a sole member, which has no peer to find it.
    pub(crate) fn move_member(&mut self, machine: usize) {
        let members = self.members();
        let has_peers = members.len() > 1 && members.contains(&machine);
        let can_be_found = || self.are_addresses_known() && self.knows_a_peer(machine, &members);
        if !has_peers || !self.plan.named && !can_be_found() {
            return;
        }
        self.outcome.moves += 1;
        let all = self.plan.named && self.rng.below(2) == 0;
        for machine in members.into_iter().filter(|member| all || *member == machine) {
            let downtime_ns = self.back_ns();
            self.stop(machine, false, downtime_ns);
            self.machines[machine].move_on();
        }
    }

    /// Whether the newest leader knows every node's current address.
    fn are_addresses_known(&self) -> bool {
        let newest = self.newest_leader().and_then(|machine| self.machines[machine].node());
        newest.is_some_and(|node| self.has_current_addresses(node.core(0).see().roster()))
    }

    /// Whether a node could call a peer from a new address. It cannot if it has missed the moves of
    /// all its peers, and then nobody knows where anybody is.
    fn knows_a_peer(&self, machine: usize, members: &[usize]) -> bool {
        // What the node has only heard from others is lost with its restart.
        let roster = self.inspect(machine, 0).and_then(|it| Some(&it.members(0)?.roster));
        members.iter().filter(|peer| **peer != machine).any(|peer| {
            let listed = roster.and_then(|roster| roster.get(NodeId(*peer as u64 + 1)));
            let peer = &self.machines[*peer];
            !peer.has_moved() || listed.is_some_and(|it| it.address == peer.address())
        })
    }

    fn has_current_addresses(&self, roster: &Roster) -> bool {
        let address_of = |member: &RosterEntry| self.machines[member.node.0 as usize - 1].address();
        roster.nodes.iter().all(|member| member.address == address_of(member))
    }

    pub(crate) fn drain_member(&mut self, machine: usize) {
        self.outcome.drained += 1;
        let node = NodeId(machine as u64 + 1);
        let undrains = self.rng.below(2) == 0;
        self.order(if undrains {
            MembershipChange::Undrain(node)
        } else if self.is_read_replica(machine) {
            MembershipChange::Promote(node)
        } else {
            MembershipChange::Drain(node)
        });
    }

    /// Sends a membership command to the newest leader, if there is one.
    pub fn order(&mut self, command: MembershipChange) {
        if let Some(leader) = self.newest_leader() {
            self.history.note(self.now_ns, || match command {
                MembershipChange::Add { address, .. } => {
                    format!("node {} is told to add {address}", leader + 1)
                }
                command => format!("node {} is told: {command:?}", leader + 1),
            });
            self.add(leader, 0, QueuedInput::Members(command));
        }
    }

    /// Whether no membership change is pending, all addresses are current, and all members agree.
    pub(crate) fn are_members_settled(&self) -> bool {
        let members = self.members();
        let Some(first) = members.first().and_then(|machine| self.machines[*machine].node()) else {
            return false;
        };
        let Some(goal) = first.core(0).see().members(0) else { return false };
        let full = members.len() >= NODES_MAX;
        let settled = (self.joining.is_none() || full)
            && self.to_replace == 0
            && !self.is_growing
            // A read replica never counts as joining, and the leader lists it with some delay.
            && goal.roster.nodes.len() == members.len()
            && goal.joining().next().is_none()
            && self.has_current_addresses(&goal.roster)
            && goal.roster.nodes.iter().all(|member| member.duty != Duty::Leaving);
        settled
            && members.iter().all(|machine| {
                let Some(node) = self.machines[*machine].node() else { return false };
                let host = &self.machines[*machine];
                let group_members = |shard| node.core(host.home_of(shard)).see().members(shard);
                self.shards()
                    .all(|shard| group_members(shard).is_some_and(|group| group.is_as(goal)))
            })
    }
}

#[cfg(test)]
mod tests {
    use faults::Fault;

    use super::super::bounds::MS;
    use super::super::plan::Plan;
    use super::super::scripted::{check_scene, quiet_plan};
    use super::*;

    /// How many of the machine's groups have this many voters.
    fn groups_with(world: &World, machine: usize, voters: usize) -> usize {
        let host = &world.machines[machine];
        let members = |shard| host.node()?.core(host.home_of(shard)).see().members(shard);
        world.shards().filter_map(members).filter(|it| it.voters.len() == voters).count()
    }

    /// The last voter loses power as soon as the other knows of its removal, or after it is gone.
    fn shrink_to_one_voter(seed: u64) -> Result<(), String> {
        let plan = Plan { nodes: 3, kinds: 0, operations: 20, ..super::super::tests::plan(seed) };
        let mut world = World::new(Plan { shards: 3, cores: 2, buggify: false, ..plan })?;
        world.run_until(20_000 * MS, "the operations", |world| world.left == 0)?;
        world.run_for(2_000 * MS)?;
        let last = world.newest_leader().ok_or("no leader")?;
        let [first, second] = [1, 2].map(|step| (last + step) % 3);
        for (removed, voters) in [(first, 2), (second, 1)] {
            world.run_for(500 * MS)?;
            world.order(MembershipChange::Remove(NodeId(removed as u64 + 1)));
            world.run_until(5_000 * MS, "a removal", |it| groups_with(it, last, voters) == 3)?;
        }
        if seed.is_multiple_of(2) {
            world.machines[last].disk_stands_until_ns = world.now_ns + 200 * MS;
        } else {
            world.stop(second, false, 1_000_000 * MS);
        }
        world.run_for(100 * MS)?;
        world.stop(last, true, 200 * MS);
        world.run_until(15_000 * MS, "one voter", |world| groups_with(world, last, 1) == 3)
    }

    /// A follower without a link to the leader knows a new member only from gossip.
    #[test]
    fn all_cores_of_a_lagging_node_follow_the_move_of_a_new_member() {
        let scene = |seed| {
            let plan = Plan { shards: 2, cores: 2, named: false, ..quiet_plan(seed) };
            let mut world = World::with_leader(plan)?;
            let leader = world.newest_leader().ok_or("no leader")?;
            let lagging = (leader + 1) % 3;
            world.wires.cut = [(leader, lagging), (lagging, leader)].into();
            let has_address = |world: &World| {
                let address = world.machines[3].address();
                let node = world.machines[lagging].node().expect("it keeps running");
                (0..node.cores())
                    .all(|it| node.core(it).see().address_of(NodeId(4)) == Some(address))
            };
            world.add_machine();
            world.run_until(20_000 * MS, "the first address", has_address)?;
            // Otherwise the third node would take over, and bring the roster up to date.
            let third = (leader + 2) % 3;
            world.wires.cut.extend([(third, lagging), (lagging, third)]);
            world.stop(3, false, 100 * MS);
            world.machines[3].move_on();
            world.run_until(20_000 * MS, "the new address", has_address)
        };
        check_scene(4, scene, Fault::NewMemberMoveIgnored, "the new address");
    }

    #[test]
    fn the_last_voter_restarts_without_the_removed_one() {
        for seed in 0..12 {
            assert_eq!(shrink_to_one_voter(seed), Ok(()), "seed {seed}");
        }
    }
}
