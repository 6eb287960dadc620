//! The classes of keyspace notifications: the letters of `notify-keyspace-events`.

use std::fmt::{self, Write};
use std::ops::BitOr;

/// One bit each, from the lowest.
const LETTERS: &[u8] = b"g$lshzxetdnocKEmaSTIV";
/// The order in which CONFIG GET prints them.
const PRINTED_LETTERS: &[u8] = b"g$lshzxetdanocKEmSTIV";

/// A set of classes. Nodes exchange the bits, so their meaning is fixed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Classes(pub u32);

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
    /// `A`: all classes above, and that of arrays.
    const ALIAS_ALL: Classes = Classes(((1 << 10) - 1) | Classes::ARRAY.0);
    pub const NEW: Classes = Classes(1 << 10);
    pub(crate) const OVERWRITTEN: Classes = Classes(1 << 11);
    pub const TYPE_CHANGED: Classes = Classes(1 << 12);
    /// The two kinds of channel for events of keys.
    pub const KEYSPACE: Classes = Classes(1 << 13);
    pub const KEYEVENT: Classes = Classes(1 << 14);
    pub const MISS: Classes = Classes(1 << 15);
    pub const ARRAY: Classes = Classes(1 << 16);
    /// The four kinds of channel for events that name fields or members.
    pub const SUBKEYSPACE: Classes = Classes(1 << 17);
    pub const SUBKEYEVENT: Classes = Classes(1 << 18);
    pub const SUBKEYSPACE_ITEM: Classes = Classes(1 << 19);
    pub const SUBKEYSPACE_EVENT: Classes = Classes(1 << 20);
    const SUBKEY_CHANNELS: Classes = Classes(0b1111 << 17);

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
        self.has(Classes::KEYSPACE | Classes::KEYEVENT | Classes::SUBKEY_CHANNELS)
    }

    /// Whether events are to name their fields and members.
    pub fn has_subkeys(self) -> bool {
        self.has(Classes::SUBKEY_CHANNELS)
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
        let is_named =
            |letter: &&u8| Classes::parse(&[**letter]).is_some_and(|it| it.0 & bits != 0);
        PRINTED_LETTERS.iter().filter(is_named).try_for_each(|it| f.write_char(char::from(*it)))
    }
}
