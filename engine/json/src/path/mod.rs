//! Paths as RedisJSON reads them: JSONPath (RFC 9535) with its extensions, and legacy paths.
//! Where the two sources give a path different results, RedisJSON decides.

mod filter;
mod functions;
mod parse;
mod pattern;
mod select;

use smallvec::SmallVec;

use self::functions::Function;
use self::select::Walk;
use crate::build::Packed;
use crate::error::{Budget, Error, Result};
use crate::location::{Location, Step};
use crate::value::Value;

/// A parsed path, which can be evaluated on any number of documents.
#[derive(Debug)]
pub struct Path {
    form: Form,
    is_legacy: bool,
}

#[derive(Debug)]
pub struct Match<'a> {
    pub value: Value<'a>,
    pub location: Location,
}

pub type Matches<'a> = SmallVec<Match<'a>, 1>;

#[derive(Debug)]
enum Form {
    /// Only names and indexes from the front, as in most commands.
    Fixed(Location),
    Query(Vec<Segment>),
    Computed(Box<Expression>),
}

#[derive(Debug)]
struct Segment {
    /// `..`
    descends: bool,
    selectors: Vec<Selector>,
}

#[derive(Debug)]
enum Selector {
    Name(String),
    Index(i64),
    Slice { start: Option<i64>, end: Option<i64>, step: i64 },
    Wildcard,
    Filter(Expression),
}

#[derive(Debug)]
enum Expression {
    Literal(Packed),
    Query { is_absolute: bool, segments: Vec<Segment> },
    Call(Function, Vec<Expression>),
    Compare(Relation, Box<[Expression; 2]>),
    Not(Box<Expression>),
    All(Vec<Expression>),
    Any(Vec<Expression>),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Relation {
    Equal,
    Less,
    LessOrEqual,
    Greater,
    GreaterOrEqual,
    Matches,
    In,
    SubsetOf,
    AnyOf,
    Size,
    Empty,
}

impl Path {
    #[inline]
    pub fn parse(text: &[u8]) -> Result<Path> {
        let is_legacy = parse::is_legacy(text);
        let form = match parse::fixed(text, is_legacy) {
            Some(location) => Form::Fixed(location),
            None => parse::general(text, is_legacy)?,
        };
        Ok(Path { form, is_legacy })
    }

    /// A legacy path does not begin with `$`. Commands answer it with one value, not with a list.
    pub fn is_legacy(&self) -> bool {
        self.is_legacy
    }

    /// As [`Path::is_legacy`], also for an invalid path.
    pub fn is_legacy_text(text: &[u8]) -> bool {
        parse::is_legacy(text)
    }

    /// Whether the parsed path would have [`Path::as_location`].
    pub fn is_fixed(text: &[u8]) -> bool {
        parse::fixed(text, parse::is_legacy(text)).is_some()
    }

    pub fn is_root(&self) -> bool {
        matches!(&self.form, Form::Fixed(location) if location.is_root())
    }

    /// The location, if it is the same in every document and the path has its simplest spelling.
    #[inline]
    pub fn as_location(&self) -> Option<&Location> {
        if let Form::Fixed(location) = &self.form { Some(location) } else { None }
    }

    /// The matching values, in document order.
    pub fn values<'a>(
        &self,
        root: Value<'a>,
        budget: &mut Budget,
    ) -> Result<SmallVec<Value<'a>, 1>> {
        match &self.form {
            Form::Fixed(location) => {
                budget.spend(root.lookup_steps() + location.0.len())?;
                Ok(root.at(location).into_iter().collect())
            }
            Form::Query(segments) => Walk::new(root, budget).values(segments, root),
            Form::Computed(_) => Err(Error::Computed),
        }
    }

    /// The matching values with their locations.
    pub fn matches<'a>(&self, root: Value<'a>, budget: &mut Budget) -> Result<Matches<'a>> {
        match &self.form {
            Form::Fixed(location) => {
                let values = self.values(root, budget)?.into_iter();
                Ok(values.map(|value| Match { value, location: location.clone() }).collect())
            }
            Form::Query(segments) => Walk::new(root, budget).matches(segments),
            Form::Computed(_) => Err(Error::Computed),
        }
    }

    /// The array of results, if the path is an expression such as `$.prices.sum()`.
    pub fn compute(&self, root: Value<'_>, budget: &mut Budget) -> Result<Option<Packed>> {
        let Form::Computed(expression) = &self.form else { return Ok(None) };
        Walk::new(root, budget).compute(expression).map(Some)
    }

    /// If the path has only single names and indexes: the path of the parent, and the last name.
    /// There is no name if the path ends with an index.
    pub fn split_last(&self) -> Option<(Path, Option<&[u8]>)> {
        let (form, name) = match &self.form {
            Form::Fixed(location) => match location.split_last()? {
                (parent, Step::Name(name)) => (Form::Fixed(parent), Some(name)),
                (parent, Step::Index(_)) => (Form::Fixed(parent), None),
            },
            Form::Query(segments) => {
                let mut parent: Vec<_> =
                    segments.iter().map(Segment::single).collect::<Option<_>>()?;
                parent.pop();
                match &segments.last()?.selectors[0] {
                    Selector::Name(name) => (Form::Query(parent), Some(name.as_bytes())),
                    _ => (Form::Query(parent), None),
                }
            }
            Form::Computed(_) => return None,
        };
        Some((Path { form, is_legacy: self.is_legacy }, name))
    }
}

impl Segment {
    /// A copy, if the segment selects one child at most.
    fn single(&self) -> Option<Segment> {
        let selector = match &self.selectors[..] {
            [Selector::Name(name)] => Selector::Name(name.clone()),
            [Selector::Index(index)] => Selector::Index(*index),
            _ => return None,
        };
        (!self.descends).then(|| Segment { descends: false, selectors: vec![selector] })
    }
}
