//! The filters of CLIENT KILL and CLIENT LIST.
//!
//! A follower proxies its clients to the leader, so each of the two nodes has only part of such a
//! client's state.

use std::mem::discriminant;
use std::net::SocketAddr;
use std::sync::Arc;

use base::acl::table::Users;
use base::machine::io::Now;
use engine::args::Args;
use engine::number::parse_i64;
use replication::group::NodeId;

use super::Connection;
use super::listener::Mode;
use super::waiting::Waiting;

/// What a filter may name: the users, and the number of databases.
pub(crate) type Known<'a> = (&'a Users, usize);

const SYNTAX: &str = "ERR syntax error";

/// The flags that Valkey knows.
const FLAGS: &[u8] = b"bcdeirtuxABEIMNOPRSTU";

/// The flags of a proxied client that depend on state at the leader, and at its follower.
const LEADER_FLAGS: [char; 7] = ['b', 't', 'B', 'O', 'P', 'R', 'N'];
const FOLLOWER_FLAGS: [char; 5] = ['e', 'r', 'x', 'T', 'N'];

#[derive(Clone, Debug, Default)]
pub struct ClientFilter {
    /// Each condition with the result that a match requires: false for `NOT-` options.
    conditions: Vec<(Condition, bool)>,
    /// The calling client, with SKIPME.
    skipped_id: Option<u64>,
    /// The follower that has applied this CLIENT KILL to its own clients.
    pub(crate) applied_at: Option<NodeId>,
    /// The command, if it is for all nodes.
    pub(crate) relayed: Option<Arc<RelayedKill>>,
    /// For the kill of another node: its time. Later connections stay.
    ordered_ns: Option<u64>,
}

#[derive(Debug)]
pub(crate) struct RelayedKill {
    pub words: Vec<Vec<u8>>,
    pub caller_id: u64,
}

/// Session flags that few clients set.
#[derive(Debug, Default)]
pub struct SessionFlags {
    /// READONLY at a replica port. Where leaders are spread it has no effect at other ports, since
    /// some clients send it on every connection (ADR 78).
    pub reads_follower_shards: bool,
    /// CLIENT CAPA redirect.
    pub accepts_redirects: bool,
    /// The client's follower has applied the current CLIENT KILL to its own clients.
    pub has_killed_at_follower: bool,
    /// CLIENT ROLLBACK.
    pub rolls_back: bool,
}

#[derive(Clone, Debug)]
enum Condition {
    /// Any of these.
    Ids(Vec<u64>),
    Peer(String),
    Local(String),
    Ip(String),
    ClientType(ClientType),
    User(Vec<u8>),
    Name(Vec<u8>),
    Library(Vec<u8>),
    LibraryVersion(Vec<u8>),
    Database(u16),
    /// All of these.
    Flags(String),
    Capabilities(String),
    /// At least so many seconds.
    Age(u64),
    Idle(u64),
}

/// A kind of client, as TYPE names it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ClientType {
    Normal,
    Master,
    Replica,
    Pubsub,
}

impl ClientType {
    fn of(connection: &Connection) -> ClientType {
        if connection.is_subscribed() { ClientType::Pubsub } else { ClientType::Normal }
    }

    fn parse(text: &[u8]) -> Result<ClientType, String> {
        match text.to_ascii_lowercase().as_slice() {
            b"normal" => Ok(ClientType::Normal),
            b"master" | b"primary" => Ok(ClientType::Master),
            b"replica" | b"slave" => Ok(ClientType::Replica),
            b"pubsub" => Ok(ClientType::Pubsub),
            _ => Err(format!("ERR Unknown client type '{}'", String::from_utf8_lossy(text))),
        }
    }
}

impl Condition {
    /// `option` is in upper case.
    fn parse(
        (users, database_count): Known<'_>,
        option: &str,
        value: &[u8],
    ) -> Result<Condition, String> {
        let text = String::from_utf8_lossy(value).into_owned();
        let integer = |name: &str| {
            parse_i64(value).ok_or(format!("ERR {name} is not an integer or out of range"))
        };
        let seconds = |name| require_positive(name, integer(name)?);
        let letters = |kind: &str, allowed: &[u8]| {
            let filter = if option.starts_with("NOT-") { option } else { "provided" };
            match value.iter().all(|letter| allowed.contains(letter)) {
                true => Ok(text.clone()),
                false => Err(format!("ERR Unknown {kind} found in the {filter} filter: {text}")),
            }
        };
        Ok(match option.strip_prefix("NOT-").unwrap_or(option) {
            "ADDR" => Condition::Peer(text),
            "LADDR" => Condition::Local(text),
            "IP" => Condition::Ip(text),
            "TYPE" => Condition::ClientType(ClientType::parse(value)?),
            "USER" => Condition::User(require_user(users, value)?),
            "NAME" => Condition::Name(value.into()),
            "LIB-NAME" => Condition::Library(value.into()),
            "LIB-VER" => Condition::LibraryVersion(value.into()),
            "FLAGS" => Condition::Flags(letters("flags", FLAGS)?),
            "CAPA" => Condition::Capabilities(letters("capa", b"r")?),
            "DB" => {
                let (db, last) = (integer(option)?, database_count as i64 - 1);
                if !(0..=last).contains(&db) {
                    return Err(format!("ERR {option} number should be between 0 and {last}"));
                }
                Condition::Database(db as u16)
            }
            _ if option == "MAXAGE" => Condition::Age(seconds("maxage")?),
            _ if option == "IDLE" => Condition::Idle(seconds("idle")?),
            _ => return Err(SYNTAX.into()),
        })
    }

