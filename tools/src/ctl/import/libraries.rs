//! The function libraries of a source whose target is in use (ADR 133).
//!
//! All databases share the libraries. So the source's are collected here, and only added at the
//! end: no command of the source replaces or deletes a library of the target.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Result, anyhow};
use engine::args::Args;
use engine::error::CommandError;
use engine::rdb_file::libraries::sources;
use engine::system::Bytes;
use engine::system::library::Library;
use lua::functions::{record_of, split_head};

use crate::ctl::client::{Link, Server};

/// The source code of each library, by its name.
#[derive(Default)]
pub(crate) struct Libraries(BTreeMap<Bytes, Vec<u8>>);

impl Libraries {
    pub(crate) fn of(link: &mut Link) -> Result<Libraries> {
        let mut libraries = Libraries::default();
        link.send(&["FUNCTION", "DUMP"])?;
        let reply = link.read()?;
        // Redis has no functions before version 7.
        if !reply.is_unknown_command() {
            libraries.add_dumped(&reply.checked()?.bytes()?)?;
        }
        Ok(libraries)
    }

    pub(crate) fn add(&mut self, source: &[u8]) -> Result<()> {
        self.0.insert(split_head(source).map_err(describe)?.0, source.into());
        Ok(())
    }

    /// Follows a FUNCTION command that has succeeded at the source.
    pub(crate) fn on_command(&mut self, args: Args<'_>) -> Result<()> {
        let last = args.len() - 1;
        if args.is(1, "flush") || args.is(1, "restore") && args.is(last, "flush") {
            self.0.clear();
        }
        match args.get(2) {
            Some(_) if args.is(1, "load") => self.add(args.at(last)),
            Some(payload) if args.is(1, "restore") => self.add_dumped(payload),
            Some(name) if args.is(1, "delete") => Ok(_ = self.0.remove(name)),
            _ => Ok(()),
        }
    }

    /// Forgets the libraries that the target has already, and those that it cannot take beside its
    /// own. Describes the latter.
    pub(crate) fn take_clashes(&mut self, target: &Server) -> Result<Vec<String>> {
        if self.0.is_empty() {
            return Ok(Vec::new());
        }
        let present = Libraries::of(&mut Link::open(target)?)?.0;
        self.0.retain(|name, source| present.get(name) != Some(source));
        let taken = present.values().flat_map(|source| function_names(source).unwrap_or_default());
        let (taken, mut clashes) = (BTreeSet::from_iter(taken), Vec::new());
        self.0.retain(|name, source| {
            let cause = match function_names(source) {
                _ if present.contains_key(name) => "the target has another of that name".into(),
                Err(error) => error.to_string(),
                Ok(names) => match names.iter().find(|it| taken.contains(*it)) {
                    Some(it) => format!("the target has a function \"{}\"", it.escape_ascii()),
                    None => return true,
                },
            };
            clashes.push(format!("the library \"{}\" ({cause})", name.escape_ascii()));
            false
        });
        Ok(clashes)
    }

    /// Adds the libraries that the target lacks. It may be repeated.
    pub(crate) fn copy(&self, target: &Server) -> Result<()> {
        if self.0.is_empty() {
            return Ok(());
        }
        let mut link = Link::open(target)?;
        let present = Libraries::of(&mut link)?.0;
        let mut absent = self.0.iter().filter(|(name, source)| present.get(*name) != Some(source));
        absent.try_for_each(|(_, source)| link.ask(&[b"FUNCTION", &b"LOAD"[..], source]).map(drop))
    }

    fn add_dumped(&mut self, payload: &[u8]) -> Result<()> {
        sources(payload).map_err(describe)?.iter().try_for_each(|source| self.add(source))
    }
}

/// In lower case, as a server compares them.
fn function_names(source: &[u8]) -> Result<Vec<Vec<u8>>> {
    let (_, record) = record_of(source).map_err(describe)?;
    let functions = record.iter().filter_map(|it| Library::decode(it)).flat_map(|it| it.functions);
    Ok(functions.map(|function| function.name.to_ascii_lowercase()).collect())
}

fn describe(CommandError(text): CommandError) -> anyhow::Error {
    anyhow!("{}", String::from_utf8_lossy(&text).trim_start_matches("ERR "))
}
