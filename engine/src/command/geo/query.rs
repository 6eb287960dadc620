//! The arguments of GEOSEARCH and of the GEORADIUS family.

use super::area::{Shape, centroid};
use super::grid::{LATITUDE_MAX, LONGITUDE_MAX, Point};
use super::point_of;
use crate::args::Args;
use crate::command::parse::{float, integer};
use crate::error::{CommandError, CommandResult, SYNTAX};
use crate::number::{parse_f64, parse_i64};
use crate::value::ZSet;

/// The command being parsed.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Form {
    Radius { by_member: bool, may_store: bool },
    Search,
    SearchStore,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Order {
    NearestFirst,
    FarthestFirst,
}

/// The option that set the center. It may repeat, but excludes the others.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Origin {
    Member,
    Coordinates,
    Polygon,
}

#[derive(Default)]
pub(super) struct Query<'a> {
    origin: Option<Origin>,
    pub center: Point,
    /// Invariant: `Some` after parsing, if the key exists.
    pub shape: Option<Shape>,
    pub unit_m: f64,
    pub order: Option<Order>,
    pub count: Option<usize>,
    /// The first `count` members found will do.
    pub any: bool,
    pub with_distance: bool,
    pub with_hash: bool,
    pub with_point: bool,
    pub target: Option<&'a [u8]>,
    pub stores_distance: bool,
}

impl<'a> Query<'a> {
    pub(super) fn parse(
        args: Args<'a>,
        form: Form,
        zset: Option<&ZSet>,
    ) -> Result<Self, CommandError> {
        let mut query = Query::default();
        let mut words = args.tail(match form {
            Form::Radius { by_member: true, .. } if zset.is_none() => 5,
            Form::Radius { by_member: true, .. } => {
                query.center = locate(zset, args.at(2))?;
                3 + query.take_circle(args.tail(3))?
            }
            Form::Radius { by_member: false, .. } => {
                query.center = parse_point(args.tail(2))?;
                4 + query.take_circle(args.tail(4))?
            }
            Form::Search => 2,
            Form::SearchStore => {
                query.target = Some(args.at(1));
                3
            }
        });
        while !words.is_empty() {
            words = words.tail(query.take_option(words, form, zset)?);
        }
        query.check(form, args.at(0)).map(|()| query)
    }

    /// Returns the number of arguments consumed, as all `take_` functions do.
    fn take_option(
        &mut self,
        words: Args<'a>,
        form: Form,
        zset: Option<&ZSet>,
    ) -> Result<usize, CommandError> {
        let is = |name| words.is(0, name);
        let may_store = matches!(form, Form::Radius { may_store: true, .. });
        if is("withdist") {
            self.with_distance = true;
        } else if is("withhash") {
            self.with_hash = true;
        } else if is("withcoord") {
            self.with_point = true;
        } else if is("any") {
            self.any = true;
        } else if is("asc") {
            self.order = Some(Order::NearestFirst);
        } else if is("desc") {
            self.order = Some(Order::FarthestFirst);
        } else if is("storedist") && form == Form::SearchStore {
            self.stores_distance = true;
        } else if is("count") && words.len() > 1 {
            let count = usize::try_from(integer(words.at(1))?).ok().filter(|count| *count > 0);
            self.count = Some(count.ok_or(CommandError::new("ERR COUNT must be > 0"))?);
            return Ok(2);
        } else if (is("store") || is("storedist")) && may_store && words.len() > 1 {
            self.target = Some(words.at(1));
            self.stores_distance = is("storedist");
            return Ok(2);
        } else if matches!(form, Form::Radius { .. }) {
            return Err(SYNTAX);
        } else {
            return self.take_area(words, zset);
        }
        Ok(1)
    }

    fn take_area(&mut self, words: Args<'_>, zset: Option<&ZSet>) -> Result<usize, CommandError> {
        let values = words.tail(1);
        let is = |name, count| words.is(0, name) && values.len() >= count;
        let allows = |origin| self.origin.is_none_or(|given| given == origin);
        let taken = match self.shape {
            _ if is("frommember", 1) && allows(Origin::Member) => {
                (self.origin, self.center) = (Some(Origin::Member), locate(zset, values.at(0))?);
                1
            }
            _ if is("fromlonlat", 2) && allows(Origin::Coordinates) => {
                (self.origin, self.center) = (Some(Origin::Coordinates), parse_point(values)?);
                2
            }
            None | Some(Shape::Circle { .. }) if is("byradius", 2) => self.take_circle(values)?,
            None | Some(Shape::Box { .. }) if is("bybox", 3) => self.take_box(values)?,
            None if is("bypolygon", 2) && allows(Origin::Polygon) => self.take_polygon(values)?,
            _ => return Err(SYNTAX),
        };
        Ok(1 + taken)
    }

