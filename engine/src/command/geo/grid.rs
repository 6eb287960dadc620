//! Points on the earth and the grid of the geohash, with Redis's constants.

use std::ops::Range;

pub(crate) const EARTH_RADIUS_M: f64 = 6_372_797.560_856;
pub(crate) const LONGITUDE_MAX: f64 = 180.0;
/// The edge of the Web Mercator projection.
pub(crate) const LATITUDE_MAX: f64 = 85.051_128_78;

/// Bits of each coordinate in a score: 52 together, which a double holds exactly.
pub(super) const DEPTH_MAX: u32 = 26;

/// In degrees.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Point {
    pub longitude: f64,
    pub latitude: f64,
}

impl Point {
    /// The middle of the score's cell. Any score gives a valid point.
    pub(crate) fn from_score(score: f64) -> Point {
        let bits = if score < 0.0 { score as i64 as u64 } else { score as u64 };
        let cell = Cell { column: even_bits(bits >> 1), row: even_bits(bits), depth: DEPTH_MAX };
        let middle = |span: Range<f64>, max: f64| ((span.start + span.end) / 2.0).min(max);
        Point {
            longitude: middle(cell.longitudes(), LONGITUDE_MAX),
            latitude: middle(cell.latitudes(), LATITUDE_MAX),
        }
    }

    pub(super) fn score(self) -> f64 {
        Cell::around(self, DEPTH_MAX).bits() as f64
    }

    /// The standard geohash string, with latitudes up to ±90°. Its last character is padding.
    pub(crate) fn standard_geohash(self) -> [u8; 11] {
        let row = index_of(self.latitude, 90.0, DEPTH_MAX);
        let bits = Cell { row, ..Cell::around(self, DEPTH_MAX) }.bits();
        std::array::from_fn(|at| {
            let digit = 47_usize.checked_sub(5 * at).map_or(0, |shift| bits >> shift & 31);
            b"0123456789bcdefghjkmnpqrstuvwxyz"[digit as usize]
        })
    }

    /// The great-circle distance, by the haversine formula.
    pub(crate) fn distance_m(self, other: Point) -> f64 {
        let across = ((other.longitude.to_radians() - self.longitude.to_radians()) / 2.0).sin();
        if across == 0.0 {
            return self.meridian_distance_m(other);
        }
        let (from, to) = (self.latitude.to_radians(), other.latitude.to_radians());
        let along = ((to - from) / 2.0).sin();
        let haversine = along * along + from.cos() * to.cos() * across * across;
        2.0 * EARTH_RADIUS_M * haversine.sqrt().min(1.0).asin()
    }

    /// The distance from north to south.
    pub(crate) fn meridian_distance_m(self, other: Point) -> f64 {
        EARTH_RADIUS_M * (other.latitude.to_radians() - self.latitude.to_radians()).abs()
    }
}

/// A cell of the grid with 2^depth columns and rows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Cell {
    column: u32,
    row: u32,
    depth: u32,
}

impl Cell {
    pub(super) fn around(point: Point, depth: u32) -> Cell {
        let column = index_of(point.longitude, LONGITUDE_MAX, depth);
        Cell { column, row: index_of(point.latitude, LATITUDE_MAX, depth), depth }
    }

    /// A neighbour; the grid wraps around at its edges.
    pub(super) fn moved(self, east: i32, north: i32) -> Cell {
        let step = |index: u32, by| match by {
            0 => index,
            _ => index.wrapping_add_signed(by) % (1 << self.depth),
        };
        Cell { column: step(self.column, east), row: step(self.row, north), ..self }
    }

    pub(crate) fn longitudes(self) -> Range<f64> {
        span_of(self.column, LONGITUDE_MAX, self.depth)
    }

    pub(crate) fn latitudes(self) -> Range<f64> {
        span_of(self.row, LATITUDE_MAX, self.depth)
    }

    /// The score range of the cell.
    pub(super) fn scores(self) -> Range<f64> {
        let shift = 2 * (DEPTH_MAX - self.depth);
        (self.bits() << shift) as f64..((self.bits() + 1) << shift) as f64
    }

    fn bits(self) -> u64 {
        to_even_bits(self.column) << 1 | to_even_bits(self.row)
    }
}

fn index_of(degrees: f64, max: f64, depth: u32) -> u32 {
    ((degrees + max) / (2.0 * max) * f64::from(1 << depth)) as u32
}

fn span_of(index: u32, max: f64, depth: u32) -> Range<f64> {
    let edge = |index: u32| f64::from(index) / f64::from(1 << depth) * (2.0 * max) - max;
    edge(index)..edge(index.wrapping_add(1))
}

/// Alternating groups of `width` ones and zeros, the ones lowest.
const fn stripes(width: u32) -> u64 {
    u64::MAX / ((1 << width) + 1)
}

fn to_even_bits(value: u32) -> u64 {
    let spread = |bits: u64, width: u32| (bits | bits << width) & stripes(width);
    [16, 8, 4, 2, 1].into_iter().fold(u64::from(value), spread)
}

fn even_bits(bits: u64) -> u32 {
    let gather = |bits: u64, width: u32| (bits | bits >> width) & stripes(2 * width);
    [1, 2, 4, 8, 16].into_iter().fold(bits & stripes(1), gather) as u32
}
