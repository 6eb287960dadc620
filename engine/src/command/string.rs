//! String commands.

use std::ops::Range;

use super::call::Call;
use super::compare::Comparison;
use super::parse::{TimeForm, extended, integer, positive_time};
use super::spec::KeyFlags;
use crate::args::Args;
use crate::error::{CommandError, CommandResult, NAN_OR_INFINITY, OVERFLOW, SYNTAX, wrong_arity};
use crate::keyspace::space::{StringRef, string_of};
use crate::keyspace::string::patch_elements;
use crate::keyspace::{Entry, Expiry, ValueRef};
use crate::limits::STRING_ELEMENT_BYTES;
use crate::number::extended::Extended;

pub fn get(call: &mut Call<'_, '_>) -> CommandResult {
    let value = call.space.string(call.args.at(1))?;
    match value {
        Some(StringRef::Bytes(bytes)) if bytes.len() >= call.bound.shared_bytes_min => {
            let len = bytes.len();
            return reply_shared(call, 0..len);
        }
        Some(StringRef::Bytes(bytes)) => call.reply.bulk(bytes),
        Some(StringRef::Integer(integer)) => call.reply.bulk_integer(integer),
        None => call.reply.null(),
    }
    Ok(())
}

/// For writes that may leave the value in place, so that a transaction can return it many times.
fn get_if_it_fits(call: &mut Call<'_, '_>) -> CommandResult {
    let start = call.reply.position();
    get(call)?;
    call.space.settings.check_growth(start, call.reply.position())
}

/// Ends the reply with a range of the key's string, which has been read.
#[cold]
fn reply_shared(call: &mut Call<'_, '_>, range: Range<usize>) -> CommandResult {
    let key = call.args.at(1);
    if let Some(shared) = call.space.shared_string(key) {
        call.reply.bulk_frame(range.len());
        call.shared = Some(Box::new(shared.slice(range)));
    } else if let Some(entry) = call.space.peek(key) {
        call.reply.bulk(&string_of(entry.try_value()?)?.bytes()[range]);
    }
    Ok(())
}

/// Checks the work limit for a write that ends at `end`: it may copy the string, and fill a gap.
pub(super) fn admit_patch(call: &mut Call<'_, '_>, end: usize) -> CommandResult {
    let value = call.space.peek(call.args.at(1)).and_then(Entry::resident);
    call.bound.admit(patch_elements(value, end))
}

/// Checks the work limit if growing the string to `len_after(len)` requires copying it.
fn admit_change(call: &mut Call<'_, '_>, len_after: impl FnOnce(usize) -> usize) -> CommandResult {
    match call.space.shared_string(call.args.at(1)) {
        Some(bytes) if bytes.must_move(len_after(bytes.len())) => {
            call.bound.admit(bytes.len() / STRING_ELEMENT_BYTES)
        }
        _ => Ok(()),
    }
}

#[derive(Default)]
struct SetOptions {
    only_if_absent: bool,
    only_if_present: bool,
    return_old: bool,
    keep_expiry: bool,
    expiry: Option<(TimeForm, usize)>,
    comparison: Option<(Comparison, usize)>,
}

impl SetOptions {
    #[inline(always)]
    fn expiry(&self, call: &Call<'_, '_>, command: &str) -> Result<Expiry, CommandError> {
        match self.expiry {
            Some((form, at)) => {
                positive_time(call.args.at(at), form, call.space.now_ms(), command).map(Expiry::At)
            }
            None if self.keep_expiry => Ok(Expiry::Keep),
            None => Ok(Expiry::Clear),
        }
    }

    /// Whether NX and XX let the key be set.
    #[inline(always)]
    fn admit(&self, call: &mut Call<'_, '_>, key: &[u8]) -> bool {
        !(self.only_if_absent || self.only_if_present)
            || call.space.contains(key) == self.only_if_present
    }
}

