//! Compares both servers' keyspace notifications, key by key.

use std::collections::BTreeMap;

use anyhow::{Result, bail, ensure};

use super::resp::Connection;
use super::run::{Counts, Difference};
use super::servers::Servers;
use super::step::{Kind, Step, Words, lower, name};
use crate::words;

/// A subscriber and a second connection at each server, Redis first.
pub struct Events {
    connections: Vec<(Connection, Connection)>,
    classes: &'static str,
    /// With one shard the order over all keys is compared too.
    is_ordered: bool,
    /// Redis 7.0 creates consumers later, and without an event.
    skips_consumers: bool,
}

impl Events {
    pub fn subscribe(servers: &Servers) -> Result<Events> {
        // `keymiss` differs on purpose.
        let classes = if servers.redis.has_overwritten() { "KEAnoc" } else { "KEAn" };
        let mut connections = Vec::new();
        for address in [servers.redis.address(), servers.quoring()?] {
            let mut subscriber = Connection::open(address)?;
            let mut control = Connection::open(address)?;
            set_classes(&mut control, classes)?;
            subscriber.call(&words!["PSUBSCRIBE", "*"])?;
            connections.push((subscriber, control));
        }
        let skips_consumers = servers.redis.version() < (7, 2);
        Ok(Events { connections, classes, skips_consumers, is_ordered: servers.has_one_shard() })
    }

    /// Switches Quoring's events off and on again, around commands that Redis does not get.
    pub(crate) fn mute(&mut self, is_muted: bool) -> Result<()> {
        set_classes(&mut self.connections[1].1, if is_muted { "" } else { self.classes })
    }

    pub(crate) fn compare(
        mut self,
        step: usize,
        counts: &mut Counts,
    ) -> Result<Option<Difference>> {
        let mut by_key: BTreeMap<Vec<u8>, [Vec<String>; 2]> = BTreeMap::new();
        for (side, (subscriber, other)) in self.connections.iter_mut().enumerate() {
            other.call(&words!["PUBLISH", "end", ""])?;
            loop {
                let message = subscriber.read()?.leaves();
                let [_, _, channel, payload] = &message[..] else {
                    bail!("no message: {message:?}")
                };
                let Some(name) = channel.splitn(2, |byte| *byte == b':').nth(1) else { break };
                let key = match channel.starts_with(b"__keyspace") {
                    _ if self.is_ordered => b"*",
                    true => name,
                    false => payload,
                };
                let shown = format!("{} {}", channel.escape_ascii(), payload.escape_ascii());
                if self.skips_consumers && shown.contains("consumer") {
                    continue;
                }
                by_key.entry(key.to_vec()).or_default()[side].push(shown);
                counts.events += side;
            }
        }
        let differing = by_key.into_iter().find(|(_, [redis, ours])| redis != ours);
        Ok(differing.map(|(key, sides)| {
            let common_len =
                sides[0].iter().zip(&sides[1]).take_while(|(one, other)| one == other).count();
            let [redis, quoring] =
                sides.map(|all| all[common_len..all.len().min(common_len + 8)].join(", "));
            Difference { step, command: words!["events", key], redis, quoring, happens_again: true }
        }))
    }
}

/// False for steps whose events differ on purpose: see `docs/reference/compatibility.md`.
pub fn is_comparable(step: &Step) -> bool {
    let differs = |args: &Words| match name(args).as_str() {
        "set" => {
            args.windows(2).any(|two| lower(&two[0]).ends_with("xat") && is_past(&two[0], &two[1]))
        }
        // Redis deletes at once if the short TTL expires during the command.
        "pexpire" | "getex" => step.kind == Kind::Wait,
        "vadd" | "vrem" | "vsetattr" => true,
        "bitfield" => args.iter().any(|arg| lower(arg) == "fail"),
        _ => false,
    };
    !step.commands.iter().any(differs)
}

/// Whether the time after EXAT or PXAT is before 2026.
fn is_past(option: &[u8], time: &[u8]) -> bool {
    let per_second = if option.eq_ignore_ascii_case(b"pxat") { 1000 } else { 1 };
    engine::number::parse_i64(time).is_some_and(|time| time / per_second < 1_767_225_600)
}

fn set_classes(connection: &mut Connection, classes: &str) -> Result<()> {
    let reply = connection.call(&words!["CONFIG", "SET", "notify-keyspace-events", classes])?;
    ensure!(!reply.is_error(), "{}", reply.show());
    Ok(())
}
