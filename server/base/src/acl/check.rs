//! The check of one command against a user.

use engine::args::Args;
use engine::command::keys::keys_with_flags;
use engine::command::property::Property;
use engine::command::spec::flag::{self, NO_AUTH, PATTERN_KEYS, PROTECTED, READONLY};
use engine::command::spec::{CommandSpec, KeyFlags, category};
use engine::command::{parse, sort};
use engine::error::CommandError;

use super::commands::name_of;
use super::selector::{READ, Selector, WRITE};
use super::user::{User, words_of};
use engine::search::Catalog;

/// Why access was denied. With several selectors the greatest is reported, as in Valkey.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Reason {
    Database,
    Command,
    Key,
    Channel,
    Password,
    Certificate,
}

impl Reason {
    /// The names in ACL LOG, in the order of the variants.
    pub const NAMES: [&str; 6] = ["database", "command", "key", "channel", "auth", "tls-cert"];
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Denial {
    pub reason: Reason,
    /// The position of the denied argument; 0 for the command itself.
    pub at: usize,
}

/// A command of the right arity, in a database.
#[derive(Clone, Copy)]
pub struct Request<'a> {
    pub spec: &'static CommandSpec,
    pub args: Args<'a>,
    pub db: u16,
}

impl<'a> Request<'a> {
    pub fn check(self, user: &User) -> Result<(), Denial> {
        let mut greatest = None;
        for selector in user.all_selectors() {
            let Some(denial) = self.denial_by(selector) else { return Ok(()) };
            greatest = greatest.max(Some(denial));
        }
        greatest.map_or(Ok(()), Err)
    }

    /// The patterns of SORT may name any key, so they need the right to read all.
    pub fn check_patterns(self, user: &User) -> Result<(), CommandError> {
        let permits = |it: &Selector| it.has_all_keys(READ) && self.denial_by(it).is_none();
        if self.spec.has(PATTERN_KEYS)
            && let Some(option) = sort::option_with_pattern(self.args)
            && !user.all_selectors().any(permits)
        {
            return Err(CommandError::from_text(format!(
                "ERR {option} option of SORT denied due to insufficient ACL permissions."
            )));
        }
        Ok(())
    }

    /// Whether the command may read a key that it does not name or, with `None`, every key.
    pub fn may_read(self, user: &User, key: Option<&[u8]>) -> bool {
        self.may_access(user, key, READ)
    }

    /// As [`Request::may_read`] for writing.
    pub fn may_write(self, user: &User, key: Option<&[u8]>) -> bool {
        self.may_access(user, key, WRITE)
    }

    fn may_access(self, user: &User, key: Option<&[u8]>, access: u8) -> bool {
        user.all_selectors().any(|it| {
            key.map_or(it.has_all_keys(access), |key| it.has_key(key, access))
                && self.denial_by(it).is_none()
        })
    }

    /// A command on an index needs permission for every key that the index may have.
    pub fn check_index(self, user: &User, catalog: &Catalog) -> Result<(), CommandError> {
        let Request { spec, args, .. } = self;
        let (name_positions, proposed) = match spec.name {
            _ if spec.group == "timeseries" => {
                const ERROR: &str = "NOPERM TSDB: in a transaction or script, a label query needs \
                                     read permission for all keys";
                return self.may_read(user, None).then_some(()).ok_or(CommandError::new(ERROR));
            }
            "ft.create" => (0..0, Catalog::proposed(args)),
            "ft.config" => (0..0, None),
            "ft._list" => return Ok(()),
            "ft.cursor" => (2..3, None),
            "ft.aliasadd" | "ft.aliasupdate" => (1..3, None),
            _ => (1..2, None),
        };
        // A TEMPORARY index deletes its documents in the end.
        let deletes = spec.name == "ft.drop" || proposed.iter().any(|it| it.idle_ms.is_some());
        let access = if deletes { READ | WRITE } else { READ };
        let existing = name_positions.filter_map(|at| catalog.find(args.at(at)));
        let prefixes = existing.chain(&proposed).flat_map(|it| &it.prefixes);
        let permits = |it: &Selector| {
            self.denial_by(it).is_none()
                && it.has_database(0)
                && prefixes.clone().all(|prefix| it.has_prefix(prefix, access))
        };
        match user.all_selectors().any(permits) {
            true => Ok(()),
            false => Err(CommandError::new(
                "NOPERM User does not have the required permissions to query the index",
            )),
        }
    }

    /// The databases that the command names or uses, each with the position of its argument, or 0.
    pub fn databases(self) -> impl Iterator<Item = (usize, u16)> {
        let Request { spec, args, db } = self;
        let touches_data = spec.has(READONLY | flag::WRITE)
            || spec.categories & category::KEYSPACE != 0
            || spec.names_keys();
        let (positions, uses_current) = match spec.full_name {
            "select" | "swapdb" => (1..args.len(), false),
            "move" => (2..3, true),
            // Among COPY's options, only the argument after DB can be a number.
            "copy" => (3..args.len(), true),
            _ => (0..0, touches_data),
        };
        let named =
            positions.filter_map(move |at| Some((at, parse::possible_database(args.at(at))?)));
        named.chain(uses_current.then_some((0, db)))
    }

