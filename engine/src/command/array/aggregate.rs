//! AROP. Redis computes in long doubles, so this does too. Integers and doubles are shortcuts
//! while nothing is rounded.

use super::{Meter, array_of, parse_range};
use crate::args::Args;
use crate::command::call::Call;
use crate::error::{CommandError, CommandResult, wrong_arity};
use crate::number::extended::Extended;
use crate::types::array::Array;
use crate::types::array::element::Element;

/// The steps of parsing a fraction, and of one that may have thousands of digits once expanded.
const PARSING_STEPS: usize = 8;
const EXPANDING_STEPS: usize = 2000;

/// The elements that the shortcut for integers takes in one step.
const INTEGERS_PER_STEP: usize = 4;

/// A fraction of this length with no exponent is parsed without big numbers.
const PLAIN_TEXT_BYTES_MAX: usize = 20;

#[derive(Clone, Copy)]
enum Operation<'a> {
    Sum,
    Min,
    Max,
    /// With the operand that changes nothing.
    Bitwise(fn(i64, i64) -> i64, i64),
    Match(Element<'a>),
    Used,
}

#[derive(Clone, Copy)]
enum Number {
    Integer(i64),
    /// Always finite.
    Double(f64),
    Real(Extended),
}

/// The shortcut for a range that has elements, all of them integers.
struct Integers<'a, 'b> {
    array: &'a Array,
    range: (u64, u64),
    meter: &'a mut Meter<'b>,
}

pub(crate) fn aggregate(call: &mut Call<'_, '_>) -> CommandResult {
    let Call { args, space, reply, bound, .. } = call;
    let (range, operation) = (parse_range(*args)?, parse_operation(*args)?);
    let empty = Array::default();
    let (array, mut meter) = (array_of(space, *args)?.unwrap_or(&empty), Meter::new(bound));
    let (mut count, mut integers) = (0, Integers { array, range, meter: &mut meter });
    match operation {
        Operation::Used => {
            array.scan_parts(range.0.min(range.1), range.0.max(range.1), |_, part_count| {
                count += part_count;
                meter.spend(1)
            });
            reply.unsigned(count);
        }
        Operation::Match(wanted) => {
            array.scan(range, |_, element| {
                count += u64::from(element == wanted);
                meter.spend_on(element)
            });
            reply.unsigned(count);
        }
        Operation::Bitwise(combine, neutral) => {
            let result = integers.fold(neutral, combine);
            match result.or_else(|| reduce(array, range, &mut meter, Number::truncated, combine)) {
                Some(result) => reply.integer(result),
                None => reply.null(),
            }
        }
        Operation::Min | Operation::Max => {
            let wants_min = matches!(operation, Operation::Min);
            let choose = |best: Number, new: Number| match wants_min {
                true if new.is_below(best) => new,
                false if best.is_below(new) => new,
                _ => best,
            };
            let best = match wants_min {
                true => integers.fold(i64::MAX, i64::min),
                false => integers.fold(i64::MIN, i64::max),
            };
            let best = best.map(Number::Integer);
            let best = best.or_else(|| reduce(array, range, &mut meter, Some, choose));
            reply.bulk_or_null(best.map(Number::print).as_ref().map(String::as_bytes));
        }
        Operation::Sum => {
            let sum = integers.sum().map(|sum| Some(Number::Integer(sum)));
            let sum = sum.or_else(|| sum_of_numbers(array, range, &mut meter));
            let text = sum.map(|sum| sum.map_or_else(|| "nan".into(), Number::print));
            reply.bulk_or_null(text.as_ref().map(String::as_bytes));
        }
    }
    meter.finish()
}

