//! Long turns: a core is paused within a turn while it uses its processor. This file stands in for
//! the watcher's thread and connections, and runs its real judgement (ADR 108).

use base::machine::busy::TurnWatch;

use super::machine::Machine;
use super::world::World;

pub(super) struct LongTurn {
    until_ns: u64,
    watch: TurnWatch,
}

impl World {
    /// Returns the time until the pause ends, or until the watcher first samples it.
    pub(super) fn begin_pause(&mut self, machine: usize, core: u16, pause_ns: u64) -> u64 {
        let host = &mut self.machines[machine];
        if !std::mem::take(&mut host.is_next_pause_busy) {
            return pause_ns;
        }
        let long_turn = LongTurn { until_ns: self.now_ns + pause_ns, watch: TurnWatch::default() };
        host.long_turns.insert(core, long_turn);
        pause_ns.min(sample_period_ns(host))
    }

    /// Takes a sample. Returns the time until the next one, or `None` if the pause is over.
    pub(super) fn watch_long_turn(
        &mut self,
        machine: usize,
        core: u16,
        began_ns: u64,
    ) -> Option<u64> {
        let (now_ns, host) = (self.now_ns, &mut self.machines[machine]);
        let mut long_turn = host.long_turns.remove(&core).filter(|it| now_ns < it.until_ns)?;
        let is_busy = host.paused_until_ns <= now_ns
            && long_turn.watch.is_busy(host.local_ns(now_ns), Some((began_ns, now_ns)));
        let pause_ns = sample_period_ns(host).min(long_turn.until_ns - now_ns);
        host.long_turns.insert(core, long_turn);
        if let Some(node) = host.node().filter(|_| is_busy) {
            node.shared.busy_nodes.record_long_turn(core, host.local_ns(now_ns));
            self.send_busy_notices(machine);
        }
        Some(pause_ns)
    }

    fn send_busy_notices(&self, from: usize) {
        let Some(sender) = self.machines[from].node() else { return };
        let audience = sender.shared.busy_nodes.audience().into_values().map(Machine::at);
        let is_reachable = |to: &usize| {
            !self.wires.cut.contains(&(from, *to)) && !self.wires.cut.contains(&(*to, from))
        };
        for receiver in audience.filter(is_reachable).chain([from]).map(|it| &self.machines[it]) {
            if let Some(node) = receiver.node() {
                node.shared
                    .busy_nodes
                    .record_notice(from as u64 + 1, receiver.local_ns(self.now_ns));
            }
        }
    }
}

fn sample_period_ns(machine: &Machine) -> u64 {
    TurnWatch::sample_period_ns(machine.config.election_timeout_ns())
}

#[cfg(test)]
mod tests {
    use faults::Fault;

    use super::super::bounds::{MS, leader, others};
    use super::super::plan::Plan;
    use super::super::scripted::{check_scene, on_seeds, quiet_plan};
    use super::*;
    use crate::sim::client::Reply;
    use crate::sim::node::QueuedInput;

    fn pause(world: &mut World, machine: usize, core: u16, ms: u64, is_busy: bool) {
        let host = &mut world.machines[machine];
        host.stops_in_turn_ns = ms * MS;
        host.is_next_pause_busy = is_busy;
        let core = core % host.cores();
        world.schedule_turn(machine, core, world.now_ns);
    }

    /// The nodes have between one and four cores, so messages may pass through a busy one.
    fn cluster(seed: u64) -> Result<World, String> {
        let cores = if seed.is_multiple_of(3) { 1 } else { 4 };
        World::with_leader(Plan { shards: 4, cores, ..quiet_plan(seed) })
    }

    fn long_turns_only_delay(seed: u64) -> Result<(), String> {
        let mut world = cluster(seed)?;
        let (first, terms) = (leader(&world), world.leaders.len());
        let clients = [first, others(first)[0]].map(|machine| world.open_client(machine));
        for (core, machines) in (0..).zip([vec![first], others(first), vec![first], vec![0, 1, 2]])
        {
            for machine in machines {
                pause(&mut world, machine, core, 4_000, true);
            }
            world.pass_time(MS)?;
            clients.iter().try_for_each(|client| world.send_commands(*client, "SET a 1"))?;
            world.pass_time(4_500 * MS)?;
            if world.leaders.len() != terms {
                return Err("a long turn has caused an election".into());
            }
            clients.iter().try_for_each(|client| world.await_ok(*client))?;
        }
        Ok(())
    }

