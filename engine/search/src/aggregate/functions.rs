//! The operators and functions of expressions. Times are Unix seconds, in UTC.

use std::ops::RangeInclusive;

use jiff::fmt::strtime::{BrokenDownTime, Config, PosixCustom};
use jiff::tz::TimeZone;

use super::Value;
use crate::Result;
use crate::source::Point;

/// Names, and their numbers of arguments.
pub(super) const FUNCTIONS: &[(&str, RangeInclusive<usize>)] = &[
    ("exists to_number to_str upper lower strlen log log2 exp sqrt abs ceil floor", 1..=1),
    ("minute hour day month year dayofweek dayofmonth dayofyear monthofyear", 1..=1),
    ("startswith contains parsetime", 2..=2),
    ("substr case", 3..=3),
    ("timefmt", 1..=2),
    ("split", 1..=3),
    ("geodistance", 2..=4),
    ("format", 1..=32),
];

const NOT_A_NUMBER: &str = "Could not convert value to a number";

pub(super) fn call(name: &str, arguments: &[Value]) -> Result<Value> {
    Ok(match (name, arguments) {
        ("exists", [value]) => Value::of_flag(!value.is_null()),
        ("!", [value]) => Value::of_flag(!value.is_true()),
        ("==" | "!=" | "<" | "<=" | ">" | ">=", [a, b]) => Value::of_flag(compare(name, a, b)),
        ("format", [pattern, rest @ ..]) => format(pattern, rest)?,
        _ if arguments.iter().any(Value::is_null) => Value::Null,
        ("to_number", [value]) => Value::Number(value.number().ok_or(NOT_A_NUMBER)?),
        ("+" | "-" | "*" | "/" | "%" | "^", [a, b]) => {
            let (a, b) = a.number().zip(b.number()).ok_or(NOT_A_NUMBER)?;
            Value::Number(match name {
                "+" => a + b,
                "-" => a - b,
                "*" => a * b,
                "/" => a / b,
                "%" => a % b,
                _ => a.powf(b),
            })
        }
        ("geodistance", _) => Value::Number(distance(arguments).unwrap_or(f64::NAN)),
        _ => call_numeric(name, arguments)
            .or_else(|| call_text(name, arguments))
            .or_else(|| call_time(name, arguments))
            .unwrap_or(Value::Null),
    })
}

/// Text that is compared with a number counts as one if it can.
fn compare(operator: &str, a: &Value, b: &Value) -> bool {
    let order = match (a, b) {
        (Value::Number(_), _) | (_, Value::Number(_)) => {
            a.number().zip(b.number()).and_then(|(a, b)| a.partial_cmp(&b))
        }
        _ => (a.is_null() == b.is_null()).then(|| a.cmp(b)),
    };
    order.map_or(operator == "!=", |order| match operator {
        "==" => order.is_eq(),
        "!=" => order.is_ne(),
        "<" => order.is_lt(),
        "<=" => order.is_le(),
        ">" => order.is_gt(),
        _ => order.is_ge(),
    })
}

fn format(pattern: &Value, mut arguments: &[Value]) -> Result<Value> {
    let (pattern, mut out) = (pattern.text().unwrap_or_default(), Vec::new());
    let mut bytes = pattern.iter();
    while let Some(&byte) = bytes.next() {
        match (byte == b'%').then(|| bytes.next()) {
            None | Some(Some(b'%')) => out.push(byte),
            Some(Some(b's')) => {
                let value = arguments.split_off_first().ok_or("Not enough arguments for format")?;
                out.extend_from_slice(value.text().as_deref().unwrap_or(b"(null)"));
            }
            Some(_) => return Err("Unknown format specifier passed".into()),
        }
    }
    Ok(Value::Text(out))
}

/// Each of the two points is one text or two numbers.
fn distance(mut arguments: &[Value]) -> Option<f64> {
    let mut point = || {
        let first = arguments.split_off_first()?;
        Point::parse(&first.text()?)
            .or_else(|| Point::new(first.number()?, arguments.split_off_first()?.number()?))
    };
    Some((point()?.meters_to(point()?) * 100.0).round() / 100.0)
}

