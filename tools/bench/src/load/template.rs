//! Commands with placeholders, and their bytes. The same [`Filling`] gives the same bytes, so a
//! request that is sent again need not be kept.

use anyhow::{Result, bail, ensure};

use crate::keys::Random;
use crate::resp::{write_head, write_word};
use crate::workload::{Size, Workload};

/// Number of pool offsets at which a value may start.
pub(crate) const POOL_PLACES: u64 = 1 << 16;

pub(crate) const KEY_DIGITS: usize = 12;

/// A record of YCSB.
const RECORD_FIELDS: u8 = 10;

/// Commands whose second word is not a key. Their first word with `<key>` decides the slot.
const LATE_KEY_COMMANDS: &str = "bitop blmpop bzmpop eval eval_ro evalsha evalsha_ro fcall \
    fcall_ro lmpop memory msetex object sdiffcard sintercard sunioncard \
    xgroup xinfo xread xreadgroup zdiff zinter \
    zintercard zmpop zunion";

pub struct Template {
    parts: Vec<Part>,
    /// The word that decides the slot: the second, except in [`LATE_KEY_COMMANDS`].
    routing: Vec<Piece>,
    /// The words in lower case, with single spaces.
    pub shape: String,
}

enum Part {
    /// Complete words, encoded in RESP.
    Bytes(Vec<u8>),
    Key,
    Value,
    Word(Vec<Piece>),
    /// The word that decides the slot.
    Routing,
}

#[derive(Clone, PartialEq)]
enum Piece {
    Text(String),
    Key,
    OtherKey,
    Number,
    Length,
    Value,
    RandomBytes,
    Range((u64, u64)),
}

/// The values of one command's placeholders.
#[derive(Clone, Copy)]
pub struct Filling<'a> {
    pub workload: &'a Workload,
    /// Random bytes, [`POOL_PLACES`] more than the longest value.
    pub pool: &'a [u8],
    pub key: u64,
    pub length: u32,
    pub seed: u64,
    pub size: Size,
}

impl Template {
    pub fn parse(text: &str) -> Result<Template> {
        let record: String = (0..RECORD_FIELDS).map(|it| format!(" field{it} <value> ")).collect();
        let texts = split(&text.replace("<record>", &record))?;
        ensure!(!texts.is_empty(), "a command is empty");
        let words = texts.iter().map(|word| pieces(word)).collect::<Result<Vec<_>>>()?;
        let has_late_key =
            LATE_KEY_COMMANDS.split(' ').any(|name| name.eq_ignore_ascii_case(&texts[0]));
        let routing_index =
            words.iter().position(|it| has_late_key && it.contains(&Piece::Key)).unwrap_or(1);
        let routing = words.get(routing_index).cloned().unwrap_or_default();
        let (mut parts, mut bytes) = (Vec::new(), Vec::new());
        write_head(&mut bytes, b'*', words.len());
        for (index, word) in words.into_iter().enumerate() {
            let part = match &word[..] {
                [Piece::Text(text)] => {
                    write_word(&mut bytes, text.as_bytes());
                    continue;
                }
                [Piece::Key] => Part::Key,
                [Piece::Value] => Part::Value,
                _ if index == routing_index => Part::Routing,
                _ => Part::Word(word),
            };
            parts.extend([Part::Bytes(std::mem::take(&mut bytes)), part]);
        }
        parts.push(Part::Bytes(bytes));
        parts.retain(|part| !matches!(part, Part::Bytes(bytes) if bytes.is_empty()));
        Ok(Template { parts, routing, shape: texts.join(" ").to_lowercase() })
    }

    /// `value` replaces the word `<value>`. `word` is a scratch buffer.
    pub fn write(
        &self,
        filling: &Filling<'_>,
        value: Option<&[u8]>,
        word: &mut Vec<u8>,
        out: &mut Vec<u8>,
    ) {
        for (index, part) in self.parts.iter().enumerate() {
            let mut random = Random(filling.seed ^ ((index as u64) << 32));
            match part {
                Part::Bytes(bytes) => out.extend_from_slice(bytes),
                Part::Key => {
                    let Workload { prefix, suffix, .. } = filling.workload;
                    write_head(out, b'$', prefix.len() + KEY_DIGITS + suffix.len());
                    filling.write_key(filling.key, out);
                    out.extend_from_slice(b"\r\n");
                }
                Part::Value => write_word(out, value.unwrap_or_else(|| filling.value(&mut random))),
                Part::Routing => {
                    self.write_routing(filling, word);
                    write_word(out, word);
                }
                Part::Word(pieces) => {
                    filling.write_pieces(pieces, &mut random, word);
                    write_word(out, word);
                }
            }
        }
    }

