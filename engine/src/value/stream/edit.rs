//! Stream mutations. A logged effect holds one edit. An image (a serialized value) holds the edits
//! that build the stream from scratch. See `effect/FORMAT.md`.

use super::id::Id;
use super::sequence::{Delivery, Element, Ids, Sequence, Words};

/// Declares each edit once: its number, then its arguments in the order of their bytes.
macro_rules! edits {
    ($($(#[$doc:meta])* $number:literal $name:ident { $($field:ident: $type:ty),* })*) => {
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Edit<'a> {
            $($(#[$doc])* $name { $($field: $type),* },)*
        }

        impl<'a> Element<'a> for Edit<'a> {
            fn put(self, out: &mut Vec<u8>) {
                match self {
                    $(Edit::$name { $($field),* } => {
                        out.push($number);
                        $($field.put(out);)*
                    })*
                }
            }

            fn take(bytes: &mut &'a [u8]) -> Option<Self> {
                let edit = match *bytes.split_off_first()? {
                    $($number => Edit::$name { $($field: Element::take(bytes)?),* },)*
                    _ => return None,
                };
                edit.is_sound().then_some(edit)
            }
        }
    };
}

edits! {
    /// Appends an entry above the last id. It has one value for each field, and at least one.
    1 Add { id: Id, fields: Words<'a>, values: Words<'a> }
    /// Removes the oldest entries.
    2 Trim { count: u64 }
    /// Removes entries.
    3 Remove { ids: Ids<'a> }
    4 SetCounters { last_id: Id, max_deleted_id: Id, entries_added: u64 }
    /// Creates a group or moves it. `entries_read` is -1 where it is unknown.
    5 SetGroup { group: &'a [u8], last_id: Id, entries_read: i64 }
    6 RemoveGroup { group: &'a [u8] }
    /// Creates a consumer or sets its times, and makes it the owner of these pending entries.
    7 SetConsumer {
        group: &'a [u8],
        consumer: &'a [u8],
        seen_ms: i64,
        active_ms: i64,
        deliveries: Sequence<'a, Delivery>
    }
    /// Removes a consumer with its pending entries.
    8 RemoveConsumer { group: &'a [u8], consumer: &'a [u8] }
    /// Removes those of the ids that are pending in a group.
    9 Acknowledge { group: &'a [u8], ids: Ids<'a> }
    /// The same in all groups.
    10 AcknowledgeEverywhere { ids: Ids<'a> }
    /// Sets the bounds and counters of idempotent ids. Changing the bounds clears all ids.
    11 SetIdempotence { duration_s: u64, len_max: u64, added: u64, duplicates: u64 }
    /// Records an idempotent id. A producer over the limit loses its oldest id.
    12 Remember { producer: &'a [u8], name: &'a [u8], id: Id }
    /// Removes the oldest idempotent ids.
    13 Forget { count: u64 }
    /// Makes these entries pending without an owner.
    14 Release { group: &'a [u8], deliveries: Sequence<'a, Delivery> }
}

impl Edit<'_> {
    fn is_sound(&self) -> bool {
        let Edit::Add { fields, values, .. } = self else { return true };
        !fields.bytes().is_empty() && fields.iter().count() == values.iter().count()
    }
}
