//! XLEN, XRANGE, XREVRANGE and XREAD, and the argument parser shared with XREADGROUP.

use std::ops::Range;

use super::parse::{self, Options};
use super::{error_with, write};
use crate::args::{Args, OwnedArgs};
use crate::command::call::{Block, Call, check_reply_length};
use crate::command::parse::integer;
use crate::error::{CommandError, CommandResult, SYNTAX, TIMEOUT_NEGATIVE};
use crate::keyspace::waiters::Reading;
use crate::reply::Reply;
use crate::value::Stream;
use crate::value::stream::Id;

const IDLE_NEGATIVE: CommandError =
    CommandError::new("ERR min-idle-time must be a positive integer");

/// No entry is shorter in a reply, so MAXSIZE also bounds the work.
const ENTRY_BYTES_MIN: usize = 16;

pub fn xlen(call: &mut Call<'_, '_>) -> CommandResult {
    let len = call.space.stream(call.args.at(1))?.map_or(0, Stream::len);
    call.reply.count(len);
    Ok(())
}

pub fn xrange(call: &mut Call<'_, '_>) -> CommandResult {
    range(call, false)
}

pub fn xrevrange(call: &mut Call<'_, '_>) -> CommandResult {
    range(call, true)
}

fn range(call: &mut Call<'_, '_>, descending: bool) -> CommandResult {
    let (start, end) = if descending { (3, 2) } else { (2, 3) };
    let (start, end) = (parse::start(call.args.at(start))?, parse::end(call.args.at(end))?);
    let (mut options, mut count) = (Options::new(call.args, 4), usize::MAX);
    while options.accept("count", 1) {
        count = integer(options.word())?.max(0) as usize;
    }
    if options.left() > 0 {
        return Err(SYNTAX);
    }
    let stream = call.space.stream(call.args.at(1))?;
    if let Some(stream) = stream {
        let entries = || stream.entries_from(start).take_while(|entry| entry.id <= end);
        call.bound.admit_counted(stream.len().min(count), entries)?;
    }
    match stream {
        None => call.reply.array(0),
        Some(_) if count == 0 => call.reply.null_array(),
        Some(stream) if descending => {
            let entries = stream.entries_down_from(end).take_while(|entry| entry.id >= start);
            write::array(&mut call.reply, entries.take(count), write::entry);
        }
        Some(stream) => {
            let entries = stream.entries_from(start).take_while(|entry| entry.id <= end);
            write::array(&mut call.reply, entries.take(count), write::entry);
        }
    }
    Ok(())
}

pub fn xread(call: &mut Call<'_, '_>) -> CommandResult {
    let mut read = Read::parse(call.args, call.space.now_ms())?;
    read.begin(&call.reply);
    let head = call.reply.array_later();
    let mut served = 0;
    let mut unserved = Vec::new();
    for (key, id) in read.streams() {
        let stream = call.space.stream(key)?;
        let after = resolve(id, stream)?;
        let Some(stream) =
            stream.filter(|stream| stream.top_id() > after && read.has_room(&call.reply))
        else {
            unserved.push(after);
            continue;
        };
        call.bound.admit_counted(stream.len().min(read.count), || stream.entries_after(after))?;
        served += 1;
        // Keys may repeat, so check the reply length for each.
        check_reply_length(&call.reply)?;
        write::stream_name(&mut call.reply, key);
        let (entries, mut len) = (call.reply.array_later(), 0);
        for entry in stream.entries_after(after).take(read.count) {
            if !read.admit_entry(&call.reply) {
                break;
            }
            write::entry(&mut call.reply, entry);
            len += 1;
        }
        call.reply.finish_array(entries, len);
    }
    match read.timeout_ms {
        _ if served > 0 => write::finish_streams(&mut call.reply, head, served),
        None => call.reply.null_array(),
        Some(timeout_ms) => {
            let readings = unserved.iter().copied().map(Reading::After).collect();
            let block = Block::for_streams(read.keys.clone(), readings, timeout_ms);
            call.block = Some(Box::new(Block { resolved: read.with_ids(&unserved), ..block }));
        }
    }
    Ok(())
}

/// The id above which XREAD reads.
fn resolve(id: &[u8], stream: Option<&Stream>) -> Result<Id, CommandError> {
    match id {
        b"$" => Ok(stream.map_or(Id::ZERO, Stream::last_id)),
        b"+" => Ok(stream.and_then(|stream| stream.top_id().previous()).unwrap_or(Id::ZERO)),
        b">" => Err(CommandError::new(
            "ERR The > ID can be specified only when calling XREADGROUP using the GROUP <group> \
             <consumer> option.",
        )),
        _ => parse::id(id),
    }
}

/// The position of BLOCK's timeout in XREAD or XREADGROUP.
pub(crate) fn timeout_position(args: Args<'_>) -> Option<usize> {
    Read::parse(args, 0).ok()?.timeout_at
}

/// The position of STREAMS. A group or a consumer may have that name too.
pub(crate) fn streams_position(args: Args<'_>) -> Option<usize> {
    Some(Read::parse(args, 0).ok()?.keys.start - 1)
}

/// The parsed arguments of XREAD or XREADGROUP.
pub(super) struct Read<'a> {
    args: Args<'a>,
    /// Positions of the keys. As many ids follow them.
    pub keys: Range<usize>,
    /// BLOCK's timeout. 0 means forever.
    pub timeout_ms: Option<u64>,
    /// The argument position of the timeout.
    timeout_at: Option<usize>,
    /// The most entries of one stream.
    pub count: usize,
    totals: Option<Totals>,
    /// A group and a consumer.
    pub reader: Option<(&'a [u8], &'a [u8])>,
    pub no_ack: bool,
    /// CLAIM: pending entries idle for at least this long are delivered first.
    pub claim_ms: Option<i64>,
}

