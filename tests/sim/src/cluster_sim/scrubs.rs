//! Stands in for the thread that rereads a running node's files (ADR 118). The node must rewrite
//! what is damaged, and once it reports that it has, it must be able to start.
//!
//! A node rereads its value files by itself, and must get the damaged values from other nodes.

use base::directory::orders::VerifyOrder;
use base::limits::FILE_CHECK_NS;
use base::machine::file_watch::NeededFile;
use engine::keyspace::digest::try_digest_of_shard;
use engine::rng::Rng;
use engine::tier::Mode;
use storage::checkpoints::CheckpointDirectory;

use super::machine::State;
use super::world::World;
use crate::sim::disk::{Disk, LogSource};
use crate::sim::node::{Node, identity_of};

/// A new checkpoint may have to wait for a failed one, which is retried within ten seconds.
const ROUNDS_MAX: usize = 20;
const POLL_NS: u64 = 500_000_000;
const POLLS_MAX: usize = 120;
/// The damaged node cannot apply these to values that it has on its disk.
const EDITS: &str = "APPEND r0 x; INCR c0; RPUSH l0 1; RENAME r1 r2";

impl World {
    /// Reports each damaged file that the node needs. Returns whether the node is sound.
    pub(super) fn scrub(&mut self, machine: usize) -> bool {
        let State::Up(node) = &mut self.machines[machine].state else { return false };
        let Some(watch) = node.disk.watch.clone() else { return false };
        let config = node.core(0).see().config().clone();
        let mut is_sound = !watch.has_damage();
        for core in &watch.cores {
            let files = &mut *core.files();
            for file in &files.needed {
                if let Some(fault) = find_fault(&mut node.disk, &config, file) {
                    files.damaged.push((file.clone(), fault));
                    self.outcome.damage_found += 1;
                    is_sound = false;
                }
            }
        }
        is_sound
    }

    /// Call this after the faults. The logs of cores that a node no longer has are not watched.
    pub(super) fn await_repairs(&mut self) -> Result<(), String> {
        for machine in self.members() {
            let host = &self.machines[machine];
            let is_watched = |disk: &Disk| disk.is_watched && disk.log_count() <= host.cores();
            if !host.is_rotten || !host.node().is_some_and(|node| is_watched(&node.disk)) {
                continue;
            }
            let mut rounds = 0..ROUNDS_MAX;
            while !self.machines[machine].is_repaired {
                rounds.next().ok_or(format!("node {} keeps damaged files", machine + 1))?;
                // The cores list their files anew in this time, on the slowest clock too.
                self.run_for(FILE_CHECK_NS * 5 / 4)?;
                self.machines[machine].is_repaired = self.scrub(machine);
            }
        }
        Ok(())
    }

    /// Call this after all other checks. In some runs with value files, it damages all those of one
    /// node, which must then become equal to the leader again. Returns whether it has done so.
    pub(super) fn check_damaged_values(&mut self) -> Result<bool, String> {
        let (rng, members) = (&mut Rng::new(self.plan.seed ^ 0xDA3A_6ED0), self.voters());
        let (Some(leader), 3..) = (self.newest_leader(), members.len()) else { return Ok(false) };
        let machine = members[rng.below(members.len() as u64) as usize];
        let host = &mut self.machines[machine];
        let is_scrubbed = |node: &&Node| {
            let tiering = &node.core(0).see().config().tiering;
            let has_values = node.disk.values.state().files.values().any(|it| !it.is_empty());
            has_values && tiering.mode != Mode::No && tiering.scrub_period_s > 0
        };
        let is_chosen = !self.plan.archive_mistakes && rng.below(2) == 0;
        let Some(node) = host.node().filter(is_scrubbed).filter(|_| is_chosen) else {
            return Ok(false);
        };
        node.disk.values.state().files.values_mut().flatten().for_each(|byte| *byte ^= 0x55);
        host.has_damaged_values = true;
        self.history.note(self.now_ns, || format!("the values of node {} rot", machine + 1));
        let writer = self.open_client(leader);
        self.send_commands(writer, EDITS)?;
        let other = members.into_iter().find(|it| *it != machine).unwrap_or(leader);
        for _ in 0..POLLS_MAX {
            self.pass_time(POLL_NS)?;
            let state = |machine, shard| {
                let (index, data) = self.inspect(machine, shard)?.memory(shard)?;
                Some((index, try_digest_of_shard(data).ok()?))
            };
            let is_equal =
                |shard| state(machine, shard).is_some_and(|it| Some(it) == state(other, shard));
            if self.shards().all(is_equal) {
                return Ok(true);
            }
        }
        Err(format!("node {} keeps damaged values{}", machine + 1, self.sight()))
    }
}

/// A file that is gone is no finding, as for the server's thread.
fn find_fault(disk: &mut Disk, config: &base::config::Config, file: &NeededFile) -> Option<String> {
    match file {
        &NeededFile::Checkpoint(shard, index) => {
            let order = VerifyOrder {
                shard,
                index,
                is_received: false,
                cluster: identity_of(config).cluster,
                keyring: config.encryption.keyring.clone(),
                directory: config.dir.clone(),
            };
            let source = disk.files.open(&order.file_name()).ok()?;
            order.verify(source).err().map(|error| error.to_string())
        }
        NeededFile::Segment(it) => {
            let log =
                Some(disk.log(it.identity.core)).filter(|log| log.contains_key(&it.number))?;
            it.find_fault(&mut LogSource(log))
        }
    }
}
