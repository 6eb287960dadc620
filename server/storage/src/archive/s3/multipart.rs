//! Uploads a large object as parallel parts (ADR 75).
//!
//! Invariant: parts are used only at a store that has refused to complete an upload under a taken
//! name. So the object appears atomically and conditionally, as with one PUT.

use std::sync::PoisonError;
use std::thread::{Builder, scope};
use std::time::{Duration, Instant};

use archive::Result;
use archive::archiver::PROBE;
use base::config::archive::Checksum;

use super::signature::encode_query;
use super::{S3, checksum_header, is_stored};
use crate::http::{Request, header};

/// S3's minimum for all parts except the last.
pub(crate) const PART_BYTES_MIN: usize = 5 << 20;

/// How long single requests are used after one has succeeded where parts had failed.
const FALLBACK_TIME: Duration = Duration::from_secs(600);

#[derive(Default)]
pub(super) struct Support {
    is_proven: bool,
    failed_at: Option<Instant>,
}

struct Upload<'a> {
    store: &'a S3,
    name: &'a str,
    id: String,
}

impl S3 {
    /// Falls back to one PUT, which also settles an upload whose outcome is unknown.
    pub(super) fn put_in_parts(&self, name: &str, bytes: &[u8], count: usize) -> Result<bool> {
        let mut support = self.multipart.lock().unwrap_or_else(PoisonError::into_inner);
        if support.failed_at.is_some_and(|at| at.elapsed() < FALLBACK_TIME) {
            return self.put(name, bytes);
        }
        let proof = if support.is_proven { Ok(()) } else { self.probe_multipart() };
        support.is_proven = proof.is_ok();
        let parts: Vec<_> = bytes.chunks(bytes.len().div_ceil(count)).collect();
        proof.and_then(|()| self.upload(name, &parts)).or_else(|error| {
            let is_new = self.put(name, bytes)?;
            if support.failed_at.replace(Instant::now()).is_none() {
                tracing::warn!("parallel uploads failed; using single requests for now: {error}");
            }
            Ok(is_new)
        })
    }

    /// Also proves the right to abort, without which the parts of failed uploads would pile up.
    fn probe_multipart(&self) -> Result<()> {
        self.put(PROBE, b"")?;
        match self.upload(PROBE, &[b""])? {
            true => Err("the store ignores If-None-Match in multipart uploads".into()),
            false => Ok(()),
        }
    }

    fn upload(&self, name: &str, parts: &[&[u8]]) -> Result<bool> {
        let upload = Upload::begin(self, name)?;
        match upload.send_parts(parts).and_then(|list| upload.complete(&list)) {
            Ok(true) => Ok(true),
            outcome => outcome.and(upload.abort().map(|()| false)),
        }
    }
}

impl<'a> Upload<'a> {
    fn begin(store: &'a S3, name: &'a str) -> Result<Upload<'a>> {
        let mut request = store.new_object("POST", name);
        request.url.query = "uploads=".into();
        if store.settings.checksum == Checksum::Crc32c {
            request = request.with("x-amz-checksum-algorithm", "CRC32C");
        }
        let id = store.send(("write", name), &request, |reply, _| {
            reply.xml().filter(|_| reply.status == 200)?.texts("UploadId").next()
        })?;
        Ok(Upload { store, name, id })
    }

    /// Returns the list of the parts in XML.
    fn send_parts(&self, parts: &[&[u8]]) -> Result<String> {
        scope(|scope| {
            let mut threads = Vec::new();
            for (number, part) in (1..).zip(parts) {
                let thread = Builder::new().name("upload".into());
                let thread = thread.spawn_scoped(scope, move || self.send_part(number, part));
                threads.push(thread.map_err(|error| format!("cannot start a thread: {error}"))?);
            }
            threads.into_iter().map(|it| it.join().expect("an upload does not panic")).collect()
        })
    }

    fn send_part(&self, number: usize, bytes: &[u8]) -> Result<String> {
        let mut request = self.request("PUT", bytes);
        request.url.query.insert_str(0, &format!("partNumber={number}&"));
        request.headers.extend(checksum_header(self.store.settings.checksum, bytes));
        let tag = self.store.send(("write", self.name), &request, |reply, headers| {
            is_stored(reply)?.then(|| header(headers, "etag").to_owned())
        })?;
        let sum = request.headers.get("x-amz-checksum-crc32c");
        let sum = sum.map_or(String::new(), |it| format!("<ChecksumCRC32C>{it}</ChecksumCRC32C>"));
        Ok(format!("<Part>{sum}<ETag>{tag}</ETag><PartNumber>{number}</PartNumber></Part>"))
    }

    /// S3 sends status 200 before it knows the outcome, so only the body confirms the object.
    fn complete(&self, list: &str) -> Result<bool> {
        let body = format!("<CompleteMultipartUpload>{list}</CompleteMultipartUpload>");
        let request = self.request("POST", body.as_bytes()).with("if-none-match", "*");
        self.store.send(("write", self.name), &request, |reply, _| match is_stored(reply)? {
            true => reply.xml()?.texts("ETag").next().map(|_| true),
            false => Some(false),
        })
    }

    fn abort(&self) -> Result<()> {
        self.store.send(
            ("abort the upload of", self.name),
            &self.request("DELETE", b""),
            |it, _| matches!(it.status, 200 | 204 | 404).then_some(()),
        )
    }

    fn request<'b>(&self, method: &'static str, body: &'b [u8]) -> Request<'b> {
        let mut request = Request { body, ..self.store.bucket.object(method, self.name) };
        request.url.query = encode_query(vec![("uploadId", self.id.clone())]);
        request
    }
}
