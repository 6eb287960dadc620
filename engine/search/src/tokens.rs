//! Splits text into terms, and finds their stems.

use rphonetic::{DoubleMetaphone, Encoder};
use rust_stemmers::{Algorithm, Stemmer};
use smallvec::SmallVec;

pub(crate) type Token = SmallVec<u8, 16>;
pub(crate) type Language = Algorithm;

pub(crate) const LANGUAGES: &[(&str, Language)] = {
    use Algorithm::*;
    &[
        ("arabic", Arabic),
        ("danish", Danish),
        ("dutch", Dutch),
        ("english", English),
        ("finnish", Finnish),
        ("french", French),
        ("german", German),
        ("greek", Greek),
        ("hungarian", Hungarian),
        ("italian", Italian),
        ("norwegian", Norwegian),
        ("portuguese", Portuguese),
        ("romanian", Romanian),
        ("russian", Russian),
        ("spanish", Spanish),
        ("swedish", Swedish),
        ("tamil", Tamil),
        ("turkish", Turkish),
    ]
};

/// The default of Lucene and Redis.
pub(crate) const STOPWORDS: &str = "a an and are as at be but by for if in into is it no not of \
    on or such that the their then there these they this to was will with";

pub(crate) fn is_word_byte(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b'\\' | 0x80..)
}

/// Takes the word at the start of `text`, in lower case. A backslash escapes the next byte.
pub(crate) fn take_word(text: &mut &[u8]) -> Token {
    let mut word = Token::new();
    while let [byte, rest @ ..] = *text
        && is_word_byte(*byte)
    {
        *text = rest;
        match byte {
            b'\\' => word.extend(text.split_off_first().map(u8::to_ascii_lowercase)),
            _ => word.push(byte.to_ascii_lowercase()),
        }
    }
    if word.is_ascii() { word } else { lowercase(&word) }
}

pub(crate) fn words(mut text: &[u8]) -> impl Iterator<Item = Token> {
    let all = std::iter::from_fn(move || {
        text = &text[text.iter().position(|byte| is_word_byte(*byte))?..];
        Some(take_word(&mut text))
    });
    all.filter(|word| !word.is_empty())
}

/// Removes each backslash that escapes punctuation or a blank.
pub(crate) fn unescape(mut text: &[u8]) -> Vec<u8> {
    let mut plain = Vec::with_capacity(text.len());
    while let Some(&byte) = text.split_off_first() {
        let is_special = |it: &&u8| it.is_ascii_punctuation() || it.is_ascii_whitespace();
        let escapes = byte == b'\\' && text.first().filter(is_special).is_some();
        plain.extend(if escapes { text.split_off_first().copied() } else { Some(byte) });
    }
    plain
}

/// Folds each character without regard to its place, so that a prefix folds as its word does.
/// Both small sigmas become one.
pub fn lowercase(text: &[u8]) -> Token {
    map_letters(text, |it| if it == 'ς' { 'σ' } else { it }.to_lowercase())
}

/// Unicode's full case folding, for sorting and grouping: `ß` becomes `ss`.
pub(crate) fn fold_case(text: &[u8]) -> Token {
    map_letters(text, folded)
}

/// The folding of Redis's suggestions, which keeps the first character of each result: `ß` becomes
/// `s`, and `İ` becomes `i`.
pub fn fold_characters(text: &[u8]) -> Token {
    map_letters(text, |it| folded(it).take(1))
}

/// Letters fold alike if their capitals are equal. Unicode's one exception is the dotless `ı`.
fn folded(letter: char) -> impl Iterator<Item = char> {
    let capitals = letter.to_lowercase().flat_map(char::to_uppercase);
    capitals.flat_map(char::to_lowercase).map(move |it| if letter == 'ı' { letter } else { it })
}

fn map_letters<I: Iterator<Item = char>>(text: &[u8], map: impl Fn(char) -> I) -> Token {
    match str::from_utf8(text) {
        Ok(text) if !text.is_ascii() => {
            Token::from(String::from_iter(text.chars().flat_map(map)).as_bytes())
        }
        _ => text.iter().map(u8::to_ascii_lowercase).collect(),
    }
}

/// The Double Metaphone code of a word's ASCII letters, after a capital that no word contains.
pub(crate) fn phonetic_code(word: &[u8]) -> Option<Token> {
    let letters: String =
        word.iter().take(64).map(|it| char::from(*it)).filter(char::is_ascii_alphabetic).collect();
    let code = (letters.len() >= 3).then(|| DoubleMetaphone::default().encode(&letters))?;
    (!code.is_empty()).then(|| "P".bytes().chain(code.bytes()).collect())
}

pub(crate) fn is_phonetic_code(term: &[u8]) -> bool {
    term.starts_with(b"P")
}

/// As in Redis, an indexed word of under four bytes is its own stem.
pub(crate) fn stem(word: &[u8], language: Language) -> Token {
    if word.len() < 4 { word.into() } else { query_stem(word, language) }
}

/// A query seeks the stem of a short word too: `fly` finds `flying`.
pub(crate) fn query_stem(word: &[u8], language: Language) -> Token {
    match str::from_utf8(word) {
        Ok(word) if word.len() <= 64 => {
            Token::from(Stemmer::create(language).stem(word).as_bytes())
        }
        _ => Token::from(word),
    }
}
