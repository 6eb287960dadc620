//! Changes of the password, the cluster token and the encryption key.
//!
//! Invariant: the kit has a new secret, in a pending file, before any node has it. It has the old
//! one until no node needs it. So the kit of an interrupted change can restore and can log in.

use std::io::Write;

use anyhow::{Context, Error, Result, ensure};

use super::super::files;
use super::super::folder::{Folder, encryption_by};
use super::super::kit::{
    DATA_KEY, PASSWORD, SECRETS, STANDBY_OF, STANDBYS, TOKEN, new_secret, pending,
};
use super::{Options, report};
use crate::ctl::client::{Link, Server};
use crate::ctl::rotate::{self, Common};

pub(super) struct Request {
    secret: &'static str,
    value: String,
}

/// The changes that the flags ask for, and those that an earlier run has left unfinished.
pub(super) fn requests(
    options: &Options,
    Folder { kit, plan, .. }: &Folder,
) -> Result<Vec<Request>> {
    ensure!(
        !options.new_key || !kit.has(STANDBYS) && !plan.settings.contains_key(STANDBY_OF),
        "a primary and its standby share their key. Change it in both kits by hand, as the \
         manual's page on regions says"
    );
    let password = options.new_password.iter().flatten().next().map(|path| files::read(path));
    let password = password.transpose()?;
    ensure!(
        password.as_ref().is_none_or(|it| !it.is_empty() && !it.contains('\n')),
        "--new-password needs a file with one line"
    );
    let mut requests = Vec::new();
    for secret in SECRETS {
        let (is_asked, given) = match secret {
            PASSWORD => (options.new_password.is_some(), password.clone()),
            TOKEN => (options.new_token, None),
            _ => (options.new_key, None),
        };
        let unfinished =
            kit.has(&pending(secret)).then(|| kit.read(&pending(secret))).transpose()?;
        ensure!(
            given.is_none() || unfinished.is_none() || given == unfinished,
            "another change of the {secret} is unfinished. Run apply without --new-password first"
        );
        if is_asked || unfinished.is_some() {
            requests
                .push(Request { secret, value: unfinished.or(given).map_or_else(new_secret, Ok)? });
        }
    }
    Ok(requests)
}

impl Request {
    pub(super) fn describe(&self) -> String {
        let consequence = match self.secret {
            PASSWORD => "; clients of the user default need it for their next login",
            _ => "",
        };
        format!("all nodes: a new {}{consequence}", self.secret)
    }

    /// A new key also becomes the first of the kit's keys, and so of each bundle's.
    pub(super) fn record(&self, Folder { kit, .. }: &Folder) -> Result<()> {
        files::replace(&kit.path(&pending(self.secret)), &self.value)?;
        let current = kit.read(self.secret)?;
        if self.secret == DATA_KEY && !current.starts_with(&self.value) {
            files::replace(&kit.path(DATA_KEY), &format!("{}\n{current}", self.value))?;
        }
        Ok(())
    }
}

/// Gives the cluster each pending secret, and makes that the kit's. Returns whether there was any.
pub(crate) fn finish_pending(
    Folder { kit, .. }: &Folder,
    server: &Server,
    wait_s: u64,
    out: &mut impl Write,
) -> Result<bool> {
    let common = Common::within(wait_s);
    // The password comes last, since it ends this login.
    let unfinished = [DATA_KEY, TOKEN, PASSWORD].into_iter().filter(|it| kit.has(&pending(it)));
    let unfinished = Vec::from_iter(unfinished);
    for &secret in &unfinished {
        let (path, value) = (kit.path(&pending(secret)), kit.read(&pending(secret))?);
        let is_done = match secret {
            DATA_KEY => {
                let name = storage::keys::offered_key(&encryption_by(&path)).map_err(Error::msg)?;
                rotate::replace_key(Some(name), &common, server, out)?.0
            }
            TOKEN => rotate::replace_token(&value, &common, server, out)?,
            _ => {
                let reply = Link::open(server)?.ask(&["CONFIG", "SET", "requirepass", &value]);
                reply.context("CONFIG SET requirepass").map(|_| true)?
            }
        };
        ensure!(is_done, "not all nodes have the new {secret}");
        files::supersede(&kit.path(secret), &value)?;
        std::fs::remove_file(&path).with_context(|| path.display().to_string())?;
        report(
            out,
            &format!(
                "The cluster has the new {secret}, which is in {}.",
                kit.path(secret).display()
            ),
        )?;
    }
    Ok(!unfinished.is_empty())
}
