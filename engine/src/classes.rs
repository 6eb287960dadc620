//! The classes of keyspace notifications: the letters of `notify-keyspace-events`.

use std::fmt::{self, Write};
use std::ops::BitOr;

/// One bit each, in the order in which CONFIG GET prints them.
const LETTERS: &[u8] = b"g$lshzxetdnocKEm";

/// A set of classes. Nodes exchange the bits, so their meaning is fixed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Classes(pub u16);

impl Classes {
    pub(crate) const GENERIC: Classes = Classes(1 << 0);
    pub const STRING: Classes = Classes(1 << 1);
    pub const LIST: Classes = Classes(1 << 2);
    pub const SET: Classes = Classes(1 << 3);
    pub const HASH: Classes = Classes(1 << 4);
    pub(crate) const SORTED_SET: Classes = Classes(1 << 5);
    pub(crate) const EXPIRED: Classes = Classes(1 << 6);
    pub const EVICTED: Classes = Classes(1 << 7);
    pub const STREAM: Classes = Classes(1 << 8);
    pub const MODULE: Classes = Classes(1 << 9);
    /// `A`: all classes above.
    const ALIAS_ALL: Classes = Classes((1 << 10) - 1);
    pub const NEW: Classes = Classes(1 << 10);
    pub(crate) const OVERWRITTEN: Classes = Classes(1 << 11);
    pub const TYPE_CHANGED: Classes = Classes(1 << 12);
    /// The two kinds of channel.
    pub const KEYSPACE: Classes = Classes(1 << 13);
    pub const KEYEVENT: Classes = Classes(1 << 14);
    pub const MISS: Classes = Classes(1 << 15);

    /// `None` if a letter names no class.
    pub fn parse(letters: &[u8]) -> Option<Classes> {
        letters.iter().try_fold(Classes::default(), |all, letter| match letter {
            b'A' => Some(all | Classes::ALIAS_ALL),
            _ => Some(all | Classes(1 << LETTERS.iter().position(|known| known == letter)?)),
        })
    }

    /// Whether the two sets share a class.
    pub fn has(self, other: Classes) -> bool {
        self.0 & other.0 != 0
    }

    /// Nothing is published without a kind of channel.
    pub fn has_channel(self) -> bool {
        self.has(Classes::KEYSPACE | Classes::KEYEVENT)
    }
}

impl BitOr for Classes {
    type Output = Classes;

    fn bitor(self, other: Classes) -> Classes {
        Classes(self.0 | other.0)
    }
}

impl fmt::Display for Classes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut bits = self.0;
        if *self | Classes::ALIAS_ALL == *self {
            bits &= !Classes::ALIAS_ALL.0;
            f.write_char('A')?;
        }
        let mut named = LETTERS.iter().zip(0..).filter(|(_, bit)| bits >> bit & 1 == 1);
        named.try_for_each(|(letter, _)| f.write_char(char::from(*letter)))
    }
}
