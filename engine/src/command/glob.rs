//! Redis's glob patterns: `*`, `?`, `[a-z]`, `[^a]`, `\x`. Works on bytes.
//!
//! Each element between two stars matches one byte. So the part after a star is found by substring
//! search: naively at first and, if that takes too long, with [`find`].

use std::iter::from_fn;

use memchr::memmem;

/// Pattern bytes compared per text byte before switching to the preprocessed search. Typical
/// patterns need one to three; preprocessing costs a few hundred.
const COMPARED_PER_BYTE_MAX: usize = 64;

/// Elements in the bit-parallel search: 256 bits each, 2 MiB in all. Further elements are compared
/// at each candidate position.
const BITAP_ELEMENTS_MAX: usize = 1 << 16;

/// Bit set of the bytes that an element matches.
type ByteSet = [u64; 4];

/// The number of bytes at the start of a pattern that match only themselves.
pub fn literal_len(pattern: &[u8]) -> usize {
    pattern.iter().take_while(|byte| !b"*?[\\".contains(byte)).count()
}

/// Whether all of `text` matches the pattern. Avoids quadratic backtracking. As in Redis, the empty
/// text matches only the empty pattern and `*` (which Redis treats as no filter), not `**`.
pub fn matches(pattern: &[u8], text: &[u8]) -> bool {
    if text.is_empty() {
        return matches!(pattern, b"" | b"*");
    }
    let (mut p, mut t) = (0, 0);
    // The pattern position after the last star, and the end of the text that the star consumed.
    let mut star: Option<(usize, usize)> = None;
    let mut compared_left = text.len().saturating_mul(COMPARED_PER_BYTE_MAX);
    loop {
        if p < pattern.len() && pattern[p] == b'*' {
            star = Some((p + 1, t));
            p += 1;
            continue;
        }
        if t == text.len() {
            return pattern[p..].iter().all(|&b| b == b'*');
        }
        if let Some(used) = match_one(&pattern[p..], text[t]) {
            p += used;
            t += 1;
            continue;
        }
        let Some((after, consumed)) = star else { return false };
        // An upper bound on the bytes compared since the star.
        compared_left = compared_left.saturating_sub(pattern.len() - after);
        if compared_left == 0 {
            return matches_after_star(&pattern[after..], &text[consumed + 1..]);
        }
        p = after;
        t = consumed + 1;
        star = Some((after, t));
    }
}

/// Matches one byte against the pattern's next element; the pattern bytes used, or `None`.
fn match_one(pattern: &[u8], byte: u8) -> Option<usize> {
    match pattern {
        [] => None,
        [b'?', ..] => Some(1),
        [b'[', ..] => {
            let (fits, used) = match_class(pattern, |low, high| (low..=high).contains(&byte));
            fits.then_some(used)
        }
        [b'\\', escaped, ..] => (*escaped == byte).then_some(2),
        [literal, ..] => (*literal == byte).then_some(1),
    }
}

/// `is_in` says whether a byte is in a range of the class.
fn match_class(pattern: &[u8], mut is_in: impl FnMut(u8, u8) -> bool) -> (bool, usize) {
    let mut at = 1;
    let negated = pattern.get(at) == Some(&b'^');
    at += usize::from(negated);
    let mut found = false;
    loop {
        match pattern[at.min(pattern.len())..] {
            // An unclosed class ends with the pattern, as in Redis.
            [] => break,
            [b'\\', escaped, ..] => {
                found |= is_in(escaped, escaped);
                at += 2;
            }
            [b']', ..] => {
                at += 1;
                break;
            }
            [low, b'-', high, ..] => {
                found |= is_in(low.min(high), low.max(high));
                at += 3;
            }
            [literal, ..] => {
                found |= is_in(literal, literal);
                at += 1;
            }
        }
    }
    (found != negated, at)
}

