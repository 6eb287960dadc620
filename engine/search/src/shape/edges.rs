//! Tests on the edges of planar polygons, where those of the crate `geo` are slow for many points.
//! All rest on its exact orientation predicate.

use geo::coordinate_position::{CoordPos, CoordinatePosition};
use geo::kernels::{Kernel, Orientation, RobustKernel};
use geo::{Coord, Intersects, Line, LineString, Polygon, Winding};
use rstar::primitives::GeomWithData;
use rstar::{AABB, RTree, RTreeObject};

/// Estimated times of a search in the tree, and of each edge that it finds.
const SEARCH_NS: usize = 300;
const EDGE_NS: usize = 30;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Relation {
    Within,
    Contains,
    Intersects,
    Disjoint,
}

/// An edge with the interior on its left, and the corner before its start.
type Edge = GeomWithData<Line, Coord>;

/// A simple polygon that is prepared for many comparisons. Each adds its estimated time to `ns`.
#[derive(Debug)]
pub(super) struct EdgeTree {
    edges: RTree<Edge>,
    /// A point of each ring.
    ring_points: Vec<Coord>,
}

impl EdgeTree {
    pub(super) fn new(polygon: &Polygon) -> EdgeTree {
        EdgeTree {
            edges: RTree::bulk_load(edges_of(polygon).collect()),
            ring_points: rings(polygon).map(|ring| ring[0]).collect(),
        }
    }

    /// Counts the edges that a ray to the right crosses.
    pub(super) fn locate(&self, point: Coord, ns: &mut usize) -> CoordPos {
        let ray = AABB::from_corners(point.into(), (f64::MAX, point.y).into());
        let mut is_inside = false;
        *ns += SEARCH_NS;
        for edge in self.edges.locate_in_envelope_intersecting(ray).map(Edge::geom) {
            *ns += EDGE_NS;
            if edge.intersects(&point) {
                return CoordPos::OnBoundary;
            }
            let ends_above = edge.end.y > point.y;
            is_inside ^= (edge.start.y > point.y) != ends_above
                && (side(*edge, point) == Orientation::CounterClockwise) == ends_above;
        }
        if is_inside { CoordPos::Inside } else { CoordPos::Outside }
    }

    /// Whether another simple polygon has a relation to this one.
    pub(crate) fn relate(&self, other: &Polygon, relation: Relation, ns: &mut usize) -> bool {
        for theirs in edges_of(other) {
            *ns += SEARCH_NS + self.ring_points.len();
            for ours in self.edges.locate_in_envelope_intersecting(theirs.envelope()) {
                *ns += EDGE_NS;
                let decides = match relation {
                    Relation::Within => leaves(&theirs, ours),
                    Relation::Contains => leaves(ours, &theirs),
                    _ => ours.geom().intersects(theirs.geom()),
                };
                if decides {
                    return relation == Relation::Intersects;
                }
            }
        }
        // No ring is both inside and outside the other polygon, so one of its points decides.
        let mut has_theirs = |place| rings(other).any(|it| self.locate(it[0], ns) == place);
        let has_ours =
            |place| self.ring_points.iter().any(|it| other.coordinate_position(it) == place);
        match relation {
            Relation::Within => !has_theirs(CoordPos::Outside) && !has_ours(CoordPos::Inside),
            Relation::Contains => !has_ours(CoordPos::Outside) && !has_theirs(CoordPos::Inside),
            Relation::Intersects => has_theirs(CoordPos::Inside) || has_ours(CoordPos::Inside),
            Relation::Disjoint => !has_theirs(CoordPos::Inside) && !has_ours(CoordPos::Inside),
        }
    }
}

pub(super) fn rings(polygon: &Polygon) -> impl Iterator<Item = &LineString> {
    [polygon.exterior()].into_iter().chain(polygon.interiors())
}

