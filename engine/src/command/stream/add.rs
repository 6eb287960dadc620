//! XADD, and the commands that set its ids and bounds: XSETID, XIDMPRECORD and XCFGSET.

use std::borrow::Cow;

use xxhash_rust::xxh3::{xxh3_64, xxh3_128_with_seed};

use super::parse::{self, Options};
use super::trim::{Trim, TrimOptions};
use super::{StreamUpdate, update, write};
use crate::args::Args;
use crate::command::call::Call;
use crate::command::parse::integer;
use crate::error::{CommandError, CommandResult, NO_SUCH_KEY, SYNTAX, wrong_arity};
use crate::keyspace::Missing;
use crate::settings::IdempotenceBounds;
use crate::value::limits::EncodingLimits;
use crate::value::stream::{Edit, Element, Id, Idempotence, Word, Words};

pub fn xadd(call: &mut Call<'_, '_>) -> CommandResult {
    let addition = Addition::parse(call.args, &call.space.settings.encoding)?;
    let (key, now_ms) = (call.args.at(1), call.space.now_ms());
    let bounds = &call.space.settings.idempotence;
    let added = update(&mut call.space, key, addition.missing, |stream| {
        if let Some(trim) = &addition.trim {
            trim.admit(stream, &mut call.bound)?;
        }
        addition.run(stream, bounds, now_ms)
    })?;
    match added {
        Some(id) => write::id(&mut call.reply, id),
        None => call.reply.null(),
    }
    Ok(())
}

struct Addition<'a> {
    missing: Missing,
    trim: Option<Trim>,
    /// The idempotency key: a producer and its id for this entry.
    mark: Option<(&'a [u8], Cow<'a, [u8]>)>,
    id: NewId,
    pairs: Args<'a>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum NewId {
    Automatic,
    InMillisecond(u64),
    Exact(Id),
}

