//! Decides the next step of a promotion from the state of both databases. The candidate is the
//! standby being promoted.
//!
//! It keeps no state, so an interrupted promotion continues when it is started again. A request
//! names the revision that it is based on, so outdated and concurrent requests are refused.
//!
//! In a planned switch the old primary ends each shard's log with a token, so a standby that has
//! the token has all writes. A forced promotion instead stops at a cut (restore point), and leaves
//! a seal in the source archive, which makes the old primary read-only.

use faults::Fault;
use serde::{Deserialize, Serialize};

use super::progress::Progress;
use super::role::{Mode, Role, Source, Standby, Switch, Token};
use crate::seal::Seal;
use crate::split::WERE_SPLIT;

const ARCHIVE_SEALED: &str =
    "its own archive is sealed. Restart it with a new --archive prefix first";

/// The reply to STANDBY STATUS.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Status {
    pub role: Role,
    pub history: u64,
    pub shard_count: usize,
    pub delay_ms: u64,
    /// The committed positions of the shards that the node leads, read under this role.
    pub shards: Vec<(u16, Progress)>,
    /// Under this role, a step has found no further cut for them.
    pub is_caught_up: bool,
    pub error: Option<String>,
    /// A planned switch has demoted this database, and it has not seen the other one take over.
    #[serde(default)]
    pub awaits_new_primary: bool,
    pub source_seal: Option<Seal>,
    /// The database's own archive, and its newest log object while it is restorable.
    pub archive: Source,
    pub archive_object: Option<u64>,
    pub is_sealed: bool,
}

#[derive(Debug, PartialEq, Eq)]
pub enum Step {
    Done,
    Wait(String),
    AtStandby(Role),
    AtPrimary(Role),
}

#[derive(Clone, Copy, Debug)]
pub struct Force {
    /// The time of the last cut to apply. A standby with a delay needs it.
    pub until_ms: Option<i64>,
    /// The source is lost: take over with what has been applied, and leave no seal.
    pub is_offline: bool,
}

/// A database's data and its `maxmemory`, which is 0 for no limit.
#[derive(Clone, Copy, Debug, Default)]
pub struct MemoryUse {
    pub used_bytes: u64,
    pub limit_bytes: u64,
}

impl MemoryUse {
    pub fn new(used_bytes: u64, limit_bytes: u64) -> MemoryUse {
        MemoryUse { used_bytes, limit_bytes }
    }

    /// The memory that this standby needs as a primary, if that exceeds its limit.
    pub fn shortage(self, primary: MemoryUse) -> Option<u64> {
        // A cache is always at its limit, and loses no more at a standby with the same one.
        let has_room = self.limit_bytes == 0
            || (1..=self.limit_bytes).contains(&primary.limit_bytes)
            || Fault::SwitchIgnoresMemory.is_injected();
        // A delayed standby does not have all of the data yet.
        let needed = self.used_bytes.max(primary.used_bytes);
        (!has_room && needed > self.limit_bytes).then_some(needed)
    }
}

impl Status {
    /// Adds the status of another leader to that of the first shard's.
    pub fn merge(mut self, other: Status) -> Status {
        if other.role == self.role {
            self.shards.extend(other.shards);
            self.shards.sort_by_key(|(shard, _)| *shard);
            self.shards.dedup();
            self.is_caught_up &= other.is_caught_up;
            self.awaits_new_primary |= other.awaits_new_primary;
            self.error = self.error.or(other.error);
        }
        self
    }

    /// `None` until each shard has one report.
    fn positions(&self) -> Option<impl Iterator<Item = &Progress> + Clone> {
        let is_complete = self.shards.iter().map(|it| usize::from(it.0)).eq(0..self.shard_count);
        (is_complete && self.role.is_confirmed).then(|| self.shards.iter().map(|it| &it.1))
    }

    pub fn wait(&self, what: &str) -> Step {
        Step::Wait(self.error.as_ref().map_or(what.into(), |error| format!("{what}: {error}")))
    }

