//! The decoder of replies for all tests. It is lossless except for the spelling of lengths.

use std::io::{BufRead, Read};

use anyhow::{Result, anyhow};

/// A reply. The byte is the RESP type prefix.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Node {
    /// `+ - : , # (` and what follows on the line; `_`, `$-1` and `*-1` whole.
    Line(Vec<u8>),
    /// `$` or `=`.
    Blob(u8, Vec<u8>),
    /// `* ~ > %`; a map's keys and values one after the other.
    Many(u8, Vec<Node>),
}

impl Node {
    /// Reads the next reply. `None` if the input ends before the reply does.
    pub fn read(input: &mut impl BufRead) -> Result<Option<Node>> {
        let mut line = Vec::new();
        input.read_until(b'\n', &mut line)?;
        if !line.ends_with(b"\n") {
            return Ok(None);
        }
        let malformed = || anyhow!("no reply begins like this: {}", line.escape_ascii());
        let [prefix, text @ .., b'\r', b'\n'] = &line[..] else { return Err(malformed()) };
        let prefix = *prefix;
        let len = match prefix {
            b'+' | b'-' | b':' | b',' | b'#' | b'(' | b'_' => -1,
            b'$' | b'=' | b'*' | b'~' | b'>' | b'%' => {
                String::from_utf8_lossy(text).parse::<i64>().map_err(|_| malformed())?
            }
            _ => return Err(malformed()),
        };
        let Ok(len) = u64::try_from(len) else {
            line.truncate(line.len() - 2);
            return Ok(Some(Node::Line(line)));
        };
        if matches!(prefix, b'$' | b'=') {
            let mut bytes = Vec::new();
            let is_whole = input.by_ref().take(len + 2).read_to_end(&mut bytes)? as u64 == len + 2;
            bytes.truncate(len as usize);
            return Ok(is_whole.then_some(Node::Blob(prefix, bytes)));
        }
        let count = if prefix == b'%' { 2 * len } else { len };
        let items: Result<Option<_>> = (0..count).map(|_| Node::read(input)).collect();
        Ok(items?.map(|items| Node::Many(prefix, items)))
    }

    pub fn is_error(&self) -> bool {
        matches!(self, Node::Line(line) if line.first() == Some(&b'-'))
    }

    /// The text of a single value.
    pub fn text(&self) -> Option<&[u8]> {
        match self {
            Node::Line(line) if matches!(line.first(), Some(b'+' | b':' | b',')) => line.get(1..),
            Node::Blob(_, bytes) => Some(bytes),
            _ => None,
        }
    }

    pub fn items(&self) -> &[Node] {
        match self {
            Node::Many(_, items) => items,
            _ => &[],
        }
    }

    /// Every single value's text, from left to right.
    pub fn leaves(&self) -> Vec<Vec<u8>> {
        match self {
            Node::Many(_, items) => items.iter().flat_map(Node::leaves).collect(),
            other => other.text().map(<[u8]>::to_vec).into_iter().collect(),
        }
    }

    /// The reply on one line, escaped.
    pub fn show(&self) -> String {
        match self {
            Node::Line(line) => line.escape_ascii().to_string(),
            Node::Blob(prefix, bytes) => {
                format!("{}{}:\"{}\"", *prefix as char, bytes.len(), bytes.escape_ascii())
            }
            Node::Many(prefix, items) => {
                let items: Vec<_> = items.iter().map(Node::show).collect();
                format!("{}{}[{}]", *prefix as char, items.len(), items.join(" "))
            }
        }
    }
}
