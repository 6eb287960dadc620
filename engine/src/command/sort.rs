//! SORT and SORT_RO: a list, set or sorted set in order, replied or stored as a list.
//!
//! BY and GET patterns read keys that no argument names. Such a call asks for every shard
//! ([`reads_other_keys`]); without patterns only the key and the target are touched.

use std::cmp::Ordering;
use std::ops::{Deref, Range};

use smallvec::SmallVec;

use super::call::{self, Call};
use super::parse::integer;
use crate::args::Args;
use crate::error::{CommandError, CommandResult, SYNTAX, WRONG_TYPE};
use crate::keyspace::{Space, Value, ValueRef};
use crate::limits::REPLY_BYTES_MAX;
use crate::number::{Fit, parse_f64_leniently};
use crate::value::List;
use crate::value::list::End;

/// A key or a value of a pattern. Most are short, and then need no allocation.
type Text = SmallVec<u8, 40>;

/// The elements of a collection, copied into one buffer because the patterns' lookups may change
/// the keyspace.
#[derive(Default)]
struct Elements {
    bytes: Vec<u8>,
    lens: Vec<u32>,
}

impl Elements {
    fn of(items: impl Iterator<Item = impl Deref<Target = [u8]>>) -> Elements {
        let mut elements = Elements::default();
        items.for_each(|item| {
            elements.bytes.extend_from_slice(&item);
            elements.lens.push(item.len() as u32);
        });
        elements
    }

    fn slices(&self) -> Vec<&[u8]> {
        let mut rest = &self.bytes[..];
        self.lens.iter().map(|len| rest.split_off(..*len as usize).unwrap_or_default()).collect()
    }
}

const NOT_A_SCORE: CommandError =
    CommandError::new("ERR One or more scores can't be converted into double");

/// SORT is flagged as a write, but only reads without STORE.
pub fn sort(call: &mut Call<'_, '_>) -> CommandResult {
    match store_position(call.args) {
        Some(_) => run(call, true),
        None => call::run_read(|call| run(call, true), call),
    }
}

pub fn sort_ro(call: &mut Call<'_, '_>) -> CommandResult {
    run(call, false)
}

fn run(call: &mut Call<'_, '_>, may_store: bool) -> CommandResult {
    let mut options = Options::parse(call.args, may_store)?;
    let (loaded, window) = load(call, &mut options)?;
    let mut elements = loaded.slices();
    if !options.unsorted {
        sort_elements(&mut call.space, &options, &mut elements)?;
    }
    let elements = &elements[window];
    match options.store {
        None => reply_with(call, &options, elements)?,
        Some(target) => store(call, &options, elements, target)?,
    }
    Ok(())
}

/// Whether this SORT or SORT_RO reads keys that its arguments do not name.
pub(crate) fn reads_other_keys(args: Args<'_>) -> bool {
    let reads = |pattern: &&[u8]| {
        matches!(Pattern::parse(pattern), Pattern::Key { .. } | Pattern::Field { .. })
    };
    Options::parse(args, true)
        .is_ok_and(|options| options.by.iter().chain(&options.gets).any(reads))
}

/// The part before the `*` of each pattern that reads keys.
pub(super) fn pattern_prefixes(args: Args<'_>) -> Vec<&[u8]> {
    let prefix = |pattern| match Pattern::parse(pattern) {
        Pattern::Key { before, .. } | Pattern::Field { before, .. } => Some(before),
        Pattern::Element | Pattern::Nothing => None,
    };
    let patterns =
        Options::parse(args, true).into_iter().flat_map(|it| it.by.into_iter().chain(it.gets));
    patterns.filter_map(prefix).collect()
}

