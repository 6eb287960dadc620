//! The commands that look up elements of an array, or describe it.

use super::{Meter, array_of, parse_index, parse_limit, parse_range, write_element, write_pair};
use crate::command::call::Call;
use crate::error::{CommandError, CommandResult, NO_SUCH_KEY, SYNTAX, wrong_arity};
use crate::limits::ARRAY_STEPS_PER_ELEMENT;
use crate::number::parse_i64;
use crate::reply::Reply;
use crate::types::array::Array;
use crate::types::array::data::INDEX_MAX;

/// As in Redis. A reply has a null for each hole, so the data does not bound it.
const RANGE_LEN_MAX: u64 = 1_000_000;

/// The defaults by which Redis lays an array out.
const SLICE_LEN: u64 = 4096;
const SLICES_PER_BLOCK: u64 = 2048;
const SPARSE_SLICE_CAPACITIES: [u64; 3] = [4, 8, 10];
const BLOCKS_CAPACITY_MIN: u64 = 4;

/// The slices that Redis has for an array once it has loaded it. ARINFO reports them, since
/// Quoring's own pages depend on the history of a replica.
#[derive(Default)]
struct Slices {
    block_count: u64,
    dense_count: u64,
    dense_capacity: u64,
    dense_elements: u64,
    sparse_count: u64,
    sparse_capacity: u64,
}

pub(crate) fn get(call: &mut Call<'_, '_>) -> CommandResult {
    let Call { args, space, reply, bound, .. } = call;
    let array = array_of(space, *args)?;
    let mut meter = Meter::new(bound);
    write_at(reply, array, parse_index(args.at(2))?, &mut meter);
    meter.finish()
}

pub(crate) fn get_many(call: &mut Call<'_, '_>) -> CommandResult {
    let Call { args, space, reply, bound, .. } = call;
    let array = array_of(space, *args)?;
    let mut meter = Meter::new(bound);
    reply.array(args.len() - 2);
    for text in args.iter_from(2) {
        write_at(reply, array, parse_index(text)?, &mut meter);
    }
    meter.finish()
}

pub(crate) fn get_range(call: &mut Call<'_, '_>) -> CommandResult {
    let Call { args, space, reply, bound, .. } = call;
    let (from, to) = parse_range(*args)?;
    let array = array_of(space, *args)?;
    let len = from.abs_diff(to) + 1;
    if len > RANGE_LEN_MAX {
        let text = format!("ERR range exceeds maximum of {RANGE_LEN_MAX} items");
        return Err(CommandError::from_text(text));
    }
    let mut meter = Meter::new(bound);
    reply.array(len as usize);
    write_range(reply, array, (from, to), &mut meter);
    meter.finish()
}

pub(crate) fn scan(call: &mut Call<'_, '_>) -> CommandResult {
    let Call { args, space, reply, bound, .. } = call;
    let range = parse_range(*args)?;
    let limit = match args.len() {
        4 => usize::MAX,
        6 if args.is(4, "limit") => parse_limit(args.at(5))?,
        6 => return Err(SYNTAX),
        _ => return Err(wrong_arity("arscan")),
    };
    let (array, mut meter) = (array_of(space, *args)?, Meter::new(bound));
    let (later, mut len) = (reply.array_later(), 0);
    if let Some(array) = array {
        array.scan(range, |index, element| {
            if !(meter.spend(2) && meter.spend_on(element)) {
                return false;
            }
            write_pair(reply, index, element);
            len += 1;
            len < limit
        });
    }
    reply.finish_array(later, len);
    meter.finish()
}

/// The positions go back from the cursor, and continue at the end of the array.
pub(crate) fn last_items(call: &mut Call<'_, '_>) -> CommandResult {
    let Call { args, space, reply, bound, .. } = call;
    let wanted = parse_i64(args.at(2)).ok_or(CommandError::new("ERR invalid COUNT"))?;
    let is_newest_first = match args.len() {
        _ if wanted <= 0 => false,
        3 => false,
        4 if args.is(3, "rev") => true,
        4 => return Err(SYNTAX),
        _ => return Err(wrong_arity("arlastitems")),
    };
    let Some(array) = (if wanted > 0 { array_of(space, *args)? } else { None }) else {
        reply.array(0);
        return Ok(());
    };
    let (count, len) = (array.count().min(wanted as u64), array.len());
    let newest = array.cursor.checked_sub(1).unwrap_or(len - 1);
    let newer_count = count.min(newest + 1);
    let older = (count > newer_count).then(|| (len - (count - newer_count), len - 1));
    let mut ranges = [older, Some((newest + 1 - newer_count, newest))];
    if is_newest_first {
        ranges = [ranges[1], ranges[0]].map(|range| range.map(|(first, last)| (last, first)));
    }
    let mut meter = Meter::new(bound);
    reply.array(count as usize);
    ranges.into_iter().flatten().for_each(|it| write_range(reply, Some(array), it, &mut meter));
    meter.finish()
}

