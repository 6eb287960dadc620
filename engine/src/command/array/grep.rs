//! ARGREP: the indexes of the elements that satisfy textual predicates.

use std::borrow::Cow;

use memchr::memmem::Finder;
use regex_automata::meta::Regex;

use super::{Meter, array_of, parse_index, parse_limit, regex, write_pair};
use crate::args::Args;
use crate::command::call::Call;
use crate::command::glob;
use crate::error::{CommandError, CommandResult, SYNTAX};
use crate::limits::{ARRAY_STEP_BYTES, REGEX_STATES_MAX};

/// As in Redis.
const PREDICATES_MAX: usize = 250;
const REGEX_BYTES_MAX: usize = 2048;

/// The steps of compiling one state of a regular expression.
const STEPS_PER_STATE: usize = 16;

/// So many states, or bytes of a glob pattern, may cost as much as a plain search.
const STATES_PER_SEARCH: usize = 4;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Exact,
    Match,
    Glob,
    Regex,
}

#[derive(Default)]
struct Options<'a> {
    patterns: Vec<(Kind, &'a [u8])>,
    needs_all: bool,
    ignores_case: bool,
    has_values: bool,
    limit: Option<usize>,
}

/// With NOCASE, the patterns of the first three are in lower case.
enum Predicate<'a> {
    Exact(Cow<'a, [u8]>),
    Match(Box<Finder<'static>>),
    Glob(Cow<'a, [u8]>),
    Regex(Regex),
}

pub(crate) fn grep(call: &mut Call<'_, '_>) -> CommandResult {
    let Call { args, space, reply, bound, .. } = call;
    let (from, to) = (parse_bound(args.at(2))?, parse_bound(args.at(3))?);
    let (options, mut meter) = (parse_options(*args)?, Meter::new(bound));
    let Some((predicates, weight)) = compile(&options, &mut meter)? else { return meter.finish() };
    let (later, mut len, mut folded) = (reply.array_later(), 0, Vec::new());
    if let Some(array) = array_of(space, *args)? {
        let last = array.len() - 1;
        array.scan((from.unwrap_or(last), to.unwrap_or(last)), |index, element| {
            let steps = (ARRAY_STEP_BYTES + element.text_len()) * weight / ARRAY_STEP_BYTES;
            if !meter.spend(steps) {
                return false;
            }
            if element.with_text(|text| is_match(&predicates, &options, text, &mut folded)) {
                match options.has_values {
                    true => write_pair(reply, index, element),
                    false => reply.unsigned(index),
                }
                len += 1;
            }
            Some(len) != options.limit
        });
    }
    reply.finish_array(later, len);
    meter.finish()
}

/// `None` stands for the last index.
fn parse_bound(text: &[u8]) -> Result<Option<u64>, CommandError> {
    match text {
        b"-" => Ok(Some(0)),
        b"+" => Ok(None),
        _ => parse_index(text).map(Some),
    }
}

fn parse_options(args: Args<'_>) -> Result<Options<'_>, CommandError> {
    let (mut options, mut words) = (Options::default(), args.iter_from(4));
    while let Some(word) = words.next() {
        let mut add = |kind| options.add_pattern(kind, words.next().ok_or(SYNTAX)?);
        match &word[..word.len().min(16)].to_ascii_lowercase()[..] {
            b"exact" => add(Kind::Exact)?,
            b"match" => add(Kind::Match)?,
            b"glob" => add(Kind::Glob)?,
            b"re" => add(Kind::Regex)?,
            b"limit" => options.limit = Some(parse_limit(words.next().ok_or(SYNTAX)?)?),
            b"withvalues" => options.has_values = true,
            b"nocase" => options.ignores_case = true,
            b"and" => options.needs_all = true,
            b"or" => options.needs_all = false,
            _ => return Err(SYNTAX),
        }
    }
    if options.patterns.is_empty() { Err(SYNTAX) } else { Ok(options) }
}

impl<'a> Options<'a> {
    fn add_pattern(&mut self, kind: Kind, pattern: &'a [u8]) -> CommandResult {
        let refusal = match kind {
            _ if self.patterns.len() == PREDICATES_MAX => {
                format!("ERR too many predicates, maximum is {PREDICATES_MAX}")
            }
            Kind::Regex if pattern.len() > REGEX_BYTES_MAX => {
                format!("ERR regular expression is too long, maximum is {REGEX_BYTES_MAX} bytes")
            }
            _ => {
                self.patterns.push((kind, pattern));
                return Ok(());
            }
        };
        Err(CommandError::from_text(refusal))
    }
}

/// Returns the predicates, and their worst cost in plain searches. `None` if the meter has run out.
fn compile<'a>(
    options: &Options<'a>,
    meter: &mut Meter<'_>,
) -> Result<Option<(Vec<Predicate<'a>>, usize)>, CommandError> {
    let (mut predicates, mut weight, mut states_left) = (Vec::new(), 0, REGEX_STATES_MAX);
    for &(kind, pattern) in &options.patterns {
        if !meter.spend(pattern.len() / ARRAY_STEP_BYTES) {
            return Ok(None);
        }
        let folded = || match options.ignores_case {
            true => Cow::Owned(pattern.to_ascii_lowercase()),
            false => Cow::Borrowed(pattern),
        };
        let (predicate, state_count) = match kind {
            Kind::Exact => (Predicate::Exact(folded()), 0),
            Kind::Match => (Predicate::Match(Finder::new(&folded()).into_owned().into()), 0),
            Kind::Glob => (Predicate::Glob(folded()), pattern.len().min(REGEX_STATES_MAX)),
            Kind::Regex => {
                let parsed = regex::parse(pattern, options.ignores_case, states_left)?;
                states_left -= parsed.state_count;
                if !meter.spend(parsed.state_count * STEPS_PER_STATE) {
                    return Ok(None);
                }
                (Predicate::Regex(parsed.compile()?), parsed.state_count)
            }
        };
        predicates.push(predicate);
        weight += 1 + state_count / STATES_PER_SEARCH;
    }
    Ok(Some((predicates, weight)))
}

fn is_match(
    predicates: &[Predicate<'_>],
    options: &Options<'_>,
    text: &[u8],
    buffer: &mut Vec<u8>,
) -> bool {
    let mut folded = text;
    if options.ignores_case {
        buffer.clear();
        buffer.extend(text.iter().map(u8::to_ascii_lowercase));
        folded = buffer;
    }
    let holds = |predicate: &Predicate<'_>| match predicate {
        Predicate::Exact(pattern) => **pattern == *folded,
        Predicate::Match(finder) => finder.find(folded).is_some(),
        // Unlike in KEYS, a star does not match the empty text.
        Predicate::Glob(pattern) if text.is_empty() => pattern.is_empty(),
        Predicate::Glob(pattern) => glob::matches(pattern, folded),
        Predicate::Regex(regex) => regex.is_match(text),
    };
    if options.needs_all { predicates.iter().all(holds) } else { predicates.iter().any(holds) }
}
