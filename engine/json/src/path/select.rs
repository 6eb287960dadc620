//! Evaluates segments, depth first. Every visit is paid from the budget.

use smallvec::SmallVec;

use super::pattern::Patterns;
use super::{Match, Matches, Segment, Selector};
use crate::error::{Budget, Error, Result};
use crate::limits::{DEPTH_MAX, MATCHES_BYTES_MAX};
use crate::location::{Location, Step};
use crate::value::{Array, Number, Value};

/// Bounds the stack. Only a filter that starts again at `$` can go deeper than its document.
const VISITS_NESTED_MAX: usize = 3 * DEPTH_MAX;
/// A member of a large object, while the object is sorted for iteration.
const SORTED_MEMBER_BYTES: usize = 24;

/// One evaluation of a path.
pub(super) struct Walk<'a, 'b> {
    pub root: Value<'a>,
    pub budget: &'b mut Budget,
    pub patterns: Patterns,
    /// The memory of matches and intermediate results.
    pub held_bytes: usize,
    /// The numbers of the operands that do not depend on `@`, by the address of their expression.
    pub constants: Vec<(usize, Number)>,
    depth: usize,
}

enum Found<'a> {
    Values(SmallVec<Value<'a>, 1>),
    /// With the location of the current value.
    Matches(Matches<'a>, Location),
}

impl<'a, 'b> Walk<'a, 'b> {
    pub(super) fn new(root: Value<'a>, budget: &'b mut Budget) -> Self {
        Walk {
            root,
            budget,
            patterns: Patterns::default(),
            held_bytes: 0,
            constants: Vec::new(),
            depth: 0,
        }
    }

    pub(super) fn values(
        &mut self,
        segments: &[Segment],
        from: Value<'a>,
    ) -> Result<SmallVec<Value<'a>, 1>> {
        let mut found = Found::Values(SmallVec::new());
        self.visit(segments, from, &mut found)?;
        let Found::Values(values) = found else { unreachable!("the variant never changes") };
        Ok(values)
    }

    pub(super) fn matches(&mut self, segments: &[Segment]) -> Result<Matches<'a>> {
        let mut found = Found::Matches(Matches::new(), Location::default());
        self.visit(segments, self.root, &mut found)?;
        let Found::Matches(matches, _) = found else { unreachable!("the variant never changes") };
        Ok(matches)
    }

    /// Accounts for memory, before it is allocated.
    pub(super) fn hold(&mut self, bytes: usize) -> Result {
        self.held_bytes += bytes;
        if self.held_bytes > MATCHES_BYTES_MAX {
            return Err(Error::TooManyMatches);
        }
        self.budget.spend(bytes / 8)?;
        self.budget.hold(self.held_bytes)
    }

    fn visit(&mut self, segments: &[Segment], value: Value<'a>, found: &mut Found<'a>) -> Result {
        let Some((segment, rest)) = segments.split_first() else { return self.keep(value, found) };
        if !matches!(value, Value::Array(_) | Value::Object(_)) {
            return Ok(());
        }
        for selector in &segment.selectors {
            self.budget.spend(value.lookup_steps())?;
            let mut enter = |this: &mut Self, step: Step<'_>, child: Value<'a>| match selector {
                Selector::Filter(condition) if !this.test(condition, child)? => Ok(()),
                _ => this.enter(rest, step, child, found),
            };
            let step = match (selector, value) {
                (Selector::Name(name), _) => {
                    self.budget.spend(name.len() / 64)?;
                    Step::Name(name.as_bytes())
                }
                // RedisJSON takes the first element for an index before the start.
                (Selector::Index(index @ ..0), Value::Array(array)) => {
                    Step::Index(array.len().saturating_add_signed(*index as isize))
                }
                (Selector::Index(index), _) => Step::Index(*index as usize),
                (Selector::Slice { start, end, step }, Value::Array(array)) => {
                    self.for_slice(array, *start, *end, *step, &mut enter)?;
                    continue;
                }
                (Selector::Slice { .. }, _) => continue,
                (Selector::Wildcard | Selector::Filter(_), _) => {
                    self.for_children(value, &mut enter)?;
                    continue;
                }
            };
            if let Some(child) = value.child(step) {
                enter(self, step, child)?;
            }
        }
        if segment.descends && !matches!(value, Value::Array(array) if array.numbers().is_some()) {
            self.for_children(value, &mut |this, step, it| this.enter(segments, step, it, found))?;
        }
        Ok(())
    }

    fn keep(&mut self, value: Value<'a>, found: &mut Found<'a>) -> Result {
        match found {
            Found::Values(values) => self.hold(size_of_val(&value)).map(|()| values.push(value)),
            Found::Matches(matches, location) => {
                self.hold(size_of::<Match<'_>>() + location.0.len())?;
                matches.push(Match { value, location: Location(location.0[..].into()) });
                Ok(())
            }
        }
    }

    fn enter(
        &mut self,
        segments: &[Segment],
        step: Step<'_>,
        child: Value<'a>,
        found: &mut Found<'a>,
    ) -> Result {
        let mut parent_len = 0;
        if let Found::Matches(_, location) = found {
            parent_len = location.0.len();
            location.push(step);
            self.budget.spend((location.0.len() - parent_len) / 64)?;
        }
        self.budget.spend(1)?;
        if self.depth == VISITS_NESTED_MAX {
            return Err(Error::TooMuchWork);
        }
        self.depth += 1;
        self.visit(segments, child, found)?;
        self.depth -= 1;
        if let Found::Matches(_, location) = found {
            location.0.truncate(parent_len);
        }
        Ok(())
    }

    fn for_children(
        &mut self,
        value: Value<'a>,
        each: &mut impl FnMut(&mut Self, Step<'_>, Value<'a>) -> Result,
    ) -> Result {
        match value {
            Value::Array(array) => {
                for (index, child) in array.iter().enumerate() {
                    each(self, Step::Index(index), child)?;
                }
            }
            Value::Object(object) => {
                let sorted_bytes = object.sorted_len() * SORTED_MEMBER_BYTES;
                self.hold(sorted_bytes)?;
                for (name, child) in object.iter() {
                    each(self, Step::Name(name.bytes), child)?;
                }
                self.held_bytes -= sorted_bytes;
            }
            _ => {}
        }
        Ok(())
    }

    /// RFC 9535, 2.3.4.2.2.
    fn for_slice(
        &mut self,
        array: Array<'a>,
        start: Option<i64>,
        end: Option<i64>,
        step: i64,
        each: &mut impl FnMut(&mut Self, Step<'_>, Value<'a>) -> Result,
    ) -> Result {
        let len = array.len() as i64;
        let (low, high) = if step < 0 { (-1, len - 1) } else { (0, len) };
        let bound = |index: i64| if index < 0 { index + len } else { index }.clamp(low, high);
        let (first, last) = if step < 0 { (high, low) } else { (low, high) };
        let (mut index, end) = (start.map_or(first, bound), end.map_or(last, bound));
        let mut elements = array.iter_from(index as usize);
        while step > 0 && index < end || step < 0 && index > end {
            if step != 1 {
                self.budget.spend(Value::Array(array).lookup_steps())?;
                elements = array.iter_from(index as usize);
            }
            let child = elements.next().expect("the index is within the array");
            each(self, Step::Index(index as usize), child)?;
            index = index.saturating_add(step);
        }
        Ok(())
    }
}
