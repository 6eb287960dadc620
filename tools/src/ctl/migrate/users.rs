//! The users of a source whose target is in use (ADR 133). Each keeps its password hashes and its
//! rules, but is confined to the mapped databases, and loses the commands that affect other users.

use std::collections::BTreeMap;

use anyhow::{Context, Result, anyhow};
use base::acl::password::Passwords;
use base::acl::selector::ParseOptions;
use base::acl::user::{DEFAULT, User, words_of};

use crate::ctl::client::{Link, Server, Value, unless_transient};
use crate::ctl::databases::DatabaseMap;

/// The administrative commands, and those on the libraries and scripts that all databases share.
const DENIED: &str = "-@admin -function|load -function|delete -function|flush -function|restore \
                      -function|kill -script|flush -script|kill";

#[derive(Default)]
pub(super) struct Users {
    by_name: BTreeMap<Vec<u8>, User>,
    /// Describes the users that are left out.
    pub omissions: Vec<String>,
}

impl Users {
    /// Adds the users of one of the source's shards.
    pub(super) fn read(&mut self, source: &mut Link, map: &DatabaseMap) -> Result<()> {
        source.send(&["ACL", "LIST"])?;
        let reply = source.read()?;
        // Redis has no users before version 6.
        if reply.is_unknown_command() {
            return Ok(());
        }
        match unless_transient(reply.checked())? {
            Ok(reply) => lines_of(reply)?.iter().for_each(|(name, line)| self.add(name, line, map)),
            Err(why) => self.omissions.push(format!("the users (ACL LIST: {why})")),
        }
        Ok(())
    }

    /// Forgets the users that the target has already. Those that differ there are left out.
    pub(super) fn take_clashes(&mut self, target: &Server) -> Result<()> {
        if self.by_name.is_empty() {
            return Ok(());
        }
        let listed = Link::open(target)?.ask(&["ACL", "LIST"]).context("the target's users")?;
        for (name, line) in lines_of(listed)? {
            if self.by_name.remove(&name).is_some_and(|user| user.line() != line) {
                self.omit(&name, "the target has another of that name");
            }
        }
        Ok(())
    }

    /// Creates the users. It may be repeated. Returns a line for each.
    pub(super) fn copy(&self, target: &Server) -> Result<Vec<String>> {
        let (mut link, mut lines) = (Link::open(target)?, Vec::new());
        for (name, user) in &self.by_name {
            let (rules, shown) = (user.describe(), name.escape_ascii());
            let args =
                [b"ACL", &b"SETUSER"[..], name, b"reset"].into_iter().chain(words_of(&rules));
            link.ask(&Vec::from_iter(args)).with_context(|| format!("the user \"{shown}\""))?;
            let lacks_password = user.is_enabled && user.passwords.hashes().is_empty();
            let note =
                if lacks_password { ", and CANNOT LOG IN until it has a password" } else { "" };
            lines.push(format!("user: {shown} is copied{note}"));
        }
        Ok(lines)
    }

    fn add(&mut self, name: &[u8], line: &[u8], map: &DatabaseMap) {
        if name == DEFAULT {
            return;
        }
        match confined(name, line, map) {
            Err(why) => self.omit(name, &why.to_string()),
            Ok(user) if self.by_name.get(name).is_some_and(|known| *known != user) => {
                self.by_name.remove(name);
                self.omit(name, "it differs between the source's shards");
            }
            Ok(user) => _ = self.by_name.insert(name.into(), user),
        }
    }

    fn omit(&mut self, name: &[u8], cause: &str) {
        self.omissions.push(format!("the user \"{}\" ({cause})", name.escape_ascii()));
    }
}

/// The lines of ACL LIST, by the user's name.
fn lines_of(reply: Value) -> Result<BTreeMap<Vec<u8>, Vec<u8>>> {
    let named = |line: Value| {
        let line = line.bytes()?;
        let name = words_of(&line).nth(1).context("ACL LIST has a line without a name")?.into();
        Ok((name, line))
    };
    reply.items()?.into_iter().map(named).collect()
}

fn confined(name: &[u8], line: &[u8], map: &DatabaseMap) -> Result<User> {
    let options = ParseOptions::default();
    let user = User::new(name, options).with_rules(words_of(line).skip(2), options);
    // The rule itself may be a password's hash.
    let mut user = user.map_err(|error| anyhow!("one of its rules is refused: {}", error.why))?;
    // The source's network may have kept others out, and the target's does not.
    if user.passwords == Passwords::Any {
        user.passwords = Passwords::OneOf(Vec::new());
    }
    for selector in [&mut user.root].into_iter().chain(&mut user.selectors) {
        let granted = map.pairs().iter().filter(|(from, _)| selector.has_database(*from));
        let databases = match Vec::from_iter(granted.map(|(_, to)| to.to_string())).join(",") {
            list if list.is_empty() => "resetdbs".into(),
            list => format!("db={list}"),
        };
        for rule in DENIED.split_whitespace().chain([&*databases]) {
            selector.apply(rule.as_bytes(), options).map_err(|why| anyhow!("{rule}: {why}"))?;
        }
    }
    Ok(user)
}
