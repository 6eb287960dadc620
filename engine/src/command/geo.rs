//! Geospatial indexes: sorted sets whose scores are geohashes.
//!
//! - `grid`: points, distances and the cells of the geohash.
//! - `area`: the shapes of a search and the cells that cover them.
//! - `query`, [`search`]: the arguments and the run of GEOSEARCH and the GEORADIUS family.

mod area;
mod grid;
mod query;
pub mod search;

use smallvec::SmallVec;

use grid::Point;
use query::{parse_point, parse_unit};

use super::call::Call;
use super::zset::{AddOptions, add_pairs};
use crate::error::{CommandError, CommandResult, SYNTAX};
use crate::reply::Reply;
use crate::value::ZSet;

pub fn geoadd(call: &mut Call<'_, '_>) -> CommandResult {
    let (mut words, mut options) = (call.args.tail(2), AddOptions::default());
    while let Some(word) = words.get(0) {
        match word.to_ascii_lowercase().as_slice() {
            b"nx" => options.only_new = true,
            b"xx" => options.only_existing = true,
            b"ch" => options.count_changed = true,
            _ => break,
        }
        words = words.tail(1);
    }
    let contradict = options.only_new && options.only_existing;
    if words.is_empty() || !words.len().is_multiple_of(3) || contradict {
        return Err(SYNTAX);
    }
    let pair = |at| Ok((parse_point(words.tail(at))?.score(), words.at(at + 2)));
    let pairs: Result<Vec<_>, CommandError> = (0..words.len()).step_by(3).map(pair).collect();
    add_pairs(call, options, &pairs?)
}

pub fn geodist(call: &mut Call<'_, '_>) -> CommandResult {
    let args = call.args;
    if args.len() > 5 {
        return Err(SYNTAX);
    }
    let unit_m = args.get(4).map_or(Ok(1.0), parse_unit)?;
    let zset = call.space.zset(args.at(1))?;
    match point_of(zset, args.at(2)).zip(point_of(zset, args.at(3))) {
        Some((from, to)) => write_distance(&mut call.reply, from.distance_m(to) / unit_m),
        None => call.reply.null(),
    }
    Ok(())
}

pub fn geohash(call: &mut Call<'_, '_>) -> CommandResult {
    for_members(call, |reply, point| match point {
        Some(point) => reply.bulk(&point.standard_geohash()),
        None => reply.null(),
    })
}

pub fn geopos(call: &mut Call<'_, '_>) -> CommandResult {
    for_members(call, |reply, point| match point {
        Some(point) => write_point(reply, point),
        None => reply.null_array(),
    })
}

