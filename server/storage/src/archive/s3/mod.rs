//! An object store in S3, or an S3-compatible server. Each object is one request.
//!
//! - `bucket`: the address. `signature`: Signature Version 4.
//! - `environment`: AWS's variables and profile files. `credentials`: credential sources.
//!
//! Invariant: errors contain no secrets, and nothing that varies between attempts.

pub(crate) mod bucket;
pub mod credentials;
pub(crate) mod environment;
pub(crate) mod signature;

use std::collections::BTreeSet;

use archive::Result;
use archive::store::ObjectStore;
use base::config::archive::{Checksum, S3Settings};
use base64::prelude::{BASE64_STANDARD, Engine};
use bucket::Bucket;
use credentials::Credentials;
use environment::Environment;
use jiff::Timestamp;
use md5::{Digest, Md5};
use signature::{encode_query, sign};

#[doc(hidden)] // The former path.
pub use crate::http;
use crate::http::{Client, Failure, Reply, Request, retry};

/// S3's maximum page size for listings.
const PAGE_NAMES_MAX: usize = 1000;

/// Bounds a runaway listing. Ten million base backup parts would be 160 TiB.
const PAGES_MAX: usize = 10_000;

pub struct S3 {
    bucket: Bucket,
    checksum: Checksum,
    client: Client,
    credentials: Credentials,
}

impl S3 {
    /// `place` is `BUCKET/PREFIX`. It reads files, and sends nothing.
    pub fn open(place: &str, settings: &S3Settings) -> Result<S3> {
        let environment = Environment::read()?;
        let bucket = Bucket::new(place, settings, &environment)?;
        let ca_file = environment.choose(&settings.ca_file, &["AWS_CA_BUNDLE"], "ca_bundle");
        let client = Client::new(ca_file, bucket.endpoint.is_secure)?;
        let credentials = Credentials::new(&bucket.region, settings.instance_metadata.clone());
        Ok(S3 { bucket, checksum: settings.checksum, client, credentials })
    }

    /// Sends a signed request with retries. `understand` returns `None` for an error reply.
    fn send<T>(
        &self,
        (act, name): (&str, &str),
        request: &Request<'_>,
        understand: impl Fn(&mut Reply) -> Option<T>,
    ) -> Result<T> {
        let attempt = || {
            let keys = self.credentials.current(&self.client).map_err(Failure::Lasting)?;
            let signed = sign(request, &keys, &self.bucket.region, Timestamp::now());
            let mut reply = self.client.send(&signed)?;
            if matches!(reply.status, 400 | 403) {
                self.credentials.doubt();
            }
            understand(&mut reply).ok_or_else(|| reply.refusal(&self.remedy(&reply)))
        };
        // A name may come from a manifest, and a proxy may resolve `..`.
        if name.is_empty() || name.split('/').any(|part| part == "..") {
            return Err(format!("invalid object name {name:?}"));
        }
        let Bucket { name: bucket, prefix, .. } = &self.bucket;
        retry(attempt)
            .map_err(|cause| format!("cannot {act} s3://{bucket}/{prefix}{name}: {cause}"))
    }

    fn remedy(&self, reply: &Reply) -> String {
        if !reply.region.is_empty() && reply.region != self.bucket.region {
            return format!("give --archive-region {}", reply.region);
        }
        let remedy = match reply.code().as_str() {
            "NoSuchBucket" => "create the bucket",
            "AccessDenied" => "allow s3:ListBucket, GetObject, PutObject and DeleteObject",
            "InvalidAccessKeyId" | "SignatureDoesNotMatch" => "check the credentials",
            "AuthorizationHeaderMalformed" | "PermanentRedirect" => "check --archive-region",
            "RequestTimeTooSkewed" => "set this machine's clock",
            "NotImplemented" | "InvalidRequest" => "try --archive-checksum md5",
            "" if reply.status < 500 => "check --archive-endpoint and --archive-path-style",
            _ => "",
        };
        remedy.into()
    }
}

