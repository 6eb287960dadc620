//! The address of an archive's objects.

use base::config::archive::{PathStyle, S3Settings, Service};

use super::environment::Environment;
use super::signature::encode;
use crate::archive::place::{Place, is_valid_name};
use crate::http::{Request, Url};

pub(crate) struct Bucket {
    pub place: Place,
    pub region: String,
    /// Includes the bucket; no trailing `/`.
    pub endpoint: Url,
}

impl Bucket {
    pub(crate) fn new(
        location: &str,
        settings: &S3Settings,
        environment: &Environment,
    ) -> Result<Bucket, String> {
        let place = Place::parse(Service::S3, location)?;
        let name = &place.bucket;
        if name.ends_with("--x-s3") {
            return Err(
                "a directory bucket lists in no order: take a general purpose bucket".into()
            );
        }
        let region = environment
            .choose(&settings.region, &["AWS_REGION", "AWS_DEFAULT_REGION"], "region")
            .unwrap_or("us-east-1");
        if !is_valid_name(region) {
            return Err(format!("{region:?} is not a region such as eu-west-1"));
        }
        let custom_endpoint = environment.endpoint(&settings.endpoint, "s3");
        let default_endpoint = environment.aws_endpoint("s3", region);
        let mut endpoint =
            Url::parse("the archive's endpoint", custom_endpoint.unwrap_or(&default_endpoint))?;
        endpoint.path = endpoint.path.trim_end_matches('/').into();
        // AWS's wildcard certificate covers only one DNS label.
        let is_label = name.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-'));
        let is_path_style = match settings.path_style {
            PathStyle::Auto => custom_endpoint.is_some() || !is_label,
            style => style == PathStyle::Yes,
        };
        match is_path_style {
            true => endpoint.path = format!("{}/{name}", endpoint.path),
            false => endpoint.host = format!("{name}.{}", endpoint.host),
        }
        Ok(Bucket { place, region: region.into(), endpoint })
    }

    pub(crate) fn object(&self, method: &'static str, name: &str) -> Request<'static> {
        Request::new(method, self.endpoint.join(&encode(&self.place.key(name), b"/")))
    }

    pub(crate) fn listing(&self, query: String) -> Request<'static> {
        let url = if self.endpoint.path.is_empty() {
            self.endpoint.join("")
        } else {
            self.endpoint.clone()
        };
        Request::new("GET", Url { query, ..url })
    }
}
