//! A plan's directory: the kit, and the bundles and profiles that follow from it. The kit is the
//! desired state, so this module also compares it with its running cluster (ADR 110).

use std::collections::BTreeSet;
use std::io::Write;
use std::path::{Path, PathBuf};

use anyhow::{Context, Error, Result};
use base::config::archive::Service;
use base::config::encryption::{Encryption, KeySource};
use replication::link::proof::Key;
use tempfile::NamedTempFile;

use super::bundle::{Bundle, NOT_COMPARED};
use super::kit::{self, AWAITS_RESTORE, DATA_KEY, Kit, PASSWORD, Plan, TOKEN};
use super::profile::{self, Profile};
use super::{certificates, files};
use crate::ctl::client::{Link, Server, Value};
use crate::ctl::status::Info;

pub(crate) const PROFILE: &str = "profile.toml";
pub(crate) const ON_CALL: &str = "on-call";

pub(crate) struct Folder {
    pub(super) path: PathBuf,
    pub(super) kit: Kit,
    pub(super) plan: Plan,
}

impl Folder {
    /// `None` if the directory has no kit.
    pub(super) fn load(path: &Path) -> Result<Option<Folder>> {
        let kit = Kit(path.join(kit::DIRECTORY));
        Ok(kit.load()?.map(|plan| Folder { path: path.into(), kit, plan }))
    }

    pub(super) fn beside(profile: &Path) -> Result<Option<Folder>> {
        Folder::load(std::path::absolute(profile)?.parent().unwrap_or(Path::new("/")))
    }

    /// The directory of the profile in use.
    pub(crate) fn of_profile() -> Result<Option<Folder>> {
        profile::applied().map_or(Ok(None), |path| Folder::beside(&path))
    }

    /// As [`Folder::of_profile`], unless `--at` leads to a cluster that the plan does not describe.
    pub(crate) fn for_server(server: &Server) -> Result<Option<Folder>> {
        let is_planned = |folder: &Folder| {
            let port = folder.plan.config().map(|config| config.tls.port);
            port.is_ok_and(|port| folder.plan.addresses(port).contains(&server.address()))
                || setting(server, "archive").as_ref() == Some(&folder.plan.archive)
        };
        Ok(Folder::of_profile()?.filter(is_planned))
    }

    /// Records a change that a command has made to the cluster, if a profile has a kit for it.
    pub(crate) fn update_for(
        server: &Server,
        out: &mut impl Write,
        change: impl FnOnce(&mut Folder) -> Result<bool>,
    ) -> Result<()> {
        let Some(mut folder) = Folder::for_server(server)? else { return Ok(()) };
        let update = || {
            let has_changed = change(&mut folder)?;
            if has_changed {
                folder.write(&mut std::io::sink())?;
            }
            anyhow::Ok(has_changed)
        };
        if update().context("the command has succeeded, but the kit is now OUTDATED")? {
            writeln!(out, "The kit and the bundles are updated. Renew your copy of the kit.")?;
        }
        Ok(())
    }

    pub(crate) fn archive(&self) -> &str {
        &self.plan.archive
    }

    pub(crate) fn password(&self) -> Result<String> {
        self.kit.read(PASSWORD)
    }

    /// These three return whether the kit has changed.
    pub(crate) fn end_recovery(&mut self) -> Result<bool> {
        Ok(self.plan.settings.remove(AWAITS_RESTORE).is_some())
    }

    pub(crate) fn set_shards(&mut self, count: u64) -> Result<bool> {
        let before = self.plan.settings.insert("shards".into(), count.to_string());
        Ok(before != Some(count.to_string()))
    }

    pub(crate) fn set_token(&mut self, token: &str) -> Result<bool> {
        let has_changed = self.kit.read(TOKEN)? != token;
        files::supersede(&self.kit.path(TOKEN), token).map(|()| has_changed)
    }

    /// A host's bundle, with the settings that an earlier bundle had and the plan has dropped.
    pub(super) fn bundle(&self, host: &str) -> Result<Bundle> {
        let mut bundle = Bundle::of(&self.kit, &self.plan, host)?;
        let written: Result<Bundle> = files::read_toml(&self.path.join(format!("{host}.bundle")));
        let mut names =
            BTreeSet::from_iter(written.into_iter().flat_map(|it| it.settings.into_keys()));
        let noted = self.kit.read(kit::DROPPED).unwrap_or_default();
        let noted = noted.lines().filter_map(|line| line.strip_prefix(host)?.strip_prefix(' '));
        names.extend(noted.map(String::from));
        names
            .retain(|name| !bundle.settings.contains_key(name) && !NOT_COMPARED.contains(&&**name));
        bundle.dropped = names.into_iter().collect();
        Ok(bundle)
    }

    /// Saves the plan, and writes all that follows from the kit.
    pub(super) fn write(&self, out: &mut impl Write) -> Result<()> {
        let Folder { path, kit, plan } = self;
        let mut dropped = String::new();
        for host in &plan.hosts {
            dropped
                .extend(self.bundle(host)?.dropped.iter().map(|name| format!("{host} {name}\n")));
        }
        if !dropped.is_empty() {
            files::replace(&kit.path(kit::DROPPED), &dropped)?;
        }
        kit.save(plan)?;
        for host in &plan.hosts {
            let path = path.join(format!("{host}.bundle"));
            files::replace(&path, &toml::to_string(&Bundle::of(kit, plan, host)?)?)?;
            let expiry = certificates::expiry(kit, host)?;
            writeln!(out, "bundle   {}, with a certificate until {expiry}", path.display())?;
        }
        let profile = path.join(PROFILE);
        let earlier = files::read_toml(&profile).ok();
        files::replace(
            &profile,
            &toml::to_string(&Profile::of(kit, plan)?.with_login_of(earlier))?,
        )?;
        writeln!(out, "profile  {}", profile.display())?;
        if kit.has(kit::ON_CALL_PASSWORD) {
            Profile::write_for_on_call(kit, plan, &path.join(ON_CALL))?;
            writeln!(out, "on-call  {}", path.join(ON_CALL).display())?;
        }
        Ok(())
    }

