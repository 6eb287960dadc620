//! The regular expressions of ARGREP. Redis uses the TRE library: POSIX's extended syntax over
//! bytes, with some escapes of Perl. This parses that dialect for an engine with linear time.

use regex_automata::meta::Regex;
use regex_automata::nfa::thompson::WhichCaptures;
use regex_syntax::hir::{Class, ClassBytes, ClassBytesRange, Hir, Look, Repetition};

use crate::error::CommandError;
use crate::limits::{REGEX_CACHE_BYTES_MAX, REGEX_DEPTH_MAX};

/// As in Redis.
const REPETITIONS_MAX: u32 = 255;

const TOO_LARGE: &str = "Out of memory";
const INVALID: &str = "Invalid regexp";
const INVALID_BOUNDS: &str = "Invalid contents of {}";
const INVALID_RANGE: &str = "Invalid character range";
const INVALID_REPETITION: &str = "Invalid use of repetition operators";
const MISSING_BRACE: &str = "Missing '}'";
const UNKNOWN_CLASS: &str = "Unknown character class name";

/// An error is TRE's message.
type Result<T> = std::result::Result<T, &'static str>;

/// An expression, or a part of one.
pub(super) struct Expression {
    hir: Hir,
    /// An estimate of its automaton's size.
    pub state_count: usize,
    depth: usize,
}

struct Parser<'a> {
    rest: &'a [u8],
    flags: Flags,
    open_groups: usize,
    /// The depth of the recursion.
    nesting: usize,
    group_count: u8,
    /// The highest group number that is referred to.
    backreference: Option<u8>,
    /// Set between `\Q` and `\E`.
    is_quoted: bool,
}

#[derive(Clone, Copy)]
struct Flags {
    ignores_case: bool,
    /// A point does not match a line break.
    is_line_based: bool,
}

pub(super) fn parse(
    pattern: &[u8],
    ignores_case: bool,
    states_max: usize,
) -> std::result::Result<Expression, CommandError> {
    if pattern.is_empty() {
        return Err(CommandError::new("ERR regular expression is empty"));
    }
    let mut parser = Parser {
        rest: pattern,
        flags: Flags { ignores_case, is_line_based: false },
        open_groups: 0,
        nesting: 0,
        group_count: 0,
        backreference: None,
        is_quoted: false,
    };
    let expression = parser.alternatives().map_err(invalid)?;
    match parser.backreference {
        _ if parser.open_groups > 0 => Err(invalid("Missing ')'")),
        Some(group) if group > parser.group_count => Err(invalid("Invalid back reference")),
        Some(_) => {
            Err(CommandError::new("ERR regular expression backreferences are not supported"))
        }
        None if expression.state_count > states_max => Err(invalid(TOO_LARGE)),
        None => Ok(expression),
    }
}

fn invalid(message: &str) -> CommandError {
    CommandError::from_text(format!("ERR invalid regular expression: {message}"))
}

impl Expression {
    pub(super) fn compile(&self) -> std::result::Result<Regex, CommandError> {
        let config = Regex::config()
            .utf8_empty(false)
            .which_captures(WhichCaptures::None)
            .onepass(false)
            .backtrack(false)
            .hybrid_cache_capacity(REGEX_CACHE_BYTES_MAX);
        Regex::builder().configure(config).build_from_hir(&self.hir).map_err(|_| invalid(TOO_LARGE))
    }

    fn single(hir: Hir) -> Expression {
        Expression { hir, state_count: 1, depth: 0 }
    }

    fn byte(byte: u8) -> Expression {
        Expression::single(Hir::literal([byte]))
    }

    fn class(class: ClassBytes) -> Expression {
        Expression::single(Hir::class(Class::Bytes(class)))
    }

