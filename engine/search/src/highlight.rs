//! HIGHLIGHT and SUMMARIZE. They rewrite the text fields of the final page, so shards do not pay.
//!
//! A *fragment* is a run of matching words that lie close together. A summary has the fragments
//! with the most distinct terms, each with some context. Its sizes and cuts are those of Redis.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use crate::Result;
use crate::meter::Meter;
use crate::query::{Node, Term};
use crate::request::{Origin, Request};
use crate::rows::{Cell, Cells};
use crate::schema::{Field, Flag, KeyType, Schema};
use crate::tokens::{Language, Token, is_word_byte, phonetic_code, stem, take_word};
use crate::words::{Words, quote, unsupported};

/// A match further than this many words from the previous one begins a new fragment.
const FRAGMENT_GAP_WORDS: usize = 8;

/// Converts a number of words to bytes.
const WORD_BYTES: usize = 6;

/// The options of a request.
#[derive(Debug, Default)]
pub(crate) struct Highlighting {
    tags: Rules<[Vec<u8>; 2]>,
    summaries: Rules<Summary>,
    pub language: Option<Language>,
}

/// Settings, each with the names of its fields. Without names it applies to all other fields.
type Rules<T> = Vec<(BTreeSet<String>, T)>;

#[derive(Debug)]
struct Summary {
    fragment_count: usize,
    context_words: usize,
    separator: Vec<u8>,
}

/// Rewrites the rows of one reply.
pub struct Highlighter<'a> {
    request: &'a Request,
    /// The terms that are not negated.
    terms: Vec<&'a Term>,
    /// The first term that a word matches in a field.
    known_words: BTreeMap<(Token, Option<u8>), Option<usize>>,
}

#[derive(Default)]
struct Fragment {
    matches: Vec<Range<usize>>,
    terms: BTreeSet<usize>,
    /// The words between the matches.
    other_words: usize,
}

impl Highlighting {
    /// Parses the arguments of HIGHLIGHT or SUMMARIZE.
    pub(crate) fn parse(
        &mut self,
        schema: &Schema,
        option: &str,
        words: &mut Words<'_>,
    ) -> Result<()> {
        let invalid = |_| format!("Bad arguments for {option}");
        let mut names = BTreeSet::new();
        if words.accept("FIELDS") {
            for name in words.list(option).map_err(invalid)? {
                let field = str::from_utf8(name).ok().and_then(|name| schema.field(name));
                let field = field.ok_or_else(|| format!("No such property `{}`", quote(name)))?;
                names.insert(field.name.clone());
            }
        }
        if option == "SUMMARIZE" {
            self.summaries.push((names, Summary::parse(words).map_err(invalid)?));
            return Ok(());
        }
        let mut tags: [&[u8]; 2] = [b"<b>", b"</b>"];
        while words.accept("TAGS") {
            tags = [words.value(option).map_err(invalid)?, words.value(option).map_err(invalid)?];
        }
        self.tags.push((names, tags.map(Vec::from)));
        Ok(())
    }

    /// Refuses the requests whose fields could not be rewritten.
    pub(crate) fn check(request: &Request) -> Result<()> {
        let has_option = |name| request.schema.options.iter().any(|it| it == name);
        match () {
            () if request.highlighting.is_off() => Ok(()),
            () if has_option("NOOFFSETS") || has_option("NOHL") => {
                Err("Cannot use highlight/summarize because NOOFSETS was specified at index level"
                    .into())
            }
            () if request.prints_arrays() => {
                Err(unsupported("HIGHLIGHT or SUMMARIZE of JSON from DIALECT 3 on"))
            }
            () if request.schema.key_type == KeyType::Json && request.loads_all => {
                Err(unsupported("HIGHLIGHT or SUMMARIZE of JSON without RETURN"))
            }
            () => Ok(()),
        }
    }

    fn is_off(&self) -> bool {
        self.tags.is_empty() && self.summaries.is_empty()
    }
}

impl Summary {
    fn parse(words: &mut Words<'_>) -> Result<Summary> {
        let mut summary =
            Summary { fragment_count: 3, context_words: 20, separator: b"... ".into() };
        while let Some(option) =
            ["FRAGS", "LEN", "SEPARATOR"].into_iter().find(|it| words.accept(it))
        {
            match option {
                "FRAGS" => summary.fragment_count = words.number::<u32>(option)? as usize,
                "LEN" => summary.context_words = words.number::<u32>(option)? as usize,
                _ => summary.separator = words.value(option)?.into(),
            }
        }
        Ok(summary)
    }

