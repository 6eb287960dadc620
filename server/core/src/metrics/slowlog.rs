//! The slow commands that a core keeps for SLOWLOG, and the large ones for COMMANDLOG.

use std::collections::VecDeque;

use engine::args::{Args, OwnedArgs};
use engine::command::spec::CommandSpec;

use super::redact::is_secret;
use crate::connection::Connection;

/// Arguments kept per command, and bytes per argument, as in Redis.
pub(crate) const ARGS_MAX: usize = 32;

const ARG_BYTES_MAX: usize = 128;

/// A slow or large command, without its client's details yet.
pub struct SlowCommand {
    pub unix_s: i64,
    /// Monotonic time, to order the entries of all cores.
    pub ended_ns: u64,
    /// Each is set if it reaches its threshold. The sizes are those of the request and the reply.
    pub duration_us: Option<u64>,
    pub sizes: [Option<u64>; 2],
    /// Truncated and redacted.
    pub command: OwnedArgs,
}

#[derive(Clone, Debug)]
pub struct SlowEntry {
    pub(crate) id: u64,
    pub(crate) unix_s: i64,
    /// Microseconds or bytes.
    pub(crate) amount: u64,
    pub(crate) command: OwnedArgs,
    pub(crate) address: String,
    pub(crate) client_name: Vec<u8>,
}

/// Newest first.
#[derive(Default)]
pub struct Slowlog {
    entries: VecDeque<SlowEntry>,
    entries_max: usize,
}

impl Slowlog {
    pub(crate) fn set_entries_max(&mut self, entries_max: usize) {
        self.entries_max = entries_max;
    }

    pub(crate) fn entries_max(&self) -> usize {
        self.entries_max
    }

    pub(crate) fn add(&mut self, id: u64, slow: &SlowCommand, amount: u64, client: &Connection) {
        self.entries.push_front(SlowEntry {
            id,
            unix_s: slow.unix_s,
            amount,
            command: slow.command.clone(),
            address: client.peer.to_string(),
            client_name: client.name.clone(),
        });
        self.entries.truncate(self.entries_max);
    }

    pub fn newest(&self, count: usize) -> Vec<SlowEntry> {
        self.entries.iter().take(count).cloned().collect()
    }

    pub fn len(&self) -> usize {
        self.entries.len()
    }

    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    pub fn reset(&mut self) {
        self.entries.clear();
    }
}

/// Truncates a command's arguments for SLOWLOG, and redacts secrets.
pub(crate) fn kept_args(spec: &CommandSpec, args: Args<'_>) -> OwnedArgs {
    let shown = if args.len() > ARGS_MAX { ARGS_MAX - 1 } else { args.len() };
    let mut kept = OwnedArgs::default();
    for index in 0..shown {
        let arg = args.at(index);
        if is_secret(spec, args, index) {
            kept.push(b"(redacted)");
        } else if arg.len() > ARG_BYTES_MAX {
            let omitted = arg.len() - ARG_BYTES_MAX;
            let mut truncated = arg[..ARG_BYTES_MAX].to_vec();
            truncated.extend_from_slice(format!("... ({omitted} more bytes)").as_bytes());
            kept.push(&truncated);
        } else {
            kept.push(arg);
        }
    }
    if shown < args.len() {
        kept.push(format!("... ({} more arguments)", args.len() - shown).as_bytes());
    }
    kept
}

#[cfg(test)]
mod tests {
    use engine::command::table::{self};

    use super::*;

    fn kept(words: &[&[u8]]) -> Vec<String> {
        let args = OwnedArgs::from_words(words.iter().copied());
        let parent = table::find(words[0]).unwrap();
        let spec = table::find_subcommand(parent, words[1]).unwrap_or(parent);
        let kept = kept_args(spec, args.as_args());
        kept.as_args().iter_from(0).map(|w| String::from_utf8_lossy(w).into_owned()).collect()
    }

    #[test]
    fn long_commands_are_truncated_as_in_redis() {
        let member = [b'x'; 129];
        assert_eq!(kept(&[b"SET", b"k", &member])[2], "x".repeat(128) + "... (1 more bytes)");
        let words = |n: usize| {
            let mut words: Vec<&[u8]> = vec![b"SADD", b"k"];
            words.resize(n, b"m");
            kept(&words)
        };
        assert_eq!(words(32)[31], "m");
        assert_eq!((words(33).len(), words(33)[31].as_str()), (32, "... (2 more arguments)"));
        assert_eq!(words(100)[31], "... (69 more arguments)");
    }

    #[test]
    fn secrets_are_not_kept() {
        let words: [&[u8]; 6] = [b"CONFIG", b"SET", b"timeout", b"5", b"RequirePass", b"x"];
        let expected = ["CONFIG", "SET", "timeout", "5", "RequirePass", "(redacted)"];
        assert_eq!(kept(&words), expected);
        assert_eq!(kept(&[b"AUTH", b"me", b"x"]), ["AUTH", "(redacted)", "(redacted)"]);
        let words: [&[u8]; 7] = [b"HELLO", b"3", b"AUTH", b"me", b"x", b"SETNAME", b"n"];
        let expected = ["HELLO", "3", "AUTH", "(redacted)", "(redacted)", "SETNAME", "n"];
        assert_eq!(kept(&words), expected);
    }
}
