//! Detects a hung disk, such as a frozen volume or stalled network storage. No I/O fails, so a
//! leader would keep leading without acknowledging writes. It resigns instead, so that the other
//! nodes can continue. Each core watches its own log.

use base::limits::DISK_LOOKS_MAX;
use replication::group::{NodeId, Role};
use replication::log::LogWriter;

use super::DiskWatchdog;
use crate::context::Context;
use crate::replica::Replication;
use crate::replica::members::Membership;
use crate::store::Store;

impl Replication {
    /// Periodically checks that pending log writes make progress.
    pub(crate) fn check_disk_progress(&mut self, context: &Context, store: &Store) {
        let Some(log) = &store.log else { return };
        // A hand-over would wait for records that lack space or a descriptor, and so never end.
        let is_stranded = log.lack().is_some()
            && log.appended() > log.durable()
            && self.leadership.leads()
            && self.membership.demotion_reason(NodeId(context.node.node)).is_some();
        let ended_writes = if is_stranded { 0 } else { log.ended_writes() };
        let progress = (log.durable(), ended_writes);
        let is_waiting = has_pending_writes(log) || is_stranded;
        let watchdog = &mut self.membership.disk_watchdog;
        if !is_waiting || progress != watchdog.last_progress {
            let previous = std::mem::replace(
                watchdog,
                DiskWatchdog { last_progress: progress, stalled_checks: 0 },
            );
            if previous.stalled_checks > DISK_LOOKS_MAX {
                tracing::info!(core = context.id, "disk I/O resumed");
            }
            if is_waiting {
                self.for_each_writing(|_, _, replica| {
                    if replica.unsynced_writes.front().is_some_and(|(lsn, _)| *lsn > log.durable())
                    {
                        replica.group.on_log_progress();
                    }
                    true
                });
            }
            return;
        }
        watchdog.stalled_checks += 1;
        if watchdog.stalled_checks <= DISK_LOOKS_MAX {
            return;
        }
        if watchdog.stalled_checks == DISK_LOOKS_MAX + 1 {
            let directory = context.config.dir.display();
            tracing::error!(
                core = context.id,
                %directory,
                shortage = log.lack().map(tracing::field::debug),
                "disk I/O stalled: writes are blocked, and leadership moves to another node if \
                 possible. Check the disk"
            );
        }
        self.for_each_replica(|_, _, replica| {
            if replica.group.role() == Role::Leader {
                replica.group.resign();
            }
        });
    }
}

impl Membership {
    pub(crate) fn is_disk_hanging(&self) -> bool {
        self.disk_watchdog.stalled_checks > DISK_LOOKS_MAX
    }
}

/// Whether log writes are pending. A log that is out of space does not count as hung.
pub(crate) fn has_pending_writes(log: &LogWriter) -> bool {
    log.appended() > log.durable() && log.lack().is_none()
}