    fn request_mode(&self, mode: impl Into<Mode>) -> Step {
        Step::AtStandby(self.role.next(mode.into()))
    }

    /// Whether `primary` is this standby's source, or was demoted for a switch to it.
    pub fn is_standby_of(&self, primary: &Status) -> bool {
        let Some(standby) = self.role.standby() else { return false };
        let follows = self.shards.iter().any(|(_, it)| primary.has_history(it.history));
        standby.switch.is_some_and(|switch| Some(switch.id) == primary.switch_id())
            || follows && primary.role.mode == Mode::Primary
    }

    /// Whether this is the database's history, with any number of shards.
    fn has_history(&self, history: u64) -> bool {
        u16::try_from(self.history ^ history).is_ok()
    }

    /// The id of this primary's next switch, or of the one that has demoted it.
    fn switch_id(&self) -> Option<u64> {
        match &self.role.mode {
            Mode::Primary => Some(self.history ^ self.role.revision),
            Mode::Sealed => None,
            Mode::Standby(standby) => standby.handover.map(|token| token.id),
        }
    }
}

/// The standby catches up, the primary is demoted, and the standby receives its token.
pub fn planned(candidate: &Status, primary: &Status) -> Result<Step, String> {
    let Some(standby) = candidate.role.standby() else {
        let token = primary.role.standby().and_then(|it| it.handover);
        let is_done = candidate.role.mode == Mode::Primary
            && token.is_some_and(|it| it.history == candidate.history);
        return is_done.then_some(Step::Done).ok_or("the server at --at is not a standby".into());
    };
    let switch = standby.switch.filter(|switch| Some(switch.id) == primary.switch_id());
    let is_demoted = primary.role.mode != Mode::Primary;
    match switch {
        Some(Switch { is_cancelled: true, .. }) => return Ok(cancel(candidate, primary)),
        None if is_demoted => return Err("the server at --primary is not a primary".into()),
        _ if candidate.is_sealed => return Err(ARCHIVE_SEALED.into()),
        _ if candidate.archive.location.is_empty() => {
            return Err(
                "the standby needs an --archive of its own for the old primary to follow".into()
            );
        }
        _ => {}
    }
    let Some(mut positions) = candidate.positions() else {
        return Ok(candidate.wait("the standby's leaders"));
    };
    if positions.clone().any(|it| it.is_loading() || it.epoch < standby.since) {
        return Ok(candidate.wait("the standby to load its data"));
    } else if let Some(error) = candidate.error.as_ref().filter(|it| it.contains(WERE_SPLIT)) {
        return Err(error.clone());
    } else if positions.clone().any(|it| !primary.has_history(it.history)) {
        return Err("the standby does not follow the server at --primary".into());
    } else if candidate.source_seal.is_some() || standby.until_cut.is_some() {
        return Err("a forced promotion has begun. Finish it, or run quoring-ctl follow".into());
    }
    let Some(Switch { id, .. }) = switch else {
        let switch = primary.switch_id().map(|id| Switch { id, is_cancelled: false });
        return Ok(candidate.request_mode(Standby {
            switch,
            until_ms: Some(i64::MAX),
            ..standby.clone()
        }));
    };
    let has_token = |it: &Progress| it.token.is_some_and(|token| token.id == id);
    Ok(match candidate.archive_object {
        _ if is_demoted && (positions.all(has_token) || Fault::PromotesEarly.is_injected()) => {
            candidate.request_mode(Mode::Primary)
        }
        _ if is_demoted => candidate.wait("the primary's last writes"),
        _ if candidate.shard_count != primary.shard_count => {
            candidate.wait("the standby to split like its primary")
        }
        _ if !candidate.is_caught_up || candidate.error.is_some() => {
            candidate.wait("the standby to catch up")
        }
        _ if primary.archive_object.is_none() => candidate.wait("the primary's archive to work"),
        None => candidate.wait("the standby's own archive to work"),
        Some(object) => {
            let (history, shard_count) = (candidate.history, candidate.shard_count as u64);
            let handover = Some(Token { id, history, object, shard_count });
            let demoted = Standby::new(candidate.archive.clone(), primary.role.revision + 1);
            Step::AtPrimary(primary.role.next(Standby { handover, ..demoted }.into()))
        }
    })
}