pub fn set(call: &mut Call<'_, '_>) -> CommandResult {
    let (key, value) = (call.args.at(1), call.args.at(2));
    if call.args.len() == 3 {
        call.space.set_string(key, value, Expiry::Clear);
        call.reply.ok();
        return Ok(());
    }
    let options = parse_set_options(call.args, 3)?;
    let expiry = options.expiry(call, "set")?;
    if options.return_old {
        get_if_it_fits(call)?;
    }
    let admitted = match options.comparison {
        Some((comparison, at)) => comparison.holds(call.space.string(key)?, call.args.at(at))?,
        None => options.admit(call, key),
    };
    if !admitted {
        if !options.return_old {
            call.reply.null();
        }
        return Ok(());
    }
    call.space.set_string(key, value, expiry);
    if !options.return_old {
        call.reply.ok();
    }
    Ok(())
}

/// The same expiry option may repeat, and the last one wins.
#[inline(always)]
fn parse_set_options(args: Args<'_>, mut at: usize) -> Result<SetOptions, CommandError> {
    let mut options = SetOptions::default();
    while at < args.len() {
        if args.is(at, "nx") && !options.only_if_present {
            options.only_if_absent = true;
        } else if args.is(at, "xx") && !options.only_if_absent {
            options.only_if_present = true;
        } else if args.is(at, "get") {
            options.return_old = true;
        } else if args.is(at, "keepttl") && options.expiry.is_none() {
            options.keep_expiry = true;
        } else if !options.keep_expiry
            && let Some(form) = time_option(args, at, options.expiry)
        {
            at += 1;
            options.expiry = Some((form, at));
        } else if let Some(comparison) = Comparison::from_option(args.at(at))
            && at + 1 < args.len()
            && options.comparison.is_none_or(|(before, _)| before == comparison)
        {
            at += 1;
            options.comparison = Some((comparison, at));
        } else {
            return Err(SYNTAX);
        }
        at += 1;
    }
    if options.comparison.is_some() && (options.only_if_absent || options.only_if_present) {
        return Err(SYNTAX);
    }
    Ok(options)
}

/// The expiry option at `at`, if a value follows and it does not conflict with `before`.
fn time_option(args: Args<'_>, at: usize, before: Option<(TimeForm, usize)>) -> Option<TimeForm> {
    let form = TimeForm::from_option(args.at(at))?;
    let fits = at + 1 < args.len() && before.is_none_or(|(old, _)| old == form);
    fits.then_some(form)
}

/// SET reads the old value only if it is asked to.
pub(crate) fn set_key_flags(args: Args<'_>) -> KeyFlags {
    match parse_set_options(args, 3).unwrap_or_default() {
        SetOptions { return_old: true, .. } => &["RW", "ACCESS", "UPDATE"],
        SetOptions { comparison: Some(_), .. } => &["RW", "UPDATE"],
        _ => &["OW", "UPDATE"],
    }
}

pub fn setnx(call: &mut Call<'_, '_>) -> CommandResult {
    let key = call.args.at(1);
    let absent = !call.space.contains(key);
    if absent {
        call.space.set_string(key, call.args.at(2), Expiry::Clear);
    }
    call.reply.flag(absent);
    Ok(())
}

pub fn setex(call: &mut Call<'_, '_>) -> CommandResult {
    set_with_time(call, TimeForm::EX, "setex")
}

pub fn psetex(call: &mut Call<'_, '_>) -> CommandResult {
    set_with_time(call, TimeForm::PX, "psetex")
}

fn set_with_time(call: &mut Call<'_, '_>, form: TimeForm, command: &str) -> CommandResult {
    let at_ms = positive_time(call.args.at(2), form, call.space.now_ms(), command)?;
    call.space.set_string(call.args.at(1), call.args.at(3), Expiry::At(at_ms));
    call.reply.ok();
    Ok(())
}

pub fn getset(call: &mut Call<'_, '_>) -> CommandResult {
    get(call)?;
    call.space.set_string(call.args.at(1), call.args.at(2), Expiry::Clear);
    Ok(())
}

pub fn getdel(call: &mut Call<'_, '_>) -> CommandResult {
    get(call)?;
    call.space.delete(call.args.at(1));
    Ok(())
}

