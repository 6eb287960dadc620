//! Simulates an operator who splits the cluster's shards while faults are injected.

use std::io;
use std::path::Path;

use base::config::Config;
use base::directory::identity::Identity;
use base::machine::known_peers::KnownPeers;
use base::machine::split::SplitPlan;
use engine::hash::Hasher64;
use replication::checkpoint::FileOperation;
use replication::group::roster::Split;
use replication::log::BlockBuffer;
use server_core::mesh::members::MembershipChange;
use storage::newest::next_incarnation;
use storage::split::disk::{self, Step};
use storage::split::draft::{parent, write_checkpoints, write_log};

use super::plan::Trouble;
use super::world::{Event, World};
use crate::sim::disk::Disk;
use crate::sim::recovery::{identity_of, recover_disk_of};

const STEP_NS_MAX: u64 = 600_000_000;
const STEP_OPERATIONS: usize = 15;

/// A multiple for most seeds, which splits online.
pub(super) fn new_count(plan: &super::plan::Plan) -> u16 {
    match plan.seed % 3 {
        1 => plan.shards + 1 + (plan.seed % 4) as u16,
        _ => plan.shards * (2 + (plan.seed / 3 % 2) as u16),
    }
}

impl World {
    pub(super) fn splits_online(&self) -> bool {
        self.splits_into
            .is_some_and(|count| count > self.plan.shards && count.is_multiple_of(self.plan.shards))
    }

    /// Runs after each turn, and adopts what the node has stored and switched to.
    pub(super) fn note_online_split(&mut self, machine: usize) {
        let host = &mut self.machines[machine];
        let history = host.metadata.split_history();
        let Some(node) = host.node_mut() else { return };
        node.disk.splits = history;
        if let Some(count) = node.shard_count().filter(|count| *count != usize::from(host.shards()))
        {
            host.set_shards(count as u16);
            self.note_split(machine);
        }
    }

    /// The operator repeats the command until all nodes have the new shards.
    pub fn split(&mut self) {
        let Some(count) = self.splits_into else { return };
        let members = self.members();
        let has_split = |at: &usize| self.machines[*at].shards() == count;
        if !members.is_empty() && members.iter().all(has_split) {
            self.splits_into = None;
            return self.allow_operations(self.plan.operations / 2);
        }
        self.allow_operations(STEP_OPERATIONS);
        self.review_limit();
        let is_spread = self.roster().is_some_and(|roster| roster.layout.is_spread());
        if self.machines[0].config.cluster.is_none() {
            self.add(0, 0, crate::sim::node::QueuedInput::Members(MembershipChange::Split(count)));
        } else if is_spread || !self.plan.spreads || !self.splits_online() || self.calm {
            self.order(MembershipChange::Split(count));
        }
        let delay_ns = self.rng.below(STEP_NS_MAX);
        self.after(delay_ns, Event::Split);
    }

    /// Whether this fault may be injected now. A directory set aside during a split would keep its
    /// old shards.
    pub(crate) fn bears_in_split(&self, kind: Trouble) -> bool {
        self.splits_into.is_none()
            || !matches!(kind, Trouble::OldDirectory | Trouble::Rot | Trouble::Wipe)
    }

    /// Adopts the new shard count once the first node has split.
    pub(crate) fn note_split(&mut self, machine: usize) {
        let count = self.machines[machine].shards();
        if count > self.plan.shards {
            self.history.note(self.now_ns, || format!("there are {count} shards"));
            self.plan.shards = count;
            self.outcome.splits += 1;
            self.digests_before_split = self.digests.clone();
            // Indexes and terms begin anew after a restart, and go on after an online split.
            if self.machines[machine].metadata.split_history().last.is_none() {
                self.digests.clear();
                self.leaders.clear();
            }
        }
    }

    /// Runs after each turn. Random faults rarely hit the brief split, so this injects some.
    pub(crate) fn look_at_split(&mut self, machine: usize) {
        let host = &self.machines[machine];
        let first = host.node().and_then(|node| node.core(0).see().members(0));
        let one_in = match first.map(|members| members.roster.layout.split) {
            _ if self.calm || self.splits_into.is_none() => return,
            _ if self.plan.kinds == 0 => return,
            _ if host.node().is_some_and(|node| node.disk.splits.needs_parents) => 400,
            _ if host.node().is_some_and(|node| node.core(0).see().is_splitting()) => 300,
            Some(Split::Asked(_)) if self.splits_online() => 2000,
            Some(Split::Asked(_)) => 300,
            Some(Split::Decided(_)) => 40,
            _ => return,
        };
        if self.rng.below(one_in) == 0 {
            let victim = self.rng.below(self.machines.len() as u64) as usize;
            self.history.note(self.now_ns, || format!("node {} loses power", victim + 1));
            let downtime_ns = self.back_ns();
            self.stop(victim, true, downtime_ns);
        }
    }
}

/// Also notes the new directory's parent in `config`.
pub(super) fn split_node(
    config: &mut Config,
    mut old: Disk,
    plan: SplitPlan,
) -> Result<Disk, String> {
    let before = Identity { split: Some(plan.clone()), ..identity_of(config) };
    let recovered = recover_disk_of(config, &before, &mut old, Hasher64::new([1; 4]))?;
    let identity = Identity { shards: plan.shards.into(), ..identity_of(config) };
    let archive = &mut config.archive;
    let location = archive.is_on().then_some(&*archive.location);
    archive.policy.parent = parent(&before, &recovered.shards, location);
    let (mut new, folder) = (NewDisk::default(), Path::new(""));
    write_log(&mut new, folder, &identity, next_incarnation(&recovered.tails))
        .and_then(|()| {
            write_checkpoints(&mut new, folder, &identity, Some(&plan.members), recovered.shards)
        })
        .map_err(|error| error.to_string())?;
    for (name, bytes) in new.0 {
        if name.ends_with(".log") {
            let values = std::mem::take(&mut old).values;
            old.values = values;
            old.log(0).insert(1, bytes.into());
            continue;
        }
        let mut buffer = BlockBuffer::with_capacity(bytes.len());
        buffer.extend(&bytes);
        old.files.finish(0, &FileOperation::Create { name });
        old.files.finish(0, &FileOperation::Write { offset: 0, buffer });
        old.files.finish(0, &FileOperation::Sync);
    }
    Ok(old)
}

/// Names and bytes of files, in the order of their making.
#[derive(Default)]
struct NewDisk(Vec<(String, Vec<u8>)>);

impl disk::Disk for NewDisk {
    fn run(&mut self, step: Step) -> io::Result<()> {
        let name = step.path().file_name().unwrap_or_default().to_string_lossy().into_owned();
        match step {
            Step::Create(_) => self.0.push((name, Vec::new())),
            Step::Append(_, bytes) => {
                let file = self.0.iter_mut().find(|(file_name, _)| *file_name == name);
                file.ok_or(io::ErrorKind::NotFound)?.1.extend(bytes);
            }
            _ => {}
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests;