    /// Replaces `word` by the one that decides the slot.
    pub(crate) fn write_routing(&self, filling: &Filling<'_>, word: &mut Vec<u8>) {
        filling.write_pieces(&self.routing, &mut Random(!filling.seed), word);
    }
}

impl Filling<'_> {
    pub fn value(&self, random: &mut Random) -> &[u8] {
        &self.pool[random.below(POOL_PLACES) as usize..][..random.within(self.size.0) as usize]
    }

    fn write_pieces(&self, pieces: &[Piece], random: &mut Random, word: &mut Vec<u8>) {
        word.clear();
        let mut digits = itoa::Buffer::new();
        for piece in pieces {
            match piece {
                Piece::Text(text) => word.extend_from_slice(text.as_bytes()),
                Piece::Key => self.write_key(self.key, word),
                Piece::OtherKey => {
                    self.write_key(self.workload.keys.draw(random, self.workload.key_count), word);
                }
                Piece::Value => word.extend_from_slice(self.value(random)),
                Piece::RandomBytes => {
                    let end = word.len() + random.within(self.size.0) as usize;
                    while word.len() < end {
                        word.extend_from_slice(&random.next().to_le_bytes());
                    }
                    word.truncate(end);
                }
                Piece::Number => word.extend(digits.format(self.key).bytes()),
                Piece::Length => word.extend(digits.format(self.length).bytes()),
                Piece::Range(range) => word.extend(digits.format(random.within(*range)).bytes()),
            }
        }
    }

    fn write_key(&self, key: u64, out: &mut Vec<u8>) {
        let mut digits = itoa::Buffer::new();
        out.extend_from_slice(self.workload.prefix.as_bytes());
        // The leading 1 keeps the zeros.
        let padded = digits.format(10_u64.pow(KEY_DIGITS as u32) + key);
        out.extend_from_slice(&padded.as_bytes()[1..]);
        out.extend_from_slice(self.workload.suffix.as_bytes());
    }
}

/// Words are separated by white space, except within quotes at their beginning and end.
fn split(text: &str) -> Result<Vec<String>> {
    let (mut words, mut rest) = (Vec::new(), text.trim());
    while !rest.is_empty() {
        let (word, more) = match rest.strip_prefix(['"', '\'']) {
            None => rest.split_once(char::is_whitespace).unwrap_or((rest, "")),
            Some(quoted) => match quoted.split_once(&rest[..1]) {
                Some(parts) => parts,
                None => bail!("a quote does not end"),
            },
        };
        words.push(word.to_owned());
        rest = more.trim_start();
    }
    Ok(words)
}

fn pieces(word: &str) -> Result<Vec<Piece>> {
    let (mut pieces, mut rest) = (Vec::new(), word);
    let is_name = |name: &str| name.chars().all(|c| c.is_ascii_alphanumeric() || c == '-');
    loop {
        let found = rest.match_indices('<').find_map(|(at, _)| {
            let (name, more) = rest[at + 1..].split_once('>')?;
            (!name.is_empty() && is_name(name)).then_some((&rest[..at], name, more))
        });
        let text = found.map_or(rest, |(text, ..)| text);
        if !text.is_empty() {
            pieces.push(Piece::Text(text.into()));
        }
        let Some((_, name, more)) = found else { return Ok(pieces) };
        let bound = |text: &str| text.parse::<u64>().ok().filter(|it| *it < u64::MAX);
        let range = name.split_once('-').and_then(|(a, b)| Some((bound(a)?, bound(b)?)));
        pieces.push(match (name, range) {
            ("key", _) => Piece::Key,
            ("other", _) => Piece::OtherKey,
            ("number", _) => Piece::Number,
            ("length", _) => Piece::Length,
            ("value", _) => Piece::Value,
            ("random", _) => Piece::RandomBytes,
            (_, Some(range)) if range.0 <= range.1 => Piece::Range(range),
            _ => bail!(
                "<{name}> is none of <key>, <other>, <value>, <random>, <record>, <number>, \
                 <length>, <script-NAME> of a script, or a range such as <1-100>"
            ),
        });
        rest = more;
    }
}
