//! Simulates an operator who enables per-shard leaders, moves shards, and returns to one leader.

use base::config::cluster::NODES_MAX;
use engine::rng::Rng;
use engine::slot::{shard_of_slot, slot_of};
use replication::group::roster::{Duty, Leaders, Roster};
use replication::group::{Members, NodeId};
use server_core::core::view::Inspection;
use server_core::mesh::members::MembershipChange;
use server_core::replica::shard::ReplicaState;

use super::world::{Event, World};

const PERIOD_NS: u64 = 500_000_000;
/// Shards move one at a time, and an interrupted checkpoint transfer times out after 20 s.
const PLACED_NS_MAX: u64 = 120_000_000_000;

/// What the operator wants.
pub struct Operator {
    rng: Rng,
    wants_single_leader: bool,
    /// Random commands have ended; the operator only pursues its goal.
    is_steady: bool,
}

impl Operator {
    pub fn new(seed: u64) -> Operator {
        Operator { rng: Rng::new(seed ^ 0x5B2E_AD00), wants_single_leader: false, is_steady: false }
    }
}

impl World {
    /// Takes one step of the operator, and schedules the next.
    pub fn operate(&mut self) {
        if self.splits_into.is_some() && !self.splits_online() {
            return self.after(PERIOD_NS, Event::Operate);
        }
        let (shards, machines) = (u64::from(self.plan.shards), self.machines.len() as u64);
        let layout = self.roster().map(|roster| roster.layout).unwrap_or_default();
        let excess_node = self.roster().and_then(|roster| Some(roster.nodes.get(NODES_MAX)?.node));
        let Operator { rng, wants_single_leader, is_steady } = &mut self.operator;
        let acts_randomly = !self.calm && !*is_steady;
        let is_reached = *wants_single_leader == (layout.leaders == Leaders::Together);
        *wants_single_leader ^= acts_randomly
            && is_reached
            && rng.below(if *wants_single_leader { 2 } else { 12 }) == 0;
        let shard = rng.below(shards) as u16;
        let [from, to] = [(); 2].map(|()| NodeId(1 + rng.below(machines)));
        let command = match (layout.is_spread(), rng.below(8)) {
            (true, _) if *wants_single_leader && *is_steady && excess_node.is_some() => {
                excess_node.map(MembershipChange::Remove)
            }
            (true, _) if *wants_single_leader && usize::from(layout.replicas) < NODES_MAX => {
                Some(MembershipChange::Spread(NODES_MAX as u8))
            }
            _ if *wants_single_leader => Some(MembershipChange::Together),
            (false, _) => Some(MembershipChange::Spread(3)),
            _ if !acts_randomly => (!layout.is_balanced).then_some(MembershipChange::Balance(true)),
            (true, 0) => Some(MembershipChange::Spread(3 + u8::from(rng.below(4) == 0))),
            (true, 1) => Some(MembershipChange::Balance(rng.below(2) == 0)),
            (true, 2 | 3) => Some(MembershipChange::MoveShard { shard, from: None, to }),
            (true, _) => Some(MembershipChange::MoveShard { shard, from: Some(from), to }),
        };
        let delay_ns = rng.below(PERIOD_NS);
        let is_done =
            command == Some(MembershipChange::Together) && layout.leaders == Leaders::Together;
        self.outcome.spread += usize::from(layout.is_spread());
        command.into_iter().filter(|_| !is_done).for_each(|command| self.order(command));
        self.after(delay_ns, Event::Operate);
    }

    pub fn roster(&self) -> Option<&Roster> {
        Some(self.inspect(self.newest_leader()?, 0)?.roster())
    }

