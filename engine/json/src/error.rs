//! Errors, and the budget that bounds the work of a command.

use std::fmt;

use crate::limits::{
    DEPTH_MAX, DOCUMENT_BYTES_MAX, MATCHES_BYTES_MAX, STEP_BYTES, STEPS_BASE, STEPS_MAX,
    STEPS_PER_BYTE, TEXT_BYTES_MAX, UNASKED_BYTES_MAX,
};

pub(crate) type Result<T = ()> = std::result::Result<T, Error>;

/// Displays as the error reply, in RedisJSON's words where it has the error.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Error {
    /// Invalid JSON text or an invalid path, with the position.
    Syntax(Box<str>),
    TooDeep,
    TooLarge,
    TooManyMatches,
    TooMuchWork,
    NoMemory,
    TextTooLong,
    PatternTooLarge,
    /// A number does not fit the requested precision.
    OutOfRange,
    /// The path computes a value, and a location is needed.
    Computed,
    /// Binary input is malformed, or an edit does not fit its document.
    Damaged,
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Error::Syntax(text) => f.write_str(text),
            Error::TooDeep => {
                write!(f, "ERR recursion limit exceeded: a document has {DEPTH_MAX} levels at most")
            }
            Error::TooLarge => {
                write!(f, "ERR the document or its change would exceed {DOCUMENT_BYTES_MAX} bytes")
            }
            Error::TooManyMatches => {
                write!(f, "ERR the matches of the path would exceed {MATCHES_BYTES_MAX} bytes")
            }
            Error::TooMuchWork => f.write_str(
                "ERR the command needs too much work for a document of this size: simplify the \
                 path, or ask for less at once",
            ),
            Error::TextTooLong => {
                write!(f, "ERR the reply would exceed {TEXT_BYTES_MAX} bytes: ask for less at once")
            }
            Error::NoMemory => f.write_str("OOM not enough memory"),
            Error::PatternTooLarge => f.write_str("ERR the regular expression is too large"),
            Error::OutOfRange => f.write_str("value out of range for the FPHA type"),
            Error::Computed => f.write_str(
                "ERR computed/projection expressions are only supported by \
                 JSON.GET/JSON.MGET/JSON.RESP",
            ),
            Error::Damaged => f.write_str("ERR damaged JSON data"),
        }
    }
}

impl std::error::Error for Error {}

/// The steps that a command may still take, and the memory that it may hold.
#[derive(Debug)]
pub struct Budget {
    left: usize,
    /// The steps that [`Budget::allow`] may still add.
    reserve: usize,
    is_exhausted: bool,
    granted_bytes: usize,
    can_spare: fn(usize) -> bool,
}

impl Budget {
    pub const fn new(steps: usize) -> Budget {
        Budget {
            left: steps,
            reserve: 0,
            is_exhausted: false,
            granted_bytes: UNASKED_BYTES_MAX,
            can_spare: |_| true,
        }
    }

    /// A budget that grows with the command's data, up to `steps_max`. The reply buffer already
    /// has `held_bytes`.
    #[inline]
    pub fn for_command(
        steps_max: usize,
        held_bytes: usize,
        can_spare: fn(usize) -> bool,
    ) -> Budget {
        let left = steps_max.min(STEPS_BASE);
        Budget {
            reserve: steps_max.min(STEPS_MAX) - left,
            can_spare,
            granted_bytes: held_bytes + UNASKED_BYTES_MAX,
            ..Budget::new(left)
        }
    }

    /// Adds the steps that `bytes` of arguments or documents justify.
    #[inline]
    pub fn allow(&mut self, bytes: usize) {
        let steps = self.reserve.min(bytes * STEPS_PER_BYTE);
        self.left += steps;
        self.reserve -= steps;
    }

    /// Checks that there is memory for a buffer that grows to `bytes`.
    #[inline]
    pub fn hold(&mut self, bytes: usize) -> Result {
        if bytes > self.granted_bytes {
            self.granted_bytes = bytes + bytes / 2;
            (self.can_spare)(self.granted_bytes).then_some(()).ok_or(Error::NoMemory)?;
        }
        Ok(())
    }

    pub fn is_exhausted(&self) -> bool {
        self.is_exhausted
    }

    pub fn left(&self) -> usize {
        self.left
    }

    #[inline]
    pub fn spend(&mut self, steps: usize) -> Result {
        if steps > self.left {
            self.is_exhausted = true;
            return Err(Error::TooMuchWork);
        }
        self.left -= steps;
        Ok(())
    }

    /// Pays for parsing, printing or comparing `bytes`.
    #[inline]
    pub fn spend_bytes(&mut self, bytes: usize) -> Result {
        self.spend(1 + bytes / STEP_BYTES)
    }
}
