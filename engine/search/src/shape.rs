//! The points and polygons of GEOSHAPE fields, and the relations between them.
//!
//! The edges of a spherical polygon are arcs of great circles. A gnomonic projection makes those
//! straight, so the planar predicates of the crate `geo` serve both coordinate systems.

mod edges;

pub(crate) use edges::Relation;
use edges::{EdgeTree, is_simple, rings};
use geo::coordinate_position::CoordPos;
use geo::{
    BoundingRect, Contains, Coord, CoordsIter, Intersects, LineString, MapCoords, Point, Polygon,
    Rect, Relate, RemoveRepeatedPoints,
};
use wkt::TryFromWkt;

use crate::Result;
use crate::limits::SHAPE_POINTS_MAX;
use crate::words::quote;

/// Products of larger coordinates could overflow.
const COORDINATE_MAX: f64 = 1e100;

/// Two caps of this radius that overlap fit in the hemisphere that one projection covers.
const RADIUS_DEGREES_MAX: f64 = 44.0;

/// Caps that are closer than this angle may touch, given rounding errors.
const MARGIN_RADIANS: f64 = 1e-9;

#[derive(Debug)]
pub(crate) struct Shape {
    figure: Figure,
    extent: Extent,
}

pub(crate) const RELATIONS: &[(&str, Relation)] = &[
    ("WITHIN", Relation::Within),
    ("CONTAINS", Relation::Contains),
    ("INTERSECTS", Relation::Intersects),
    ("DISJOINT", Relation::Disjoint),
];

#[derive(Debug)]
pub(crate) struct ShapeQuery {
    pub relation: Relation,
    shape: Shape,
    /// A spherical shape in the plane that touches its center.
    planar: Figure,
    /// Those of `planar`, if it is a polygon.
    edges: Option<EdgeTree>,
}

#[derive(Clone, Debug)]
enum Figure {
    Point(Point),
    Polygon(Polygon),
}

#[derive(Clone, Copy, Debug)]
enum Extent {
    Flat(Rect),
    /// The radius is an angle, in radians.
    Cap {
        center: Direction,
        radius: f64,
    },
}

/// A unit vector from the center of the Earth.
#[derive(Clone, Copy, Debug)]
struct Direction([f64; 3]);

impl Shape {
    /// Parses the well-known text (WKT) of a point or a valid polygon.
    pub(crate) fn parse(text: &[u8], is_flat: bool) -> Result<Shape> {
        let invalid = |why: &str| format!("Invalid shape '{}': {why}", quote(text));
        let figure = Figure::parse(text).map_err(|why| invalid(&why))?;
        let [x_max, y_max] = if is_flat { [COORDINATE_MAX; 2] } else { [180.0, 90.0] };
        if !figure.coordinates().all(|it| it.x.abs() <= x_max && it.y.abs() <= y_max) {
            return Err(invalid("a coordinate is out of range; the longitude comes first"));
        }
        let shape = Shape { extent: Extent::of(&figure, is_flat), figure };
        if let Extent::Cap { radius, .. } = shape.extent
            && !(..=RADIUS_DEGREES_MAX).contains(&radius.to_degrees())
        {
            return Err(invalid("a SPHERICAL polygon is limited to a radius of 4,800 km"));
        }
        match shape.planar() {
            Figure::Polygon(polygon) if !is_simple(&polygon) => {
                Err(invalid("its edges must not cross or touch, and holes must lie inside it"))
            }
            _ => Ok(shape),
        }
    }

    /// The memory beyond `size_of::<Shape>()`.
    pub(crate) fn heap_bytes(&self) -> usize {
        self.figure.point_count() * size_of::<Coord>()
    }

    fn planar(&self) -> Figure {
        match self.extent {
            Extent::Flat(_) => self.figure.clone(),
            Extent::Cap { center, .. } => self.figure.projected(center),
        }
    }
}

impl ShapeQuery {
    pub(crate) fn new(relation: Relation, shape: Shape) -> ShapeQuery {
        let planar = shape.planar();
        let edges = if let Figure::Polygon(it) = &planar { Some(EdgeTree::new(it)) } else { None };
        ShapeQuery { relation, shape, planar, edges }
    }

    /// Whether `stored` has the relation to the query's shape. Adds the estimated time to `ns`.
    pub(crate) fn matches(&self, stored: &Shape, ns: &mut usize) -> bool {
        *ns += 50;
        match (self.shape.extent, stored.extent) {
            (Extent::Flat(a), Extent::Flat(b)) if a.intersects(&b) => {
                self.matches_planar(&stored.figure, ns)
            }
            (
                Extent::Cap { center, radius },
                Extent::Cap { center: other, radius: other_radius },
            ) if center.angle_to(other) <= radius + other_radius + MARGIN_RADIANS => {
                let reach = center.angle_to(other) + other_radius;
                if reach.to_degrees() <= 2.0 * RADIUS_DEGREES_MAX {
                    return self.matches_planar(&stored.figure.projected(center), ns);
                }
                let middle = center.halfway_to(other);
                self.compare(
                    &stored.figure.projected(middle),
                    &self.shape.figure.projected(middle),
                    ns,
                )
            }
            _ => self.relation == Relation::Disjoint,
        }
    }

    fn matches_planar(&self, stored: &Figure, ns: &mut usize) -> bool {
        let Some(edges) = &self.edges else { return self.compare(stored, &self.planar, ns) };
        match (stored, self.relation) {
            (Figure::Polygon(polygon), relation) => edges.relate(polygon, relation, ns),
            (Figure::Point(it), Relation::Within) => edges.locate(it.0, ns) == CoordPos::Inside,
            (Figure::Point(_), Relation::Contains) => false,
            (Figure::Point(it), relation) => {
                (edges.locate(it.0, ns) == CoordPos::Outside) == (relation == Relation::Disjoint)
            }
        }
    }

