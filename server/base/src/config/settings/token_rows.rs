//! Definitions of the token and audit log settings.

use std::ffi::OsStr;
use std::path::PathBuf;

use super::row::Set::{Bytes, Text};
use super::row::Setting;
use super::values::{SetError, memory, number, put};

pub static TOKENS: &[Setting] = &[
    Setting::new(
        "token-issuers-file",
        "FILE",
        "Issuers of JWTs, and access keys of IAM tokens; read again when it changes",
        |c| text_of(&c.access.issuers_file),
        Bytes(|c, v| put(&mut c.access.issuers_file, path_of(v))),
    ),
    Setting::new(
        "audit-log",
        "FILE",
        "File that records logins, denials, and changes of users, settings and members, as JSON \
         lines",
        |c| text_of(&c.access.audit.file),
        Bytes(|c, v| put(&mut c.access.audit.file, path_of(v))),
    ),
    Setting::new(
        "audit-log-bytes",
        "BYTES",
        "The size at which the audit log is rotated",
        |c| c.access.audit.file_bytes_max.to_string(),
        Text(|c, v| put(&mut c.access.audit.file_bytes_max, memory(v, 1 << 16, 1 << 50))),
    ),
    Setting::new(
        "audit-log-files",
        "COUNT",
        "Rotated files of the audit log that are kept",
        |c| c.access.audit.files_kept.to_string(),
        Text(|c, v| put(&mut c.access.audit.files_kept, number(v, 1, 1000))),
    ),
];

fn text_of(path: &Option<PathBuf>) -> String {
    path.as_ref().map(|path| path.display().to_string()).unwrap_or_default()
}

fn path_of(value: &OsStr) -> Result<Option<PathBuf>, SetError> {
    Ok((!value.is_empty()).then(|| value.into()))
}
