//! GEOSEARCH, GEOSEARCHSTORE and the GEORADIUS family.

use std::ops::Bound::{Excluded, Included};

use super::area::Area;
use super::grid::Point;
use super::query::{Form, Order, Query};
use super::{write_distance, write_point};
use crate::args::Args;
use crate::command::call::Call;
use crate::command::zset_range::store;
use crate::error::CommandResult;
use crate::reply::Reply;
use crate::value::ZSet;

struct GeoMatch<'a> {
    member: &'a [u8],
    score: f64,
    distance_m: f64,
    /// Members at the same distance keep the order in which they were found.
    scan_order: usize,
}

pub fn geosearch(call: &mut Call<'_, '_>) -> CommandResult {
    search(call, Form::Search)
}

pub fn geosearchstore(call: &mut Call<'_, '_>) -> CommandResult {
    search(call, Form::SearchStore)
}

pub fn georadius(call: &mut Call<'_, '_>) -> CommandResult {
    search(call, Form::Radius { by_member: false, may_store: true })
}

pub fn georadius_ro(call: &mut Call<'_, '_>) -> CommandResult {
    search(call, Form::Radius { by_member: false, may_store: false })
}

pub fn georadiusbymember(call: &mut Call<'_, '_>) -> CommandResult {
    search(call, Form::Radius { by_member: true, may_store: true })
}

pub fn georadiusbymember_ro(call: &mut Call<'_, '_>) -> CommandResult {
    search(call, Form::Radius { by_member: true, may_store: false })
}

/// The position of GEORADIUS's target, if `option` names it. The last STORE or STOREDIST wins.
pub(crate) fn target_position(args: Args<'_>, option: &str, mut at: usize) -> Option<usize> {
    let mut target = None;
    while at + 1 < args.len() {
        if args.is(at, "store") || args.is(at, "storedist") {
            target = args.is(at, option).then_some(at + 1);
            at += 1;
        }
        at += 1;
    }
    target
}

fn search(call: &mut Call<'_, '_>, form: Form) -> CommandResult {
    let (limits, hasher) = (&call.space.settings.encoding, call.space.shards.hasher());
    let zset = call.space.zset(call.args.at(if form == Form::SearchStore { 2 } else { 1 }))?;
    let mut query = Query::parse(call.args, form, zset)?;
    let found = match zset.zip(query.shape.take()) {
        Some((zset, shape)) => {
            let area = Area { center: query.center, shape };
            if zset.len() > call.bound.elements_max {
                let len = ranks_in(zset, &area).map(|it| it.len()).sum();
                match query.count.filter(|_| query.any) {
                    // The search stops at that many matches, but may pass any number of others.
                    Some(count) if len > call.bound.elements_max => {
                        let candidates = ranks_in(zset, &area).flat_map(|ranks| zset.range(ranks));
                        let is_inside =
                            |(_, score)| area.distance_m(Point::from_score(score)).is_some();
                        call.bound.count_matches(len, count, candidates.map(is_inside))?;
                    }
                    _ => call.bound.admit(len)?,
                }
            }
            find(zset, &area, &query)
        }
        None => Vec::new(),
    };
    let Some(target) = query.target else {
        call.reply.array(found.len());
        found.iter().for_each(|found| write_match(&mut call.reply, found, &query));
        return Ok(());
    };
    let members = found.into_iter().map(|GeoMatch { member, score, distance_m, .. }| {
        (member, if query.stores_distance { distance_m / query.unit_m } else { score })
    });
    let result = ZSet::from_distinct(members, limits, &hasher);
    store(call, target, result)
}

fn ranks_in(zset: &ZSet, area: &Area) -> impl Iterator<Item = std::ops::Range<usize>> {
    area.cells().into_iter().map(|cell| {
        let scores = cell.scores();
        zset.ranks_by_score(Included(scores.start), Excluded(scores.end))
    })
}

fn find<'a>(zset: &'a ZSet, area: &Area, query: &Query<'_>) -> Vec<GeoMatch<'a>> {
    let candidates = ranks_in(zset, area).flat_map(|ranks| zset.range(ranks));
    let inside = candidates.enumerate().filter_map(|(scan_order, (member, score))| {
        let distance_m = area.distance_m(Point::from_score(score))?;
        Some(GeoMatch { member, score, distance_m, scan_order })
    });
    let count = query.count.unwrap_or(usize::MAX);
    let mut found: Vec<_> = inside.take(if query.any { count } else { usize::MAX }).collect();
    let implied = (query.count.is_some() && !query.any).then_some(Order::NearestFirst);
    let Some(order) = query.order.or(implied) else { return found };
    // Distances are not negative, so their bits sort as they do.
    let flip = if order == Order::FarthestFirst { u64::MAX } else { 0 };
    let key = |found: &GeoMatch<'_>| (found.distance_m.to_bits() ^ flip, found.scan_order);
    if count < found.len() {
        found.select_nth_unstable_by_key(count, key);
        found.truncate(count);
    }
    found.sort_unstable_by_key(key);
    found
}

fn write_match(reply: &mut Reply<'_>, found: &GeoMatch<'_>, query: &Query<'_>) {
    if query.detail_count() > 0 {
        reply.array(1 + query.detail_count());
    }
    reply.bulk(found.member);
    if query.with_distance {
        write_distance(reply, found.distance_m / query.unit_m);
    }
    if query.with_hash {
        reply.integer(found.score as i64);
    }
    if query.with_point {
        write_point(reply, Point::from_score(found.score));
    }
}
