//! The CF commands, with the replies and errors of Redis 8.

use super::cuckoo_filter::{self, Item};
use super::draft::Draft;
use crate::args::Args;
use crate::command::call::Call;
use crate::error::{CommandError, CommandResult, wrong_arity};
use crate::number::parse_i64;
use crate::reply::Reply;
use crate::types::sketch::cuckoo::{
    ITEMS, KIND, LAYERS, cell_bytes, chunk, parse_header, rest_of_layer,
};
use crate::types::sketch::{Fields, integer, reply_pairs, require, require_arity, within};

const EXISTS: &str = "ERR item exists";
const BAD_POSITION: &str = "Invalid position";

const CAPACITY_DEFAULT: u64 = 1024;
const CAPACITY_MAX: u64 = 1 << 30;
/// Kicks, bucket size and expansion.
const DEFAULTS: [u64; 3] = [20, 2, 1];
/// A filter with this many layers refuses insertions.
const LAYERS_WHEN_FULL: u64 = 32;

pub(crate) fn reserve(call: &mut Call<'_, '_>) -> CommandResult {
    require_arity(call.args.len() % 2 == 1, "cf.reserve")?;
    integer(call.args.at(2), "Bad capacity")?;
    let options @ [_, bucket_size, _] = parse_options(call.args)?;
    let error = "Capacity must be in the range [2 * BUCKETSIZE, 1073741824]";
    let capacity = within(call.args.at(2), 2 * bucket_size..=CAPACITY_MAX, error)?;
    require(!KIND.exists(call)?, EXISTS)?;
    KIND.create(call, new_fields(capacity, options))
}

/// As in Redis, unknown options are ignored.
fn parse_options(args: Args<'_>) -> Result<[u64; 3], CommandError> {
    let ranges = [("MAXITERATIONS", 1, 65_535), ("BUCKETSIZE", 1, 255), ("EXPANSION", 0, 32_768)];
    let mut options = DEFAULTS;
    for (option, (name, min, max)) in options.iter_mut().zip(ranges) {
        let Some(at) = (3..args.len()).find(|at| args.is(*at, name)) else { continue };
        let parsed = match args.get(at + 1).and_then(parse_i64) {
            Some(value) if (min..=max).contains(&value) => Ok(value as u64),
            Some(_) => Err(format!("{name}: value must be in the range [{min}, {max}]")),
            None => Err(format!("Couldn't parse {name}")),
        };
        *option = parsed.map_err(CommandError::from_text)?;
    }
    Ok(options)
}

fn new_fields(capacity: u64, [kicks, bucket_size, expansion]: [u64; 3]) -> Fields {
    let expansion = if expansion == 0 { 0 } else { expansion.next_power_of_two() };
    [1, (capacity / bucket_size).next_power_of_two(), 0, 0, bucket_size, kicks, expansion, 0]
}

pub(crate) fn add<const NX: bool>(call: &mut Call<'_, '_>) -> CommandResult {
    add_items::<NX>(call, 2, Some(CAPACITY_DEFAULT), |reply, outcome| {
        reply.boolean(outcome == 1);
        require(outcome >= 0, "Filter is full")
    })
}

/// As in Redis, the first letter of an option identifies it.
pub(crate) fn insert<const NX: bool>(call: &mut Call<'_, '_>) -> CommandResult {
    let name = if NX { "cf.insertnx" } else { "cf.insert" };
    let mut capacity = CAPACITY_DEFAULT;
    let mut creates = true;
    let mut words = call.args.iter_from(2);
    let mut next = || words.next().ok_or_else(|| wrong_arity(name));
    loop {
        match next()?.first().map(u8::to_ascii_lowercase) {
            Some(b'i') => break,
            Some(b'n') => creates = false,
            Some(b'c') => capacity = integer(next()?, "Bad capacity")? as u64,
            _ => return Err(CommandError::new("Unknown argument received")),
        }
        let error = "Capacity must be in the range [cf-bucket-size * 2, 1073741824]";
        require((4..=CAPACITY_MAX).contains(&capacity), error)?;
    }
    require_arity(words.len() > 0, name)?;
    call.reply.array(words.len());
    let first = call.args.len() - words.len();
    add_items::<NX>(call, first, creates.then_some(capacity), |reply, outcome| {
        match reply.is_resp3() && !NX {
            true => reply.boolean(outcome == 1),
            false => reply.integer(outcome),
        }
        Ok(())
    })
}

