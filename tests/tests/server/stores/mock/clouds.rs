//! The mock's Google Cloud Storage and Azure, with their token and metadata services.
//!
//! The replies follow the references of Google's XML API and of Azure's Blob service. The mock
//! checks no signature. `tests/azurite/run` has Azurite check those of Azure.

use base64::prelude::{BASE64_STANDARD, BASE64_URL_SAFE_NO_PAD, Engine};
use jiff::Timestamp;
use serde_json::json;

use super::{PAGE_NAMES, Reply, Request, SECRET, State, error, tag};

const MODIFIED: &str = "Fri, 01 Jan 2027 00:00:00 GMT";

/// A reply, and its further header lines.
type Answer = (Reply, String);

impl State {
    /// `None` for a request to another service.
    pub(super) fn route_to_cloud(&mut self, request: &Request) -> Option<Answer> {
        let path = request.path.as_str();
        let (source, is_valid) = match path {
            _ if let Some(rest) = path.strip_prefix("/gs/") => {
                return Some(self.google(rest, request));
            }
            _ if let Some(rest) = path.strip_prefix("/account/") => {
                return Some(self.azure(rest, request));
            }
            "/computeMetadata/v1/instance/service-accounts/default/token" => {
                ("google instance", request.field("metadata-flavor") == "Google")
            }
            "/metadata/identity/oauth2/token" => {
                ("azure instance", request.field("metadata") == "true")
            }
            "/tenant/oauth2/v2.0/token" => {
                let secrets = ["client_secret", "client_assertion"].map(|it| request.field(it));
                ("entra", secrets.contains(&SECRET))
            }
            _ => return None,
        };
        self.issued.push(source.into());
        let end = (Timestamp::now().as_second() + 3600).to_string();
        let (status, body) = match is_valid {
            true => (200, json!({"access_token": SECRET, "expires_in": 3600, "expires_on": end})),
            false => (401, json!({"error": "invalid_client", "error_description": SECRET})),
        };
        Some(((status, body.to_string().into()), String::new()))
    }

    fn google(&mut self, path: &str, request: &Request) -> Answer {
        let token = request.field("authorization").trim_start_matches("Bearer ");
        let claims = token.split('.').nth(1).and_then(|it| BASE64_URL_SAFE_NO_PAD.decode(it).ok());
        let claims: serde_json::Value =
            serde_json::from_slice(&claims.unwrap_or_default()).unwrap_or_default();
        let crc = BASE64_STANDARD.encode(crc32c::crc32c(&request.body).to_be_bytes());
        let reply = match (request.method.as_str(), path.strip_prefix("bucket/")) {
            _ if token != SECRET && claims["iss"] != "known" => error(403, "AccessDenied"),
            ("GET", None) if path == "bucket" => {
                let after = request.field("start-after").max(request.field("continuation-token"));
                let (page, token) = self.page(request, after, "max-keys");
                let mut xml = tag("IsTruncated", &token.is_some().to_string());
                xml.extend(token.map(|key| tag("NextContinuationToken", &key)));
                for (key, size) in page {
                    let time = tag("LastModified", "2027-01-01T00:00:00.000Z");
                    xml += &tag("Contents", &[tag("Key", &key), tag("Size", &size), time].concat());
                }
                (200, tag("ListBucketResult", &xml).into())
            }
            (_, None) => error(404, "NoSuchBucket"),
            ("PUT", _) if request.field("x-goog-hash") != format!("crc32c={crc}") => {
                error(400, "InvalidDigest")
            }
            ("PUT", Some(key)) => {
                let is_conditional = request.field("x-goog-if-generation-match") == "0";
                self.put(key, request, is_conditional.then(|| error(412, "PreconditionFailed")))
            }
            ("DELETE", Some(key)) if self.objects.remove(key).is_some() => (204, Vec::new()),
            (_, Some(key)) => return self.get(key, request, "NoSuchKey"),
        };
        (reply, "etag: \"1\"\r\n".into())
    }

