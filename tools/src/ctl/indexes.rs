//! Copies search indexes, with their synonyms, to a server: from an archive or a file.

use std::io::Write;

use anyhow::{Context, Result};
use engine::search::Catalog;
use engine::system::Records;

use super::client::{Link, Server};

/// Creates the archived indexes and aliases that the server lacks. Adds synonyms and dictionaries.
pub(super) fn restore(records: &Records, server: &Server, out: &mut impl Write) -> Result<()> {
    restore_except(records, |_| false, server, out)
}

/// Like `restore`, without some names and their aliases.
pub(super) fn restore_except(
    records: &Records,
    is_skipped: impl Fn(&[u8]) -> bool,
    server: &Server,
    out: &mut impl Write,
) -> Result<()> {
    let mut commands = Catalog::commands(records);
    commands.retain(|it| !(is_skipped(it[1]) || it[0] == b"FT.ALIASADD" && is_skipped(it[2])));
    run_all(commands, server, out)
}

pub(super) fn run_all(
    commands: Vec<Vec<&[u8]>>,
    server: &Server,
    out: &mut impl Write,
) -> Result<()> {
    let mut link = None;
    for args in commands {
        let link = match &mut link {
            Some(link) => link,
            None => link.insert(Link::open(server)?),
        };
        let (name, has_words) =
            (args[1].escape_ascii(), matches!(args[0], b"FT.SYNUPDATE" | b"FT.DICTADD"));
        let kind = if args[0] == b"FT.DICTADD" { "dictionary" } else { "index" };
        if create(link, &args).with_context(|| format!("cannot restore the {kind} {name}"))?
            && !has_words
        {
            writeln!(out, "index       {name}")?;
        }
    }
    Ok(())
}

/// False if the name exists.
pub(super) fn create(link: &mut Link, args: &[impl AsRef<[u8]>]) -> Result<bool> {
    match link.ask(args) {
        Err(why) if format!("{why:#}").ends_with("already exists") => Ok(false),
        reply => reply.map(|_| true),
    }
}
