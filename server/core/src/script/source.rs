//! Parses script sources (the shebang line) and EVAL arguments, and compiles scripts.

use engine::args::Args;
use engine::error::CommandError;
use engine::number::parse_i64;
pub(super) use lua::functions::error_with_detail;
use lua::{Bytecode, Sha};

use crate::mesh::scripts::{Flags, Script};

pub fn count_keys(args: Args<'_>, parse_error: CommandError) -> Result<usize, CommandError> {
    match usize::try_from(parse_i64(args.at(2)).ok_or(parse_error)?) {
        Ok(count) if count <= args.len() - 3 => Ok(count),
        Ok(_) => Err(CommandError::new("ERR Number of keys can't be greater than number of args")),
        Err(_) => Err(CommandError::new("ERR Number of keys can't be negative")),
    }
}

/// Parses a script's SHA-1 digest, ignoring case.
pub(crate) fn parse_sha(digest: &[u8]) -> Option<Sha> {
    let mut sha = Sha::try_from(digest).ok()?;
    sha.make_ascii_lowercase();
    Some(sha)
}

pub fn compile(sha: Sha, source: &[u8]) -> Result<Script, CommandError> {
    let (flags, body) = split_shebang(source)?;
    let code = Bytecode::compile(body).map_err(|error| {
        error_with_detail("Error compiling script (new function): user_script", &error)
    })?;
    Ok(Script { sha, source: source.into(), flags, code })
}

/// The body keeps the shebang's newline, so that line numbers stay correct.
pub(crate) fn split_shebang(source: &[u8]) -> Result<(Flags, &[u8]), CommandError> {
    if !source.starts_with(b"#!") {
        return Ok((Flags::default(), source));
    }
    let end =
        memchr::memchr(b'\n', source).ok_or(CommandError::new("ERR Invalid script shebang"))?;
    let mut tokens = source[..end].split(u8::is_ascii_whitespace).filter(|token| !token.is_empty());
    if let Some(engine) = tokens.next().filter(|engine| *engine != b"#!lua") {
        return Err(error_with_detail("Unexpected engine in script shebang: ", engine));
    }
    let mut flags = Flags { has_shebang: true, ..Flags::default() };
    for token in tokens {
        let names = token
            .strip_prefix(b"flags=")
            .ok_or_else(|| error_with_detail("Unknown lua shebang option: ", token))?;
        for name in names.split(|byte| *byte == b',').filter(|_| !names.is_empty()) {
            if !flags.set(name) {
                return Err(error_with_detail("Unexpected flag in script shebang: ", name));
            }
        }
    }
    Ok((flags, &source[end..]))
}