    /// Takes time for all points of both figures.
    fn compare(&self, stored: &Figure, given: &Figure, ns: &mut usize) -> bool {
        let has_point = [stored, given].iter().any(|it| matches!(it, Figure::Point(_)));
        *ns += (stored.point_count() + given.point_count()) * if has_point { 10 } else { 500 };
        match self.relation {
            Relation::Within => given.contains(stored),
            Relation::Contains => stored.contains(given),
            Relation::Intersects => stored.intersects(given),
            Relation::Disjoint => !stored.intersects(given),
        }
    }
}

impl Figure {
    fn parse(text: &[u8]) -> Result<Figure> {
        let text = str::from_utf8(text).map_err(|_| "expected UTF-8")?.trim_start();
        if text.bytes().filter(|byte| *byte == b',').count() >= SHAPE_POINTS_MAX {
            return Err(format!("a polygon is limited to {SHAPE_POINTS_MAX} points"));
        }
        let is =
            |name: &str| text.get(..name.len()).is_some_and(|it| it.eq_ignore_ascii_case(name));
        // Other types could nest, and the parser recurses.
        let parsed = match () {
            () if is("POINT") => Point::try_from_wkt_str(text).map(Figure::Point),
            () if is("POLYGON") => Polygon::try_from_wkt_str(text)
                .map(|polygon: Polygon| Figure::Polygon(polygon.remove_repeated_points())),
            () => return Err("expected a POINT or a POLYGON".into()),
        };
        match parsed.map_err(|_| "expected the form POINT(1 2) or POLYGON((0 0, 0 9, 9 9, 0 0))")? {
            Figure::Polygon(polygon) if rings(&polygon).any(|ring| ring.0.len() < 4) => {
                Err("a ring needs three points".into())
            }
            figure => Ok(figure),
        }
    }

    fn coordinates(&self) -> Box<dyn Iterator<Item = Coord> + '_> {
        match self {
            Figure::Point(point) => Box::new(point.coords_iter()),
            Figure::Polygon(polygon) => Box::new(polygon.coords_iter()),
        }
    }

    fn point_count(&self) -> usize {
        if let Figure::Polygon(polygon) = self { polygon.coords_count() } else { 1 }
    }

    /// The projection from the center of the Earth onto the plane that touches it at `center`.
    fn projected(&self, center: Direction) -> Figure {
        let Direction([x, y, z]) = center;
        let (sin, cos) = y.atan2(x).sin_cos();
        let (east, north) = ([-sin, cos, 0.0], [-z * cos, -z * sin, x.hypot(y)]);
        let project = |at: Coord| {
            let point = Direction::of(at);
            Coord { x: point.dot(east), y: point.dot(north) } / point.dot(center.0)
        };
        match self {
            Figure::Point(point) => Figure::Point(project(point.0).into()),
            Figure::Polygon(polygon) => Figure::Polygon(polygon.map_coords(project)),
        }
    }

    /// As in Redis, a point contains nothing, and a polygon not the points of its boundary.
    fn contains(&self, inner: &Figure) -> bool {
        match (self, inner) {
            (Figure::Polygon(outer), Figure::Polygon(inner)) => outer.relate(inner).is_contains(),
            (Figure::Polygon(outer), Figure::Point(inner)) => outer.contains(inner),
            (Figure::Point(_), _) => false,
        }
    }

    fn intersects(&self, other: &Figure) -> bool {
        match (self, other) {
            // `Intersects` would compare every edge with every other.
            (Figure::Polygon(a), Figure::Polygon(b)) => a.relate(b).is_intersects(),
            (Figure::Polygon(polygon), Figure::Point(point))
            | (Figure::Point(point), Figure::Polygon(polygon)) => polygon.intersects(point),
            (Figure::Point(a), Figure::Point(b)) => a == b,
        }
    }
}

impl Extent {
    fn of(figure: &Figure, is_flat: bool) -> Extent {
        let points = LineString::from_iter(figure.coordinates());
        let bounds = points.bounding_rect().expect("a figure has a point");
        if is_flat {
            return Extent::Flat(bounds);
        }
        let directions = Vec::from_iter(points.into_iter().map(Direction::of));
        let farthest = |from: Direction| {
            let angles = directions.iter().map(|it| (from.angle_to(*it), *it));
            angles.max_by(|a, b| a.0.total_cmp(&b.0)).expect("a figure has a point")
        };
        // The middle of a long diagonal. The mean of all points would lean towards a detailed side.
        let one_end = farthest(directions[0]).1;
        let center = one_end.halfway_to(farthest(one_end).1);
        Extent::Cap { center, radius: farthest(center).0 }
    }
}

impl Direction {
    fn of(Coord { x: longitude, y: latitude }: Coord) -> Direction {
        let (y, x) = longitude.to_radians().sin_cos();
        let (z, scale) = latitude.to_radians().sin_cos();
        Direction([x * scale, y * scale, z])
    }

    fn halfway_to(self, other: Direction) -> Direction {
        let sum = std::array::from_fn(|at| self.0[at] + other.0[at]);
        let length = Direction(sum).dot(sum).sqrt();
        Direction(sum.map(|it| it / length))
    }

    fn dot(self, other: [f64; 3]) -> f64 {
        self.0.iter().zip(other).map(|(a, b)| a * b).sum()
    }

    /// By the chord, which stays exact for small angles.
    fn angle_to(self, other: Direction) -> f64 {
        let chord = std::array::from_fn(|at| self.0[at] - other.0[at]);
        2.0 * (Direction(chord).dot(chord).sqrt() / 2.0).min(1.0).asin()
    }
}
