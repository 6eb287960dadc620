//! The commands that read a vector set, apart from VSIM.

use std::ops::{Bound, RangeBounds};

use super::{admit_ns, is, set_of, similarity};
use crate::args::Args;
use crate::command::call::Call;
use crate::command::random;
use crate::error::{CommandError, CommandResult, wrong_arity};
use crate::keyspace::Space;
use crate::number::parse_i64;
use crate::types::vector_set::VectorSet;
use crate::types::vector_set::shape::Quantization;

pub(crate) fn count(call: &mut Call<'_, '_>) -> CommandResult {
    call.reply.count(set_of(&mut call.space, call.args)?.map_or(0, VectorSet::count));
    Ok(())
}

pub(crate) fn dimensions(call: &mut Call<'_, '_>) -> CommandResult {
    let set = set_of(&mut call.space, call.args)?;
    call.reply.count(set.ok_or(CommandError::new("ERR key does not exist"))?.shape.dimensions);
    Ok(())
}

pub(crate) fn is_member(call: &mut Call<'_, '_>) -> CommandResult {
    call.reply.boolean(element_of(&mut call.space, call.args)?.is_some());
    Ok(())
}

pub(crate) fn attributes(call: &mut Call<'_, '_>) -> CommandResult {
    let element = element_of(&mut call.space, call.args)?;
    call.reply.bulk_or_null(element.and_then(|(set, id)| set.attributes(id)));
    Ok(())
}

pub(crate) fn embedding(call: &mut Call<'_, '_>) -> CommandResult {
    let Call { args, space, reply, bound, .. } = call;
    if !args.iter_from(3).all(|word| is(word, "RAW")) {
        return Err(CommandError::new("ERR invalid option"));
    }
    match element_of(space, *args)? {
        None => reply.null(),
        Some((set, id)) if args.len() > 3 => {
            let (range, norm, components) = set.shape.parts_of(set.row(id));
            let has_range = set.shape.quantization == Quantization::Bytes;
            reply.array(3 + usize::from(has_range));
            reply.simple(set.shape.quantization.name());
            reply.bulk(components);
            reply.double(norm.into());
            has_range.then(|| reply.double(range.into()));
        }
        Some((set, id)) => {
            bound.admit(set.shape.dimensions / 2)?;
            reply.array(set.shape.dimensions);
            set.shape.values_of(set.row(id)).into_iter().for_each(|it| reply.double(it.into()));
        }
    }
    Ok(())
}

pub(crate) fn links(call: &mut Call<'_, '_>) -> CommandResult {
    let Call { args, space, reply, bound, .. } = call;
    let has_scores = args.len() == 4 && is(args.at(3), "WITHSCORES");
    if args.len() > 3 && !has_scores {
        return Err(wrong_arity("VLINKS"));
    }
    let Some((set, id)) = element_of(space, *args)? else {
        reply.null();
        return Ok(());
    };
    let levels = (0..set.level(id) + 1).rev().map(|level| set.links(id, level));
    admit_ns(bound, levels.clone().map(<[_]>::len).sum::<usize>() * set.shape.distance_ns())?;
    reply.array(levels.len());
    for links in levels {
        if has_scores {
            reply.map(links.len())
        } else {
            reply.array(links.len())
        }
        for other in links {
            reply.bulk(set.name(*other));
            if has_scores {
                reply.double((similarity(set.distance(id, *other)) as f32).into());
            }
        }
    }
    Ok(())
}

pub(crate) fn info(call: &mut Call<'_, '_>) -> CommandResult {
    let Call { args, space, reply, .. } = call;
    let Some(set) = set_of(space, *args)? else {
        reply.null_array();
        return Ok(());
    };
    let figures = [
        ("hnsw-m", set.shape.m),
        ("vector-dim", set.shape.dimensions),
        ("projection-input-dim", set.shape.input_dimensions),
        ("size", set.count()),
        ("max-level", set.entrance().0),
        ("attributes-count", set.attribute_count()),
        ("vset-uid", 0),
        ("hnsw-max-node-uid", set.count()),
    ];
    reply.map(1 + figures.len());
    reply.simple("quant-type");
    reply.simple(set.shape.quantization.name());
    for (name, figure) in figures {
        reply.simple(name);
        reply.count(figure);
    }
    Ok(())
}

pub(crate) fn random_member(call: &mut Call<'_, '_>) -> CommandResult {
    let Call { args, space, reply, rng, bound, .. } = call;
    if args.len() > 3 {
        return Err(wrong_arity("VRANDMEMBER"));
    }
    let Some(count) = args.get(2).map(parse_i64) else {
        let set = set_of(space, *args)?;
        reply.bulk_or_null(set.map(|set| set.name(rng.below(set.count() as u64) as u32)));
        return Ok(());
    };
    let count = count.ok_or(CommandError::new("ERR COUNT value is not an integer"))?;
    let Some(set) = (if count == 0 { None } else { set_of(space, *args)? }) else {
        reply.array(0);
        return Ok(());
    };
    let len = set.count();
    bound.admit(random::picks(count, len))?;
    let choose = |bits: u64| Some((bits % len as u64) as u32);
    let ids = match count {
        ..0 => random::repeated(count, rng, choose)?.collect(),
        _ => random::distinct(count, len, rng, 0..len as u32, choose),
    };
    reply.array(ids.len());
    ids.into_iter().for_each(|id| reply.bulk(set.name(id)));
    Ok(())
}

pub(crate) fn range(call: &mut Call<'_, '_>) -> CommandResult {
    let Call { args, space, reply, bound, .. } = call;
    if args.len() > 5 {
        return Err(wrong_arity("VRANGE"));
    }
    let count = args.get(4).map_or(Some(-1), parse_i64);
    let count = count.ok_or(CommandError::new("ERR invalid COUNT value"))?;
    let start = parse_end(args.at(2)).ok_or(CommandError::new("ERR invalid start range format"))?;
    let end = parse_end(args.at(3)).ok_or(CommandError::new("ERR invalid end range format"))?;
    if args.at(2) == b"+" || args.at(3) == b"-" {
        let text = "ERR '-' can only be used as first argument, '+' only as second";
        return Err(CommandError::new(text));
    }
    let count = usize::try_from(count).unwrap_or(usize::MAX);
    let (later, mut len) = (reply.array_later(), 0);
    if let Some(set) = set_of(space, *args)? {
        set.scan_names(&args.at(2)[1..], |name, _| {
            let is_wanted =
                len < count && RangeBounds::<[u8]>::contains(&(Bound::Unbounded, end), name);
            if is_wanted && start != Bound::Excluded(name) {
                reply.bulk(name);
                len += 1;
            }
            is_wanted && len <= bound.elements_max
        });
    }
    reply.finish_array(later, len);
    bound.admit(len)
}

fn parse_end(text: &[u8]) -> Option<Bound<&[u8]>> {
    match text {
        b"-" | b"+" => Some(Bound::Unbounded),
        [b'[', name @ ..] if !name.is_empty() => Some(Bound::Included(name)),
        [b'(', name @ ..] if !name.is_empty() => Some(Bound::Excluded(name)),
        _ => None,
    }
}

/// The set, and the id of the element that is named after the key.
fn element_of<'s>(
    space: &'s mut Space<'_>,
    args: Args<'_>,
) -> Result<Option<(&'s VectorSet, u32)>, CommandError> {
    Ok(set_of(space, args)?.and_then(|set| Some((set, set.find(args.at(2))?))))
}
