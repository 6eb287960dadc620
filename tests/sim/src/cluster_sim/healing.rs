//! A node is lost for good, or a machine claims a living node's name, while the other faults go on.
//! The cluster must heal by itself, and never remove a copy that it still needs.

use base::config::healing::Healing;
use replication::group::NodeId;
use replication::group::roster::Duty;
use replication::ids::Index;
use server_core::mesh::members::MembershipChange;

use super::plan::{Plan, Trouble};
use super::world::{Event, World};

const PERIOD_NS: u64 = 50_000_000;
const DEAD_NODE_TIMEOUT_MS: u64 = 8_000;
/// The spare arrives, or the impostor gives up, this long after the start.
const WAIT_NS: u64 = 12_000_000_000;
/// Restarted nodes forget which member is a spare. An operator acts this long after the faults.
const OPERATOR_NS: u64 = 30_000_000_000;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Newcomer {
    /// Has the name of the lost node.
    Successor,
    /// Has a name of its own.
    Spare,
    /// Has the name of a node that keeps running.
    Impostor,
}

/// The loss or impersonation of one node, tracked until the cluster has dealt with it.
#[derive(Clone)]
pub struct Incident {
    victim: usize,
    kind: Newcomer,
    newcomer: Option<usize>,
    began_ns: u64,
    /// By shard: the victim's commit index at the start.
    committed: Vec<Index>,
    /// The machines and shards that lacked those entries even then.
    lagging: Vec<(usize, u16)>,
    /// The victim has been out of the leader's reach.
    was_unreachable: bool,
    is_being_removed: bool,
}

pub fn settings(plan: &Plan, machine: usize) -> Healing {
    let base =
        Healing { is_enabled: plan.heals, node_name: format!("m{machine}"), ..Healing::default() };
    match plan.loses_node {
        true => Healing { dead_node_timeout_ms: Some(DEAD_NODE_TIMEOUT_MS), ..base },
        false => base,
    }
}

impl World {
    /// A second lost directory could cost the majority, and the checks assume a fixed cluster size.
    pub(crate) fn allows_fault_with_loss(&self, kind: Trouble) -> bool {
        use Trouble::{Join, Move, OldDirectory, Remove, Rot, Wipe};
        !self.plan.loses_node || !matches!(kind, Join | Move | OldDirectory | Remove | Rot | Wipe)
    }

    pub(crate) fn drive_incident(&mut self) -> Result<(), String> {
        self.incident = match self.incident.take() {
            Some(mut incident) => {
                self.check_removal(&mut incident)?;
                self.is_healing = !self.advance(&mut incident);
                Some(incident)
            }
            None => self.begin_incident(),
        };
        if self.is_healing {
            // Keep the clients writing.
            if self.left == 0 && !self.calm {
                self.left = 2;
                self.wake_clients();
            }
            self.after(PERIOD_NS, Event::Incident);
        }
        Ok(())
    }

    fn begin_incident(&mut self) -> Option<Incident> {
        let victim = self.rng.below(self.plan.nodes) as usize;
        let leader = self.inspect(self.newest_leader()?, 0)?;
        let has_begun =
            |machine| self.inspect(machine, 0).is_some_and(|it| it.has_all_node_names());
        let is_ready = leader.roster().layout.is_spread() == self.plan.spreads;
        (is_ready && self.members().into_iter().all(has_begun)).then_some(())?;
        let committed =
            self.shards().map(|it| Some(self.inspect(victim, it)?.replica(it)?.committed));
        let committed: Vec<Index> = committed.collect::<Option<_>>()?;
        let mut lagging = Vec::new();
        for (shard, index) in self.shards().zip(&committed).filter(|_| !self.plan.spreads) {
            for machine in self.members() {
                if self.inspect(machine, shard)?.replica(shard)?.last < *index {
                    lagging.push((machine, shard));
                }
            }
        }
        let kinds = [Newcomer::Successor, Newcomer::Successor, Newcomer::Spare, Newcomer::Impostor];
        let kind = kinds[self.rng.below(4) as usize];
        if kind != Newcomer::Impostor {
            self.history.note(self.now_ns, || format!("node {} is lost", victim + 1));
            self.machines[victim].is_lost = true;
            self.stop(victim, true, 1);
        }
        let began_ns = self.now_ns;
        let was_unreachable = false;
        let is_being_removed = false;
        Some(Incident {
            victim,
            kind,
            newcomer: None,
            began_ns,
            committed,
            lagging,
            was_unreachable,
            is_being_removed,
        })
    }

