//! A selector: commands, keys, channels and databases. One selector must allow a whole command.

use std::collections::BTreeSet;

use engine::command::glob;

use super::commands::Commands;
use super::error::{
    BEHIND_ALL_CHANNELS, BEHIND_ALL_KEYS, NO_SUCH_DATABASE, SYNTAX, Why, check_word, push_bounded,
};

/// The bits of an access to a key. A command that only asks about a key needs neither.
pub const READ: u8 = 1;
pub const WRITE: u8 = 2;

/// Options for parsing rules.
#[derive(Clone, Copy, Debug, Default)]
pub struct ParseOptions {
    /// `acl-pubsub-default allchannels`.
    pub grants_channels: bool,
    /// The rules were accepted before, perhaps by a newer version.
    pub is_stored: bool,
}

/// In each field `None` stands for all.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Selector {
    pub commands: Commands,
    keys: Option<Vec<(Vec<u8>, u8)>>,
    channels: Option<Vec<Vec<u8>>>,
    databases: Option<BTreeSet<i32>>,
}

impl Selector {
    pub fn new(options: ParseOptions) -> Selector {
        let channels = (!options.grants_channels).then(Vec::new);
        Selector {
            commands: Commands::default(),
            keys: Some(Vec::new()),
            channels,
            databases: None,
        }
    }

    pub fn everything() -> Selector {
        Selector { commands: Commands::all(), keys: None, channels: None, databases: None }
    }

    pub(crate) fn has_everything(&self) -> bool {
        self.commands.has_all()
            && self.has_all_keys(READ | WRITE)
            && self.channels.is_none()
            && self.databases.is_none()
    }

    pub fn has_all_keys(&self, access: u8) -> bool {
        self.has_pattern(access, |pattern| pattern == b"*")
    }

    pub fn has_key(&self, key: &[u8], access: u8) -> bool {
        self.has_pattern(access, |pattern| glob::matches(pattern, key))
    }

    pub(super) fn key_patterns(&self) -> impl Iterator<Item = &Vec<u8>> {
        self.keys.iter().flatten().map(|(pattern, _)| pattern)
    }

    /// Whether one pattern matches all keys with this prefix.
    pub fn has_prefix(&self, prefix: &[u8], access: u8) -> bool {
        // Without brackets and escapes, a final star is a wildcard.
        let ends_in_wildcard = |pattern: &[u8]| {
            pattern.ends_with(b"*") && !pattern.iter().any(|it| b"[\\".contains(it))
        };
        self.has_pattern(access, |pattern| {
            ends_in_wildcard(pattern) && glob::matches(pattern, prefix)
        })
    }

    /// A PSUBSCRIBE pattern must equal one of the selector's exactly.
    pub fn has_channel(&self, name: &[u8], is_pattern: bool) -> bool {
        let is_match = |granted: &Vec<u8>| {
            if is_pattern { granted == name } else { glob::matches(granted, name) }
        };
        self.channels.as_ref().is_none_or(|channels| channels.iter().any(is_match))
    }

    /// Whether the selector grants no key, and not all channels.
    pub(super) fn has_only_named_channels(&self) -> bool {
        self.keys.as_ref().is_some_and(Vec::is_empty) && self.channels.is_some()
    }

    pub fn has_database(&self, db: u16) -> bool {
        self.databases.as_ref().is_none_or(|databases| databases.contains(&db.into()))
    }

    /// No list is complete, since the number of databases can be raised.
    pub(crate) fn has_all_databases(&self) -> bool {
        self.databases.is_none()
    }

    pub fn apply(&mut self, rule: &[u8], options: ParseOptions) -> Result<(), Why> {
        let lower = rule.to_ascii_lowercase();
        match lower.as_slice() {
            b"allkeys" | b"~*" => self.keys = None,
            b"resetkeys" => self.keys = Some(Vec::new()),
            b"allchannels" | b"&*" => self.channels = None,
            b"resetchannels" => self.channels = Some(Vec::new()),
            b"alldbs" => self.databases = None,
            b"resetdbs" => self.databases = Some(BTreeSet::new()),
            b"allcommands" | b"+@all" => self.commands = Commands::all(),
            b"nocommands" | b"-@all" => self.commands = Commands::default(),
            [b'~' | b'%', ..] => self.add_keys(rule)?,
            [b'&', ..] => self.add_channels(&rule[1..])?,
            [b'+' | b'-', ..] => self.commands.apply(&lower, options.is_stored)?,
            [b'd', b'b', b'=', list @ ..] => {
                let numbers = list.split(|byte| *byte == b',').map(database);
                self.databases = Some(numbers.collect::<Result<_, _>>()?);
            }
            _ => return Err(SYNTAX),
        }
        Ok(())
    }

