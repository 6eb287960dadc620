//! A server writes its event streams itself, so tools neither count them as data nor replace them.

use anyhow::{Result, bail};
use engine::keyspace::event_stream::{PREFIX, key_of};

use super::client::{Link, Value};
use super::status::Info;

/// Puts a restored stream in front of a live one. Returns 0 while it must be called again.
pub(crate) const MERGE_SCRIPT: &str = include_str!("event_streams.lua");

pub(crate) fn is_stream_key(key: &[u8]) -> bool {
    key.starts_with(PREFIX.as_bytes())
}

/// The keys to which a server appends events, in each database.
pub(crate) fn live_keys(info: &Info) -> Vec<String> {
    let count =
        info.number("shards").ok().filter(|_| info.has_event_streams()).unwrap_or(0) as usize;
    (0..count).map(|shard| key_of(shard, count)).collect()
}

/// How many of `keys` exist in the databases that `info` lists. Redirected keys do not count.
pub(crate) fn count_existing(link: &mut Link, info: &Info, keys: &[String]) -> Result<u64> {
    let mut count = 0;
    for db in info.databases().filter(|_| !keys.is_empty()) {
        link.ask(&["SELECT", &db.to_string()])?;
        for key in keys {
            link.send(&["EXISTS", key])?;
            match link.read()? {
                Value::Error(refusal) if refusal.0.starts_with("CLUSTERDOWN") => bail!(refusal),
                reply => count += u64::from(reply == Value::Text(b"1".into())),
            }
        }
    }
    Ok(count)
}
