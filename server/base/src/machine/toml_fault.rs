//! Error messages for malformed TOML. The library's quote the line, which may hold a secret.

pub fn toml_fault(text: &str, error: &toml::de::Error) -> String {
    let before = error.span().and_then(|span| text.get(..span.start)).unwrap_or_default();
    let number = before.matches('\n').count() + 1;
    let line = text.lines().nth(number - 1).unwrap_or_default();
    // Web pages and word processors replace spaces and quotes.
    let mut unquoted = line.chars().take_while(|sign| !"\"'#".contains(*sign));
    let is_typographic = |sign: &char| !sign.is_ascii() && !sign.is_alphanumeric();
    if let Some(code) = unquoted.find(is_typographic).map(u32::from) {
        return format!("line {number}: U+{code:04X} is not a plain space or quote");
    }
    let value = line.split_once('=');
    // Such as `sync`, `4gb` or `0-3`.
    let is_bare = value
        .map(|(_, it)| it.trim())
        .is_some_and(|it| it.starts_with(char::is_alphanumeric) && it.parse::<i64>().is_err());
    let message = error.message();
    // Drop the offending value, which serde quotes first.
    let expected = message.rsplit_once(", expected ").filter(|_| message.starts_with("invalid "));
    // The parser takes a bare word for a date, or for a misspelt keyword with its first letter.
    let is_keyword = |(_, it): (&str, &str)| ["`nan`", "`inf`", "`true`", "`false`"].contains(&it);
    match expected {
        _ if is_bare
            && (message.starts_with("invalid date") || expected.is_some_and(is_keyword)) =>
        {
            format!("line {number}: strings must be quoted")
        }
        Some((_, expected)) => format!("line {number}: expected {expected}"),
        None if is_bare => format!("line {number}: {message}; strings must be quoted"),
        None => format!("line {number}: {message}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bare_word_asks_for_quotes_whatever_its_first_letter() {
        for word in ["no", "yes", "interval", "tls", "fast", "sync"] {
            let text = format!("setting = {word}");
            let fault = toml_fault(&text, &text.parse::<toml::Table>().unwrap_err());
            assert!(fault.contains("must be quoted"), "{word}: {fault}");
        }
    }

    #[test]
    fn typographic_spaces_and_quotes_are_named() {
        for (text, code) in [("a =\u{a0}\"b\"", "U+00A0"), ("a = \u{201c}b\u{201d}", "U+201C")] {
            let fault = toml_fault(text, &text.parse::<toml::Table>().unwrap_err());
            assert_eq!(fault, format!("line 1: {code} is not a plain space or quote"));
        }
    }

    #[test]
    fn malformed_lines_are_named_and_not_quoted() {
        for text in ["port = 1\nrequirepass = hunter2", "port = 1\ncluster-token = \"hunter2"] {
            let fault = toml_fault(text, &text.parse::<toml::Table>().unwrap_err());
            assert!(fault.starts_with("line 2: ") && !fault.contains("hunter2"), "{fault}");
        }
    }
}
