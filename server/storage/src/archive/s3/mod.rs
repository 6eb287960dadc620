//! An object store in S3, or an S3-compatible server.
//!
//! - `bucket`: the address. `signature`: Signature Version 4. `multipart`: large objects.
//! - `environment`: AWS's variables and profile files. `credentials`: credential sources.
//!
//! Invariant: errors contain no secrets, and nothing that varies between attempts.

pub(crate) mod bucket;
pub mod credentials;
pub(crate) mod environment;
mod multipart;
pub(crate) mod signature;

pub use environment::{lasting_access_key, read_text};

use std::sync::Mutex;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

use archive::store::{Listed, ObjectStore};
use archive::{Error, Result};
use base::config::archive::{Checksum, S3Settings};
use base64::prelude::{BASE64_STANDARD, Engine};
use bucket::Bucket;
use credentials::Credentials;
use environment::Environment;
use jiff::Timestamp;
use md5::{Digest, Md5};
use signature::{encode_query, sign};
use ureq::http::HeaderMap;

use crate::http::{Client, Failure, Reply, Request};

/// The part size of the AWS CLI: about a tenth of a second on one connection.
const PART_BYTES: usize = 8 << 20;

const ARCHIVAL: &str = ": it has moved to an archival storage class. Exclude the archive from \
    lifecycle transitions, and restore its objects in S3";

pub struct S3 {
    bucket: Bucket,
    settings: S3Settings,
    client: Client,
    credentials: Credentials,
    multipart: Mutex<multipart::Support>,
    is_replica: AtomicBool,
}

impl S3 {
    /// `location` is `BUCKET/PREFIX`. It reads files, and sends nothing.
    pub fn open(location: &str, settings: &S3Settings) -> Result<S3> {
        if !settings.sse_kms_key_id.is_empty() && !settings.sse.starts_with("aws:kms") {
            return Err("--archive-sse-kms-key-id needs --archive-sse aws:kms".into());
        }
        let environment = Environment::read()?;
        let bucket = Bucket::new(location, settings, &environment)?;
        let ca_file = environment.choose(&settings.ca_file, &["AWS_CA_BUNDLE"], "ca_bundle");
        let client = Client::new(ca_file, bucket.endpoint.is_secure)?;
        let credentials = Credentials::new(&bucket.region, settings.instance_metadata.clone());
        let (multipart, is_replica) = Default::default();
        let settings = settings.clone();
        Ok(S3 { bucket, settings, client, credentials, multipart, is_replica })
    }

    fn put(&self, name: &str, bytes: &[u8]) -> Result<bool> {
        let mut request = self.new_object("PUT", name).with("if-none-match", "*");
        request.body = bytes;
        request.headers.extend(checksum_header(self.settings.checksum, bytes));
        self.send(("write", name), &request, |reply, _| is_stored(reply))
    }

    /// Sends a GET. Returns the offset of the bytes, if the reply states it, and the bytes.
    fn read(&self, name: &str, request: &Request<'_>) -> Result<Option<(Option<u64>, Vec<u8>)>> {
        self.send(("read", name), request, |reply, headers| match reply.status {
            200 => Some(Ok(Some((Some(0), std::mem::take(&mut reply.body))))),
            206 => Some(Ok(Some((range_start(headers), std::mem::take(&mut reply.body))))),
            // The object ends before the range.
            416 => Some(Ok(Some((Some(0), Vec::new())))),
            // A restore would have to wait for hours, so the archive must not rely on this object.
            403 if reply.code() == "InvalidObjectState" => {
                Some(Err(Error::missing(name).suffixed(ARCHIVAL)))
            }
            _ => (reply.code() == "NoSuchKey").then_some(Ok(None)),
        })?
    }