pub fn getex(call: &mut Call<'_, '_>) -> CommandResult {
    let (args, key) = (call.args, call.args.at(1));
    let (mut persist, mut expiry) = (false, None);
    let mut at = 2;
    while at < args.len() {
        if args.is(at, "persist") && expiry.is_none() {
            persist = true;
        } else if !persist && let Some(form) = time_option(args, at, expiry) {
            at += 1;
            expiry = Some((form, at));
        } else {
            return Err(SYNTAX);
        }
        at += 1;
    }
    // Redis checks the type before the expiry argument.
    let exists = call.space.string(key)?.is_some();
    let at_ms = match expiry {
        Some((form, at)) if exists => {
            Some(positive_time(args.at(at), form, call.space.now_ms(), "getex")?)
        }
        _ => None,
    };
    get_if_it_fits(call)?;
    if let Some(at_ms) = at_ms {
        call.space.expire(key, at_ms);
    } else if persist {
        call.space.persist(key);
    }
    Ok(())
}

pub fn strlen(call: &mut Call<'_, '_>) -> CommandResult {
    let len = call.space.string(call.args.at(1))?.map_or(0, |value| value.bytes().len());
    call.reply.count(len);
    Ok(())
}

pub fn append(call: &mut Call<'_, '_>) -> CommandResult {
    let more = call.args.at(2).len();
    admit_change(call, |len| len + more)?;
    let len = call.space.append_string(call.args.at(1), call.args.at(2))?;
    call.reply.count(len);
    Ok(())
}

pub fn setrange(call: &mut Call<'_, '_>) -> CommandResult {
    let (key, bytes) = (call.args.at(1), call.args.at(3));
    let offset = integer(call.args.at(2))?;
    let offset =
        usize::try_from(offset).map_err(|_| CommandError::new("ERR offset is out of range"))?;
    let old_len = match call.space.peek(key) {
        Some(entry) => string_of(entry.try_value()?)?.bytes().len(),
        None => 0,
    };
    if !bytes.is_empty() && old_len.max(offset) >= call.space.settings.shared_bytes_min {
        admit_patch(call, offset + bytes.len())?;
    }
    let len =
        if bytes.is_empty() { old_len } else { call.space.patch_string(key, offset, bytes)? };
    call.reply.count(len);
    Ok(())
}

pub fn getrange(call: &mut Call<'_, '_>) -> CommandResult {
    let (start, end) = (integer(call.args.at(2))?, integer(call.args.at(3))?);
    let Some(value) = call.space.string(call.args.at(1))? else {
        call.reply.bulk(b"");
        return Ok(());
    };
    let bytes = value.bytes();
    let range = string_range(start, end, bytes.len());
    if range.len() >= call.bound.shared_bytes_min {
        return reply_shared(call, range);
    }
    call.reply.bulk(&bytes[range]);
    Ok(())
}

pub fn substr(call: &mut Call<'_, '_>) -> CommandResult {
    getrange(call)
}

/// Redis's inclusive range with negative ends, as a range of `0..len`.
fn string_range(start: i64, end: i64, len: usize) -> Range<usize> {
    let len = len as i64;
    if start < 0 && end < 0 && start > end {
        return 0..0;
    }
    let from_end = |at: i64| if at < 0 { (len + at).max(0) } else { at };
    let (start, end) = (from_end(start), from_end(end).min(len - 1));
    if len == 0 || start > end { 0..0 } else { start as usize..end as usize + 1 }
}

pub fn incr(call: &mut Call<'_, '_>) -> CommandResult {
    add(call, 1)
}

pub fn decr(call: &mut Call<'_, '_>) -> CommandResult {
    add(call, -1)
}

pub fn incrby(call: &mut Call<'_, '_>) -> CommandResult {
    let by = integer(call.args.at(2))?;
    add(call, by)
}

pub fn decrby(call: &mut Call<'_, '_>) -> CommandResult {
    let by = integer(call.args.at(2))?;
    match by.checked_neg() {
        Some(by) => add(call, by),
        None => Err(CommandError::new("ERR decrement would overflow")),
    }
}

