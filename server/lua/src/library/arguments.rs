//! Arguments and results of the libraries' functions, with Lua 5.1's errors.

use std::ffi::CStr;

use crate::limits::BYTES_PER_TICK;
use crate::stack::{At, Value};
use crate::state::{Exit, Frame, Native};

pub(super) type Functions = &'static [(&'static CStr, Native)];
pub(super) type Results = Result<At, Exit>;

impl<'a> Frame<'a> {
    pub(crate) fn bad_argument(&self, at: At, why: &str) -> Exit {
        format!("bad argument #{at} to '{}' ({why})", self.name.to_string_lossy()).into()
    }

    fn expected(&self, at: At, kind: &str) -> Exit {
        let found = if at > self.stack.arguments() { "no value" } else { self.stack.type_name(at) };
        self.bad_argument(at, &format!("{kind} expected, got {found}"))
    }

    pub(crate) fn number(&self, at: At) -> Result<f64, Exit> {
        self.stack.to_number(at).ok_or_else(|| self.expected(at, "number"))
    }

    pub(crate) fn integer_or(&self, at: At, default: i64) -> Result<i64, Exit> {
        if self.stack.argument(at) == Value::Nil {
            Ok(default)
        } else {
            Ok(self.number(at)? as i64)
        }
    }

    pub(crate) fn bytes(&mut self, at: At) -> Result<&'a [u8], Exit> {
        let bytes = self.stack.coerce_to_bytes(at).ok_or_else(|| self.expected(at, "string"))?;
        self.spend((bytes.len() / BYTES_PER_TICK) as i32);
        Ok(bytes)
    }

    #[inline]
    pub(crate) fn append(&self, out: &mut Vec<u8>, bytes: &[u8]) -> Result<(), Exit> {
        self.check_room(out.len() + bytes.len())?;
        self.spend((bytes.len() / BYTES_PER_TICK) as i32);
        out.extend_from_slice(bytes);
        Ok(())
    }

    /// Pushes one result.
    #[inline]
    pub(crate) fn return_value(&mut self, value: Value<'_>) -> Results {
        if let Value::Bytes(bytes) = value {
            self.check_room(bytes.len())?;
        }
        self.stack.push(value);
        Ok(1)
    }
}
