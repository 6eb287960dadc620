//! Lets reads run on a shard that is suspended for a round, since a paused core may delay the
//! round.
//!
//! The round may run with an earlier timestamp than such a read (`Core::suspend_all_reserved`).
//! That is visible only if the read finds its key expired, so a read of an expired key waits.

use base::limits::PASSED_WORK_MAX;
use engine::args::Args;
use engine::command::keys::key_positions;
use engine::command::spec::CommandSpec;
use engine::command::spec::flag::{ALL_SHARDS, BLOCKING, LINKED_KEYS, PATTERN_KEYS};
use faults::Fault;

use crate::clients::waiting_room::QueuedWork;
use crate::core::Core;
use crate::mesh::routing::forward::ForwardedHead;
use crate::mesh::routing::scatter::Scatter;
use crate::store::custody::Holder;

impl Core {
    /// Whether a command on this shard only reads the keys that it names, and may run now.
    #[cold]
    pub(crate) fn may_pass(&self, shard: u16, db: u16, spec: &CommandSpec, args: Args<'_>) -> bool {
        let is_readable =
            |position: &u32| self.is_readable_in_suspension(shard, db, args.at(*position as usize));
        self.store.is_reserved(shard)
            && spec.is_read()
            && spec.names_keys()
            && !spec.has(BLOCKING | ALL_SHARDS | PATTERN_KEYS | LINKED_KEYS)
            && key_positions(spec, args)
                .is_some_and(|keys| !keys.is_empty() && keys.iter().all(is_readable))
    }

    /// Like [`Core::may_pass`], for another core's client. A read never passes that client's work.
    #[cold]
    pub(crate) fn may_pass_forwarded(
        &mut self,
        from: u16,
        head: &ForwardedHead,
        args: Args<'_>,
    ) -> bool {
        let is_own = |work: &QueuedWork| {
            matches!(work, QueuedWork::Forwarded { from: other, head: queued, .. }
                if (*other, queued.conn) == (from, head.conn))
        };
        if !self.may_pass(head.shard, head.db, head.spec, args) || !self.may_pass_line(head.shard) {
            return false;
        }
        if Fault::ReadPassesOwnWrite.is_injected() {
            return true;
        }
        let line = self.waiting.line(head.shard);
        line.len() <= PASSED_WORK_MAX && !line.iter().any(is_own)
    }

    /// Whether a read-only scatter may use this suspended shard.
    #[cold]
    pub(super) fn may_pass_scattered(&self, shard: u16, scatter: &Scatter) -> bool {
        let parts = scatter.parts_of(self.context.id).iter();
        (!self.waiting.has_line(shard) || !scatter.follows_commands && self.may_pass_line(shard))
            && parts.filter(|part| part.key_location.shard == shard).all(|part| {
                let key =
                    scatter.args.get(part.args_ref.0, part.args_ref.1).at(part.key_index.into());
                self.is_readable_in_suspension(shard, part.db, key)
            })
    }

    /// Calls `read` with the suspended shards back in the store.
    #[cold]
    pub(crate) fn read_suspended(&mut self, read: impl FnOnce(&mut Core)) {
        let suspended = self.store.custody.withdraw(Holder::Round);
        let shards = self.attach(suspended);
        read(self);
        for shard in shards {
            if self.store.shards.holds(shard.into()) {
                self.suspend_reserved(shard);
            }
        }
    }

    /// Whether a read may overtake the shard's queue. Without ordered writes it may not, since a
    /// client's later write may be visible in another shard while its earlier write is queued.
    fn may_pass_line(&self, shard: u16) -> bool {
        !self.waiting.has_line(shard) || self.orders_writes()
    }

    fn is_readable_in_suspension(&self, shard: u16, db: u16, key: &[u8]) -> bool {
        let mut suspended = self.store.custody.deposited(Holder::Round);
        suspended.find(|it| it.id() == shard).is_some_and(|shard_data| {
            Fault::ExpiredReadPasses.is_injected()
                || !shard_data.has_due_deadline(db, key, self.context.now.unix_ms)
        })
    }
}
