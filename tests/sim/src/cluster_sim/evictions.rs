//! Accepts an eviction only if the simulator has itself measured the documented cause: the shards
//! that the node leads fill their share of `maxmemory`. With tiering, only fixed memory counts.

use std::collections::BTreeMap;

use base::limits::MEMORY_STEP_BYTES_MIN;
use engine::keyspace::Shard;
use engine::tier::{Mode, Tiering};
use server_core::replica::shard::ReplicaState;

use super::machine::Machine;
use super::world::World;
use crate::features::Feature;
use crate::sim::node::Node;

/// By machine and shard, what held when the shard was last seen at its home core.
#[derive(Default)]
pub(super) struct Evictions(BTreeMap<(usize, u16), Sighting>);

#[derive(Clone, Copy)]
struct Sighting {
    evicted_keys: u64,
    data_bytes: usize,
    limit_bytes: u64,
    /// Without tiering, all memory counts.
    lacks_tiering: bool,
    /// The node's memory after the turn in which the shard was then lent.
    node_bytes_at_loan: Option<u64>,
}

impl World {
    /// Call after each turn of the core, with its `maxmemory` before that turn.
    pub(super) fn check_evictions(
        &mut self,
        machine: usize,
        core: u16,
        limit_before: u64,
    ) -> Result<(), String> {
        let host = &self.machines[machine];
        let Some(node) = host.node().filter(|_| self.plan.features.has(Feature::Eviction)) else {
            return Ok(());
        };
        let (mut has_evicted, mut last_key_bytes) = (false, 0);
        // CONFIG SET may have raised the limit later in the turn.
        let limit_after = node.core(core).see().config().maxmemory_bytes;
        let lower =
            |limit: u64, earlier: u64| if earlier == 0 { limit } else { limit.min(earlier) };
        let mut limit_bytes = lower(limit_after, limit_before);
        let lacks_tiering = node.core(core).see().config().tiering.mode == Mode::No;
        let mut counts_all = lacks_tiering;
        let mut node_bytes = used_bytes(node);
        for id in (0..host.shards()).filter(|it| host.home_of(*it) == core) {
            let Some(shard) = node.core(core).see().shard(id) else {
                if let Some(sighting) = self.evictions.0.get_mut(&(machine, id)) {
                    sighting.node_bytes_at_loan.get_or_insert(used_bytes(node));
                }
                continue;
            };
            let after = Sighting {
                evicted_keys: shard.stats.evicted,
                data_bytes: shard.data_bytes(),
                limit_bytes: limit_after,
                lacks_tiering,
                node_bytes_at_loan: None,
            };
            let before = self.evictions.0.insert((machine, id), after).unwrap_or(after);
            if before.evicted_keys < after.evicted_keys {
                // A shard that is lent right after an eviction is seen only when it returns.
                has_evicted = true;
                limit_bytes = lower(limit_bytes, before.limit_bytes);
                counts_all |= before.lacks_tiering;
                node_bytes = node_bytes.max(before.node_bytes_at_loan.unwrap_or(0));
            }
            // One large key, such as a stream, may have been the whole cause.
            if before.evicted_keys + 1 == after.evicted_keys {
                let key_bytes = before.data_bytes.saturating_sub(after.data_bytes);
                last_key_bytes = last_key_bytes.max(key_bytes as u64);
            }
        }
        if !has_evicted || node.shard_count() != Some(host.shards().into()) {
            return Ok(());
        }
        // A shard counts from some moment between its election and its first command.
        let measure = |includes_elected| {
            let (led_bytes, share) = measure(host, node, core, limit_bytes, includes_elected)?;
            Some((if counts_all { node_bytes } else { led_bytes }, share))
        };
        // Other cores report their memory late, and may evict at the same time.
        let view_error_bytes = 2 * u64::from(node.cores()) * MEMORY_STEP_BYTES_MIN;
        let is_full = |(counted, share): (u64, u64)| {
            counted + last_key_bytes + view_error_bytes >= share / 4 * 3
        };
        match measure(false).zip(measure(true)) {
            Some((serving @ (counted_bytes, share_bytes), led))
                if !is_full(serving) && !is_full(led) =>
            {
                Err(format!(
                    "node {} evicts without cause: {counted_bytes} bytes count, of {share_bytes}",
                    machine + 1
                ))
            }
            _ => Ok(()),
        }
    }
}

