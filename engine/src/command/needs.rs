//! The values that must be in memory before a command runs.

use crate::args::Args;
use crate::command::keys::key_positions;
use crate::command::property::Property;
use crate::command::spec::CommandSpec;
use crate::error::{CommandError, CommandResult};
use crate::keyspace::{Entry, Shards};
use crate::settings::{NO_MEMORY, Settings};
use crate::tier::needs::Residency;
use crate::tier::reference::Slot;
use crate::value::limits::EncodingLimits;

/// Whether a command may read the values of its keys. It may, unless its row says otherwise.
pub fn needs_values(spec: &CommandSpec, args: Args<'_>) -> bool {
    let properties = spec.properties;
    if properties.has(Property::ReadsValueByOption) {
        return args.iter_from(3).any(|it| matches!(it.first(), Some(b'g' | b'G' | b'i' | b'I')));
    }
    !properties.has(Property::IgnoresValues) && spec.names_keys()
}

/// The position of a key whose value the command replaces without reading it.
fn destination_of(spec: &CommandSpec) -> Option<u32> {
    match spec.properties {
        properties if properties.has(Property::ReplacesFirstArgument) => Some(1),
        properties if properties.has(Property::ReplacesSecondArgument) => Some(2),
        _ => None,
    }
}

impl Shards {
    /// Visits the entries whose values a command needs. Skips the shards that are not held here.
    #[inline]
    pub fn needed_entries<'a>(
        &'a self,
        db: u16,
        spec: &CommandSpec,
        args: Args<'_>,
        mut visit: impl FnMut(&'a Entry),
    ) -> Residency {
        let mut residency = Residency::Unneeded;
        if needs_values(spec, args) {
            for entry in key_positions(spec, args)
                .iter()
                .flatten()
                .filter(|at| args.len() < 3 || destination_of(spec) != Some(**at))
                .filter_map(|at| self.entry(db, args.at(*at as usize)))
            {
                residency = residency.max(entry.residency());
                visit(entry);
            }
        }
        residency
    }

    /// As [`Shards::load_for_command`], but fails before any read if the values would not fit.
    pub fn load_within_limit(
        &mut self,
        db: u16,
        spec: &CommandSpec,
        args: Args<'_>,
        settings: &Settings,
    ) -> CommandResult {
        let mut needed = std::collections::HashSet::new();
        let mut cold_count = 0;
        let mut bytes = 0;
        self.needed_entries(db, spec, args, |entry| {
            if let Some(reference) = entry.slot().and_then(Slot::reference)
                && needed.insert(reference.id())
                && entry.is_cold()
            {
                cold_count += 1;
                bytes += reference.value_bytes();
            }
        });
        let bytes_max = settings.load_bytes_max();
        if cold_count > 1 && bytes > bytes_max {
            return Err(CommandError::from_text(format!(
                "{NO_MEMORY}: it needs {bytes} bytes of values from disk at once, and the limit \
                 is {bytes_max}. Name fewer keys, or raise maxmemory"
            )));
        }
        let share_bytes = bytes_max.saturating_sub(bytes) / self.count();
        self.held_mut()
            .for_each(|shard| shard.drop_thread_loads(share_bytes, |id| needed.contains(&id)));
        settings.check_growth(0, bytes)?;
        self.load_for_command(db, spec, args, &settings.encoding)
    }

    /// Loads the values that a command needs, and blocks the thread until they are read.
    pub(crate) fn load_for_command(
        &mut self,
        db: u16,
        spec: &CommandSpec,
        args: Args<'_>,
        limits: &EncodingLimits,
    ) -> CommandResult {
        let mut reads = Vec::from_iter((0..self.count()).map(|_| Vec::new()));
        self.needed_entries(db, spec, args, |entry| {
            reads[self.shard_of(entry.key())].extend(entry.begin_read())
        });
        self.held_mut().try_for_each(|shard| {
            shard.load_for_use(std::mem::take(&mut reads[usize::from(shard.id())]), limits)
        })
    }
}