    /// What this kit would get wrong in a recovery, or in the replacement of a node. Anything that
    /// the server does not tell is left out.
    pub(crate) fn faults(&self, server: &Server) -> Vec<String> {
        let mut faults = self.recovery_faults(server);
        faults.extend(self.password_fault(server));
        if self.has_current_token(server) == Some(false) {
            faults.push(format!("kit/{TOKEN} is not the cluster's token, so no node could join"));
        }
        let pending = kit::SECRETS.into_iter().filter(|name| self.kit.has(&kit::pending(name)));
        faults.extend(
            pending.map(|name| format!("a change of {name} is unfinished: run quoring-ctl apply")),
        );
        if self.kit.has(kit::APPLYING) {
            faults.push("a run of quoring-ctl apply is unfinished: repeat it".into());
        }
        faults
    }

    /// A login as another user does not prove the kit's password.
    pub(super) fn password_fault(&self, server: &Server) -> Option<String> {
        let running = setting(server, "requirepass").filter(|it| !it.is_empty())?;
        let known = [PASSWORD.into(), kit::pending(PASSWORD)].map(|name| self.kit.read(&name).ok());
        (!known.contains(&Some(running)))
            .then(|| format!("kit/{PASSWORD} is not the cluster's password"))
    }

    /// The faults that would lose the backup.
    pub(super) fn recovery_faults(&self, server: &Server) -> Vec<String> {
        let archive = setting(server, "archive").filter(|it| *it != self.plan.archive);
        let archive = archive.map(|it| {
            format!(
                "the cluster writes the archive {it}, and kit/plan.toml names {}",
                self.plan.archive
            )
        });
        let key = key_state(server, "stored_key").filter(|name| !self.has_key(name)).map(|name| {
            format!(
                "the cluster uses the key {name}, which kit/{DATA_KEY} lacks, so the kit CANNOT \
                 RESTORE the archive. Use the current kit, or copy {DATA_KEY} from a node"
            )
        });
        archive.into_iter().chain(key).collect()
    }

    /// Why the kit cannot read the archive. Only the nodes may have a role, or the archive's
    /// volume.
    pub(crate) fn archive_fault(&self) -> Option<String> {
        let mut archive = self.plan.config().ok()?.archive;
        archive.location.clone_from(&self.plan.archive);
        let is_reachable = match Service::of(&archive.location) {
            Some(service) => self.kit.has_credentials(service),
            None => std::fs::read_dir(Path::new(&archive.location).join("log")).is_ok(),
        };
        let read = || match storage::archive::has_data(&archive)? {
            true => storage::archive::try_read(&archive, &encryption_by(&self.kit.path(DATA_KEY))),
            false => Ok(()),
        };
        let error = is_reachable.then(read)?.err()?;
        Some(format!("the kit cannot read {}: {error}", archive.location))
    }

    /// Fails unless the kit has the key that a node would switch to.
    pub(crate) fn check_offered_key(&self, name: &str) -> Result<()> {
        anyhow::ensure!(
            self.has_key(name),
            "the nodes offer the key {name}, which kit/{DATA_KEY} lacks. The kit could not restore \
             the archive afterwards. Put that key on its first line, and run quoring-ctl plan"
        );
        Ok(())
    }

    fn has_key(&self, name: &str) -> bool {
        let name_in =
            |path: &Path| storage::keys::offered_key(&encryption_by(path)).map_err(Error::msg);
        let name_of_line = |line: &str| {
            let mut file = NamedTempFile::new_in(&self.kit.0)?;
            file.write_all(line.as_bytes())?;
            name_in(file.path())
        };
        let keys = self.kit.read(DATA_KEY).unwrap_or_default();
        name_in(&self.kit.path(DATA_KEY)).is_ok_and(|first| first == name)
            || keys.split_whitespace().skip(1).flat_map(name_of_line).any(|other| other == name)
    }

    /// `None` if the server does not tell, or during a change of the token.
    pub(super) fn has_current_token(&self, server: &Server) -> Option<bool> {
        let token = self.kit.read(TOKEN).ok().filter(|_| !self.kit.has(&kit::pending(TOKEN)))?;
        let (Key(key), mut link) = (Key::of_token(token.as_bytes()), Link::open(server).ok()?);
        Some(link.ask(&[&b"NODETOKEN"[..], b"VERIFY", &key]).ok()?.number().ok()? == 1)
    }
}

pub(super) fn encryption_by(key_file: &Path) -> Encryption {
    Encryption {
        key: Some(KeySource::File(key_file.display().to_string())),
        ..Encryption::default()
    }
}

/// A value of CONFIG GET.
pub(crate) fn setting(server: &Server, name: &str) -> Option<String> {
    let reply = Link::open(server).and_then(|mut link| link.ask(&["CONFIG", "GET", name]));
    reply.and_then(Value::pair).and_then(|[_, value]| value.text()).ok()
}

/// A field of ENCRYPTION STATUS.
fn key_state(server: &Server, name: &str) -> Option<String> {
    let reply = Link::open(server).and_then(|mut link| link.ask(&["ENCRYPTION", "STATUS"])?.text());
    Some(Info::parse(&reply.ok()?).text(name).ok()?.into())
}
