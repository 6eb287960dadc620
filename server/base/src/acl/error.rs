//! Errors in ACL rules, with Redis's messages.

use engine::error::{CommandError, c_text};

/// The message that explains why a rule is invalid.
pub type Why = &'static str;

pub const SYNTAX: Why = "Syntax error";
pub(crate) const UNKNOWN_NAME: Why = "Unknown command or category name in ACL";
pub(crate) const ARGUMENT_OF_SUBCOMMAND: Why =
    "Allowing first-arg of a subcommand is not supported";
pub(crate) const BEHIND_ALL_KEYS: Why = "Adding a pattern after the * pattern (or the 'allkeys' \
    flag) is not valid and does not have any effect. Try 'resetkeys' to start with an empty list \
    of patterns";
pub(crate) const BEHIND_ALL_CHANNELS: Why = "Adding a pattern after the * pattern (or the \
    'allchannels' flag) is not valid and does not have any effect. Try 'resetchannels' to start \
    with an empty list of channels";
pub(crate) const NO_SUCH_PASSWORD: Why =
    "The password you are trying to remove from the user does not exist";
pub(crate) const NO_HASH: Why = "The password hash must be exactly 64 characters and contain only \
    lowercase hexadecimal characters";
pub(crate) const NO_SUCH_DATABASE: Why = "The provided database ID is out of range";
pub(crate) const UNMATCHED: Why = "Unmatched parenthesis in selector definition";
pub(crate) const NO_SUCH_METHOD: Why =
    "A user has login=password, login=certificate, login=jwt:ISSUER[:SUBJECTS] or login=iam";
pub(crate) const TAKES_NO_PASSWORD: Why =
    "This user does not log in by password. Give the rule login=password first";
pub(crate) const NO_LIMIT: Why =
    "Write maxclients=N or maxrate=N, with a number up to 1000000000, or 0 for no limit";
pub(crate) const TOO_MANY: Why =
    "A user has at most 1024 passwords, selectors, or rules of one kind";

#[derive(Debug, PartialEq, Eq)]
pub struct RuleError {
    pub rule: Vec<u8>,
    pub why: Why,
}

impl RuleError {
    /// The message for the server log. Omits rules that may be mistyped passwords.
    pub(crate) fn without_secrets(&self) -> String {
        match self.rule.first() {
            Some(b'+' | b'-' | b'~' | b'&' | b'%') => {
                format!("Error in applying operation '{}': {}", self.rule.escape_ascii(), self.why)
            }
            _ => self.why.into(),
        }
    }
}

impl From<RuleError> for CommandError {
    fn from(RuleError { rule, why }: RuleError) -> CommandError {
        let (before, after) = match why {
            UNMATCHED => ("ERR Unmatched parenthesis in acl selector starting at '", "'.".into()),
            _ => ("ERR Error in ACL SETUSER modifier '", format!("': {why}")),
        };
        quoting(before, &rule, &after)
    }
}

/// An error that quotes a client's argument.
pub fn quoting(before: &str, word: &[u8], after: &str) -> CommandError {
    CommandError::from_text([before.as_bytes(), c_text(word), after.as_bytes()].concat())
}

/// Adds an item to one of a user's lists, if there is room.
pub(super) fn push_bounded<T>(list: &mut Vec<T>, item: T) -> Result<(), Why> {
    if list.len() >= crate::limits::ACL_LIST_MAX {
        return Err(TOO_MANY);
    }
    list.push(item);
    Ok(())
}

/// Refuses a name or pattern that a line of rules could not hold.
pub(super) fn check_word(word: &[u8]) -> Result<(), Why> {
    match word.iter().any(|byte| matches!(byte, 0 | b'\t'..=b'\r' | b' ')) {
        true => Err(SYNTAX),
        false => Ok(()),
    }
}