    /// Whether a proxied client can change the result without the leader's knowledge. USER is
    /// exempt: a client's commands at the leader run as the user that the leader knows.
    fn needs_follower(&self) -> bool {
        use Condition as C;
        match self {
            C::Ids(_) | C::Peer(_) | C::Local(_) | C::Ip(_) | C::Age(_) => false,
            C::ClientType(_) | C::User(_) => false,
            C::Name(_) | C::Library(_) | C::LibraryVersion(_) => true,
            C::Database(_) | C::Capabilities(_) | C::Idle(_) => true,
            C::Flags(flags) => flags.contains(FOLLOWER_FLAGS),
        }
    }

    fn matches(&self, client: &Connection, now: Now) -> bool {
        let seconds_since = |ns| now.mono_ns.saturating_sub(ns) / 1_000_000_000;
        let is_set_to = |actual: &[u8], wanted: &[u8]| !actual.is_empty() && actual == wanted;
        match self {
            Condition::Ids(ids) => ids.contains(&client.client_id),
            Condition::Peer(address) => *address == client.peer.to_string(),
            Condition::Local(address) => *address == client.local.to_string(),
            Condition::Ip(ip) => *ip == client.peer.ip().to_string(),
            Condition::ClientType(class) => *class == ClientType::of(client),
            Condition::User(name) => *name == client.login.user().name,
            Condition::Name(name) => is_set_to(&client.name, name),
            Condition::Library(name) => is_set_to(&client.library_name, name),
            Condition::LibraryVersion(version) => is_set_to(&client.library_version, version),
            Condition::Database(db) => *db == client.db,
            Condition::Flags(wanted) => {
                let flags = flags_of(client);
                wanted.chars().all(|flag| flags.contains(flag))
            }
            Condition::Capabilities(wanted) => {
                wanted.is_empty() || client.session_flags.accepts_redirects
            }
            Condition::Age(min_seconds) => seconds_since(client.created_ns) >= *min_seconds,
            Condition::Idle(min_seconds) => seconds_since(client.last_active_ns) >= *min_seconds,
        }
    }
}

impl ClientFilter {
    pub fn of_peer(peer: SocketAddr) -> ClientFilter {
        let conditions = vec![(Condition::Peer(peer.to_string()), true)];
        ClientFilter { conditions, ..ClientFilter::default() }
    }

    /// Either form of CLIENT KILL.
    pub(crate) fn from_kill_command(
        known: Known<'_>,
        caller: &Connection,
        args: Args<'_>,
    ) -> Result<ClientFilter, String> {
        let filter = match args.len() {
            3 => ClientFilter::of_peer(parse_address(args.at(2)).ok_or("ERR No such client")?),
            _ => ClientFilter::of_kill(known, caller.client_id, args)?,
        };
        let applied_at = caller.speaker.filter(|_| caller.session_flags.has_killed_at_follower);
        Ok(ClientFilter { applied_at, ..filter })
    }

    /// Makes a kill that selects by user reach all nodes, since it revokes access.
    pub(crate) fn for_all_nodes(self, caller_id: u64, args: Args<'_>) -> ClientFilter {
        let names_user = self.conditions.iter().any(|(it, _)| matches!(it, Condition::User(_)));
        let relayed =
            || RelayedKill { words: args.iter_from(0).map(Vec::from).collect(), caller_id };
        ClientFilter { relayed: names_user.then(|| relayed().into()), ..self }
    }

    /// For a kill that `node` has run at this time. That node decides about the caller.
    pub(crate) fn relayed_by(self, node: NodeId, caller_id: u64, ordered_ns: u64) -> ClientFilter {
        let (skipped_id, ordered_ns) = (Some(caller_id), Some(ordered_ns));
        ClientFilter { applied_at: Some(node), skipped_id, ordered_ns, ..self }
    }

    /// Whether this node decides about the client. A follower does if the filter needs any of its
    /// state, and infers the leader's flags from the proxied commands.
    pub(crate) fn can_decide(&self, client: &Connection) -> bool {
        if client.is_tunnelled() {
            return !self.needs_follower();
        }
        self.needs_follower()
            || !self.needs_leader()
            || client.tunnel.as_ref().is_none_or(|it| it.node().is_none())
    }

    /// Whether a proxied client's follower has already tested and counted it.
    pub(crate) fn was_applied_to(&self, client: &Connection) -> bool {
        client.is_tunnelled() && client.speaker == self.applied_at && !self.needs_leader()
    }

    fn needs_follower(&self) -> bool {
        self.conditions.iter().any(|(it, _)| it.needs_follower())
    }