/// MAXCOUNT and MAXSIZE, which bound the reply over all streams.
struct Totals {
    count: usize,
    count_max: usize,
    /// After [`Read::begin`], it includes earlier replies in the buffer.
    bytes_max: usize,
}

impl Totals {
    const UNLIMITED: Totals = Totals { count: 0, count_max: usize::MAX, bytes_max: usize::MAX };

    /// Lowers COUNT to the most entries that can fit.
    fn bound(&self, count: usize) -> Result<usize, CommandError> {
        if count != usize::MAX && count > self.count_max {
            return Err(CommandError::new("ERR MAXCOUNT must be greater than or equal to COUNT"));
        }
        Ok(count.min(self.count_max).min(self.bytes_max.div_ceil(ENTRY_BYTES_MIN)))
    }
}

impl<'a> Read<'a> {
    pub(super) fn parse(args: Args<'a>, now_ms: i64) -> Result<Read<'a>, CommandError> {
        let has_group = !args.is(0, "xread");
        let check_group = |option: &[u8]| {
            let text =
                "ERR The {} option is only supported by XREADGROUP. You called XREAD instead.";
            if has_group { Ok(()) } else { Err(error_with(text, &[option])) }
        };
        let mut options = Options::new(args, 1);
        let mut timeout_ms = None;
        let mut timeout_at = None;
        let mut totals = None;
        let mut count = 0;
        let mut reader = None;
        let mut no_ack = false;
        let mut claim_ms = None;
        while !options.accept("streams", 1) {
            if options.accept("group", 2) {
                check_group(b"GROUP")?;
                reader = Some((options.word(), options.word()));
            } else if options.accept("count", 1) {
                count = integer(options.word())?;
            } else if options.accept("block", 1) {
                timeout_at = Some(options.at);
                timeout_ms = Some(parse_timeout(&mut options, now_ms)?);
            } else if options.accept("claim", 1) {
                check_group(b"CLAIM")?;
                match options.integer_or("ERR min-idle-time is not an integer or out of range")? {
                    ..0 => return Err(IDLE_NEGATIVE),
                    idle_ms => claim_ms = Some(idle_ms),
                }
            } else if options.accept("noack", 0) {
                check_group(b"NOACK")?;
                no_ack = true;
            } else if options.accept("maxcount", 1) {
                totals.get_or_insert(Totals::UNLIMITED).count_max =
                    parse_total(options.word(), b"MAXCOUNT")?;
            } else if options.accept("maxsize", 1) {
                totals.get_or_insert(Totals::UNLIMITED).bytes_max =
                    parse_total(options.word(), b"MAXSIZE")?;
            } else {
                return Err(SYNTAX);
            }
        }
        if !options.left().is_multiple_of(2) {
            return Err(error_with(
                "ERR Unbalanced '{}' list of streams: for each stream key an ID{} must be \
                 specified.",
                if has_group {
                    &[b"xreadgroup", b" or '>'"]
                } else {
                    &[b"xread", b", '+', or '$'"]
                },
            ));
        }
        let keys = options.at..options.at + options.left() / 2;
        let count = if count > 0 { count as usize } else { usize::MAX };
        let count = totals.as_ref().map_or(Ok(count), |totals| totals.bound(count))?;
        Ok(Read { args, keys, timeout_ms, timeout_at, count, totals, reader, no_ack, claim_ms })
    }

    /// Call before the reply's first byte.
    pub(super) fn begin(&mut self, reply: &Reply<'_>) {
        if let Some(totals) = &mut self.totals {
            totals.bytes_max = totals.bytes_max.saturating_add(reply.position());
        }
    }

    /// Whether MAXCOUNT and MAXSIZE allow another entry. They always allow the first.
    #[inline]
    pub(super) fn has_room(&self, reply: &Reply<'_>) -> bool {
        self.totals.as_ref().is_none_or(|it| {
            let bytes = reply.position() + reply.left_out_bytes();
            it.count == 0 || it.count < it.count_max && bytes < it.bytes_max
        })
    }

    /// As [`Read::has_room`], and counts the entry.
    #[inline]
    pub(crate) fn admit_entry(&mut self, reply: &Reply<'_>) -> bool {
        let has_room = self.has_room(reply);
        self.totals.iter_mut().for_each(|totals| totals.count += 1);
        has_room
    }

    /// Each key with its id.
    pub(super) fn streams(&self) -> impl Iterator<Item = (&'a [u8], &'a [u8])> + use<'a> {
        self.args.iter_from(self.keys.start).zip(self.args.iter_from(self.keys.end))
    }

    /// The command rewritten with `ids`, if it uses the relative ids `$` or `+`.
    fn with_ids(&self, ids: &[Id]) -> Option<OwnedArgs> {
        self.streams().find(|(_, id)| matches!(*id, b"$" | b"+"))?;
        let mut command = OwnedArgs::from_words(self.args.iter_from(0).take(self.keys.end));
        ids.iter().for_each(|id| command.push(id.to_string().as_bytes()));
        Some(command)
    }
}

fn parse_total(text: &[u8], option: &[u8]) -> Result<usize, CommandError> {
    match integer(text)? {
        ..=0 => Err(error_with("ERR {} must be a positive integer", &[option])),
        total => Ok(total as usize),
    }
}

fn parse_timeout(options: &mut Options<'_>, now_ms: i64) -> Result<u64, CommandError> {
    let timeout_ms = options.integer_or("ERR timeout is not an integer or out of range")?;
    timeout_ms.checked_add(now_ms).ok_or(CommandError::new("ERR timeout is out of range"))?;
    u64::try_from(timeout_ms).map_err(|_| TIMEOUT_NEGATIVE)
}
