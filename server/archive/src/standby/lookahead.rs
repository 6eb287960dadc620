//! Reads the source's users ahead of its data, for a standby with a delay or a promotion to an
//! earlier time. Neither may keep a revoked login alive (ADR 84).
//!
//! Each edit replaces a whole record. So a leader without this cache, which replays the edits in
//! their order, still ends with the source's users.

use engine::system::{Records, Section};

use super::lane::Lane;
use super::progress::Progress;
use super::role::PASSWORD_RECORD;
use crate::Result;
use crate::catalogue::{Catalogue, Range, log_name};
use crate::logins::Logins;
use crate::object;
use crate::plan::{Plan, Target};
use crate::store::ObjectStore;

pub(super) struct Lookahead {
    logins: Logins,
    /// The logins include this cut.
    cut: u64,
    next_object: u64,
}

impl Lookahead {
    /// Begins at the first shard's records and position.
    pub(super) fn new(records: &Records, progress: Progress) -> Lookahead {
        let logins = Logins::new(records.clone(), progress.index);
        Lookahead { logins, cut: progress.cursor.cut, next_object: progress.cursor.entry_object }
    }

    /// Reads up to the newest cut. After a gap or an unreadable object, it begins again at the
    /// newest base.
    pub(super) fn advance(&mut self, store: &dyn ObjectStore, catalogue: &Catalogue) -> Result<()> {
        let Some(Range { first, last, .. }) = catalogue.restorable().pop() else { return Ok(()) };
        let needs_base = first.number > self.cut
            || match self.read_log(store, last.object) {
                Ok(()) => false,
                Err(_) if catalogue.bases.iter().any(|it| it.first_object > self.next_object) => {
                    true
                }
                Err(error) => return Err(error),
            };
        if needs_base {
            let plan = Plan::find(store, catalogue, &Target::Cut(last.number))?;
            let plan = plan.ok_or("the newest cut is not restorable")?;
            let mut logins = Logins::new(Records::default(), 0);
            Logins::objects(&plan).try_for_each(|name| logins.read(&fetch(store, &name)?))?;
            self.logins = logins;
            self.next_object = plan.cut.point.object + 1;
        }
        self.cut = self.cut.max(last.number);
        Ok(())
    }

    fn read_log(&mut self, store: &dyn ObjectStore, last_object: u64) -> Result<()> {
        while self.next_object <= last_object {
            self.logins.read(&fetch(store, &log_name(self.next_object))?)?;
            self.next_object += 1;
        }
        Ok(())
    }

    /// Gives the first shard, which has `records`, a batch with the newer logins. Returns whether
    /// there are any. Otherwise the lane leaves out the edits that these logins have overtaken.
    pub(super) fn update(&self, lane: &mut Lane, records: &Records) -> bool {
        if self.cut < lane.progress.reach {
            return false;
        }
        for (name, user) in self.logins.user_edits(records) {
            lane.open_batch.edit_system(Section::Users, &name, user.as_deref());
        }
        let [old, new] =
            [records, self.logins.records()].map(|it| it.get(Section::Settings, PASSWORD_RECORD));
        if let Some(new) = new.filter(|_| old != new) {
            lane.open_batch.edit_system(Section::Settings, PASSWORD_RECORD, Some(new));
        }
        let has_edits = !lane.open_batch.is_empty();
        lane.close_batch(None);
        lane.logins_cut = self.cut;
        has_edits
    }
}

fn fetch(store: &dyn ObjectStore, name: &str) -> Result<Vec<u8>> {
    object::body(name, &store.require(name)?)
}
