//! Parsers that many commands share.

use crate::error::{CommandError, NOT_32_BITS, NOT_A_FLOAT, NOT_AN_INTEGER, invalid_expire};
use crate::number;
use crate::number::extended::Extended;
use crate::settings::DatabaseCount;

pub fn integer(text: &[u8]) -> Result<i64, CommandError> {
    number::parse_i64(text).ok_or(NOT_AN_INTEGER)
}

/// Parses and range-checks a database number.
pub fn database(text: &[u8], databases: DatabaseCount) -> Result<u16, CommandError> {
    databases.check(i32::try_from(integer(text)?).map_err(|_| NOT_32_BITS)?)
}

/// The database that an argument names, if the setting `databases` is high enough.
pub fn possible_database(text: &[u8]) -> Option<u16> {
    number::parse_i64(text)?.try_into().ok()
}

pub fn float(text: &[u8]) -> Result<f64, CommandError> {
    number::parse_f64(text).ok_or(NOT_A_FLOAT)
}

/// A long double, as INCRBYFLOAT takes it.
pub fn extended(text: &[u8]) -> Result<Extended, CommandError> {
    Extended::parse(text).ok_or(NOT_A_FLOAT)
}

/// The form of an expiry argument: EX, PX, EXAT or PXAT.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TimeForm {
    pub seconds: bool,
    pub absolute: bool,
}

impl TimeForm {
    pub const EX: TimeForm = TimeForm { seconds: true, absolute: false };
    pub const PX: TimeForm = TimeForm { seconds: false, absolute: false };
    pub const EXAT: TimeForm = TimeForm { seconds: true, absolute: true };
    pub const PXAT: TimeForm = TimeForm { seconds: false, absolute: true };

    pub(crate) fn from_option(word: &[u8]) -> Option<TimeForm> {
        [("ex", TimeForm::EX), ("px", TimeForm::PX), ("exat", TimeForm::EXAT), ("pxat", Self::PXAT)]
            .into_iter()
            .find(|(name, _)| word.eq_ignore_ascii_case(name.as_bytes()))
            .map(|(_, form)| form)
    }

    /// Converts to Unix milliseconds. `None` on overflow.
    pub fn at_ms(self, value: i64, now_ms: i64) -> Option<i64> {
        let ms = if self.seconds { value.checked_mul(1000)? } else { value };
        if self.absolute { Some(ms) } else { ms.checked_add(now_ms) }
    }
}

/// A time that must be positive, as SET and GETEX take it.
pub(crate) fn positive_time(
    text: &[u8],
    form: TimeForm,
    now_ms: i64,
    command: &str,
) -> Result<i64, CommandError> {
    let value = integer(text)?;
    if value <= 0 {
        return Err(invalid_expire(command));
    }
    form.at_ms(value, now_ms).ok_or_else(|| invalid_expire(command))
}