    fn take_circle(&mut self, values: Args<'_>) -> Result<usize, CommandError> {
        let radius = parse_length(values.at(0), "radius")?;
        if radius < 0.0 {
            return Err(CommandError::new("ERR radius cannot be negative"));
        }
        self.unit_m = parse_unit(values.at(1))?;
        self.shape = Some(Shape::Circle { radius_m: radius * self.unit_m });
        Ok(2)
    }

    fn take_box(&mut self, values: Args<'_>) -> Result<usize, CommandError> {
        let sides = [parse_length(values.at(0), "width")?, parse_length(values.at(1), "height")?];
        if sides.iter().any(|side| *side < 0.0) {
            return Err(CommandError::new("ERR height or width cannot be negative"));
        }
        self.unit_m = parse_unit(values.at(2))?;
        let [half_width_m, half_height_m] = sides.map(|side| side * self.unit_m / 2.0);
        self.shape = Some(Shape::Box { half_width_m, half_height_m });
        Ok(3)
    }

    fn take_polygon(&mut self, values: Args<'_>) -> Result<usize, CommandError> {
        let count = parse_i64(values.at(0)).and_then(|count| i32::try_from(count).ok());
        let count =
            count.ok_or(CommandError::new("ERR invalid number of vertices"))?.max(0) as usize;
        if count < 3 || values.len() <= 2 * count {
            return Err(CommandError::new("ERR GEOSEARCH BYPOLYGON must have at least 3 vertices"));
        }
        let corners = (0..count).map(|corner| parse_point(values.tail(1 + 2 * corner)));
        let corners = corners.collect::<Result<Vec<_>, _>>()?;
        self.origin = Some(Origin::Polygon);
        self.center = centroid(&corners);
        self.unit_m = 1.0;
        self.shape = Some(Shape::Polygon(corners));
        Ok(1 + 2 * count)
    }

    /// The number of values that come with each member of the reply.
    pub(crate) fn detail_count(&self) -> usize {
        [self.with_distance, self.with_hash, self.with_point].into_iter().map(usize::from).sum()
    }

    fn check(&self, form: Form, name: &[u8]) -> CommandResult {
        let (searches, name) = (!matches!(form, Form::Radius { .. }), name.escape_ascii());
        let text = if self.target.is_some() && self.detail_count() > 0 {
            let subject = if searches { "GEOSEARCHSTORE" } else { "STORE option in GEORADIUS" };
            format!("ERR {subject} is not compatible with WITHDIST, WITHHASH and WITHCOORD options")
        } else if searches && self.origin.is_none() {
            format!("ERR exactly one of FROMMEMBER or FROMLONLAT can be specified for {name}")
        } else if searches && self.shape.is_none() {
            format!("ERR exactly one of BYRADIUS and BYBOX can be specified for {name}")
        } else if self.any && self.count.is_none() {
            "ERR the ANY argument requires COUNT argument".into()
        } else {
            return Ok(());
        };
        Err(CommandError::from_text(text))
    }
}

/// Longitude and latitude, from the first two arguments.
pub(crate) fn parse_point(words: Args<'_>) -> Result<Point, CommandError> {
    let (longitude, latitude) = (float(words.at(0))?, float(words.at(1))?);
    if longitude.abs() > LONGITUDE_MAX || latitude.abs() > LATITUDE_MAX {
        let text = format!("ERR invalid longitude,latitude pair {longitude:.6},{latitude:.6}");
        return Err(CommandError::from_text(text));
    }
    Ok(Point { longitude, latitude })
}

/// The length of a unit in metres.
pub(crate) fn parse_unit(word: &[u8]) -> Result<f64, CommandError> {
    [("m", 1.0), ("km", 1000.0), ("ft", 0.3048), ("mi", 1609.34)]
        .into_iter()
        .find_map(|(name, metres)| word.eq_ignore_ascii_case(name.as_bytes()).then_some(metres))
        .ok_or(CommandError::new("ERR unsupported unit provided. please use M, KM, FT, MI"))
}

fn parse_length(word: &[u8], name: &str) -> Result<f64, CommandError> {
    parse_f64(word).ok_or_else(|| CommandError::from_text(format!("ERR need numeric {name}")))
}

/// The point of a member. In an absent key any point will do, since nothing is found.
fn locate(zset: Option<&ZSet>, member: &[u8]) -> Result<Point, CommandError> {
    let point = if zset.is_some() { point_of(zset, member) } else { Some(Point::default()) };
    point.ok_or(CommandError::new("ERR could not decode requested zset member"))
}
