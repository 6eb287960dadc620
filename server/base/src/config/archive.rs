//! The settings of the archive (the continuous backup in a directory or an object store), and of a
//! standby that follows another database's archive.

use std::time::Duration;

use archive::limits::OBJECT_BYTES;
use archive::node::Policy;
use archive::standby::role::Source;
use serde::{Deserialize, Serialize};

/// Maximum parallel requests for one object, which then has 256 MiB.
pub const UPLOADS_MAX: usize = 32;

/// How long tools retry a store that throttles or is down. The archiver repeats its steps instead.
pub const TOOL_OUTAGE_MAX: Duration = Duration::from_secs(120);

const DAY_MS: u64 = 86_400_000;
const UNITS: [(&str, u64); 5] =
    [("d", DAY_MS), ("h", 3_600_000), ("m", 60_000), ("s", 1000), ("ms", 1)];

pub const EVERY_MS_DEFAULT: u64 = 5000;
/// The system record with `archive-every` in milliseconds. It exists only above the default.
pub const EVERY_RECORD: &[u8] = b"archive-every";

#[derive(Clone, Debug)]
pub struct Archive {
    /// A directory, or the URL of a [`Service`]. Empty: there is no archive.
    pub location: String,
    pub s3: S3Settings,
    pub policy: Policy,
    /// The interval between uploads.
    pub every_ms: u64,
    /// The interval between test restores.
    pub rehearse_every_ms: Option<u64>,
    /// Log bytes per core retained for the archive, beyond what recovery needs.
    pub log_bytes: u64,
    /// The interval between cuts (restore points consistent across all shards). A second, except in
    /// simulations.
    pub cut_ms: u64,
    pub standby: Standby,
}

/// A kind of object store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Service {
    S3,
    Google,
    Azure,
}

impl Service {
    pub const ALL: [Service; 3] = [Service::S3, Service::Google, Service::Azure];
    /// The forms of their URLs, for messages.
    pub const FORMS: &str = "s3://BUCKET/PREFIX, gs://BUCKET/PREFIX, az://CONTAINER/PREFIX";

    /// The service of a URL, and the text behind the scheme.
    pub fn split(location: &str) -> Option<(Service, &str)> {
        let (scheme, rest) = location.trim().split_once("://")?;
        let service = Service::ALL.into_iter().find(|it| it.scheme().eq_ignore_ascii_case(scheme));
        service.zip(Some(rest))
    }

    pub fn of(location: &str) -> Option<Service> {
        Service::split(location).map(|(service, _)| service)
    }

    pub fn scheme(self) -> &'static str {
        match self {
            Service::S3 => "s3",
            Service::Google => "gs",
            Service::Azure => "az",
        }
    }

    pub fn name(self) -> &'static str {
        match self {
            Service::S3 => "S3",
            Service::Google => "Google Cloud Storage",
            Service::Azure => "Azure",
        }
    }
}

/// Another database's archive, which this one follows.
#[derive(Clone, Debug, Default)]
pub struct Standby {
    /// `standby-of`. It only sets up a new database; afterwards the role stored with the data
    /// applies.
    pub location: String,
    pub endpoint: String,
    pub region: String,
    pub delay_ms: Option<u64>,
    /// This database's own archive, if startup has found a promoted standby's seal there.
    pub sealed_archive: Option<String>,
}

impl Default for Archive {
    fn default() -> Archive {
        let policy = Policy {
            window_ms: 35 * DAY_MS,
            base_every_ms: DAY_MS,
            object_bytes: OBJECT_BYTES,
            parent: String::new(),
            copy_id: String::new(),
        };
        Archive {
            location: String::new(),
            s3: S3Settings::default(),
            policy,
            every_ms: EVERY_MS_DEFAULT,
            rehearse_every_ms: None,
            log_bytes: 8 << 30,
            cut_ms: 1000,
            standby: Standby::default(),
        }
    }
}