fn for_members(call: &mut Call<'_, '_>, write: fn(&mut Reply<'_>, Option<Point>)) -> CommandResult {
    let zset = call.space.zset(call.args.at(1))?;
    call.reply.array(call.args.len() - 2);
    call.args.iter_from(2).for_each(|member| write(&mut call.reply, point_of(zset, member)));
    Ok(())
}

fn point_of(zset: Option<&ZSet>, member: &[u8]) -> Option<Point> {
    zset?.score(member).map(Point::from_score)
}

/// Writes a distance with four decimals.
fn write_distance(reply: &mut Reply<'_>, distance: f64) {
    let scaled = (distance * 10_000.0).round_ties_even() as u64;
    let mut text = SmallVec::<u8, 32>::new();
    text.extend(itoa::Buffer::new().format(scaled / 10_000).as_bytes());
    let point = text.len();
    // The leading 1 keeps the zeros, and its place becomes the decimal point.
    text.extend(itoa::Buffer::new().format(10_000 + scaled % 10_000).as_bytes());
    text[point] = b'.';
    reply.bulk(&text);
}

/// Writes both coordinates with up to 17 decimals.
fn write_point(reply: &mut Reply<'_>, point: Point) {
    reply.array(2);
    for degrees in [point.longitude, point.latitude] {
        let text = &format_coordinate(degrees)[..];
        match reply.is_resp3() {
            true => reply.raw(&[b",", text, b"\r\n"].concat()),
            false => reply.bulk(text),
        }
    }
}

/// As C's `%.17f` without trailing zeros. The general formatter would need big integers for that.
fn format_coordinate(degrees: f64) -> SmallVec<u8, 32> {
    const SCALE: u128 = 10_u128.pow(17);
    debug_assert!(degrees.abs() < 1000.0);
    // The magnitude is `mantissa / 2^shift`. A far smaller one rounds to zero too.
    let mantissa = u128::from(degrees.to_bits() & ((1 << 52) - 1) | 1 << 52);
    let shift = (1075 - (degrees.abs().to_bits() >> 52)).min(126);
    let product = mantissa * SCALE;
    // A tie is rounded to the even digit.
    let scaled = (product + (1 << (shift - 1)) - 1 + (product >> shift & 1)) >> shift;
    let mut text = SmallVec::new();
    text.extend(degrees.is_sign_negative().then_some(b'-'));
    text.extend(itoa::Buffer::new().format((scaled / SCALE) as u64).as_bytes());
    let point = text.len();
    text.extend(itoa::Buffer::new().format((SCALE + scaled % SCALE) as u64).as_bytes());
    text[point] = b'.';
    let zeros = text.iter().rev().take_while(|digit| **digit == b'0').count();
    let end = text.len() - zeros;
    text.truncate(if end == point + 1 { point } else { end });
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::testing::Fixture;
    use crate::rng::Rng;

    #[test]
    fn a_degree_of_the_equator_is_a_360th_of_its_length() {
        let mut fixture = Fixture::new(1);
        fixture.run("GEOADD k 179.5 0 west -179.5 0 east");
        // 2π · 6372.797560856 km / 360
        assert!(fixture.run("GEODIST k west east km").starts_with("$8\r\n111.22"));
    }

    #[test]
    fn a_search_finds_what_a_walk_over_all_members_finds() {
        let mut rng = Rng::new(11);
        let mut between = |span: f64| (rng.below(2_000_001) as f64 / 1e6 - 1.0) * span;
        for round in 0..60 {
            let longitude = if round % 4 == 0 { 179.999 } else { between(180.0) };
            let center = Point { longitude, latitude: between(70.0) };
            let span = 10.0 / 3_f64.powi(round % 9);
            let (mut add, mut inside) = (String::from("GEOADD k"), 0);
            for member in 0..150 {
                let longitude = (center.longitude + between(span) + 540.0) % 360.0 - 180.0;
                let latitude = center.latitude + between(span);
                add += &format!(" {longitude} {latitude} {member}");
                let stored = Point::from_score(Point { longitude, latitude }.score());
                inside += usize::from(center.distance_m(stored) <= span * 60_000.0);
            }
            let search =
                format!("GEORADIUS k {longitude} {} {} km STORE d", center.latitude, span * 60.0);
            Fixture::new(2).check(&[(&add, ":150\r\n"), (&search, &format!(":{inside}\r\n"))]);
        }
    }

    #[test]
    fn a_coordinate_has_the_digits_of_the_general_formatter() {
        let mut rng = crate::rng::Rng::new(1);
        let drawn =
            (0..20_000).map(|_| rng.below(1 << 53) as f64 / (1_u64 << (46 + rng.below(18))) as f64);
        let ties = (1..200).map(|odd| f64::from(odd) / f64::from(1 << 18));
        for degrees in drawn.chain(ties).chain([0.0, 1e-300, 10.0, 180.0]).flat_map(|it| [it, -it])
        {
            let general = format!("{degrees:.17}");
            let expected = general.trim_end_matches('0').trim_end_matches('.');
            assert_eq!(&super::format_coordinate(degrees)[..], expected.as_bytes(), "{general}");
        }
    }
}