/// Matches `pattern` as if preceded by a star. The first match of each part between stars is best,
/// since it leaves the most text for the rest.
#[cold]
#[inline(never)] // It would make every call of the plain search slower.
fn matches_after_star(mut pattern: &[u8], mut text: &[u8]) -> bool {
    loop {
        let (count, len) = measure(elements_of(pattern));
        let (part, rest) = pattern.split_at(len);
        let Some(before_end) = text.len().checked_sub(count) else { return false };
        // Skip the star.
        let Some((_, rest)) = rest.split_first() else {
            return matches_prefix(part, &text[before_end..]);
        };
        let Some(at) = find(part, text) else { return false };
        text = &text[at + count..];
        pattern = rest;
    }
}

/// The elements up to the next star.
fn elements_of(pattern: &[u8]) -> impl Iterator<Item = &[u8]> {
    let mut rest = pattern;
    from_fn(move || {
        let len = match rest {
            [] | [b'*', ..] => return None,
            [b'[', ..] => match_class(rest, |_, _| false).1,
            [b'\\', _, ..] => 2,
            _ => 1,
        };
        let element;
        (element, rest) = rest.split_at(len);
        Some(element)
    })
}

/// The number of elements, and their total length in the pattern.
fn measure<'a>(elements: impl Iterator<Item = &'a [u8]>) -> (usize, usize) {
    elements.fold((0, 0), |(count, len), element| (count + 1, len + element.len()))
}

/// Whether `part` matches a prefix of `text`, which must be long enough.
fn matches_prefix(part: &[u8], text: &[u8]) -> bool {
    elements_of(part).zip(text).all(|(element, byte)| match_one(element, *byte).is_some())
}

/// The first place in the text at which the elements of `part` match.
fn find(part: &[u8], text: &[u8]) -> Option<usize> {
    if !elements_of(part).any(|element| matches!(element, [b'?'] | [b'[', ..])) {
        let word: Vec<u8> =
            elements_of(part).filter_map(|element| element.last().copied()).collect();
        return memmem::find(text, &word);
    }
    let (bitap_count, bitap_len) = measure(elements_of(part).take(BITAP_ELEMENTS_MAX));
    let others = &part[bitap_len..];
    let others_count = elements_of(others).count();
    // Baeza-Yates and Gonnet, "A new approach to text searching" (1992): bit `n` of the state says
    // that the first `n + 1` elements match the bytes read last.
    let words = bitap_count.div_ceil(64);
    let mut masks = vec![0u64; 256 * words];
    for (index, element) in elements_of(part).take(bitap_count).enumerate() {
        let accepted = bytes_of(element);
        for byte in (0..256).filter(|byte| accepted[byte / 64] >> (byte % 64) & 1 == 1) {
            masks[byte * words + index / 64] |= 1 << (index % 64);
        }
    }
    let mut state = vec![0u64; words];
    let last = bitap_count - 1;
    (0..text.len()).find_map(|at| {
        let mask = &masks[usize::from(text[at]) * words..][..words];
        let mut carry = 1;
        for (word, mask) in state.iter_mut().zip(mask) {
            let next = *word >> 63;
            *word = (*word << 1 | carry) & mask;
            carry = next;
        }
        let found = state[last / 64] >> (last % 64) & 1 == 1;
        let rest = &text[at + 1..];
        (found && rest.len() >= others_count && matches_prefix(others, rest)).then(|| at - last)
    })
}

fn bytes_of(element: &[u8]) -> ByteSet {
    let mut bytes = ByteSet::default();
    let mut add = |low: u8, high: u8| {
        (low..=high).for_each(|byte| bytes[usize::from(byte) / 64] |= 1 << (byte % 64));
        false
    };
    match element {
        [b'?'] => _ = add(0, u8::MAX),
        [b'[', ..] => {
            // With no range matching, the result is true only for a negated class.
            if match_class(element, &mut add).0 {
                bytes = bytes.map(|word| !word);
            }
        }
        [.., literal] => _ = add(*literal, *literal),
        [] => {}
    }
    bytes
}

/// The literal start of a pattern, if it has a hash tag. All matches then have its slot.
pub(super) fn tagged_prefix(pattern: &[u8]) -> Option<&[u8]> {
    let prefix = pattern.split(|byte| b"*?[\\".contains(byte)).next()?;
    crate::slot::has_tag(prefix).then_some(prefix)
}