impl<'a> Addition<'a> {
    fn parse(args: Args<'a>, limits: &EncodingLimits) -> Result<Addition<'a>, CommandError> {
        let (mut options, mut trim) = (Options::new(args, 2), TrimOptions::default());
        let mut missing = Missing::Create;
        let mut mark = None;
        let mut id = NewId::Automatic;
        while options.left() > 0 && !options.accept("*", 0) {
            if options.accept("nomkstream", 0) {
                missing = Missing::Skip;
            } else if !trim.accept(&mut options)? && !accept_mark(&mut options, &mut mark)? {
                let word = options.word();
                id = match parse::partial_id(word) {
                    Some(ms) => NewId::InMillisecond(ms),
                    None => NewId::Exact(parse::id(word)?),
                };
                break;
            }
        }
        refuse_if(
            mark.is_some() && id != NewId::Automatic,
            "ERR syntax error, IDMP/IDMPAUTO can be used only with auto-generated IDs",
        )?;
        let (trim, pairs) = (trim.finish(limits)?, args.tail(options.at));
        if pairs.is_empty() || !pairs.len().is_multiple_of(2) {
            return Err(wrong_arity("xadd"));
        }
        let is_zero = id == NewId::Exact(Id::ZERO);
        refuse_if(is_zero, "ERR The ID specified in XADD must be greater than 0-0")?;
        let mark = mark.map(|(producer, name)| {
            (producer, name.map_or_else(|| Cow::Owned(name_of(pairs)), Cow::Borrowed))
        });
        Ok(Addition { missing, trim, mark, id, pairs })
    }

    /// Must not fail on a new stream, which would then exist without being logged.
    fn run(
        &self,
        stream: &mut StreamUpdate<'_>,
        bounds: &IdempotenceBounds,
        now_ms: i64,
    ) -> Result<Id, CommandError> {
        if let Some((producer, name)) = &self.mark
            && let Some(idempotence) = stream.idempotence()
            && let Some(id) = idempotence.find(producer, name, now_ms)
        {
            stream.edit(idempotence.with_duplicates(1));
            return Ok(id);
        }
        let id = self.id.above(stream.last_id(), now_ms)?;
        let mut bytes = Vec::with_capacity(self.pairs.span_bytes() + self.pairs.len());
        let [fields_end, _] = [0, 1].map(|first| {
            self.pairs.iter_from(first).step_by(2).for_each(|word| Word::new(word).put(&mut bytes));
            bytes.len()
        });
        let (fields, values) = bytes.split_at(fields_end);
        stream.edit(Edit::Add { id, fields: Words::new(fields), values: Words::new(values) });
        if let Some((producer, name)) = &self.mark {
            remember(stream, *bounds, Edit::Remember { producer, name, id });
        }
        if let Some(trim) = &self.trim {
            trim.run(stream);
        }
        Ok(id)
    }
}

impl NewId {
    fn above(self, last_id: Id, now_ms: i64) -> Result<Id, CommandError> {
        let lowest = last_id.next().ok_or(CommandError::new(
            "ERR The stream has exhausted the last possible ID, unable to add more items",
        ))?;
        match self {
            NewId::Automatic => Ok(lowest.max(Id { ms: now_ms.max(0) as u64, seq: 0 })),
            NewId::InMillisecond(ms) if ms >= lowest.ms => Ok(lowest.max(Id { ms, seq: 0 })),
            NewId::Exact(id) if id >= lowest => Ok(id),
            _ => Err(CommandError::new(
                "ERR The ID specified in XADD is equal or smaller than the target stream top item",
            )),
        }
    }
}

fn remember(stream: &mut StreamUpdate<'_>, bounds: IdempotenceBounds, mark: Edit<'_>) {
    if stream.idempotence().is_none() {
        stream.edit(Idempotence::new(bounds).with_duplicates(0));
    }
    stream.edit(mark);
}

/// Consumes IDMP with a producer and a name, or IDMPAUTO with a producer.
fn accept_mark<'a>(
    options: &mut Options<'a>,
    mark: &mut Option<(&'a [u8], Option<&'a [u8]>)>,
) -> Result<bool, CommandError> {
    let is_named = options.accept("idmp", 2);
    if !is_named && !options.accept("idmpauto", 1) {
        return Ok(false);
    }
    refuse_if(mark.is_some(), "ERR syntax error, IDMP/IDMPAUTO specified multiple times")?;
    Err(CommandError::new(match mark.insert((options.word(), is_named.then(|| options.word()))) {
        ([], None) => "ERR syntax error, IDMPAUTO requires a non-empty producer ID",
        ([], _) => "ERR syntax error, IDMP requires a non-empty producer ID",
        (_, Some([])) => "ERR syntax error, IDMP requires a non-empty idempotent ID",
        _ => return Ok(true),
    }))
}

/// IDMPAUTO's hash of an entry, independent of field order. It is persisted: see `FORMAT.md`.
fn name_of(pairs: Args<'_>) -> Vec<u8> {
    let hash = |at| xxh3_128_with_seed(pairs.at(at + 1), xxh3_64(pairs.at(at)));
    (0..pairs.len()).step_by(2).map(hash).fold(0, u128::wrapping_add).to_le_bytes().to_vec()
}

pub fn xsetid(call: &mut Call<'_, '_>) -> CommandResult {
    let last_id = parse::id(call.args.at(2))?;
    let mut options = Options::new(call.args, 3);
    let mut added = None;
    let mut deleted = Id::ZERO;
    while options.left() > 0 {
        if options.accept("entriesadded", 1) {
            added = Some(options.unsigned("ERR entries_added must be positive")?);
        } else if options.accept("maxdeletedid", 1) {
            deleted = parse::id(options.word())?;
            refuse_if(
                last_id < deleted,
                "ERR The ID specified in XSETID is smaller than the provided max_deleted_entry_id",
            )?;
        } else {
            return Err(SYNTAX);
        }
    }
    let set = update(&mut call.space, call.args.at(1), Missing::Skip, |stream| {
        refuse_if(
            last_id < stream.max_deleted_id(),
            "ERR The ID specified in XSETID is smaller than current max_deleted_entry_id",
        )?;
        refuse_if(
            last_id < stream.top_id(),
            "ERR The ID specified in XSETID is smaller than the target stream top item",
        )?;
        refuse_if(
            added.is_some_and(|added| added < stream.len() as u64),
            "ERR The entries_added specified in XSETID is smaller than the target stream length",
        )?;
        let max_deleted_id = if deleted == Id::ZERO { stream.max_deleted_id() } else { deleted };
        let entries_added = added.unwrap_or(stream.entries_added());
        stream.edit(Edit::SetCounters { last_id, max_deleted_id, entries_added });
        Ok(())
    })?;
    set.map(|()| call.reply.ok()).ok_or(NO_SUCH_KEY)
}