/// Adds the arguments from `first` on. An outcome is 1 (added), 0 (present) or -1 (no room).
fn add_items<const NX: bool>(
    call: &mut Call<'_, '_>,
    first: usize,
    capacity: Option<u64>,
    answer: fn(&mut Reply<'_>, outcome: i64) -> CommandResult,
) -> CommandResult {
    let mut items = call.args.iter_from(first).map(Item::of);
    KIND.change(call, capacity.map(|it| new_fields(it, DEFAULTS)), |draft, reply| {
        require(draft.fields[LAYERS] < LAYERS_WHEN_FULL, "Maximum expansions reached")?;
        items.try_for_each(|item| match NX && cuckoo_filter::count(draft, item)? > 0 {
            true => answer(reply, 0),
            false => answer(reply, if cuckoo_filter::insert(draft, item)? { 1 } else { -1 }),
        })
    })
}

pub(crate) fn exists(call: &mut Call<'_, '_>) -> CommandResult {
    count_items(call, |reply, count| reply.boolean(count > 0))
}

pub(crate) fn mexists(call: &mut Call<'_, '_>) -> CommandResult {
    call.reply.array(call.args.len() - 2);
    exists(call)
}

pub(crate) fn count(call: &mut Call<'_, '_>) -> CommandResult {
    count_items(call, |reply, count| reply.count(count))
}

/// As in Redis, a key of another type contains nothing.
fn count_items(call: &mut Call<'_, '_>, answer: fn(&mut Reply<'_>, usize)) -> CommandResult {
    let settings = call.space.settings;
    let filter = KIND.existing(&mut call.space, call.args.at(1));
    let mut draft = filter.map(|filter| Draft::new(filter, &mut call.bound, settings));
    for item in call.args.iter_from(2).map(Item::of) {
        answer(&mut call.reply, draft.as_mut().map_or(Ok(0), |it| cuckoo_filter::count(it, item))?);
    }
    Ok(())
}

pub(crate) fn del(call: &mut Call<'_, '_>) -> CommandResult {
    require(KIND.exists(call).unwrap_or(false), "Not found")?;
    let item = Item::of(call.args.at(2));
    KIND.change(call, None, |draft, reply| {
        cuckoo_filter::delete(draft, item).map(|it| reply.boolean(it))
    })
}

pub(crate) fn compact(call: &mut Call<'_, '_>) -> CommandResult {
    require(KIND.exists(call).unwrap_or(false), "Cuckoo filter was not found")?;
    call.reply.ok();
    KIND.change(call, None, |draft, _| cuckoo_filter::compact(draft, true))
}

pub(crate) fn info(call: &mut Call<'_, '_>) -> CommandResult {
    let filter = KIND.existing(&mut call.space, call.args.at(1))?;
    let [layers, buckets, items, deletes, bucket_size, kicks, expansion, _] = filter.fields;
    let pairs = [
        // The size includes the overhead that Redis has.
        ("Size", 40 + 16 * layers + filter.cells.len() as u64),
        ("Number of buckets", buckets),
        ("Number of filters", layers),
        ("Number of items inserted", items),
        ("Number of items deleted", deletes),
        ("Bucket size", bucket_size),
        ("Expansion rate", expansion),
        ("Max iterations", kicks),
    ];
    call.reply.map(pairs.len());
    reply_pairs(&mut call.reply, &pairs);
    Ok(())
}

pub(crate) fn debug(call: &mut Call<'_, '_>) -> CommandResult {
    let filter = KIND.existing(&mut call.space, call.args.at(1))?;
    let [layers, buckets, items, deletes, bucket_size, kicks, expansion, _] = filter.fields;
    let line = format!(
        "bktsize:{bucket_size} buckets:{buckets} items:{items} deletes:{deletes} \
         filters:{layers} max_iterations:{kicks} expansion:{expansion}"
    );
    call.reply.bulk(line.as_bytes());
    Ok(())
}

/// As in Redis, an empty filter has no chunks.
pub(crate) fn scandump(call: &mut Call<'_, '_>) -> CommandResult {
    let iterator = within(call.args.at(2), .., BAD_POSITION)? as usize;
    let filter = KIND.existing(&mut call.space, call.args.at(1))?;
    let (next, bytes) = chunk(filter, iterator).filter(|_| filter.fields[ITEMS] > 0).unzip();
    call.reply.array(2);
    call.reply.count(next.unwrap_or(0));
    call.reply.bulk_or_null(bytes.as_deref());
    Ok(())
}

pub(crate) fn loadchunk(call: &mut Call<'_, '_>) -> CommandResult {
    let (iterator, bytes) = (integer(call.args.at(2), BAD_POSITION)?, call.args.at(3));
    require(iterator != 0, BAD_POSITION)?;
    if iterator == 1 {
        require(!KIND.exists(call)?, EXISTS)?;
        let fields = parse_header(bytes).ok_or(CommandError::new("Invalid header"))?;
        require(cell_bytes(&fields).is_some(), "Couldn't create filter!")?;
        return KIND.create(call, fields);
    }
    call.reply.ok();
    KIND.change(call, None, |draft, _| {
        // A negative offset wraps around to one beyond the end.
        let offset = (iterator as usize).wrapping_sub(1 + bytes.len());
        let room = rest_of_layer(draft.fields, offset).unwrap_or(0);
        require((1..=room).contains(&bytes.len()), "Couldn't load chunk!")?;
        draft.spend_bytes(bytes.len())?;
        draft.set_final(offset, bytes);
        Ok(())
    })
}
