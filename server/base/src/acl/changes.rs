//! ACL SETUSER, DELUSER and LOAD as pure functions from the current user records to edits of them.
//! The records are stored in the replicated system keyspace.

use std::collections::{BTreeMap, BTreeSet};

use engine::args::Args;
use engine::error::CommandError;
use engine::system::{Edit, Records, Section};

use super::error::check_word;
use super::password::Passwords;
use super::record::Record;
use super::selector::ParseOptions;
use super::table::Users;
use super::user::{DEFAULT, User, sets_passwords};
use crate::limits::{ACL_DELETIONS_KEPT, ACL_USER_BYTES_MAX};

/// Names with their new records. All are written, or none.
pub type Changes = Vec<Edit>;

/// The current users.
pub struct CurrentUsers<'a> {
    pub users: &'a Users,
    /// The newest records. `users` reflects them only once they are durable and committed.
    pub records: &'a Records,
}

impl CurrentUsers<'_> {
    pub fn set_user(
        &self,
        name: &[u8],
        rules: Args<'_>,
        options: ParseOptions,
    ) -> Result<Changes, CommandError> {
        if name.is_empty() || check_word(name).is_err() {
            return Err(CommandError::new("ERR Usernames can't contain spaces or null characters"));
        }
        check_size(rules.iter_from(0).map(|rule| rule.len() + 1).sum())?;
        let mut record = self.record(name);
        if name == DEFAULT && rules.iter_from(0).any(sets_passwords) {
            record.user = Some(self.users.apply_requirepass(&record));
            record.password_changes += 1;
            record.replaced_requirepass = self.users.requirepass;
        }
        let user = record.user.take().unwrap_or_else(|| User::new(name, options));
        let user = record.user.insert(user.with_rules(rules.iter_from(0), options)?);
        check_size(user.line().len())?;
        Ok(vec![record.edit(name)])
    }

    /// One new record for each user that existed.
    pub fn delete_users<'n>(
        &self,
        names: impl Iterator<Item = &'n [u8]>,
    ) -> Result<Changes, CommandError> {
        let names: BTreeSet<_> = names.collect();
        if names.contains(DEFAULT) {
            return Err(CommandError::new("ERR The 'default' user cannot be removed"));
        }
        let existing = names.into_iter().filter(|name| self.record(name).user.is_some());
        Ok(existing
            .map(|name| self.empty_record().edit(name))
            .chain(self.prune_tombstones())
            .collect())
    }

    /// Replaces all users. Rejects an empty file, which is more likely a failed copy than a request
    /// to open the cluster.
    pub fn load(&self, users: Vec<User>) -> Result<Changes, CommandError> {
        if users.is_empty() {
            return Err(CommandError::new("ERR The ACL file has no user. Nothing was changed"));
        }
        let mut users: BTreeMap<_, _> = users.into_iter().map(|it| (it.name.clone(), it)).collect();
        users.entry(DEFAULT.into()).or_insert_with(|| User::unlimited(DEFAULT, Passwords::Any));
        let names = self
            .records
            .table(Section::Users)
            .keys()
            .map(|name| &name[..])
            .chain(self.users.unstored_names());
        let mut changes = self.delete_users(names.filter(|name| !users.contains_key(*name)))?;
        for (name, user) in users {
            let mut record = self.record(&name);
            if name == DEFAULT {
                // A file without a password for `default` must not disable `requirepass`.
                record.password_changes += 1;
                record.replaced_requirepass =
                    self.users.requirepass.filter(|_| user.passwords != Passwords::Any);
            }
            changes.push(Record { user: Some(user), ..record }.edit(&name));
        }
        Ok(changes)
    }

    fn record(&self, name: &[u8]) -> Record {
        let record =
            self.users.record(name, self.records.get(Section::Users, name).map(|it| &it[..]));
        if record.user.is_some() { record } else { self.empty_record() }
    }

    fn empty_record(&self) -> Record {
        Record { generation: self.records.revision() + 1, ..Record::default() }
    }

    /// Removes the oldest records of deleted users, except those that the configuration names.
    fn prune_tombstones(&self) -> Changes {
        let all = self.records.table(Section::Users).iter();
        let deleted = all.filter_map(|(name, bytes)| Some((Record::deletion_in(bytes)?, name)));
        let mut deleted: Vec<_> =
            deleted.filter(|(_, name)| !self.users.is_configured(name)).collect();
        deleted.sort_unstable();
        deleted
            .into_iter()
            .rev()
            .skip(ACL_DELETIONS_KEPT)
            .map(|(_, name)| (name.clone(), None))
            .collect()
    }
}

fn check_size(bytes: usize) -> Result<(), CommandError> {
    match bytes <= ACL_USER_BYTES_MAX {
        true => Ok(()),
        false => Err(CommandError::from_text(format!(
            "ERR The rules of a user may have {ACL_USER_BYTES_MAX} bytes, and these have {bytes}"
        ))),
    }
}
