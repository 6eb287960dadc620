//! The kinds of failure on which the archive's readers and writers act. Errors are strings, so this
//! module both prints them and recognizes them.

use std::fmt::Display;

use crate::object::DAMAGED;
use crate::store::MISSING;

const OBJECT: &str = "the object";
const DATA_KEY: &str = "Its data key";
const ENCRYPTED: &str = " is encrypted. ";
const NEEDS_KEY: &str = "It needs the key";

/// Stored data is gone for good. Any other error of a store may be transient.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Loss {
    Missing,
    Corrupt,
}

impl Loss {
    pub fn of_object(self, name: impl Display) -> String {
        format!("{OBJECT} {name} {}", self.predicate())
    }

    pub fn of_data_key(self, name: impl Display) -> String {
        format!("{DATA_KEY} {name} {}", self.predicate())
    }

    /// The loss that an error reports, whatever context has been added to it.
    pub fn reported_by(error: &str) -> Option<Loss> {
        let mentions = [OBJECT, DATA_KEY].into_iter().flat_map(|it| error.split(it).skip(1));
        mentions.filter_map(|it| it.trim_start().split_once(' ')).find_map(|(_name, rest)| {
            [Loss::Missing, Loss::Corrupt].into_iter().find(|it| rest.starts_with(it.predicate()))
        })
    }

    fn predicate(self) -> &'static str {
        match self {
            Loss::Missing => MISSING,
            Loss::Corrupt => DAMAGED,
        }
    }
}

/// The error for an object or a directory that cannot be decrypted.
pub fn undecryptable(subject: impl Display, cause: impl Display) -> String {
    format!("{subject}{ENCRYPTED}{cause}")
}

/// The cause in an error of [`undecryptable`].
pub fn decryption_failure(error: &str) -> Option<&str> {
    error.split_once(ENCRYPTED).map(|(_, cause)| cause)
}

/// A cause for [`undecryptable`]: the data is intact, but this key-encrypting key was not given.
pub fn needs_key(key: impl Display) -> String {
    format!("{NEEDS_KEY} {key}")
}

pub fn is_key_needed(error: &str) -> bool {
    decryption_failure(error).is_some_and(|cause| cause.starts_with(NEEDS_KEY))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_loss_is_recognized_in_any_context() {
        for loss in [Loss::Missing, Loss::Corrupt] {
            let of_object = format!("a record of {} at offset 7", loss.of_object("log/1"));
            let of_key = undecryptable("the object log/1", loss.of_data_key("keys/2"));
            assert_eq!([&of_object, &of_key].map(|it| Loss::reported_by(it)), [Some(loss); 2]);
            assert!(!is_key_needed(&of_key));
        }
    }

    #[test]
    fn a_stores_own_error_and_an_absent_key_are_no_loss() {
        let outage = "cannot get the object log/1: the security token is missing";
        let locked = undecryptable("the object log/1", needs_key("k1"));
        assert_eq!([outage, &locked].map(Loss::reported_by), [None; 2]);
        assert!(is_key_needed(&locked));
    }
}
