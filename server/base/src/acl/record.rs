//! A user's record in the system keyspace. `engine/src/effect/FORMAT.md` has the format.

use engine::system::Edit;

use super::password::Hash;
use super::selector::ParseOptions;
use super::user::{User, words_of};

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Record {
    /// Distinguishes a recreated user from a deleted one of the same name.
    pub generation: u64,
    /// How many ACL commands have set passwords of the user `default`.
    pub password_changes: u64,
    /// The `requirepass` that these passwords override. Any other value overrides them.
    pub replaced_requirepass: Option<Hash>,
    /// `None` for a deleted user. The tombstone keeps other nodes' files from recreating the user.
    pub user: Option<User>,
}

impl Record {
    pub fn of(user: User) -> Record {
        Record { user: Some(user), ..Record::default() }
    }

    pub fn edit(&self, name: &[u8]) -> Edit {
        (name.into(), Some(self.encode().into()))
    }

    /// Whether an edit stores a user with limits, which a node of cluster version 11 cannot read.
    pub fn has_limits((name, bytes): &Edit) -> bool {
        let user = bytes.as_ref().and_then(|bytes| Record::decode(name, bytes).user);
        user.is_some_and(|user| user.limits.are_set())
    }

    /// The generation in the record of a deleted user.
    pub fn deletion_in(bytes: &[u8]) -> Option<u64> {
        str::from_utf8(bytes.strip_suffix(b" 0 -")?).ok()?.parse().ok()
    }

    pub fn encode(&self) -> Vec<u8> {
        let replaced = self.replaced_requirepass.map_or("-".into(), |hash| hash.to_string());
        let mut parts =
            vec![format!("{} {} {replaced}", self.generation, self.password_changes).into_bytes()];
        parts.extend(self.user.as_ref().map(User::describe));
        parts.join(&b' ')
    }

    /// An unreadable record yields a disabled user without permissions.
    pub fn decode(name: &[u8], bytes: &[u8]) -> Record {
        Record::try_decode(name, bytes)
            .unwrap_or_else(|| Record::of(User::new(name, ParseOptions::default())))
    }

    fn try_decode(name: &[u8], bytes: &[u8]) -> Option<Record> {
        let mut words = words_of(bytes).peekable();
        let mut number = || str::from_utf8(words.next()?).ok()?.parse::<u64>().ok();
        let (generation, password_changes) = (number()?, number()?);
        let replaced_requirepass = Hash::parse(words.next()?);
        let mut record = Record { generation, password_changes, replaced_requirepass, user: None };
        if words.peek().is_some() {
            let options = ParseOptions { is_stored: true, ..ParseOptions::default() };
            let user = User::new(name, options).with_rules(words, options).ok()?;
            record.user.insert(user).generation = generation;
        }
        Some(record)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn encoding_matches_documented_format() {
        let vector = b"2 0 - on nopass sanitize-payload ~a:* resetchannels -@all +get";
        let newer_command = [&vector[..], b" -newer"].concat();
        let limits = b"3 0 - on sanitize-payload maxclients=9 maxrate=50 resetchannels -@all";
        for bytes in [&vector[..], b"7 0 -", &newer_command, limits] {
            assert_eq!(Record::decode(b"u", bytes).encode(), bytes);
        }
        assert_eq!((Record::deletion_in(b"7 0 -"), Record::deletion_in(vector)), (Some(7), None));
        let newer_rule = Record::decode(b"u", &[&vector[..], b" newer"].concat());
        assert_eq!(newer_rule.user, Some(User::new(b"u", ParseOptions::default())));
    }
}
