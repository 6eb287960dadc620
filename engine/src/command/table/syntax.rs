//! The syntax column of the command table, for COMMAND DOCS and the hints of `redis-cli`.
//!
//! ```text
//! sequence = element …
//! element  = item | item...             `...`: once or more
//! item     = NAME                       a keyword (NAME=name to give it another name)
//!          | NAME element               an argument after that keyword
//!          | name[:type]["display"][@n] an argument; @n: of the command's n-th key specification
//!          | ( sequence | … )[:name]    one of these, or several in this order
//!          | [ sequence | … ][:name]    the same, or nothing
//! ```
//! The default type is string, except for the names `key` and `pattern`. A bracketed single
//! argument is that argument itself; any other group needs a name. `(NAME argument)...` repeats the
//! keyword, `NAME argument...` does not.

use std::borrow::Cow;

use crate::command::spec::CommandSpec;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ArgumentKind {
    String,
    Integer,
    Double,
    Key,
    Pattern,
    UnixTime,
    /// A literal keyword.
    PureToken,
    OneOf,
    /// A sequence of arguments.
    Block,
}

impl ArgumentKind {
    const NAMES: &[(ArgumentKind, &'static str, &'static str)] = &[
        (ArgumentKind::String, "string", "string"),
        (ArgumentKind::Integer, "int", "integer"),
        (ArgumentKind::Double, "double", "double"),
        (ArgumentKind::Key, "key", "key"),
        (ArgumentKind::Pattern, "pattern", "pattern"),
        (ArgumentKind::UnixTime, "unix-time", "unix-time"),
        (ArgumentKind::PureToken, "", "pure-token"),
        (ArgumentKind::OneOf, "", "oneof"),
        (ArgumentKind::Block, "", "block"),
    ];

    /// As COMMAND DOCS calls it.
    pub fn name(self) -> &'static str {
        Self::NAMES.iter().find(|(kind, ..)| *kind == self).map_or("", |(.., name)| *name)
    }

    fn parse(text: &str) -> Option<ArgumentKind> {
        Self::NAMES
            .iter()
            .find(|(_, short, _)| !text.is_empty() && *short == text)
            .map(|(kind, ..)| *kind)
    }

    /// The default kind for an argument with no declared type.
    fn default_for(name: &str) -> ArgumentKind {
        match name {
            "key" => ArgumentKind::Key,
            "pattern" => ArgumentKind::Pattern,
            _ => ArgumentKind::String,
        }
    }
}

/// One argument, or several that belong together.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Argument {
    pub name: Cow<'static, str>,
    pub kind: ArgumentKind,
    /// The display text. `None` for a group, whose members are displayed individually.
    pub display: Option<Cow<'static, str>>,
    /// The index of the key specification that locates this key.
    pub key_spec_index: Option<usize>,
    /// The keyword before the argument.
    pub token: Option<&'static str>,
    pub optional: bool,
    pub multiple: bool,
    /// The keyword is repeated with each occurrence.
    pub multiple_token: bool,
    pub arguments: Vec<Argument>,
}

impl Argument {
    fn new(name: impl Into<Cow<'static, str>>, kind: ArgumentKind) -> Argument {
        let name = name.into();
        Argument {
            display: Some(name.clone()),
            name,
            kind,
            key_spec_index: (kind == ArgumentKind::Key).then_some(0),
            token: None,
            optional: false,
            multiple: false,
            multiple_token: false,
            arguments: Vec::new(),
        }
    }

    /// The minimum and maximum number of arguments matched. `None` means unbounded.
    #[cfg(test)]
    pub(crate) fn word_counts(&self) -> (usize, Option<usize>) {
        let inner: Vec<_> = self.arguments.iter().map(Argument::word_counts).collect();
        let (mut min, mut max) = match self.kind {
            ArgumentKind::PureToken => (0, Some(0)),
            ArgumentKind::OneOf => (
                inner.iter().map(|(min, _)| *min).min().unwrap_or(0),
                inner.iter().map(|(_, max)| *max).try_fold(0, |a, b| Some(a.max(b?))),
            ),
            ArgumentKind::Block => sum_of(&inner),
            _ => (1, Some(1)),
        };
        let token = usize::from(self.token.is_some());
        min += token;
        max = max.map(|max| max + token).filter(|_| !self.multiple);
        if self.optional { (0, max) } else { (min, max) }
    }
}

#[cfg(test)]
fn sum_of(counts: &[(usize, Option<usize>)]) -> (usize, Option<usize>) {
    let min = counts.iter().map(|(min, _)| min).sum();
    (min, counts.iter().try_fold(0, |sum, (_, max)| Some(sum + (*max)?)))
}

/// The minimum and maximum number of arguments after the command name.
#[cfg(test)]
pub(crate) fn word_counts(arguments: &[Argument]) -> (usize, Option<usize>) {
    sum_of(&arguments.iter().map(Argument::word_counts).collect::<Vec<_>>())
}

pub fn arguments_of(spec: &CommandSpec) -> Vec<Argument> {
    parse(spec.syntax).expect("the rows are part of the program, and a test reads them")
}

type SyntaxError = String;

fn parse(text: &'static str) -> Result<Vec<Argument>, SyntaxError> {
    let mut parser = Parser { symbols: &tokenize(text), at: 0 };
    let arguments = parser.sequence().map_err(|reason| format!("{text}: {reason}"))?;
    match parser.peek() {
        None => Ok(arguments),
        Some(symbol) => Err(format!("{text}: {symbol:?} is not expected")),
    }
}

