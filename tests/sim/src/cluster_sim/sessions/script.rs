//! Generates a connection's commands. In them `@` stands for its own prefix of keys, channels and
//! users, so that no other client affects its replies.

use engine::rng::Rng;
use harness::client::encode;

/// `@limited` lacks SELECT, and may only read.
pub(super) const SETUP: [&str; 2] = [
    "ACL SETUSER @full on >p ~* &* +@all",
    "ACL SETUSER @limited on >p ~* &* +@all -select -@write",
];

/// Takes the place of the first line of [`SETUP`] for some clients.
pub(super) const PACED: &str = "ACL SETUSER @full on >p ~* &* +@all maxrate=20 maxclients=1";

/// Reads all data that the connection can have written.
pub(super) const AUDIT: &str = "RESET; MGET @a @b @c; LRANGE @list 0 -1; \
    SELECT 1; MGET @a @b @c; LRANGE @list 0 -1; SELECT 300; MGET @a @b @c; LRANGE @list 0 -1";

const WRITES: [&str; 8] = [
    "INCR @a",
    "INCR @b",
    "APPEND @c x",
    "MSET @a 1 @b 2",
    "RPUSH @list x",
    "BLPOP @list 0.3",
    "BLPOP @none 0.2",
    "EVAL return(redis.call('INCR',KEYS[1])) 1 @a",
];
const READS: [&str; 6] = [
    "GET @a",
    "GET @none",
    "MGET @a @b @c",
    "XREAD BLOCK 200 STREAMS @none $",
    "PUBSUB NUMSUB @news",
    "PING",
];
/// Commands that show the session's state.
const QUERIES: [&str; 3] = ["ACL WHOAMI", "CLIENT GETNAME", "CLIENT GETREDIR"];
const CHANGES: [&str; 15] = [
    "SELECT 0",
    "SELECT 1",
    "SELECT 300",
    "SELECT 9999",
    "HELLO 2",
    "HELLO 3",
    "HELLO 3 AUTH @full p SETNAME first",
    "AUTH @full p",
    "AUTH @limited p",
    "CLIENT SETNAME second",
    "CLIENT ROLLBACK ON",
    "CLIENT ROLLBACK OFF",
    "READONLY",
    "READWRITE",
    "RESET",
];
const WATCHES: [&str; 4] = ["WATCH @a", "WATCH @b @c", "UNWATCH", "DISCARD"];
const RIGHTS: [&str; 4] = [
    "ACL SETUSER @full -select",
    "ACL SETUSER @full +select",
    "ACL SETUSER @limited +incr +watch",
    "ACL SETUSER @limited -incr -watch",
];
const TRACKING: [&str; 3] =
    ["CLIENT TRACKING ON NOLOOP", "CLIENT TRACKING ON OPTIN OPTOUT", "CLIENT TRACKING OFF"];
const SUBSCRIPTIONS: [&str; 5] = [
    "SUBSCRIBE @news @more",
    "PSUBSCRIBE @n*",
    "UNSUBSCRIBE @news",
    "UNSUBSCRIBE; PUNSUBSCRIBE",
    "HELLO 3; SUBSCRIBE @news",
];

/// A pipeline that ends outside a transaction, with replies on. `listens`: it may subscribe, or
/// turn tracking on.
pub(super) fn pipeline(rng: &mut Rng, listens: bool) -> String {
    let phrases = (0..=rng.below(8)).map(|_| phrase(rng, listens));
    Vec::from_iter(phrases).join("; ")
}

fn phrase(rng: &mut Rng, listens: bool) -> String {
    match rng.below(20) {
        0..=4 => pick(rng, &WRITES).into(),
        5..=6 => pick(rng, &READS).into(),
        7 => pick(rng, &QUERIES).into(),
        8..=10 => pick(rng, &CHANGES).into(),
        11..=12 => pick(rng, &WATCHES).into(),
        13 => pick(rng, &RIGHTS).into(),
        // A silent command that fails for lack of a leader would go unnoticed, so none writes.
        14 => match rng.below(3) {
            0 => format!("CLIENT REPLY SKIP; {}", pick(rng, &CHANGES)),
            1 => format!("CLIENT REPLY SKIP; {}", pick(rng, &READS)),
            _ => {
                let (read, change) = (pick(rng, &READS), pick(rng, &CHANGES));
                format!("CLIENT REPLY OFF; {read}; {change}; CLIENT REPLY ON")
            }
        },
        15 if listens => pick(rng, &[&TRACKING[..], &SUBSCRIPTIONS].concat()).into(),
        _ => transaction(rng),
    }
}

fn transaction(rng: &mut Rng) -> String {
    let mut lines = vec!["MULTI"];
    for _ in 0..=rng.below(4) {
        lines.push(match rng.below(10) {
            0..=3 => pick(rng, &WRITES),
            4 => pick(rng, &READS),
            5..=7 => pick(rng, &CHANGES),
            8 => pick(rng, &["AUTH @limited p; SELECT 1", "INCR @list", "CLIENT TRACKING OFF"]),
            _ => pick(rng, &["WATCH @a", "UNWATCH", "MULTI", "ACL WHOAMI", "NO-SUCH-COMMAND"]),
        });
    }
    lines.push(if rng.below(6) == 0 { "DISCARD" } else { "EXEC" });
    lines.join("; ")
}

fn pick<'a>(rng: &mut Rng, lines: &[&'a str]) -> &'a str {
    lines[rng.below(lines.len() as u64) as usize]
}

/// Whether a command may change something outside its connection.
pub(super) fn may_write(line: &str) -> bool {
    WRITES.contains(&line)
        || ["INCR ", "ACL SETUSER", "EXEC"].iter().any(|start| line.starts_with(start))
}

pub(super) fn with_prefix(line: &str, prefix: &str) -> String {
    let named = |word: &str| match word.strip_prefix('@') {
        Some(name) => format!("{prefix}{name}"),
        None => word.into(),
    };
    Vec::from_iter(line.split(' ').map(named)).join(" ")
}

pub(in crate::cluster_sim) fn encode_line(line: &str) -> Vec<u8> {
    encode(&Vec::from_iter(line.split(' ')))
}

pub(super) fn is_write(line: &str) -> bool {
    WRITES.contains(&line)
}

/// Whether a command does more than read or change data, in a transaction or outside one.
pub(super) fn is_irregular(line: &str) -> bool {
    let of_transactions = ["MULTI", "EXEC", "INCR @list"];
    ![&WRITES[..], &READS, &WATCHES, &of_transactions].concat().contains(&line)
}