/// Undoes an unfinished planned switch. The primary resumes only once the standby has given up.
pub fn cancel(candidate: &Status, primary: &Status) -> Step {
    match candidate.role.standby().and_then(|standby| Some((standby, standby.switch?))) {
        Some((_, switch)) if Some(switch.id) != primary.switch_id() => Step::Done,
        Some((_, switch)) if switch.is_cancelled => {
            Step::AtPrimary(primary.role.next(Mode::Primary))
        }
        Some((standby, _)) => candidate.request_mode(standby.resumed()),
        None => Step::Done,
    }
}

/// The standby catches up, stops all shards at one cut, and seals the source there.
pub fn forced(candidate: &Status, force: Force) -> Result<Step, String> {
    let standby = match &candidate.role.mode {
        _ if candidate.is_sealed => return Err(ARCHIVE_SEALED.into()),
        Mode::Primary => return Ok(Step::Done),
        Mode::Sealed if force.is_offline => return Ok(candidate.request_mode(Mode::Primary)),
        Mode::Sealed => {
            return Err("it was replaced by its standby. --offline overrides that".into());
        }
        Mode::Standby(standby) => &**standby,
    };
    let is_source_replaced = (candidate.shards.first())
        .is_some_and(|(shard, it)| *shard == 0 && it.is_source_replaced(candidate.history));
    if candidate.source_seal.is_some_and(|seal| seal.by != candidate.history) && !force.is_offline {
        return Err("another standby has been promoted, and has sealed the source".into());
    } else if is_source_replaced && !force.is_offline {
        return Err("the source has handed over to another standby, which is the primary now. \
            Give that one's archive to quoring-ctl follow first"
            .into());
    } else if candidate.delay_ms > 0 && force.until_ms.is_none() && !force.is_offline {
        return Err("the standby has a delay. Choose the moment with --to or --latest".into());
    }
    let Some(positions) = candidate.positions() else {
        return Ok(candidate.wait("the standby's leaders"));
    };
    let until_ms = force.until_ms.unwrap_or(i64::MAX);
    let first = candidate.shards.first().map(|it| it.1);
    let is_valid =
        |it: &Progress| it.epoch >= standby.since && Some(it.history) == first.map(|it| it.history);
    let reach = positions.clone().map(|it| it.reach).max().unwrap_or(0);
    let is_aligned =
        positions.clone().all(|it| it.is_at(reach)) || Fault::PromotesUnaligned.is_injected();
    if positions.clone().any(|it| it.time_ms > until_ms) {
        return Err("the standby is past that time. quoring-ctl restore can go back".into());
    }
    Ok(match standby.until_cut {
        _ if !force.is_offline && standby.until_ms != Some(until_ms) => {
            candidate.request_mode(Standby { until_ms: Some(until_ms), ..standby.resumed() })
        }
        _ if !positions.clone().all(is_valid) => candidate.wait("the standby to load its data"),
        None if !force.is_offline && !candidate.is_caught_up => {
            candidate.wait("the standby to catch up")
        }
        cut if cut != Some(reach) => {
            candidate.request_mode(Standby { until_cut: Some(reach), ..standby.clone() })
        }
        _ if !is_aligned => candidate.wait("all shards to reach one cut"),
        _ if force.is_offline || candidate.source_seal.is_some() => {
            candidate.request_mode(Mode::Primary)
        }
        _ if !standby.seals => candidate.request_mode(Standby { seals: true, ..standby.clone() }),
        _ => candidate.wait("the seal"),
    })
}
