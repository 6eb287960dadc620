//! Estimates the work of replaying late samples, deletions and images. Their bytes do not show it.

use std::collections::BTreeMap;

use crate::effect::decode::{Change, Decoder};
use crate::image::EXTENSION;
use crate::keyspace::Shard;
use crate::types::series::chunk::CHUNK_ELEMENTS;
use crate::types::series::data::Series;
use crate::types::series::{TYPE, edits};

/// The work of the chunks that a shard's next payload rewrites, in elements of a collection. The
/// payload is decoded only if it may name a series.
pub(crate) fn rewrite_elements(shard: &Shard, payload: &[u8]) -> usize {
    if !shard.links.has_seen_series && !shard.may_have_cold_values() || !may_name_series(payload) {
        return 0;
    }
    let (mut states, mut count) = (BTreeMap::new(), 0);
    for effect in Decoder::new(payload).map_while(Result::ok) {
        if let Change::Put { image: [EXTENSION, id, image @ ..], .. } = effect.change
            && *id == TYPE.id
        {
            count += edits::edits_in(image)
                .map(|it| edits::rewritten_chunks(it, 0, &mut 0))
                .sum::<usize>();
        } else if let Change::Extension { id, edit } = effect.change
            && id == TYPE.id
        {
            let hash = shard.database(effect.db).table.hash(effect.key);
            let (chunk_count, last_time) = states.entry((hash, effect.db)).or_insert_with(|| {
                let value = shard.live_value(effect.db, hash, effect.key, i64::MIN);
                let series = value.and_then(Series::in_value);
                series.map_or((0, 0), |it| (it.chunk_count(), it.last().unwrap_or_default().time))
            });
            count += edits::rewritten_chunks(edit, *chunk_count, last_time);
        }
    }
    count * CHUNK_ELEMENTS
}

/// The type's id precedes the length and the kind of an edit, also in an image. Other data rarely
/// looks like that, and the search is much faster than decoding.
fn may_name_series(payload: &[u8]) -> bool {
    memchr::memchr_iter(TYPE.id, payload)
        .any(|at| edits::edits_in(&payload[at + 1..]).next().is_some_and(edits::has_known_kind))
}
