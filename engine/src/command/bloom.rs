//! The BF commands, with the replies and errors of Redis 8.

use std::ops::RangeInclusive;

use crate::args::Args;
use crate::codec::put_varint;
use crate::command::call::Call;
use crate::error::{CommandError, CommandResult, wrong_arity};
use crate::keyspace::editor::Editor;
use crate::keyspace::{Missing, Space};
use crate::limits::{BLOOM_BYTES_MAX, BLOOM_PAGE_BYTES, STRING_ELEMENT_BYTES};
use crate::number::{parse_f64, parse_i64};
use crate::settings::Settings;
use crate::types::Extension;
use crate::types::bloom::encoding::{self, ADD, CREATE, GROW};
use crate::types::bloom::filter::{
    EXACT_SIZE, Filter, HASH_64, ItemHash, Layer, NON_SCALING, Shape,
};
use crate::types::bloom::{FULL, TYPE};

const NOT_FOUND: CommandError = CommandError::new("ERR not found");
const BAD_DATA: CommandError = CommandError::new("ERR received bad data");

const CAPACITIES: RangeInclusive<i64> = 1..=1 << 30;
const EXPANSIONS: RangeInclusive<i64> = 0..=32_768;
/// Higher error rates are lowered to this one.
const ERROR_RATE_MAX: f64 = 0.25;

/// The parameters of a new filter.
#[derive(Clone, Copy)]
struct Options {
    error_rate: f64,
    capacity: i64,
    expansion: i64,
    scales: bool,
}

const DEFAULTS: Options = Options { error_rate: 0.01, capacity: 100, expansion: 2, scales: true };

pub(super) fn reserve(call: &mut Call<'_, '_>) -> CommandResult {
    let (key, options) = (call.args.at(1), parse_reserve(call.args)?);
    require(call.space.peek_extension(key, &TYPE)?.is_none(), "ERR item exists")?;
    let filter = options.filter(call.space.settings)?;
    create(&mut call.space, key, filter)?;
    call.reply.ok();
    Ok(())
}

/// As in Redis, unknown options are ignored.
fn parse_reserve(args: Args<'_>) -> Result<Options, CommandError> {
    if args.len() > 7 {
        return Err(wrong_arity("bf.reserve"));
    }
    let error_rate = parse_f64(args.at(2)).ok_or(CommandError::new("ERR bad error rate"))?;
    require(is_rate(&error_rate), "ERR error rate must be in the range (0.000000, 1.000000)")?;
    let capacity = integer(args.at(3), "ERR bad capacity")?;
    require(CAPACITIES.contains(&capacity), "ERR capacity must be in the range [1, 1073741824]")?;
    let position = |option| (4..args.len()).find(|at| args.is(*at, option));
    let (scales, mut expansion) = (position("nonscaling").is_none(), DEFAULTS.expansion);
    if let Some(at) = position("expansion") {
        require(at + 1 < args.len(), "ERR no expansion")?;
        expansion = integer(args.at(at + 1), "ERR bad expansion")?;
        require(scales || expansion == 0, "Nonscaling filters cannot expand")?;
        require(EXPANSIONS.contains(&expansion), "ERR expansion must be in the range [0, 32768]")?;
    }
    Ok(Options { error_rate, capacity, expansion, scales })
}

pub(super) fn add(call: &mut Call<'_, '_>) -> CommandResult {
    add_items(call, 2, Some(DEFAULTS))?.1
}

pub(crate) fn madd(call: &mut Call<'_, '_>) -> CommandResult {
    add_many(call, 2, Some(DEFAULTS))
}

