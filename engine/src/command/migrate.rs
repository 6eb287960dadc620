//! Parses the arguments of MIGRATE. The server runs the command.

use std::ops::Range;

use super::parse::integer;
use crate::args::Args;
use crate::error::{CommandError, SYNTAX};

const TIMEOUT_MS_DEFAULT: u64 = 1000;

/// The position of the key without the option KEYS.
pub(super) const SINGLE_KEY: Range<usize> = 3..4;

#[derive(Default)]
pub struct Migrate {
    pub copy: bool,
    pub replace: bool,
    /// Positions of the keys, and of the arguments for the target's AUTH.
    pub keys: Range<usize>,
    pub credentials: Range<usize>,
    pub db: i64,
    pub timeout_ms: u64,
}

impl Migrate {
    pub fn parse(args: Args<'_>) -> Result<Migrate, CommandError> {
        let options = Migrate::parse_options(args)?;
        let timeout_ms = match integer(args.at(5))? {
            ..=0 => TIMEOUT_MS_DEFAULT,
            ms => ms as u64,
        };
        Ok(Migrate { timeout_ms, db: integer(args.at(4))?, ..options })
    }

    /// Parses the options after the timeout.
    pub(super) fn parse_options(args: Args<'_>) -> Result<Migrate, CommandError> {
        let (mut migrate, mut at) = (Migrate { keys: SINGLE_KEY, ..Migrate::default() }, 6);
        while let Some(word) = args.get(at) {
            at += 1;
            match (&word.to_ascii_lowercase()[..], args.len() - at) {
                (b"copy", _) => migrate.copy = true,
                (b"replace", _) => migrate.replace = true,
                (b"auth", 1..) => (migrate.credentials, at) = (at..at + 1, at + 1),
                (b"auth2", 2..) => (migrate.credentials, at) = (at..at + 2, at + 2),
                (b"keys", _) if args.at(3).is_empty() => {
                    migrate.keys = at..args.len();
                    at = args.len();
                }
                (b"keys", _) => {
                    return Err(CommandError::new(
                        "ERR When using MIGRATE KEYS option, the key argument must be set to the \
                         empty string",
                    ));
                }
                _ => return Err(SYNTAX),
            }
        }
        Ok(migrate)
    }
}