impl ObjectStore for S3 {
    /// False also where an earlier try has stored these bytes, and its reply was lost.
    fn create(&self, name: &str, bytes: &[u8]) -> Result<bool> {
        let mut request = self.bucket.object("PUT", name).with("if-none-match", "*");
        request.body = bytes;
        request.headers.extend(checksum_header(self.checksum, bytes));
        self.send(("write", name), &request, |reply| {
            matches!(reply.status, 200 | 412).then_some(reply.status == 200)
        })
    }

    fn get(&self, name: &str, first_bytes: Option<u64>) -> Result<Option<Vec<u8>>> {
        self.get_range(name, 0, first_bytes.unwrap_or(u64::MAX))
    }

    fn get_range(&self, name: &str, offset: u64, len: u64) -> Result<Option<Vec<u8>>> {
        let mut request = self.bucket.object("GET", name);
        let last = offset.checked_add(len.max(1) - 1).and_then(|last| i64::try_from(last).ok());
        if offset > 0 || last.is_some() {
            let last = last.map(|last| last.to_string()).unwrap_or_default();
            request = request.with("range", &format!("bytes={offset}-{last}"));
        }
        self.send(("read", name), &request, |reply| match (reply.status, offset) {
            (200, 0) | (206, _) => {
                reply.body.truncate(len as usize);
                Some(Some(std::mem::take(&mut reply.body)))
            }
            // The object ends before the range.
            (416, _) => Some(Some(Vec::new())),
            _ => (reply.code() == "NoSuchKey").then_some(None),
        })
    }

    fn list(&self, prefix: &str, after: &str, most: usize) -> Result<Vec<String>> {
        let (root, mut names) = (&self.bucket.prefix, BTreeSet::new());
        let mut from = (!after.is_empty()).then(|| ("start-after", format!("{root}{after}")));
        for _ in 0..PAGES_MAX {
            let mut query = vec![
                ("list-type", "2".into()),
                ("max-keys", (most - names.len()).min(PAGE_NAMES_MAX).to_string()),
                ("prefix", format!("{root}{prefix}")),
            ];
            query.extend(from.clone());
            let request = self.bucket.listing(encode_query(query));
            let (keys, token) = self.send(("list", prefix), &request, |reply| page(reply))?;
            // Skip folder placeholders, whose names end in a slash.
            let fits =
                |name: &&str| name.starts_with(prefix) && *name > after && !name.ends_with('/');
            let found = keys.iter().filter_map(|key| key.strip_prefix(root));
            names.extend(found.filter(fits).map(String::from));
            match token.filter(|_| names.len() < most).map(|token| ("continuation-token", token)) {
                None => return Ok(names.into_iter().take(most).collect()),
                next if next == from => break,
                next => from = next,
            }
        }
        Err(format!("the listing of s3://{}/{root}{prefix} does not end", self.bucket.name))
    }

    fn delete(&self, name: &str) -> Result<()> {
        self.send(("remove", name), &self.bucket.object("DELETE", name), |reply| {
            (matches!(reply.status, 200 | 204) || reply.code() == "NoSuchKey").then_some(())
        })
    }
}

fn checksum_header(kind: Checksum, bytes: &[u8]) -> Option<(&'static str, String)> {
    let (name, sum) = match kind {
        Checksum::Crc32c => ("x-amz-checksum-crc32c", crc32c::crc32c(bytes).to_be_bytes().to_vec()),
        Checksum::Md5 => ("content-md5", Md5::digest(bytes).to_vec()),
        Checksum::None => return None,
    };
    Some((name, BASE64_STANDARD.encode(sum)))
}

/// The keys, and the token of the next page. Any other document must not pass for an empty archive.
pub fn page(reply: &Reply) -> Option<(Vec<String>, Option<String>)> {
    let xml = reply.xml().filter(|_| reply.status == 200)?;
    let token = match xml.texts("IsTruncated").next()?.as_str() {
        "false" => None,
        _ => Some(xml.texts("NextContinuationToken").next()?),
    };
    Some((xml.texts("Key").collect(), token))
}

#[cfg(test)]
mod tests;