/// As in Redis, the first letters of an option identify it.
pub(super) fn insert(call: &mut Call<'_, '_>) -> CommandResult {
    let mut options = DEFAULTS;
    let mut creates = true;
    let mut words = call.args.iter_from(2);
    let mut next = || words.next().ok_or_else(|| wrong_arity("bf.insert"));
    let within = |word, range: RangeInclusive<i64>, error| {
        parse_i64(word).filter(|it| range.contains(it)).ok_or(CommandError::new(error))
    };
    loop {
        let word = next()?;
        match [0, 1, 2].map(|at| word.get(at).map_or(0, u8::to_ascii_lowercase)) {
            [b'i', ..] => break,
            [b'e', b'r', _] => {
                let rate = parse_f64(next()?).filter(is_rate);
                options.error_rate = rate.ok_or(CommandError::new("Bad error rate"))?;
            }
            [b'e', ..] => options.expansion = within(next()?, EXPANSIONS, "Bad expansion")?,
            [b'c', ..] => options.capacity = within(next()?, CAPACITIES, "Bad capacity")?,
            [b'n', _, b'c'] => creates = false,
            [b'n', ..] => options.scales = false,
            _ => return Err(CommandError::new("Unknown argument received")),
        }
    }
    match words.len() {
        0 => Err(wrong_arity("bf.insert")),
        count => add_many(call, call.args.len() - count, creates.then_some(options)),
    }
}

/// The array ends with the error of the first item that does not fit.
fn add_many(call: &mut Call<'_, '_>, first: usize, options: Option<Options>) -> CommandResult {
    let array = call.reply.array_later();
    let (count, outcome) = add_items(call, first, options)?;
    if let Err(CommandError(text)) = &outcome {
        call.reply.error(text);
    }
    call.reply.finish_array(array, count + usize::from(outcome.is_err()));
    Ok(())
}

/// Adds the arguments from `first` on, and replies for each. A missing filter is created if there
/// are `options`. Returns the number of replies, and the error that ended them.
fn add_items(
    call: &mut Call<'_, '_>,
    first: usize,
    options: Option<Options>,
) -> Result<(usize, CommandResult), CommandError> {
    let Call { args, space, reply, bound, .. } = call;
    let key = args.at(1);
    let mut items = args.iter_from(first);
    let settings = space.settings;
    let missing = if options.is_some() { Missing::Create } else { Missing::Skip };
    let added = space.edit_extension(key, &TYPE, missing, |editor| {
        let new =
            options.filter(|_| editor.is_blank()).map(|it| it.filter(settings)).transpose()?;
        let filter = new.as_ref().unwrap_or_else(|| Filter::of(editor));
        bound.admit(work(filter, items.len()) + pages_written(filter, items.len()))?;
        if let Some(filter) = new {
            store(editor, filter);
        }
        let (mut count, mut edit) = (0, Vec::with_capacity(64));
        let outcome = items.try_for_each(|item| {
            reply.boolean(add_item(editor, settings, item, &mut edit)?);
            count += 1;
            Ok(())
        });
        Ok((count, outcome))
    });
    added?.ok_or(NOT_FOUND)
}

/// Returns whether the item is new. `edit` is a buffer.
fn add_item(
    editor: &mut Editor<'_, '_>,
    settings: &Settings,
    item: &[u8],
    edit: &mut Vec<u8>,
) -> Result<bool, CommandError> {
    /// An upper bound on the log bytes of a new layer, and of each bit position.
    const GROW_BYTES: usize = 64;
    const BIT_BYTES: usize = 5;
    let (filter, hash) = (Filter::of(editor), ItemHash::of(item));
    if filter.contains(hash) {
        return Ok(false);
    }
    let next = filter.last().shape.is_full().then(|| filter.next_shape());
    let hashes = next.unwrap_or(filter.last().shape).hashes;
    if let Some(shape) = &next {
        require(filter.scales(), FULL)?;
        check_layer(settings, filter, shape, "ERR problem inserting into filter")?;
    }
    editor.check_room(GROW_BYTES + BIT_BYTES * hashes as usize)?;
    if let Some(shape) = &next {
        *edit = vec![GROW];
        encoding::put_shape(edit, shape);
        editor.edit(edit);
    }
    edit.clear();
    edit.push(ADD);
    Filter::of(editor).last().unset_bits(hash).for_each(|bit| put_varint(edit, bit));
    editor.edit(edit);
    Ok(true)
}

/// As in Redis, a key of another type contains nothing.
pub(super) fn exists(call: &mut Call<'_, '_>) -> CommandResult {
    let filter = call.space.extension(call.args.at(1), &TYPE).ok().flatten().map(Filter::of);
    call.bound.admit(filter.map_or(0, |filter| work(filter, call.args.len() - 2)))?;
    for item in call.args.iter_from(2) {
        call.reply.boolean(filter.is_some_and(|filter| filter.contains(ItemHash::of(item))));
    }
    Ok(())
}