impl Archive {
    /// How a standby reaches its source. What is not named is the same as for its own archive,
    /// except for the endpoint of another service.
    pub fn for_source(&self, source: &Source) -> Archive {
        let first_set = |all: [&String; 3]| all.into_iter().find(|it| !it.is_empty()).cloned();
        let (mut s3, standby) = (self.s3.clone(), &self.standby);
        if Service::of(&self.location).is_some_and(|own| Service::of(&source.location) != Some(own))
        {
            s3.endpoint.clear();
        }
        s3.endpoint =
            first_set([&source.endpoint, &standby.endpoint, &s3.endpoint]).unwrap_or_default();
        s3.region = first_set([&source.region, &standby.region, &s3.region]).unwrap_or_default();
        Archive { location: source.location.clone(), s3, ..Archive::default() }
    }

    pub fn is_on(&self) -> bool {
        !self.location.is_empty()
    }
}

/// Connection settings of an object store. Empty values fall back to the service's variables.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct S3Settings {
    pub endpoint: String,
    pub region: String,
    pub path_style: PathStyle,
    pub checksum: Checksum,
    pub ca_file: String,
    /// `no`, `yes` or a URL.
    pub instance_metadata: String,
    /// The value of `x-amz-server-side-encryption`, or empty.
    pub sse: String,
    pub sse_kms_key_id: String,
    pub upload_concurrency: usize,
    /// How long a request is retried beyond the usual three times.
    pub outage_max: Duration,
}

impl Default for S3Settings {
    fn default() -> S3Settings {
        S3Settings {
            endpoint: String::new(),
            region: String::new(),
            path_style: PathStyle::Auto,
            checksum: Checksum::Crc32c,
            ca_file: String::new(),
            instance_metadata: "no".into(),
            sse: String::new(),
            sse_kms_key_id: String::new(),
            upload_concurrency: 4,
            outage_max: Duration::ZERO,
        }
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum, Serialize, Deserialize)]
pub enum PathStyle {
    #[default]
    Auto,
    Yes,
    No,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum)]
pub enum Checksum {
    #[default]
    Crc32c,
    Md5,
    None,
}

pub fn parse_sse(text: &str) -> Result<String, String> {
    let mut names = ["", "AES256", "aws:kms", "aws:kms:dsse"].into_iter();
    let name = names.find(|name| name.eq_ignore_ascii_case(text));
    Ok(name.ok_or("argument must be 'AES256', 'aws:kms' or 'aws:kms:dsse'")?.into())
}

pub(crate) fn parse_upload_concurrency(text: &str) -> Result<usize, String> {
    let count = text.parse().ok().filter(|count| (1..=UPLOADS_MAX).contains(count));
    count.ok_or_else(|| format!("argument must be between 1 and {UPLOADS_MAX} inclusive"))
}

pub fn parse_instance_metadata(text: &str) -> Result<String, String> {
    match text.to_ascii_lowercase().as_str() {
        word @ ("yes" | "no") => Ok(word.into()),
        url if url.starts_with("http://") || url.starts_with("https://") => Ok(text.into()),
        _ => Err("argument must be 'yes', 'no' or a URL".into()),
    }
}

/// Milliseconds of a text such as `35d`. A bare number is refused: its unit would be a guess.
pub fn parse_duration(text: &str) -> Result<u64, String> {
    let parse_with_unit = |(unit, ms): (&str, u64)| {
        text.strip_suffix(unit)?.trim().parse::<u64>().ok()?.checked_mul(ms)
    };
    let ms = UNITS
        .into_iter()
        .find_map(parse_with_unit)
        .filter(|ms| (100..=36_500 * DAY_MS).contains(ms));
    ms.ok_or_else(|| "argument must be a time of 100ms or more, such as 5s, 10m, 12h or 35d".into())
}

pub fn duration_text(ms: u64) -> String {
    let (unit, unit_ms) =
        UNITS.into_iter().find(|(_, unit_ms)| ms.is_multiple_of(*unit_ms)).unwrap_or(("ms", 1));
    format!("{}{unit}", ms / unit_ms)
}
