//! The TDIGEST commands, with the replies and errors of Redis 8.

use super::draft::Draft;
use crate::command::call::Call;
use crate::error::{CommandError, CommandResult};
use crate::limits::T_DIGEST_COMPRESSION_MAX;
use crate::reply::Reply;
use crate::types::sketch::t_digest::estimate::Distribution;
use crate::types::sketch::t_digest::{
    COMPRESSION, Centroid, KIND, MAX, MERGED_NODES, MIN, NODE_BYTES, NODES, WEIGHT, WEIGHT_MAX,
    capacity, compress, empty, encode, extremes, flushed, widen,
};
use crate::types::sketch::{double, integer, reply_pairs, require, require_arity, within};

const BAD_KEYWORD: &str = "ERR T-Digest: wrong keyword";

pub(crate) fn create(call: &mut Call<'_, '_>) -> CommandResult {
    let args = call.args;
    require_arity(matches!(args.len(), 2 | 4), "tdigest.create")?;
    require(!KIND.exists(call)?, "ERR T-Digest: key already exists")?;
    require(args.len() == 2 || (2..4).any(|at| args.is(at, "compression")), BAD_KEYWORD)?;
    KIND.create(call, empty(args.get(3).map_or(Ok(100), parse_compression)?))
}

fn parse_compression(word: &[u8]) -> Result<u64, CommandError> {
    integer(word, "ERR T-Digest: error parsing compression parameter")?;
    let value =
        within(word, 1.., "ERR T-Digest: compression parameter needs to be a positive integer")?;
    KIND.check_limit("the compression", value, T_DIGEST_COMPRESSION_MAX).map(|()| value)
}

pub(crate) fn reset(call: &mut Call<'_, '_>) -> CommandResult {
    call.reply.ok();
    KIND.change(call, None, |draft, _| {
        draft.fields = empty(draft.fields[COMPRESSION]);
        Ok(())
    })
}

pub(crate) fn add(call: &mut Call<'_, '_>) -> CommandResult {
    let mut words = call.args.iter_from(2);
    call.reply.ok();
    KIND.change(call, None, |draft, _| {
        words.try_for_each(|word| {
            let mean = double(word, "ERR T-Digest: error parsing val parameter")?;
            require(mean.is_finite(), "ERR T-Digest: val parameter needs to be a finite number")?;
            push(draft, Centroid { mean, weight: 1.0 })
        })
    })
}

/// As in Redis, unknown options are ignored if there is a known one.
pub(crate) fn merge(call: &mut Call<'_, '_>) -> CommandResult {
    let args = call.args;
    integer(args.at(2), "ERR T-Digest: error parsing numkeys")?;
    let count = within(args.at(2), 1.., "ERR T-Digest: numkeys needs to be a positive integer")?;
    let end = 3 + count as usize;
    require_arity(end <= args.len(), "tdigest.merge")?;
    let exists = KIND.exists(call)?;
    let [compression_at, override_at] =
        ["compression", "override"].map(|name| (end..args.len()).find(|at| args.is(*at, name)));
    require(end == args.len() || compression_at.or(override_at).is_some(), BAD_KEYWORD)?;
    require_arity(compression_at != Some(args.len() - 1), "tdigest.merge")?;
    let compression = compression_at.map(|at| parse_compression(args.at(at + 1))).transpose()?;
    call.bound.admit(count as usize)?;
    let (keeps, mut sources) = (exists && override_at.is_none(), Vec::new());
    for at in keeps.then_some(1).into_iter().chain(3..end) {
        sources.push(KIND.existing(&mut call.space, args.at(at))?.clone());
    }
    let models = if keeps { &sources[..1] } else { &sources };
    let inherited = models.iter().fold(1, |max, it| it.fields[COMPRESSION].max(max));
    let fields = empty(compression.unwrap_or(inherited));
    call.reply.ok();
    KIND.change(call, Some(fields), |draft, _| {
        draft.fields = fields;
        for source in sources {
            flush(draft)?;
            draft.spend(source.fields[NODES] as usize)?;
            flushed(&source).1.into_iter().try_for_each(|centroid| push(draft, centroid))?;
            widen(&mut draft.fields, extremes(&source.fields));
        }
        Ok(())
    })
}

pub(crate) fn min(call: &mut Call<'_, '_>) -> CommandResult {
    reply_extreme(call, MIN)
}

pub(crate) fn max(call: &mut Call<'_, '_>) -> CommandResult {
    reply_extreme(call, MAX)
}

fn reply_extreme(call: &mut Call<'_, '_>, field: usize) -> CommandResult {
    let fields = KIND.existing(&mut call.space, call.args.at(1))?.fields;
    call.reply.double(if fields[WEIGHT] == 0 { f64::NAN } else { f64::from_bits(fields[field]) });
    Ok(())
}

pub(crate) fn quantile(call: &mut Call<'_, '_>) -> CommandResult {
    answer_each(call, |digest, word, reply| {
        let quantile = double(word, "ERR T-Digest: error parsing quantile")?;
        require((0.0..=1.0).contains(&quantile), "ERR T-Digest: quantile should be in [0,1]")?;
        reply.double(digest.value_at(quantile * digest.total));
        Ok(())
    })
}