    fn joined(parts: Vec<Expression>, join: fn(Vec<Hir>) -> Hir) -> Expression {
        Expression {
            state_count: parts.iter().map(|it| it.state_count).fold(0, usize::saturating_add),
            depth: parts.iter().map(|it| it.depth).max().unwrap_or(0),
            hir: join(parts.into_iter().map(|it| it.hir).collect()),
        }
    }

    /// Whether it matches an empty text, perhaps only beside an anchor. TRE keeps just the first
    /// way to do so, and thus never skips an optional anchor.
    fn may_be_empty(&self) -> bool {
        self.hir.properties().minimum_len() == Some(0)
    }

    fn repeated(self, min: u32, max: Option<u32>) -> Result<Expression> {
        let min = min.max((self.may_be_empty() && max != Some(0)).into());
        let copies = max.unwrap_or(min).max(1) as usize;
        let state_count = self.state_count.saturating_add(1).saturating_mul(copies);
        let hir = Hir::repetition(Repetition { min, max, greedy: true, sub: self.hir.into() });
        let depth = self.depth + 1;
        (depth <= REGEX_DEPTH_MAX)
            .then_some(Expression { hir, state_count, depth })
            .ok_or(TOO_LARGE)
    }
}

impl Parser<'_> {
    /// Reads up to the end of the pattern, or through the parenthesis that closes a group.
    fn alternatives(&mut self) -> Result<Expression> {
        self.nesting += 1;
        if self.nesting > REGEX_DEPTH_MAX {
            return Err(TOO_LARGE);
        }
        let mut branches = vec![self.branch()?];
        while self.skip(b"|") {
            let branch = self.branch()?;
            let is_empty = branch.hir.properties().maximum_len() == Some(0);
            if !is_empty || !branches.iter().any(Expression::may_be_empty) {
                branches.push(branch);
            }
        }
        self.skip(b")");
        self.nesting -= 1;
        Ok(Expression::joined(branches, Hir::alternation))
    }

    fn branch(&mut self) -> Result<Expression> {
        let mut pieces = Vec::new();
        loop {
            match self.rest {
                [] => break,
                _ if self.is_quoted => {}
                [b'|', ..] => break,
                [b')', ..] if self.open_groups > 0 => {
                    self.open_groups -= 1;
                    break;
                }
                _ => {}
            }
            pieces.push(self.piece()?);
        }
        Ok(Expression::joined(pieces, Hir::concat))
    }

    fn piece(&mut self) -> Result<Expression> {
        let mut piece = self.atom()?;
        while let Some(operator @ (b'*' | b'+' | b'?' | b'{')) = self.rest.first()
            && !self.is_quoted
        {
            self.next();
            let (min, max) = match operator {
                b'*' => (0, None),
                b'+' => (1, None),
                b'?' => (0, Some(1)),
                _ => self.bounds()?,
            };
            // A lazy repetition matches the same texts.
            if !self.skip(b"?") && matches!(self.rest.first(), Some(b'*' | b'+')) {
                return Err(INVALID_REPETITION);
            }
            piece = piece.repeated(min, max)?;
        }
        Ok(piece)
    }

    /// Reads what follows an opening brace. TRE's options for approximate matching are refused.
    fn bounds(&mut self) -> Result<(u32, Option<u32>)> {
        let start_len = self.rest.len();
        let min = self.number();
        let bounds = match self.skip(b",") {
            true => (min.unwrap_or(0), self.number()),
            false => (min.unwrap_or(1), min.or(Some(1))),
        };
        if bounds.1.is_some_and(|max| max < bounds.0) {
            return Err(INVALID_BOUNDS);
        } else if bounds.1.unwrap_or(bounds.0) > REPETITIONS_MAX {
            return Err("Maximum repetition in {} larger than 255");
        }
        while self.rest.len() > 1 && (self.skip(b" ") || self.skip(b",")) {}
        if self.rest.is_empty() {
            return Err(MISSING_BRACE);
        }
        (self.rest.len() < start_len && self.skip(b"}")).then_some(bounds).ok_or(INVALID_BOUNDS)
    }

    fn number(&mut self) -> Option<u32> {
        let digits = self.take_while(usize::MAX, u8::is_ascii_digit);
        let append = |sum: u32, digit| sum.saturating_mul(10).saturating_add(digit);
        digits.iter().map(|digit| u32::from(digit - b'0')).reduce(append)
    }

    /// An atom is empty where an operator has no operand.
    fn atom(&mut self) -> Result<Expression> {
        let empty = Expression::single(Hir::empty());
        if self.skip(if self.is_quoted { b"\\E" } else { b"\\Q" }) {
            self.is_quoted = !self.is_quoted;
            return Ok(empty);
        }
        let Some(&byte) = self.rest.first() else { return Ok(empty) };
        if !self.is_quoted && b"*+?{".contains(&byte) {
            return Ok(empty);
        }
        self.next();
        let class = match byte {
            _ if self.is_quoted => range(byte, byte),
            b'(' if self.skip(b"?") => return self.group_with_flags(),
            b'(' => {
                self.open_groups += 1;
                self.group_count = self.group_count.saturating_add(1);
                return self.alternatives();
            }
            b'[' => return self.bracket().map(Expression::class),
            b'\\' => return self.escape(),
            b'^' => return Ok(Expression::single(Hir::look(Look::Start))),
            b'$' => return Ok(Expression::single(Hir::look(Look::End))),
            b'.' if self.flags.is_line_based => negated(range(b'\n', b'\n')),
            b'.' => range(0, u8::MAX),
            _ => range(byte, byte),
        };
        Ok(Expression::class(self.folded(class)))
    }

    /// Reads what follows `(?`. Without a colon, the flags hold for the rest of the outer group.
    fn group_with_flags(&mut self) -> Result<Expression> {
        let (outer, mut is_on) = (self.flags, true);
        loop {
            match self.next().ok_or(INVALID)? {
                b'i' => self.flags.ignores_case = is_on,
                b'n' => self.flags.is_line_based = is_on,
                b'r' | b'U' => {}
                b'-' => is_on = false,
                b'#' => _ = self.take_while(usize::MAX, |byte| *byte != b')'),
                b')' => break,
                b':' => {
                    self.open_groups += 1;
                    break;
                }
                _ => return Err(INVALID),
            }
        }
        let inner = self.alternatives();
        self.flags = outer;
        inner
    }

    fn escape(&mut self) -> Result<Expression> {
        let look = |look| Ok(Expression::single(Hir::look(look)));
        let letter = self.next().ok_or("Trailing backslash")?;
        let class = match letter.to_ascii_lowercase() {
            b'w' => class_of(|byte| byte.is_ascii_alphanumeric() || *byte == b'_'),
            b's' => named_class(b"space")?,
            b'd' => named_class(b"digit")?,
            _ => {
                return match letter {
                    // TRE takes both ends of a text as boundaries.
                    b'b' => {
                        let looks = [Look::WordAscii, Look::Start, Look::End].map(Hir::look);
                        Ok(Expression::single(Hir::alternation(looks.into())))
                    }
                    b'B' => look(Look::WordAsciiNegate),
                    b'<' => look(Look::WordStartAscii),
                    b'>' => look(Look::WordEndAscii),
                    b'x' => self.hexadecimal(),
                    b'0'..=b'9' => {
                        self.backreference = self.backreference.max(Some(letter - b'0'));
                        Ok(Expression::single(Hir::empty()))
                    }
                    _ => {
                        let control = b"tnrfae".iter().position(|it| *it == letter);
                        Ok(Expression::byte(control.map_or(letter, |at| b"\t\n\r\x0c\x07\x1b"[at])))
                    }
                };
            }
        };
        Ok(Expression::class(if letter.is_ascii_uppercase() { negated(class) } else { class }))
    }

    /// A code above 255 matches nothing.
    fn hexadecimal(&mut self) -> Result<Expression> {
        let has_braces = self.skip(b"{");
        let digits = self.take_while(if has_braces { 8 } else { 2 }, u8::is_ascii_hexdigit);
        let digits = digits.iter().filter_map(|digit| char::from(*digit).to_digit(16));
        let code = digits.fold(0, |code, digit| code << 4 | digit);
        if has_braces && !self.skip(b"}") {
            return Err(MISSING_BRACE);
        }
        let byte = u8::try_from(code).map(|byte| ClassBytesRange::new(byte, byte));
        Ok(Expression::class(self.folded(ClassBytes::new(byte))))
    }

    /// Reads what follows an opening bracket. A backslash has no meaning there.
    fn bracket(&mut self) -> Result<ClassBytes> {
        let is_negated = self.skip(b"^");
        let (mut class, start_len) = (ClassBytes::empty(), self.rest.len());
        loop {
            let is_first = self.rest.len() == start_len;
            let (item, len) = match *self.rest {
                [] => return Err("Missing ']'"),
                [b']', ..] if !is_first => break,
                [low, b'-', high, ..] if high != b']' => {
                    ((low <= high).then(|| range(low, high)).ok_or(INVALID_RANGE)?, 3)
                }
                [b'[', b'.' | b'=', ..] => return Err("Unknown collating element"),
                [b'[', b':', ref rest @ ..] => {
                    let len = memchr::memchr(b':', rest).ok_or(UNKNOWN_CLASS)?;
                    (named_class(&rest[..len])?, len + 4)
                }
                [b'-', next, ..] if next != b']' && !is_first => return Err(INVALID_RANGE),
                [byte, ..] => (range(byte, byte), 1),
            };
            class.union(&item);
            self.rest = self.rest.get(len..).unwrap_or_default();
        }
        self.next();
        let class = self.folded(class);
        Ok(if is_negated { negated(class) } else { class })
    }

    fn folded(&self, mut class: ClassBytes) -> ClassBytes {
        if self.flags.ignores_case {
            class.case_fold_simple();
        }
        class
    }

    fn next(&mut self) -> Option<u8> {
        self.rest.split_off_first().copied()
    }

    fn skip(&mut self, prefix: &[u8]) -> bool {
        self.rest.strip_prefix(prefix).map(|rest| self.rest = rest).is_some()
    }

    fn take_while(&mut self, len_max: usize, accepts: fn(&u8) -> bool) -> &[u8] {
        let len = self.rest.iter().take(len_max).take_while(|byte| accepts(byte)).count();
        self.rest.split_off(..len).unwrap_or_default()
    }
}