/// Gives an existing entry an idempotent id. Redis writes this command to its AOF.
pub fn xidmprecord(call: &mut Call<'_, '_>) -> CommandResult {
    let (args, bounds) = (call.args, call.space.settings.idempotence);
    let (producer, name, id) = (args.at(2), args.at(3), parse::id(args.at(4))?);
    refuse_if(producer.is_empty(), "ERR producer ID must be non-empty")?;
    refuse_if(name.is_empty(), "ERR idempotent ID must be non-empty")?;
    let set = update(&mut call.space, args.at(1), Missing::Skip, |stream| {
        refuse_if(stream.get(id).is_none(), "ERR No such message in stream")?;
        let known = stream.idempotence().and_then(|it| it.find(producer, name, i64::MIN));
        if known.is_none() {
            remember(stream, bounds, Edit::Remember { producer, name, id });
        }
        refuse_if(
            known.is_some_and(|known| known != id),
            "ERR IID already exists for this producer with a different stream ID",
        )
    })?;
    set.map(|()| call.reply.ok()).ok_or(NO_SUCH_KEY)
}

pub fn xcfgset(call: &mut Call<'_, '_>) -> CommandResult {
    let default = Idempotence::new(call.space.settings.idempotence);
    let set = update(&mut call.space, call.args.at(1), Missing::Skip, |stream| {
        let [duration_s, len_max] = parse_bounds(call.args)?;
        let before = stream.idempotence().unwrap_or(&default);
        stream.edit(Edit::SetIdempotence {
            duration_s: duration_s.unwrap_or(before.duration_s),
            len_max: len_max.unwrap_or(before.len_max),
            added: before.added,
            duplicates: before.duplicates,
        });
        Ok(())
    })?;
    set.map(|()| call.reply.ok()).ok_or(NO_SUCH_KEY)
}

fn parse_bounds(args: Args<'_>) -> Result<[Option<u64>; 2], CommandError> {
    const BOUNDS: [(&str, i64, &str); 2] = [
        ("IDMP-DURATION", IdempotenceBounds::MAX.duration_s as i64, "seconds"),
        ("IDMP-MAXSIZE", IdempotenceBounds::MAX.len_max as i64, "entries"),
    ];
    let (mut options, mut given) = (Options::new(args, 2), [None; 2]);
    refuse_if(options.left() == 0, "ERR At least one parameter must be specified")?;
    while options.left() > 0 {
        let index = BOUNDS.iter().position(|(name, ..)| options.accept(name, 1)).ok_or(SYNTAX)?;
        let (name, max, unit) = BOUNDS[index];
        if given[index].is_some() {
            return Err(CommandError::from_text(format!("ERR {name} specified multiple times")));
        }
        let value = integer(options.word())?;
        if !(1..=max).contains(&value) {
            let text = format!("ERR {name} must be between 1 and {max} {unit}");
            return Err(CommandError::from_text(text));
        }
        given[index] = Some(value as u64);
    }
    Ok(given)
}

fn refuse_if(is_wrong: bool, error: &'static str) -> CommandResult {
    if is_wrong { Err(CommandError::new(error)) } else { Ok(()) }
}
