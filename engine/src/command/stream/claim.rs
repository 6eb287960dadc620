//! XCLAIM and XAUTOCLAIM: pending entries pass to another consumer.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::consume::{Batch, next_count};
use super::parse::{self, Options};
use super::{error_with, no_key_or_group, update, write};
use crate::args::Args;
use crate::command::call::Call;
use crate::error::{CommandError, CommandResult, SYNTAX};
use crate::keyspace::Missing;
use crate::number::parse_i64;
use crate::reply::Reply;
use crate::value::stream::{Delivery, Edit, Id, Pending, StreamEntry};

/// XAUTOCLAIM's default and maximum COUNT, and the pending entries scanned per unit of COUNT.
const COUNT_DEFAULT: usize = 100;
const COUNT_MAX: i64 = i64::MAX / 16;
const SCANNED_PER_COUNT: usize = 10;

#[derive(Default)]
struct Claim {
    idle_ms_min: i64,
    /// The time of delivery that claimed entries get.
    at_ms: i64,
    retry_count: Option<u64>,
    force: bool,
    just_id: bool,
    last_id: Id,
}

impl Claim {
    /// Writes an entry that was delivered `count` times before. Returns its new state.
    fn claim_entry(&self, entry: StreamEntry<'_>, count: u64, reply: &mut Reply<'_>) -> Delivery {
        if self.just_id {
            write::id(reply, entry.id)
        } else {
            write::entry(reply, entry)
        }
        let count =
            self.retry_count.unwrap_or(if self.just_id { count } else { next_count(count) });
        Delivery { id: entry.id, at_ms: self.at_ms, count }
    }
}

pub fn xclaim(call: &mut Call<'_, '_>) -> CommandResult {
    let settings = call.space.settings;
    let args = call.args;
    let now_ms = call.space.now_ms();
    let reply = &mut call.reply;
    let found = update(&mut call.space, args.at(1), Missing::Skip, |stream| {
        let group = stream.group(args.at(2)).ok_or_else(|| no_key_or_group(args))?;
        let (claim, ids) = parse_claim(args, now_ms)?;
        let mut batch = Batch::new(args.at(2), args.at(3), now_ms);
        // An id may be named twice. The second claim sees the first.
        let (mut claimed, owner) = (BTreeMap::new(), Arc::<[u8]>::from(args.at(3)));
        let (head, mut len) = (reply.array_later(), 0);
        for id in ids {
            let before = claimed.get(&id).or(group.pending(id));
            let (entry, count) = match (stream.get(id), before) {
                _ if !batch.has_room(stream, reply) => break,
                (Some(entry), Some(it)) if it.is_idle(claim.idle_ms_min, now_ms) => {
                    (entry, it.delivery.count)
                }
                (Some(entry), None) if claim.force => (entry, 1),
                (None, Some(_)) => {
                    batch.drop_pending(id);
                    continue;
                }
                _ => continue,
            };
            let position = reply.position();
            let delivery = claim.claim_entry(entry, count, reply);
            settings.check_growth(position, reply.position())?;
            claimed.insert(id, Pending { delivery, consumer: Some(owner.clone()) });
            batch.deliver(delivery);
            len += 1;
        }
        reply.finish_array(head, len);
        if claim.last_id > group.last_id {
            let (last_id, entries_read) = (claim.last_id, group.entries_read);
            stream.edit(Edit::SetGroup { group: args.at(2), last_id, entries_read });
        }
        batch.finish(stream, true);
        Ok(())
    })?;
    found.ok_or_else(|| no_key_or_group(args))
}

