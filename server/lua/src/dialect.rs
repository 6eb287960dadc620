//! Rewrites two features of Lua 5.1 that Luau lacks. Line numbers are preserved.
//!
//! - A function with `...` has a local `arg`: a table of those values, or nil if it uses `...`.
//! - An unknown escape stands for its letter. Escapes that are valid in Luau keep Luau's meaning.

use std::ops::Range;

use memchr::memmem;

/// Source bytes and their replacement.
type Edit = (Range<usize>, &'static str);

/// A function with `...` whose end has not been reached.
struct Variadic {
    /// The nesting of blocks in its body, and the position at which that begins.
    depth: usize,
    body: usize,
    uses_arg: bool,
    uses_dots: bool,
    /// The script has declared its own `arg` earlier.
    may_shadow: bool,
}

impl Variadic {
    fn declaration(self) -> Option<Edit> {
        let text = if self.uses_dots { " local arg;" } else { " local arg = __arg(...);" };
        (self.uses_arg && !(self.uses_dots && self.may_shadow))
            .then_some((self.body..self.body, text))
    }
}

/// `None` if the source needs no change.
pub(crate) fn rewrite(source: &[u8]) -> Option<Vec<u8>> {
    let mut lexer = Lexer { source, at: 0, edits: Vec::new() };
    let mut open = Vec::<Variadic>::new();
    let mut depth = 0_usize;
    let mut previous = &b""[..];
    let mut in_header = false;
    let mut in_names = false;
    let mut may_shadow = false;
    while let Some(token) = lexer.next_token() {
        let is_declared = in_header || in_names && matches!(previous, b"local" | b"for" | b",");
        in_names = is_declared && !in_header
            || matches!(token, b"local" | b"for")
            || in_names && token == b",";
        match (token, open.last_mut()) {
            (b"function", _) => (depth, in_header) = (depth + 1, true),
            (b"do" | b"if", _) => depth += 1,
            (b"end", _) => {
                lexer
                    .edits
                    .extend(open.pop_if(|it| it.depth == depth).and_then(Variadic::declaration));
                depth = depth.saturating_sub(1);
            }
            (b")", _) if in_header => {
                in_header = false;
                if previous == b"..." {
                    let body = lexer.at;
                    open.push(Variadic {
                        depth,
                        body,
                        uses_arg: false,
                        uses_dots: false,
                        may_shadow,
                    });
                }
            }
            (b"...", Some(function)) if !in_header => function.uses_dots = true,
            (b"arg", _) if matches!(previous, b"." | b":") => {}
            (b"arg", _) if is_declared => may_shadow = true,
            (b"arg", Some(function)) => function.uses_arg = true,
            _ => {}
        }
        previous = token;
    }
    lexer.edits.sort_by_key(|(range, _)| range.start);
    let (mut out, mut copied) = (Vec::new(), 0);
    for (range, text) in &lexer.edits {
        out.extend(source[copied..range.start].iter().chain(text.as_bytes()));
        copied = range.end;
    }
    (copied > 0).then(|| [&out, &source[copied..]].concat())
}

struct Lexer<'a> {
    source: &'a [u8],
    at: usize,
    edits: Vec<Edit>,
}

impl<'a> Lexer<'a> {
    /// Skips spaces and comments.
    fn next_token(&mut self) -> Option<&'a [u8]> {
        loop {
            let rest = &self.source[self.at..];
            let len = match rest {
                [] => return None,
                [b'-', b'-', text @ ..] => {
                    2 + long_bracket_len(text)
                        .unwrap_or_else(|| run_len(text, |byte| !b"\r\n".contains(byte)))
                }
                [b'"' | b'\'' | b'`', ..] => self.scan_string(rest),
                [b'[', ..] => long_bracket_len(rest).unwrap_or(1),
                [b'.', ..] => run_len(&rest[..rest.len().min(3)], |byte| *byte == b'.'),
                _ => run_len(rest, |byte| byte.is_ascii_alphanumeric() || *byte == b'_').max(1),
            };
            self.at += len;
            if !rest[0].is_ascii_whitespace() && !rest.starts_with(b"--") {
                return Some(&rest[..len]);
            }
        }
    }

    /// Removes the backslashes that Luau rejects. Returns the string's length with its quotes.
    fn scan_string(&mut self, text: &[u8]) -> usize {
        let mut at = 1;
        while at < text.len() && text[at] != text[0] {
            if text[at] == b'\\' {
                if !is_luau_escape(&text[at + 1..]) {
                    self.edits.push((self.at + at..self.at + at + 1, ""));
                }
                at += 1;
            }
            at += 1;
        }
        text.len().min(at + 1)
    }
}

fn is_luau_escape(text: &[u8]) -> bool {
    match text {
        [b'x', digits @ ..] => run_len(digits, u8::is_ascii_hexdigit) >= 2,
        [b'u', b'{', rest @ ..] => {
            let (digits, rest) = rest.split_at(run_len(rest, u8::is_ascii_hexdigit).min(16));
            let code = u64::from_str_radix(&String::from_utf8_lossy(digits), 16);
            rest.starts_with(b"}") && code.is_ok_and(|code| code as u32 <= u32::from(char::MAX))
        }
        [b'u', ..] => false,
        _ => true,
    }
}

/// The length of a `[==[ … ]==]` at the start of `text`.
fn long_bracket_len(text: &[u8]) -> Option<usize> {
    let level = run_len(text.strip_prefix(b"[")?, |byte| *byte == b'=');
    let body = text[level + 1..].strip_prefix(b"[")?;
    let end = [b"]", &text[1..=level], b"]"].concat();
    Some(memmem::find(body, &end).map_or(text.len(), |len| len + 2 * end.len()))
}

fn run_len(text: &[u8], belongs: impl Fn(&u8) -> bool) -> usize {
    text.iter().take_while(|byte| belongs(byte)).count()
}