    /// The start of a text without matches, up to its last separator.
    fn head(&self, text: &[u8]) -> Vec<u8> {
        let words = self.context_words.saturating_mul(self.fragment_count).saturating_add(1);
        let mut head = Vec::new();
        append_squeezed(&mut head, &text[..text.len().min(words.saturating_mul(WORD_BYTES))]);
        // Of a single word Redis returns the first byte, which may be part of a character.
        let first_word_len = || text.iter().take_while(|byte| is_word_byte(**byte)).count();
        let Some(last) = head.iter().rposition(|byte| !is_word_byte(*byte)) else {
            return text[..first_word_len()].into();
        };
        head.truncate(last + 1);
        head.truncate(head.trim_ascii_end().len());
        head
    }

    /// A fragment with its context, in whole words and within `bounds`.
    fn extent(&self, text: &[u8], fragment: &Fragment, bounds: Range<usize>) -> Range<usize> {
        let Range { start, end } = fragment.span();
        let Some(spare_words @ 1..) = self.context_words.checked_sub(fragment.other_words) else {
            return start..end;
        };
        let (bytes, is_word) = (spare_words / 2 * WORD_BYTES, |at: &usize| is_word_byte(text[*at]));
        let before = start.saturating_sub(bytes).max(bounds.start)..start;
        let first = before.skip_while(is_word).find(is_word).unwrap_or(start);
        let limit = (end + bytes).min(bounds.end).min(text.len() - 1);
        let last = (end + 1..=limit).rev().skip_while(is_word).find(is_word).unwrap_or(end);
        first..text.len().min(last + 1)
    }
}

impl Fragment {
    fn span(&self) -> Range<usize> {
        self.matches[0].start..self.matches[self.matches.len() - 1].end
    }
}

