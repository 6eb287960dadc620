//! Checks progress while a fault lasts: a connected majority must serve, and every command must end
//! at every node, although its client has no timeout.
//!
//! The fault cuts links in one or both directions, and may delay the others. A machine that loses
//! all its links has vanished for the others. As in Linux, links then time out, whereas tunnels
//! with unsent data never do.

use engine::rng::Rng;

use super::plan::Plan;
use super::spread::key_in;
use super::wires::End;
use super::world::{Event, World};
use crate::sim::client::Reply;

const MS: u64 = 1_000_000;
/// `TCP_USER_TIMEOUT` of a link. Until then a node may hear a leader that does not hear it.
const LINK_TIMEOUT_NS: u64 = 5_000 * MS;
/// A command waits this long for a leader. The rest is for the detection of its silence.
const LEADER_WAIT_NS: u64 = 3_500 * MS;
const PROBE_PERIOD_NS: u64 = 50 * MS;

/// A client that writes again and again, and reconnects to the same machine.
struct Prober<'a> {
    machine: usize,
    command: &'a str,
    client: Option<usize>,
    asked_ns: Option<u64>,
}

impl World {
    /// Call in a healthy cluster, after all other checks.
    pub(super) fn check_random_lasting_fault(&mut self) -> Result<(), String> {
        let Plan { only, kinds, archive_mistakes, seed, .. } = self.plan;
        let mut members = self.voters();
        if only.is_some() || kinds == 0 || archive_mistakes || members.len() < 3 {
            return Ok(());
        }
        let rng = &mut Rng::new(seed ^ 0x1A57_1265);
        if self.plan.spreads && rng.below(4) > 0 {
            self.spread_again()?;
        }
        (1..members.len()).for_each(|at| members.swap(at, rng.below(at as u64 + 1) as usize));
        // The connected majority includes a majority of the probed shard's voters.
        let shard = rng.below(self.plan.shards.into()) as u16;
        let voters = self.voters_of(shard);
        let own = Vec::from_iter(members.iter().copied().filter(|it| voters.contains(it)));
        members.sort_by_key(|machine| !own[..own.len() / 2 + 1].contains(machine));
        let (majority, minority) = members.split_at(members.len() / 2 + 1);
        let (is_total, mut cut) = (rng.below(3) == 0, Vec::new());
        for (at, one) in minority.iter().enumerate() {
            for other in majority.iter().chain(&minority[..at]) {
                let directions = [(*one, *other), (*other, *one)];
                cut.extend_from_slice(match rng.below(6) {
                    choice if is_total || choice < 2 => &directions,
                    2 => &directions[..1],
                    3 => &directions[1..],
                    _ => &[],
                });
            }
        }
        let restarted = match rng.below(3) {
            0 => None,
            1 => self.newest_leader(),
            _ => Some(members[0]),
        };
        let (outcome, downtime_ns) = (self.outcome, rng.below(3_000 * MS));
        if rng.below(3) == 0 {
            // The round trip stays below half an election timeout.
            self.peer_distance_ns = rng.below(self.timeouts.now_ms * MS / 4);
        }
        self.probe_lasting_fault(shard, &cut, restarted, downtime_ns)?;
        self.outcome = outcome;
        Ok(())
    }

    /// As [`World::probe_lasting_fault`] with the first shard.
    #[cfg(test)]
    pub(super) fn check_lasting_fault(
        &mut self,
        cut: &[(usize, usize)],
        restarted: Option<usize>,
        downtime_ns: u64,
    ) -> Result<u64, String> {
        self.probe_lasting_fault(0, cut, restarted, downtime_ns)
    }

