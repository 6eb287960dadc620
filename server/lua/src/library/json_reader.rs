//! `cjson.decode`.

use std::borrow::Cow;
use std::ffi::CStr;

use super::arguments::Results;
use crate::limits::DEPTH_MAX;
use crate::replies::push_wrapped;
use crate::stack::Value;
use crate::state::{Exit, Frame};

/// The field of a metatable that keeps an empty table an array.
pub(crate) const ARRAY_MARK: &CStr = c"__is_cjson_array";

/// Bounds the room that a wrong guess of an object's size wastes.
const EXPECTED_FIELDS_MAX: usize = 16;

pub(super) fn decode(frame: &mut Frame<'_>) -> Results {
    if frame.stack.arguments() != 1 {
        return Err(frame.bad_argument(1, "expected 1 argument"));
    }
    let text = frame.bytes(1)?;
    if let [0, _, ..] | [_, 0, ..] = text {
        return Err("JSON parser does not support UTF-16 or UTF-32".into());
    }
    let is_lenient = frame.session.json.decodes_invalid != 0;
    let mut reader = Reader { text, at: 0, token_at: 0, is_lenient, expected_fields: 0 };
    let first = reader.next();
    reader.push_value(frame, first, 1)?;
    match reader.next() {
        Token::End => Ok(1),
        other => Err(reader.expected("the end", &other)),
    }
}

#[derive(PartialEq)]
enum Token<'a> {
    Punct(u8),
    Text(Cow<'a, [u8]>),
    Scalar(Value<'static>),
    End,
    Invalid(&'static str),
}

struct Reader<'a> {
    text: &'a [u8],
    at: usize,
    token_at: usize,
    /// Takes `inf`, `nan`, a plus sign, leading zeros and hexadecimal numbers.
    is_lenient: bool,
    /// The size of the last object. The next one is often alike, and then needs no rehashing.
    expected_fields: usize,
}

impl<'a> Reader<'a> {
    fn push_value(&mut self, frame: &mut Frame<'_>, token: Token<'a>, depth: usize) -> Results {
        frame.tick()?;
        match token {
            Token::Text(text) => frame.return_value(Value::Bytes(&text)),
            Token::Scalar(value) => frame.return_value(value),
            Token::Punct(b'[' | b'{')
                if depth > frame.session.json.decode_depth_max.min(DEPTH_MAX) =>
            {
                let at = self.at;
                Err(format!("Found too many nested data structures ({depth}) at character {at}")
                    .into())
            }
            Token::Punct(b'[') => self.push_array(frame, depth + 1),
            Token::Punct(b'{') => self.push_object(frame, depth + 1),
            other => Err(self.expected("value", &other)),
        }
    }

    fn push_array(&mut self, frame: &mut Frame<'_>, depth: usize) -> Results {
        let table = frame.stack.push(Value::Table);
        if frame.session.json.marks_arrays != 0 {
            push_wrapped(&mut frame.stack, ARRAY_MARK, Value::Boolean(true));
            frame.stack.set_metatable(table);
        }
        let mut next = Some(self.next()).filter(|first| *first != Token::Punct(b']'));
        let mut len = 0;
        while let Some(token) = next {
            self.push_value(frame, token, depth)?;
            len += 1;
            frame.stack.set_element(table, len);
            next = self.next_member(b']', "comma or array end")?;
        }
        Ok(1)
    }

    fn push_object(&mut self, frame: &mut Frame<'_>, depth: usize) -> Results {
        let mut next = Some(self.next()).filter(|first| *first != Token::Punct(b'}'));
        let table =
            frame.stack.push_table(0, if next.is_some() { self.expected_fields } else { 0 });
        let mut fields = 0;
        while let Some(token) = next {
            let Token::Text(key) = token else {
                return Err(self.expected("object key string", &token));
            };
            frame.return_value(Value::Bytes(&key))?;
            self.expect(b':', "colon")?;
            let value = self.next();
            self.push_value(frame, value, depth)?;
            frame.stack.set_pair(table)?;
            fields += 1;
            next = self.next_member(b'}', "comma or object end")?;
        }
        self.expected_fields = EXPECTED_FIELDS_MAX.min(fields);
        Ok(1)
    }

    fn next_member(&mut self, end: u8, wanted: &str) -> Result<Option<Token<'a>>, Exit> {
        match self.take(b',') {
            true => Ok(Some(self.next())),
            false => self.expect(end, wanted).map(|()| None),
        }
    }

    #[inline]
    fn expect(&mut self, punct: u8, wanted: &str) -> Result<(), Exit> {
        if self.take(punct) {
            return Ok(());
        }
        let found = self.next();
        Err(self.expected(wanted, &found))
    }

    /// Consumes the next token if it is this punctuation.
    #[inline]
    fn take(&mut self, punct: u8) -> bool {
        self.skip_space();
        let is_next = self.text.get(self.at) == Some(&punct);
        self.at += usize::from(is_next);
        is_next
    }

    #[inline]
    fn skip_space(&mut self) {
        while let Some(b' ' | b'\t' | b'\r' | b'\n') = self.text.get(self.at) {
            self.at += 1;
        }
    }

    #[cold]
    fn expected(&self, wanted: &str, found: &Token<'_>) -> Exit {
        let found = match found {
            Token::Punct(b'{') => "T_OBJ_BEGIN",
            Token::Punct(b'}') => "T_OBJ_END",
            Token::Punct(b'[') => "T_ARR_BEGIN",
            Token::Punct(b']') => "T_ARR_END",
            Token::Punct(b':') => "T_COLON",
            Token::Punct(_) => "T_COMMA",
            Token::Text(_) => "T_STRING",
            Token::Scalar(Value::Number(_)) => "T_NUMBER",
            Token::Scalar(Value::Boolean(_)) => "T_BOOLEAN",
            Token::Scalar(_) => "T_NULL",
            Token::End => "T_END",
            Token::Invalid(why) => why,
        };
        format!("Expected {wanted} but found {found} at character {}", self.token_at + 1).into()
    }

    fn rest(&self) -> &'a [u8] {
        &self.text[self.at..]
    }

    fn next(&mut self) -> Token<'a> {
        self.skip_space();
        self.token_at = self.at;
        let (token, len) = match self.rest() {
            [] | [0, ..] => (Token::End, 0),
            [punct @ (b'{' | b'}' | b'[' | b']' | b':' | b','), ..] => (Token::Punct(*punct), 1),
            [b'"', ..] => {
                return self.read_text().map(Token::Text).unwrap_or_else(|why| {
                    self.token_at = self.at;
                    Token::Invalid(why)
                });
            }
            rest if rest.starts_with(b"true") => (Token::Scalar(Value::Boolean(true)), 4),
            rest if rest.starts_with(b"false") => (Token::Scalar(Value::Boolean(false)), 5),
            rest if rest.starts_with(b"null") => (Token::Scalar(Value::Null), 4),
            rest => match read_number(rest).filter(|_| self.is_lenient || is_strict(rest)) {
                Some((number, len)) => (Token::Scalar(Value::Number(number)), len),
                None if matches!(rest[0], b'-' | b'+' | b'0') => {
                    (Token::Invalid("invalid number"), 0)
                }
                None => (Token::Invalid("invalid token"), 0),
            },
        };
        self.at += len;
        token
    }

    fn read_text(&mut self) -> Result<Cow<'a, [u8]>, &'static str> {
        let mut unescaped = Vec::new();
        self.at += 1;
        loop {
            let rest = self.rest();
            let (plain, rest) =
                rest.split_at(memchr::memchr3(b'"', b'\\', 0, rest).unwrap_or(rest.len()));
            self.at += plain.len();
            let (letter, len) = match rest {
                [b'"', ..] => {
                    self.at += 1;
                    return Ok(match unescaped.is_empty() {
                        true => plain.into(),
                        false => [&unescaped, plain].concat().into(),
                    });
                }
                [b'\\', b'u', ..] => read_unicode(rest).ok_or("invalid unicode escape code")?,
                [b'\\', ..] => {
                    let nth = b"\"\\/bfnrt".iter().position(|code| Some(code) == rest.get(1));
                    (char::from(b"\"\\/\x08\x0c\n\r\t"[nth.ok_or("invalid escape code")?]), 2)
                }
                _ => return Err("unexpected end of string"),
            };
            unescaped.extend_from_slice(plain);
            unescaped.extend(letter.encode_utf8(&mut [0; 4]).bytes());
            self.at += len;
        }
    }
}