/// The option, if any, for which Redis requires ACL read access to all keys.
pub fn option_with_pattern(args: Args<'_>) -> Option<&'static str> {
    let options = Options::parse(args, true).ok()?;
    let by = options.by.filter(|pattern| pattern.contains(&b'*')).map(|_| "BY");
    by.or(options.gets.first().map(|_| "GET"))
}

/// The position of the destination: after the last STORE that is not an option's value.
pub(crate) fn store_position(args: Args<'_>) -> Option<usize> {
    let (mut at, mut found) = (2, None);
    while at < args.len() {
        let values = match at {
            _ if args.is(at, "limit") => 2,
            _ if args.is(at, "by") || args.is(at, "get") || args.is(at, "store") => 1,
            _ => 0,
        };
        if args.is(at, "store") && at + 1 < args.len() {
            found = Some(at + 1);
        }
        at += 1 + values;
    }
    found
}

struct Options<'a> {
    descending: bool,
    alpha: bool,
    /// BY has no `*`, so the collection's own order is kept.
    unsorted: bool,
    by: Option<&'a [u8]>,
    gets: Vec<&'a [u8]>,
    offset: i64,
    /// Negative means all.
    count: i64,
    store: Option<&'a [u8]>,
}

impl<'a> Options<'a> {
    fn parse(args: Args<'a>, may_store: bool) -> Result<Options<'a>, CommandError> {
        let mut options = Options {
            descending: false,
            alpha: false,
            unsorted: false,
            by: None,
            gets: Vec::new(),
            offset: 0,
            count: -1,
            store: None,
        };
        let mut at = 2;
        while at < args.len() {
            let (first, second) = (args.get(at + 1), args.get(at + 2));
            at += match (first, second) {
                _ if args.is(at, "asc") || args.is(at, "desc") => {
                    options.descending = args.is(at, "desc");
                    1
                }
                _ if args.is(at, "alpha") => {
                    options.alpha = true;
                    1
                }
                (Some(offset), Some(count)) if args.is(at, "limit") => {
                    options.offset = integer(offset)?;
                    options.count = integer(count)?;
                    3
                }
                (Some(target), _) if may_store && args.is(at, "store") => {
                    options.store = Some(target);
                    2
                }
                (Some(pattern), _) if args.is(at, "by") => {
                    // Once one pattern is constant, nothing is sorted, as in Redis.
                    options.unsorted |= !pattern.contains(&b'*');
                    options.by = Some(pattern);
                    2
                }
                (Some(pattern), _) if args.is(at, "get") => {
                    options.gets.push(pattern);
                    2
                }
                _ => return Err(SYNTAX),
            };
        }
        Ok(options)
    }

    /// The part of `len` elements that LIMIT asks for.
    fn window(&self, len: usize) -> Range<usize> {
        let clamp = |number: i64| usize::try_from(number).unwrap_or(usize::MAX).min(len);
        let start = clamp(self.offset.max(0));
        let count = if self.count < 0 { len } else { clamp(self.count) };
        start..start.saturating_add(count).min(len)
    }
}

/// Returns the unsorted elements and the LIMIT window to apply after sorting. If no sort is needed,
/// only the window is copied from a list or sorted set.
fn load(
    call: &mut Call<'_, '_>,
    options: &mut Options<'_>,
) -> Result<(Elements, Range<usize>), CommandError> {
    let needs_order = options.store.is_some() || call.space.settings.is_in_script;
    let now_ms = call.space.now_ms();
    // A long reply runs the command twice, and the first run may have made the key cold again.
    call.space.load(call.args.at(1))?;
    let Some(entry) = call.space.read(call.args.at(1)) else {
        return Ok((Elements::default(), 0..0));
    };
    let elements = match entry.try_value()? {
        ValueRef::List(list) => {
            let ranks = ranks_to_load(options, list.len());
            call.bound.admit(ranks.len())?;
            in_direction(options, list.range(ranks))
        }
        ValueRef::ZSet(zset) => {
            let ranks = ranks_to_load(options, zset.len());
            call.bound.admit(ranks.len())?;
            in_direction(options, zset.range(ranks).map(|(member, _)| member))
        }
        other => {
            let set = other.members(now_ms).ok_or(WRONG_TYPE)?;
            call.bound.admit(set.len())?;
            if options.unsorted && needs_order {
                // Stored results and script results must not depend on hash table order.
                options.unsorted = false;
                options.alpha = true;
                options.by = None;
            }
            return Ok((Elements::of(set.iter()), options.window(set.len())));
        }
    };
    let window = match options.unsorted {
        true => 0..elements.lens.len(),
        false => options.window(elements.lens.len()),
    };
    Ok((elements, window))
}

fn ranks_to_load(options: &Options<'_>, len: usize) -> Range<usize> {
    if !options.unsorted {
        return 0..len;
    }
    let window = options.window(len);
    match options.descending {
        true => len - window.end..len - window.start,
        false => window,
    }
}

fn in_direction(
    options: &Options<'_>,
    elements: impl DoubleEndedIterator<Item = impl Deref<Target = [u8]>>,
) -> Elements {
    match options.unsorted && options.descending {
        true => Elements::of(elements.rev()),
        false => Elements::of(elements),
    }
}

fn sort_elements(
    space: &mut Space<'_>,
    options: &Options<'_>,
    elements: &mut Vec<&[u8]>,
) -> CommandResult {
    let directed = |ordering: Ordering| match options.descending {
        true => ordering.reverse(),
        false => ordering,
    };
    let by = options.by.map(Pattern::parse);
    if options.alpha
        && let Some(pattern) = by
    {
        // Elements without a weight come first. The sort is stable.
        let (mut weighted, mut bytes) = (Vec::with_capacity(elements.len()), 0);
        for element in elements.drain(..) {
            let (weight, before) = (pattern.look_up(space, element)?, bytes);
            bytes += weight.as_ref().map_or(0, |it| it.len());
            space.settings.check_growth(before, bytes)?;
            weighted.push((weight, element));
        }
        weighted.sort_by(|a, b| directed(a.0.cmp(&b.0)));
        elements.extend(weighted.into_iter().map(|(_, element)| element));
    } else if options.alpha {
        elements.sort_unstable_by(|a, b| directed(a.cmp(b)));
    } else {
        let mut scores = Vec::with_capacity(elements.len());
        for (position, element) in elements.iter().enumerate() {
            let score = match &by {
                None => score_of(element),
                Some(pattern) => match pattern.look_up(space, element)? {
                    None => Some(0.0),
                    Some(text) => score_of(&text),
                },
            };
            scores.push((sort_key(score.ok_or(NOT_A_SCORE)?), position));
        }
        scores.sort_unstable_by_key(|(score, _)| *score);
        // Ties are broken by bytes, so that the order is deterministic.
        for ties in scores.chunk_by_mut(|a, b| a.0 == b.0) {
            ties.sort_unstable_by_key(|(_, position)| elements[*position]);
        }
        *elements = scores.iter().map(|(_, position)| elements[*position]).collect();
        if options.descending {
            elements.reverse();
        }
    }
    Ok(())
}

/// An integer that orders as the score does. -0 equals 0, and a score is never NaN.
fn sort_key(score: f64) -> i64 {
    let magnitude = score.abs().to_bits() as i64;
    if score < 0.0 { -magnitude } else { magnitude }
}

/// Rejects values that overflow or underflow a double.
fn score_of(text: &[u8]) -> Option<f64> {
    parse_f64_leniently(text).filter(|(_, fit)| *fit == Fit::Normal).map(|(value, _)| value)
}

/// A pattern of BY or GET.
enum Pattern<'a> {
    /// `#`: the element itself.
    Element,
    /// Without a star: no key at all.
    Nothing,
    Key {
        before: &'a [u8],
        after: &'a [u8],
    },
    /// A field of a hash, `before*after->field`.
    Field {
        before: &'a [u8],
        after: &'a [u8],
        field: &'a [u8],
    },
}

