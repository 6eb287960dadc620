//! Lists a source's unsupported keys by SCAN, where no snapshot would show them. It only reads.

use anyhow::{Result, ensure};
use engine::types::TYPES;

use super::dumps::first_cursors;
use super::options::Options;
use crate::ctl::client::{Link, Refusal, Value, encode};
use crate::ctl::import::support::{Support, describe_key};
use crate::ctl::rules;
use crate::ctl::status::Info;

/// Types whose every value is supported, and that of a key that has gone.
const PLAIN_TYPES: [&str; 7] = ["string", "list", "set", "zset", "hash", "stream", "none"];

/// The source holds the payloads of about this many keys at once.
const STEP_KEYS: &str = "256";

pub(crate) fn require_supported(refused_count: u64) -> Result<()> {
    ensure!(
        refused_count == 0,
        "{refused_count} unsupported: delete or convert them at the source, or map their \
         databases. --skip-unsupported leaves out keys that are only too large"
    );
    Ok(())
}

/// Fails unless the operator has waived what would be left out.
pub(crate) fn require_waiver(options: &Options, omissions: &[String]) -> Result<()> {
    ensure!(
        omissions.is_empty() || options.skip_unsupported,
        "cannot copy {}. --skip-unsupported migrates the rest",
        omissions.join("; ")
    );
    omissions.iter().for_each(|it| eprintln!("warning: NOT COPIED: {it}"));
    Ok(())
}

/// Describes what the source has, and DUMP does not carry.
pub(crate) fn beyond_dump(mut link: Link) -> Result<Vec<String>> {
    let mut omissions = Vec::new();
    if has_run(&mut link, ["ft.dict", "ft.spellcheck"])? {
        omissions.push("spelling dictionaries (use FT.DICTDUMP and FT.DICTADD)".into());
    }
    if has_command(&mut link, "TS.INFO")?
        && let Some(rule) = rules::find_any(link)?
    {
        omissions.push(format!("{rule}, and any others (use TS.INFO and TS.CREATERULE)"));
    }
    Ok(omissions)
}

/// Whether the source knows a command that needs arguments. COMMAND may be forbidden.
pub(crate) fn has_command(link: &mut Link, name: &str) -> Result<bool> {
    link.send(&[name])?;
    Ok(!link.read()?.is_unknown_command())
}

/// Whether the source has counted a command that begins with one of `prefixes`.
pub(super) fn has_run(
    link: &mut Link,
    prefixes: impl IntoIterator<Item = &'static str>,
) -> Result<bool> {
    let stats = link.ask(&["INFO", "commandstats"])?.text()?.to_lowercase();
    Ok(prefixes.into_iter().any(|prefix| stats.contains(&format!("cmdstat_{prefix}"))))
}

/// Fails if the source gives new time series options that their commands do not name.
pub(crate) fn check_series_settings(link: &mut Link) -> Result<()> {
    for name in [
        "ts-compaction-policy",
        "ts-duplicate-policy",
        "ts-retention-policy",
        "ts-ignore-max-time-diff",
        "ts-ignore-max-val-diff",
    ] {
        link.send(&["CONFIG", "GET", name])?;
        // The source has no time series, or forbids the query.
        let Ok([_, value]) = link.read()?.pair() else { return Ok(()) };
        let value = value.text()?.to_lowercase();
        ensure!(
            ["", "block"].contains(&&*value) || value.parse() == Ok(0.0),
            "{name} is \"{value}\" at the source, and Quoring has no such setting: name the \
             option in your commands, and reset the setting"
        );
    }
    Ok(())
}

