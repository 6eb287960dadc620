//! GEOSHAPE fields.

use geo::{Contains, Geometry, Intersects, Point, Polygon, Relate, RemoveRepeatedPoints};
use wkt::TryFromWkt;

use super::*;
use crate::shape::{RELATIONS, Shape, ShapeQuery};

/// The relations that `stored` has to `given`.
fn relations(stored: &str, given: &str, is_flat: bool) -> Result<String> {
    let (stored, mut names) = (Shape::parse(stored.as_bytes(), is_flat)?, Vec::new());
    for (name, relation) in RELATIONS {
        let query = ShapeQuery::new(*relation, Shape::parse(given.as_bytes(), is_flat)?);
        names.extend(query.matches(&stored, &mut 0).then_some(*name));
    }
    Ok(names.join(" "))
}

#[test]
fn flat_shapes_relate_as_simple_features_do() {
    let frame = "POLYGON((0 0,9 0,9 9,0 9,0 0),(4 4,6 4,6 6,4 6,4 4))";
    for (stored, wanted) in [
        ("POINT(1 1)", "WITHIN INTERSECTS"),
        ("point (0 1)", "INTERSECTS"),
        ("POINT(5 5)", "DISJOINT"),
        ("POLYGON((0 0,0 1,1 1,0 0))", "WITHIN INTERSECTS"),
        ("POLYGON((3 3,7 3,7 7,3 7,3 3))", "INTERSECTS"),
        ("POLYGON((0 0,9 0,9 9,0 9,0 0))", "CONTAINS INTERSECTS"),
        (frame, "WITHIN CONTAINS INTERSECTS"),
    ] {
        assert_eq!(relations(stored, frame, true).unwrap(), wanted, "{stored}");
    }
}

#[test]
fn spherical_edges_follow_great_circles() {
    // From 60° north to 60° north over 60° of longitude, an arc rises to atan(tan 60° / cos 30°).
    let band = "POLYGON((-30 50,30 50,30 60,-30 60,-30 50))";
    let pacific = "POLYGON((170 -5,-170 -5,-170 5,170 5,170 -5))";
    let arctic = "POLYGON((0 80,120 80,-120 80,0 80))";
    let [west, east] = ["POLYGON((-80 0,-40 30,1 0,-80 0))", "POLYGON((80 0,40 30,-1 0,80 0))"];
    for (stored, given, wanted) in [
        ("POINT(0 63.43)", band, "WITHIN INTERSECTS"),
        ("POINT(0 63.44)", band, "DISJOINT"),
        ("POINT(0 51)", band, "DISJOINT"),
        ("POINT(180 0)", pacific, "WITHIN INTERSECTS"),
        ("POINT(0 0)", pacific, "DISJOINT"),
        (arctic, "POINT(45 90)", "CONTAINS INTERSECTS"),
        ("POINT(13.4 52.5)", "POINT(13.4 52.5)", "INTERSECTS"),
        (west, east, "INTERSECTS"),
    ] {
        assert_eq!(relations(stored, given, false).unwrap(), wanted, "{stored} {given}");
    }
}

#[test]
fn invalid_shapes_name_their_cause() {
    let long = format!("POLYGON(({}0 0))", "1 1,".repeat(10_000));
    for (text, cause) in [
        ("LINESTRING(0 0,1 1)", "expected a POINT or a POLYGON"),
        ("POINT(0 91)", "out of range"),
        ("POLYGON EMPTY", "three points"),
        ("POLYGON((0 0,2 2,2 0,0 2,0 0))", "must not cross"),
        ("POLYGON((0 0,1 0,1 1,0 0),(5 5,6 5,6 6,5 5))", "inside it"),
        ("POLYGON((0 0,100 0,50 10,0 0))", "limited to a radius"),
        ("POLYGON((0 0,180 0,90 1,0 0))", "limited to a radius"),
        (&long, "10000 points"),
    ] {
        let error = Shape::parse(text.as_bytes(), false).unwrap_err();
        assert!(error.contains(cause), "{error}");
    }
}

/// Points of a small grid make shared corners and edges common, and the projection perturbs them.
#[test]
fn relations_of_degenerate_pairs_are_consistent() {
    let (mut rng, mut valid_count) = (Rng(9), 0);
    for round in 0..10_000 {
        let (scale, is_flat) = ([1.0, 0.1, 1e-7, 7.3][round / 2 % 4], round % 2 == 0);
        let [a, b] = [(); 2].map(|()| {
            let count = 3 + rng.below(3);
            let mut coordinate = || 1.7 + rng.below(5) as f64 * scale;
            let points =
                Vec::from_iter((0..count).map(|_| format!("{} {}", coordinate(), coordinate())));
            format!("POLYGON(({},{}))", points.join(","), points[0])
        });
        let Ok(found) = relations(&a, &b, is_flat) else { continue };
        assert!(found == "DISJOINT" || found.ends_with("INTERSECTS"), "{a} {b}: {found}");
        valid_count += 1;
    }
    assert!(valid_count > 1000, "{valid_count}");
}