    pub fn inspect(&self, machine: usize, shard: u16) -> Option<Inspection<'_>> {
        let machine = &self.machines[machine];
        Some(machine.node()?.core(machine.home_of(shard)).see())
    }

    /// The operator spreads the leaders, and leaves the rest to the balancer.
    pub(crate) fn keep_spread(&mut self) {
        self.operator.is_steady = true;
        self.operator.wants_single_leader = false;
    }

    /// After the faults: awaits placement and reads all shards, repeats that after a full restart,
    /// then returns to one leader.
    pub(crate) fn end_spread(&mut self) -> Result<(), String> {
        self.keep_spread();
        for has_restarted in [false, true] {
            self.run_until(PLACED_NS_MAX, "shards in their places", World::is_placed)?;
            let leases_valid_ns = self.history.leases_hold_ns();
            self.run_until(PLACED_NS_MAX, "leases", |world| world.now_ns >= leases_valid_ns)?;
            self.audit_slots()?;
            self.await_archive()?;
            if !has_restarted {
                let replicas =
                    self.members().into_iter().flat_map(|at| self.shards().map(move |it| (at, it)));
                let vacant = replicas
                    .filter(|(at, it)| self.members_at(*at, *it).is_some_and(|it| it.is_vacant));
                self.outcome.vacant += vacant.count();
                self.start_all_again()?;
            }
        }
        self.operator.wants_single_leader = true;
        self.run_until(PLACED_NS_MAX, "leaders together", |world| {
            world.roster().is_some_and(|roster| roster.layout.leaders == Leaders::Together)
        })
    }

    /// Spreads the leaders after all other checks, and leaves them so.
    pub(super) fn spread_again(&mut self) -> Result<(), String> {
        self.keep_spread();
        self.run_until(PLACED_NS_MAX, "shards in their places again", World::is_placed)
    }

    /// The machines that vote in a shard's group, according to its newest leader.
    pub(super) fn voters_of(&self, shard: u16) -> Vec<usize> {
        let leader = self.leaders.range((shard, 0)..(shard + 1, 0)).next_back();
        let members = leader.and_then(|(_, machine)| self.members_at(*machine, shard));
        members.iter().flat_map(|it| &it.voters).map(|node| node.0 as usize - 1).collect()
    }

    fn members_at(&self, machine: usize, shard: u16) -> Option<&Members> {
        self.inspect(machine, shard)?.members(shard)
    }

    /// Whether membership is stable and each shard is placed as the roster specifies.
    pub(crate) fn is_placed(&self) -> bool {
        let Some(roster) =
            self.roster().filter(|it| it.layout.is_spread() && it.layout.is_balanced)
        else {
            return false;
        };
        let none_leaving = roster.nodes.iter().all(|member| member.duty != Duty::Leaving);
        let is_full = roster.nodes.len() >= NODES_MAX;
        none_leaving
            && (self.joining.is_none() || is_full)
            && self.to_replace == 0
            && self.shards().all(|shard| self.is_shard_placed(roster, shard).is_some())
    }

    /// `Some` if the shard's replicas are equal, and no other node has its data.
    fn is_shard_placed(&self, roster: &Roster, shard: u16) -> Option<()> {
        let machines = self.members();
        let serves = |machine: &usize| {
            let replica = self.inspect(*machine, shard).and_then(|it| it.replica(shard));
            replica.is_some_and(|replica| matches!(replica.standing, ReplicaState::Serving { .. }))
        };
        let leader = self.inspect(machines.iter().copied().find(serves)?, shard)?;
        let (members, last) = (leader.members(shard)?, leader.replica(shard)?.last);
        let wanted = if shard == 0 {
            machines.len()
        } else {
            machines.len().min(roster.layout.replicas.into())
        };
        let is_moving = self.inspect(self.newest_leader()?, 0)?.is_moving(shard);
        let is_complete = members.voters.len() == wanted && members.learners.is_empty();
        (is_complete && members.roster == *roster && !is_moving).then_some(())?;
        machines.iter().try_for_each(|machine| {
            let core = self.inspect(*machine, shard)?;
            let replica = core.replica(shard)?;
            match members.contains(NodeId(*machine as u64 + 1)) {
                true => replica.applied == last && !core.members(shard)?.is_vacant,
                false => replica.last.0 == 0 || core.members(shard)?.is_vacant,
            }
            .then_some(())
        })
    }
}

/// Adds hash tags for spread leaders: one pair's keys share a slot, as do the tally's.
pub(crate) fn with_tags(words: &str) -> String {
    let tag = |word: &str| match word {
        "a1" | "b1" => format!("{{pair}}{word}"),
        _ => word.replace("tally:", "{tally}:"),
    };
    let commands = words.split(';').map(|it| it.split(' ').map(tag).collect::<Vec<_>>().join(" "));
    commands.collect::<Vec<_>>().join(";")
}

/// A hash tag of the shard.
pub(super) fn key_in(shard: u16, shards: u16) -> String {
    let is_inside =
        |key: &String| shard_of_slot(slot_of(key.as_bytes()), shards.into()) == usize::from(shard);
    (0..).map(|number| format!("{{{number}}}")).find(is_inside).expect("each shard has keys")
}
