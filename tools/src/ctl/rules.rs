//! Finds the compaction rules of time series that a command would break, or has not restored.

use std::collections::BTreeSet;
use std::io::Write;

use anyhow::{Context, Result};
use engine::keyspace::Entry;
use engine::keyspace::series::links::rules_of;
use engine::slot::{shard_of_slot, slot_of};

use super::access::{SCAN_PROBE, require_visible};
use super::client::{Link, Server, Value, command, unless_transient};
use super::masters::Masters;
use super::operator::require_consent;
use super::status::Info;

/// Requires consent if a rule connects two of `shard_count` shards.
pub(crate) fn check_within_shards(server: &Server, info: &Info, shard_count: usize) -> Result<()> {
    if !info.is_spread() && !may_have_rules(info) {
        return Ok(());
    }
    for master in Masters::of(server, info)?.servers {
        let found = find_crossing(&master, shard_count.max(1));
        if let Some(rule) = found.context("cannot check the compaction rules; --yes skips that")? {
            return require_consent(
                false,
                &format!(
                    "{rule} would span two shards with spread leaders, so writes to its source \
                     would fail. RENAME the keys of such rules to share a hash tag"
                ),
            );
        }
    }
    Ok(())
}

/// Warns of each rule of the restored keys that is not in force at the server.
pub(crate) fn report_missing<'e>(
    keys: impl Iterator<Item = (u16, &'e Entry)>,
    server: &Server,
    out: &mut impl Write,
) -> Result<()> {
    let rules: BTreeSet<_> =
        keys.flat_map(|(db, entry)| rules_of(entry).map(move |it| (db, it))).collect();
    if rules.is_empty() {
        return Ok(());
    }
    let masters = Masters::of(server, &Info::parse(&command(server, &["INFO"])?))?;
    let mut links = masters.servers.iter().map(Link::open).collect::<Result<Vec<_>>>()?;
    for (db, [source, destination]) in rules {
        let link = &mut links[masters.place_of_key(destination)];
        if db != 0 {
            link.ask(&["SELECT", &db.to_string()])?;
        }
        if source_of(link, destination)?.as_deref() != Some(source) {
            let rule = describe(db, source, destination);
            writeln!(
                out,
                "warning: {rule} is not in force. Restore both keys, or use TS.CREATERULE"
            )?;
        }
    }
    Ok(())
}

fn may_have_rules(info: &Info) -> bool {
    info.number("timeseries_cross_slot_rules_seen").ok() != Some(0)
}

fn find_crossing(server: &Server, shard_count: usize) -> Result<Option<String>> {
    let mut link = Link::open(server)?;
    let info = Info::parse(&link.ask(&["INFO"])?.text()?);
    let shard_of = |key: &[u8]| shard_of_slot(slot_of(key), shard_count);
    let databases = info.databases().filter(|_| may_have_rules(&info));
    find(link, databases, |source, destination| shard_of(source) != shard_of(destination))
}

pub(crate) fn find_any(mut link: Link) -> Result<Option<String>> {
    let info = Info::parse(&link.ask(&["INFO", "keyspace"])?.text()?);
    find(link, info.databases(), |_, _| true)
}

fn find(
    mut link: Link,
    databases: impl Iterator<Item = u16>,
    is_wanted: impl Fn(&[u8], &[u8]) -> bool,
) -> Result<Option<String>> {
    for db in databases {
        link.ask(&["SELECT", &db.to_string()])?;
        require_visible(link.ask(&SCAN_PROBE))?;
        let mut cursor = Some(String::from("0"));
        while let Some(at) = cursor {
            let [next, keys] =
                link.ask(&["SCAN", &at, "TYPE", "TSDB-TYPE", "COUNT", "1000"])?.pair()?;
            for key in keys.items()? {
                let key = key.bytes()?;
                if let Some(source) = source_of(&mut link, &key)?
                    && is_wanted(&source, &key)
                {
                    return Ok(Some(describe(db, &source, &key)));
                }
            }
            cursor = Some(next.text()?).filter(|it| it != "0");
        }
    }
    Ok(None)
}

/// `None` also for a key that is no series.
fn source_of(link: &mut Link, destination: &[u8]) -> Result<Option<Vec<u8>>> {
    link.send(&[b"TS.INFO", destination])?;
    let fields = unless_transient(link.read()?.items())?.unwrap_or_default().into_iter();
    let value = fields.skip_while(|it| *it != Value::Text(b"sourceKey".into())).nth(1);
    Ok(value.and_then(|it| it.bytes().ok()))
}

fn describe(db: u16, source: &[u8], destination: &[u8]) -> String {
    let [source, destination] = [source, destination].map(<[u8]>::escape_ascii);
    format!("the compaction rule from \"{source}\" to \"{destination}\" in db{db}")
}
