//! The loading of a function library: its `#!` line, and its top-level code.

use engine::args::Args;
use engine::error::{CommandError, CommandResult};
use engine::limits::INLINE_BYTES_MAX;
use engine::reply::Protocol;
use engine::system::library::Library;
use engine::system::{Bytes, Edit};
use engine::words::split_words;

use crate::{Bytecode, Host, Pace, Registered, Sandbox};

const TIMEOUT: &str = "ERR Error registering functions: ERR FUNCTION LOAD timeout";

/// About a second of plain Lua.
const POLLS_MAX: u32 = 1_000_000;

/// The stored form of a library, built without a server.
pub fn record_of(source: &[u8]) -> Result<Edit, CommandError> {
    let registered = run_top_level(&mut Sandbox::default(), source, &mut StepLimitedHost(0))?;
    let functions = registered.into_iter().map(|(declared, _)| declared).collect();
    Ok((split_head(source)?.0, Some(Library { source, functions }.encode().into())))
}

pub fn run_top_level(
    sandbox: &mut Sandbox,
    source: &[u8],
    host: &mut dyn Host,
) -> Result<Registered, CommandError> {
    let code = Bytecode::compile(split_head(source)?.1)
        .map_err(|why| error_with_detail("Error compiling function: user_function", &why))?;
    check(host.pace(false) == Pace::Go, TIMEOUT)?;
    let result = sandbox.open_library(&code, host).ok_or(CommandError::new(TIMEOUT))?;
    result.map_err(|why| error_with_detail("Error registering functions: ", &why))
}

/// The library's name, and its body from the end of the first line on.
pub fn split_head(source: &[u8]) -> Result<(Bytes, &[u8]), CommandError> {
    const INVALID: &str = "ERR Invalid library metadata";
    let has_bom = [&b"\xef\xbb\xbf"[..], b"\xff\xfe", b"\xfe\xff"]
        .iter()
        .any(|mark| source.starts_with(mark));
    check(!has_bom, "ERR Missing library metadata: save the file as UTF-8 without a BOM")?;
    check(source.starts_with(b"#!"), "ERR Missing library metadata")?;
    let end = memchr::memchr(b'\n', source).ok_or(CommandError::new(INVALID))?;
    let mut bytes = Vec::new();
    let mut ranges = Vec::new();
    let mut name = None;
    check(end < INLINE_BYTES_MAX && split_words(&source[..end], &mut bytes, &mut ranges), INVALID)?;
    let words = Args::new(&bytes, &ranges);
    for word in words.iter_from(1) {
        let named = word.split_at_checked(5).filter(|(key, _)| key.eq_ignore_ascii_case(b"name="));
        let (_, value) =
            named.ok_or_else(|| error_with_detail("Invalid metadata value given: ", word))?;
        check(
            name.replace(value).is_none(),
            "ERR Invalid metadata value, name argument was given multiple times",
        )?;
    }
    let name = name.ok_or(CommandError::new("ERR Library name was not given"))?;
    check(
        !name.is_empty() && name.iter().all(|byte| byte.is_ascii_alphanumeric() || *byte == b'_'),
        "ERR Library names can only contain letters, numbers, or underscores(_) and must be at \
         least one character long",
    )?;
    match words.is(0, "#!lua") {
        true => Ok((name.into(), &source[end..])),
        false => Err(error_with_detail("Engine '", &[&words.at(0)[2..], b"' not found"].concat())),
    }
}

pub fn check(condition: bool, error: &'static str) -> CommandResult {
    if condition { Ok(()) } else { Err(CommandError::new(error)) }
}

pub fn error_with_detail(text: &str, detail: &[u8]) -> CommandError {
    CommandError([b"ERR ", text.as_bytes(), detail].concat().into())
}

/// A host that limits the steps of a run, since it has no clock.
pub(crate) struct StepLimitedHost(pub u32);

impl Host for StepLimitedHost {
    fn call(&mut self, _: Args<'_>, _: Protocol, _: &mut Vec<u8>, _: bool) -> Pace {
        Pace::Stop
    }

    fn pace(&mut self, _: bool) -> Pace {
        self.0 += 1;
        if self.0 < POLLS_MAX { Pace::Go } else { Pace::Stop }
    }

    fn clock_s(&mut self) -> f64 {
        0.0
    }

    fn seed(&mut self) -> u32 {
        0
    }

    fn log(&mut self, _: u8, _: &[u8]) {}
}
