//! Parses script sources (the shebang line) and EVAL arguments, and compiles scripts.

use engine::args::Args;
use engine::error::CommandError;
use engine::number::parse_i64;
pub(super) use lua::functions::refusal;
use lua::{Bytecode, Sha};

use crate::mesh::scripts::{Flags, Script};

pub fn count_keys(args: Args<'_>, no_number: CommandError) -> Result<usize, CommandError> {
    match usize::try_from(parse_i64(args.at(2)).ok_or(no_number)?) {
        Ok(count) if count <= args.len() - 3 => Ok(count),
        Ok(_) => Err(CommandError::new("ERR Number of keys can't be greater than number of args")),
        Err(_) => Err(CommandError::new("ERR Number of keys can't be negative")),
    }
}

/// Parses a script's SHA-1 digest, ignoring case.
pub fn parse_sha(word: &[u8]) -> Option<Sha> {
    let mut sha = Sha::try_from(word).ok()?;
    sha.make_ascii_lowercase();
    Some(sha)
}

pub fn compile(sha: Sha, source: &[u8]) -> Result<Script, CommandError> {
    let (flags, body) = split_shebang(source)?;
    let code = Bytecode::compile(body)
        .map_err(|why| refusal("Error compiling script (new function): user_script", &why))?;
    Ok(Script { sha, source: source.into(), flags, code })
}

/// The body keeps the shebang's newline, so that line numbers stay correct.
pub fn split_shebang(source: &[u8]) -> Result<(Flags, &[u8]), CommandError> {
    if !source.starts_with(b"#!") {
        return Ok((Flags::default(), source));
    }
    let end =
        memchr::memchr(b'\n', source).ok_or(CommandError::new("ERR Invalid script shebang"))?;
    let mut words = source[..end].split(u8::is_ascii_whitespace).filter(|word| !word.is_empty());
    if let Some(engine) = words.next().filter(|engine| *engine != b"#!lua") {
        return Err(refusal("Unexpected engine in script shebang: ", engine));
    }
    let mut flags = Flags { has_shebang: true, ..Flags::default() };
    for word in words {
        let names = word
            .strip_prefix(b"flags=")
            .ok_or_else(|| refusal("Unknown lua shebang option: ", word))?;
        for name in names.split(|byte| *byte == b',').filter(|_| !names.is_empty()) {
            if !flags.set(name) {
                return Err(refusal("Unexpected flag in script shebang: ", name));
            }
        }
    }
    Ok((flags, &source[end..]))
}
