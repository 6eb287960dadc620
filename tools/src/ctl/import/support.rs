//! Finds the keys, commands and dictionaries that the target would refuse.
//!
//! Spelling dictionaries are tried on a scratch shard, which has the server's own limits.

use std::collections::BTreeSet;

use anyhow::Result;
use engine::args::OwnedArgs;
use engine::keyspace::Shard;
use engine::limits::DATABASE_COUNT;
use engine::rdb::{self, file::Record, input::Input};
use engine::search::{Catalog, definition_edits};
use engine::settings::Settings;
use engine::system::Section;
use engine::types::ValueType;
use storage::archive::random_hasher;

use super::replay::sequence::Command;
use super::source::{Entry, skip_checked_value};
use crate::ctl::client::{self, Server};
use crate::ctl::status::Info;

pub const NO_DATABASE: &str = "there is no such database";
const MODULE_VALUE: &str = "a vector set, or another unknown module type or version";

pub(crate) struct Support {
    /// Has the target's cluster version, and the dictionaries that fit.
    pub shard: Shard,
    left_out: BTreeSet<Vec<u8>>,
}

impl Support {
    /// Without a server, the target has the newest version.
    pub fn of(server: Option<&Server>) -> Result<Support> {
        let mut shard = Shard::new(0, random_hasher());
        if let Some(server) = server {
            let info = Info::parse(&client::command(server, &["INFO"])?);
            let version = info.number("quoring_cluster_version");
            shard.cluster_version = version.map_or(u16::MAX, |it| it as u16);
        }
        Ok(Support { shard, left_out: BTreeSet::new() })
    }

    /// Keeps a record's dictionaries for [`Support::commands`]. Describes those that do not fit.
    pub fn add_dictionaries(&mut self, entry: &Entry<'_>) -> Vec<String> {
        let Record::Dictionaries(all) = &entry.record else { return Vec::new() };
        let refusal = |(name, words): &(Vec<u8>, Vec<Vec<u8>>)| {
            let head = [b"FT.DICTADD", &name[..]].into_iter();
            let args = OwnedArgs::from_words(head.chain(words.iter().map(Vec::as_slice)));
            let edits = definition_edits(&self.shard, 0, "ft.dictadd", args.as_args());
            let settings = Settings::default();
            let added =
                edits.and_then(|it| self.shard.edit_system(&settings, Section::Indexes, it));
            self.shard.effects.clear();
            let error = String::from_utf8_lossy(&added.err()?.0).into_owned();
            self.left_out.insert(name.clone());
            let cause = error.trim_start_matches("ERR ");
            Some(format!("the dictionary \"{}\" ({cause})", name.escape_ascii()))
        };
        all.iter().filter_map(refusal).collect()
    }

    /// The commands that create the dictionaries that fit.
    pub fn commands(&self) -> Vec<Vec<&[u8]>> {
        Catalog::commands(self.shard.system.records())
    }

    /// Describes a key that the target cannot hold.
    pub fn key_refusal(&self, entry: &Entry<'_>) -> Option<String> {
        let (name, cause) = match &entry.record {
            Record::ModuleKey(name) => (name, MODULE_VALUE.into()),
            Record::ForeignKey { name, description } => (name, description.to_string()),
            Record::Key { name, .. } if entry.database >= DATABASE_COUNT as u64 => {
                (name, NO_DATABASE.into())
            }
            Record::Key { name, encoding, .. } => {
                (name, self.version_refusal(encoding.extension_type(entry.value)?)?)
            }
            _ => return None,
        };
        Some(describe_key(entry.database, name, &cause))
    }

    /// The reason why the target would refuse the payload of a DUMP.
    pub fn payload_refusal(&self, payload: &[u8]) -> Option<String> {
        let Some((encoding, value)) = rdb::unseal(payload) else {
            return Some("its payload has a wrong version or checksum".into());
        };
        if let Some(kind) = encoding.extension_type(value) {
            return self.version_refusal(kind);
        }
        let input = &mut Input::new(value, u64::MAX);
        match rdb::foreign::skip_value(&mut input.clone(), encoding) {
            Ok(Some(description)) => Some(description.into()),
            _ => skip_checked_value(input, encoding).err().map(|error| error.to_string()),
        }
    }

    /// Whether the command edits a dictionary that is left out, or the target has none.
    pub fn lacks_dictionary(&self, Command { args, .. }: &Command<'_>) -> bool {
        let probe = OwnedArgs::from_words([b"FT.DICTDEL", &b""[..]]);
        (args.is(0, "ft.dictadd") || args.is(0, "ft.dictdel"))
            && (args.get(1).is_some_and(|name| self.left_out.contains(name))
                || definition_edits(&self.shard, 0, "ft.dictdel", probe.as_args()).is_err())
    }

    /// Describes a command that cannot be replayed at the target.
    pub fn command_refusal(&self, command: &Command<'_>) -> Option<String> {
        let spec = match command.spec() {
            Ok(spec) => spec,
            Err(error) => return Some(error.to_string()),
        };
        if spec.name == "restore" {
            let cause = self.payload_refusal(command.args.at(3))?;
            return Some(describe_key(command.database as u64, command.args.at(1), &cause));
        }
        let cause = match self.lacks_dictionary(command) {
            true => "the target cannot have its dictionary".into(),
            false => self.version_refusal(ValueType::of_command(spec)?)?,
        };
        Some(format!("the command {} ({cause})", spec.name.to_uppercase()))
    }

    pub fn version_refusal(
        &self,
        &ValueType { cluster_version, .. }: &ValueType,
    ) -> Option<String> {
        (cluster_version > self.shard.cluster_version).then(|| {
            format!(
                "it needs version {cluster_version} of the cluster: run quoring-ctl raise-version"
            )
        })
    }
}

pub fn describe_key(database: u64, name: &[u8], cause: &str) -> String {
    format!("the key \"{}\" of database {database} ({cause})", name.escape_ascii())
}