fn add(call: &mut Call<'_, '_>, by: i64) -> CommandResult {
    let key = call.args.at(1);
    if let Some(sum) = call.space.add_in_place(key, by) {
        call.reply.integer(sum);
        return Ok(());
    }
    let old = match call.space.string(key)? {
        None => 0,
        Some(StringRef::Integer(integer)) => integer,
        Some(StringRef::Bytes(bytes)) => integer(bytes)?,
    };
    let new = old.checked_add(by).ok_or(OVERFLOW)?;
    let mut digits = itoa::Buffer::new();
    call.space.set_string(key, digits.format(new).as_bytes(), Expiry::Keep);
    call.reply.integer(new);
    Ok(())
}

pub fn incrbyfloat(call: &mut Call<'_, '_>) -> CommandResult {
    let key = call.args.at(1);
    let old = match call.space.string(key)? {
        Some(value) => extended(&value.bytes())?,
        None => Extended::ZERO,
    };
    let by = extended(call.args.at(2))?;
    let sum = old.plus(by).ok_or(NAN_OR_INFINITY)?.print();
    call.space.check_room(key, sum.len())?;
    call.space.set_text(key, sum.as_bytes(), Expiry::Keep);
    call.reply.bulk(sum.as_bytes());
    Ok(())
}

pub fn mget(call: &mut Call<'_, '_>) -> CommandResult {
    call.reply.array(call.args.len() - 1);
    let (reply, mut is_cold) = (&mut call.reply, false);
    call.space.read_each(call.args.iter_from(1), |entry| match entry.and_then(Entry::resident) {
        Some(ValueRef::Embedded(bytes)) => reply.bulk(bytes),
        Some(ValueRef::Raw(bytes)) => reply.bulk(bytes),
        Some(ValueRef::Integer(integer)) => reply.bulk_integer(integer),
        None if entry.is_some() => is_cold = true,
        _ => reply.null(),
    });
    if is_cold { Err(CommandError::new(crate::tier::COLD)) } else { Ok(()) }
}

pub fn mset(call: &mut Call<'_, '_>) -> CommandResult {
    set_pairs(call, "mset")?;
    call.reply.ok();
    Ok(())
}

pub fn msetnx(call: &mut Call<'_, '_>) -> CommandResult {
    if call.args.len().is_multiple_of(2) {
        return Err(wrong_arity("msetnx"));
    }
    for key in call.args.iter_from(1).step_by(2) {
        if call.space.contains(key) {
            call.reply.flag(false);
            return Ok(());
        }
    }
    set_pairs(call, "msetnx")?;
    call.reply.flag(true);
    Ok(())
}

pub fn msetex(call: &mut Call<'_, '_>) -> CommandResult {
    let args = call.args;
    let end = match integer(args.at(1)).map(i32::try_from) {
        Ok(Ok(count @ 1..)) => 2 + 2 * count as usize,
        _ => return Err(CommandError::new("ERR invalid numkeys value")),
    };
    if end > args.len() {
        return Err(CommandError::new("ERR wrong number of key-value pairs"));
    }
    let options = parse_set_options(args, end)?;
    if options.return_old || options.comparison.is_some() {
        return Err(SYNTAX);
    }
    let expiry = options.expiry(call, "msetex")?;
    let pairs = (2..end).step_by(2).map(|at| (args.at(at), args.at(at + 1)));
    call.space.prefetch(pairs.clone().map(|(key, _)| key));
    let admitted = pairs.clone().all(|(key, _)| options.admit(call, key));
    if admitted {
        pairs.for_each(|(key, value)| call.space.set_string(key, value, expiry));
    }
    call.reply.flag(admitted);
    Ok(())
}

fn set_pairs(call: &mut Call<'_, '_>, command: &str) -> CommandResult {
    let args = call.args;
    if args.len().is_multiple_of(2) {
        return Err(wrong_arity(command));
    }
    call.space.prefetch(args.iter_from(1).step_by(2));
    for at in (1..args.len()).step_by(2) {
        call.space.set_string(args.at(at), args.at(at + 1), Expiry::Clear);
    }
    Ok(())
}

#[cfg(test)]
mod tests;
