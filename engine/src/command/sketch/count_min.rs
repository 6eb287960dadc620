//! The CMS commands, with the replies and errors of Redis 8.8, and the further arguments of 8.12.

use super::draft::{Draft, STEP_BYTES};
use crate::args::Args;
use crate::command::call::Call;
use crate::error::{CommandError, CommandResult};
use crate::limits::SKETCH_DEPTH_MAX;
use crate::types::sketch::count_min::{COUNTER_BYTES, KIND, TOTAL, encode_counters};
use crate::types::sketch::{
    PAGE_BYTES, Sketch, double, integer, positions, reply_pairs, require, require_arity, within,
};

pub(crate) fn initbydim(call: &mut Call<'_, '_>) -> CommandResult {
    check_new(call, "cms.initbydim")?;
    let width = within(call.args.at(2), 1.., "CMS: invalid width")?;
    create(call, width, within(call.args.at(3), 1.., "CMS: invalid depth")?)
}

pub(crate) fn initbyprob(call: &mut Call<'_, '_>) -> CommandResult {
    check_new(call, "cms.initbyprob")?;
    let fraction = |at, error| {
        let value = double(call.args.at(at), error)?;
        require(value > 0.0 && value < 1.0, error).map(|()| value)
    };
    let width = 2.0 / fraction(2, "CMS: invalid overestimation value")?;
    // Only sketches of equal depth can be merged, so this rounds as Redis does.
    let depth = (fraction(3, "CMS: invalid prob value")? as f32).log10() / 0.5_f32.log10();
    create(call, width.ceil() as u64, depth.ceil() as u64)
}

fn check_new(call: &mut Call<'_, '_>, command: &str) -> CommandResult {
    require_arity(matches!(call.args.len(), 4 | 6), command)?;
    require(call.space.peek(call.args.at(1)).is_none(), "CMS: key already exists")?;
    let Some(size) = call.args.get(5) else { return Ok(()) };
    require(call.args.is(4, "cell_size"), "CMS: unknown argument")?;
    require(size != b"8", "CMS: CELL_SIZE 8 is not supported: counters have 4 bytes")?;
    require(matches!(size, b"1" | b"2" | b"4"), "CMS: CELL_SIZE must be 1, 2, 4 or 8")
}

fn create(call: &mut Call<'_, '_>, width: u64, depth: u64) -> CommandResult {
    require((1..1 << 63).contains(&width.saturating_mul(depth)), "CMS: invalid init arguments")?;
    KIND.check_limit("the depth", depth, SKETCH_DEPTH_MAX)?;
    KIND.create(call, [width, depth, 0, 0, 0, 0, 0, 0])
}

/// Counters saturate. The reply for an item whose counters all did is an error.
pub(crate) fn incrby(call: &mut Call<'_, '_>) -> CommandResult {
    let args = call.args;
    require_arity(args.len().is_multiple_of(2), "cms.incrby")?;
    KIND.change(call, None, |draft, reply| {
        reply.array(args.len() / 2 - 1);
        for at in (2..args.len()).step_by(2) {
            let increment = integer(args.at(at + 1), "CMS: Cannot parse number")?;
            require(increment != i64::MIN, "CMS: invalid increment")?;
            if increment < 0 && -increment > add(draft, args.at(at), 0)?.into() {
                reply.error("CMS: INCRBY underflow");
                continue;
            }
            draft.fields[TOTAL] = draft.fields[TOTAL].wrapping_add(increment as u64);
            match add(draft, args.at(at), increment)? {
                u32::MAX => reply.error("CMS: INCRBY overflow"),
                count => reply.integer(count.into()),
            }
        }
        Ok(())
    })
}

pub(crate) fn query(call: &mut Call<'_, '_>) -> CommandResult {
    let mut items = call.args.iter_from(2);
    KIND.read(call, |draft, reply| {
        reply.array(items.len());
        items.try_for_each(|item| add(draft, item, 0).map(|count| reply.integer(count.into())))
    })
}