    /// Cuts these links for good, and kills one machine, which returns after `downtime_ns`. Returns
    /// the longest time without a write to the shard, counted from that return.
    fn probe_lasting_fault(
        &mut self,
        shard: u16,
        cut: &[(usize, usize)],
        restarted: Option<usize>,
        downtime_ns: u64,
    ) -> Result<u64, String> {
        let command = &format!("SET {}probe 1", key_in(shard, self.plan.shards));
        let prober = |machine| Prober { machine, command, client: None, asked_ns: None };
        let mut members = self.members();
        if members.is_empty() {
            members.extend(0..self.plan.nodes as usize);
        }
        let mut probers: Vec<Prober<'_>> = members.into_iter().map(prober).collect();
        let timeout_ns = self.timeouts.now_ms * MS;
        let service_ns_max = LINK_TIMEOUT_NS + 20 * timeout_ns;
        let reply_ns_max = LINK_TIMEOUT_NS + LEADER_WAIT_NS + (6 * timeout_ns).max(1_500 * MS);
        for _ in 0..4 {
            self.probe(&mut probers, reply_ns_max)?;
        }
        self.history.note(self.now_ns, || format!("cut for good, counted from 0: {cut:?}"));
        self.cut_for_good(cut);
        if let Some(machine) = restarted {
            self.stop(machine, false, downtime_ns);
        }
        let mut served_ns = self.now_ns + restarted.map_or(0, |_| downtime_ns);
        let (until_ns, mut longest_ns) = (served_ns + LINK_TIMEOUT_NS, 0);
        let mut waiting_since_ns = 0;
        while waiting_since_ns < until_ns || served_ns < until_ns {
            longest_ns = longest_ns.max(self.now_ns.saturating_sub(served_ns));
            if self.probe(&mut probers, reply_ns_max)? {
                served_ns = served_ns.max(self.now_ns);
            } else if longest_ns > service_ns_max && self.is_isolated(shard) {
                return Ok(longest_ns);
            } else if longest_ns > service_ns_max {
                let (waited_ms, sight) = (longest_ns / MS, self.sight());
                return Err(format!(
                    "a connected majority has served no write for {waited_ms} ms, with the cuts \
                     {cut:?}{sight}"
                ));
            }
            let asked_ns = probers.iter().filter_map(|prober| prober.asked_ns);
            waiting_since_ns = asked_ns.min().unwrap_or(self.now_ns);
        }
        Ok(longest_ns)
    }

    /// Whether the leader of shard 0 has kept its majority, and reaches no voter that could lead
    /// this spread shard. Such a voter refuses writes, since its users may be outdated.
    fn is_isolated(&self, shard: u16) -> bool {
        let Some(first) = self.newest_leader() else { return false };
        let are_linked = |one: usize, other: usize| {
            [(one, other), (other, one)].iter().all(|it| !self.wires.cut.contains(it))
        };
        let has_majority = |machine: usize, voters: &[usize]| {
            voters.iter().filter(|it| are_linked(machine, **it)).count() > voters.len() / 2
        };
        let voters = self.voters_of(shard);
        self.sees_spread_leaders(first)
            && has_majority(first, &self.voters_of(0))
            && !voters.iter().any(|it| are_linked(first, *it) && has_majority(*it, &voters))
    }

    pub(super) fn cut_for_good(&mut self, cut: &[(usize, usize)]) {
        self.wires.cut = cut.iter().copied().collect();
        for wire in self.wires.cut_ones() {
            let Some(ends) = self.wires.get_mut(wire).map(|wire| wire.ends) else { continue };
            let is_tunnel = |end: &End| match end {
                End::Node { machine, conn, .. } => {
                    self.machines[*machine].node().is_some_and(|it| it.tunnels.contains(conn))
                }
                End::Client(_) => false,
            };
            if !ends.iter().any(is_tunnel) {
                self.after(LINK_TIMEOUT_NS, Event::TimeOut { wire });
            }
        }
    }

    /// Lets each prober take a step, and some time pass. Returns whether a leader has answered.
    fn probe(&mut self, probers: &mut [Prober<'_>], reply_ns_max: u64) -> Result<bool, String> {
        let mut is_served = false;
        for prober in probers {
            if let Some((client, asked_ns)) = prober.client.zip(prober.asked_ns) {
                match self.take_reply(client)? {
                    // A leader may refuse the write for the run's limits on memory and disk.
                    Some(Reply::Error(text)) => {
                        is_served |= text.starts_with("OOM ") || text.starts_with("MISCONF ")
                    }
                    Some(_) => is_served = true,
                    None if self.clients[client].wire.is_none() => {}
                    None if self.now_ns <= asked_ns + reply_ns_max => continue,
                    None => {
                        let (node, waited_ms) = (prober.machine + 1, reply_ns_max / MS);
                        let (cut, sight) = (&self.wires.cut, self.sight());
                        return Err(format!(
                            "a command at node {node} has not ended within {waited_ms} ms, with \
                             the cuts {cut:?}{sight}"
                        ));
                    }
                }
            }
            prober.asked_ns = None;
            if self.machines[prober.machine].is_up() {
                let open = prober.client.filter(|client| self.clients[*client].wire.is_some());
                let client = open.unwrap_or_else(|| self.open_client(prober.machine));
                self.send_commands(client, prober.command)?;
                prober.client = Some(client);
                prober.asked_ns = Some(self.now_ns);
            }
        }
        self.pass_time(PROBE_PERIOD_NS).map(|()| is_served)
    }
}

#[cfg(test)]
mod tests;