fn range(low: u8, high: u8) -> ClassBytes {
    ClassBytes::new([ClassBytesRange::new(low, high)])
}

fn negated(mut class: ClassBytes) -> ClassBytes {
    class.negate();
    class
}

fn class_of(contains: fn(&u8) -> bool) -> ClassBytes {
    ClassBytes::new((0..128).filter(contains).map(|byte| ClassBytesRange::new(byte, byte)))
}

fn named_class(name: &[u8]) -> Result<ClassBytes> {
    Ok(class_of(match name {
        b"alnum" => u8::is_ascii_alphanumeric,
        b"alpha" => u8::is_ascii_alphabetic,
        b"ascii" => u8::is_ascii,
        b"blank" => |byte| matches!(byte, b' ' | b'\t'),
        b"cntrl" => u8::is_ascii_control,
        b"digit" => u8::is_ascii_digit,
        b"graph" => u8::is_ascii_graphic,
        b"lower" => u8::is_ascii_lowercase,
        b"print" => |byte| matches!(byte, b' '..=b'~'),
        b"punct" => u8::is_ascii_punctuation,
        b"space" => |byte| matches!(byte, b' ' | b'\t'..=b'\r'),
        b"upper" => u8::is_ascii_uppercase,
        b"xdigit" => u8::is_ascii_hexdigit,
        _ => return Err(UNKNOWN_CLASS),
    }))
}
