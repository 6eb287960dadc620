//! Copies the source's search indexes, with their aliases and synonyms.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Result;

use super::definition::{CommandArgs, create_command, flatten};
use super::survey::has_run;
use crate::ctl::client::{Link, Server, Value, unless_transient};
use crate::ctl::import::support::Support;
use crate::ctl::indexes::create;

/// Requests in flight while aliases are looked up.
const PIPELINE_DEPTH: usize = 256;

/// The definitions at one moment.
#[derive(Default)]
pub(super) struct Indexes {
    /// FT.CREATE, by the index's name.
    schemas: BTreeMap<Vec<u8>, CommandArgs>,
    /// FT.ALIASUPDATE, by the alias.
    aliases: BTreeMap<Vec<u8>, CommandArgs>,
    synonyms: Vec<CommandArgs>,
    /// What the source has or may have, and does not show.
    hidden: Vec<String>,
}

impl Indexes {
    /// Redis cannot list its aliases. `candidates` has their names among others, if they are known.
    pub(super) fn read(
        source: &mut Link,
        candidates: Option<BTreeSet<Vec<u8>>>,
    ) -> Result<Indexes> {
        let mut all = Indexes::default();
        for name in all.list(source, &[b"FT._LIST"])?.iter().flat_map(flatten) {
            let info = source.ask(&[b"FT.INFO", &name[..]])?;
            all.read_synonyms(source, &name)?;
            all.schemas.insert(name.clone(), create_command(&name, &info));
        }
        if all.schemas.is_empty() {
            return Ok(all);
        }
        if let Some(pairs) = all.list(source, &[b"FT._ALIASLIST"])? {
            for [alias, index] in flatten(&pairs).as_chunks().0 {
                all.add_alias(alias, index);
            }
        } else if let Some(candidates) = candidates {
            all.resolve_aliases(source, &Vec::from_iter(candidates))?;
        } else if has_run(source, ["ft.aliasadd", "ft.aliasupdate"])? {
            all.hidden.push("the aliases of indexes (repeat FT.ALIASADD afterwards)".into());
        }
        Ok(all)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.schemas.is_empty()
    }

    pub(crate) fn alias_names(&self) -> impl Iterator<Item = Vec<u8>> {
        self.aliases.keys().cloned()
    }

    /// Describes what a target would lack, without changing it.
    pub(super) fn check(&self, mut target: Support) -> Vec<String> {
        let refusal = |args: &CommandArgs| {
            target.define(args.iter().map(Vec::as_slice)).err().map(|why| describe(args, &why))
        };
        self.commands().filter_map(refusal).chain(self.hidden.clone()).collect()
    }

    /// Describes the indexes whose names are taken at a target that is in use.
    pub(super) fn clashes(&self, target: &Server) -> Result<Vec<String>> {
        if self.is_empty() {
            return Ok(Vec::new());
        }
        let taken = flatten(&Link::open(target)?.ask(&["FT._LIST"])?);
        let clashing = taken.iter().filter_map(|name| self.schemas.get(name));
        Ok(clashing.map(|args| describe(args, "the target has an index of that name")).collect())
    }

    /// Updates a target that was given `before`. Describes what it lacks.
    pub(super) fn copy(&self, before: &Indexes, target: &Server) -> Result<Vec<String>> {
        let mut target = Link::open(target)?;
        for (removal, old, new) in [
            ("FT.ALIASDEL", &before.aliases, &self.aliases),
            ("FT.DROPINDEX", &before.schemas, &self.schemas),
        ] {
            for name in old.keys().filter(|name| old.get(*name) != new.get(*name)) {
                // A replicated flush may have removed it already.
                let _ = unless_transient(target.ask(&[removal.as_bytes(), name]))?;
            }
        }
        let mut omissions = self.hidden.clone();
        for args in self.commands() {
            if let Err(why) = unless_transient(create(&mut target, args))? {
                omissions.push(describe(args, &format!("{why:#}")));
            }
        }
        Ok(omissions)
    }

    /// FT.CREATE of each index that differs from `before`, for the operator to review.
    pub(super) fn changes(&self, before: &Indexes) -> Vec<String> {
        let new = self.schemas.iter().filter(|(name, it)| before.schemas.get(*name) != Some(it));
        new.map(|(_, args)| args.join(&b' ').escape_ascii().to_string()).collect()
    }

    fn commands(&self) -> impl Iterator<Item = &CommandArgs> {
        self.schemas.values().chain(self.aliases.values()).chain(&self.synonyms)
    }

    fn add_alias(&mut self, alias: &[u8], index: &[u8]) {
        let command = vec![b"FT.ALIASUPDATE".into(), alias.into(), index.into()];
        self.aliases.insert(alias.into(), command);
    }

    /// FT.INFO of an alias names its index.
    fn resolve_aliases(&mut self, source: &mut Link, candidates: &[Vec<u8>]) -> Result<()> {
        for names in candidates.chunks(PIPELINE_DEPTH) {
            names.iter().try_for_each(|name| source.send(&[b"FT.INFO", &name[..]]))?;
            for name in names {
                if let Ok(info) = unless_transient(source.read()?.checked())?
                    && let Some(Value::Text(index)) = info.field("index_name")
                    && index != name
                    && self.schemas.contains_key(index)
                {
                    self.add_alias(name, index);
                }
            }
        }
        Ok(())
    }

    fn read_synonyms(&mut self, source: &mut Link, index: &[u8]) -> Result<()> {
        let Some(words) = self.list(source, &[b"FT.SYNDUMP", index])? else { return Ok(()) };
        let mut groups = BTreeMap::<_, CommandArgs>::new();
        for [word, its_groups] in words.items()?.as_chunks().0 {
            for group in flatten(its_groups) {
                groups.entry(group).or_default().extend(flatten(word));
            }
        }
        for (group, words) in groups {
            let head = [b"FT.SYNUPDATE", index, &group, b"SKIPINITIALSCAN"].map(Vec::from);
            self.synonyms.push([&head[..], &words].concat());
        }
        Ok(())
    }

    /// `None` if the source lacks or refuses the command.
    fn list(&mut self, source: &mut Link, args: &[&[u8]]) -> Result<Option<Value>> {
        source.send(args)?;
        match source.read()? {
            reply if reply.is_unknown_command() => {}
            Value::Error(why) => {
                self.hidden.push(format!("what {} lists ({why})", args[0].escape_ascii()))
            }
            reply => return Ok(Some(reply)),
        }
        Ok(None)
    }
}

fn describe(args: &CommandArgs, why: &str) -> String {
    format!("{} \"{}\" ({why})", args[0].escape_ascii(), args[1].escape_ascii())
}