fn parse_operation(args: Args<'_>) -> Result<Operation<'_>, CommandError> {
    let operation = match () {
        () if args.is(4, "sum") => Operation::Sum,
        () if args.is(4, "min") => Operation::Min,
        () if args.is(4, "max") => Operation::Max,
        () if args.is(4, "and") => Operation::Bitwise(|a, b| a & b, -1),
        () if args.is(4, "or") => Operation::Bitwise(|a, b| a | b, 0),
        () if args.is(4, "xor") => Operation::Bitwise(|a, b| a ^ b, 0),
        () if args.is(4, "used") => Operation::Used,
        () if !args.is(4, "match") => return Err(CommandError::new("ERR unknown operation")),
        () if args.len() == 6 => return Ok(Operation::Match(Element::new(args.at(5)))),
        () => return Err(CommandError::new("ERR MATCH requires a value argument")),
    };
    if args.len() == 5 { Ok(operation) } else { Err(wrong_arity("arop")) }
}

/// `None` if the range has no number. The inner `None` is NaN: the sum of both infinities.
fn sum_of_numbers(
    array: &Array,
    range: (u64, u64),
    meter: &mut Meter<'_>,
) -> Option<Option<Number>> {
    // Adding to -0 changes no number. This loop ends at the first sum that a double would round.
    let (mut exact_sum, mut count) = (Some(-0.0), 0);
    array.scan(range, |_, element| {
        let new = match element {
            Element::Integer(integer) => i32::try_from(integer).ok().map(f64::from),
            Element::Double(bits) => Some(f64::from_bits(bits)),
            Element::Text(_) => None,
        };
        (exact_sum, count) = (exact_sum.zip(new).and_then(|(a, b)| exact_plus(a, b)), count + 1);
        exact_sum.is_some() && meter.spend(1)
    });
    let add = |a: Option<Number>, b: Option<Number>| a?.plus(b?);
    match exact_sum {
        Some(sum) => (count > 0).then_some(Some(Number::Double(sum))),
        None => reduce(array, range, meter, |it| Some(Some(it)), add),
    }
}

/// `None` if the sum is rounded or overflows. Subtracting the larger operand from it is exact, and
/// so reveals that.
#[inline]
fn exact_plus(a: f64, b: f64) -> Option<f64> {
    let sum = a + b;
    (sum - a == b && sum - b == a).then_some(sum)
}

/// Combines the numbers of a range that `convert` accepts. `None` if there is none.
#[inline]
fn reduce<T: Copy>(
    array: &Array,
    range: (u64, u64),
    meter: &mut Meter<'_>,
    convert: impl Fn(Number) -> Option<T>,
    combine: impl Fn(T, T) -> T,
) -> Option<T> {
    let mut result = None;
    array.scan(range, |_, element| {
        let (number, steps) = match element {
            Element::Integer(integer) => (Some(Number::Integer(integer)), 1),
            Element::Double(bits) => (Some(Number::Double(f64::from_bits(bits))), 1),
            Element::Text(text) => parse_text(text),
        };
        if let Some(new) = number.and_then(&convert) {
            result = Some(result.map_or(new, |old| combine(old, new)));
        }
        meter.spend(steps)
    });
    result
}

/// The number of a text if it is one, and the steps that this took.
fn parse_text(text: &[u8]) -> (Option<Number>, usize) {
    if !matches!(text.first(), Some(b'0'..=b'9' | b'+' | b'-' | b'.' | b'i' | b'I')) {
        return (None, 1);
    }
    let is_plain = text.len() <= PLAIN_TEXT_BYTES_MAX && !text.iter().any(|it| it | 0x20 == b'e');
    (
        Extended::parse(text).map(Number::Real),
        if is_plain { PARSING_STEPS } else { EXPANDING_STEPS },
    )
}

impl Integers<'_, '_> {
    #[inline]
    fn fold<T>(&mut self, initial: T, combine: impl Fn(T, i64) -> T) -> Option<T> {
        let (from, to) = self.range;
        self.array.first_in((from, to))?;
        let admit = |count: usize| self.meter.spend(count / INTEGERS_PER_STEP);
        self.array.fold_integers((from.min(to), from.max(to)), initial, combine, admit)
    }

    /// `None` also if a partial sum could overflow, since the order decides how that is rounded.
    fn sum(&mut self) -> Option<i64> {
        let add = |(sum, bound): (i64, u64), it: i64| {
            (sum.wrapping_add(it), bound.saturating_add(it.unsigned_abs()))
        };
        let (sum, bound) = self.fold((0, 0), add)?;
        i64::try_from(bound).is_ok().then_some(sum)
    }
}

impl Number {
    #[inline]
    fn real(self) -> Extended {
        match self {
            Number::Integer(integer) => Extended::of_integer(integer),
            Number::Double(double) => Extended::of_double_bits(double.to_bits()),
            Number::Real(real) => real,
        }
    }

    #[inline]
    fn is_below(self, other: Number) -> bool {
        match (self, other) {
            (Number::Integer(a), Number::Integer(b)) => a < b,
            (Number::Double(a), Number::Double(b)) => a < b,
            _ => self.real().sort_key() < other.real().sort_key(),
        }
    }

    #[inline]
    fn plus(self, other: Number) -> Option<Number> {
        if let (Number::Integer(a), Number::Integer(b)) = (self, other)
            && let Some(sum) = a.checked_add(b)
        {
            return Some(Number::Integer(sum));
        }
        self.real().plus_with_infinity(other.real()).map(Number::Real)
    }

    #[inline]
    fn truncated(self) -> Option<i64> {
        match self {
            Number::Integer(integer) => Some(integer),
            _ => self.real().truncated(),
        }
    }

    fn print(self) -> String {
        match self {
            Number::Integer(integer) if integer.unsigned_abs() < 10_u64.pow(17) => {
                integer.to_string()
            }
            _ => self.real().print_significant(),
        }
    }
}
