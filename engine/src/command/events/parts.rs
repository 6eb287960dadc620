//! The events of commands on the fields of a hash or the members of a set. The effects of such a
//! command show which parts it has changed, and how.

use crate::args::Args;
use crate::classes::Classes;
use crate::command::spec::CommandSpec;
use crate::effect::decode::Change;

/// The parts that a command has changed in one key, in its order.
#[derive(Default)]
pub(super) struct ChangedParts {
    written: Vec<Vec<u8>>,
    deleted: Vec<Vec<u8>>,
    expiring: Vec<Vec<u8>>,
    persisted: Vec<Vec<u8>>,
}

/// Whether the events of this command come from its effects, even if they need no names.
pub(super) fn changes_deadlines(spec: &CommandSpec) -> bool {
    matches!(spec.group, "hash" | "set")
        && (spec.name.contains("expire")
            || matches!(
                spec.name,
                "hpersist" | "hgetex" | "hsetex" | "spersist" | "saddex" | "smove"
            ))
}

/// Whether the events of this command name its parts. As in Redis, those of SADD and SREM do not.
pub(super) fn names_parts(spec: &CommandSpec) -> bool {
    !spec.is_read() && (spec.group == "hash" || changes_deadlines(spec) && spec.name != "smove")
}

/// An upper bound on the bytes with which one event lists the parts of a command.
pub(super) fn listed_bytes(spec: &CommandSpec, args: Args<'_>) -> usize {
    /// A length, a colon and a comma.
    const FRAME_BYTES: usize = 12;
    let (first, step) = match spec.name {
        _ if !names_parts(spec) => return 0,
        "hset" | "hmset" | "hsetnx" => (2, 2),
        "hsetex" => ((2..args.len()).find(|at| args.is(*at, "fields")).unwrap_or(2), 2),
        _ => (2, 1),
    };
    args.iter_from(first).step_by(step).map(|name| name.len() + FRAME_BYTES).sum()
}

impl ChangedParts {
    /// The first `lapsed_count` deletions are those of parts that had expired before the command.
    pub(super) fn of<'e>(
        spec: &CommandSpec,
        changes: impl Iterator<Item = Change<'e>>,
        lapsed_count: usize,
    ) -> ChangedParts {
        let mut parts = ChangedParts::default();
        for change in changes {
            let (list, name) = match change {
                Change::HashSet { field: name, .. } | Change::SetAdd(name) => {
                    (&mut parts.written, name)
                }
                Change::HashDelete(name) | Change::SetRemove(name) => (&mut parts.deleted, name),
                Change::HashExpire { field: name, .. } | Change::SetExpire { member: name, .. } => {
                    (&mut parts.expiring, name)
                }
                Change::HashPersist(name) | Change::SetPersist(name) => {
                    (&mut parts.persisted, name)
                }
                _ => continue,
            };
            list.push(name.to_vec());
        }
        parts.deleted.drain(..lapsed_count.min(parts.deleted.len()));
        if spec.name == "saddex" {
            // A member whose deadline has changed counts as added.
            match parts.expiring.is_empty() {
                true => parts.written.append(&mut parts.persisted),
                false => parts.written.clone_from(&parts.expiring),
            }
        } else if spec.group == "hash" && !parts.written.is_empty() {
            parts.persisted.clear();
        }
        parts
    }

    /// The events, each with the names of its parts.
    pub(super) fn into_events(
        self,
        spec: &'static CommandSpec,
    ) -> impl Iterator<Item = (Classes, &'static str, Vec<Vec<u8>>)> {
        let (class, names) = match spec.name {
            _ if spec.group == "set" => (Classes::SET, ["sadd", "srem", "sexpire", "spersist"]),
            name @ ("hincrby" | "hincrbyfloat") => (Classes::HASH, [name; 4]),
            _ => (Classes::HASH, ["hset", "hdel", "hexpire", "hpersist"]),
        };
        let lists = [self.written, self.deleted, self.expiring, self.persisted];
        let events = names.into_iter().zip(lists).filter(|(_, parts)| !parts.is_empty());
        events.map(move |(name, parts)| {
            (class, name, if names_parts(spec) { parts } else { Vec::new() })
        })
    }
}