    #[test]
    fn long_turn_at_any_node_causes_no_election() {
        let run = || on_seeds(9, long_turns_only_delay);
        run().unwrap();
        let result = Fault::BusyNoticesIgnored.plant_in(run);
        assert!(result.as_ref().is_err_and(|it| it.contains("caused an election")), "{result:?}");
    }

    #[test]
    fn leader_with_a_core_that_hangs_or_never_ends_its_turn_is_replaced() {
        let scene = |seed| {
            let mut world = cluster(seed)?;
            let (first, is_busy) = (leader(&world), seed >= 12);
            let clients = others(first).into_iter().map(|it| world.open_client(it));
            let clients = Vec::from_iter(clients);
            pause(&mut world, first, seed as u16 / 3, 60_000, is_busy);
            world.pass_time(if is_busy { 6_800 } else { 1_800 } * MS)?;
            for client in clients {
                world.send_commands(client, "MSET a 1 b 2 c 3 d 4")?;
                world.pass_time(100 * MS)?;
                if !matches!(world.take_reply(client)?, Some(Reply::Simple(_))) {
                    return Err(format!("no other node serves{}", world.sight()));
                }
            }
            Ok(())
        };
        check_scene(18, scene, Fault::HungCoreAwaited, "no other node serves");
    }

    #[test]
    fn busy_follower_delays_a_failover_only_by_its_long_turns() {
        let scene = |seed| {
            let mut world = cluster(seed)?;
            let first = leader(&world);
            let [busy, other] = others(first)[..] else { unreachable!("there are three nodes") };
            let client = world.open_client(other);
            world.run_ok(client, "SET a 1")?;
            let timeout_ms = world.plan.election_timeout_ms;
            for round in 0..8 {
                pause(&mut world, busy, seed as u16 / 3, timeout_ms / 2, true);
                if round == 1 {
                    world.cut_off(first);
                    world.send_commands(client, "MSET a 1 b 2 c 3 d 4")?;
                }
                world.pass_time(timeout_ms * 5 / 6 * MS)?;
            }
            match world.take_reply(client)? {
                Some(Reply::Simple(_)) => Ok(()),
                _ => Err(format!("no other node serves{}", world.sight())),
            }
        };
        check_scene(12, scene, Fault::OwnTurnExcusesLeader, "no other node serves");
    }

    #[test]
    fn shutdown_during_a_long_turn_hands_over_afterwards() {
        let scene = |seed| {
            let mut world = cluster(seed)?;
            let first = leader(&world);
            let client = world.open_client(others(first)[0]);
            world.run_ok(client, "SET a 1")?;
            pause(&mut world, first, seed as u16, 3_000, true);
            world.pass_time(700 * MS)?;
            // The log has no outcome of SCRIPT FLUSH, so only a hand-over keeps this client.
            world.send_commands(client, "MSET a 1 b 2 c 3 d 4; SCRIPT FLUSH")?;
            world.add_to_all(first, || QueuedInput::Shutdown);
            world.await_ok(client)?;
            world.next_reply(client)?;
            let clients = others(first).into_iter().map(|it| world.open_client(it));
            Vec::from_iter(clients).into_iter().try_for_each(|it| {
                (0..100).try_for_each(|_| world.run_ok(it, "MSET a 1 b 2 c 3 d 4"))
            })
        };
        check_scene(12, scene, Fault::LongTurnEndsHandover, "client");
    }

    #[test]
    fn repeated_long_turns_delay_a_failing_hand_over_within_a_bound() {
        let scene = |seed| {
            let mut world = cluster(seed)?;
            let first = leader(&world);
            let (target, bystander) = (others(first)[0], others(first)[1]);
            let [operator, client] = [first; 2].map(|machine| world.open_client(machine));
            let address = world.machines[target].address();
            world.cut_off(target);
            world.run_ok(client, "SET a 1")?;
            world.run_ok(operator, &format!("FAILOVER TO {} {}", address.ip(), address.port()))?;
            world.pass_time(10 * MS)?;
            world.send_commands(client, "SET a 2")?;
            for waited_ms in (0..7_000).step_by(20) {
                world.send_busy_notices(bystander);
                world.pass_time(20 * MS)?;
                if world.take_reply(client)?.is_some() {
                    assert!(waited_ms > 5_000, "the hand-over has not waited: {waited_ms} ms");
                    return Ok(());
                }
            }
            Err("the command is still held".into())
        };
        check_scene(3, scene, Fault::HandoverDelayUnlimited, "still held");
    }
}
