//! A user, and the rules of ACL SETUSER.
//!
//! Invariant: [`User::describe`] gives rules that recreate the user.

use engine::settings::VisibleKeys;

use super::error::{
    NO_HASH, NO_LIMIT, NO_SUCH_PASSWORD, RuleError, SYNTAX, TAKES_NO_PASSWORD, UNMATCHED, Why,
    push_bounded,
};
use super::method::{self, Method};
use super::password::{Hash, Passwords};
use super::selector::{ParseOptions, READ, Selector};

/// The user of a new connection.
pub const DEFAULT: &[u8] = b"default";

/// The user that `quoring-ctl rescue` creates, and a generation that no stored user reaches.
pub const RESCUE: &[u8] = b"rescue";
pub(crate) const RESCUE_GENERATION: u64 = i64::MAX as u64;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct User {
    pub name: Vec<u8>,
    /// Distinguishes a recreated user, so that the deleted user's logins stay invalid.
    pub generation: u64,
    pub is_enabled: bool,
    pub method: Method,
    /// Empty unless the method uses passwords.
    pub passwords: Passwords,
    pub limits: Limits,
    /// `skip-sanitize-payload`. It is reported but has no effect: RESTORE checks every payload.
    skips_sanitizing: bool,
    pub root: Selector,
    pub selectors: Vec<Selector>,
}

/// The rules `maxclients=N` and `maxrate=N`, which each node enforces by itself. 0 is no limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Limits {
    pub clients_max: u32,
    /// Commands per second.
    pub rate_max: u32,
}

impl Limits {
    #[inline]
    pub fn are_set(self) -> bool {
        self.clients_max | self.rate_max != 0
    }

    /// The name and the value of each limit that is set.
    pub fn rules(self) -> impl Iterator<Item = (&'static str, u32)> {
        let all = [("maxclients", self.clients_max), ("maxrate", self.rate_max)];
        all.into_iter().filter(|(_, value)| *value > 0)
    }
}

impl User {
    /// Creates a disabled user without permissions.
    pub fn new(name: &[u8], options: ParseOptions) -> User {
        User {
            name: name.to_vec(),
            generation: 0,
            is_enabled: false,
            method: Method::Unset,
            passwords: Passwords::OneOf(Vec::new()),
            limits: Limits::default(),
            skips_sanitizing: false,
            root: Selector::new(options),
            selectors: Vec::new(),
        }
    }

    pub(crate) fn unlimited(name: &[u8], passwords: Passwords) -> User {
        let new = User::new(name, ParseOptions::default());
        User { is_enabled: true, passwords, root: Selector::everything(), ..new }
    }

    pub fn all_selectors(&self) -> impl Iterator<Item = &Selector> {
        [&self.root].into_iter().chain(&self.selectors)
    }

    pub fn is_limited(&self) -> bool {
        !self.all_selectors().any(Selector::has_everything)
    }

    /// The keys of a database to which the user has any access.
    pub fn visible_keys(&self, db: u16) -> VisibleKeys {
        let selectors = || self.all_selectors().filter(|it| it.has_database(db));
        let has_all = selectors().any(|it| it.has_all_keys(0));
        VisibleKeys(
            (!has_all).then(|| selectors().flat_map(Selector::key_patterns).cloned().collect()),
        )
    }

    /// Whether the user gets the keyspace notifications of this key on the channels that it may
    /// use. A mere listener has no key patterns, and gets all of its databases on the channels
    /// that it has by name.
    pub fn hears_of_key(&self, db: u16, key: &[u8]) -> bool {
        self.all_selectors().any(|it| it.has_database(db) && it.has_key(key, 0))
            || self.all_selectors().all(Selector::has_only_named_channels)
                && self.all_selectors().any(|it| it.has_database(db))
    }

    /// Whether the user may read this key in every database or, with `None`, all keys. Logs do not
    /// say in which database a command ran.
    pub fn may_read_anywhere(&self, key: Option<&[u8]>) -> bool {
        self.all_selectors().any(|it| {
            it.has_all_databases() && key.map_or(it.has_all_keys(READ), |key| it.has_key(key, READ))
        })
    }

    /// Whether anyone can log in as this user.
    pub fn is_open(&self) -> bool {
        self.is_enabled && self.passwords == Passwords::Any
    }