fn parse_claim(args: Args<'_>, now_ms: i64) -> Result<(Claim, Vec<Id>), CommandError> {
    let mut options = Options::new(args, 4);
    let idle_ms_min = options.integer_or("ERR Invalid min-idle-time argument for XCLAIM")?;
    let mut claim = Claim { idle_ms_min, at_ms: now_ms, ..Claim::default() };
    let ids: Vec<Id> = args.iter_from(options.at).map_while(|word| parse::id(word).ok()).collect();
    options.at += ids.len();
    while options.left() > 0 {
        if options.accept("force", 0) {
            claim.force = true;
        } else if options.accept("justid", 0) {
            claim.just_id = true;
        } else if options.accept("idle", 1) {
            let idle_ms = options.integer_or("ERR Invalid IDLE option argument for XCLAIM")?;
            claim.at_ms = now_ms.saturating_sub(idle_ms);
        } else if options.accept("time", 1) {
            claim.at_ms = options.integer_or("ERR Invalid TIME option argument for XCLAIM")?;
        } else if options.accept("retrycount", 1) {
            let count = options.integer_or("ERR Invalid RETRYCOUNT option argument for XCLAIM")?;
            claim.retry_count = u64::try_from(count).ok();
        } else if options.accept("lastid", 1) {
            claim.last_id = parse::id(options.word())?;
        } else {
            return Err(error_with("ERR Unrecognized XCLAIM option '{}'", &[options.word()]));
        }
    }
    if !(0..=now_ms).contains(&claim.at_ms) {
        claim.at_ms = now_ms;
    }
    Ok((claim, ids))
}

pub fn xautoclaim(call: &mut Call<'_, '_>) -> CommandResult {
    let settings = call.space.settings;
    let args = call.args;
    let now_ms = call.space.now_ms();
    let reply = &mut call.reply;
    let (claim, start, mut count) = parse_autoclaim(args, now_ms)?;
    let found = update(&mut call.space, args.at(1), Missing::Skip, |stream| {
        let group = stream.group(args.at(2)).ok_or_else(|| no_key_or_group(args))?;
        let mut batch = Batch::new(args.at(2), args.at(3), now_ms);
        call.bound.admit(count.min(group.pending_count()))?;
        let scanned_max = count * SCANNED_PER_COUNT;
        let mut cursor = Id::ZERO;
        let mut len = 0;
        reply.array(3);
        let head = reply.position();
        for (scanned, pending) in group.pending_from(start).enumerate() {
            let before = pending.delivery;
            if count == 0 || scanned == scanned_max || !batch.has_room(stream, reply) {
                cursor = before.id;
                break;
            }
            match stream.get(before.id) {
                None => batch.drop_pending(before.id),
                Some(_) if !pending.is_idle(claim.idle_ms_min, now_ms) => continue,
                Some(entry) => {
                    let position = reply.position();
                    batch.deliver(claim.claim_entry(entry, before.count, reply));
                    settings.check_growth(position, reply.position())?;
                    len += 1;
                }
            }
            count -= 1;
        }
        reply.insert_at(head, |reply| {
            write::id(reply, cursor);
            reply.array(len);
        });
        write::array(reply, batch.dropped().iter(), write::id);
        batch.finish(stream, true);
        Ok(())
    })?;
    found.ok_or_else(|| no_key_or_group(args))
}

fn parse_autoclaim(args: Args<'_>, now_ms: i64) -> Result<(Claim, Id, usize), CommandError> {
    let mut options = Options::new(args, 4);
    let idle_ms_min = options.integer_or("ERR Invalid min-idle-time argument for XAUTOCLAIM")?;
    let mut claim = Claim { idle_ms_min, at_ms: now_ms, ..Claim::default() };
    let (start, mut count) = (parse::start(options.word())?, COUNT_DEFAULT);
    while options.left() > 0 {
        if options.accept("count", 1) {
            let given = parse_i64(options.word()).filter(|count| (1..=COUNT_MAX).contains(count));
            count = given.ok_or(CommandError::new("ERR COUNT must be > 0"))? as usize;
        } else if options.accept("justid", 0) {
            claim.just_id = true;
        } else {
            return Err(SYNTAX);
        }
    }
    Ok((claim, start, count))
}
