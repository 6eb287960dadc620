//! Users and their permissions, as in Redis's ACL. Plain data and pure functions.
//!
//! - [`user`]: passwords and selectors. [`selector`]: one permission set, with its [`commands`].
//! - [`check`]: a command against a user. [`log`]: denials. [`failures`]: failed logins.
//! - [`record`]: a user as it is stored. [`table`]: a core's users. [`changes`]: new records.
//! - [`file`]: users of the configuration. [`lines`]: their edits.
//! - [`password`]: hashes. [`error`]: invalid rules.
//! - [`method`]: a user's way to log in. [`token`]: JWTs and IAM tokens.

pub mod changes;
pub mod check;
pub mod commands;
pub mod error;
pub mod failures;
pub mod file;
pub mod lines;
pub mod log;
pub mod method;
pub mod password;
pub mod record;
pub mod selector;
pub mod table;
pub mod token;
pub mod user;
