//! Checks WAIT's replies against the disks: the reported number of followers must have on stable
//! storage all entries that were released (durable and decided) when WAIT was sent.
//!
//! The disks are read as recovery after a power failure would read them. The leader's release point
//! when WAIT is sent is a lower bound of that when it arrives, and a later leader starts with all
//! committed entries. Followers may be further ahead: they apply entries that a majority has, while
//! the leader also waits for its own disk. Earlier writes of the same pipeline must be stored too,
//! but are not checked.

use server::core::seen::Seen;
use server::replica::shard::Standing;

use super::client::Asked;
use super::operation::Operation;
use super::world::World;
use crate::sim::client::Reply;

/// The cluster's state when a WAIT was sent.
pub struct Since {
    /// By shard: the last entry that the leader had released or, without a leader, that any node
    /// had applied.
    released: Vec<u64>,
    primary: Option<Primary>,
}

/// The serving leader, and its term in each shard.
#[derive(PartialEq, Eq)]
struct Primary {
    machine: usize,
    terms: Vec<u64>,
}

impl World {
    pub fn since(&self, operation: Operation) -> Option<Since> {
        let Operation::Wait { .. } = operation else { return None };
        let released = |shard| {
            let seen = self.machines.iter().filter_map(|machine| {
                let core = machine.node()?.core(machine.home_of(shard));
                core.see().replica(shard)
            });
            let serves = |seen: &Seen| matches!(seen.standing, Standing::Serving { .. });
            // Prefer the serving leader.
            seen.map(|seen| (serves(&seen), seen.applied.0)).max().map_or(0, |(_, last)| last)
        };
        Some(Since { released: self.shards().map(released).collect(), primary: self.primary() })
    }

    /// The node that serves all shards, if there is exactly one.
    fn primary(&self) -> Option<Primary> {
        let mut serving = self.machines.iter().filter_map(|machine| {
            let node = machine.node()?;
            let terms = self.shards().map(|shard| {
                let seen = node.core(machine.home_of(shard)).see().replica(shard)?;
                match seen.standing {
                    Standing::Serving { term } => Some(term.0),
                    _ => None,
                }
            });
            Some(Primary { machine: machine.number, terms: terms.collect::<Option<_>>()? })
        });
        serving.next().filter(|_| serving.next().is_none())
    }

    /// Checks that at least as many disks hold the entries as WAIT reported.
    pub fn check_holders(&mut self, asked: &Asked) -> Result<(), String> {
        let (Some(since), [Reply::Integer(told)]) = (&asked.since, &asked.replies[..]) else {
            return Ok(());
        };
        self.outcome.held += 1;
        self.outcome.holders += *told as usize;
        // The leader does not count itself.
        let primary = since.primary.as_ref().filter(|then| self.primary().as_ref() == Some(then));
        let own = primary.map(|primary| primary.machine);
        let mut have = Vec::new();
        for machine in self.machines.iter().filter(|machine| Some(machine.number) != own) {
            let last = machine.durable_entries();
            let has_all = last.is_none_or(|last| {
                last.iter().zip(&since.released).all(|(last, released)| last >= released)
            });
            if has_all {
                have.push(machine.number + 1);
            }
        }
        if *told > have.len() as i64 {
            return Err(format!(
                "WAIT said {told}, but beside {:?} only the disks of {have:?} have {:?}{}",
                own.map(|machine| machine + 1),
                since.released,
                self.sight()
            ));
        }
        Ok(())
    }
}
