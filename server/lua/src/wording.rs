//! Numbers and errors as Lua 5.1 prints them.

/// Gives `consume` a number as C's `%.{digits}g` prints it. `digits` is from 1 to 14.
pub(crate) fn with_number<R>(number: f64, digits: usize, consume: impl FnOnce(&str) -> R) -> R {
    let integer = number as i64;
    if (integer as f64).to_bits() == number.to_bits()
        && integer.unsigned_abs() < 10u64.pow(digits as u32)
    {
        return consume(itoa::Buffer::new().format(integer));
    }
    if !number.is_finite() {
        let text = if number.is_nan() { "-nan" } else { "-inf" };
        return consume(&text[usize::from(number.is_sign_positive())..]);
    }
    // If the shortest form has no more digits than asked for, rounding gives exactly those.
    if (1e-4..1e14).contains(&number.abs()) && number.fract() != 0.0 {
        let mut buffer = zmij::Buffer::new();
        let shortest = buffer.format_finite(number);
        let significant = shortest.trim_start_matches(['-', '0', '.']);
        if significant.len() - usize::from(number.abs() >= 1.0) <= digits {
            return consume(shortest);
        }
    }
    with_rounded(number, digits, consume)
}

/// As [`with_number`], for any finite number.
fn with_rounded<R>(number: f64, digits: usize, consume: impl FnOnce(&str) -> R) -> R {
    let scientific = format!("{number:.*e}", digits - 1);
    let (mantissa, exponent) = scientific.split_once('e').unwrap_or_default();
    let exponent: i32 = exponent.parse().unwrap_or(0);
    if (-4..digits as i32).contains(&exponent) {
        let decimals = (digits as i32 - 1 - exponent) as usize;
        return consume(without_zeros(&format!("{number:.decimals$}")));
    }
    consume(&format!("{}e{exponent:+03}", without_zeros(mantissa)))
}

fn without_zeros(text: &str) -> &str {
    if text.contains('.') { text.trim_end_matches('0').trim_end_matches('.') } else { text }
}

/// No error of Luau's own is longer.
const ERROR_BYTES_MAX: usize = 1024;

/// Lua 5.1's text for an error of Luau, where they differ. Luau does not name variables.
pub(crate) fn reword(error: &[u8]) -> Option<String> {
    let error =
        std::str::from_utf8(Some(error).filter(|error| error.len() < ERROR_BYTES_MAX)?).ok()?;
    let (position, text) = match error.split_once(": ") {
        Some((position, text)) if position.starts_with("user_") => {
            (&error[..position.len() + 2], text)
        }
        _ => ("", error),
    };
    Some(format!("{position}{}", reword_text(text)?))
}

/// Names the field in the error for a call of nil, if its line has no other call.
pub(crate) fn name_called_field(error: &[u8], source: &[u8], line: usize) -> Option<Vec<u8>> {
    let head = error.strip_suffix(b"a nil value")?;
    head.strip_suffix(format!(":{line}: attempt to call ").as_bytes())?;
    let code = source.split(|byte| *byte == b'\n').nth(line.checked_sub(1)?)?;
    let (called, rest) = std::str::from_utf8(code).ok()?.split_once('(')?;
    let (table, name) = called.trim_end().rsplit_once('.')?;
    let is_name = name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_');
    (is_name && !table.ends_with('.') && !rest.contains('('))
        .then(|| [head, format!("field '{name}' (a nil value)").as_bytes()].concat())
}

fn reword_text(text: &str) -> Option<String> {
    if let Some(rest) = text.strip_prefix("invalid argument #") {
        return Some(format!("bad argument #{rest}"));
    }
    if let Some(rest) = text.strip_prefix("missing argument #") {
        return Some(match rest.strip_suffix(')') {
            Some(open) => format!("bad argument #{open}, got no value)"),
            None => format!("bad argument #{rest} (value expected)"),
        });
    }
    let words: Vec<&str> = text.strip_prefix("attempt to ")?.split(' ').collect();
    let on_value = |action: &str, kind: &str| format!("attempt to {action} a {kind} value");
    Some(match words[..] {
        ["modify", "a", "readonly", "table"] => "Attempt to modify a readonly table".into(),
        ["index", kind, "with", ..] => on_value("index", kind),
        ["compare", left, "<" | "<=", right] if left == right => {
            format!("attempt to compare two {left} values")
        }
        ["compare", left, "<" | "<=", right] => format!("attempt to compare {left} with {right}"),
        ["concatenate", "string" | "number", "with", kind] | ["concatenate", kind, "with", _] => {
            on_value("concatenate", kind)
        }
        ["perform", "arithmetic", _, "on", kind, "and", "number"]
        | ["perform", "arithmetic", _, "on", "number" | "string", "and", kind]
        | ["perform", "arithmetic", _, "on", kind, ..] => on_value("perform arithmetic on", kind),
        ["call", "missing", "method", name, ..] => {
            format!("attempt to call method {name} (a nil value)")
        }
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_called_field_is_named_where_it_is_the_only_call() {
        let error = b"user_script:2: attempt to call a nil value";
        let named = |source: &str| name_called_field(error, source.as_bytes(), 2);
        let expected = b"user_script:2: attempt to call field 'cal' (a nil value)";
        assert_eq!(named("f()\nreturn redis.cal('ping')").unwrap(), expected);
        for source in ["\nredis.call(f())", "\nreturn a..f()", "\nx = a.b + f()", "a.b()"] {
            assert_eq!(named(source), None, "{source}");
        }
    }

    #[test]
    fn the_shortest_form_is_used_only_where_it_equals_the_rounded_one() {
        let mut rng = engine::rng::Rng::new(1);
        for _ in 0..50_000 {
            let magnitude = 10_u64.pow(1 + rng.below(17) as u32);
            let number = rng.below(magnitude) as f64 / 10_f64.powi(rng.below(21) as i32);
            let digits = 1 + rng.below(14) as usize;
            for number in [number, -number] {
                let expected = with_rounded(number, digits, str::to_owned);
                assert_eq!(with_number(number, digits, str::to_owned), expected, "{digits}");
            }
        }
    }
}
