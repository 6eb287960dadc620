//! Definitions of the settings for encryption at rest.

use super::row::Set::Text;
use super::row::Setting;
use super::values::{put, switch, yes_no};
use crate::config::archive::{duration_text, parse_duration, parse_instance_metadata};
use crate::config::encryption::KeySource;

pub(super) static ENCRYPTION: &[Setting] = &[
    Setting::new(
        "encryption-key",
        "SOURCE",
        "Encrypts log, checkpoints and archive: file:PATH, command:COMMAND, vault:MOUNT/KEY or \
         aws-kms:KEY",
        |c| c.encryption.key.as_ref().map_or(String::new(), KeySource::to_string),
        Text(|c, v| put(&mut c.encryption.key, KeySource::parse(v).map(Some))),
    )
    .default_is("none")
    .env("QUORING_ENCRYPTION_KEY"),
    Setting::new(
        "encryption-previous-key",
        "SOURCE",
        "The key that `encryption-key` replaces",
        |c| c.encryption.previous_key.as_ref().map_or(String::new(), KeySource::to_string),
        Text(|c, v| put(&mut c.encryption.previous_key, KeySource::parse_setting(v))),
    )
    .default_is("none"),
    Setting::new(
        "encryption-required",
        "auto|yes|no",
        "A machine without a key cannot join; `auto`: yes, if there is an `encryption-key`",
        |c| c.encryption.required.map_or("auto".into(), yes_no),
        Text(|c, v| put(&mut c.encryption.required, (v != "auto").then(|| switch(v)).transpose())),
    )
    .changes_everywhere(),
    Setting::new(
        "encryption-rotate-every",
        "TIME|no",
        "Age at which the data key is rotated",
        |c| c.encryption.rotate_every_ms.map_or("no".into(), duration_text),
        Text(|c, v| {
            let every = (v != "no").then(|| parse_duration(v)).transpose();
            put(&mut c.encryption.rotate_every_ms, every)
        }),
    ),
    Setting::new(
        "encryption-instance-metadata",
        "no|yes|URL",
        "Without other credentials for AWS KMS, ask EC2's instance metadata",
        |c| c.encryption.instance_metadata.clone(),
        Text(|c, v| put(&mut c.encryption.instance_metadata, parse_instance_metadata(v))),
    ),
];
