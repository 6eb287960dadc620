//! GEOSHAPE fields.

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
