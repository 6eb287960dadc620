//! The settings of a standby.

use archive::standby::role::Source;

use super::archive::Archive;

#[derive(Clone, Debug, Default)]
pub struct Standby {
    /// The archive that a new database follows, or empty. Later the stored role counts.
    pub location: String,
    pub endpoint: String,
    pub region: String,
    pub delay_ms: Option<u64>,
}

impl Standby {
    /// How to reach the source. What is not named is the same as for the node's own archive.
    pub fn source_settings(&self, source: &Source, own: &Archive) -> Archive {
        let first = |all: [&String; 3]| all.into_iter().find(|it| !it.is_empty()).cloned();
        let mut s3 = own.s3.clone();
        s3.endpoint = first([&source.endpoint, &self.endpoint, &s3.endpoint]).unwrap_or_default();
        s3.region = first([&source.region, &self.region, &s3.region]).unwrap_or_default();
        Archive { location: source.location.clone(), s3, ..Archive::default() }
    }
}
