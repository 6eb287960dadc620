//! The flags that name an archive.

use std::sync::Arc;

use anyhow::{Context, Error, Result};
use archive::catalogue::Catalogue;
use archive::store::ObjectStore;
use server::config::archive::{Archive, Checksum, PathStyle, S3Settings, parse_instance_metadata};

#[derive(clap::Args)]
pub struct Location {
    /// A directory or s3://BUCKET/PREFIX, as in the server's --archive
    pub archive: String,
    #[command(flatten)]
    store: StoreFlags,
}

#[derive(clap::Args, Clone, Default)]
pub struct StoreFlags {
    /// The address of the S3 server
    #[arg(long, value_name = "URL")]
    archive_endpoint: Option<String>,
    /// The region of the bucket
    #[arg(long, value_name = "NAME")]
    archive_region: Option<String>,
    /// The bucket stands in the path of a request, not in the host name
    #[arg(long, value_name = "WORD", ignore_case = true, default_value = "auto")]
    archive_path_style: PathStyle,
    /// The checksum by which S3 checks an upload
    #[arg(long, value_name = "WORD", ignore_case = true, default_value = "crc32c")]
    archive_checksum: Checksum,
    /// The CAs that the S3 server's certificate is checked with
    #[arg(long, value_name = "FILE")]
    archive_ca_file: Option<String>,
    /// Without other credentials for S3, ask EC2's instance metadata
    #[arg(long, value_name = "no|yes|URL", default_value = "no")]
    #[arg(value_parser = parse_instance_metadata)]
    archive_instance_metadata: Option<String>,
}

impl Location {
    /// The store, and its newest catalogue.
    pub fn open(&self) -> Result<(Arc<dyn ObjectStore>, Catalogue)> {
        let store = self.store.open(&self.archive)?;
        let newest = Catalogue::fetch(&*store).map_err(Error::msg)?;
        Ok((store, newest.with_context(|| format!("there is no archive at {}", self.archive))?))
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
        };
        let settings = Archive { location: location.into(), s3, ..Archive::default() };
        server::storage::archive::open(&settings, false).map_err(Error::msg)
    }
}