pub(crate) fn len(call: &mut Call<'_, '_>) -> CommandResult {
    call.reply.unsigned(array_of(&mut call.space, call.args)?.map_or(0, Array::len));
    Ok(())
}

pub(crate) fn count(call: &mut Call<'_, '_>) -> CommandResult {
    call.reply.unsigned(array_of(&mut call.space, call.args)?.map_or(0, Array::count));
    Ok(())
}

pub(crate) fn next(call: &mut Call<'_, '_>) -> CommandResult {
    match array_of(&mut call.space, call.args)?.map_or(0, |array| array.cursor) {
        cursor @ ..=INDEX_MAX => call.reply.unsigned(cursor),
        _ => call.reply.null(),
    }
    Ok(())
}

pub(crate) fn info(call: &mut Call<'_, '_>) -> CommandResult {
    let Call { args, space, reply, bound, .. } = call;
    let is_full = args.len() > 2;
    if is_full && !(args.len() == 3 && args.is(2, "full")) {
        return Err(SYNTAX);
    }
    let array = array_of(space, *args)?.ok_or(NO_SUCH_KEY)?;
    let slices = Slices::of(array, Meter::new(bound))?;
    let last_slice = (array.len() - 1) / SLICE_LEN;
    let (directory_size, block_count) = match last_slice < SLICES_PER_BLOCK {
        true => (last_slice + 1, 0),
        false => (slices.block_count.max(BLOCKS_CAPACITY_MIN), slices.block_count),
    };
    let counts = [
        ("count", array.count()),
        ("len", array.len()),
        ("next-insert-index", if array.cursor > INDEX_MAX { 0 } else { array.cursor }),
        ("slices", slices.dense_count + slices.sparse_count),
        ("directory-size", directory_size.next_power_of_two()),
        ("super-dir-entries", block_count),
        ("slice-size", SLICE_LEN),
        ("dense-slices", slices.dense_count),
        ("sparse-slices", slices.sparse_count),
    ];
    let ratios = [
        ("avg-dense-size", slices.dense_capacity, slices.dense_count),
        ("avg-dense-fill", slices.dense_elements, slices.dense_capacity),
        ("avg-sparse-size", slices.sparse_capacity, slices.sparse_count),
    ];
    let (counts, ratios) =
        if is_full { (&counts[..], &ratios[..]) } else { (&counts[..7], &[][..]) };
    reply.map(counts.len() + ratios.len());
    for (name, count) in counts {
        reply.bulk(name.as_bytes());
        reply.unsigned(*count);
    }
    for (name, sum, count) in ratios {
        reply.bulk(name.as_bytes());
        reply.double(*sum as f64 / (*count).max(1) as f64);
    }
    Ok(())
}

impl Slices {
    fn of(array: &Array, mut meter: Meter<'_>) -> Result<Slices, CommandError> {
        let (mut slices, mut block) = (Slices::default(), None);
        let mut next = array.first_in((0, INDEX_MAX));
        while let Some(first) = next.filter(|_| meter.spend(ARRAY_STEPS_PER_ELEMENT)) {
            let end = (first | (SLICE_LEN - 1)).min(INDEX_MAX);
            let mut count = 0;
            array.scan_parts(first, end, |_, part_count| {
                count += part_count;
                meter.spend(1)
            });
            if let Some(capacity) = SPARSE_SLICE_CAPACITIES.iter().find(|it| **it >= count) {
                slices.sparse_count += 1;
                slices.sparse_capacity += capacity;
            } else {
                let last = array.first_in((end, first)).unwrap_or(first);
                slices.dense_count += 1;
                slices.dense_capacity += (last - first + 1).next_power_of_two();
                slices.dense_elements += count;
            }
            let own_block = first / SLICE_LEN / SLICES_PER_BLOCK;
            slices.block_count += u64::from(block.replace(own_block) != Some(own_block));
            next = (end < INDEX_MAX).then(|| array.first_in((end + 1, INDEX_MAX))).flatten();
        }
        meter.finish().map(|()| slices)
    }
}

#[inline]
fn write_at(reply: &mut Reply<'_>, array: Option<&Array>, index: u64, meter: &mut Meter<'_>) {
    let element = array.and_then(|array| array.get(index));
    if element.is_none_or(|element| meter.spend_on(element)) {
        write_element(reply, element);
    }
}

/// Writes an element or a null for each index of a range, in its direction.
fn write_range(
    reply: &mut Reply<'_>,
    array: Option<&Array>,
    (from, to): (u64, u64),
    meter: &mut Meter<'_>,
) {
    let len = from.abs_diff(to) + 1;
    if !meter.spend(len as usize) {
        return;
    }
    let mut written = 0;
    if let Some(array) = array {
        array.scan((from, to), |index, element| {
            if !meter.spend_on(element) {
                return false;
            }
            (written..index.abs_diff(from)).for_each(|_| reply.null());
            write_element(reply, Some(element));
            written = index.abs_diff(from) + 1;
            true
        });
    }
    (written..len).for_each(|_| reply.null());
}