    /// The command, key, channel or database that is refused.
    pub fn object(self, denial: Denial) -> &'a [u8] {
        match denial.reason {
            Reason::Command => name_of(self.spec).as_bytes(),
            _ => self.args.at(denial.at),
        }
    }

    /// The error message for the client.
    pub fn explain(self, user: &User, denial: Denial) -> Vec<u8> {
        match denial.reason {
            Reason::Key => b"No permissions to access a key".into(),
            Reason::Channel => b"No permissions to access a channel".into(),
            Reason::Database => b"No permissions to access database".into(),
            _ => self.explain_fully(user, denial),
        }
    }

    /// The message of ACL DRYRUN.
    pub fn explain_fully(self, user: &User, denial: Denial) -> Vec<u8> {
        let (before, after): (&[u8], &[u8]) = match denial.reason {
            Reason::Key => (b"access the '", b"' key"),
            Reason::Channel => (b"access the '", b"' channel"),
            Reason::Database => (b"access database ", b""),
            _ => (b"run the '", b"' command"),
        };
        let object = self.object(denial);
        [b"User ", &user.name[..], b" has no permissions to ", before, object, after].concat()
    }

    fn denial_by(self, selector: &Selector) -> Option<Denial> {
        let to_denial = |reason| move |at| Denial { reason, at };
        let may_run = self.spec.has(NO_AUTH) || selector.commands.allow(self.spec, self.args);
        self.denied_database(selector)
            .map(to_denial(Reason::Database))
            .or((!may_run).then_some(0).map(to_denial(Reason::Command)))
            .or_else(|| self.denied_key(selector).map(to_denial(Reason::Key)))
            .or_else(|| self.denied_channel(selector).map(to_denial(Reason::Channel)))
    }

    /// Redis's users for backups and monitoring have no key pattern, and get their command by name.
    fn is_granted_by_name(self, selector: &Selector) -> bool {
        let is_own_rule = |rule: &[u8]| rule.strip_prefix(b"+") == Some(self.spec.name.as_bytes());
        self.spec.is(Property::ReadsAllKeys)
            && !self.spec.has(flag::WRITE)
            && selector.key_patterns().next().is_none()
            && words_of(&selector.commands.describe()).any(is_own_rule)
    }

    fn denied_database(self, selector: &Selector) -> Option<usize> {
        let spec = self.spec;
        match spec.full_name {
            _ if selector.has_all_databases() => None,
            _ if spec.is(Property::ReadsAllKeys) && !spec.has(flag::WRITE) => Some(0),
            "flushall" | "exportbegin" | "exportread" => Some(0),
            _ => self.databases().find(|(_, db)| !selector.has_database(*db)).map(|(at, _)| at),
        }
    }

    fn denied_key(self, selector: &Selector) -> Option<usize> {
        if selector.has_all_keys(READ | WRITE) {
            return None;
        }
        if let access @ 1.. = self.access_to_all_keys() {
            let is_granted = selector.has_all_keys(access) || self.is_granted_by_name(selector);
            return (!is_granted).then_some(0);
        } else if self.spec.is(Property::SetsTracking) {
            return self.denied_prefix(selector);
        }
        keys_with_flags(self.spec, self.args)
            .into_iter()
            .find(|(at, flags)| !selector.has_key(self.args.at(*at), required_access(flags)))
            .map(|(at, _)| at)
    }

    /// The access that the command needs to keys that it does not name.
    fn access_to_all_keys(self) -> u8 {
        let spec = self.spec;
        let is_export = matches!(spec.full_name, "exportbegin" | "exportread");
        // DEBUG can create, describe and reload any key.
        let reads = spec.is(Property::ReadsAllKeys) || is_export || spec.has(PROTECTED);
        let writes = spec.is(Property::WritesAllKeys) || spec.has(PROTECTED);
        u8::from(reads) * READ + u8::from(writes) * WRITE
    }

    /// CLIENT TRACKING with BCAST reports the name of every changed key that has a prefix.
    fn denied_prefix(self, selector: &Selector) -> Option<usize> {
        let args = self.args;
        let mut prefixes = Vec::new();
        let mut is_broadcast = false;
        let mut positions = 3..args.len();
        while let Some(at) = positions.next() {
            is_broadcast |= args.is(at, "bcast");
            if args.is(at, "prefix") {
                prefixes.extend(positions.next());
            }
        }
        match prefixes.is_empty() {
            _ if !is_broadcast => None,
            true => (!selector.has_all_keys(0)).then_some(0),
            false => prefixes.into_iter().find(|at| !selector.has_prefix(args.at(*at), 0)),
        }
    }

    fn denied_channel(self, selector: &Selector) -> Option<usize> {
        let (end, is_pattern) = match self.spec.full_name {
            "publish" | "spublish" => (2, false),
            "subscribe" | "ssubscribe" => (self.args.len(), false),
            "psubscribe" => (self.args.len(), true),
            _ => return None,
        };
        (1..end).find(|at| !selector.has_channel(self.args.at(*at), is_pattern))
    }
}

fn required_access(flags: KeyFlags) -> u8 {
    flags.iter().fold(0, |access, flag| match *flag {
        "ACCESS" => access | READ,
        "INSERT" | "UPDATE" | "DELETE" => access | WRITE,
        _ => access,
    })
}
