//! The arguments of the commands on deadlines, with the errors of Redis 8.8 and 8.12. Options may
//! stand in any order, before and after the block of names.

use super::{Action, Parts};
use crate::args::Args;
use crate::command::parse::{TimeForm, integer};
use crate::error::{CommandError, CommandResult, c_text, invalid_expire, wrong_arity};
use crate::number::parse_i64;

/// The latest expiry time that Redis accepts.
const GIVEN_DEADLINE_MS_MAX: i64 = (1 << 46) - 1;

/// The arguments of HEXPIRE, SEXPIRE and their variants.
pub(super) struct ExpireOptions<'a> {
    pub at_ms: i64,
    pub condition: Option<&'static str>,
    pub names: Args<'a>,
}

/// The arguments of HGETEX.
pub(super) struct GetOptions<'a> {
    pub action: Action,
    pub names: Args<'a>,
}

/// The arguments of HSETEX and SADDEX.
#[derive(Clone, Copy)]
pub(super) struct SetOptions<'a> {
    /// Valkey's XX and NX.
    pub key_exists: Option<bool>,
    /// FXX and FNX, or MXX and MNX.
    pub parts_exist: Option<bool>,
    pub action: Option<Action>,
    /// The members, or the fields with their values.
    pub words: Args<'a>,
}

impl<'a> ExpireOptions<'a> {
    pub(super) fn parse(
        args: Args<'a>,
        parts: Parts,
        form: TimeForm,
        now_ms: i64,
    ) -> Result<Self, CommandError> {
        let at_ms = parse_time(args, 2, form, now_ms)?;
        let (keyword, title, noun) = parts.names();
        let (mut condition, mut has_several) = (None, false);
        let count = |at: usize| match args.get(at + 1) {
            None => Err(error(format!(
                "{keyword} requires at least num{noun}s and one {noun} argument"
            ))),
            Some(_) => parse_count(args.at(at))
                .ok_or_else(|| error(format!("Parameter `num{title}` should be greater than 0"))),
        };
        let names = parse_block(args, 3, parts, count, |at| {
            let Some(name) = ["nx", "xx", "gt", "lt"].into_iter().find(|it| args.is(at, it)) else {
                return Ok(0);
            };
            has_several |= condition.replace(name).is_some_and(|other| other != name);
            Ok(1)
        })?;
        match has_several {
            true => Err(CommandError::new("ERR Multiple condition flags specified")),
            false => Ok(ExpireOptions { at_ms, condition, names }),
        }
    }
}

impl<'a> GetOptions<'a> {
    pub(super) fn parse(args: Args<'a>, now_ms: i64) -> Result<Self, CommandError> {
        let (mut action, count) = (None, |at| count_words(args, at, Parts::Fields, 1));
        let names = parse_block(args, 2, Parts::Fields, count, |at| {
            accept_action(args, at, ("PERSIST", Action::Persist), &mut action, now_ms)
        })?;
        Ok(GetOptions { action: action.unwrap_or(Action::Keep), names })
    }
}

impl<'a> SetOptions<'a> {
    pub(super) fn parse(args: Args<'a>, parts: Parts, now_ms: i64) -> Result<Self, CommandError> {
        let (mut key_exists, mut parts_exist, mut action) = (None, None, None);
        let (width, [all, none]) = match parts {
            Parts::Fields => (2, ["FXX", "FNX"]),
            Parts::Members => (1, ["MXX", "MNX"]),
        };
        let count = |at| count_words(args, at, parts, width);
        let words = parse_block(args, 2, parts, count, |at| {
            let is = |name: &str| args.at(at).eq_ignore_ascii_case(name.as_bytes());
            if is(all) || is(none) {
                only_one(parts_exist.replace(is(all)).is_some(), &format!("{all} or {none}"))?;
            } else if parts == Parts::Fields && (is("XX") || is("NX")) {
                only_one(key_exists.replace(is("XX")).is_some(), "XX or NX")?;
            } else {
                return accept_action(args, at, ("KEEPTTL", Action::Keep), &mut action, now_ms);
            }
            Ok(1)
        })?;
        Ok(SetOptions { key_exists, parts_exist, action, words })
    }
}

