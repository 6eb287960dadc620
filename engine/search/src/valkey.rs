//! Options that only Valkey's clients send. They change nothing: a reply always covers all shards.

use crate::Result;
use crate::words::Words;

pub(crate) const SHARD_OPTIONS: [&str; 4] =
    ["ALLSHARDS", "SOMESHARDS", "CONSISTENT", "INCONSISTENT"];
const INFO_SCOPES: [&str; 3] = ["LOCAL", "PRIMARY", "CLUSTER"];

pub(crate) fn skip_info_options(mut words: Words<'_>) -> Result<()> {
    while SHARD_OPTIONS.iter().chain(&INFO_SCOPES).any(|option| words.accept(option)) {}
    match words.0 {
        [] => Ok(()),
        _ => Err("ERR wrong number of arguments for 'ft.info' command".into()),
    }
}