/// The memory of a node's led shards, and their share of the limit. `None` while one is on loan.
fn measure(
    host: &Machine,
    node: &Node,
    core: u16,
    limit_bytes: u64,
    includes_elected: bool,
) -> Option<(u64, u64)> {
    let config = node.core(core).see().config();
    let (mut led_count, mut counted_bytes) = (0, 0);
    for id in 0..host.shards() {
        let owner = node.core(host.home_of(id)).see();
        let is_led = match owner.replica(id).map(|it| it.standing) {
            None | Some(ReplicaState::Serving { .. }) => true,
            Some(ReplicaState::Elected { .. }) => includes_elected,
            Some(_) => false,
        };
        if is_led {
            led_count += 1;
            counted_bytes += fixed_bytes(owner.shard(id)?, &config.tiering);
        }
    }
    Some((counted_bytes, limit_bytes * led_count / u64::from(host.shards())))
}

fn used_bytes(node: &Node) -> u64 {
    (0..node.cores()).map(|core| node.core(core).see().memory_use().used_bytes).sum()
}

fn fixed_bytes(shard: &Shard, tiering: &Tiering) -> u64 {
    let resident = shard.entries().filter(|(_, entry)| !entry.is_cold());
    let movable_bytes: usize = resident.map(|(_, entry)| tiering.footprint(entry).1).sum();
    shard.memory_bytes().saturating_sub(movable_bytes + shard.garbage_bytes()) as u64
}

#[cfg(test)]
mod tests {
    use faults::Fault;
    use server_core::mesh::members::MembershipChange;

    use super::super::bounds::MS;
    use super::super::plan::Plan;
    use super::super::regressions::serving_machine;
    use super::super::scripted::{check_scene, quiet_plan};
    use super::super::spread::key_in;
    use super::*;
    use crate::sim::client::Reply;

    const SHARDS: u16 = 6;

    #[test]
    fn large_shard_loses_no_key_when_its_leader_changes() {
        let scene = |seed| {
            let cores = 1 + seed as u16 % 2;
            let plan = Plan { shards: SHARDS, cores, redirects: true, ..quiet_plan(seed) };
            let mut world = World::with_leader(plan)?;
            world.order(MembershipChange::Spread(3));
            world.run_until(20_000 * MS, "spread leaders", World::is_placed)?;
            world.pass_time(3_000 * MS)?;
            let order = |world: &mut World, command: &str| {
                let operator = world.open_client(serving_machine(world, 0).ok_or("no leader")?);
                world.run_command(operator, command)?;
                world.pass_time(1_500 * MS)
            };
            order(&mut world, "NODES BALANCE OFF")?;
            (0..SHARDS).try_for_each(|it| order(&mut world, &format!("NODES LEAD {it} 1")))?;
            let writer = world.open_client(0);
            let tag = key_in(1, SHARDS);
            let value = "v".repeat(4000);
            (0..1200).try_for_each(|it| world.run_ok(writer, &format!("SET {tag}{it} {value}")))?;
            order(&mut world, "CONFIG SET maxmemory 6mb maxmemory-policy allkeys-lru")?;
            world.pass_time(3_000 * MS)?;
            order(&mut world, "NODES LEAD 1 2")?;
            world.pass_time(3_000 * MS)?;
            let reader = world.open_client(1);
            match world.run_command(reader, "DBSIZE")? {
                Reply::Integer(1200) => Ok(()),
                other => Err(format!("keys were evicted: {other:?}")),
            }
        };
        check_scene(2, scene, Fault::MovedShardEvicts, "keys were evicted");
    }
}