/// Returns the number of keys listed. A source that forbids a command gets a warning.
pub(super) fn run(
    options: &Options,
    link: &mut Link,
    info: &Info,
    support: &Support,
) -> Result<u64> {
    let is_since = |field, least: [u32; 2]| {
        let numbers = info.text(field).unwrap_or_default().split('.');
        numbers.map_while(|it| it.parse::<u32>().ok()).ge(least)
    };
    // PSYNC asks Valkey for the format of 9.0, which cannot hold newer types.
    let is_needed =
        if options.scan { options.snapshot.is_empty() } else { is_since("valkey_version", [9, 2]) };
    if !is_needed {
        return Ok(0);
    }
    // Only their payloads show expiring members, or excessive length.
    let dumped: &[&str] = if is_since("redis_version", [8, 12]) { &["set", "bitmap"] } else { &[] };
    eprintln!("checking the types of the source's keys");
    let mut survey =
        Survey { link, support, dumped, skips_large: options.skip_unsupported, refused_count: 0 };
    match survey.scan() {
        Err(error) if error.is::<Refusal>() => eprintln!("warning: types NOT CHECKED: {error}"),
        outcome => outcome?,
    }
    Ok(survey.refused_count)
}

struct Survey<'a> {
    link: &'a mut Link,
    support: &'a Support,
    /// The types that need a DUMP.
    dumped: &'a [&'a str],
    skips_large: bool,
    refused_count: u64,
}

impl Survey<'_> {
    fn scan(&mut self) -> Result<()> {
        for (database, mut cursor) in first_cursors(self.link)? {
            self.link.ask(&["SELECT", &database.to_string()])?;
            loop {
                let [next, keys] = self.link.ask(&["SCAN", &cursor, "COUNT", STEP_KEYS])?.pair()?;
                let keys = keys.items()?.into_iter().map(Value::bytes);
                self.check_keys(database, keys.collect::<Result<_>>()?)?;
                cursor = next.text()?;
                if cursor == "0" {
                    break;
                }
            }
        }
        Ok(())
    }

    fn check_keys(&mut self, database: usize, keys: Vec<Vec<u8>>) -> Result<()> {
        let mut doubtful = Vec::new();
        let are_large = self.find_large(&keys)?;
        self.send_each(b"TYPE", &keys)?;
        for (key, is_large) in keys.into_iter().zip(are_large) {
            let name = self.link.read()?.text()?;
            let cause = match TYPES.iter().find(|kind| kind.name == name) {
                _ if let Some(cause) = self.support.database_refusal(database as u64) => {
                    Some(cause)
                }
                Some(_) => None,
                None if self.dumped.contains(&&*name) => {
                    doubtful.push(key);
                    continue;
                }
                None if PLAIN_TYPES.contains(&&*name) => None,
                None => Some(format!("of type {}", name.escape_debug())),
            };
            match cause {
                None if is_large => doubtful.push(key),
                cause => self.report(database, &key, cause),
            }
        }
        self.send_each(b"DUMP", &doubtful)?;
        for key in doubtful {
            if let Value::Text(payload) = self.link.read()?.checked()? {
                let is_large =
                    |(encoding, value)| self.support.pieces.refusal(encoding, value).is_some();
                if !(self.skips_large && engine::rdb::unseal(&payload).is_some_and(is_large)) {
                    self.report(database, &key, self.support.payload_refusal(&payload));
                }
            }
        }
        Ok(())
    }

    /// Whether each key may have a piece that the target refuses. The source need not tell.
    fn find_large(&mut self, keys: &[Vec<u8>]) -> Result<Vec<bool>> {
        let mut requests = Vec::new();
        for key in keys {
            encode(&mut requests, &[&b"MEMORY"[..], b"USAGE", key, b"SAMPLES", b"0"]);
        }
        self.link.write(&requests)?;
        let bytes_min = (self.support.pieces.bytes_max / 4) as i64;
        let is_large = |reply: Value| reply.number().is_ok_and(|bytes| bytes > bytes_min);
        keys.iter().map(|_| self.link.read().map(is_large)).collect()
    }

    fn send_each(&mut self, command: &[u8], keys: &[Vec<u8>]) -> Result<()> {
        let mut requests = Vec::new();
        keys.iter().for_each(|key| encode(&mut requests, &[command, key]));
        self.link.write(&requests)
    }

    fn report(&mut self, database: usize, key: &[u8], cause: Option<String>) {
        if let Some(cause) = cause {
            eprintln!("unsupported: {}", describe_key(database as u64, key, &cause));
            self.refused_count += 1;
        }
    }
}
