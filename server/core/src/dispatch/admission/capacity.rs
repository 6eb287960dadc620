//! Checks that memory and the log have room for a command or a transaction.

use engine::command::events::streams;
use engine::command::spec::flag::{DENYOOM, SYSTEM, WRITE};
use engine::command::spec::{CommandSpec, Frees};
use engine::command::table::find_command;
use engine::error::CommandError;
use faults::Fault;

use crate::backup::role;
use crate::connection::Transaction;
use crate::core::Core;
use crate::eviction::OUT_OF_MEMORY;
use crate::replica::lead::serving::READ_ONLY;
use crate::replica::leadership::Mode;
use crate::store::shortage::error_for_shortage;

impl Core {
    /// Evicts a bounded amount of data over `maxmemory`. False if nothing more can be evicted,
    /// or the process is near the memory of its machine.
    #[inline(always)]
    pub(crate) fn evict_if_needed(&mut self) -> bool {
        let account = &self.memory.account;
        !self.memory.is_exhausted
            && (account.limit_bytes() == 0
                || account.excess_bytes() == 0 && !account.is_full()
                || self.evict_excess())
    }

    /// Keeps the process within the memory of its machine or control group (ADR 123).
    #[inline(never)]
    pub(crate) fn check_memory_pressure(&mut self) {
        let Core { context, store, memory, clients, replication, .. } = self;
        let client_bytes = clients.connections.bytes();
        memory.update_all_usage(context, store, client_bytes);
        let data_bytes = memory.account.used_bytes() - client_bytes as u64;
        let pressure =
            context.host.memory_pressure(context.id, data_bytes, context.config.maxmemory_bytes);
        replication.membership.set_outgrown(pressure.is_outgrown);
        memory.is_exhausted = pressure.refuses_writes || replication.membership.has_outgrown_peer();
        memory.next_pressure_check_ns = context.now.mono_ns.saturating_add(pressure.valid_ns);
        if let Some(bytes_max) = pressure.client_bytes_max {
            let share_bytes = bytes_max as usize / context.config.cores;
            if client_bytes > share_bytes {
                self.evict_largest_clients(share_bytes, "the process is almost out of memory");
                self.context.host.purge_memory();
            }
        }
    }

    fn evict_excess(&mut self) -> bool {
        // A follower's read may still run after its node was elected. Nothing can be logged yet.
        let leadership = &self.replication.leadership;
        let is_only_elected = leadership.mode() == Mode::Single
            && leadership.leads()
            && !leadership.is_single_leader();
        if is_only_elected && !Fault::ElectedNodeEvicts.is_injected() {
            return true;
        }
        let has_room = self.memory.evict_for_command(&mut self.context, &mut self.store);
        self.close_large_touched();
        has_room
    }

    /// Why EXEC is refused: no memory, writes are not possible, or the changes may exceed one log
    /// entry. These checks are not repeated per command, so a transaction runs in full.
    pub(crate) fn exec_error(&mut self, transaction: &Transaction) -> Option<CommandError> {
        let any_has_flag = |flag| transaction.specs.iter().any(|spec| spec.has(flag));
        if (self.memory.account.limit_bytes() != 0 || self.memory.is_exhausted)
            && any_has_flag(DENYOOM)
            && !self.evict_if_needed()
        {
            return Some(CommandError::new(OUT_OF_MEMORY));
        }
        if let Some(error) = transaction.specs.iter().find_map(|spec| self.log_write_error(spec)) {
            return Some(error);
        }
        // Leadership may have been lost since the writes were queued.
        if !self.replication.leadership.leads() && any_has_flag(WRITE | SYSTEM) {
            return Some(CommandError::new(READ_ONLY));
        }
        let limits = &self.context.settings.entry;
        if self.context.config.event_streams.are_on() {
            let commands = transaction.commands().iter().map(|it| it.as_args());
            let event_bytes = commands
                .filter_map(|args| Some(streams::log_bytes(find_command(args).ok()?, args)));
            return streams::check_size(limits, transaction.effect_bytes, event_bytes.sum()).err();
        }
        limits.check_words(transaction.effect_bytes).err()
    }

    /// Why a command may not be queued. While memory or disk space is out, transactions that only
    /// read or delete still run, so that a full server can be emptied.
    pub(super) fn queueing_error(&mut self, spec: &CommandSpec) -> Option<CommandError> {
        if !self.evict_if_needed() && spec.has(DENYOOM) {
            return Some(CommandError::new(OUT_OF_MEMORY));
        }
        self.log_write_error(spec)
    }

    /// Why the log cannot accept this command now. Deletions are accepted longer, as they free
    /// space.
    pub(crate) fn log_write_error(&mut self, spec: &CommandSpec) -> Option<CommandError> {
        let Core { context, store, checkpoints, replication, .. } = self;
        if !spec.has(WRITE | SYSTEM) {
            return None;
        }
        if context.pause.is_read_only() {
            return role::read_only_error(self, spec);
        }
        checkpoints.check_log_exists(context, store, true);
        replication.membership.log_shortage(store)?;
        let text = match spec.frees {
            Some(Frees::Everything) => store.log.as_ref()?.exhausted_for().map(error_for_shortage),
            Some(Frees::Something) => store.log_full_error(),
            // Permissions must be revocable on a full disk.
            None if !spec.has(WRITE) => store.log_full_error(),
            Some(Frees::Nothing) | None => {
                return Some(replication.membership.log_shortage_error(store));
            }
        };
        text.map(CommandError::new)
    }
}