    fn azure(&mut self, path: &str, request: &Request) -> Answer {
        let authorization = request.field("authorization");
        let is_known = authorization.starts_with("SharedKey account:")
            || authorization.strip_prefix("Bearer ").unwrap_or(request.field("sig")) == SECRET;
        let reply = match (request.method.as_str(), path.strip_prefix("bucket/")) {
            _ if !is_known => error(403, "AuthenticationFailed"),
            ("GET", None) if path == "bucket" => {
                // `startFrom` includes its own name, and the marker is that of the last page.
                let first = request.field("startFrom");
                let before = self.objects.keys().rfind(|key| key.as_str() < first).cloned();
                let after = before.as_deref().unwrap_or(request.field("marker"));
                let (page, marker) = self.page(request, after, "maxresults");
                let blobs = String::from_iter(page.iter().map(|(key, size)| {
                    let all = [("Last-Modified", MODIFIED), ("Content-Length", size)];
                    let properties = all.map(|(a, b)| tag(a, b)).concat() + "<Content-Type/>";
                    tag("Blob", &(tag("Name", key) + &tag("Properties", &properties)))
                }));
                let xml = tag("Blobs", &blobs) + &tag("NextMarker", &marker.unwrap_or_default());
                (200, format!("\u{feff}{}", tag("EnumerationResults", &xml)).into())
            }
            ("POST", None) if path == "bucket" => return self.delete_batch(request),
            (_, None) => error(404, "ContainerNotFound"),
            ("PUT", Some(key)) => {
                let is_conditional = request.field("if-none-match") == "*";
                self.put(key, request, is_conditional.then(|| error(409, "BlobAlreadyExists")))
            }
            (_, Some(key)) => return self.get(key, request, "BlobNotFound"),
        };
        (reply, "etag: \"1\"\r\n".into())
    }

    /// Escaped keys with their sizes, and the last key if more follow.
    fn page(
        &self,
        request: &Request,
        after: &str,
        count_field: &str,
    ) -> (Vec<(String, String)>, Option<String>) {
        let fits = |key: &String| key.starts_with(request.field("prefix")) && key.as_str() > after;
        let objects = self.objects.iter().filter(|(key, _)| fits(key));
        let mut all = objects.map(|(key, it)| (key.replace('&', "&amp;"), it.len().to_string()));
        let count = PAGE_NAMES.min(request.field(count_field).parse().unwrap());
        let page = Vec::from_iter(all.by_ref().take(count));
        let last = all.next().and(page.last()).map(|(key, _)| key.clone());
        (page, last)
    }

    fn put(&mut self, key: &str, request: &Request, refusal: Option<Reply>) -> Reply {
        refusal.filter(|_| self.objects.contains_key(key)).unwrap_or_else(|| {
            self.objects.insert(key.into(), request.body.clone());
            (200, Vec::new())
        })
    }

    fn get(&self, key: &str, request: &Request, missing: &str) -> Answer {
        let Some(bytes) = self.objects.get(key) else { return (error(404, missing), "".into()) };
        let headers = format!("etag: \"1\"\r\nlast-modified: {MODIFIED}\r\n");
        let range = request.field("range").strip_prefix("bytes=").and_then(|it| it.split_once('-'));
        let Some((first, last)) = range else { return ((200, bytes.clone()), headers) };
        let (first, len): (usize, _) = (first.parse().unwrap(), bytes.len());
        if first >= len {
            return (error(416, "InvalidRange"), String::new());
        }
        let last = last.parse().unwrap_or(usize::MAX).min(len - 1);
        let headers = format!("{headers}content-range: bytes {first}-{last}/{len}\r\n");
        ((206, bytes[first..=last].into()), headers)
    }

    fn delete_batch(&mut self, request: &Request) -> Answer {
        let body = str::from_utf8(&request.body).unwrap();
        let target = body.split_once("DELETE /").unwrap().1.split([' ', '?']).next().unwrap();
        let key = super::decode(target.split_once("bucket/").unwrap().1);
        let status = match self.faults.pop_front_if(|fault| fault.0 == "DELETE") {
            Some((_, status, _)) => status,
            None if self.objects.remove(&key).is_some() => 202,
            None => 404,
        };
        let part = "Content-Type: application/http\r\nContent-ID: 0";
        let reply =
            format!("--b\r\n{part}\r\n\r\nHTTP/1.1 {status} -\r\nx: y\r\n\r\n\r\n--b--\r\n");
        ((202, reply.into()), "content-type: multipart/mixed; boundary=b\r\n".into())
    }
}
