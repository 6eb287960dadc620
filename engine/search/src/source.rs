//! The keys of a shard, as an index reads them.

use crate::schema::KeyType;
use crate::vector::VectorField;

pub trait Source {
    /// Calls `visit` if the key exists and has this type, even if it has expired.
    fn read(&self, key: &[u8], key_type: KeyType, visit: &mut dyn FnMut(&dyn Document));

    /// Announces a field of up to 16 keys that is about to be read.
    fn prefetch(&self, _keys: &[&[u8]], _identifier: &str) {}
}

/// A hash or a JSON document. An *identifier* is a field name or a path.
pub trait Document {
    fn expires_at_ms(&self) -> Option<i64>;

    /// The earliest expiry among the fields that are still shown.
    fn field_expires_at_ms(&self) -> Option<i64> {
        None
    }

    /// Visits the values to index. A JSON array yields its elements.
    fn values(&self, identifier: &str, visit: &mut dyn FnMut(Scalar<'_>));

    /// Appends the vectors at an identifier. False if a value is not a vector of this field.
    fn vectors(&self, identifier: &str, field: &VectorField, out: &mut Vec<f32>) -> bool;

    /// As [`Document::vectors`] for a FLOAT64 field, in its full precision.
    fn doubles(&self, identifier: &str, field: &VectorField, out: &mut Vec<f64>) -> bool {
        let mut floats = Vec::new();
        let is_valid = self.vectors(identifier, field, &mut floats);
        out.extend(floats.into_iter().map(f64::from));
        is_valid
    }

    /// Visits the text that a query returns, or `None` for a JSON null. `as_array` asks for all
    /// matches of a path, instead of the first.
    fn render(&self, identifier: &str, as_array: bool, visit: &mut dyn FnMut(Option<&[u8]>));

    /// The first match of a path, if it is a JSON number or boolean.
    fn number(&self, _identifier: &str) -> Option<f64> {
        None
    }

    /// Visits the names and values that a query returns by default.
    fn render_all(&self, as_array: bool, visit: &mut dyn FnMut(&[u8], &[u8]));
}

#[derive(Clone, Copy)]
pub enum Scalar<'a> {
    Null,
    Boolean(bool),
    Number(f64),
    Text(&'a [u8]),
    /// An object or a nested array.
    Other,
}

/// A position on Earth, in degrees.
#[derive(Clone, Copy, Debug)]
pub struct Point {
    pub longitude: f64,
    pub latitude: f64,
}

impl Point {
    /// Has the bounds of GEOADD.
    pub(crate) fn new(longitude: f64, latitude: f64) -> Option<Point> {
        (longitude.abs() <= 180.0 && latitude.abs() <= 85.051_128_78)
            .then_some(Point { longitude, latitude })
    }

    /// Parses `longitude,latitude`.
    pub(crate) fn parse(text: &[u8]) -> Option<Point> {
        let (longitude, latitude) = str::from_utf8(text).ok()?.trim().split_once([',', ' '])?;
        Point::new(longitude.parse().ok()?, latitude.trim().parse().ok()?)
    }

    /// The great-circle distance, with the radius that GEODIST uses.
    pub(crate) fn meters_to(self, other: Point) -> f64 {
        let haversine = |a: f64, b: f64| ((a - b).to_radians() / 2.0).sin().powi(2);
        let narrowing = self.latitude.to_radians().cos() * other.latitude.to_radians().cos();
        let sum = haversine(self.latitude, other.latitude)
            + narrowing * haversine(self.longitude, other.longitude);
        2.0 * 6_372_797.560_856 * sum.min(1.0).sqrt().asin()
    }
}