/// Whether only consecutive edges meet, and each hole lies in the polygon and in no other hole.
///
/// A line sweeps from left to right (Shamos and Hoey, 1976). The first edges to cross are neighbors
/// on it before they do.
pub(super) fn is_simple(polygon: &Polygon) -> bool {
    let mut corners = Vec::new();
    for (ring, LineString(points)) in rings(polygon).enumerate() {
        let before = |at: usize| points[at.checked_sub(1).unwrap_or(points.len() - 2)];
        corners.extend(
            (0..points.len() - 1).map(|at| (points[at], [before(at), points[at + 1]], ring)),
        );
    }
    corners.sort_by(|a, b| a.0.x_y().partial_cmp(&b.0.x_y()).expect("coordinates are finite"));
    if corners.windows(2).any(|pair| pair[0].0 == pair[1].0) {
        return false;
    }
    // `active` has the positions of the `edges` that the line cuts, from the bottom up.
    let (mut edges, mut active) = (Vec::<Line>::new(), Vec::<usize>::new());
    let mut is_reached = vec![false; 1 + polygon.interiors().len()];
    for (point, mut neighbors, ring) in corners {
        let turn = side(Line::new(point, neighbors[0]), neighbors[1]);
        if turn == Orientation::Clockwise {
            neighbors.reverse();
        }
        let first_new = edges.len();
        let ahead = neighbors.into_iter().filter(|it| it.x_y() > point.x_y());
        edges.extend(ahead.map(|it| Line::new(point, it)));
        let new_count = edges.len() - first_new;
        let side_of = |edge: &usize| side(edges[*edge], point);
        let below = active.partition_point(|it| side_of(it) == Orientation::CounterClockwise);
        let met = active[below..].iter().take_while(|it| side_of(it) == Orientation::Collinear);
        let met_count = met.count();
        // Above an odd number of edges, a point is inside the polygon.
        let is_misplaced =
            !std::mem::replace(&mut is_reached[ring], true) && (below % 2 == 1) != (ring > 0);
        let overlaps = new_count == 2 && turn == Orientation::Collinear;
        if met_count + new_count != 2 || is_misplaced || overlaps {
            return false;
        }
        active.splice(below..below + met_count, first_new..edges.len());
        let mut new_pairs = active[below.saturating_sub(1)..].windows(2).take(new_count + 1);
        if new_pairs.any(|pair| cross(edges[pair[0]], edges[pair[1]])) {
            return false;
        }
    }
    true
}

fn edges_of(polygon: &Polygon) -> impl Iterator<Item = Edge> {
    rings(polygon).enumerate().flat_map(|(number, ring)| {
        let (len, is_reversed) = (ring.0.len() - 1, ring.is_cw() == (number == 0));
        let corner = move |at: usize| ring[if is_reversed { len - at % len } else { at % len }];
        (0..len).map(move |at| Edge::new(Line::new(corner(at + 1), corner(at + 2)), corner(at)))
    })
}

/// Whether the polygon of `inner` reaches out of that of `outer` where the edges meet. The end of
/// an edge is left to the next one.
fn leaves(inner: &Edge, outer: &Edge) -> bool {
    let lines = [*inner.geom(), *outer.geom()];
    let is_shared = |point: &Coord| {
        lines.iter().all(|it| it.end != *point && (it.start == *point || it.intersects(point)))
    };
    let leaves_at = |point: Coord| {
        // Around the point, an interior runs counterclockwise from the way ahead to the way back.
        let [inner_back, outer_back] = [inner, outer]
            .map(|it| if it.geom().start == point { it.data } else { it.geom().start });
        let base = Line::new(point, lines[1].end);
        !turns_less(base, lines[0].end, inner_back) || turns_less(base, outer_back, inner_back)
    };
    cross(lines[0], lines[1]) || lines.iter().map(|it| it.start).filter(is_shared).any(leaves_at)
}

/// Whether a ray that turns counterclockwise from `base` reaches `a` before `b`.
fn turns_less(base: Line, a: Coord, b: Coord) -> bool {
    let is_after = |point: Coord| point.x_y() > base.start.x_y();
    let is_in_second_half = |point| match side(base, point) {
        Orientation::Collinear => is_after(point) != is_after(base.end),
        side => side == Orientation::Clockwise,
    };
    match [a, b].map(is_in_second_half) {
        [first, second] if first != second => second,
        _ => side(Line::new(base.start, a), b) == Orientation::CounterClockwise,
    }
}

/// Whether two edges meet in one point that is inside both.
fn cross(a: Line, b: Line) -> bool {
    let separates = |line: Line, other: Line| {
        let sides = [side(line, other.start), side(line, other.end)];
        sides[0] != sides[1] && !sides.contains(&Orientation::Collinear)
    };
    separates(a, b) && separates(b, a)
}

fn side(line: Line, point: Coord) -> Orientation {
    // The predicate is slowest where its result is 0.
    if point == line.start || point == line.end {
        return Orientation::Collinear;
    }
    RobustKernel::orient2d(line.start, line.end, point)
}
