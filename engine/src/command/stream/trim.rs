//! XTRIM, and the same options in XADD.

use super::parse::{self, Options, References};
use super::{StreamUpdate, update};
use crate::command::call::{Call, WorkBound};
use crate::error::{CommandError, CommandResult, SYNTAX};
use crate::keyspace::Missing;
use crate::value::Stream;
use crate::value::limits::EncodingLimits;
use crate::value::stream::{Edit, Element, Id, Ids};

pub fn xtrim(call: &mut Call<'_, '_>) -> CommandResult {
    let (mut options, mut given) = (Options::new(call.args, 2), TrimOptions::default());
    while options.left() > 0 {
        if !given.accept(&mut options)? {
            return Err(SYNTAX);
        }
    }
    if given.threshold.is_none() && given.limit.unwrap_or(0) == 0 {
        return Err(CommandError::new(
            "ERR syntax error, XTRIM must be called with a trimming strategy",
        ));
    }
    let trim = given.finish(&call.space.settings.encoding)?.ok_or(SYNTAX)?;
    let removed = update(&mut call.space, call.args.at(1), Missing::Skip, |stream| {
        trim.admit(stream, &mut call.bound)?;
        Ok(trim.run(stream))
    })?;
    call.reply.count(removed.unwrap_or(0));
    Ok(())
}

#[derive(Clone, Copy)]
enum Threshold {
    MaxLen(u64),
    MinId(Id),
}

impl Threshold {
    /// Whether entry `id` may be trimmed, leaving `remaining` entries.
    fn allows(self, id: Id, remaining: usize) -> bool {
        match self {
            Threshold::MaxLen(len) => remaining as u64 >= len,
            Threshold::MinId(min) => id < min,
        }
    }
}

#[derive(Default)]
pub(super) struct TrimOptions {
    threshold: Option<Threshold>,
    approximate: bool,
    limit: Option<u64>,
    references: Option<References>,
}

impl TrimOptions {
    /// Consumes the next option if it is a trimming option.
    pub(super) fn accept(&mut self, options: &mut Options<'_>) -> Result<bool, CommandError> {
        if options.accept("limit", 1) {
            self.limit = Some(options.unsigned("ERR The LIMIT argument must be >= 0.")?);
            return Ok(true);
        }
        let by_len = options.accept("maxlen", 1);
        if !by_len && !options.accept("minid", 1) {
            return Ok(options.accept_references(&mut self.references));
        }
        if self.threshold.is_some() {
            return Err(CommandError::new(
                "ERR syntax error, MAXLEN and MINID options at the same time are not compatible",
            ));
        }
        self.approximate = !options.accept("=", 1) && options.accept("~", 1);
        self.threshold = Some(match by_len {
            true => Threshold::MaxLen(options.unsigned("ERR The MAXLEN argument must be >= 0.")?),
            false => Threshold::MinId(parse::id(options.word())?),
        });
        Ok(true)
    }

    pub(super) fn finish(self, limits: &EncodingLimits) -> Result<Option<Trim>, CommandError> {
        let TrimOptions { threshold, approximate, limit, references } = self;
        let limit = match limit {
            Some(1..) if threshold.is_none() => {
                return Err(CommandError::new(
                    "ERR syntax error, LIMIT cannot be used without specifying a trimming strategy",
                ));
            }
            Some(_) if !approximate => {
                return Err(CommandError::new(
                    "ERR syntax error, LIMIT cannot be used without the special ~ option",
                ));
            }
            Some(limit @ 1..) => limit as usize,
            // Redis's default is a hundred nodes.
            None if approximate => match limits.stream_node_max_entries {
                0 => 10_000,
                entries => 100 * entries.min(10_000),
            },
            _ => usize::MAX,
        };
        let references = references.unwrap_or_default();
        Ok(threshold.map(|threshold| Trim { threshold, approximate, limit, references }))
    }
}

pub(super) struct Trim {
    threshold: Threshold,
    /// Trims only whole nodes. As in Redis, this applies only to KEEPREF.
    approximate: bool,
    /// A node is left alone if its entries could bring the count above this.
    limit: usize,
    references: References,
}

impl Trim {
    /// KEEPREF drops whole nodes. The other modes examine each entry, and may be large.
    pub(super) fn admit(&self, stream: &StreamUpdate<'_>, bound: &mut WorkBound) -> CommandResult {
        if self.references == References::Keep || stream.len() <= bound.elements_max {
            return Ok(());
        }
        bound.admit(self.plan(stream, bound.elements_max).examined)
    }

    /// Returns the number of entries removed.
    pub(super) fn run(&self, stream: &mut StreamUpdate<'_>) -> usize {
        let len = stream.len();
        let Plan { prefix_len, scattered, pending, .. } = match self.references {
            References::Keep => Plan { prefix_len: self.count_oldest(stream), ..Plan::default() },
            _ => self.plan(stream, usize::MAX),
        };
        if prefix_len > 0 {
            stream.edit(Edit::Trim { count: prefix_len as u64 });
        }
        if !scattered.is_empty() {
            stream.edit(Edit::Remove { ids: Ids::new(&scattered) });
        }
        if !pending.is_empty() {
            stream.edit(Edit::AcknowledgeEverywhere { ids: Ids::new(&pending) });
        }
        len - stream.len()
    }

    fn count_oldest(&self, stream: &Stream) -> usize {
        let mut count = 0;
        for (len, last_id, ids) in stream.nodes() {
            let remaining = stream.len() - count;
            if count + len <= self.limit && self.threshold.allows(last_id, remaining - len) {
                count += len;
                continue;
            }
            if !self.approximate {
                let is_trimmed =
                    |&(id, nth): &(Id, usize)| self.threshold.allows(id, remaining - nth);
                count += ids.zip(1..).take_while(is_trimmed).count();
            }
            break;
        }
        count
    }

    /// Checks each entry's references. Stops early if the log entry has no room for more ids.
    fn plan(&self, stream: &StreamUpdate<'_>, examined_max: usize) -> Plan {
        let keeps_pending = self.references == References::Acknowledged;
        let end = if keeps_pending { stream.read_by_all() } else { Id::MAX };
        let mut plan = Plan::default();
        let mut count = 0;
        let mut has_gap = false;
        for (len, last_id, ids) in stream.nodes() {
            if count + len > self.limit || plan.examined > examined_max {
                break;
            }
            let is_final = !self.threshold.allows(last_id, stream.len() - count - len);
            for id in ids {
                let has_room = stream.has_room(plan.scattered.len() + plan.pending.len());
                if id > end || !self.threshold.allows(id, stream.len() - count - 1) || !has_room {
                    return plan;
                }
                plan.examined += 1;
                match stream.is_pending(id) {
                    true if keeps_pending => {
                        has_gap = true;
                        continue;
                    }
                    true => id.put(&mut plan.pending),
                    false => {}
                }
                count += 1;
                if has_gap { id.put(&mut plan.scattered) } else { plan.prefix_len += 1 }
            }
            if is_final {
                break;
            }
        }
        plan
    }
}

#[derive(Default)]
struct Plan {
    examined: usize,
    /// The number of consecutive entries to trim from the start.
    prefix_len: usize,
    /// Packed ids of entries to delete that follow a retained entry.
    scattered: Vec<u8>,
    /// Packed ids to remove from pending lists.
    pending: Vec<u8>,
}