/// Tokenizes into brackets, bars, `...` and names with their type suffixes.
fn tokenize(line: &'static str) -> Vec<&'static str> {
    let mut symbols = Vec::new();
    let mut rest = line.trim_start();
    while let Some(first) = rest.chars().next() {
        let len = match first {
            '[' | ']' | '(' | ')' | '|' => 1,
            '.' => 3.min(rest.len()),
            _ => {
                let ends = |c: char| c == ' ' || "[]()".contains(c);
                let word = rest.find(ends).unwrap_or(rest.len());
                rest[..word].find("...").unwrap_or(word)
            }
        };
        symbols.push(&rest[..len]);
        rest = rest[len..].trim_start();
    }
    symbols
}

struct Parser<'a> {
    symbols: &'a [&'static str],
    at: usize,
}

impl Parser<'_> {
    fn peek(&self) -> Option<&'static str> {
        self.symbols.get(self.at).copied()
    }

    fn next(&mut self) -> Option<&'static str> {
        self.at += 1;
        self.symbols.get(self.at - 1).copied()
    }

    fn at_end_of_sequence(&self) -> bool {
        matches!(self.peek(), None | Some("|" | "]" | ")"))
    }

    fn sequence(&mut self) -> Result<Vec<Argument>, SyntaxError> {
        let mut arguments = Vec::new();
        while !self.at_end_of_sequence() {
            arguments.push(self.element()?);
        }
        Ok(arguments)
    }

    fn element(&mut self) -> Result<Argument, SyntaxError> {
        let bracketed = matches!(self.peek(), Some("(" | "["));
        let mut argument = self.item()?;
        if self.peek() == Some("...") {
            self.at += 1;
            argument.multiple = true;
            argument.multiple_token = bracketed && argument.token.is_some();
        }
        Ok(argument)
    }

    fn item(&mut self) -> Result<Argument, SyntaxError> {
        let Some(symbol) = self.next() else { return Err("an argument is missing".into()) };
        match symbol {
            "(" => self.group(")"),
            "[" => Ok(Argument { optional: true, ..self.group("]")? }),
            "|" | "]" | ")" | "..." => Err(format!("{symbol:?} is not expected")),
            _ if symbol.contains('=') => {
                let (token, name) = symbol.rsplit_once('=').unwrap_or((symbol, symbol));
                Ok(pure_token(token, name))
            }
            _ if symbol.starts_with(|c: char| c.is_ascii_uppercase()) => {
                if self.at_end_of_sequence() {
                    return Ok(pure_token(symbol, symbol.to_ascii_lowercase()));
                }
                let argument = self.element()?;
                match argument.token {
                    None => Ok(Argument { token: Some(symbol), ..argument }),
                    Some(second) => Err(format!("{symbol} stands before {second}")),
                }
            }
            _ => parse_argument(symbol),
        }
    }

    /// Parses a bracketed group, after its opening bracket.
    fn group(&mut self, end: &str) -> Result<Argument, SyntaxError> {
        let mut alternatives = vec![self.sequence()?];
        while self.peek() == Some("|") {
            self.at += 1;
            alternatives.push(self.sequence()?);
        }
        if self.next() != Some(end) {
            return Err(format!("{end} is missing"));
        }
        let name = self.peek().and_then(|symbol| symbol.strip_prefix(':'));
        self.at += usize::from(name.is_some());
        let kind = if alternatives.len() > 1 { ArgumentKind::OneOf } else { ArgumentKind::Block };
        let mut arguments = Vec::new();
        for mut alternative in alternatives {
            match (kind, alternative.len()) {
                (_, 0) => return Err("there is nothing in brackets".into()),
                (ArgumentKind::OneOf, 2..) => return Err("an alternative needs brackets".into()),
                _ => arguments.append(&mut alternative),
            }
        }
        match name {
            None if arguments.len() == 1 => Ok(arguments.remove(0)),
            None => Err("a bracketed group needs a name".into()),
            Some(_) if arguments.len() == 1 => Err("a single argument takes no group name".into()),
            Some(name) => Ok(Argument { display: None, arguments, ..Argument::new(name, kind) }),
        }
    }
}

fn pure_token(token: &'static str, name: impl Into<Cow<'static, str>>) -> Argument {
    Argument { token: Some(token), ..Argument::new(name, ArgumentKind::PureToken) }
}

/// `name[:type]["display"][@n]`
fn parse_argument(symbol: &'static str) -> Result<Argument, SyntaxError> {
    let invalid = || format!("{symbol:?} is not a valid argument");
    let (rest, key_spec_index) = match symbol.rsplit_once('@') {
        Some((rest, index)) => (rest, Some(index.parse().map_err(|_| invalid())?)),
        None => (symbol, None),
    };
    let (rest, display) = match rest.strip_suffix('"').map(|rest| rest.split_once('"')) {
        Some(quoted) => quoted.map(|(rest, display)| (rest, Some(display))).ok_or_else(invalid)?,
        None => (rest, None),
    };
    let (name, kind) = match rest.split_once(':') {
        Some((name, kind)) => (name, ArgumentKind::parse(kind).ok_or_else(invalid)?),
        None => (rest, ArgumentKind::default_for(rest)),
    };
    let is_name_byte = |b: u8| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'-';
    if name.is_empty() || !name.bytes().all(is_name_byte) {
        return Err(invalid());
    }
    let mut argument = Argument::new(name, kind);
    argument.display = display.map(Cow::Borrowed).or(argument.display);
    argument.key_spec_index = key_spec_index.or(argument.key_spec_index);
    Ok(argument)
}

#[cfg(test)]
mod tests;
