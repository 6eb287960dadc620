//! Evaluates expressions. A comparison with several matches holds if it holds for any of them.

use std::cmp::Ordering;

use smallvec::SmallVec;

use super::select::Walk;
use super::{Expression, Relation};
use crate::build::{Builder, Packed};
use crate::error::Result;
use crate::value::{Array, Value};

/// The numbers that one evaluation of a path remembers. They are searched linearly.
const CONSTANTS_MAX: usize = 32;

/// The result of an expression.
pub(super) enum Term<'a> {
    /// The matches of a query, or one borrowed value. None at all is RFC 9535's Nothing.
    Nodes(SmallVec<Value<'a>, 1>),
    Logical(bool),
    Owned(Packed),
    /// An array of computed results.
    List(Packed),
}

impl<'a> Term<'a> {
    pub(super) fn of(value: Option<Value<'a>>) -> Term<'a> {
        Term::Nodes(value.map_or_else(SmallVec::new, |value| SmallVec::inline([value])))
    }

    pub(super) fn single(&self) -> Option<Value<'_>> {
        match self {
            Term::Nodes(nodes) => (nodes.len() == 1).then(|| nodes[0]),
            Term::Logical(flag) => Some(Value::Bool(*flag)),
            Term::Owned(value) => Some(value.value()),
            Term::List(_) => None,
        }
    }

    /// Each match or result.
    pub(super) fn values(&self) -> impl Iterator<Item = Value<'_>> {
        self.flatten(false)
    }

    /// The elements of a single array, or else several matches or results.
    pub(super) fn sequence(&self) -> impl Iterator<Item = Value<'_>> {
        self.flatten(true)
    }

    /// As [`Term::values`], except that a list is one array.
    fn wholes(&self) -> impl Iterator<Item = Value<'_>> {
        let list = if let Term::List(list) = self { Some(list.value()) } else { None };
        self.values().take_while(move |_| list.is_none()).chain(list)
    }

    fn flatten(&self, opens_single: bool) -> impl Iterator<Item = Value<'_>> {
        let (nodes, single, opened) = match (self, self.single()) {
            (Term::List(list), _) => (&[][..], None, Some(list.value())),
            (Term::Nodes(nodes), None) => (&nodes[..], None, None),
            (_, single) if opens_single => (&[][..], None, single),
            (_, single) => (&[][..], single, None),
        };
        let array = if let Some(Value::Array(array)) = opened { array } else { Array::EMPTY };
        nodes.iter().copied().chain(single).chain(array.iter())
    }
}

