//! Suggests the closest known name for a misspelled one.

/// Beyond this edit distance a name is another word, not a misspelling.
const DISTANCE_MAX: usize = 8;

/// The known name with the smallest edit distance to `name`, if that is small for its length.
pub fn nearest<'a>(name: &str, known: impl Iterator<Item = &'a str>) -> Option<&'a str> {
    known
        .map(|known| (strsim::levenshtein(name, known), known))
        .min()
        .filter(|(distance, known)| *distance <= DISTANCE_MAX && 2 * distance <= known.len())
        .map(|(_, known)| known)
}

/// Whether `name` is at most two edits from `known`.
pub(super) fn is_misspelling(name: &str, known: &str) -> bool {
    strsim::levenshtein(name, known) <= 2
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn misspelling_gets_a_suggestion_and_another_word_none() {
        let known = ["maxclients", "timeout", "tcp-keepalive"];
        let find = |name| nearest(name, known.into_iter());
        assert_eq!(find("maxclient"), Some("maxclients"));
        assert_eq!(find("time-out"), Some("timeout"));
        assert_eq!(find("tcpkeepalife"), Some("tcp-keepalive"));
        assert_eq!(nearest("prot", ["port", "poll-us"].into_iter()), Some("port"));
        assert_eq!(find("sort"), None);
    }
}
