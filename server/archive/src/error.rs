//! The archive's error: a sentence for the operator, and a kind on which callers act.

use std::fmt::{self, Display};

pub type Result<T, E = Error> = std::result::Result<T, E>;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Error {
    kind: ErrorKind,
    text: String,
    object: Option<String>,
    decryption_failure: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ErrorKind {
    /// An object or its data key is not in the store.
    Missing,
    /// An object or its data key is damaged.
    Corrupt,
    /// Entries were skipped or have expired.
    Gap,
    /// The next entries belong to more shards than the reader has.
    Split,
    /// The archive is encrypted, and no key-encrypting key was given.
    NoKey,
    /// The given key-encrypting keys do not unwrap a data key.
    WrongKey,
    /// The archive has writes that the node's log lacks.
    Diverged,
    /// A partial replay has met a value that comes from a key which it has left out.
    Untraced,
    /// Any other failure. It may be transient.
    Other,
}

impl Error {
    pub fn new(kind: ErrorKind, text: impl Display) -> Error {
        Error { kind, text: text.to_string(), object: None, decryption_failure: None }
    }

    pub fn other(text: impl Display) -> Error {
        Error::new(ErrorKind::Other, text)
    }

    pub fn missing(object: &str) -> Error {
        Error::new(ErrorKind::Missing, "is missing").of_object(object)
    }

    pub fn corrupt(object: &str) -> Error {
        Error::new(ErrorKind::Corrupt, "is corrupt").of_object(object)
    }

    /// The error for an object whose data key cannot be had. It has the kind of `cause`.
    pub fn undecryptable(object: &str, cause: Error) -> Error {
        let error = Error::new(cause.kind, format!("is encrypted. {cause}")).of_object(object);
        Error { decryption_failure: Some(cause.text), ..error }
    }

    fn of_object(self, name: &str) -> Error {
        Error { object: Some(name.into()), ..self.prefixed(format!("the object {name} ")) }
    }

    /// Adds context before the text, and keeps everything else.
    pub fn prefixed(self, prefix: impl Display) -> Error {
        Error { text: format!("{prefix}{self}"), ..self }
    }

    /// Adds a detail or a remedy after the text, and keeps everything else.
    pub fn suffixed(self, suffix: impl Display) -> Error {
        Error { text: format!("{self}{suffix}"), ..self }
    }

    pub fn kind(&self) -> ErrorKind {
        self.kind
    }

    /// Whether stored data is gone for good.
    pub fn is_loss(&self) -> bool {
        matches!(self.kind, ErrorKind::Missing | ErrorKind::Corrupt)
    }

    /// Whether a reader cannot continue from its position. After any other error it may try again.
    pub fn is_gap(&self) -> bool {
        self.is_loss() || matches!(self.kind, ErrorKind::Gap | ErrorKind::Split)
    }

    /// The name of the object that is missing, corrupt or undecryptable.
    pub fn object(&self) -> Option<&str> {
        self.object.as_deref()
    }

    /// The cause that was given to [`Error::undecryptable`]. Many objects may share it.
    pub fn decryption_failure(&self) -> Option<&str> {
        self.decryption_failure.as_deref()
    }
}

impl Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

impl std::error::Error for Error {}

impl From<String> for Error {
    fn from(text: String) -> Error {
        Error::other(text)
    }
}

impl From<&str> for Error {
    fn from(text: &str) -> Error {
        Error::other(text)
    }
}

/// For a caller that only reports the error.
impl From<Error> for String {
    fn from(error: Error) -> String {
        error.text
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn context_keeps_the_kind_and_the_object() {
        let error = Error::corrupt("log/1").prefixed("a record of ").suffixed(" at offset 7");
        assert_eq!(error.to_string(), "a record of the object log/1 is corrupt at offset 7");
        assert_eq!((error.kind(), error.object()), (ErrorKind::Corrupt, Some("log/1")));
    }

    #[test]
    fn undecryptable_object_is_lost_only_with_its_data_key() {
        for (kind, is_loss) in [(ErrorKind::Missing, true), (ErrorKind::WrongKey, false)] {
            let error = Error::undecryptable("log/1", Error::new(kind, "Why"));
            assert_eq!(error.to_string(), "the object log/1 is encrypted. Why");
            assert_eq!((error.is_loss(), error.decryption_failure()), (is_loss, Some("Why")));
        }
    }
}
