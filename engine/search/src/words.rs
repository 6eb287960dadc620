//! A cursor over the arguments of a command.

use std::str::FromStr;

use crate::Result;

#[derive(Clone)]
pub(crate) struct Words<'a>(pub &'a [&'a [u8]]);

impl<'a> Iterator for Words<'a> {
    type Item = &'a [u8];

    fn next(&mut self) -> Option<&'a [u8]> {
        self.0.split_off_first().copied()
    }
}

impl<'a> Words<'a> {
    /// Consumes the next word if it is `keyword`.
    pub(crate) fn accept(&mut self, keyword: &str) -> bool {
        self.0.first().is_some_and(|it| it.eq_ignore_ascii_case(keyword.as_bytes()))
            && self.next().is_some()
    }

    /// The next word in upper case, and as given.
    pub(crate) fn keyword(&mut self) -> Option<(String, String)> {
        self.next().map(quote).map(|word| (word.to_ascii_uppercase(), word))
    }

    pub(crate) fn value(&mut self, option: &str) -> Result<&'a [u8]> {
        self.next().ok_or_else(|| bad(option, "Expected an argument, but none provided"))
    }

    pub(crate) fn text(&mut self, option: &str) -> Result<&'a str> {
        str::from_utf8(self.value(option)?).map_err(|_| bad(option, "Expected UTF-8"))
    }

    pub(crate) fn number<T: FromStr>(&mut self, option: &str) -> Result<T> {
        self.text(option)?
            .parse()
            .map_err(|_| bad(option, "Could not convert argument to expected type"))
    }

    /// The offset and count after LIMIT.
    pub(crate) fn limit(&mut self) -> Result<(usize, usize)> {
        match (self.number("LIMIT")?, self.number("LIMIT")?) {
            (1.., 0) => Err("The `offset` of the LIMIT must be 0 when `num` is 0".into()),
            limit => Ok(limit),
        }
    }

    pub(crate) fn number_in<T: FromStr + PartialOrd + std::fmt::Display>(
        &mut self,
        option: &str,
        min: T,
        max: T,
    ) -> Result<T> {
        let number = Some(self.number(option)?).filter(|it| (&min..=&max).contains(&it));
        number.ok_or_else(|| bad(option, &format!("Value must be from {min} to {max}")))
    }

    /// One of the named values.
    pub(crate) fn choice<T: Copy>(&mut self, option: &str, choices: &[(&str, T)]) -> Result<T> {
        let word = self.value(option)?;
        let found = choices.iter().find(|it| word.eq_ignore_ascii_case(it.0.as_bytes()));
        found.map(|it| it.1).ok_or_else(|| unsupported(&format!("{option} `{}`", quote(word))))
    }

    /// A count, and that many words.
    pub(crate) fn list(&mut self, option: &str) -> Result<Words<'a>> {
        let count = self.number(option)?;
        let list = self.0.split_off(..count).map(Words);
        list.ok_or_else(|| bad(option, "Expected an argument, but none provided"))
    }
}

pub(crate) fn bad(option: &str, why: &str) -> String {
    format!("Bad arguments for {option}: {why}")
}

pub(crate) fn unsupported(what: &str) -> String {
    format!("{what} is not supported")
}

/// The start of a user's word, for an error message.
pub(crate) fn quote(word: &[u8]) -> String {
    String::from_utf8_lossy(&word[..word.len().min(128)]).replace(char::is_control, " ")
}

/// Accepts infinities, and refuses NaN.
pub(crate) fn parse_number(text: &[u8]) -> Option<f64> {
    str::from_utf8(text).ok()?.trim().parse().ok().filter(|it: &f64| !it.is_nan())
}
