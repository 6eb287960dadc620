//! The settings of users and logins.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use replication::cipher::Keyring;

use crate::acl::file;
use crate::acl::password::Hash;
use crate::acl::selector::ParseOptions;
use crate::acl::user::User;

/// The setting that is repeated once per user.
pub const USER: &str = "user";

/// The file of the data directory in which `quoring-ctl rescue` leaves the hash of a password.
pub const RESCUE_FILE: &str = "RESCUE";

/// The rescue file is encrypted if the data is, so that disk access alone grants no login.
pub const RESCUE_PURPOSE: &[&[u8]] = &[b"rescue"];

#[derive(Clone, Debug)]
pub struct Access {
    /// No event history is kept. Only simulations set this.
    pub omits_events: bool,
    /// `aclfile`.
    pub file: Option<PathBuf>,
    /// The `user` lines, until startup has parsed them.
    pub lines: String,
    /// The users configured at startup.
    pub users: std::sync::Arc<[User]>,
    pub reading: ParseOptions,
    pub log_entries_max: usize,
    pub delay_ms_max: u64,
    pub rescue: Option<Hash>,
    /// `token-issuers-file`.
    pub issuers_file: Option<PathBuf>,
    pub audit: Audit,
}

#[derive(Clone, Debug)]
pub struct Audit {
    pub file: Option<PathBuf>,
    pub file_bytes_max: u64,
    /// Not counting the current file.
    pub files_kept: u32,
}

impl Default for Access {
    fn default() -> Access {
        Access {
            omits_events: false,
            file: None,
            lines: String::new(),
            users: [].into(),
            reading: ParseOptions::default(),
            log_entries_max: 128,
            delay_ms_max: 500,
            rescue: None,
            issuers_file: None,
            audit: Audit { file: None, file_bytes_max: 64 << 20, files_kept: 4 },
        }
    }
}

impl Access {
    /// As in Redis, a relative `aclfile` is looked for in the data directory. The working
    /// directory comes next.
    pub(crate) fn read_users(&mut self, directory: &Path) -> Result<(), String> {
        let lines = std::mem::take(&mut self.lines);
        let Some(path) = &mut self.file else {
            self.users = file::parse("`user` lines", &lines, self.reading)?.into();
            return Ok(());
        };
        if !lines.is_empty() {
            return Err("there are both `user` lines and an aclfile: move the lines into it".into());
        }
        if directory.join(&path).exists() {
            *path = directory.join(&path);
        }
        let source = path.display().to_string();
        let text = crate::text::read_text(path)
            .map_err(|error| format!("cannot read the aclfile {source}: {error}"))?;
        self.users = file::parse(&source, &text, self.reading)?.into();
        Ok(())
    }

    /// Consumes the password from `quoring-ctl rescue`. It is valid for this run only.
    pub fn take_rescue(&mut self, directory: &Path, keyring: &Keyring) -> Result<(), String> {
        let path = directory.join(RESCUE_FILE);
        let failed = |why: &dyn std::fmt::Display| format!("{}: {why}", path.display());
        let mut digits = match std::fs::read(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
            read => read.map_err(|error| failed(&error))?,
        };
        if keyring.is_on() {
            let refusal = |_| failed(&"it was not made with this directory's key. Remove it");
            digits = keyring.decrypt_once(RESCUE_PURPOSE, &digits).map_err(refusal)?;
        }
        let hash = Hash::parse(digits.trim_ascii());
        self.rescue = Some(hash.ok_or_else(|| failed(&"corrupt; run quoring-ctl rescue again"))?);
        std::fs::remove_file(&path).map_err(|error| failed(&error))?;
        tracing::warn!("the user `rescue` has full access on this node until the next start");
        Ok(())
    }
}

/// Joins the words of a `user` line of a redis.conf, where a password in quotes may have spaces.
pub(crate) fn join_rules(words: &[Vec<u8>]) -> Vec<u8> {
    let rule = |word: &Vec<u8>| match &word[..] {
        [b'>', password @ ..] => format!("#{}", Hash::of(password)).into_bytes(),
        [b'<', password @ ..] => format!("!{}", Hash::of(password)).into_bytes(),
        _ => word.clone(),
    };
    words.iter().map(rule).collect::<Vec<_>>().join(&b' ')
}
