//! Numbers and byte strings as all of the engine's formats store them.

/// Why a payload cannot be read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DecodeError {
    /// Written in a newer format.
    NewerVersion {
        version: u8,
    },
    UnknownKind {
        kind: u8,
        offset: usize,
    },
    /// A length or number runs past the end, or a number is out of its range.
    Malformed {
        offset: usize,
    },
}

/// A bounds-checked reader of primitive values.
#[derive(Clone)]
pub(crate) struct Reader<'a> {
    bytes: &'a [u8],
    offset: usize,
}

impl<'a> Reader<'a> {
    pub(crate) fn new(bytes: &'a [u8]) -> Reader<'a> {
        Reader { bytes, offset: 0 }
    }

    pub(crate) fn offset(&self) -> usize {
        self.offset
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.offset == self.bytes.len()
    }

    pub(crate) fn rest(&mut self) -> &'a [u8] {
        let rest = &self.bytes[self.offset..];
        self.offset = self.bytes.len();
        rest
    }

    pub(crate) fn take(&mut self, len: usize) -> Result<&'a [u8], DecodeError> {
        let malformed = DecodeError::Malformed { offset: self.offset };
        let end = self.offset.checked_add(len).ok_or(malformed.clone())?;
        let taken = self.bytes.get(self.offset..end).ok_or(malformed)?;
        self.offset = end;
        Ok(taken)
    }

    fn fixed<const N: usize>(&mut self) -> Result<[u8; N], DecodeError> {
        let mut fixed = [0; N];
        fixed.copy_from_slice(self.take(N)?);
        Ok(fixed)
    }

    pub(crate) fn u8(&mut self) -> Result<u8, DecodeError> {
        Ok(self.fixed::<1>()?[0])
    }

    pub(crate) fn i64(&mut self) -> Result<i64, DecodeError> {
        Ok(i64::from_le_bytes(self.fixed()?))
    }

    /// A score is never NaN.
    pub(crate) fn score(&mut self) -> Result<f64, DecodeError> {
        let offset = self.offset;
        let score = f64::from_bits(u64::from_le_bytes(self.fixed()?));
        if score.is_nan() { Err(DecodeError::Malformed { offset }) } else { Ok(score) }
    }

    pub(crate) fn varint(&mut self) -> Result<u64, DecodeError> {
        let offset = self.offset;
        let mut value = 0u64;
        for shift in (0..64).step_by(7) {
            let byte = self.u8()?;
            let bits = u64::from(byte & 0x7f);
            if shift == 63 && bits > 1 {
                break;
            }
            value |= bits << shift;
            if byte & 0x80 == 0 {
                return Ok(value);
            }
        }
        Err(DecodeError::Malformed { offset })
    }

    pub(crate) fn bytes(&mut self) -> Result<&'a [u8], DecodeError> {
        let offset = self.offset;
        let len = usize::try_from(self.varint()?).map_err(|_| DecodeError::Malformed { offset })?;
        self.take(len)
    }
}

pub(crate) fn put_varint(out: &mut Vec<u8>, mut value: u64) {
    while value >= 0x80 {
        out.push(value as u8 | 0x80);
        value >>= 7;
    }
    out.push(value as u8);
}

/// The bytes that [`put_varint`] appends.
#[inline]
pub(crate) fn varint_bytes(value: u64) -> impl Iterator<Item = u8> {
    let rests = std::iter::successors(Some(value), |rest| Some(rest >> 7).filter(|it| *it > 0));
    rests.map(|rest| if rest < 0x80 { rest as u8 } else { rest as u8 | 0x80 })
}

pub(crate) fn put_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    put_varint(out, bytes.len() as u64);
    out.extend_from_slice(bytes);
}
