//! Definitions of the archive settings.

use super::row::Change::Always;
use super::row::Set::Text;
use super::row::Setting;
use super::values::{memory, put, word};
use crate::config::archive::{
    duration_text, parse_duration, parse_instance_metadata, parse_sse, parse_upload_concurrency,
};

pub(super) static ARCHIVE: &[Setting] = &[
    Setting::new(
        "archive",
        "DIRECTORY|URL",
        "Location of the continuous backup; a URL begins with s3://, gs:// or az://",
        |c| c.archive.location.clone(),
        Text(|c, v| put(&mut c.archive.location, Ok(without_final_slashes(v).into()))),
    )
    .default_is("none")
    .cluster_wide(),
    Setting::new(
        "archive-window",
        "TIME",
        "Retention period for point-in-time restore",
        |c| duration_text(c.archive.policy.window_ms),
        Text(|c, v| put(&mut c.archive.policy.window_ms, parse_duration(v))),
    )
    .changes_everywhere(),
    Setting::new(
        "archive-base-every",
        "TIME",
        "Interval between base backups; bounds the log that a restore replays",
        |c| duration_text(c.archive.policy.base_every_ms),
        Text(|c, v| put(&mut c.archive.policy.base_every_ms, parse_duration(v))),
    )
    .changes_everywhere(),
    Setting::new(
        "archive-every",
        "TIME",
        "Interval between uploads of new writes",
        |c| duration_text(c.archive.every_ms),
        Text(|c, v| put(&mut c.archive.every_ms, parse_duration(v))),
    )
    .changes_everywhere(),
    Setting::new(
        "archive-log-bytes",
        "BYTES",
        "Log retained per core while the store is unreachable; beyond it the archive gets a gap",
        |c| c.archive.log_bytes.to_string(),
        Text(|c, v| put(&mut c.archive.log_bytes, memory(v, 0, 1 << 50))),
    )
    .changes(Always),
    Setting::new(
        "archive-rehearse-every",
        "TIME|no",
        "Interval between test restores, which are compared with this node's data",
        |c| c.archive.rehearse_every_ms.map_or("no".into(), duration_text),
        Text(|c, v| {
            put(
                &mut c.archive.rehearse_every_ms,
                (v != "no").then(|| parse_duration(v)).transpose(),
            )
        }),
    )
    .changes(Always),
    Setting::new(
        "archive-endpoint",
        "URL",
        "The address of the object store",
        |c| c.archive.s3.endpoint.clone(),
        Text(|c, v| put(&mut c.archive.s3.endpoint, Ok(v.into()))),
    )
    .default_is("for S3 AWS_ENDPOINT_URL, else the cloud's own")
    .cluster_wide(),
    Setting::new(
        "archive-region",
        "NAME",
        "The region of the S3 bucket",
        |c| c.archive.s3.region.clone(),
        Text(|c, v| put(&mut c.archive.s3.region, Ok(v.into()))),
    )
    .default_is("AWS_REGION, else us-east-1")
    .cluster_wide(),
    Setting::new(
        "archive-path-style",
        "auto|yes|no",
        "Use path-style S3 requests",
        |c| format!("{:?}", c.archive.s3.path_style).to_lowercase(),
        Text(|c, v| put(&mut c.archive.s3.path_style, word(v))),
    )
    .cluster_wide(),
    Setting::new(
        "archive-checksum",
        "crc32c|md5|none",
        "Checksum algorithm for uploads to S3 and Google Cloud Storage",
        |c| format!("{:?}", c.archive.s3.checksum).to_lowercase(),
        Text(|c, v| put(&mut c.archive.s3.checksum, word(v))),
    )
    .cluster_wide(),
    Setting::new(
        "archive-sse",
        "AES256|aws:kms|aws:kms:dsse",
        "Server-side encryption to request for S3 uploads",
        |c| c.archive.s3.sse.clone(),
        Text(|c, v| put(&mut c.archive.s3.sse, parse_sse(v))),
    )
    .cluster_wide(),
    Setting::new(
        "archive-sse-kms-key-id",
        "KEY",
        "The KMS key for server-side encryption",
        |c| c.archive.s3.sse_kms_key_id.clone(),
        Text(|c, v| put(&mut c.archive.s3.sse_kms_key_id, Ok(v.into()))),
    )
    .cluster_wide(),
    Setting::new(
        "archive-upload-concurrency",
        "N",
        "Parallel requests for a large S3 upload",
        |c| c.archive.s3.upload_concurrency.to_string(),
        Text(|c, v| put(&mut c.archive.s3.upload_concurrency, parse_upload_concurrency(v))),
    ),
    Setting::new(
        "archive-ca-file",
        "FILE",
        "CA certificates for verifying the object store",
        |c| c.archive.s3.ca_file.clone(),
        Text(|c, v| put(&mut c.archive.s3.ca_file, Ok(v.into()))),
    )
    .default_is("for S3 AWS_CA_BUNDLE, else the system's"),
    Setting::new(
        "archive-instance-metadata",
        "no|yes|URL",
        "Without other credentials for the store, ask the cloud's instance metadata",
        |c| c.archive.s3.instance_metadata.clone(),
        Text(|c, v| put(&mut c.archive.s3.instance_metadata, parse_instance_metadata(v))),
    ),
    Setting::new(
        "standby-of",
        "DIRECTORY|URL",
        "Make a new database a read-only standby that follows this archive",
        |c| c.archive.standby.location.clone(),
        Text(|c, v| put(&mut c.archive.standby.location, Ok(without_final_slashes(v).into()))),
    )
    .default_is("none"),
    Setting::new(
        "standby-endpoint",
        "URL",
        "The address of the object store with the followed archive",
        |c| c.archive.standby.endpoint.clone(),
        Text(|c, v| put(&mut c.archive.standby.endpoint, Ok(v.into()))),
    )
    .default_is("as archive-endpoint"),
    Setting::new(
        "standby-region",
        "NAME",
        "The region of the bucket with the followed archive",
        |c| c.archive.standby.region.clone(),
        Text(|c, v| put(&mut c.archive.standby.region, Ok(v.into()))),
    )
    .default_is("as archive-region"),
    Setting::new(
        "standby-delay",
        "TIME|no",
        "Age that a write must have before a standby applies it",
        |c| c.archive.standby.delay_ms.map_or("no".into(), duration_text),
        Text(|c, v| {
            let is_off = matches!(v, "no" | "0" | "0s");
            put(&mut c.archive.standby.delay_ms, (!is_off).then(|| parse_duration(v)).transpose())
        }),
    )
    .changes_everywhere(),
];

/// Nodes compare their locations as text.
fn without_final_slashes(location: &str) -> &str {
    let trimmed = location.trim_end_matches('/');
    if trimmed.is_empty() || trimmed.ends_with(':') { location } else { trimmed }
}