pub(crate) fn mexists(call: &mut Call<'_, '_>) -> CommandResult {
    call.reply.array(call.args.len() - 2);
    exists(call)
}

pub(crate) fn card(call: &mut Call<'_, '_>) -> CommandResult {
    let filter = call.space.extension(call.args.at(1), &TYPE)?.map(Filter::of);
    call.reply.integer(filter.map_or(0, |filter| filter.sum(|shape| shape.items)) as i64);
    Ok(())
}

pub(super) fn info(call: &mut Call<'_, '_>) -> CommandResult {
    /// The overhead that Redis includes in the size.
    const FILTER_BYTES: u64 = 32;
    const LAYER_BYTES: u64 = 64;
    let Call { args, space, reply, .. } = call;
    if args.len() > 3 {
        return Err(wrong_arity("bf.info"));
    }
    let filter = existing(space, args.at(1))?;
    let mut fields = vec![
        ("capacity", "Capacity", Some(filter.sum(|shape| shape.capacity))),
        ("size", "Size", Some(FILTER_BYTES + filter.sum(|shape| LAYER_BYTES + shape.bytes()))),
        ("filters", "Number of filters", Some(filter.layers.len() as u64)),
        ("items", "Number of items inserted", Some(filter.sum(|shape| shape.items))),
        ("expansion", "Expansion rate", filter.scales().then_some(filter.expansion.into())),
    ];
    fields.retain(|(option, ..)| args.len() == 2 || args.is(2, option));
    require(!fields.is_empty(), "Invalid information value")?;
    let has_names = args.len() == 2 || reply.is_resp3();
    match has_names {
        true => reply.map(fields.len()),
        false => reply.array(1),
    }
    for (_, name, value) in fields {
        if has_names {
            reply.simple(name);
        }
        match value {
            Some(value) => reply.integer(value as i64),
            None => reply.null(),
        }
    }
    Ok(())
}

pub(super) fn debug(call: &mut Call<'_, '_>) -> CommandResult {
    let filter = existing(&mut call.space, call.args.at(1))?;
    call.reply.array(1 + filter.layers.len());
    call.reply.bulk(format!("size:{}", filter.sum(|shape| shape.items)).as_bytes());
    for Layer { shape, .. } in &filter.layers {
        let Shape { bits, hashes, capacity, items, .. } = shape;
        let (bytes, ratio) = (shape.bytes(), format_rate(shape.error_rate));
        let line = format!(
            "bytes:{bytes} bits:{bits} hashes:{hashes} hashwidth:64 capacity:{capacity} \
             size:{items} ratio:{ratio}"
        );
        call.reply.bulk(line.as_bytes());
    }
    Ok(())
}

/// C's `%g`, for a number between 0 and 1.
fn format_rate(rate: f64) -> String {
    let text = format!("{rate:.5e}");
    match (text.parse().unwrap_or(rate), text.split_once("e-")) {
        (..0.0001, Some((digits, exponent))) => {
            format!("{}e-{exponent:0>2}", digits.trim_end_matches(['0', '.']))
        }
        (rounded, _) => rounded.to_string(),
    }
}

pub(crate) fn scandump(call: &mut Call<'_, '_>) -> CommandResult {
    let filter = existing(&mut call.space, call.args.at(1))?;
    let iterator = integer(call.args.at(2), "Second argument must be numeric")?;
    let (next, bytes) = encoding::chunk(filter, iterator).unwrap_or_default();
    call.reply.array(2);
    call.reply.integer(next);
    call.reply.bulk(&bytes);
    Ok(())
}

