//! A string that is kept apart from its key. A long one lies in a block that replies and log
//! entries can share.

use std::ops::Deref;

use super::alloc_size;
use super::compact::{Compact, Form, Never};
use super::thin::{ThinBox, ThinBytes};
use crate::defrag::relocate_fields;
use crate::limits::SHARED_BYTES_MIN;
use crate::shared::SharedBytes;

pub struct Text(Compact<ThinBytes, ThinBox<SharedBytes>, Never>);

impl Text {
    pub fn with_capacity(capacity: usize) -> Text {
        match capacity < SHARED_BYTES_MIN {
            true => Text(Compact::new(Form::A(ThinBytes::with_capacity(capacity)))),
            false => SharedBytes::from(Vec::with_capacity(alloc_size(capacity))).into(),
        }
    }

    pub fn shared(&self) -> Option<&SharedBytes> {
        if let Form::B(bytes) = self.0.get() { Some(bytes) } else { None }
    }

    #[inline]
    pub fn memory_bytes(&self) -> usize {
        self.0.block_bytes() + self.shared().map_or(0, SharedBytes::memory_bytes)
    }

    pub fn extend_from_slice(&mut self, bytes: &[u8]) {
        self.write_at(self.len(), bytes);
    }

    /// Overwrites bytes from `offset` on. Zeros fill a gap before it.
    pub(crate) fn write_at(&mut self, offset: usize, bytes: &[u8]) {
        if offset + bytes.len() >= SHARED_BYTES_MIN && self.shared().is_none() {
            *self = SharedBytes::from(self.to_vec()).into();
        }
        match self.0.get_mut() {
            Form::A(mut owned) => {
                if owned.len() < offset {
                    owned.reserve(offset + bytes.len());
                    owned.resize(offset);
                }
                match owned.get_mut(offset..offset + bytes.len()) {
                    Some(inside) => inside.copy_from_slice(bytes),
                    None => {
                        let len = owned.len();
                        owned.splice(offset..len, &[bytes]);
                    }
                }
            }
            Form::B(mut shared) => shared.write_at(offset, bytes),
            Form::C(_) => unreachable!("a text has two forms"),
        }
    }

    pub fn truncate(&mut self, len: usize) {
        match self.0.get_mut() {
            Form::A(mut owned) => owned.truncate(len),
            Form::B(mut shared) => **shared = shared.slice(0..len.min(shared.len())),
            Form::C(_) => unreachable!("a text has two forms"),
        }
    }
}

impl Deref for Text {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        match self.0.get() {
            Form::A(owned) => owned,
            Form::B(shared) => shared,
            Form::C(never) => match never {},
        }
    }
}

impl From<&[u8]> for Text {
    fn from(bytes: &[u8]) -> Text {
        match bytes.len() < SHARED_BYTES_MIN {
            true => Text(Compact::new(Form::A(bytes.into()))),
            false => SharedBytes::from(bytes.to_vec()).into(),
        }
    }
}

impl From<Vec<u8>> for Text {
    fn from(bytes: Vec<u8>) -> Text {
        match bytes.len() < SHARED_BYTES_MIN {
            true => bytes[..].into(),
            false => SharedBytes::from(bytes).into(),
        }
    }
}

impl From<SharedBytes> for Text {
    fn from(bytes: SharedBytes) -> Text {
        Text(Compact::new(Form::B(ThinBox::new(bytes))))
    }
}

/// A deep copy, so that deleting a key frees all memory counted for it.
impl Clone for Text {
    fn clone(&self) -> Text {
        Text::from(&**self)
    }
}

relocate_fields!(Text: 0);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rng::Rng;

    #[test]
    fn matches_a_vec_in_owned_and_shared_form() {
        let mut rng = Rng::new(5);
        for _ in 0..50 {
            let (mut text, mut model) = (Text::with_capacity(0), Vec::new());
            for step in 1..=20 {
                let offset = rng.below(model.len() as u64 + 20_000) as usize;
                let new = vec![step; rng.below(5000) as usize];
                text.write_at(offset, &new);
                model.resize(model.len().max(offset + new.len()), 0);
                model[offset..][..new.len()].copy_from_slice(&new);
                assert!(*text == *model && text.memory_bytes() >= model.len());
                assert!(model.len() < SHARED_BYTES_MIN || text.shared().is_some());
                if step % 7 == 0 {
                    text.truncate(offset);
                    model.truncate(offset);
                }
            }
        }
    }
}