impl<'a> Pattern<'a> {
    fn parse(text: &'a [u8]) -> Pattern<'a> {
        if text == b"#" {
            return Pattern::Element;
        }
        let Some(star) = text.iter().position(|byte| *byte == b'*') else {
            return Pattern::Nothing;
        };
        let (before, after) = (&text[..star], &text[star + 1..]);
        match after.windows(2).position(|pair| pair == b"->") {
            Some(arrow) if arrow + 2 < after.len() => {
                Pattern::Field { before, after: &after[..arrow], field: &after[arrow + 2..] }
            }
            _ => Pattern::Key { before, after },
        }
    }

    /// The value that the pattern refers to for `element`. `None` if missing or of another type.
    fn look_up(&self, space: &mut Space<'_>, element: &[u8]) -> Result<Option<Text>, CommandError> {
        Ok(match *self {
            Pattern::Element => Some(element.into()),
            Pattern::Nothing => None,
            Pattern::Key { before, after } => {
                let key = concat([before, element, after]);
                space.load(&key)?;
                space.string(&key).ok().flatten().map(|text| Text::from(&text.bytes()[..]))
            }
            Pattern::Field { before, after, field } => {
                let key = concat([before, element, after]);
                space.load(&key)?;
                space.hash(&key).ok().flatten().and_then(|hash| hash.get(field).map(Text::from))
            }
        })
    }
}

fn concat(parts: [&[u8]; 3]) -> Text {
    let mut text = Text::new();
    parts.into_iter().for_each(|part| text.extend_from_slice_copy(part));
    text
}

fn reply_with(call: &mut Call<'_, '_>, options: &Options<'_>, elements: &[&[u8]]) -> CommandResult {
    if options.gets.is_empty() {
        call.reply.array(elements.len());
        elements.iter().for_each(|element| call.reply.bulk(element));
        return Ok(());
    }
    let patterns: Vec<Pattern<'_>> = options.gets.iter().map(|text| Pattern::parse(text)).collect();
    if call.space.shards.may_have_cold_values && call.space.require_thread().is_ok() {
        // Measuring a long reply first would read each cold value twice.
        call.reply.copy_up_to(REPLY_BYTES_MAX);
    }
    call.reply.array(elements.len() * patterns.len());
    for element in elements {
        for pattern in &patterns {
            let value = pattern.look_up(&mut call.space, element)?;
            let len_before = call.reply.position();
            call.reply.bulk_or_null(value.as_deref());
            // The values may come from disk, so the data in memory does not bound the reply.
            call.space.settings.check_growth(len_before, call.reply.position())?;
        }
    }
    Ok(())
}

/// Stores the result as a list; an empty result deletes the target. Fails as soon as the list
/// exceeds the log entry limit or free memory, since GET can repeat a value for every element.
fn store(
    call: &mut Call<'_, '_>,
    options: &Options<'_>,
    elements: &[&[u8]],
    target: &[u8],
) -> CommandResult {
    let limits = call.space.settings.encoding;
    let mut list = List::new();
    let mut bytes = 0;
    let mut push = |space: &mut Space<'_>, item: &[u8]| {
        space.settings.check_growth(bytes, bytes + item.len())?;
        bytes += item.len();
        list.push(End::Tail, item, &limits);
        space.check_room(target, bytes)
    };
    let patterns: Vec<Pattern<'_>> = options.gets.iter().map(|text| Pattern::parse(text)).collect();
    for element in elements {
        if patterns.is_empty() {
            push(&mut call.space, element)?;
        }
        for pattern in &patterns {
            // Lists cannot hold null, so a missing value becomes an empty string.
            let value = pattern.look_up(&mut call.space, element)?.unwrap_or_default();
            push(&mut call.space, &value)?;
        }
    }
    let len = list.len();
    call.space.store(target, (len > 0).then_some(Value::List(list)))?;
    call.reply.count(len);
    Ok(())
}

#[cfg(test)]
mod tests;
