//! A restore whose base backup is damaged uses the one before it, with more log objects.

use std::io::Write;

use anyhow::{Context, Error, Result};
use archive::catalogue::Catalogue;
use archive::plan::{Plan, Target};
use archive::store::ObjectStore;

/// The catalogue, without the bases that have proved damaged.
pub(super) struct Bases(pub Catalogue);

impl Bases {
    /// As [`Plan::find`].
    pub(super) fn find(
        &mut self,
        store: &dyn ObjectStore,
        target: &Target,
        out: &mut impl Write,
    ) -> Result<Option<Plan>> {
        loop {
            let error = match Plan::find(store, &self.0, target) {
                Ok(plan) => return Ok(plan),
                Err(error) => error,
            };
            let object = error.object().unwrap_or_default();
            let named = self.0.bases.iter().find(|base| object.starts_with(&base.name));
            let name = named.map_or(String::new(), |base| base.name.clone());
            self.give_up(&name, error.into(), out)?;
        }
    }

    /// The plan for the same cut from an older base, after this error of a restore.
    pub(super) fn fall_back(
        &mut self,
        store: &dyn ObjectStore,
        plan: &Plan,
        error: Error,
        out: &mut impl Write,
    ) -> Result<Plan> {
        self.give_up(&plan.base.name, error, out)?;
        let older = self.find(store, &Target::Cut(plan.cut.point.number), out)?;
        older.context("the archive has no other base for this moment")
    }

    /// Drops a base after this error of a restore from it. Returns the error unless it reports a
    /// lost part of a base, and the log objects continue from an older base without a gap.
    fn give_up(&mut self, name: &str, error: Error, out: &mut impl Write) -> Result<()> {
        let Catalogue { bases, ranges, .. } = &mut self.0;
        let continues = |at: &usize| {
            let cuts = [at - 1, *at].map(|it| bases[it].from.number);
            ranges.iter().any(|range| cuts.iter().all(|cut| range.has_cut(*cut)))
        };
        let position = (1..bases.len()).find(|at| bases[*at].name == name).filter(continues);
        match position {
            Some(at) if error.downcast_ref().is_some_and(is_loss_in_base) => {
                bases.remove(at);
                writeln!(out, "WARNING     {error:#}. The base before it is used")?;
                Ok(out.flush()?)
            }
            _ => Err(error),
        }
    }
}

fn is_loss_in_base(error: &archive::Error) -> bool {
    error.is_loss() && error.object().is_some_and(|name| name.starts_with("base/"))
}