    fn needs_leader(&self) -> bool {
        let mut conditions = self.conditions.iter();
        conditions
            .any(|(it, _)| matches!(it, Condition::Flags(flags) if flags.contains(LEADER_FLAGS)))
    }

    /// Whether the client matches all conditions.
    pub fn fits(&self, connection: &Connection, now: Now) -> bool {
        self.skipped_id != Some(connection.client_id)
            && self.ordered_ns.is_none_or(|ordered_ns| connection.created_ns <= ordered_ns)
            && self.conditions.iter().all(|(it, expected)| it.matches(connection, now) == *expected)
    }

    pub(crate) fn of_list(
        known: Known<'_>,
        caller_id: u64,
        args: Args<'_>,
    ) -> Result<ClientFilter, String> {
        ClientFilter::parse(known, caller_id, args, false)
    }

    /// Parses the options of CLIENT KILL. The caller is skipped unless SKIPME is `no`.
    pub(crate) fn of_kill(
        known: Known<'_>,
        caller_id: u64,
        args: Args<'_>,
    ) -> Result<ClientFilter, String> {
        ClientFilter::parse(known, caller_id, args, true)
    }

    /// A repeated option replaces the earlier one. Invalid ids get Redis's errors, not Valkey's.
    fn parse(
        known: Known<'_>,
        caller_id: u64,
        args: Args<'_>,
        is_kill: bool,
    ) -> Result<ClientFilter, String> {
        let mut filter =
            ClientFilter { skipped_id: is_kill.then_some(caller_id), ..Default::default() };
        let mut remaining_args = args.iter_from(2).peekable();
        let parse_id = |text| match parse_i64(text) {
            id if is_kill => require_positive("client-id", id.unwrap_or(0)),
            Some(id @ 0..) => Ok(id as u64),
            _ => Err("ERR Invalid client ID".into()),
        };
        while let Some(option) = remaining_args.next() {
            let option = String::from_utf8_lossy(option).to_ascii_uppercase();
            let value = remaining_args.next().ok_or(SYNTAX)?;
            let condition = match option.as_str() {
                "SKIPME" => {
                    filter.skipped_id = match &value.to_ascii_lowercase()[..] {
                        b"yes" => Some(caller_id),
                        b"no" => None,
                        _ => return Err(SYNTAX.into()),
                    };
                    continue;
                }
                "ID" | "NOT-ID" => {
                    let more_ids =
                        std::iter::from_fn(|| remaining_args.next_if(|it| parse_i64(it).is_some()));
                    Condition::Ids(
                        [value]
                            .into_iter()
                            .chain(more_ids)
                            .map(parse_id)
                            .collect::<Result<_, _>>()?,
                    )
                }
                _ => Condition::parse(known, &option, value)?,
            };
            let (kind, expected) = (discriminant(&condition), !option.starts_with("NOT-"));
            filter.conditions.retain(|old| {
                option == "NOT-ID" || (discriminant(&old.0), old.1) != (kind, expected)
            });
            filter.conditions.push((condition, expected));
        }
        Ok(filter)
    }
}

/// The `flags` field of CLIENT LIST.
pub(crate) fn flags_of(connection: &Connection) -> String {
    let blocked =
        matches!(connection.waiting, Waiting::Key(_) | Waiting::Nodes(_) | Waiting::Pause { .. });
    let (tracking, tunnel) = (connection.listening.tracking(), connection.tunnel.as_ref());
    let blocked = blocked || tunnel.is_some_and(|it| it.queue.is_blocked());
    let tracking = tracking.or(tunnel.and_then(|it| it.observer.tracking.as_ref()));
    let is_broadcast = tracking.is_some_and(|tracking| tracking.mode == Mode::Broadcast);
    let flags = [
        (connection.monitors(), 'O'),
        (connection.is_subscribed(), 'P'),
        (connection.transaction.is_some() && !blocked, 'x'),
        (blocked, 'b'),
        (tracking.is_some(), 't'),
        (connection.listening.is_redirect_broken, 'R'),
        (is_broadcast, 'B'),
        (connection.peer == base::config::unix_socket::ADDRESS, 'U'),
        (connection.reads_replica, 'r'),
        (connection.no_evict, 'e'),
        (connection.no_touch, 'T'),
    ];
    let flags: String = flags.iter().filter(|(is_set, _)| *is_set).map(|(_, flag)| flag).collect();
    if flags.is_empty() { "N".into() } else { flags }
}

fn require_positive(name: &str, number: i64) -> Result<u64, String> {
    if number > 0 { Ok(number as u64) } else { Err(format!("ERR {name} should be greater than 0")) }
}

fn require_user(users: &Users, name: &[u8]) -> Result<Vec<u8>, String> {
    let unknown = || format!("ERR No such user '{}'", String::from_utf8_lossy(name));
    users.get(name).map(|user| user.name.clone()).ok_or_else(unknown)
}

pub(crate) fn parse_address(text: &[u8]) -> Option<SocketAddr> {
    std::str::from_utf8(text).ok()?.parse().ok()
}