/// One `\uXXXX`, or a surrogate pair of them.
fn read_unicode(text: &[u8]) -> Option<(char, usize)> {
    let units = text.as_chunks::<6>().0.iter().map_while(|escape| {
        let mut digits = escape.strip_prefix(b"\\u")?.iter();
        digits.try_fold(0, |unit, digit| Some(unit << 4 | char::from(*digit).to_digit(16)? as u16))
    });
    let letter = char::decode_utf16(units).next()?.ok()?;
    Some((letter, 6 * letter.len_utf16()))
}

fn is_strict(text: &[u8]) -> bool {
    match text.strip_prefix(b"-").unwrap_or(text) {
        [b'0', b'0'..=b'9' | b'x' | b'X', ..] => false,
        unsigned => unsigned.first().is_some_and(u8::is_ascii_digit),
    }
}

/// The number at the start of the text and its length, as `strtod` reads it.
fn read_number(text: &[u8]) -> Option<(f64, usize)> {
    let skip = |at: usize, any: &[u8]| {
        at + usize::from(text.get(at).is_some_and(|byte| any.contains(byte)))
    };
    let digits =
        |at: usize| at + text[at..].iter().take_while(|byte| byte.is_ascii_digit()).count();
    let start = skip(0, b"+-");
    if let [b'0', b'x' | b'X', digit, ..] = text[start..]
        && digit.is_ascii_hexdigit()
    {
        let nibbles = text[start + 2..].iter().map_while(|digit| char::from(*digit).to_digit(16));
        let (magnitude, end) = nibbles.fold((0.0, start + 2), |(magnitude, end), nibble| {
            (magnitude * 16.0 + f64::from(nibble), end + 1)
        });
        return Some((if text[0] == b'-' { -magnitude } else { magnitude }, end));
    }
    let begins = |word: &&str| {
        text[start..]
            .get(..word.len())
            .is_some_and(|head| head.eq_ignore_ascii_case(word.as_bytes()))
    };
    let end = match text.get(start)? {
        b'.' if start == 0 => return None,
        b'.' | b'0'..=b'9' => {
            let end = digits(skip(digits(start), b"."));
            let exponent = skip(skip(end, b"eE"), b"+-");
            if skip(end, b"eE") > end && digits(exponent) > exponent {
                digits(exponent)
            } else {
                end
            }
        }
        _ => start + ["infinity", "inf", "nan"].into_iter().find(begins)?.len(),
    };
    Some((std::str::from_utf8(&text[..end]).ok()?.parse().ok()?, end))
}