#[test]
fn shape_clauses_combine_with_others_and_skip_invalid_documents() {
    let mut shard = Shard::new("s GEOSHAPE FLAT n NUMERIC");
    (0..300).for_each(|n| shard.set(n, hash(&format!("n={n};s=POINT({n} 1)"))));
    shard.set("bad", hash("n=5;s=POINT(5)"));
    shard.set("none", hash("n=5"));
    let square = b"POLYGON((0 0,200 0,200 200,0 200,0 0))";
    for (query, count) in
        [("@s:[WITHIN $p]", 199), ("@s:[disjoint $p]", 99), ("@n<9 -@s:[WITHIN $p]", 2)]
    {
        let arguments =
            [vec![query.as_bytes()], words("DIALECT 2 PARAMS 2 p"), vec![square]].concat();
        let (_, partial) = shard.run(Command::Search, &arguments, |_| ()).unwrap();
        assert_eq!(partial.count(0) as usize, count, "{query}");
    }
}

/// Compares every edge with every other, and every hole with every ring.
fn is_simple_by_definition(polygon: &Polygon) -> bool {
    let rings = Vec::from_iter([polygon.exterior()].into_iter().chain(polygon.interiors()));
    let edges = Vec::from_iter(rings.iter().flat_map(|ring| ring.lines()));
    let is_alone = |edge: &geo::Line| {
        edges.iter().filter(|it| it.intersects(edge)).count() == 3
            && edges.iter().filter(|it| it.intersects(&edge.start)).count() == 2
    };
    let lies_in = |hole: usize, ring: usize| {
        Polygon::new(rings[ring].clone(), vec![]).contains(&rings[hole][0])
    };
    rings.iter().all(|ring| ring.0.len() > 3)
        && edges.iter().all(is_alone)
        && (1..rings.len()).all(|hole| (0..rings.len()).all(|it| lies_in(hole, it) == (it == 0)))
}

fn random_polygon(rng: &mut Rng) -> String {
    let rings = (0..=rng.below(3)).map(|_| {
        let size = 1 + rng.below(12);
        let [x, y] = [(); 2].map(|()| rng.below(13 - size));
        let mut points = vec![(x, y), (x + size, y), (x + size, y + size), (x, y + size)];
        if rng.below(2) == 0 {
            let count = 3 + rng.below(5);
            points =
                (0..count).map(|_| (x + rng.below(size + 1), y + rng.below(size + 1))).collect();
        }
        points.push(points[0]);
        format!("({})", Vec::from_iter(points.iter().map(|(x, y)| format!("{x} {y}"))).join(","))
    });
    format!("POLYGON({})", Vec::from_iter(rings).join(","))
}

#[test]
fn validity_and_relations_equal_their_definitions_on_a_small_grid() {
    let (mut rng, mut valid) = (Rng(2), Vec::new());
    for _ in 0..10_000 {
        let text = random_polygon(&mut rng);
        let polygon = Polygon::try_from_wkt_str(&text).unwrap().remove_repeated_points();
        let is_valid = is_simple_by_definition(&polygon);
        assert_eq!(Shape::parse(text.as_bytes(), true).is_ok(), is_valid, "{text}");
        let copies = usize::from(is_valid) * (1 + 10 * polygon.interiors().len());
        valid.extend(std::iter::repeat_n((text, Geometry::from(polygon)), copies));
    }
    let mut counts = BTreeMap::<_, usize>::new();
    for same @ (given, area) in &valid {
        let [x, y] = [(); 2].map(|()| rng.below(13) as f64);
        let point = (format!("POINT({x} {y})"), Point::new(x, y).into());
        for (stored, figure) in [&point, same, &valid[rng.below(valid.len())]] {
            let it = figure.relate(area);
            let holds = [it.is_within(), it.is_contains(), it.is_intersects(), it.is_disjoint()];
            let names = RELATIONS.iter().zip(holds).filter(|it| it.1).map(|it| it.0.0);
            let wanted = Vec::from_iter(names).join(" ");
            assert_eq!(relations(stored, given, true).unwrap(), wanted, "{stored} {given}");
            *counts.entry(wanted).or_default() += 1;
        }
    }
    assert!(counts.values().filter(|it| **it > 100).count() >= 4, "{counts:?}");
}

#[test]
fn the_work_for_a_document_hardly_depends_on_the_points_of_the_query() {
    let [few, many] = [50, 5000].map(|count| {
        let angles = (0..count).map(|at| std::f64::consts::TAU * f64::from(at) / f64::from(count));
        let points = Vec::from_iter(angles.map(|it| format!("{} {}", it.cos(), it.sin())));
        let parse =
            |ring: &str| Shape::parse(format!("POLYGON(({ring}))").as_bytes(), false).unwrap();
        let (query, mut ns) = (ShapeQuery::new(RELATIONS[0].1, parse(&points.join(","))), 0);
        assert!(query.matches(&parse("0 0,0.1 0,0 0.1"), &mut ns));
        assert!(!query.matches(&parse("0.9 0.1,1.1 0.1,0.9 0.2"), &mut ns));
        ns
    });
    assert!(many < 2 * few, "{many} {few}");
}
