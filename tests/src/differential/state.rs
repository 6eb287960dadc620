//! Compares the full data of both servers: keys, types, encodings, contents and TTLs.

use anyhow::Result;

use super::resp::Node;
use super::run::{Counts, Difference, Pair};
use super::step::Words;
use crate::words;

/// Databases that the commands use, and some that they must not have touched.
const DATABASES: &[&str] = &["0", "1", "2", "15", "3"];

/// What to compare.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope {
    Whole,
    /// Everything except encodings, which a reload derives from the contents.
    AfterRestart,
}

/// Returns the first difference, attributed to the final step `step`.
pub(crate) fn compare(
    pair: &mut Pair,
    step: usize,
    scope: Scope,
    counts: &mut Counts,
) -> Result<Option<Difference>> {
    for database in DATABASES {
        let commands = [words!["SELECT", *database], words!["DBSIZE"], words!["KEYS", "*"]];
        if let Some(difference) = pair.run_commands(step, &commands, counts)? {
            return Ok(Some(Difference { step, ..difference }));
        }
        // Both have the same keys; Redis says what they hold.
        let keys = pair.redis.call(&commands[2])?.leaves();
        let mut queries = Vec::new();
        for key in keys {
            let kind = pair.redis.call(&words!["TYPE", key.clone()])?;
            queries.extend(queries_for(&kind, &key, scope));
        }
        for batch in queries.chunks(50) {
            if let Some(difference) = pair.run_commands(step, batch, counts)? {
                return Ok(Some(Difference { step, ..difference }));
            }
        }
    }
    Ok(None)
}

fn queries_for(kind: &Node, key: &[u8], scope: Scope) -> Vec<Words> {
    let content = match kind.text() {
        Some(b"hash") => words!["HGETALL", key],
        Some(b"list") => words!["LRANGE", key, "0", "-1"],
        Some(b"set") => words!["SMEMBERS", key],
        Some(b"zset") => words!["ZRANGE", key, "0", "-1", "WITHSCORES"],
        Some(b"stream") => words!["XRANGE", key, "-", "+"],
        Some(b"array") => words!["ARSCAN", key, "0", "18446744073709551614"],
        Some(b"vectorset") => words!["VRANGE", key, "-", "+"],
        _ => words!["GET", key],
    };
    let mut queries =
        vec![words!["TYPE", key], words!["PTTL", key], words!["PEXPIRETIME", key], content];
    if kind.text() == Some(b"stream") {
        queries.push(words!["XPENDING", key, "g", "-", "+", "1000"]);
    }
    if kind.text() == Some(b"array") {
        queries.push(words!["ARNEXT", key]);
    }
    if scope == Scope::Whole {
        queries.push(words!["OBJECT", "ENCODING", key]);
    }
    queries
}
