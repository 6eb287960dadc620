//! Scattered changes to a string, collected so that only the changed bytes are logged.

use std::collections::BTreeMap;

use smallvec::SmallVec;

/// Offsets and the bytes that belong there, in ascending order.
pub(super) type Patches = SmallVec<(usize, SmallVec<u8, 16>), 2>;

/// A string as it will be after the changes. It reads as zeros beyond its end.
pub(super) struct Overlay<'a> {
    base: &'a [u8],
    changed: BTreeMap<usize, u8>,
}

impl<'a> Overlay<'a> {
    pub(super) fn new(base: &'a [u8]) -> Overlay<'a> {
        Overlay { base, changed: BTreeMap::new() }
    }

    pub(super) fn get(&self, at: usize) -> u8 {
        self.changed.get(&at).or(self.base.get(at)).copied().unwrap_or(0)
    }

    /// A byte beyond the end makes the string longer, even a zero.
    pub(super) fn set(&mut self, at: usize, byte: u8) {
        if at >= self.base.len() || self.get(at) != byte {
            self.changed.insert(at, byte);
        }
    }

    pub(crate) fn into_patches(self) -> Patches {
        let mut patches = Patches::new();
        for (at, byte) in self.changed {
            match patches.last_mut() {
                Some((start, bytes)) if *start + bytes.len() == at => bytes.push(byte),
                _ => patches.push((at, SmallVec::inline([byte]))),
            }
        }
        patches
    }
}