fn call_numeric(name: &str, arguments: &[Value]) -> Option<Value> {
    let function = match name {
        "log" => f64::ln,
        "log2" => f64::log2,
        "exp" => f64::exp,
        "sqrt" => f64::sqrt,
        "abs" => f64::abs,
        "ceil" => f64::ceil,
        "floor" => f64::floor,
        _ => return None,
    };
    Some(Value::Number(arguments[0].number().map_or(f64::NAN, function)))
}

fn call_text(name: &str, arguments: &[Value]) -> Option<Value> {
    let (bytes, text_arg) = (arguments[0].text()?, |at: usize| arguments.get(at)?.text());
    let text = String::from_utf8_lossy(&bytes);
    Some(match name {
        "to_str" => Value::Text(bytes.to_vec()),
        "upper" | "lower" if !matches!(arguments[0], Value::Text(_)) => Value::Null,
        "upper" => Value::Text(text.to_uppercase().into()),
        "lower" => {
            Value::Text(text.chars().flat_map(char::to_lowercase).collect::<String>().into())
        }
        "strlen" => Value::Number(bytes.len() as f64),
        "startswith" => Value::of_flag(bytes.starts_with(&text_arg(1)?)),
        "contains" => {
            Value::Number(text.matches(&*String::from_utf8_lossy(&text_arg(1)?)).count() as f64)
        }
        "substr" => {
            // Negative numbers count from the end.
            let resolve_index = |number: f64, len: usize| {
                len.min(if number < 0.0 { len as f64 + number } else { number } as usize)
            };
            let rest = &bytes[resolve_index(arguments[1].number()?, bytes.len())..];
            Value::Text(rest[..resolve_index(arguments[2].number()?, rest.len())].into())
        }
        "split" => {
            let char_set = |at, default: &'static [u8]| {
                String::from_utf8_lossy(&text_arg(at).unwrap_or(default.into()))
                    .chars()
                    .take(32)
                    .collect::<Vec<_>>()
            };
            let (separators, padding) = (char_set(1, b","), char_set(2, b" "));
            let parts = text.split(&separators[..]).map(|it| it.trim_matches(&padding[..]));
            Value::List(
                parts.filter(|it| !it.is_empty()).map(|it| Value::Text(it.into())).collect(),
            )
        }
        "parsetime" => {
            // As with `strptime`, the rest of the text is ignored.
            let (parsed, _) = BrokenDownTime::parse_prefix(text_arg(1)?, &bytes).ok()?;
            let time = parsed
                .to_timestamp()
                .or_else(|_| TimeZone::UTC.to_timestamp(parsed.to_datetime()?));
            Value::Number(time.ok()?.as_second() as f64)
        }
        _ => return None,
    })
}

fn call_time(name: &str, arguments: &[Value]) -> Option<Value> {
    let seconds = arguments[0].number()? as i64;
    let time = jiff::ZonedDateTime::new(jiff::Timestamp::from_second(seconds).ok()?, TimeZone::UTC);
    let floor = |unit| seconds - seconds.rem_euclid(unit);
    let number = match name {
        "timefmt" => {
            let pattern = arguments
                .get(1)
                .map_or(Some(b"%FT%TZ".into()), Value::text)
                .filter(|it| it.len() <= 1024)?;
            let c_locale = Config::new().custom(PosixCustom::new());
            let text = BrokenDownTime::from(&time).to_string_with_config(&c_locale, pattern);
            return Some(Value::Text(text.ok()?.into()));
        }
        _ if seconds < 0 => return None,
        "minute" => floor(60),
        "hour" => floor(3600),
        "day" => floor(86_400),
        "month" => floor(86_400) - 86_400 * i64::from(time.day() - 1),
        "year" => time.year().into(),
        "dayofweek" => time.weekday().to_sunday_zero_offset().into(),
        "dayofmonth" => time.day().into(),
        "dayofyear" => (time.day_of_year() - 1).into(),
        "monthofyear" => (time.month() - 1).into(),
        _ => return None,
    };
    Some(Value::Number(number as f64))
}