    /// The rules that recreate this selector.
    pub fn describe(&self) -> Vec<u8> {
        let reset = if self.channels.is_some() { "resetchannels" } else { "" };
        let databases = match self.describe_databases() {
            Some(text) if text.is_empty() => b"resetdbs".to_vec(),
            text => text.unwrap_or_default(),
        };
        let mut parts = vec![self.describe_keys(), reset.into(), self.describe_channels()];
        parts.extend([databases, self.commands.describe()]);
        parts.retain(|part| !part.is_empty());
        parts.join(&b' ')
    }

    pub fn describe_keys(&self) -> Vec<u8> {
        if self.has_all_keys(READ | WRITE) {
            return b"~*".into();
        }
        let rule = |(pattern, access): &(Vec<u8>, u8)| match *access {
            READ => [&b"%R~"[..], pattern].concat(),
            WRITE => [&b"%W~"[..], pattern].concat(),
            _ => [&b"~"[..], pattern].concat(),
        };
        self.keys.iter().flatten().map(rule).collect::<Vec<_>>().join(&b' ')
    }

    pub fn describe_channels(&self) -> Vec<u8> {
        let Some(channels) = &self.channels else { return b"&*".into() };
        channels.iter().map(|it| [&b"&"[..], it].concat()).collect::<Vec<_>>().join(&b' ')
    }

    /// `None` without a rule on databases.
    pub fn describe_databases(&self) -> Option<Vec<u8>> {
        let numbers: Vec<_> = self.databases.as_ref()?.iter().map(i32::to_string).collect();
        Some(if numbers.is_empty() {
            Vec::new()
        } else {
            format!("db={}", numbers.join(",")).into()
        })
    }

    fn has_pattern(&self, access: u8, is_match: impl Fn(&[u8]) -> bool) -> bool {
        let permits =
            |(pattern, granted): &(Vec<u8>, u8)| granted & access == access && is_match(pattern);
        self.keys.as_ref().is_none_or(|keys| keys.iter().any(permits))
    }

    fn add_keys(&mut self, rule: &[u8]) -> Result<(), Why> {
        let keys = self.keys.as_mut().ok_or(BEHIND_ALL_KEYS)?;
        let mut halves = rule.splitn(2, |byte| *byte == b'~');
        let access = match halves.next().unwrap_or_default().to_ascii_uppercase().as_slice() {
            b"%R" => READ,
            b"%W" => WRITE,
            b"" | b"%RW" | b"%WR" => READ | WRITE,
            _ => return Err(SYNTAX),
        };
        let pattern = halves.next().unwrap_or_default();
        check_word(pattern)?;
        match keys.iter_mut().find(|(existing, _)| existing == pattern) {
            Some((_, existing)) => *existing |= access,
            None => push_bounded(keys, (pattern.to_vec(), access))?,
        }
        Ok(())
    }

    fn add_channels(&mut self, pattern: &[u8]) -> Result<(), Why> {
        let channels = self.channels.as_mut().ok_or(BEHIND_ALL_CHANNELS)?;
        check_word(pattern)?;
        match channels.iter().any(|existing| existing == pattern) {
            true => Ok(()),
            false => push_bounded(channels, pattern.to_vec()),
        }
    }
}

fn database(digits: &[u8]) -> Result<i32, Why> {
    let number: i64 = str::from_utf8(digits).ok().and_then(|it| it.parse().ok()).ok_or(SYNTAX)?;
    i32::try_from(number).ok().filter(|number| *number >= 0).ok_or(NO_SUCH_DATABASE)
}
