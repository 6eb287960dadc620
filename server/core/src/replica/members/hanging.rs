//! Detects a hung disk, such as a frozen volume or stalled network storage. No I/O fails, so a
//! leader would keep leading without acknowledging writes. It resigns instead, so that the other
//! nodes can continue. Each core watches its own log.

use base::limits::DISK_LOOKS_MAX;
use replication::group::Role;
use replication::log::LogWriter;

use super::Hanging;
use super::Membership;
use crate::context::Context;
use crate::replica::Replication;
use crate::store::Store;

impl Replication {
    /// Periodically checks that pending log writes make progress.
    pub(crate) fn look_for_answers(&mut self, context: &Context, store: &Store) {
        let Some(log) = &store.log else { return };
        let (seen, waits) = ((log.durable(), log.ended_writes()), awaits_disk(log));
        let hanging = &mut self.membership.hanging;
        if !waits || seen != hanging.seen {
            let before = std::mem::replace(hanging, Hanging { seen, looks: 0 });
            if before.looks > DISK_LOOKS_MAX {
                tracing::info!(core = context.id, "disk I/O resumed");
            }
            return;
        }
        hanging.looks += 1;
        if hanging.looks <= DISK_LOOKS_MAX {
            return;
        }
        if hanging.looks == DISK_LOOKS_MAX + 1 {
            let directory = context.config.dir.display();
            tracing::error!(
                core = context.id,
                %directory,
                "disk I/O stalled: writes are blocked, and a cluster fails over. Check the disk"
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
        self.hanging.looks > DISK_LOOKS_MAX
    }
}

/// Whether log writes are pending. A log that is out of space does not count as hung.
pub(crate) fn awaits_disk(log: &LogWriter) -> bool {
    log.appended() > log.durable() && log.lack().is_none()
}