    /// Applies rules. A selector may span several words.
    pub fn with_rules<'a>(
        mut self,
        words: impl Iterator<Item = &'a [u8]>,
        options: ParseOptions,
    ) -> Result<User, RuleError> {
        for rule in join_selectors(words)? {
            self.apply(&rule, options).map_err(|why| RuleError { rule, why })?;
        }
        Ok(self)
    }

    pub fn flags(&self) -> Vec<&'static str> {
        let mut flags = vec![if self.is_enabled { "on" } else { "off" }];
        flags.extend((self.passwords == Passwords::Any).then_some("nopass"));
        flags.push(if self.skips_sanitizing {
            "skip-sanitize-payload"
        } else {
            "sanitize-payload"
        });
        flags
    }

    pub fn describe(&self) -> Vec<u8> {
        let mut parts: Vec<Vec<u8>> = self.flags().into_iter().map(Vec::from).collect();
        parts.extend(self.passwords.hashes().iter().map(|hash| format!("#{hash}").into_bytes()));
        parts.extend(self.method.describe().map(|text| [method::RULE, &text].concat()));
        parts.extend(self.limits.rules().map(|(name, value)| format!("{name}={value}").into()));
        parts.push(self.root.describe());
        parts.extend(self.selectors.iter().map(|it| [&b"("[..], &it.describe(), b")"].concat()));
        parts.join(&b' ')
    }

    /// As in ACL LIST and in the ACL file.
    pub fn line(&self) -> Vec<u8> {
        [&b"user"[..], &self.name, &self.describe()].join(&b' ')
    }

    fn apply(&mut self, rule: &[u8], options: ParseOptions) -> Result<(), Why> {
        let rest = rule.get(1..).unwrap_or_default();
        match rule.to_ascii_lowercase().as_slice() {
            b"" => {}
            b"on" => self.is_enabled = true,
            b"off" => self.is_enabled = false,
            b"sanitize-payload" => self.skips_sanitizing = false,
            b"skip-sanitize-payload" => self.skips_sanitizing = true,
            b"resetlogin" => self.method = Method::Unset,
            lower if lower.starts_with(method::RULE) => {
                self.method = Method::parse(&rule[method::RULE.len()..])?;
                if !self.method.takes_password() {
                    self.passwords = Passwords::OneOf(Vec::new());
                }
            }
            lower if let Some(value) = lower.strip_prefix(b"maxclients=") => {
                self.limits.clients_max = parse_limit(value)?
            }
            lower if let Some(value) = lower.strip_prefix(b"maxrate=") => {
                self.limits.rate_max = parse_limit(value)?
            }
            b"maxclients" | b"maxrate" => return Err(NO_LIMIT),
            b"nopass" | [b'>' | b'#', ..] if !self.method.takes_password() => {
                return Err(TAKES_NO_PASSWORD);
            }
            b"nopass" => self.passwords = Passwords::Any,
            b"resetpass" => self.passwords = Passwords::OneOf(Vec::new()),
            b"clearselectors" => self.selectors.clear(),
            b"reset" => {
                *self = User { generation: self.generation, ..User::new(&self.name, options) }
            }
            [b'>', ..] => self.add_password(Hash::of(rest))?,
            [b'#', ..] => self.add_password(Hash::parse(rest).ok_or(NO_HASH)?)?,
            [b'<', ..] => self.remove_password(Hash::of(rest))?,
            [b'!', ..] => self.remove_password(Hash::parse(rest).ok_or(NO_HASH)?)?,
            [b'(', .., b')'] => self.add_selector(&rest[..rest.len() - 1], options)?,
            _ => self.root.apply(rule, options)?,
        }
        Ok(())
    }

    fn add_password(&mut self, hash: Hash) -> Result<(), Why> {
        match &mut self.passwords {
            Passwords::Any => self.passwords = Passwords::OneOf(vec![hash]),
            Passwords::OneOf(hashes) if hashes.contains(&hash) => {}
            Passwords::OneOf(hashes) => push_bounded(hashes, hash)?,
        }
        Ok(())
    }

    fn remove_password(&mut self, hash: Hash) -> Result<(), Why> {
        let Passwords::OneOf(hashes) = &mut self.passwords else { return Err(NO_SUCH_PASSWORD) };
        hashes.remove(hashes.iter().position(|it| *it == hash).ok_or(NO_SUCH_PASSWORD)?);
        Ok(())
    }

    fn add_selector(&mut self, rules: &[u8], options: ParseOptions) -> Result<(), Why> {
        let mut selector = Selector::new(options);
        for rule in words_of(rules) {
            selector.apply(rule, options)?;
            // When reparsed, `)` would end the selector and apply the rest to the root.
            if rule.ends_with(b")") {
                return Err(SYNTAX);
            }
        }
        push_bounded(&mut self.selectors, selector)
    }
}

pub fn words_of(line: &[u8]) -> impl Iterator<Item = &[u8]> + Clone {
    line.split(u8::is_ascii_whitespace).filter(|word| !word.is_empty())
}

pub fn sets_passwords(rule: &[u8]) -> bool {
    matches!(
        rule.to_ascii_lowercase().as_slice(),
        b"nopass" | b"resetpass" | b"reset" | [b'>' | b'<' | b'#' | b'!', ..]
    )
}

fn parse_limit(text: &[u8]) -> Result<u32, Why> {
    let number = engine::number::parse_i64(text).filter(|it| (0..=1_000_000_000).contains(it));
    number.map(|it| it as u32).ok_or(NO_LIMIT)
}

fn join_selectors<'a>(
    mut words: impl Iterator<Item = &'a [u8]>,
) -> Result<Vec<Vec<u8>>, RuleError> {
    let mut rules = Vec::new();
    while let Some(first) = words.next() {
        let mut rule = first.to_vec();
        while rule.starts_with(b"(") && !rule.ends_with(b")") {
            rule.push(b' ');
            rule.extend(
                words.next().ok_or_else(|| RuleError { rule: first.into(), why: UNMATCHED })?,
            );
        }
        rules.push(rule);
    }
    Ok(rules)
}
