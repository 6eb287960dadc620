//! What a follower adds to the leader's reply to CLIENT KILL and CLIENT LIST. The leader knows only
//! the clients that have forwarded a command.

use std::collections::BTreeMap;

use engine::number::parse_i64;
use engine::reply::{Protocol, Reply};

#[derive(Debug)]
pub(crate) enum OwnPart {
    Killed(u64),
    /// Lines by client id.
    Listed(Vec<(u64, String)>),
}

impl OwnPart {
    /// Appends the merged reply to `out`. The leader's error, or its silence, stays as it is.
    #[cold]
    pub(super) fn merge(&self, reply: &[u8], out: &mut Vec<u8>) {
        let protocol = if reply.starts_with(b"=") { Protocol::Resp3 } else { Protocol::Resp2 };
        let mut out = Reply::new(out, protocol);
        match (self, reply) {
            (OwnPart::Killed(count), [b':', others @ ..])
                if let Some(others) = parse_i64(others.trim_ascii_end()) =>
            {
                out.integer(others.saturating_add_unsigned(*count))
            }
            (OwnPart::Killed(_), _) if reply.starts_with(b"-ERR No such client") => out.ok(),
            (OwnPart::Listed(lines), [b'$' | b'=', ..]) => {
                out.verbatim(&merge_lines(lines, &String::from_utf8_lossy(reply)))
            }
            _ => out.raw(reply),
        }
    }
}

/// Of a client that both nodes list, the leader's line stays. It has subscriptions and watches.
fn merge_lines(own: &[(u64, String)], reply: &str) -> String {
    let others = reply.lines().filter_map(|line| {
        let line = line.trim_start_matches("txt:");
        Some((line.strip_prefix("id=")?.split(' ').next()?.parse().ok()?, line))
    });
    let own = own.iter().map(|(id, line)| (*id, line.as_str()));
    let mut by_id = BTreeMap::new();
    by_id.extend(own.chain(others));
    by_id.into_values().flat_map(|line| [line, "\n"]).collect()
}
