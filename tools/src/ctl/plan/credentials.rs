//! The nodes' credentials for object stores: a file for each service, and a variable that names it.
//!
//! A kit keeps those of earlier archives, so a recovery can move from one service to another.

use std::path::Path;

use anyhow::{Context, Result, ensure};
use base::config::archive::Service;
use storage::archive::cloud::{
    AZURE_FILE_VARIABLE, GOOGLE_FILE_VARIABLE, is_azure_login, is_google_key,
};
use storage::archive::s3::lasting_access_key;

use super::files;

/// The file's name in the kit and at the nodes.
pub(super) fn file_name(service: Service) -> &'static str {
    match service {
        Service::S3 => "aws-credentials",
        Service::Google => "google-credentials",
        Service::Azure => "azure-credentials",
    }
}

pub(super) fn file_variable(service: Service) -> &'static str {
    match service {
        Service::S3 => "AWS_SHARED_CREDENTIALS_FILE",
        Service::Google => GOOGLE_FILE_VARIABLE,
        Service::Azure => AZURE_FILE_VARIABLE,
    }
}

/// The present ones of three values that are in the order of [`Service::ALL`].
pub(super) fn by_service<T>(values: [&Option<T>; 3]) -> impl Iterator<Item = (Service, &T)> {
    Service::ALL.into_iter().zip(values).filter_map(|(service, it)| Some((service, it.as_ref()?)))
}

/// The text to keep of a file that the operator has given. For S3 it has only the one access key.
pub(super) fn read(service: Service, path: &Path) -> Result<String> {
    let (text, path) = (files::read(path)?, path.display());
    match service {
        Service::S3 => {
            let [id, secret] = lasting_access_key(&text).with_context(|| {
                format!(
                    "{path} needs a [default] profile with aws_access_key_id and \
                     aws_secret_access_key, and without a session token, which would expire"
                )
            })?;
            return Ok(format!(
                "[default]\naws_access_key_id = {id}\naws_secret_access_key = {secret}"
            ));
        }
        Service::Google => {
            ensure!(is_google_key(&text), "{path} is not the JSON key of a service account");
        }
        Service::Azure => ensure!(
            is_azure_login(&text),
            "{path} needs lines such as AZURE_STORAGE_ACCOUNT=NAME and AZURE_STORAGE_KEY=KEY"
        ),
    }
    Ok(text)
}