impl crate::settings::VisibleKeys {
    #[inline]
    pub fn include(&self, key: &[u8]) -> bool {
        self.0.as_ref().is_none_or(|patterns| patterns.iter().any(|it| matches(it, key)))
    }

    /// Whether one of the patterns is sure to match every key that `wanted` matches.
    pub fn cover(&self, wanted: &[u8]) -> bool {
        let prefix = wanted.split(|byte| b"*?[\\".contains(byte)).next().unwrap_or_default();
        // Without brackets and escapes, a final star is a wildcard.
        let is_open_ended =
            |it: &[u8]| it.ends_with(b"*") && !it.iter().any(|byte| b"[\\".contains(byte));
        let covers = |it: &Vec<u8>| it == wanted || is_open_ended(it) && matches(it, prefix);
        self.0.as_ref().is_none_or(|patterns| patterns.iter().any(covers))
    }
}

#[cfg(test)]
mod tests {
    use super::{matches, matches_after_star};

    #[test]
    fn patterns() {
        for (pattern, text, expected) in [
            ("*", "", true),
            ("h?llo", "hello", true),
            ("h*llo", "heeeello", true),
            ("h[ae]llo", "hillo", false),
            ("h[^e]llo", "hallo", true),
            ("h[^e]llo", "hello", false),
            ("h[a-b]llo", "hbllo", true),
            ("h[b-a]llo", "hallo", true),
            (r"h\*llo", "h*llo", true),
            (r"h\*llo", "hello", false),
            ("[a", "a", true),
            ("a*b*c", "aXXbYYbZc", true),
            ("a*b*c", "aXXbYYbZ", false),
            ("", "", true),
            ("", "a", false),
            ("*", "", true),
            ("**", "", false),
            ("a**", "a", true),
            ("a*", "a", true),
            ("*a", "ba", true),
        ] {
            assert_eq!(matches(pattern.as_bytes(), text.as_bytes()), expected, "{pattern} {text}");
        }
    }

    /// Covers all short patterns and texts, and worst cases of the naive search.
    #[test]
    fn a_prepared_search_finds_what_the_plain_one_does() {
        let words = |alphabet: &[&str], most: usize| {
            let mut all = vec![String::new()];
            let mut begin = 0;
            for _ in 0..most {
                let end = all.len();
                let longer = all[begin..]
                    .iter()
                    .flat_map(|word| alphabet.iter().map(move |more| format!("{word}{more}")));
                let longer: Vec<String> = longer.collect();
                all.extend(longer);
                begin = end;
            }
            all
        };
        let texts = words(&["a", "b", "c"], 5);
        for pattern in words(&["a", "b", "*", "?", "[^a]", "[b-c]", r"\c"], 4) {
            let behind_star = format!("*{pattern}");
            for text in texts.iter().filter(|text| !text.is_empty()) {
                let plain = matches(behind_star.as_bytes(), text.as_bytes());
                let prepared = matches_after_star(pattern.as_bytes(), text.as_bytes());
                assert_eq!(plain, prepared, "{behind_star} {text}");
            }
        }
    }

    /// In quadratic time, each of these would take seconds to minutes.
    #[test]
    fn long_patterns_take_no_time_by_the_product_of_lengths() {
        let text = "a".repeat(100_000);
        let half = "a".repeat(50_000);
        for (pattern, expected) in [
            (format!("*{half}b"), false),
            (format!("*{half}b*"), false),
            (format!("*{half}*"), true),
            (format!("*{}b*", "a?".repeat(25_000)), false),
            (format!("*{}b*", "[a-c]".repeat(25_000)), false),
            (format!("*[{}]*", "b".repeat(50_000)), false),
            (format!("*{}*", "?".repeat(70_000)), true),
            (format!("*{}b*", "?".repeat(70_000)), false),
        ] {
            assert_eq!(matches(pattern.as_bytes(), text.as_bytes()), expected, "{}", &pattern[..9]);
        }
    }

    #[test]
    fn many_stars_take_no_exponential_time() {
        let pattern = "a*".repeat(50) + "b";
        assert!(!matches(pattern.as_bytes(), "a".repeat(5_000).as_bytes()));
    }
}
