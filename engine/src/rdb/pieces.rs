//! Tools send a large value in pieces. This finds a piece that a server would refuse for its size.

use super::input::Input;
use super::walk::{Item, walk};
use super::{Encoding, dump, unseal};
use crate::keyspace::ValueRef;
use crate::limits::{ENTRY_WORDS_BYTES_MAX, STRING_BYTES_MAX};
use crate::value::stream::Edit;

/// More than the other words of a command take, with a key of ordinary length.
const COMMAND_BYTES: usize = 4096;

/// The most bytes of a value that one command can carry to a server.
#[derive(Clone, Copy, Debug)]
pub struct PieceLimit {
    pub bytes_max: usize,
    /// A string travels in pieces, but the server lets it grow only so far.
    string_bytes_max: usize,
}

impl PieceLimit {
    pub const NONE: PieceLimit = PieceLimit { bytes_max: usize::MAX, string_bytes_max: usize::MAX };

    /// `string_bytes_max` is the server's `proto-max-bulk-len`, if that is known.
    pub fn of(string_bytes_max: Option<usize>) -> PieceLimit {
        // A command counts twice towards the size of its entry.
        let logged_bytes_max = ENTRY_WORDS_BYTES_MAX / 2 - COMMAND_BYTES;
        let string_bytes_max = string_bytes_max.unwrap_or(STRING_BYTES_MAX);
        PieceLimit { bytes_max: logged_bytes_max.min(string_bytes_max), string_bytes_max }
    }

    /// Describes a piece of an encoded value that is too large.
    pub fn refusal(self, encoding: Encoding, value: &[u8]) -> Option<String> {
        let (mut largest, mut string_bytes) = (0, 0);
        let walked = walk(&mut Input::new(value, u64::MAX), encoding, &mut |item| {
            largest = largest.max(piece_bytes(&item, value.len()));
            if let Item::String(text) = item {
                string_bytes = text.len();
            }
            Ok(())
        });
        let PieceLimit { bytes_max, string_bytes_max } = self;
        if string_bytes > string_bytes_max {
            return Some(format!(
                "it has {string_bytes} bytes, and the server takes {string_bytes_max}"
            ));
        }
        (walked.is_ok() && largest > bytes_max).then(|| {
            format!("{largest} bytes of it need one command, and the server takes {bytes_max}")
        })
    }

    /// The same for a value in memory. Only a large one is encoded for this.
    pub fn refusal_of_value(self, value: ValueRef<'_>) -> Option<String> {
        // No encoding takes four times the memory.
        if value.memory_bytes() <= self.bytes_max / 4 || matches!(value, ValueRef::Raw(_)) {
            return None;
        }
        let payload = dump(value);
        let (encoding, encoded) = unseal(&payload)?;
        self.refusal(encoding, encoded)
    }
}

fn piece_bytes(item: &Item<'_>, value_bytes: usize) -> usize {
    match item {
        Item::ListElement(bytes) | Item::SetMember(bytes, _) | Item::Scored(bytes, _) => {
            bytes.len()
        }
        Item::Field { name, value, .. } => name.len() + value.len(),
        Item::Stream(Edit::Add { fields, values, .. }) => {
            fields.iter().chain(values.iter()).map(|word| word.to_vec().len()).sum()
        }
        Item::Extension(value) if value.kind().load_commands.is_none() => value_bytes,
        // These are cut into pieces of any size.
        Item::String(_) | Item::Extension(_) | Item::Stream(_) => 0,
    }
}
