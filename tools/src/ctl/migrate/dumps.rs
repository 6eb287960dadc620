//! Lists the keys of a source with SCAN, and copies them with DUMP.

use std::collections::HashSet;

use anyhow::{Context, Result};
use engine::rdb::{self, Encoding};
use engine::types::ValueType;

use super::events::Name;
use super::shard::{self, Shard};
use crate::ctl::access::{SCAN_PROBE, require_visible};
use crate::ctl::client::{Link, Value, encode};
use crate::ctl::import::replay::Replay;

/// The source holds the payloads of this many keys at once.
pub(super) const STEP_KEYS: usize = 128;

/// Whether Redis announces every change of a type's keys, and their creation and their end.
pub(super) fn has_events(kind: &ValueType) -> bool {
    ["ReJSON-RL", "TSDB-TYPE"].contains(&kind.name)
}

/// Whether a value may change without an event. The groups of a stream do.
pub(super) fn is_silent(encoding: Encoding, value: &[u8]) -> bool {
    encoding.is_stream() || encoding.extension_type(value).is_some_and(|kind| !has_events(kind))
}

pub(super) struct Dumper {
    pub link: Link,
    /// The source predates Redis 7, which added PEXPIRETIME and libraries.
    is_before_redis_7: bool,
    /// The databases that are still to be scanned, with their cursors.
    pub unscanned: Vec<(usize, String)>,
    /// The copied keys that may change without an event.
    pub silent_keys: HashSet<Name>,
    pub copied_count: u64,
}

impl Dumper {
    pub(super) fn new(mut link: Link) -> Result<Dumper> {
        let info = shard::info(&mut link, "server")?;
        let major = info.text("redis_version")?.split('.').next().unwrap_or_default();
        let is_before_redis_7 = major.parse::<u32>()? < 7 && info.text("quoring_version").is_err();
        let (unscanned, silent_keys) = Default::default();
        Ok(Dumper { link, is_before_redis_7, unscanned, silent_keys, copied_count: 0 })
    }

    /// The next keys of the databases in `unscanned`.
    pub(super) fn scan(&mut self, options: &[&str]) -> Result<Vec<Name>> {
        let Some((database, cursor)) = self.unscanned.pop() else { return Ok(Vec::new()) };
        self.link.ask(&["SELECT", &database.to_string()])?;
        let [next, keys] =
            self.link.ask(&[&["SCAN", &cursor, "COUNT", "1000"], options].concat())?.pair()?;
        self.unscanned.extend(Some((database, next.text()?)).filter(|(_, next)| next != "0"));
        keys.items()?.into_iter().map(|key| Ok((database, key.bytes()?))).collect()
    }

    /// Copies all keys of a type.
    pub(super) fn copy_all(
        &mut self,
        kind: &ValueType,
        shard: &Shard,
        replay: &mut Replay,
    ) -> Result<()> {
        self.unscanned = first_cursors(&mut self.link)?;
        while !self.unscanned.is_empty() {
            let names = self.scan(&["TYPE", kind.name])?;
            names.iter().try_for_each(|(_, key)| shard.check_key(key))?;
            names.chunks(STEP_KEYS).try_for_each(|names| self.transfer(names, replay))?;
        }
        Ok(())
    }

    /// A key that changes between its two queries triggers another event.
    pub(super) fn transfer(&mut self, names: &[Name], replay: &mut Replay) -> Result<()> {
        let (deadline, base_ms) =
            if self.is_before_redis_7 { ("PTTL", replay.now_ms()) } else { ("PEXPIRETIME", 0) };
        let selects = |at: usize| at == 0 || names[at - 1].0 != names[at].0;
        let mut requests = Vec::new();
        for (at, (database, key)) in names.iter().enumerate() {
            if selects(at) {
                encode(&mut requests, &["SELECT", &database.to_string()]);
            }
            encode(&mut requests, &[&b"DUMP"[..], key]);
            encode(&mut requests, &[deadline.as_bytes(), key]);
        }
        self.link.write(&requests)?;
        for (at, name @ (database, key)) in names.iter().enumerate() {
            if selects(at) {
                self.link.read()?.checked()?;
            }
            let (payload, time_ms) = (self.link.read()?.checked()?, self.link.read()?.number()?);
            self.silent_keys.remove(name);
            let (Value::Text(payload), -1..) = (payload, time_ms) else {
                replay.delete(*database, key)?;
                continue;
            };
            if rdb::unseal(&payload).is_some_and(|(encoding, value)| is_silent(encoding, value)) {
                self.silent_keys.insert(name.clone());
            }
            let at_ms = (time_ms >= 0).then(|| base_ms.saturating_add(time_ms));
            replay.restore(*database, key, &payload, at_ms)?;
        }
        self.copied_count += names.len() as u64;
        Ok(())
    }

    pub(super) fn libraries(&mut self) -> Result<Vec<Vec<u8>>> {
        if self.is_before_redis_7 {
            return Ok(Vec::new());
        }
        let payload = self.link.ask(&["FUNCTION", "DUMP"]).context("FUNCTION DUMP")?.bytes()?;
        let sources = engine::rdb_file::libraries::sources(&payload)
            .ok()
            .context("unsupported: a library")?;
        Ok(sources.into_iter().map(Vec::from).collect())
    }
}

/// Each database that has keys, with the cursor that starts its scan. Fails if a scan would hide
/// keys.
pub(crate) fn first_cursors(link: &mut Link) -> Result<Vec<(usize, String)>> {
    let keyspace = link.ask(&["INFO", "keyspace"])?.text()?;
    let number = |line: &str| line.strip_prefix("db")?.split_once(':')?.0.parse().ok();
    let begin = |database: usize| {
        link.ask(&["SELECT", &database.to_string()])?;
        require_visible(link.ask(&SCAN_PROBE)).map(|()| (database, "0".into()))
    };
    keyspace.lines().filter_map(number).map(begin).collect()
}