/// Parses the block of a command that has no options, such as HTTL.
pub(super) fn parse_names(args: Args<'_>, parts: Parts) -> Result<Args<'_>, CommandError> {
    let ((keyword, _, noun), names) = (parts.names(), args.tail(4));
    Err(error(match parse_i64(args.at(3)) {
        _ if !parts.is_keyword(args.at(2)) => {
            format!("Mandatory argument {keyword} is missing or not at the right position")
        }
        None | Some(..=0) => format!("Number of {noun}s must be a positive integer"),
        Some(count) if count as usize == names.len() => return Ok(names),
        Some(_) => format!("The `num{noun}s` parameter must match the number of arguments"),
    }))
}

impl Parts {
    /// The keyword of the block, and two forms of the noun for errors.
    fn names(self) -> (&'static str, &'static str, &'static str) {
        match self {
            Parts::Fields => ("FIELDS", "Fields", "field"),
            Parts::Members => ("MEMBERS", "Members", "member"),
        }
    }

    fn is_keyword(self, word: &[u8]) -> bool {
        word.eq_ignore_ascii_case(self.names().0.as_bytes())
    }
}

/// Reads the arguments from `first` on, and returns the words of the block. `count` gets the
/// position of the block's count, and returns the number of its words. `accept` gets the position
/// of any other word, and returns the number of words of that option, or 0 for an unknown one.
fn parse_block<'a>(
    args: Args<'a>,
    first: usize,
    parts: Parts,
    count: impl Fn(usize) -> Result<usize, CommandError>,
    mut accept: impl FnMut(usize) -> Result<usize, CommandError>,
) -> Result<Args<'a>, CommandError> {
    let (keyword, mut block, mut at) = (parts.names().0, None, first);
    while let Some(word) = args.get(at) {
        if !parts.is_keyword(word) {
            let len = accept(at)?;
            if len == 0 {
                let text = [&b"ERR unknown argument: "[..], c_text(word)].concat();
                return Err(CommandError::from_text(text));
            }
            at += len;
            continue;
        }
        if block.is_some() {
            return Err(error(format!("{keyword} keyword specified multiple times")));
        }
        let (len, rest) = (count(at + 1)?, args.tail(at + 2));
        if len > rest.len() {
            return Err(CommandError::new("ERR wrong number of arguments"));
        }
        block = Some(rest.head(len));
        at += 2 + len;
    }
    block.ok_or_else(|| error(format!("missing {keyword} argument")))
}

/// The length of a block whose count is at `at`, and that has `width` words for each part.
fn count_words(
    args: Args<'_>,
    at: usize,
    parts: Parts,
    width: usize,
) -> Result<usize, CommandError> {
    let count = parse_count(args.get(at).ok_or_else(|| wrong_arity(&command_name(args)))?);
    Ok(width * count.ok_or_else(|| error(format!("invalid number of {}s", parts.names().2)))?)
}

fn parse_count(text: &[u8]) -> Option<usize> {
    parse_i64(text).filter(|count| (1..1 << 31).contains(count)).map(|count| count as usize)
}

/// Accepts EX or a similar option, or the command's `other` one. Returns the number of its words.
fn accept_action(
    args: Args<'_>,
    at: usize,
    (name, other): (&str, Action),
    action: &mut Option<Action>,
    now_ms: i64,
) -> Result<usize, CommandError> {
    let form = TimeForm::from_option(args.at(at));
    if form.is_none() && !args.at(at).eq_ignore_ascii_case(name.as_bytes()) {
        return Ok(0);
    }
    if action.is_some() {
        only_one(true, &format!("EX, PX, EXAT, PXAT or {name}"))?;
    }
    let at_ms = form.map(|form| parse_time(args, at + 1, form, now_ms)).transpose()?;
    *action = Some(at_ms.map_or(other, |at_ms| Action::for_deadline(at_ms, now_ms)));
    Ok(1 + usize::from(form.is_some()))
}

fn parse_time(args: Args<'_>, at: usize, form: TimeForm, now_ms: i64) -> Result<i64, CommandError> {
    let time = integer(args.get(at).ok_or(CommandError::new("ERR missing expire time"))?)?;
    if time < 0 {
        return Err(CommandError::new("ERR invalid expire time, must be >= 0"));
    }
    let at_ms = form.at_ms(time, now_ms).filter(|at_ms| *at_ms <= GIVEN_DEADLINE_MS_MAX);
    at_ms.ok_or_else(|| invalid_expire(&command_name(args)))
}

fn only_one(is_repeated: bool, names: &str) -> CommandResult {
    match is_repeated {
        true => Err(error(format!("Only one of {names} arguments can be specified"))),
        false => Ok(()),
    }
}

fn command_name(args: Args<'_>) -> String {
    String::from_utf8_lossy(args.at(0)).to_lowercase()
}

fn error(text: String) -> CommandError {
    CommandError::from_text(format!("ERR {text}"))
}
