//! The TOPK commands, with the replies and errors of Redis 8.

use std::cmp::Reverse;

use super::heavy_keeper;
use crate::command::call::Call;
use crate::error::CommandResult;
use crate::limits::{SKETCH_DEPTH_MAX, TOP_K_MAX};
use crate::rng::Rng;
use crate::types::sketch::top_k::{KIND, is_decay};
use crate::types::sketch::{double, reply_pairs, require, require_arity, within};

const BAD_DECAY: &str = "TopK: invalid decay value. must be '<= 1' & '> 0'";
/// The spaces are in Redis's text.
const BAD_INCREMENT: &str = concat!(
    "TopK: increment must be an integer greater or equal to 0",
    "                            and smaller or equal to 100,000"
);

pub(crate) fn reserve(call: &mut Call<'_, '_>) -> CommandResult {
    let args = call.args;
    require_arity(matches!(args.len(), 3 | 6), "topk.reserve")?;
    require(call.space.peek(args.at(1)).is_none(), "TopK: key already exists")?;
    let k = within(args.at(2), 1..1 << 32, "TopK: invalid k")?;
    let width = within(args.get(3).unwrap_or(b"8"), 1..1 << 32, "TopK: invalid width")?;
    let depth = within(args.get(4).unwrap_or(b"7"), 1..1 << 32, "TopK: invalid depth")?;
    let decay = double(args.get(5).unwrap_or(b"0.9"), BAD_DECAY)?;
    require(is_decay(decay), BAD_DECAY)?;
    KIND.check_limit("k", k, TOP_K_MAX)?;
    KIND.check_limit("the depth", depth, SKETCH_DEPTH_MAX)?;
    KIND.create(call, [k, width, depth, decay.to_bits(), 0, 0, 0, 0])
}

pub(crate) fn add(call: &mut Call<'_, '_>) -> CommandResult {
    add_items(call, call.args.iter_from(2).map(|item| (item, &b"1"[..])))
}

pub(crate) fn incrby(call: &mut Call<'_, '_>) -> CommandResult {
    require_arity(call.args.len().is_multiple_of(2), "topk.incrby")?;
    add_items(call, call.args.iter_from(2).zip(call.args.iter_from(3)).step_by(2))
}

fn add_items<'a>(
    call: &mut Call<'_, '_>,
    items: impl ExactSizeIterator<Item = (&'a [u8], &'a [u8])>,
) -> CommandResult {
    let mut rng = Rng::new(call.rng.next_u64());
    KIND.change(call, None, |draft, reply| {
        reply.array(items.len());
        for (item, increment) in items {
            let increment = within(increment, ..=100_000, BAD_INCREMENT)? as u32;
            reply.bulk_or_null(heavy_keeper::add(draft, &mut rng, item, increment)?.as_deref());
        }
        Ok(())
    })
}

pub(crate) fn query(call: &mut Call<'_, '_>) -> CommandResult {
    let mut items = call.args.iter_from(2);
    KIND.read(call, |draft, reply| {
        reply.array(items.len());
        items.try_for_each(|item| {
            heavy_keeper::find(draft, item).map(|it| reply.boolean(it.is_some()))
        })
    })
}

pub(crate) fn count(call: &mut Call<'_, '_>) -> CommandResult {
    let mut items = call.args.iter_from(2);
    KIND.read(call, |draft, reply| {
        reply.array(items.len());
        items.try_for_each(|item| {
            heavy_keeper::count(draft, item).map(|it| reply.integer(it.into()))
        })
    })
}

/// As in Redis, any prefix of WITHCOUNT is accepted.
pub(crate) fn list(call: &mut Call<'_, '_>) -> CommandResult {
    require_arity(call.args.len() <= 3, "topk.list")?;
    let option = call.args.get(2);
    let is_prefix = |word: &[u8]| b"withcount"[..word.len().min(9)].eq_ignore_ascii_case(word);
    require(option.is_none_or(is_prefix), "WITHCOUNT keyword expected")?;
    KIND.read(call, |draft, reply| {
        let mut entries = heavy_keeper::heap(draft)?;
        entries.retain(|entry| entry.count > 0);
        entries.sort_by_key(|entry| Reverse(entry.count));
        reply.array(entries.len() * if option.is_some() { 2 } else { 1 });
        for entry in entries {
            reply.bulk(&heavy_keeper::name(draft, entry)?);
            if option.is_some() {
                reply.integer(entry.count.into());
            }
        }
        Ok(())
    })
}

pub(crate) fn info(call: &mut Call<'_, '_>) -> CommandResult {
    let [k, width, depth, decay, ..] = KIND.existing(&mut call.space, call.args.at(1))?.fields;
    call.reply.map(4);
    reply_pairs(&mut call.reply, &[("k", k), ("width", width), ("depth", depth)]);
    call.reply.simple("decay");
    call.reply.double(f64::from_bits(decay));
    Ok(())
}