/// Returns the item's new estimate.
fn add(draft: &mut Draft<'_>, item: &[u8], increment: i64) -> Result<u32, CommandError> {
    let [width, depth, ..] = draft.fields;
    draft.spend(depth as usize * (1 + item.len() / STEP_BYTES))?;
    Ok(positions(item, width, depth).fold(u32::MAX, |least, at| {
        let old = u32::from_le_bytes(draft.get(at * COUNTER_BYTES));
        let count = increment.saturating_add(old.into()).try_into().unwrap_or(u32::MAX);
        if count != old {
            draft.set(at * COUNTER_BYTES, &count.to_le_bytes());
        }
        least.min(count)
    }))
}

pub(crate) fn merge(call: &mut Call<'_, '_>) -> CommandResult {
    const OVERFLOW: CommandError = CommandError::new("CMS: MERGE overflow");
    let (weights, mut sources) = (parse_weights(call.args)?, Vec::new());
    call.bound.admit(weights.len())?;
    let fields = KIND.existing(&mut call.space, call.args.at(1))?.fields;
    for (key, weight) in call.args.iter_from(3).zip(weights) {
        let source = KIND.existing(&mut call.space, key)?;
        require(source.fields[..TOTAL] == fields[..TOTAL], "CMS: width/depth is not equal")?;
        sources.push((source.clone(), weight));
    }
    call.reply.ok();
    KIND.change(call, None, move |draft, _| {
        let total = sources.iter().try_fold(0_i64, |sum, (source, weight)| {
            let product = i128::from(source.fields[TOTAL]) * i128::from(*weight);
            sum.checked_add(product.try_into().ok()?)
        });
        draft.fields[TOTAL] = total.and_then(|it| it.try_into().ok()).ok_or(OVERFLOW)?;
        for offset in (0..draft.base.cells.len()).step_by(PAGE_BYTES) {
            let len = PAGE_BYTES.min(draft.base.cells.len() - offset);
            draft.spend((1 + sources.len()) * len.div_ceil(STEP_BYTES))?;
            let page = sum_page(&sources, offset / PAGE_BYTES, len).ok_or(OVERFLOW)?;
            if page != draft.bytes(offset, len) {
                draft.set_final(offset, &page);
            }
        }
        Ok(())
    })
}

fn parse_weights(args: Args<'_>) -> Result<Vec<i64>, CommandError> {
    integer(args.at(2), "CMS: invalid numkeys")?;
    let count = within(args.at(2), 1.., "CMS: Number of keys must be positive")? as usize;
    let Some(at) = (3..args.len()).find(|at| args.is(*at, "weights")) else {
        return require(args.len() - 3 == count, "CMS: wrong number of keys")
            .map(|()| vec![1; count]);
    };
    require([at - 3, args.len() - at - 1] == [count; 2], "CMS: wrong number of keys/weights")?;
    args.iter_from(at + 1).map(|word| integer(word, "CMS: invalid weight value")).collect()
}

/// The weighted sums of the counters in a page of `len` bytes. `None` if one is out of range.
fn sum_page(sources: &[(Sketch, i64)], number: usize, len: usize) -> Option<Vec<u8>> {
    let mut sums = vec![0_i64; len / COUNTER_BYTES];
    for (source, weight) in sources {
        let (counters, _) = source.cells.page(number).unwrap_or_default().as_chunks();
        for (sum, counter) in sums.iter_mut().zip(counters) {
            *sum = sum.checked_add(weight.checked_mul(u32::from_le_bytes(*counter).into())?)?;
        }
    }
    encode_counters(sums.into_iter())
}

pub(crate) fn info(call: &mut Call<'_, '_>) -> CommandResult {
    let [width, depth, total, ..] = KIND.existing(&mut call.space, call.args.at(1))?.fields;
    call.reply.map(3);
    reply_pairs(&mut call.reply, &[("width", width), ("depth", depth), ("count", total)]);
    Ok(())
}
