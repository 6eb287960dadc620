//! Conditions on a string's value: DELEX, DELIFEQ, DIGEST, and SET's IFEQ and its relatives.

use xxhash_rust::xxh3::xxh3_64;

use super::call::Call;
use super::spec::KeyFlags;
use crate::args::Args;
use crate::error::{CommandError, CommandResult, wrong_arity};
use crate::keyspace::space::StringRef;

const DIGEST_DIGITS: usize = 16;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Comparison {
    by_digest: bool,
    wants_equal: bool,
}

impl Comparison {
    pub(super) fn from_option(word: &[u8]) -> Option<Comparison> {
        [
            ("ifeq", false, true),
            ("ifne", false, false),
            ("ifdeq", true, true),
            ("ifdne", true, false),
        ]
        .into_iter()
        .find(|(name, ..)| word.eq_ignore_ascii_case(name.as_bytes()))
        .map(|(_, by_digest, wants_equal)| Comparison { by_digest, wants_equal })
    }

    /// An absent value equals nothing.
    pub(super) fn holds(
        self,
        value: Option<StringRef<'_>>,
        operand: &[u8],
    ) -> Result<bool, CommandError> {
        let equal = match value {
            None => false,
            Some(value) if !self.by_digest => *value.bytes() == *operand,
            Some(value) if operand.len() == DIGEST_DIGITS => {
                digest_of(value).eq_ignore_ascii_case(operand)
            }
            Some(_) => {
                return Err(CommandError::new("ERR must be exactly 16 hexadecimal characters"));
            }
        };
        Ok(equal == self.wants_equal)
    }
}

pub fn digest(call: &mut Call<'_, '_>) -> CommandResult {
    let value = call.space.string(call.args.at(1))?;
    let len = value.as_ref().map_or(0, |it| it.bytes().len());
    call.bound.admit(len / crate::limits::STRING_ELEMENT_BYTES)?;
    let digest = value.map(digest_of);
    call.reply.bulk_or_null(digest.as_deref());
    Ok(())
}

pub fn delifeq(call: &mut Call<'_, '_>) -> CommandResult {
    let (key, expected) = (call.args.at(1), call.args.at(2));
    let equal = call.space.string(key)?.is_some_and(|value| *value.bytes() == *expected);
    call.reply.flag(equal && call.space.delete(key));
    Ok(())
}

pub fn delex(call: &mut Call<'_, '_>) -> CommandResult {
    const NO_STRING: CommandError =
        CommandError::new("ERR Key should be of string type if conditions are specified");
    const NO_CONDITION: CommandError =
        CommandError::new("ERR Invalid condition. Use IFEQ, IFNE, IFDEQ, or IFDNE");
    let (args, key) = (call.args, call.args.at(1));
    let holds = match args.len() {
        2 => true,
        4 => match call.space.string(key).map_err(|_| NO_STRING)? {
            None => false,
            value => {
                Comparison::from_option(args.at(2)).ok_or(NO_CONDITION)?.holds(value, args.at(3))?
            }
        },
        _ => return Err(wrong_arity("delex")),
    };
    call.reply.flag(holds && call.space.delete(key));
    Ok(())
}

/// DELEX looks at the value only for a condition.
pub(crate) fn delex_key_flags(args: Args<'_>) -> KeyFlags {
    if args.len() > 2 { &["RW", "DELETE"] } else { &["RM", "DELETE"] }
}

fn digest_of(value: StringRef<'_>) -> Vec<u8> {
    format!("{:0DIGEST_DIGITS$x}", xxh3_64(&value.bytes())).into_bytes()
}

#[cfg(test)]
mod tests {
    use crate::command::testing::Fixture;

    #[test]
    fn a_lock_is_renewed_and_released_by_its_holder_only() {
        let mut fixture = Fixture::new(2);
        fixture.check(&[
            ("SET lock 2 NX PX 10", "+OK\r\n"),
            ("SET lock 3 IFEQ 3 PX 99", "$-1\r\n"),
            ("SET lock 2 IFEQ 2 PX 20", "+OK\r\n"),
            ("DELIFEQ lock 3", ":0\r\n"),
            // The digest that Redis 8.8 gives.
            ("DELEX lock IFDNE FB95A7322F5DA314", ":0\r\n"),
            ("PTTL lock", ":20\r\n"),
        ]);
        fixture.advance_ms(21);
        fixture.check(&[
            ("SET lock 2 IFEQ 2", "$-1\r\n"),
            ("SET lock 3 IFNE 2", "+OK\r\n"),
            ("DELEX lock IFEQ 3", ":1\r\n"),
        ]);
    }
}
