//! A client with a cache that also subscribes to keyspace notifications. Both simulators run it.
//!
//! It caches the keys that the other clients write. It also sets marks: keys that are written once
//! and never deleted. These rules hold:
//! - At the end, each cached value is the server's, or its invalidation arrives.
//! - A mark whose notification arrived exists at the end, whatever crashed.
//! - Marks of one shard and connection are notified once and in order.
//! - A connection that stays open is notified of each mark that was acknowledged to it.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use base::config::Config;
use engine::classes::Classes;
use engine::rng::Rng;
use harness::client::encode;

use super::client::{Reply, parse};

/// Clients of this kind in a run that has any.
pub(crate) const CACHES: usize = 2;
/// Timeout for the audit's replies, and again for pushes in flight.
pub(crate) const AUDIT_NS_MAX: u64 = 5_000_000_000;

const MODES: [&str; 5] = ["", " NOLOOP", " OPTIN", " OPTOUT", " BCAST"];

/// Switches notifications on. A third of the seeds has a table that overflows.
pub(crate) fn configure(config: &mut Config, seed: u64) {
    config.notified = Classes::KEYEVENT | Classes::STRING;
    config.tracked_keys_max = [5, 0, 1000][Rng::new(seed).below(3) as usize];
}

pub struct Cache {
    rng: Rng,
    keys: Vec<String>,
    session: Session,
    /// The last mark notified, by hash tag.
    last_notified: BTreeMap<String, u64>,
    notified_marks: Vec<String>,
    last_mark: u64,
    pub is_auditing: bool,
    /// Cached values and marks that were compared with the server.
    pub compared: usize,
}

/// The state that ends with a connection.
#[derive(Default)]
struct Session {
    /// The options of CLIENT TRACKING, once they were sent.
    mode: Option<&'static str>,
    name: u64,
    received: Vec<u8>,
    expected: VecDeque<Expected>,
    values: BTreeMap<String, Reply>,
    /// Cached keys of which the server has another value.
    stale: BTreeSet<String>,
    awaited_marks: BTreeSet<String>,
    is_audited: bool,
}

enum Expected {
    Success,
    Values(Vec<String>),
    Mark(String),
    Audit,
    Marks(usize),
}

impl Cache {
    pub fn new(seed: u64, keys: Vec<String>) -> Cache {
        Cache {
            rng: Rng::new(seed),
            keys,
            session: Session::default(),
            last_notified: BTreeMap::new(),
            notified_marks: Vec::new(),
            last_mark: 0,
            is_auditing: false,
            compared: 0,
        }
    }

    pub(crate) fn on_disconnect(&mut self) {
        self.session = Session::default();
    }

    /// Whether the client has something to send. `is_busy`: the other clients are still at work.
    pub(crate) fn wants_step(&self, is_busy: bool) -> bool {
        self.session.expected.is_empty() && (is_busy || self.is_auditing && !self.is_audited())
    }

    pub(crate) fn is_audited(&self) -> bool {
        self.session.is_audited
    }

    /// Invalidations and notifications still outstanding after the audit.
    pub fn missed(&self) -> Option<String> {
        let Session { stale, awaited_marks, is_audited, .. } = &self.session;
        (*is_audited && stale.len() + awaited_marks.len() > 0).then(|| {
            format!("a cache keeps old values of {stale:?}; not notified of {awaited_marks:?}")
        })
    }

    /// Encodes the next commands.
    pub fn step(&mut self) -> Vec<u8> {
        let mut bytes = Vec::new();
        let commands = match self.session.mode {
            None => {
                let mode = MODES[self.rng.below(MODES.len() as u64) as usize];
                self.session.mode = Some(mode);
                self.session.name = self.rng.next_u64();
                // A subscriber is disconnected at a failover anyway, so not all subscribe.
                let last = if self.subscribes() { "SUBSCRIBE __keyevent@0__:set" } else { "PING" };
                let commands = ["HELLO 3", &format!("CLIENT TRACKING ON{mode}"), last];
                commands.map(|command| (command.to_owned(), Expected::Success)).into()
            }
            Some(_) if self.is_auditing => {
                let exists = format!("EXISTS none {}", self.notified_marks.join(" "));
                let all = format!("MGET {}", self.keys.join(" "));
                vec![(all, Expected::Audit), (exists, Expected::Marks(self.notified_marks.len()))]
            }
            Some(_) if self.rng.below(3) == 0 => vec![self.mark(), self.mark()],
            Some(mode) => {
                if self.rng.below(2) == 0 {
                    // Without a reply, nothing but the release holds its notification back.
                    bytes.extend(encode(&["CLIENT", "REPLY", "SKIP"]));
                    bytes.extend(encode(&["SET", &self.next_mark(), "1"]));
                }
                self.read(mode)
            }
        };
        for (command, expected) in commands {
            bytes.extend(encode(&command.split_whitespace().collect::<Vec<_>>()));
            self.session.expected.push_back(expected);
        }
        bytes
    }