    /// Returns whether the incident is over.
    fn advance(&mut self, incident: &mut Incident) -> bool {
        let Incident { victim, kind, newcomer, .. } = *incident;
        let Some(roster) = self.roster() else { return false };
        if roster.has_removed(node_of(victim)) {
            self.outcome.healed += 1;
            return true;
        }
        let has_waited = self.now_ns > incident.began_ns + WAIT_NS;
        // A learner that stays silent is removed too.
        let is_needed = newcomer.is_none_or(|machine| roster.has_removed(node_of(machine)));
        if is_needed && (kind != Newcomer::Spare || has_waited) {
            let machine = self.machines.len();
            self.add_machine();
            self.machines[machine].join_as(if kind == Newcomer::Spare { machine } else { victim });
            incident.newcomer = Some(machine);
        } else if kind == Newcomer::Impostor && has_waited {
            self.joining = None;
            return true;
        } else if kind == Newcomer::Spare && self.needs_operator(victim) {
            self.order(MembershipChange::Remove(node_of(victim)));
        }
        false
    }

    /// Replicas must be re-created without the operator in any case.
    fn needs_operator(&self, victim: usize) -> bool {
        let is_evacuated = |shard| {
            let mut views =
                self.members().into_iter().filter_map(|it| self.inspect(it, shard)?.members(shard));
            views.any(|members| !members.is_vacant && !members.contains(node_of(victim)))
        };
        self.calm
            && self.now_ns > self.calm_since_ns + OPERATOR_NS
            && self.plan.only != Some(Trouble::PartitionsEnd)
            && (!self.plan.spreads || self.shards().skip(1).all(is_evacuated))
    }

    fn check_removal(&self, incident: &mut Incident) -> Result<(), String> {
        let (victim, node) = (incident.victim, node_of(incident.victim));
        let reaches_victim = |it| {
            it == victim || self.inspect(it, 0).is_some_and(|leader| leader.is_peer_alive(node))
        };
        let Some(roster) = self.roster() else { return Ok(()) };
        if roster.get(node).is_some_and(|member| member.duty != Duty::Leaving) {
            incident.was_unreachable |= !self.newest_leader().is_some_and(reaches_victim);
            return Ok(());
        }
        if std::mem::replace(&mut incident.is_being_removed, true) {
            return Ok(());
        }
        if incident.kind == Newcomer::Impostor && !incident.was_unreachable {
            return Err(format!("node {} is removed although it was always heard", node.0));
        }
        for (shard, committed) in self.shards().zip(&incident.committed) {
            // The disk of a node that is down cannot be inspected.
            let has_copy = |machine: &usize| match self.inspect(*machine, shard) {
                Some(core) => {
                    core.replica(shard).is_some_and(|it| it.last >= *committed)
                        && core.members(shard).is_some_and(|it| !it.is_vacant)
                }
                None => self.joining != Some(*machine),
            };
            let copies =
                (0..self.machines.len()).filter(|it| *it != victim).filter(has_copy).count();
            let wanted = if self.plan.spreads { 3 } else { self.plan.nodes as usize };
            // Healing replaces the victim's copy. It does not wait for one that never existed.
            let never_made = incident.lagging.iter().filter(|it| it.1 == shard && !has_copy(&it.0));
            if copies + never_made.count() < wanted {
                return Err(format!(
                    "node {} is removed with {copies} copies of shard {shard}",
                    node.0
                ));
            }
        }
        Ok(())
    }
}

fn node_of(machine: usize) -> NodeId {
    NodeId(machine as u64 + 1)
}