impl<'a> Highlighter<'a> {
    /// `None` if the request has neither option.
    pub fn new(request: &'a Request) -> Option<Highlighter<'a>> {
        if request.highlighting.is_off() {
            return None;
        }
        let (mut nodes, mut numbers) = (vec![&request.query.root], BTreeSet::new());
        while let Some(node) = nodes.pop() {
            match node {
                Node::Term(term) => numbers.extend([*term]),
                Node::Phrase { slots, .. } => numbers.extend(slots.iter().flatten()),
                Node::Not(_) => {}
                _ => nodes.extend(node.children()),
            }
        }
        let terms = numbers.into_iter().map(|number: usize| &request.query.terms[number]).collect();
        Some(Highlighter { request, terms, known_words: BTreeMap::new() })
    }

    /// The cells of a row, with its text fields rewritten.
    pub fn rewrite(&mut self, mut cells: Cells<'_>, meter: &mut Meter<'_>) -> Result<Vec<u8>> {
        let (Request { schema, columns, .. }, mut out) = (self.request, Vec::new());
        let text_fields = || schema.fields.iter().filter(|it| it.text_number.is_some());
        let by_identifier = |name: &[u8]| text_fields().find(|it| it.identifier.as_bytes() == name);
        meter.reserve(cells.0.len())?;
        for (column, cell) in columns.iter().zip(cells.by_ref()) {
            let field = match &column.origin {
                Origin::Field(at) => Some(&schema.fields[*at]),
                Origin::Identifier(identifier) => by_identifier(identifier.as_bytes()),
                _ => None,
            };
            self.put(field.filter(|_| !column.is_hidden), cell, &mut out, meter)?;
        }
        while let Some((name, value)) = cells.next().zip(cells.next()) {
            name.put(&mut out);
            self.put(by_identifier(name.text()), value, &mut out, meter)?;
        }
        Ok(out)
    }

    fn put(
        &mut self,
        field: Option<&Field>,
        cell: Cell<'_>,
        out: &mut Vec<u8>,
        meter: &mut Meter<'_>,
    ) -> Result<()> {
        // Tags would break the syntax of a JSON array.
        let is_array =
            self.request.schema.key_type == KeyType::Json && cell.text().starts_with(b"[\"");
        match (field.filter(|it| it.text_number.is_some() && !is_array), cell) {
            (Some(field), Cell::Text(text)) => {
                Cell::Text(&self.rewritten(field, text, meter)?).put(out)
            }
            _ => cell.put(out),
        }
        Ok(())
    }

    fn rewritten(&mut self, field: &Field, text: &[u8], meter: &mut Meter<'_>) -> Result<Vec<u8>> {
        let Highlighting { tags, summaries, .. } = &self.request.highlighting;
        let (tags, summary) = (rule_for(tags, field), rule_for(summaries, field));
        if tags.is_none() && summary.is_none() {
            return Ok(text.into());
        }
        let mut fragments = self.fragments(field, text, meter)?;
        let tag_bytes = tags.map_or(0, |[open, close]| open.len() + close.len());
        let separator_bytes = summary.map_or(0, |it| it.separator.len());
        let added = fragments.iter().map(|it| it.matches.len() * tag_bytes + separator_bytes);
        meter.charge(0, added.sum())?;
        let summary = match summary {
            Some(summary) if !fragments.is_empty() => summary,
            Some(summary) if tags.is_none() => return Ok(summary.head(text)),
            _ => return Ok(with_tags(text, 0..text.len(), &fragments, tags)),
        };
        fragments.sort_by_key(|it| std::cmp::Reverse(it.terms.len()));
        fragments.truncate(summary.fragment_count);
        fragments.sort_by_key(|it| it.span().start);
        let mut out = Vec::new();
        for (at, fragment) in fragments.iter().enumerate() {
            let start = at.checked_sub(1).map_or(0, |previous| fragments[previous].span().end);
            let end = fragments.get(at + 1).map_or(text.len(), |next| next.span().start);
            let extent = summary.extent(text, fragment, start..end);
            append_squeezed(&mut out, &with_tags(text, extent, &fragments[at..=at], tags));
            out.extend_from_slice(&summary.separator);
        }
        Ok(out)
    }

    fn fragments(
        &mut self,
        field: &Field,
        text: &[u8],
        meter: &mut Meter<'_>,
    ) -> Result<Vec<Fragment>> {
        let mut fragments = Vec::<Fragment>::new();
        let mut rest = text;
        let mut gap_words = 0;
        while let Some(skipped) = rest.iter().position(|byte| is_word_byte(*byte)) {
            rest = &rest[skipped..];
            let (start, word) = (text.len() - rest.len(), take_word(&mut rest));
            meter.charge(200, 0)?;
            if self.request.schema.stopwords.contains(&word) {
                continue;
            }
            let Some(term) = self.term_of(field, word, meter)? else {
                gap_words += 1;
                continue;
            };
            meter.reserve(size_of::<Fragment>())?;
            if fragments.is_empty() || gap_words >= FRAGMENT_GAP_WORDS {
                fragments.push(Fragment::default());
                gap_words = 0;
            }
            let fragment = fragments.last_mut().expect("one was just added");
            fragment.matches.push(start..text.len() - rest.len());
            fragment.terms.insert(term);
            fragment.other_words += std::mem::take(&mut gap_words);
        }
        Ok(fragments)
    }

    fn term_of(
        &mut self,
        field: &Field,
        word: Token,
        meter: &mut Meter<'_>,
    ) -> Result<Option<usize>> {
        let key = (word, field.text_number);
        if let Some(known) = self.known_words.get(&key) {
            return Ok(*known);
        }
        let (word, request) = (&key.0, self.request);
        let language = request.highlighting.language.unwrap_or(request.schema.language);
        let stem = (!field.has(Flag::NoStem)).then(|| stem(word, language));
        let sound = field.is_phonetic.then(|| phonetic_code(word)).flatten();
        let mut ns = 1000;
        let found = self.terms.iter().position(|term| {
            ns += 20 * (1 + term.synonyms.len()) + word.len() * term.pattern.split().1.len();
            term.pattern.matches(word)
                || term.synonyms.contains(word)
                || term.stem.as_ref().is_some_and(|it| it == word || Some(it) == stem.as_ref())
                || sound.is_some() && term.sound == sound
        });
        meter.charge(ns, 2 * size_of_val(&key) + word.len())?;
        self.known_words.insert(key, found);
        Ok(found)
    }
}

/// The last rule that names the field, or else the last without names.
fn rule_for<'r, T>(rules: &'r Rules<T>, field: &Field) -> Option<&'r T> {
    let named = rules.iter().rfind(|(names, _)| names.contains(&field.name));
    named.or_else(|| rules.iter().rfind(|(names, _)| names.is_empty())).map(|(_, it)| it)
}

/// A part of a text, with tags around the matches of the fragments, which lie within that part.
fn with_tags(
    text: &[u8],
    Range { mut start, end }: Range<usize>,
    fragments: &[Fragment],
    tags: Option<&[Vec<u8>; 2]>,
) -> Vec<u8> {
    let mut out = Vec::new();
    if let Some([open, close]) = tags {
        for word in fragments.iter().flat_map(|it| &it.matches) {
            for part in [&text[start..word.start], open, &text[word.clone()], close] {
                out.extend_from_slice(part);
            }
            start = word.end;
        }
    }
    out.extend_from_slice(&text[start..end]);
    out
}

/// Appends a text with one blank for each run of white space.
fn append_squeezed(out: &mut Vec<u8>, text: &[u8]) {
    let runs = text.chunk_by(|a, b| a.is_ascii_whitespace() && b.is_ascii_whitespace());
    out.extend(runs.map(|run| if run[0].is_ascii_whitespace() { b' ' } else { run[0] }));
}