pub(crate) fn cdf(call: &mut Call<'_, '_>) -> CommandResult {
    answer_each(call, |digest, word, reply| {
        let value = double(word, "ERR T-Digest: error parsing cdf")?;
        reply.double(digest.rank_of(value) / digest.total);
        Ok(())
    })
}

pub(crate) fn rank<const REVERSE: bool>(call: &mut Call<'_, '_>) -> CommandResult {
    answer_each(call, |digest, word, reply| {
        let value = double(word, "ERR T-Digest: error parsing value")?;
        let (is_before_first, rank) = match REVERSE {
            true => (value > digest.max, digest.total - digest.rank_of(value)),
            false => (value < digest.min, digest.rank_of(value)),
        };
        reply.integer(match () {
            () if digest.total == 0.0 => -2,
            () if is_before_first => -1,
            () => (rank - 0.5).ceil() as i64,
        });
        Ok(())
    })
}

pub(crate) fn byrank<const REVERSE: bool>(call: &mut Call<'_, '_>) -> CommandResult {
    answer_each(call, |digest, word, reply| {
        let rank = integer(word, "ERR T-Digest: error parsing rank")? as f64;
        require(rank >= 0.0, "ERR T-Digest: rank needs to be non negative")?;
        reply.double(match (REVERSE, rank >= digest.total && digest.total > 0.0) {
            (false, false) => digest.value_at(rank),
            (true, false) => digest.value_at(digest.total - 1.0 - rank),
            (false, true) => f64::INFINITY,
            (true, true) => f64::NEG_INFINITY,
        });
        Ok(())
    })
}

pub(crate) fn trimmed_mean(call: &mut Call<'_, '_>) -> CommandResult {
    let digest = distribution(call)?;
    let low = double(call.args.at(2), "ERR T-Digest: error parsing low_cut_percentile")?;
    let high = double(call.args.at(3), "ERR T-Digest: error parsing high_cut_percentile")?;
    let error = "ERR T-Digest: low_cut_percentile and high_cut_percentile should be in [0,1]";
    require([low, high].iter().all(|it| (0.0..=1.0).contains(it)), error)?;
    let error = "ERR T-Digest: low_cut_percentile should be lower than high_cut_percentile";
    require(low < high, error)?;
    call.reply.double(digest.trimmed_mean(low, high));
    Ok(())
}

pub(crate) fn info(call: &mut Call<'_, '_>) -> CommandResult {
    let fields = KIND.existing(&mut call.space, call.args.at(1))?.fields;
    let [compression, _, _, nodes, weight, merged_nodes, merged_weight, passes] = fields;
    let pairs = [
        ("Compression", compression),
        ("Capacity", capacity(&fields)),
        ("Merged nodes", merged_nodes),
        ("Unmerged nodes", nodes - merged_nodes),
        ("Merged weight", merged_weight),
        ("Unmerged weight", weight - merged_weight),
        ("Observations", weight),
        ("Total compressions", passes),
        // This is Redis's figure. MEMORY USAGE has the real one.
        ("Memory usage", 80 + capacity(&fields) * NODE_BYTES as u64),
    ];
    call.reply.map(pairs.len());
    reply_pairs(&mut call.reply, &pairs);
    Ok(())
}

fn answer_each(
    call: &mut Call<'_, '_>,
    answer: fn(&Distribution, &[u8], &mut Reply<'_>) -> CommandResult,
) -> CommandResult {
    let digest = distribution(call)?;
    call.reply.array(call.args.len() - 2);
    call.args.iter_from(2).try_for_each(|word| answer(&digest, word, &mut call.reply))
}

fn distribution(call: &mut Call<'_, '_>) -> Result<Distribution, CommandError> {
    const NODES_PER_ELEMENT: usize = 8;
    let digest = KIND.existing(&mut call.space, call.args.at(1))?;
    let [nodes, merged] = [NODES, MERGED_NODES].map(|it| digest.fields[it] as usize);
    // Each query sorts the unmerged nodes.
    call.bound.admit(merged / NODES_PER_ELEMENT + (nodes - merged) + call.args.len())?;
    Ok(Distribution::of(digest))
}

/// Appends to the buffer, which is merged first if it is full.
fn push(draft: &mut Draft<'_>, new: Centroid) -> CommandResult {
    draft.spend(1)?;
    if draft.fields[NODES] + 1 >= capacity(&draft.fields) {
        flush(draft)?;
    }
    let fields = &mut draft.fields;
    let (index, weight) = (fields[NODES], fields[WEIGHT].saturating_add(new.weight as u64));
    require(index < capacity(fields) && weight <= WEIGHT_MAX, "ERR T-Digest: overflow detected")?;
    (fields[NODES], fields[WEIGHT]) = (index + 1, weight);
    widen(fields, [new.mean; 2]);
    draft.set(index as usize * NODE_BYTES, new.encode().as_flattened());
    Ok(())
}

/// Merges the buffer into the sorted centroids.
fn flush(draft: &mut Draft<'_>) -> CommandResult {
    draft.spend(draft.fields[NODES] as usize)?;
    let (fields, centroids) = compress(draft.fields, |len| draft.bytes(0, len));
    draft.fields = fields;
    draft.set(0, &encode(&centroids));
    Ok(())
}