pub(crate) fn loadchunk(call: &mut Call<'_, '_>) -> CommandResult {
    let (key, bytes) = (call.args.at(1), call.args.at(3));
    let iterator = integer(call.args.at(2), "ERR Second argument must be numeric")?;
    call.bound.admit(bytes.len() / STRING_ELEMENT_BYTES)?;
    let written = call.space.edit_extension(key, &TYPE, Missing::Skip, |editor| {
        let filter = Filter::of(editor);
        let end = usize::try_from(iterator).ok().filter(|end| *end >= bytes.len().max(1));
        let start = end.ok_or(BAD_DATA)?.checked_sub(bytes.len() + 1);
        let Some((index, offset)) = start.and_then(|start| filter.locate(start)) else {
            return Err(CommandError::new("ERR invalid offset - no link found"));
        };
        let fits = offset + bytes.len() <= filter.layers[index].bitmap.len();
        require(fits, "ERR invalid chunk - Too big for current filter")?;
        editor.edit(&encoding::write_edit(index, offset, bytes));
        Ok(())
    });
    match written? {
        Some(()) => {}
        None if iterator == 1 => {
            let filter = encoding::parse_header(bytes).ok_or(BAD_DATA)?;
            call.space.settings.check_reservation(filter.sum(Shape::bytes) as usize)?;
            create(&mut call.space, key, filter)?;
        }
        None => return Err(NOT_FOUND),
    }
    call.reply.ok();
    Ok(())
}

impl Options {
    fn filter(self, settings: &Settings) -> Result<Filter, CommandError> {
        let scales = self.scales && self.expansion > 0;
        let options = EXACT_SIZE | HASH_64 | if scales { 0 } else { NON_SCALING };
        // The error rates of all layers add up to less than twice that of the first.
        let error_rate = self.error_rate.min(ERROR_RATE_MAX) / if scales { 2.0 } else { 1.0 };
        let shape = Shape::new(self.capacity as u64, error_rate, options);
        let mut filter = Filter::new(options, self.expansion as u32).expect("these are supported");
        check_layer(settings, &filter, &shape, "ERR could not create filter")?;
        filter.push(shape).expect("the layer was checked");
        Ok(filter)
    }
}

/// Fails if a layer cannot be added. The error begins with `failure`, unless memory is short.
fn check_layer(
    settings: &Settings,
    filter: &Filter,
    shape: &Shape,
    failure: &'static str,
) -> CommandResult {
    let bytes = filter.sum(Shape::bytes) + shape.bytes();
    if bytes > BLOOM_BYTES_MAX && shape.error_rate > 0.0 {
        return Err(CommandError::from_text(format!(
            "{failure}: it would have {bytes} bytes, and the limit is {BLOOM_BYTES_MAX}"
        )));
    }
    require(filter.accepts(shape), failure)?;
    settings.check_reservation(bytes as usize)
}

fn create(space: &mut Space<'_>, key: &[u8], filter: Filter) -> CommandResult {
    let created = space.edit_extension(key, &TYPE, Missing::Create, |editor| {
        store(editor, filter);
        Ok(())
    });
    created.map(drop)
}

fn store(editor: &mut Editor<'_, '_>, filter: Filter) {
    editor.replace(&[&[CREATE], &encoding::header(&filter)], Extension::object(&TYPE, filter));
}

fn existing<'s>(space: &'s mut Space<'_>, key: &[u8]) -> Result<&'s Filter, CommandError> {
    space.extension(key, &TYPE)?.map(Filter::of).ok_or(NOT_FOUND)
}

/// The cost of some items, in elements of a collection. An element takes as long as eight probes.
fn work(filter: &Filter, items: usize) -> usize {
    items * filter.sum(|shape| shape.hashes).div_ceil(8) as usize
}

/// The pages that adding items may have to allocate or copy.
fn pages_written(filter: &Filter, items: usize) -> usize {
    let last = filter.last().shape;
    let grows = filter.scales() && last.items + items as u64 > last.capacity;
    let shape = if grows { filter.next_shape() } else { last };
    items.saturating_mul(shape.hashes as usize).min(shape.bytes() as usize / BLOOM_PAGE_BYTES)
}

fn is_rate(rate: &f64) -> bool {
    *rate > 0.0 && *rate < 1.0
}

fn integer(word: &[u8], error: &'static str) -> Result<i64, CommandError> {
    parse_i64(word).ok_or(CommandError::new(error))
}

fn require(holds: bool, error: &'static str) -> CommandResult {
    if holds { Ok(()) } else { Err(CommandError::new(error)) }
}
