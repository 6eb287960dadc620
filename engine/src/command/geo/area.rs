//! The area of a search, and the cells that cover it.
//!
//! Size and order of the cells are Redis's. They decide the order of an unsorted reply.

use std::ops::Range;

use smallvec::SmallVec;

use super::grid::{Cell, DEPTH_MAX, EARTH_RADIUS_M, LATITUDE_MAX, Point};

/// Half the width of the Mercator projection.
const HALF_WORLD_M: f64 = 20_037_726.37;

/// Steps to the east and to the north.
const NEIGHBOURS: [(i32, i32); 9] =
    [(0, 0), (0, 1), (0, -1), (1, 0), (-1, 0), (1, 1), (-1, 1), (1, -1), (-1, -1)];

/// More than the rounding error of any distance.
const ROUNDING_M: f64 = 1.0;

pub(super) enum Shape {
    Circle { radius_m: f64 },
    Box { half_width_m: f64, half_height_m: f64 },
    Polygon(Vec<Point>),
}

pub(super) struct Area {
    pub center: Point,
    pub shape: Shape,
}

/// A bounding box in degrees, and a bounding circle around the center.
struct Extent {
    longitudes: Range<f64>,
    latitudes: Range<f64>,
    radius_m: f64,
}

impl Area {
    /// The distance from the center, if the point is inside.
    pub(crate) fn distance_m(&self, point: Point) -> Option<f64> {
        let center = self.center;
        let meridian_m = center.meridian_distance_m(point);
        let inside = match self.shape {
            // Avoids the trigonometry for most points outside.
            Shape::Circle { radius_m } if meridian_m > radius_m + ROUNDING_M => false,
            Shape::Circle { radius_m } => {
                return Some(center.distance_m(point)).filter(|distance| *distance <= radius_m);
            }
            Shape::Box { half_width_m, half_height_m } => {
                let same_latitude = Point { longitude: center.longitude, ..point };
                meridian_m <= half_height_m && point.distance_m(same_latitude) <= half_width_m
            }
            Shape::Polygon(ref corners) => encloses(corners, point),
        };
        inside.then(|| center.distance_m(point))
    }

    /// The cell of the center, and those of its neighbours that the area reaches.
    pub(super) fn cells(&self) -> SmallVec<Cell, 9> {
        let Extent { longitudes, latitudes, radius_m } = self.extent();
        let mut depth = depth_for(radius_m, self.center.latitude);
        let middle = Cell::around(self.center, depth);
        let (low, high) = (middle.moved(-1, -1), middle.moved(1, 1));
        let too_small = low.latitudes().start > latitudes.start
            || high.latitudes().end < latitudes.end
            || low.longitudes().start > longitudes.start
            || high.longitudes().end < longitudes.end;
        depth -= u32::from(too_small && depth > 1);
        let middle = Cell::around(self.center, depth);
        let ends_within = |step: i32, cell: Range<f64>, area: &Range<f64>| {
            depth > 1 && (step < 0 && cell.start < area.start || step > 0 && cell.end > area.end)
        };
        let mut cells = SmallVec::new();
        for (east, north) in NEIGHBOURS {
            let cell = middle.moved(east, north);
            if !ends_within(east, middle.longitudes(), &longitudes)
                && !ends_within(north, middle.latitudes(), &latitudes)
                && !cells.contains(&cell)
            {
                cells.push(cell);
            }
        }
        cells
    }

    fn extent(&self) -> Extent {
        let (east_m, north_m, radius_m) = match self.shape {
            Shape::Circle { radius_m } => (radius_m, radius_m, radius_m),
            Shape::Box { half_width_m: east, half_height_m: north } => {
                (east, north, east.hypot(north))
            }
            Shape::Polygon(ref corners) => return self.extent_of_polygon(corners),
        };
        let Point { longitude, latitude } = self.center;
        let north = (north_m / EARTH_RADIUS_M).to_degrees();
        // The area spans most degrees on the side of the pole.
        let narrowing = (latitude.abs() + north).to_radians().cos();
        let east = (east_m / EARTH_RADIUS_M / narrowing).to_degrees();
        Extent {
            longitudes: longitude - east..longitude + east,
            latitudes: latitude - north..latitude + north,
            radius_m,
        }
    }

    fn extent_of_polygon(&self, corners: &[Point]) -> Extent {
        let span = |coordinate: fn(&Point) -> f64| {
            let degrees = corners.iter().map(coordinate);
            degrees.clone().fold(f64::MAX, f64::min)..degrees.fold(f64::MIN, f64::max)
        };
        let (longitudes, latitudes) = (span(|at| at.longitude), span(|at| at.latitude));
        // Edges are straight on the map, so a wide polygon lies opposite its centroid.
        let mut radius_m =
            if longitudes.end - longitudes.start > 180.0 { HALF_WORLD_M } else { 0.0 };
        for longitude in [longitudes.start, longitudes.end] {
            for latitude in [latitudes.start, latitudes.end] {
                radius_m = radius_m.max(self.center.distance_m(Point { longitude, latitude }));
            }
        }
        Extent { longitudes, latitudes, radius_m }
    }
}

/// The 3D mean of the corners, projected onto the sphere.
pub(crate) fn centroid(corners: &[Point]) -> Point {
    let mut x = 0.0;
    let mut y = 0.0;
    let mut z = 0.0_f64;
    for corner in corners {
        let (height, radius) = corner.latitude.to_radians().sin_cos();
        let (sine, cosine) = corner.longitude.to_radians().sin_cos();
        x += radius * cosine;
        y += radius * sine;
        z += height;
    }
    let latitude = z.atan2(f64::hypot(x, y)).to_degrees().clamp(-LATITUDE_MAX, LATITUDE_MAX);
    Point { longitude: f64::atan2(y, x).to_degrees(), latitude }
}

/// Whether a ray from the point to the east crosses an odd number of edges.
fn encloses(corners: &[Point], point: Point) -> bool {
    let edges = corners.iter().zip(corners.iter().cycle().skip(1));
    let crossed = edges.filter(|(from, to)| {
        let share = (point.latitude - from.latitude) / (to.latitude - from.latitude);
        (from.latitude > point.latitude) != (to.latitude > point.latitude)
            && point.longitude < from.longitude + share * (to.longitude - from.longitude)
    });
    crossed.count() % 2 == 1
}

/// The depth at which a cell is wider than the radius. Cells narrow towards the poles.
fn depth_for(radius_m: f64, latitude: f64) -> u32 {
    let doublings = (0..30).take_while(|times| radius_m * f64::from(1 << times) < HALF_WORLD_M);
    let coarser = 1 + u32::from(latitude.abs() > 66.0) + u32::from(latitude.abs() > 80.0);
    (doublings.count() as u32).saturating_sub(coarser).clamp(1, DEPTH_MAX)
}
