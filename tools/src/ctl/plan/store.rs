//! Tries a bundle's access to the store from its node, while a mistake is still cheap to correct.
//!
//! A store's client takes its key from the environment, so a child process makes the requests.

use std::io::Write;
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use base::acl::token::sigv4::hex;
use base::config::archive::Service;
use runtime::secrets::random_bytes;
use storage::archive::s3::lasting_access_key;

use super::bundle::Bundle;
use super::kit::{DATA_KEY, config_of};
use super::{credentials, files};

pub(super) fn check(bundle: &Bundle) -> Result<()> {
    let mut command = Command::new(std::env::current_exe()?);
    command.args(["install", "-", "--try-store"]).stdin(Stdio::piped());
    let directory = tempfile::tempdir()?;
    for (service, text) in bundle.files.credentials() {
        if service == Service::S3 {
            // The caller's variables and profile would come before a file.
            let [id, secret] =
                lasting_access_key(text).context("the bundle's S3 key is damaged")?;
            command.env("AWS_ACCESS_KEY_ID", id).env("AWS_SECRET_ACCESS_KEY", secret);
            command.env_remove("AWS_SESSION_TOKEN");
        } else {
            let path = directory.path().join(credentials::file_name(service));
            files::replace(&path, text)?;
            command.env(credentials::file_variable(service), path);
        }
    }
    let mut child = command.spawn()?;
    child.stdin.take().expect("it is piped").write_all(toml::to_string(bundle)?.as_bytes())?;
    ensure!(child.wait()?.success(), "this machine cannot use the plan's archive");
    Ok(())
}

/// The child's part: lists, writes, reads and deletes.
pub(crate) fn try_requests(bundle: &Bundle) -> Result<()> {
    let directory = tempfile::tempdir()?;
    let directory = directory.path();
    let config = config_of(&bundle.settings_in(directory, directory))?;
    if !storage::archive::is_unused(&config.archive)? {
        files::replace(&directory.join(DATA_KEY), &bundle.files.data_key)?;
        let read = storage::archive::try_read(&config.archive, &config.encryption);
        read.context("the prefix has an archive that this plan cannot read")?;
    }
    let write_twice = || {
        let store = storage::archive::open(&config.archive, true)?;
        let name = format!("probe-{}", hex(&random_bytes::<8>()?));
        let stored = [store.create(&name, b"first")?, store.create(&name, b"second")?];
        let read = store.get(&name, None);
        store.delete(&name).and(read).map(|_| stored)
    };
    ensure!(write_twice()? == [true, false], "the store ignores If-None-Match");
    Ok(())
}