    /// Handles server input. Returns false if the node refuses to serve this client.
    pub(crate) fn on_bytes(&mut self, bytes: &[u8]) -> Result<bool, String> {
        self.session.received.extend_from_slice(bytes);
        while let Some((reply, len)) = parse(&self.session.received)? {
            let is_push = self.session.received.drain(..len).next() == Some(b'>');
            match reply {
                Reply::Array(parts) if is_push && text(&parts[0]) != "subscribe" => {
                    self.on_push(&parts)?;
                }
                reply if self.on_reply(&reply)? => {}
                _ => return Ok(false),
            }
        }
        Ok(true)
    }

    fn subscribes(&self) -> bool {
        self.session.name.is_multiple_of(2)
    }

    fn next_mark(&mut self) -> String {
        self.last_mark += 1;
        let (name, lane) = (self.session.name, self.rng.below(3));
        format!("mark{{{name:x}-{lane}}}:{}", self.last_mark)
    }

    fn mark(&mut self) -> (String, Expected) {
        let key = self.next_mark();
        if self.subscribes() {
            self.session.awaited_marks.insert(key.clone());
        }
        (format!("SET {key} 1"), Expected::Mark(key))
    }

    /// Reads some uncached keys, in one command or in a transaction.
    fn read(&mut self, mode: &str) -> Vec<(String, Expected)> {
        let uncached = self.keys.iter().filter(|key| !self.session.values.contains_key(*key));
        let keys: Vec<String> = uncached.filter(|_| self.rng.below(3) == 0).cloned().collect();
        let plain = |command: &str| (command.to_owned(), Expected::Success);
        let mut commands = Vec::from_iter((mode == " OPTIN").then(|| plain("CLIENT CACHING YES")));
        if keys.is_empty() {
            commands.push(plain("PING"));
        } else if self.rng.below(3) == 0 {
            commands.push(plain("MULTI"));
            commands.extend(keys.iter().map(|key| plain(&format!("GET {key}"))));
            commands.push(("EXEC".into(), Expected::Values(keys)));
        } else {
            commands.push((format!("MGET {}", keys.join(" ")), Expected::Values(keys)));
        }
        commands
    }

    fn on_reply(&mut self, reply: &Reply) -> Result<bool, String> {
        let session = &mut self.session;
        match (session.expected.pop_front(), reply) {
            (Some(Expected::Mark(key)), Reply::Error(_)) => {
                session.awaited_marks.retain(|it| *it != key)
            }
            (_, Reply::Error(text)) => {
                return Ok(text.starts_with("OOM") || text.starts_with("EXEC"));
            }
            (Some(Expected::Success | Expected::Mark(_)), _) => {}
            (Some(Expected::Values(keys)), Reply::Array(values)) => {
                session.values.extend(keys.into_iter().zip(values.iter().cloned()));
            }
            (Some(Expected::Audit), Reply::Array(values)) => {
                self.compared += session.values.len();
                for (key, value) in self.keys.iter().zip(values) {
                    if session.values.get(key).is_some_and(|cached| cached != value) {
                        session.stale.insert(key.clone());
                    }
                }
            }
            (Some(Expected::Marks(notified)), Reply::Integer(found)) => {
                if notified as i64 != *found {
                    return Err(format!("notified of {notified} marks, of which {found} exist"));
                }
                self.compared += notified;
                session.is_audited = true;
            }
            _ => return Err(format!("a cache did not expect {reply:?}")),
        }
        Ok(true)
    }

    fn on_push(&mut self, parts: &[Reply]) -> Result<(), String> {
        match parts {
            [_, Reply::Array(keys)] => keys.iter().map(text).for_each(|key| {
                self.session.values.remove(key);
                self.session.stale.remove(key);
            }),
            [_, Reply::Null] => {
                self.session.values.clear();
                self.session.stale.clear();
            }
            [_, _, key] => {
                let key = text(key);
                let mark = key.split_once("}:").filter(|_| key.starts_with("mark"));
                let Some((tag, Ok(number))) = mark.map(|(tag, it)| (tag, it.parse())) else {
                    return Ok(());
                };
                if self.last_notified.insert(tag.into(), number) >= Some(number) {
                    return Err(format!("notified of {key} twice or out of order"));
                }
                self.session.awaited_marks.remove(key);
                self.notified_marks.push(key.into());
            }
            _ => return Err(format!("a cache did not expect the push {parts:?}")),
        }
        Ok(())
    }
}

fn text(reply: &Reply) -> &str {
    let Reply::Bulk(bytes) = reply else { return "" };
    std::str::from_utf8(bytes).unwrap_or_default()
}
