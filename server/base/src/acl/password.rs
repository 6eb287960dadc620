//! Passwords, which are kept as their SHA-256 alone, as in Redis.

use std::fmt;

use sha2::{Digest, Sha256};
use subtle::{Choice, ConstantTimeEq};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Hash([u8; 32]);

impl Hash {
    pub fn of(password: &[u8]) -> Hash {
        Hash(Sha256::digest(password).into())
    }

    /// Reads 64 hexadecimal digits in lower case.
    pub fn parse(digits: &[u8]) -> Option<Hash> {
        let value = |digit: u8| b"0123456789abcdef".iter().position(|it| *it == digit);
        let bytes =
            digits.chunks(2).map(|two| Some((value(two[0])? << 4 | value(*two.get(1)?)?) as u8));
        bytes.collect::<Option<Vec<u8>>>()?.try_into().ok().map(Hash)
    }

    /// Compares with all `hashes` in constant time.
    pub(crate) fn is_among(&self, hashes: &[Hash]) -> bool {
        hashes.iter().fold(Choice::from(0), |found, hash| found | hash.0.ct_eq(&self.0)).into()
    }
}

impl fmt::Display for Hash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Passwords {
    /// `nopass`: accepts any password.
    Any,
    OneOf(Vec<Hash>),
}

impl Passwords {
    pub fn hashes(&self) -> &[Hash] {
        match self {
            Passwords::Any => &[],
            Passwords::OneOf(hashes) => hashes,
        }
    }

    pub fn accept(&self, given: &Hash) -> bool {
        given.is_among(self.hashes()) | (*self == Passwords::Any)
    }
}
