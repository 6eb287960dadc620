//! Tests on the edges of planar polygons, where those of the crate `geo` are slow for many points.
//! All rest on its exact orientation predicate.

use geo::kernels::{Kernel, Orientation, RobustKernel};
use geo::{Contains, Coord, Intersects, Line, LineString, Polygon};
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

/// A simple polygon that is prepared for many comparisons. Each gives the narrowest relation that
/// the other figure has to it, and adds its estimated time to `ns`.
#[derive(Debug)]
pub(super) struct EdgeTree {
    edges: RTree<Line>,
    /// A point of each ring, the exterior first.
    ring_points: Vec<Coord>,
}

impl EdgeTree {
    pub fn new(polygon: &Polygon) -> EdgeTree {
        EdgeTree {
            edges: RTree::bulk_load(rings(polygon).flat_map(LineString::lines).collect()),
            ring_points: rings(polygon).map(|ring| ring[0]).collect(),
        }
    }

    /// Counts the edges that a ray to the right crosses.
    pub fn relate_point(&self, point: Coord, ns: &mut usize) -> Relation {
        let ray = AABB::from_corners(point.into(), (f64::MAX, point.y).into());
        let mut is_inside = false;
        *ns += SEARCH_NS;
        for edge in self.edges.locate_in_envelope_intersecting(&ray) {
            *ns += EDGE_NS;
            if edge.intersects(&point) {
                return Relation::Intersects;
            }
            let ends_above = edge.end.y > point.y;
            is_inside ^= (edge.start.y > point.y) != ends_above
                && (side(*edge, point) == Orientation::CounterClockwise) == ends_above;
        }
        if is_inside { Relation::Within } else { Relation::Disjoint }
    }

    /// `None` if the boundaries touch, and no two edges cross.
    pub fn relate_polygon(&self, other: &Polygon, ns: &mut usize) -> Option<Relation> {
        let mut touches = false;
        for line in rings(other).flat_map(LineString::lines) {
            *ns += SEARCH_NS + self.ring_points.len();
            for edge in self.edges.locate_in_envelope_intersecting(&line.envelope()) {
                *ns += EDGE_NS;
                if cross(*edge, line) {
                    return Some(Relation::Intersects);
                }
                touches = touches || edge.intersects(&line);
            }
        }
        if touches {
            return None;
        }
        // Each ring lies wholly inside or outside the other polygon, so one of its points decides.
        let theirs = rings(other).position(|it| self.relate_point(it[0], ns) == Relation::Within);
        let ours = self.ring_points.iter().position(|point| other.contains(point));
        Some(match (theirs, ours) {
            (None, None) => Relation::Disjoint,
            (Some(0), None) => Relation::Within,
            (None, Some(0)) => Relation::Contains,
            _ => Relation::Intersects,
        })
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

/// Whether two edges meet in one point that is inside both.
fn cross(a: Line, b: Line) -> bool {
    let separates = |line: Line, other: Line| {
        let sides = [side(line, other.start), side(line, other.end)];
        sides[0] != sides[1] && !sides.contains(&Orientation::Collinear)
    };
    separates(a, b) && separates(b, a)
}

fn side(line: Line, point: Coord) -> Orientation {
    RobustKernel::orient2d(line.start, line.end, point)
}
