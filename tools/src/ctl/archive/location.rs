//! The flags that name an archive.

use std::sync::Arc;

use anyhow::{Context, Result, bail};
use archive::catalogue::Catalogue;
use archive::standby::role::Source;
use archive::store::ObjectStore;
use base::config::archive::{
    Archive, Checksum, PathStyle, S3Settings, TOOL_OUTAGE_MAX, parse_instance_metadata, parse_sse,
};
use storage::archive::encrypted::ArchiveKeys;
use storage::keys::wrapper::Wrapper;

use crate::ctl::encryption::KeyFlags;

#[derive(clap::Args, Clone)]
pub struct Location {
    /// A directory, or a URL with s3://, gs:// or az://, as in the server's --archive
    pub archive: String,
    #[command(flatten)]
    store: StoreFlags,
    #[command(flatten)]
    pub key: KeyFlags,
}

#[derive(clap::Args, Clone, Default)]
pub struct StoreFlags {
    /// The address of the object store
    #[arg(long, value_name = "URL")]
    #[arg(env = "QUORING_ARCHIVE_ENDPOINT")]
    archive_endpoint: Option<String>,
    /// The region of the S3 bucket
    #[arg(long, value_name = "NAME")]
    #[arg(env = "QUORING_ARCHIVE_REGION")]
    archive_region: Option<String>,
    /// Use path-style S3 requests
    #[arg(long, value_name = "WORD", ignore_case = true, default_value = "auto")]
    #[arg(env = "QUORING_ARCHIVE_PATH_STYLE")]
    archive_path_style: PathStyle,
    /// Checksum algorithm for uploads to S3 and Google Cloud Storage
    #[arg(long, value_name = "WORD", ignore_case = true, default_value = "crc32c")]
    #[arg(env = "QUORING_ARCHIVE_CHECKSUM")]
    archive_checksum: Checksum,
    /// Server-side encryption to request for S3 uploads
    #[arg(long, value_name = "AES256|aws:kms|aws:kms:dsse", value_parser = parse_sse)]
    #[arg(env = "QUORING_ARCHIVE_SSE")]
    archive_sse: Option<String>,
    /// The KMS key for server-side encryption
    #[arg(long, value_name = "KEY")]
    #[arg(env = "QUORING_ARCHIVE_SSE_KMS_KEY_ID")]
    archive_sse_kms_key_id: Option<String>,
    /// CA certificates for verifying the object store
    #[arg(long, value_name = "FILE")]
    #[arg(env = "QUORING_ARCHIVE_CA_FILE")]
    archive_ca_file: Option<String>,
    /// Without other credentials for the store, ask the cloud's instance metadata
    #[arg(long, value_name = "no|yes|URL", default_value = "no")]
    #[arg(value_parser = parse_instance_metadata)]
    #[arg(env = "QUORING_ARCHIVE_INSTANCE_METADATA")]
    archive_instance_metadata: Option<String>,
}

type Opened = (Arc<dyn ObjectStore>, Catalogue, Option<Arc<ArchiveKeys>>);

impl Location {
    /// An archive as a server names it.
    pub(crate) fn of(source: &Source, key: &KeyFlags) -> Location {
        let named = |text: &String| (!text.is_empty()).then(|| text.clone());
        let (archive_endpoint, archive_region) = (named(&source.endpoint), named(&source.region));
        let store = StoreFlags { archive_endpoint, archive_region, ..StoreFlags::default() };
        Location { archive: source.location.clone(), store, key: key.clone() }
    }

    /// The store, and its newest catalogue.
    pub fn open(&self) -> Result<(Arc<dyn ObjectStore>, Catalogue)> {
        self.open_with_keys().map(|(store, catalogue, _)| (store, catalogue))
    }

    /// Like `open`, and also returns the keys of an encrypted archive.
    pub(crate) fn open_with_keys(&self) -> Result<Opened> {
        let (store, archive) = (self.store.open(&self.archive)?, &self.archive);
        let needed = ArchiveKeys::needed_by(&*store)?;
        let keys = match (needed, Wrapper::of(&self.key.settings()?)) {
            (Some(key), None) => {
                bail!("{archive} is encrypted. It needs the key {key}: give --encryption-key")
            }
            (Some(_), Some(wrapper)) => Some(ArchiveKeys::new(Arc::clone(&store), wrapper, None)?),
            (None, Some(_)) => {
                eprintln!("warning: {archive} has no keys, and is read as a plain archive");
                None
            }
            (None, None) => None,
        };
        let store = keys.as_ref().map_or(Arc::clone(&store), |keys| keys.around(store));
        let newest = Catalogue::fetch(&*store)?;
        Ok((store, newest.with_context(|| format!("there is no archive at {archive}"))?, keys))
    }
}

impl StoreFlags {
    pub fn open(&self, location: &str) -> Result<Arc<dyn ObjectStore>> {
        let s3 = S3Settings {
            endpoint: self.archive_endpoint.clone().unwrap_or_default(),
            region: self.archive_region.clone().unwrap_or_default(),
            path_style: self.archive_path_style,
            checksum: self.archive_checksum,
            ca_file: self.archive_ca_file.clone().unwrap_or_default(),
            instance_metadata: self.archive_instance_metadata.clone().unwrap_or("no".into()),
            sse: self.archive_sse.clone().unwrap_or_default(),
            sse_kms_key_id: self.archive_sse_kms_key_id.clone().unwrap_or_default(),
            outage_max: TOOL_OUTAGE_MAX,
            ..S3Settings::default()
        };
        let settings = Archive { location: location.into(), s3, ..Archive::default() };
        Ok(storage::archive::open(&settings, false)?)
    }
}
