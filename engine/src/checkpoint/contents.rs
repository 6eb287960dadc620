//! A checkpoint's key counts, stored in its header. The loader uses them to presize tables and to
//! verify the result. A header has no room for all databases, so those above 15 share one count.

use crate::codec::{DecodeError, Reader, put_varint};
use crate::limits::DATABASES_MIN;

/// Version 1 has no count for the databases above 15. It is written unless they have keys.
pub(crate) const FORMAT_VERSION: u8 = 2;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Contents {
    /// The keys of each of the first databases, and then those of all others together.
    pub keys: [u64; DATABASES_MIN + 1],
}

impl Contents {
    pub(crate) fn add(&mut self, db: u16, key_count: u64) {
        self.keys[usize::from(db).min(DATABASES_MIN)] += key_count;
    }

    /// The databases that have a count of their own.
    pub(crate) fn own_counts(&mut self) -> &mut [u64] {
        &mut self.keys[..DATABASES_MIN]
    }

    pub fn encode(&self) -> Vec<u8> {
        let version = if self.keys[DATABASES_MIN] == 0 { 1 } else { FORMAT_VERSION };
        let counts = &self.keys[..count_len(version)];
        let mut out = vec![version];
        put_varint(&mut out, counts.len() as u64);
        counts.iter().for_each(|keys| put_varint(&mut out, *keys));
        out
    }

    pub fn decode(bytes: &[u8]) -> Result<Contents, DecodeError> {
        let mut reader = Reader::new(bytes);
        let version = reader.u8()?;
        if version > FORMAT_VERSION {
            return Err(DecodeError::NewerVersion { version });
        }
        let offset = reader.offset();
        let databases = reader.varint()?;
        let mut contents = Contents::default();
        let mut counts = contents.keys[..count_len(version)].iter_mut();
        for _ in 0..databases {
            let keys = reader.varint()?;
            match counts.next() {
                Some(count) => *count = keys,
                None if keys == 0 => {}
                None => return Err(DecodeError::Malformed { offset }),
            }
        }
        if reader.is_empty() {
            Ok(contents)
        } else {
            Err(DecodeError::Malformed { offset: reader.offset() })
        }
    }
}

fn count_len(version: u8) -> usize {
    DATABASES_MIN + usize::from(version == FORMAT_VERSION)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn version_2_is_written_only_for_keys_above_database_15() {
        let mut contents = Contents::default();
        contents.add(15, 7);
        let old = [&[1, 16][..], &[0; 15], &[7]].concat();
        assert_eq!((contents.encode(), Contents::decode(&old)), (old, Ok(contents.clone())));
        [16, u16::MAX].into_iter().for_each(|db| contents.add(db, 2));
        let mut new = [&[2, 17][..], &[0; 15], &[7, 4]].concat();
        assert_eq!((contents.encode(), Contents::decode(&new)), (new.clone(), Ok(contents)));
        new[0] = 1;
        assert!(Contents::decode(&new).is_err());
    }
}
