//! The items of one node: a packed array, or its LZ4 form (`list-compress-depth`).

use std::borrow::Cow;
use std::ops::{Range, RangeInclusive};

use lz4_flex::block::{compress, decompress_into};

use super::super::packed::{Iter, Packed, PackedRef};
use super::super::thin::ThinBytes;
use crate::defrag::{Defrag, Relocate};

/// Node sizes worth compressing. A smaller node gains nothing. A larger one is a single item, and
/// would stall the event loop.
const COMPRESSIBLE_BYTES: RangeInclusive<usize> = 48..=1 << 20;

#[derive(Clone)]
pub(super) enum Body {
    Plain { packed: Packed, is_incompressible: bool },
    Compressed { bytes: ThinBytes, plain_bytes: u32 },
}

pub(super) enum Items<'a> {
    Borrowed(Iter<'a>),
    Owned(std::vec::IntoIter<Vec<u8>>),
}

impl Body {
    pub(super) fn new(packed: Packed) -> Body {
        Body::Plain { packed, is_incompressible: false }
    }

    #[inline]
    pub(super) fn read(&self) -> Cow<'_, Packed> {
        match self {
            Body::Plain { packed, .. } => Cow::Borrowed(packed),
            Body::Compressed { bytes, plain_bytes } => Cow::Owned(expanded(bytes, *plain_bytes)),
        }
    }

    /// Returns the array for modification, decompressing it if necessary.
    #[inline]
    pub(super) fn open(&mut self) -> &mut Packed {
        if let Body::Compressed { bytes, plain_bytes } = self {
            *self = Body::new(expanded(bytes, *plain_bytes));
        }
        let Body::Plain { packed, is_incompressible } = self else { unreachable!("just expanded") };
        *is_incompressible = false;
        packed
    }

    /// Compresses the node if that saves at least an eighth.
    pub(super) fn compress(&mut self) {
        let Body::Plain { packed, is_incompressible: tried @ false } = self else { return };
        *tried = true;
        let plain = packed.view().bytes();
        if COMPRESSIBLE_BYTES.contains(&plain.len())
            && let short = compress(plain)
            && short.len() <= plain.len() / 8 * 7
        {
            let bytes = ThinBytes::from(&short[..]);
            *self = Body::Compressed { bytes, plain_bytes: plain.len() as u32 };
        }
    }

    #[inline]
    pub(super) fn items(&self, range: Range<usize>) -> Items<'_> {
        match self {
            Body::Plain { packed, .. } => Items::Borrowed(packed.view().iter_range(range)),
            Body::Compressed { .. } => Items::Owned(self.copy_items(range).into_iter()),
        }
    }

    #[cold]
    fn copy_items(&self, range: Range<usize>) -> Vec<Vec<u8>> {
        self.read().view().iter_range(range).map(<[u8]>::to_vec).collect()
    }

    /// An upper bound on the entries' uncompressed size.
    pub(super) fn entry_bytes(&self) -> usize {
        match self {
            Body::Plain { packed, .. } => packed.view().entry_bytes(),
            Body::Compressed { plain_bytes, .. } => *plain_bytes as usize,
        }
    }

    pub(super) fn memory_bytes(&self) -> usize {
        match self {
            Body::Plain { packed, .. } => packed.memory_bytes(),
            Body::Compressed { bytes, .. } => bytes.memory_bytes(),
        }
    }

    pub(super) fn saved_bytes(&self) -> usize {
        match self {
            Body::Plain { .. } => 0,
            Body::Compressed { bytes, plain_bytes } => *plain_bytes as usize - bytes.len(),
        }
    }
}

#[cold]
fn expanded(bytes: &[u8], plain_bytes: u32) -> Packed {
    let mut plain = vec![0; plain_bytes as usize];
    decompress_into(bytes, &mut plain).expect("this process has compressed it");
    PackedRef::new(&plain).to_packed()
}

impl<'a> Iterator for Items<'a> {
    type Item = Cow<'a, [u8]>;

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        match self {
            Items::Borrowed(items) => items.next().map(Cow::Borrowed),
            Items::Owned(items) => items.next().map(Cow::Owned),
        }
    }

    #[inline]
    fn fold<B, F: FnMut(B, Self::Item) -> B>(self, first: B, step: F) -> B {
        match self {
            Items::Borrowed(items) => items.map(Cow::Borrowed).fold(first, step),
            Items::Owned(items) => items.map(Cow::Owned).fold(first, step),
        }
    }
}

impl DoubleEndedIterator for Items<'_> {
    #[inline]
    fn next_back(&mut self) -> Option<Self::Item> {
        match self {
            Items::Borrowed(items) => items.next_back().map(Cow::Borrowed),
            Items::Owned(items) => items.next_back().map(Cow::Owned),
        }
    }
}

impl Relocate for Body {
    fn relocate(&mut self, defrag: &mut Defrag) -> bool {
        match self {
            Body::Plain { packed, .. } => packed.relocate(defrag),
            Body::Compressed { bytes, .. } => bytes.relocate(defrag),
        }
    }
}
