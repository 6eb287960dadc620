//! The kit of a standby. It reads its primary's archive, and takes over its clients, so it shares
//! the key, the password and the authority.

use std::path::Path;

use anyhow::{Context, Result, ensure};
use base::config::archive::Service;

use super::credentials;
use super::files;
use super::kit::{
    self, AWAITS_RESTORE, CA_CERTIFICATE, CA_KEY, DATA_KEY, Kit, PASSWORD, Plan, STANDBY_OF,
    STANDBYS,
};

pub(super) struct Primary {
    kit: Kit,
    plan: Plan,
}

impl Primary {
    /// `path` is the kit, or the plan's directory around it.
    pub(super) fn load(path: &Path) -> Result<Primary> {
        let inner = path.join(kit::DIRECTORY);
        let kit = Kit(if inner.is_dir() { inner } else { path.into() });
        let plan = kit.load()?.with_context(|| format!("{} is not a kit", path.display()))?;
        Ok(Primary { kit, plan })
    }

    /// A plan without hosts, with the primary's settings.
    pub(crate) fn plan_standby(&self, archive: &str) -> Result<Plan> {
        ensure!(archive != self.plan.archive, "a standby needs an unused --archive of its own");
        let mut settings = self.plan.settings.clone();
        settings.retain(|name, _| name != AWAITS_RESTORE && !name.starts_with("standby-"));
        settings.insert(STANDBY_OF.into(), self.plan.archive.clone());
        for name in ["endpoint", "region"] {
            let value = self.plan.settings.get(&format!("archive-{name}")).cloned();
            settings.extend(value.map(|value| (format!("standby-{name}"), value)));
        }
        Ok(Plan { archive: archive.into(), settings, ..Plan::default() })
    }

    pub(crate) fn check_follower(&self, plan: &Plan) -> Result<()> {
        ensure!(
            plan.settings.get(STANDBY_OF) == Some(&self.plan.archive),
            "this directory has the plan of another cluster. Give the standby its own with --out"
        );
        Ok(())
    }

    /// Copies the secrets into a new kit, except those that the command line gives.
    pub(crate) fn share_secrets(
        &self,
        kit: &Kit,
        plan: &Plan,
        is_given: impl Fn(&str) -> bool,
    ) -> Result<()> {
        files::create_directory(&kit.0)?;
        let shared = [DATA_KEY, PASSWORD, CA_CERTIFICATE, CA_KEY].into_iter();
        let shared = shared.chain(Service::ALL.map(credentials::file_name));
        for name in shared.filter(|name| self.kit.has(name) && !is_given(name)) {
            files::supersede(&kit.path(name), &self.kit.read(name)?)?;
        }
        // `apply` must not replace the key on one side alone.
        let known = self.kit.read(STANDBYS).unwrap_or_default();
        if known.lines().any(|archive| archive == plan.archive) {
            return Ok(());
        }
        files::replace(&self.kit.path(STANDBYS), &format!("{known}\n{}", plan.archive))
    }
}
