//! Search indexes, aliases, synonyms and dictionaries. They are checked as soon as they appear, and
//! created at the cut-over: until then a TEMPORARY index could delete its documents at the target.

use std::collections::BTreeSet;
use std::io::Write;

use anyhow::{Result, anyhow, ensure};
use engine::search::Catalog;
use engine::system::Records;

use super::target::MARKER;
use crate::ctl::changes::source::POLL;
use crate::ctl::client::{Link, Value, encode, unless_transient};
use crate::ctl::indexes::create;
use crate::ctl::wait::wait_until;

pub(super) struct Indexes {
    skips_unsupported: bool,
    /// The commands that were checked. Only those of FT.CREATE have arguments here.
    checked: BTreeSet<Vec<Vec<u8>>>,
    /// The indexes that this process has created at the target, and may drop.
    created: BTreeSet<Vec<u8>>,
}

impl Indexes {
    pub(super) fn new(skips_unsupported: bool) -> Indexes {
        Indexes { skips_unsupported, checked: BTreeSet::new(), created: BTreeSet::new() }
    }

    /// Fails if the target would refuse a definition at the cut-over.
    pub(super) fn check(&mut self, records: &Records, target: &mut Link) -> Result<()> {
        let mut current = BTreeSet::new();
        for args in Catalog::commands(records) {
            let significant = if args[0] == b"FT.CREATE" { &args[..] } else { &args[..1] };
            let key = Vec::from_iter(significant.iter().map(|it| it.to_vec()));
            let was_checked = self.checked.contains(&key);
            if current.insert(key) && !was_checked {
                self.require_waiver(&args, try_command(&args, target))?;
            }
        }
        self.checked = current;
        Ok(())
    }

    /// Returns once the indexes are built. Until then, Redis gives partial results.
    pub(super) fn create(
        &mut self,
        records: &Records,
        target: &mut Link,
        out: &mut dyn Write,
    ) -> Result<()> {
        target.ask(&["SELECT", "0"])?;
        let mut names = Vec::new();
        for mut args in Catalog::commands(records) {
            // Redis applies a synonym only to the documents that it indexes afterwards.
            if let [b"FT.SYNUPDATE", _, _, option @ b"SKIPINITIALSCAN", word, ..] = args[..]
                && !word.eq_ignore_ascii_case(option)
            {
                args.remove(3);
            }
            let outcome = create(target, &args);
            let name = args[1].escape_ascii();
            if matches!((&outcome, args[0]), (Ok(true), b"FT.CREATE" | b"FT.ALIASADD")) {
                writeln!(out, "index       {name}")?;
            }
            if let (Ok(is_new), b"FT.CREATE") = (&outcome, args[0]) {
                names.push(args[1]);
                if *is_new && !is_temporary(&args) {
                    self.created.insert(args[1].to_vec());
                } else if !is_new && !self.created.contains(args[1]) {
                    eprintln!("warning: the target keeps its own definition of the index {name}");
                }
            }
            self.require_waiver(&args, outcome.map(drop))?;
        }
        await_built(&names, target, out)
    }

    /// After a failed cut-over, so that the next one can define them anew.
    pub(crate) fn drop_created(&mut self, target: &mut Link) {
        for name in std::mem::take(&mut self.created) {
            if let Err(why) = target.ask(&[&b"FT.DROPINDEX"[..], &name]) {
                eprintln!("warning: cannot drop the index {}: {why:#}", name.escape_ascii());
            }
        }
    }

    fn require_waiver(&self, args: &[&[u8]], outcome: Result<()>) -> Result<()> {
        let Err(why) = unless_transient(outcome)? else { return Ok(()) };
        let [command, name] = [args[0], args[1]].map(<[u8]>::escape_ascii);
        let problem = format!("the target refuses {command} \"{name}\": {why:#}");
        ensure!(self.skips_unsupported, "{problem}. --skip-unsupported continues without it");
        eprintln!("warning: NOT COPIED: {problem}");
        Ok(())
    }
}

/// Fails if a definition was removed, unless it belongs to a TEMPORARY index, which may expire.
pub(crate) fn check_kept(created: &Records, current: &Records) -> Result<()> {
    ensure!(
        permanent_definitions(created) == permanent_definitions(current),
        "a search index, alias or dictionary was removed after it"
    );
    Ok(())
}

fn permanent_definitions(records: &Records) -> Vec<Vec<&[u8]>> {
    let mut commands = Catalog::commands(records);
    let temporary = commands.iter().filter(|args| args[0] == b"FT.CREATE" && is_temporary(args));
    let temporary = BTreeSet::from_iter(temporary.map(|args| args[1]));
    commands.retain(|args| match args[0] {
        b"FT.DICTADD" => true,
        b"FT.ALIASADD" => !temporary.contains(args[2]),
        _ => !temporary.contains(args[1]),
    });
    commands
}

/// Creates and drops an index under a trial name. Other commands need only exist.
fn try_command(args: &[&[u8]], target: &mut Link) -> Result<()> {
    let is_known = target.ask(&[&b"COMMAND"[..], b"INFO", args[0]])?.items()? != [Value::Null];
    ensure!(is_known, "it lacks that command");
    if args[0] != b"FT.CREATE" || is_temporary(args) {
        return Ok(());
    }
    target.ask(&["SELECT", "0"])?;
    // The first drop removes what an interrupted trial has left.
    let mut requests = Vec::new();
    encode(&mut requests, &["FT.DROPINDEX", MARKER]);
    encode(&mut requests, &[&[args[0], MARKER.as_bytes()], &args[2..]].concat());
    encode(&mut requests, &["FT.DROPINDEX", MARKER]);
    target.write(&requests)?;
    let [_, created, dropped] = [target.read()?, target.read()?, target.read()?];
    created.checked().and(dropped.checked()).map(drop)
}

/// Such an index is never dropped, because that would delete its documents.
fn is_temporary(definition: &[&[u8]]) -> bool {
    definition[2..].iter().any(|it| it.eq_ignore_ascii_case(b"TEMPORARY"))
}

/// Polls finished indexes too. That restarts the timer of a TEMPORARY one, or shows its expiry.
fn await_built(names: &[&[u8]], target: &mut Link, out: &mut dyn Write) -> Result<()> {
    let mut reported = None;
    wait_until(POLL, |_| {
        let mut unfinished = None;
        for name in names {
            if is_building(name, target)? {
                unfinished = Some(name);
            }
        }
        let Some(name) = unfinished else { return Ok(Some(())) };
        if reported.replace(name) != Some(name) {
            writeln!(out, "waiting for the target to build the index {}", name.escape_ascii())?;
            out.flush()?;
        }
        Ok(None)
    })
}

/// Redis and Valkey name the field differently.
fn is_building(name: &[u8], target: &mut Link) -> Result<bool> {
    // As text, a lasting refusal ends the mirror instead of starting a resync.
    let info = unless_transient(target.ask(&[&b"FT.INFO"[..], name]))?
        .map_err(|why| anyhow!("FT.INFO failed at the target: {why:#}"))?;
    let state = info.field("indexing").or(info.field("backfill_in_progress"));
    Ok(matches!(state, Some(Value::Text(text)) if text == b"1"))
}