    /// A request with the headers of server-side encryption.
    fn new_object(&self, method: &'static str, name: &str) -> Request<'static> {
        let mut request = self
            .bucket
            .object(method, name)
            .with("x-amz-server-side-encryption", &self.settings.sse)
            .with("x-amz-server-side-encryption-aws-kms-key-id", &self.settings.sse_kms_key_id);
        request.headers.retain(|_, value| !value.is_empty());
        request
    }

    /// Sends a signed request with retries. `parse` returns `None` for an error reply.
    fn send<T>(
        &self,
        (action, name): (&str, &str),
        request: &Request<'_>,
        parse: impl Fn(&mut Reply, &HeaderMap) -> Option<T>,
    ) -> Result<T> {
        let attempt = || {
            let keys = self.credentials.current(&self.client).map_err(Failure::Lasting)?;
            let signed = sign(request, &keys, &self.bucket.region, Timestamp::now());
            let (mut reply, headers) = self.client.send(&signed)?;
            if matches!(reply.status, 400 | 403) {
                self.credentials.doubt();
            }
            let replication = headers.get("x-amz-replication-status");
            self.is_replica.fetch_or(replication.is_some_and(|it| it == "REPLICA"), Relaxed);
            let outcome = parse(&mut reply, &headers);
            if outcome.is_some() || action == "read" {
                self.bucket.place.note_answer();
            }
            outcome.ok_or_else(|| reply.refusal(&self.remedy(request, &reply)))
        };
        self.bucket.place.request((action, name), self.settings.outage_max, attempt)
    }

    fn remedy(&self, request: &Request<'_>, reply: &Reply) -> String {
        if !reply.region.is_empty() && reply.region != self.bucket.region {
            return format!("give --archive-region {}", reply.region);
        }
        let remedy = match reply.code().as_str() {
            "NoSuchBucket" => "create the bucket",
            "AccessDenied" if matches!(request.method, "PUT" | "POST") => {
                "allow s3:PutObject, and give --archive-sse if the bucket's policy requires it"
            }
            "AccessDenied" if request.url.query.starts_with("uploadId") => {
                "allow s3:AbortMultipartUpload"
            }
            "AccessDenied" => "allow s3:ListBucket, GetObject, PutObject and DeleteObject",
            "InvalidAccessKeyId" | "SignatureDoesNotMatch" => "check the credentials",
            "AuthorizationHeaderMalformed" | "PermanentRedirect" => "check --archive-region",
            "RequestTimeTooSkewed" => "set this machine's clock",
            "NotImplemented" => {
                "the store must support If-None-Match, and --archive-sse if that is given. If it \
                 does, try --archive-checksum md5"
            }
            "InvalidRequest" => "try --archive-checksum md5",
            "NoSuchKey" if request.is_listing() => {
                "give --archive-endpoint without the bucket's name"
            }
            "" if reply.status == 400 && !request.url.is_secure => {
                "if the store uses TLS, give --archive-endpoint with https://. Otherwise check \
                 the endpoint and --archive-path-style"
            }
            "" if reply.status < 500 => "check --archive-endpoint and --archive-path-style",
            _ => "",
        };
        remedy.into()
    }
}

impl ObjectStore for S3 {
    /// False also where an earlier try has stored these bytes, and its reply was lost.
    fn create(&self, name: &str, bytes: &[u8]) -> Result<bool> {
        match self.settings.upload_concurrency.min(bytes.len() / multipart::PART_BYTES_MIN) {
            0 | 1 => self.put(name, bytes),
            count => self.put_in_parts(name, bytes, count),
        }
    }

    fn preferred_object_bytes(&self) -> usize {
        self.settings.upload_concurrency * PART_BYTES
    }

    fn is_replica(&self) -> bool {
        self.is_replica.load(Relaxed)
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
        let Some((start, mut bytes)) = self.read(name, &request)? else { return Ok(None) };
        // A store that ignores the range sends the whole object.
        bytes.drain(..(offset.saturating_sub(start.unwrap_or(offset)) as usize).min(bytes.len()));
        bytes.truncate(len as usize);
        Ok(Some(bytes))
    }

    fn get_end(&self, name: &str, len: u64) -> Result<Option<(u64, Vec<u8>)>> {
        let request = self.bucket.object("GET", name).with("range", &format!("bytes=-{len}"));
        let Some((start, bytes)) = self.read(name, &request)? else { return Ok(None) };
        let start = start.ok_or_else(|| format!("the reply for {name} has no Content-Range"))?;
        Ok(Some((start, bytes)))
    }

    fn list(&self, prefix: &str, after: &str, limit: usize) -> Result<Vec<String>> {
        Ok(self.list_sizes(prefix, after, limit)?.into_iter().map(|(name, _)| name).collect())
    }

    fn list_sizes(&self, prefix: &str, after: &str, limit: usize) -> Result<Vec<Listed>> {
        self.bucket.place.list((prefix, after, limit), |wanted| {
            let mut query = vec![
                ("list-type", "2".into()),
                ("max-keys", wanted.count.to_string()),
                ("prefix", wanted.prefix),
            ];
            query.extend(wanted.after.map(|key| ("start-after", key)));
            query.extend(wanted.token.map(|token| ("continuation-token", token)));
            let request = self.bucket.listing(encode_query(query));
            let ((keys, token), sizes) =
                self.send(("list", prefix), &request, |reply, _| page(reply).zip(sizes(reply)))?;
            let has_sizes = sizes.len() == keys.len();
            let size = |at| has_sizes.then(|| sizes[at]);
            Ok((keys.into_iter().enumerate().map(|(at, key)| (key, size(at))).collect(), token))
        })
    }

    fn delete(&self, name: &str) -> Result<()> {
        self.send(("remove", name), &self.bucket.object("DELETE", name), |reply, _| {
            matches!((reply.status, reply.code().as_str()), (200 | 204, "") | (_, "NoSuchKey"))
                .then_some(())
        })
    }
}

fn range_start(headers: &HeaderMap) -> Option<u64> {
    let range = headers.get("content-range")?.to_str().ok()?.strip_prefix("bytes ")?;
    range.split_once('-')?.0.parse().ok()
}

/// False if the name is taken. `None` for an error, which may come with status 200.
fn is_stored(reply: &Reply) -> Option<bool> {
    let is_complete = || reply.body.trim_ascii().is_empty() || reply.xml().is_some();
    match (reply.status, reply.code().as_str()) {
        (200, "") if is_complete() => Some(true),
        (412, _) | (200, "PreconditionFailed") => Some(false),
        _ => None,
    }
}

pub(super) fn checksum_header(kind: Checksum, bytes: &[u8]) -> Option<(&'static str, String)> {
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

fn sizes(reply: &Reply) -> Option<Vec<u64>> {
    Some(reply.xml()?.texts("Size").filter_map(|size| size.parse().ok()).collect())
}

#[cfg(test)]
mod tests;
