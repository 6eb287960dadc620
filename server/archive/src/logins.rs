//! Reads an archive's newest users and password, so that a return to an earlier time undoes no
//! revocation. It keeps no key in memory.

use engine::checkpoint::values::Values;
use engine::effect::decode::{Change, Decoder};
use engine::hash::Hasher64;
use engine::system::{Bytes, Edit, Records, SYSTEM_SHARD, Section};

use crate::object::{Kind, Record};
use crate::plan::Plan;
use crate::{Error, Result};

const MALFORMED: &str = "a record is malformed";

pub struct Logins {
    values: Values,
    /// The last entry that the records include.
    index: u64,
}

impl Logins {
    /// Begins with the records after an entry of the first shard, or with none before a base.
    pub fn new(records: Records, index: u64) -> Logins {
        let mut values = Values::new(Hasher64::new([1, 2, 3, 4]));
        values.system = records;
        Logins { values, index }
    }

    /// The objects that lead from no records to those of a plan.
    pub fn objects(plan: &Plan) -> impl Iterator<Item = String> {
        plan.images[0].parts.iter().cloned().chain(plan.log_objects())
    }

    /// Reads the body of the next object.
    pub fn read(&mut self, mut body: &[u8]) -> Result<()> {
        while !body.is_empty() {
            let Record { kind, shard, index, bytes } = Record::take(&mut body).ok_or(MALFORMED)?;
            match kind {
                _ if shard != SYSTEM_SHARD => {}
                Kind::Contents => self.index = index,
                Kind::Block => self.values.read(bytes, |_, _| {}).ok_or(MALFORMED)?,
                Kind::Entry if index <= self.index => {}
                Kind::Entry => {
                    self.read_entry(bytes)?;
                    self.index = index;
                }
            }
        }
        Ok(())
    }

    /// Only the users and the settings are current.
    pub fn records(&self) -> &Records {
        &self.values.system
    }

    /// The edits that give older records these users.
    pub fn user_edits(&self, older: &Records) -> Vec<Edit> {
        let newest = |name: &Bytes| self.records().get(Section::Users, name).cloned();
        let names = [older, self.records()].map(|it| it.table(Section::Users).keys());
        let edits = names.into_iter().flatten().map(|name| (name.clone(), newest(name)));
        let changes = edits.filter(|(name, user)| older.get(Section::Users, name) != user.as_ref());
        std::collections::BTreeMap::from_iter(changes).into_iter().collect()
    }

    fn read_entry(&mut self, payload: &[u8]) -> Result<()> {
        for effect in Decoder::new(payload) {
            let effect = effect.map_err(Error::other)?;
            if let (Change::System(value), Some(section @ (Section::Users | Section::Settings))) =
                (effect.change, Section::from_number(effect.db))
            {
                self.values.system.edit(section, effect.key.into(), value.map(Into::into));
            }
        }
        Ok(())
    }
}