impl<'a> Walk<'a, '_> {
    pub(super) fn compute(&mut self, expression: &Expression) -> Result<Packed> {
        let term = self.evaluate(expression, self.root)?;
        self.collect(term.values())
    }

    pub(super) fn test(&mut self, expression: &Expression, current: Value<'a>) -> Result<bool> {
        let held_bytes = self.held_bytes;
        let holds = match self.evaluate(expression, current)? {
            Term::Logical(flag) => flag,
            term => term.values().next().is_some(),
        };
        self.held_bytes = held_bytes;
        Ok(holds)
    }

    /// Copies values into an array.
    pub(super) fn collect<'v>(
        &mut self,
        values: impl Iterator<Item = Value<'v>>,
    ) -> Result<Packed> {
        let mut builder = Builder::default();
        let open = builder.open_array()?;
        for value in values {
            self.budget.spend_bytes(value.memory_bytes())?;
            self.hold(value.memory_bytes())?;
            builder.push(value)?;
        }
        builder.close(open).map(|()| builder.finish())
    }

    /// Evaluates an operand of a comparison. A number that cannot change is computed once.
    fn operand<'e>(&mut self, expression: &'e Expression, current: Value<'a>) -> Result<Term<'e>>
    where
        'a: 'e,
    {
        if matches!(expression, Expression::Literal(_)) || !expression.is_constant() {
            return self.evaluate(expression, current);
        }
        let address = std::ptr::from_ref(expression).addr();
        if let Some((_, number)) = self.constants.iter().find(|it| it.0 == address) {
            return Ok(Term::of(Some(Value::Number(*number))));
        }
        let term = self.evaluate(expression, current)?;
        if let Some(Value::Number(number)) =
            term.single().filter(|_| self.constants.len() < CONSTANTS_MAX)
        {
            self.constants.push((address, number));
        }
        Ok(term)
    }

    fn evaluate<'e>(&mut self, expression: &'e Expression, current: Value<'a>) -> Result<Term<'e>>
    where
        'a: 'e,
    {
        self.budget.spend(1)?;
        Ok(match expression {
            Expression::Literal(literal) => match literal.value() {
                Value::Bool(flag) => Term::Logical(flag),
                value => Term::of(Some(value)),
            },
            Expression::Query { is_absolute, segments } => {
                let nodes =
                    self.values(segments, if *is_absolute { self.root } else { current })?;
                match nodes.len() {
                    ..=1 => Term::of(nodes.first().copied()),
                    _ => Term::Nodes(SmallVec::from(nodes.into_vec())),
                }
            }
            Expression::Call(function, arguments) => {
                let terms = arguments.iter().map(|argument| self.evaluate(argument, current));
                let terms = terms.collect::<Result<Vec<_>>>()?;
                self.call(*function, &terms)?
            }
            Expression::Compare(relation, operands) => {
                let left = self.operand(&operands[0], current)?;
                let right = self.operand(&operands[1], current)?;
                Term::Logical(self.relate(*relation, &left, &right)?)
            }
            Expression::Not(inner) => Term::Logical(!self.test(inner, current)?),
            Expression::Any(tests) => Term::Logical(any(tests, |it| self.test(it, current))?),
            Expression::All(tests) => {
                Term::Logical(!any(tests, |it| Ok(!self.test(it, current)?))?)
            }
        })
    }

    #[inline(never)]
    fn relate(&mut self, relation: Relation, left: &Term<'_>, right: &Term<'_>) -> Result<bool> {
        match relation {
            Relation::In => any(left.values(), |value| self.is_in(value, right)),
            Relation::SubsetOf | Relation::AnyOf => any(left.wholes(), |value| {
                let Value::Array(array) = value else { return Ok(false) };
                let wanted = relation == Relation::AnyOf;
                Ok(any(array.iter(), |it| Ok(self.is_in(it, right)? == wanted))? == wanted)
            }),
            Relation::Size | Relation::Empty => {
                any(left.wholes(), |a| any(right.values(), |b| self.compare(relation, a, b)))
            }
            _ => match (left.single(), right.single()) {
                (Some(a), Some(b)) => self.compare(relation, a, b),
                _ => any(left.values(), |a| any(right.values(), |b| self.compare(relation, a, b))),
            },
        }
    }

    fn is_in(&mut self, value: Value<'_>, set: &Term<'_>) -> Result<bool> {
        self.budget.spend(1)?;
        any(set.sequence(), |member| value.equals(member, false, self.budget))
    }

    fn compare(&mut self, relation: Relation, a: Value<'_>, b: Value<'_>) -> Result<bool> {
        self.budget.spend(1)?;
        let order = match (relation, a, b) {
            (Relation::Equal, ..) => return a.equals(b, false, self.budget),
            (Relation::Matches, Value::String(text), Value::String(pattern)) => {
                return self.patterns.is_match(pattern, false, text, self.budget);
            }
            (Relation::Size, _, Value::Number(size)) => {
                return Ok(self.length(a)?.is_some_and(|len| len as i64 == size.as_f64() as i64));
            }
            (Relation::Empty, _, Value::Bool(is_empty)) => {
                return Ok(self.length(a)?.is_some_and(|len| (len == 0) == is_empty));
            }
            (_, Value::Number(a), Value::Number(b)) => a.compare(b),
            (_, Value::String(a), Value::String(b)) => a.compare(b, self.budget)?,
            (_, Value::Bool(a), Value::Bool(b)) => a.cmp(&b),
            (_, Value::Null, Value::Null) => Ordering::Equal,
            _ => return Ok(false),
        };
        Ok(match relation {
            Relation::Less => order.is_lt(),
            Relation::LessOrEqual => order.is_le(),
            Relation::Greater => order.is_gt(),
            Relation::GreaterOrEqual => order.is_ge(),
            _ => false,
        })
    }
}

impl Expression {
    /// Whether the result is the same for every `@`.
    fn is_constant(&self) -> bool {
        match self {
            Expression::Literal(_) => true,
            Expression::Query { is_absolute, .. } => *is_absolute,
            Expression::Call(_, arguments) => arguments.iter().all(Expression::is_constant),
            _ => false,
        }
    }
}

fn any<T>(
    items: impl IntoIterator<Item = T>,
    mut holds: impl FnMut(T) -> Result<bool>,
) -> Result<bool> {
    for item in items {
        if holds(item)? {
            return Ok(true);
        }
    }
    Ok(false)
}
