//! Error replies by their code: INFO errorstats.

use std::collections::BTreeMap;

/// Scripts can invent any number of codes. Beyond this limit, new ones count as [`OVERFLOW`].
const CODES_MAX: usize = 128;
const OVERFLOW: &str = "ERRORSTATS_OVERFLOW";

/// The server's own codes, which are always counted by name.
const BUILTIN_CODES: &str = "BUSY BUSYGROUP BUSYKEY CLUSTERDOWN ERR EXECABORT INVALIDOBJ IOERR \
    MISCONF MASTERDOWN MOVED NOAUTH NOGROUP NOPERM NOPROTO NOSCRIPT NOTBUSY OOM READONLY UNBLOCKED \
    UNKILLABLE WRONGPASS WRONGTYPE CROSSSLOT INPROG LOADING NOGOODSLAVE TRYAGAIN";

const NO_SUCH_INDEX: &[u8] = b": no such index";

/// Redis looks for the space after a code within this many bytes.
const CODE_BYTES_MAX: usize = 31;

#[derive(Clone, Debug, Default)]
pub struct ErrorCounts(BTreeMap<String, u64>);

impl ErrorCounts {
    /// Counts an error, given by its text without the leading `-`.
    pub fn count(&mut self, text: &[u8]) {
        let end = text.iter().take(CODE_BYTES_MAX).position(|byte| *byte == b' ');
        // The error of an unknown index begins with its name. A line end or a script's location may
        // follow it.
        let begins_with_name = text.windows(NO_SUCH_INDEX.len()).any(|it| it == NO_SUCH_INDEX);
        let code = end.map(|end| &text[..end]).filter(|_| !begins_with_name);
        let code = code.unwrap_or(b"ERR");
        let code = &*String::from_utf8_lossy(code);
        if let Some(count) = self.0.get_mut(code) {
            return *count += 1;
        }
        let has_capacity = self.0.len() < CODES_MAX || is_builtin_code(code);
        *self.0.entry(if has_capacity { code } else { OVERFLOW }.into()).or_default() += 1;
    }

    pub fn add(&mut self, other: &ErrorCounts) {
        for (code, count) in &other.0 {
            *self.0.entry(code.clone()).or_default() += count;
        }
    }

    pub fn total(&self) -> u64 {
        self.0.values().sum()
    }

    /// INFO's section.
    pub fn info(&self) -> String {
        self.0.iter().fold("# Errorstats\r\n".into(), |text, (code, count)| {
            let code = code.replace(|it: char| matches!(it, '#' | ':') || it.is_control(), "_");
            text + &format!("errorstat_{code}:count={count}\r\n")
        })
    }
}

pub(super) fn is_builtin_code(code: &str) -> bool {
    BUILTIN_CODES.split(' ').any(|builtin| builtin == code)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn codes_are_first_words_and_cannot_break_a_line() {
        let mut errors = ErrorCounts::default();
        for text in
            ["ERR no", "alone", &("x".repeat(40) + " y"), "a:\x1bb c", "i: no such index\r\n"]
        {
            errors.count(text.as_bytes());
        }
        let expected = "# Errorstats\r\nerrorstat_ERR:count=4\r\nerrorstat_a__b:count=1\r\n";
        assert_eq!(errors.info(), expected);
    }

    #[test]
    fn invented_codes_overflow_and_own_codes_do_not() {
        let mut errors = ErrorCounts::default();
        (0..1_000).for_each(|code| errors.count(format!("{code} x").as_bytes()));
        errors.count(b"WRONGTYPE x");
        assert_eq!((errors.0[OVERFLOW], errors.0["WRONGTYPE"]), (1_000 - 128, 1));
        assert_eq!(errors.total(), 1_001);
    }
}
